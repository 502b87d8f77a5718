//! The context of a violation: its lines of the history, and what the members logged at that time.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use jiff::Timestamp;

use crate::check::Violation;
use crate::describe;
use crate::evaluation::seconds;
use crate::history::{Event, Outcome, Reader, Record};
use crate::shrink;

/// Number of violations that get their context.
const STORIES: usize = 20;
/// Lines of a story, and of each log.
const LINES: usize = 40;
const LOG_LINES: usize = 8;
/// Microseconds around a violation in which faults and logs belong to it.
const AROUND: u64 = 1_500_000;
const LOG_AROUND: u64 = 300_000;
const LINE_CHARS: usize = 400;

/// A violation with the evidence for it.
pub(crate) struct Proof {
    pub violation: Violation,
    pub records: Vec<Record>,
    /// Whether the records alone violate the rule. Otherwise they are only those that the violation names.
    pub is_shrunk: bool,
    /// What the members logged at that time.
    pub logs: Vec<String>,
}

/// Finds the few records of the history at `path` that show a violation.
pub(crate) fn prove(path: &Path, violation: &Violation) -> Result<Proof> {
    let mut reader = Reader::open(path)?;
    let is_fault = |record: &&Record| matches!(record.event, Event::Fault { .. });
    let is_short = |records: &[Record]| records.len() - records.iter().filter(is_fault).count() <= LINES;
    let shrunk = shrink::proof(path, violation)?.filter(|(_, records)| is_short(records));
    let is_shrunk = shrunk.is_some();
    let (violation, mut records) = shrunk.unwrap_or_else(|| (violation.clone(), Vec::new()));
    while !is_shrunk && records.len() < LINES {
        let Some(record) = reader.next_record()? else { break };
        records.extend(belongs(&record, &violation).then_some(record));
    }
    let begun = reader.opening.begun.parse::<Timestamp>();
    let logs = begun.map(|begun| logs(path, begun, violation.at)).unwrap_or_default();
    Ok(Proof { violation, records, is_shrunk, logs })
}

/// Collects the context of the first violations, from the history at `path` and the logs beside it.
///
/// # Errors
/// If the history cannot be read.
pub fn tell(path: &Path, violations: &[Violation]) -> Result<Vec<(Violation, Vec<String>)>> {
    let mut stories: Vec<(Violation, Vec<String>)> =
        violations.iter().take(STORIES).map(|violation| (violation.clone(), Vec::new())).collect();
    if stories.is_empty() {
        return Ok(stories);
    }
    let mut reader = Reader::open(path)?;
    while let Some(record) = reader.next_record()? {
        for (violation, lines) in &mut stories {
            if belongs(&record, violation) && lines.len() < LINES {
                lines.push(line(&record));
            }
        }
    }
    let begun = reader.opening.begun.parse::<Timestamp>();
    if let Ok(begun) = begun {
        for (violation, lines) in &mut stories {
            lines.extend(logs(path, begun, violation.at));
        }
    }
    Ok(stories)
}

/// The first lines of a short history, for people.
///
/// # Errors
/// If it cannot be read.
pub fn lines(path: &Path) -> Result<Vec<String>> {
    let (mut reader, mut lines) = (Reader::open(path)?, Vec::new());
    while let Some(record) = reader.next_record()?.filter(|_| lines.len() < LINES) {
        lines.push(line(&record));
    }
    Ok(lines)
}

fn belongs(record: &Record, violation: &Violation) -> bool {
    let revisions = [violation.revision, violation.seen];
    match &record.event {
        Event::Begin { op, .. } => violation.ops.contains(op),
        Event::End { op, outcome } => {
            let tells = matches!(outcome, Outcome::Done { revision, .. } if revisions.contains(revision));
            violation.ops.contains(op) || tells
        }
        Event::Shown { revision, .. } => revisions.contains(revision),
        Event::Fault { .. } => record.at.abs_diff(violation.at) < AROUND,
        _ => false,
    }
}

fn line(record: &Record) -> String {
    format!("{:>10}  {}", seconds(Duration::from_micros(record.at)), short(&describe::event(&record.event)))
}

fn short(text: &str) -> String {
    match text.char_indices().nth(LINE_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The members' log lines around a moment of the run.
fn logs(history: &Path, begun: Timestamp, at: u64) -> Vec<String> {
    let files =
        history.parent().map(std::fs::read_dir).into_iter().flatten().flatten().flatten().map(|file| file.path());
    let mut files: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect();
    files.sort();
    let moment = i64::try_from(at).unwrap_or(i64::MAX);
    let mut stories: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for path in files {
        let Ok(file) = File::open(&path) else { continue };
        for line in BufReader::new(file).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            let Some(time) = time_of(&line) else { continue };
            let since = time.as_microsecond() - begun.as_microsecond();
            let lines = stories.entry(path.clone()).or_default();
            if since.abs_diff(moment) < LOG_AROUND && lines.len() < LOG_LINES {
                lines.push(short(&line));
            }
        }
    }
    let name = |path: &Path| path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    stories
        .into_iter()
        .flat_map(|(path, lines)| lines.into_iter().map(move |line| format!("{}: {line}", name(&path))))
        .collect()
}

/// The first RFC 3339 time of a line.
fn time_of(line: &str) -> Option<Timestamp> {
    let starts = line.char_indices().filter(|(_, c)| c.is_ascii_digit()).map(|(at, _)| at).take(40);
    let is_date =
        |at: &usize| line.as_bytes().get(at + 4) == Some(&b'-') && line.as_bytes().get(at + 10) == Some(&b'T');
    let from = starts.into_iter().find(is_date)?;
    let rest = &line[from..];
    let end = rest.find(|c: char| !(c.is_ascii_digit() || "-:.TZ+".contains(c))).unwrap_or(rest.len());
    rest[..end].parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Rule;
    use crate::history::{CURRENT_FORMAT, Opening, Request, Response, Writer};

    #[test]
    fn a_story_has_its_requests_and_the_logs_of_its_time() {
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join("history.jsonl");
        let opening = Opening { format: CURRENT_FORMAT, begun: "2026-12-21T10:00:00Z".into(), ..Opening::default() };
        let mut writer = Writer::create(&path, &opening).expect("create");
        let request = || Request::Put { key: "k".into(), value: "1".into(), lease: 0 };
        for op in 1..5 {
            let begin = Event::Begin { op, member: 2, request: request() };
            let end = Event::End { op, outcome: Outcome::Done { revision: 10 + op as i64, answer: Response::Put } };
            for event in [begin, end] {
                writer.append(&Record { at: op * 1_000_000, event }).expect("append");
            }
        }
        writer.flush().expect("flush");
        let log = "2026-12-21T10:00:02.1Z  INFO near\n{\"ts\":\"2026-12-21T10:00:02.000Z\",\"msg\":\"near too\"}\n2026-12-21T10:00:04Z far\nno time\n";
        std::fs::write(dir.path().join("pintle-m0.log"), log).expect("a log");
        let violation =
            Violation { rule: Rule::Stale, text: String::new(), ops: vec![2], revision: 12, seen: 13, at: 2_000_000 };
        let stories = tell(&path, &[violation]).expect("a story");
        let lines = &stories[0].1;
        assert_eq!(lines.len(), 5, "{lines:#?}");
        assert!(lines[0].contains("2.00 s  request 2 goes to m2: put k = 1"), "{}", lines[0]);
        assert!(
            lines[2].contains("request 3 ends")
                && lines[3].starts_with("pintle-m0.log: 2026")
                && lines[4].contains("near too")
        );
    }
}
