//! Exports a history in Jepsen's EDN format: one map for each invocation and completion.
//!
//! Always holds: a process in the export has one request at a time, and none after a request with an unknown outcome.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write as _;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::history::{Event, Outcome, Reader, Request};

/// Writes the requests of the history at `path` to `out`.
///
/// # Errors
/// If the history cannot be read, or `out` takes no more.
pub fn edn(path: &Path, mut out: impl Write) -> Result<()> {
    let mut reader = Reader::open(path)?;
    let (mut free, mut used) = (BTreeSet::new(), 0_u64);
    let mut open: HashMap<u64, (u64, Request)> = HashMap::new();
    let mut index = 0_u64;
    while let Some(record) = reader.next_record()? {
        let (process, kind, request, value) = match record.event {
            Event::Begin { op, request, .. } => {
                let process = free.pop_first().unwrap_or_else(|| {
                    used += 1;
                    used - 1
                });
                open.insert(op, (process, request.clone()));
                (process, "invoke", request, None)
            }
            Event::End { op, outcome } => {
                let Some((process, request)) = open.remove(&op) else { continue };
                let (kind, value) = match &outcome {
                    Outcome::Done { .. } => ("ok", serde_json::to_value(&outcome)?),
                    Outcome::Refused(_) => ("fail", serde_json::to_value(&outcome)?),
                    Outcome::Unknown(_) => ("info", serde_json::to_value(&outcome)?),
                };
                if kind != "info" {
                    free.insert(process);
                }
                (process, kind, request, Some(value))
            }
            _ => continue,
        };
        // {"put": {…}} becomes `:f :put, :value {…}`.
        let encoded = serde_json::to_value(&request)?;
        let (name, encoded) =
            encoded.as_object().and_then(|fields| fields.iter().next()).context("a request has a name")?;
        let mut line = format!("{{:index {index}, :type :{kind}, :process {process}, :f :{name}, :value ");
        value_of(&mut line, encoded);
        if let Some(value) = &value {
            line.push_str(", :outcome ");
            value_of(&mut line, value);
        }
        writeln!(out, "{line}, :time {}}}", record.at * 1000).context("write the history")?;
        index += 1;
    }
    out.flush().context("write the history")
}

fn value_of(text: &mut String, value: &Value) {
    match value {
        Value::Null => text.push_str("nil"),
        // EDN's strings know fewer escapes than JSON's.
        Value::String(string) => {
            text.push('"');
            for c in string.chars() {
                match c {
                    '"' | '\\' => text.extend(['\\', c]),
                    '\n' => text.push_str("\\n"),
                    '\t' => text.push_str("\\t"),
                    '\r' => text.push_str("\\r"),
                    other => text.push(other),
                }
            }
            text.push('"');
        }
        Value::Array(values) => {
            text.push('[');
            for (at, value) in values.iter().enumerate() {
                text.push_str(if at == 0 { "" } else { " " });
                value_of(text, value);
            }
            text.push(']');
        }
        Value::Object(fields) => {
            text.push('{');
            for (at, (name, value)) in fields.iter().enumerate() {
                let _ = write!(text, "{}:{name} ", if at == 0 { "" } else { ", " });
                value_of(text, value);
            }
            text.push('}');
        }
        plain => drop(write!(text, "{plain}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{CURRENT_FORMAT, Keys, Opening, Record, Response, Writer};

    #[test]
    fn a_process_has_one_request_at_a_time_and_none_after_an_unknown_outcome() {
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join("history.jsonl");
        let mut writer =
            Writer::create(&path, &Opening { format: CURRENT_FORMAT, ..Opening::default() }).expect("create");
        let begin = |op| {
            let request = Request::Delete(Keys { key: "a\"\n".into(), end: None });
            Event::Begin { op, member: 0, request }
        };
        let done = |op| Event::End { op, outcome: Outcome::Done { revision: 7, answer: Response::Deleted(1) } };
        let lost = |op| Event::End { op, outcome: Outcome::Unknown("time out".into()) };
        for (event, at) in [begin(1), begin(2), done(1), begin(3), lost(3), begin(4)].into_iter().zip(1..) {
            writer.append(&Record { at, event }).expect("append");
        }
        writer.flush().expect("flush");
        let mut out = Vec::new();
        edn(&path, &mut out).expect("exported");
        let text = String::from_utf8(out).expect("text");
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], r#"{:index 0, :type :invoke, :process 0, :f :delete, :value {:key "a\"\n"}, :time 1000}"#);
        let done = r#"{:index 2, :type :ok, :process 0, :f :delete, :value {:key "a\"\n"}, :outcome {:done {:revision 7, :answer {:deleted 1}}}, :time 3000}"#;
        assert_eq!(lines[2], done);
        let processes: Vec<&str> = lines.iter().filter_map(|line| line.split(":process ").nth(1)?.get(..1)).collect();
        assert_eq!(processes, ["0", "1", "0", "0", "0", "2"]);
    }
}
