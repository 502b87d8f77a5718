//! A violation as a timeline of the requests that prove it.
//!
//! The axis shows order, not duration: requests take milliseconds and may lie minutes apart, and the proof rests only
//! on which one ended before another began.

use super::escape;
use crate::check::Rule;
use crate::describe;
use crate::history::{Event, FaultState, Record};
use crate::story::Proof;
use crate::summary::{FaultSeen, Summary};

struct Row {
    class: &'static str,
    from: u64,
    to: u64,
    text: String,
    result: String,
}

pub(super) fn timeline(proof: &Proof, summary: &Summary) -> String {
    let rows = rows(proof, summary);
    let mut times: Vec<u64> = rows.iter().flat_map(|row| [row.from, row.to]).collect();
    times.sort_unstable();
    times.dedup();
    let percent = |at: u64| 96.0 * times.partition_point(|time| *time < at) as f64 / (times.len().max(2) - 1) as f64;
    let mut html = "<div class=\"wide\"><table class=\"timeline\"><tr><th class=\"number\">start</th>\
        <th>order in time →</th><th>event</th><th>result</th></tr>\n"
        .to_owned();
    for Row { class, from, to, text, result } in &rows {
        html.push_str(&format!(
            "<tr class=\"{class}\"><td class=\"number\">{:.3} s</td>\
             <td class=\"lane\"><div style=\"margin-left: {:.1}%; width: {:.1}%\"></div></td><td>{}</td><td>{}</td></tr>\n",
            *from as f64 / 1e6,
            percent(*from),
            percent(*to) - percent(*from),
            escape(text),
            escape(result),
        ));
    }
    html + "</table></div>\n"
}

fn rows(Proof { violation, records, .. }: &Proof, summary: &Summary) -> Vec<Row> {
    let end_of = |wanted: u64| {
        records.iter().find_map(|record| match &record.event {
            Event::End { op, outcome } if *op == wanted => Some((record.at, describe::outcome(outcome))),
            _ => None,
        })
    };
    let has_begun =
        |wanted: u64| records.iter().any(|one| matches!(one.event, Event::Begin { op, .. } if op == wanted));
    let row = |Record { at, event }: &Record| match event {
        Event::Begin { op, member, request } => {
            let (to, result) = end_of(*op).unwrap_or_else(|| (violation.at.max(*at), "in flight".to_owned()));
            let class = if violation.ops.contains(op) { "culprit" } else { "request" };
            let text = format!("request {op} to m{member}: {}", describe::request(request));
            Some(Row { class, from: *at, to, text, result })
        }
        Event::End { op, .. } if has_begun(*op) => None,
        Event::Fault { .. } => None,
        Event::Watch { .. } if violation.rule != Rule::Watch => None,
        _ => {
            let class = if violation.ops.is_empty() && *at == violation.at { "culprit" } else { "observation" };
            Some(Row { class, from: *at, to: *at, text: describe::event(event), result: String::new() })
        }
    };
    let mut rows: Vec<Row> = records.iter().filter_map(row).collect();
    // The latest fault is the likeliest cause.
    let is_before = |fault: &&FaultSeen| fault.state == FaultState::Confirmed && fault.from <= violation.at;
    rows.extend(summary.faults.values().rfind(is_before).map(|fault| Row {
        class: "fault",
        from: fault.from,
        to: fault.to.unwrap_or(summary.end),
        text: format!("fault {} on {}", fault.kind, describe::members(&fault.members)),
        result: fault.evidence.clone(),
    }));
    rows.sort_by_key(|row| row.from);
    rows
}
