//! The report of a run, as one self-contained HTML file.
//!
//! Always holds: text from processes or users is escaped, and never becomes markup.

/// Internal.
#[doc(hidden)]
pub mod chart;
mod panels;
mod timeline;

use std::time::Duration;

use crate::check::Violation;
use crate::describe::{self, count};
use crate::evaluation::{Evaluation, Outcome, seconds};
use crate::history::{FaultState, Opening};
use crate::run::Ran;
use crate::story::Proof;
use crate::summary::{MORE_TIME, Summary};

const STYLE: &str = include_str!("style.css");

/// Escapes text for HTML and XML, and drops the control characters that they forbid.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars().filter(|c| !c.is_control() || matches!(c, '\n' | '\t')) {
        match c {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            other => escaped.push(other),
        }
    }
    escaped
}

/// One system in a report.
pub struct Part<'a> {
    pub ran: &'a Ran,
    pub judgement: &'a Evaluation,
    /// Violations to show as text, with the relevant lines of the history and the logs.
    pub stories: &'a [(Violation, Vec<String>)],
}

/// Renders the whole report.
pub fn page(parts: &[Part<'_>]) -> String {
    page_with_proofs(parts, &[])
}

/// Renders the whole report, with a timeline for each of a part's proofs.
pub(crate) fn page_with_proofs(parts: &[Part<'_>], proofs: &[Vec<Proof>]) -> String {
    let title = parts.iter().map(|part| part.ran.opening.system.as_str()).collect::<Vec<_>>().join(" beside ");
    let mut body = String::new();
    if let [first, second] = parts {
        for Part { ran, judgement, .. } in parts {
            body.push_str(&headline(judgement.outcome, &format!("{}: {}", ran.opening.system, judgement.sentence)));
        }
        body.push_str(&comparison(first.ran, second.ran));
    }
    for (at, part) in parts.iter().enumerate() {
        if parts.len() > 1 {
            body.push_str(&format!("<h2>{}</h2>\n", escape(&part.ran.opening.system)));
        }
        body.push_str(&section(part, proofs.get(at).map_or(&[], Vec::as_slice)));
    }
    document(&format!("{title}: fault injection"), &body)
}

/// Internal. A whole page around the markup `body`.
#[doc(hidden)]
pub fn document(title: &str, body: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>{0}</title><style>{STYLE}</style></head><body>\n<h1>{0}</h1>\n{body}</body></html>\n",
        escape(title)
    )
}

/// A broken cluster gives dozens of reasons, most of which follow from the first ones.
const SHOWN_REASONS: usize = 5;

/// Pairs of faults give a hundred rows, which would push the violations and charts out of sight.
const SHOWN_COMPARISON_ROWS: usize = 25;

fn headline(outcome: Outcome, sentence: &str) -> String {
    let class = match outcome {
        Outcome::Passed => "passed",
        Outcome::Violated => "violated",
        Outcome::Unknown => "unknown",
    };
    format!("<p class=\"verdict {class}\">{}</p>\n", escape(sentence))
}

/// Internal. The verdict, and the further reasons for it.
#[doc(hidden)]
pub fn verdict(Evaluation { outcome, sentence, reasons }: &Evaluation) -> String {
    let mut items: Vec<String> = reasons.iter().skip(1).map(|reason| format!("<li>{}</li>", escape(reason))).collect();
    items.dedup();
    let (shown, folded) = items.split_at(items.len().min(SHOWN_REASONS));
    let mut further = if shown.is_empty() { String::new() } else { format!("<ul>{}</ul>\n", shown.concat()) };
    if !folded.is_empty() {
        further +=
            &format!("<details><summary>{} more</summary><ul>{}</ul></details>\n", folded.len(), folded.concat());
    }
    headline(*outcome, sentence) + &further
}

/// Internal. A table of text. The columns in `numbers` are aligned right.
#[doc(hidden)]
pub fn table(head: &[&str], numbers: &[usize], rows: impl Iterator<Item = Vec<String>>) -> String {
    let cell = |tag: &str, column: usize, text: &str| {
        let class = if numbers.contains(&column) { " class=\"number\"" } else { "" };
        format!("<{tag}{class}>{}</{tag}>", escape(text))
    };
    let head: String = head.iter().enumerate().map(|(column, text)| cell("th", column, text)).collect();
    let row = |row: Vec<String>| row.iter().enumerate().map(|(column, text)| cell("td", column, text)).collect();
    let rows: String = rows.map(row).map(|cells: String| format!("<tr>{cells}</tr>\n")).collect();
    format!("<div class=\"wide\"><table><tr>{head}</tr>\n{rows}</table></div>\n")
}

fn section(Part { ran, judgement, stories }: &Part<'_>, proofs: &[Proof]) -> String {
    let mut html = verdict(judgement);
    html.push_str(&statistics(ran));
    for proof in proofs {
        html.push_str(&violation_heading(&proof.violation, ran));
        html.push_str(&timeline::timeline(proof, &ran.summary));
        if !proof.is_shrunk {
            html.push_str("<p class=\"note\">These are the events that the violation names; it did not shrink to a short proof.</p>\n");
        }
        if !proof.logs.is_empty() {
            let logs = escape(&proof.logs.join("\n"));
            html.push_str(&format!(
                "<details><summary>Members' logs at that time</summary><pre>{logs}</pre></details>\n"
            ));
        }
    }
    for (violation, lines) in *stories {
        html.push_str(&violation_heading(violation, ran));
        html.push_str(&format!("<pre>{}</pre>\n", escape(&lines.join("\n"))));
    }
    html.push_str("<h3>The run</h3>\n");
    html.push_str(&panels::figure(&ran.summary, ran.verdict.examples()));
    html + &faults(&ran.summary)
}

fn statistics(Ran { opening, verdict, summary, .. }: &Ran) -> String {
    let (Opening { seed, begun, command, .. }, checked) = (opening, &verdict.checked);
    let mut html = format!(
        "<p class=\"note\">{}, {:.0} successful per second; {} refused, {} with unknown outcome. Checked: {}, {}, {}. {}. \
         Started {}, seed {seed}.</p>\n<p class=\"note\">Again: <code>{}</code></p>\n",
        count(checked.requests, "request"),
        summary.rate(),
        checked.refused,
        checked.unknown,
        count(checked.revisions, "revision"),
        count(checked.events, "watch event"),
        count(checked.hashes, "data checksum"),
        count(summary.leaders, "leader"),
        escape(&start_time(begun)),
        escape(command),
    );
    if let Some(workloads) = &summary.checked_workloads {
        html.push_str(&format!("<p>Workloads checked: {}.</p>\n", escape(workloads)));
    }
    let own = &summary.commands;
    if own.runs > 0 {
        let (runs, failed, outage) = (count(own.runs, "run"), own.failed, duration(own.longest_outage));
        let first = own.first_failure.as_ref().map(|error| format!("; the first failure: {}", escape(error)));
        let first = first.unwrap_or_default();
        html.push_str(&format!("<p>Your command: {runs}, {failed} failed, longest outage {outage}{first}.</p>\n"));
    }
    html
}

fn violation_heading(violation: &Violation, ran: &Ran) -> String {
    let rule = violation.rule.name();
    let all = count(ran.verdict.by_rule.get(rule).copied().unwrap_or(1), "violation");
    format!("<h3>Rule <code>{rule}</code>: {all}</h3>\n<p>For example, {}.</p>\n", escape(&violation.text))
}

fn faults(summary: &Summary) -> String {
    let rows = summary.attempted().map(|fault| {
        let state = if fault.state == FaultState::Failed { "not confirmed: " } else { "" };
        let (members, evidence) = (describe::members(&fault.members), format!("{state}{}", fault.evidence));
        vec![duration(fault.from), fault.kind.clone(), members, evidence, duration(fault.gap)]
    });
    let mut html = "<h3>Faults</h3>\n".to_owned();
    html.push_str(&table(&["start", "fault", "members", "evidence", "no write for"], &[0, 4], rows));
    let missed = summary.not_reached();
    if !missed.is_empty() {
        html.push_str(&format!("<p>Not reached, needs {MORE_TIME}: {}.</p>\n", escape(&missed.join(", "))));
    }
    let skipped = summary.faults.values().filter(|fault| fault.state == FaultState::Skipped);
    for fault in skipped.filter(|fault| fault.evidence != MORE_TIME) {
        html.push_str(&format!("<p>Skipped, needs {}: {}.</p>\n", escape(&fault.evidence), escape(&fault.kind)));
    }
    html
}

/// Compares the write gaps of two systems, fault by fault.
fn comparison(first: &Ran, second: &Ran) -> String {
    let gaps = |ran: &Ran, kind: &str| {
        let confirmed = ran.summary.attempted().filter(|one| one.kind == kind && one.state == FaultState::Confirmed);
        let mut gaps: Vec<u64> = confirmed.map(|one| one.gap).collect();
        gaps.sort_unstable();
        match gaps[..] {
            [] => "-".to_owned(),
            [only] => duration(only),
            [.., longest] => {
                format!("{}, {} ({} times)", duration(gaps[gaps.len() / 2]), duration(longest), gaps.len())
            }
        }
    };
    let mut kinds: Vec<&str> = first.summary.attempted().map(|fault| fault.kind.as_str()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let open = if kinds.len() <= SHOWN_COMPARISON_ROWS { " open" } else { "" };
    let rows = kinds.into_iter().map(|kind| vec![kind.to_owned(), gaps(first, kind), gaps(second, kind)]);
    let table = table(&["fault", &first.opening.system, &second.opening.system], &[1, 2], rows);
    format!("<details{open}><summary>Time without a write (median, longest)</summary>{table}</details>\n")
}

/// Internal.
#[doc(hidden)]
pub fn duration(micros: u64) -> String {
    seconds(Duration::from_micros(micros))
}

/// Internal. An RFC 3339 time to the second, or the text itself if it is none.
#[doc(hidden)]
pub fn start_time(begun: &str) -> String {
    begun.parse::<jiff::Timestamp>().map_or_else(|_| begun.to_owned(), |time| time.strftime("%F %T UTC").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_of_reasons_is_folded_without_repetitions() {
        let reasons = ["first", "a", "a", "b", "c", "d", "e", "f", "<g>"].map(str::to_owned).to_vec();
        let html = verdict(&Evaluation { outcome: Outcome::Unknown, sentence: "first".to_owned(), reasons });
        let shown = "<ul><li>a</li><li>b</li><li>c</li><li>d</li><li>e</li></ul>";
        let folded = "<details><summary>2 more</summary><ul><li>f</li><li>&lt;g&gt;</li></ul></details>";
        assert_eq!(html, format!("<p class=\"verdict unknown\">first</p>\n{shown}\n{folded}\n"));
    }
}
