//! The report of a run, as one self-contained HTML file.
//!
//! Always holds: text from processes or users is escaped, and never becomes markup.

use std::fmt::Write as _;
use std::time::Duration;

use crate::check::Violation;
use crate::evaluation::{Evaluation, Outcome, seconds};
use crate::history::{FaultState, Opening, Status};
use crate::run::Ran;
use crate::summary::{SLOT, Summary};

/// Size of a chart in pixels.
const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 130.0;
/// Left margin of a chart, for labels.
const LEFT: f64 = 70.0;
const STRIP: f64 = 16.0;

const STYLE: &str = "
:root { color-scheme: light dark; --text: #1b1f24; --soft: #667; --back: #fff; --line: #d5d9e0; --good: #1f8a4c; --bad: #c33a2c;
  --doubt: #b7791f; --one: #2f6fde; --band: rgba(200, 120, 0, .16); }
@media (prefers-color-scheme: dark) { :root { --text: #e4e7ec; --soft: #9aa3b2; --back: #14171c; --line: #333a45; --good: #4cc37d;
  --bad: #ff7a68; --doubt: #f0b429; --one: #79a8ff; --band: rgba(255, 180, 60, .18); } }
body { font: 15px/1.5 system-ui, sans-serif; color: var(--text); background: var(--back); margin: 2rem auto; max-width: 1100px; padding: 0 1rem; }
h1 { font-size: 1.5rem; margin: 0 0 .3rem; } h2 { font-size: 1.1rem; margin: 2rem 0 .4rem; }
.verdict { font-size: 1.15rem; border-left: 6px solid; padding: .4rem .9rem; } .passed { border-color: var(--good); }
.violated { border-color: var(--bad); } .unknown { border-color: var(--doubt); }
table { border-collapse: collapse; } td, th { text-align: left; padding: .2rem 1rem .2rem 0; border-bottom: 1px solid var(--line); vertical-align: top; }
th { color: var(--soft); font-weight: 500; } td.number { text-align: right; font-variant-numeric: tabular-nums; white-space: nowrap; }
.wide { overflow-x: auto; } svg { width: 100%; min-width: 640px; height: auto; display: block; }
svg text { font: 11px system-ui, sans-serif; fill: var(--soft); } svg .term { fill: var(--back); } .band { fill: var(--band); } .axis { stroke: var(--line); }
.done { fill: var(--one); } .refused { fill: var(--soft); } .lost { fill: var(--bad); } .curve { fill: none; stroke: var(--one); stroke-width: 1.5; }
.second { stroke: var(--doubt); } .up { fill: var(--line); } .leads { fill: var(--good); } .down { fill: var(--bad); } .mark { stroke: var(--bad); stroke-width: 2; }
pre { background: color-mix(in srgb, var(--line) 35%, transparent); padding: .7rem; overflow-x: auto; font-size: .85rem; }
code { font-size: .9em; }";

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
    /// Each violation, with the relevant lines of the history and the logs.
    pub stories: &'a [(Violation, Vec<String>)],
}

/// Renders the whole report.
pub fn page(parts: &[Part<'_>]) -> String {
    let title = parts.iter().map(|part| part.ran.opening.system.as_str()).collect::<Vec<_>>().join(" beside ");
    let mut text = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>{0}: fault injection</title><style>{STYLE}</style></head><body>\n<h1>{0}: fault injection</h1>\n",
        escape(&title)
    );
    if let [first, second] = parts {
        beside(&mut text, first, second);
    }
    parts.iter().for_each(|part| one(&mut text, part, parts.len() > 1));
    text.push_str("</body></html>\n");
    text
}

fn class(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Passed => "passed",
        Outcome::Violated => "violated",
        Outcome::Unknown => "unknown",
    }
}

fn one(text: &mut String, part: &Part<'_>, named: bool) {
    let Part { ran, judgement, stories } = part;
    let Opening { system, seed, begun, command, .. } = &ran.opening;
    if named {
        let _ = writeln!(text, "<h2>{}</h2>", escape(system));
    }
    let _ = writeln!(text, "<p class=\"verdict {}\">{}</p>", class(judgement.outcome), escape(&judgement.sentence));
    for reason in judgement.reasons.iter().skip(1) {
        let _ = writeln!(text, "<p>{}</p>", escape(reason));
    }
    let checked = &ran.verdict.checked;
    let _ = writeln!(
        text,
        "<p>{} requests, {:.0} answered in a second; {} refused, {} with unknown outcome; {} revisions, {} events of watches, \
         {} hashes compared. {} leaders. Begun {}, seed {seed}.</p>\n<p>Again: <code>{}</code></p>",
        checked.requests,
        ran.summary.rate(),
        checked.refused,
        checked.unknown,
        checked.revisions,
        checked.events,
        checked.hashes,
        ran.summary.leaders,
        escape(begun),
        escape(command),
    );
    let own = &ran.summary.commands;
    if own.runs > 0 {
        let outage = seconds(Duration::from_micros(own.longest_outage));
        let why =
            own.first_failure.as_ref().map(|why| format!("; the first failure: {}", escape(why))).unwrap_or_default();
        let _ = writeln!(
            text,
            "<p>Your command: {} runs, {} failed, longest outage {outage}{why}.</p>",
            own.runs, own.failed
        );
    }
    violations(text, stories);
    curves(text, &ran.summary, stories);
    faults(text, &ran.summary);
}

fn violations(text: &mut String, stories: &[(Violation, Vec<String>)]) {
    if stories.is_empty() {
        return;
    }
    text.push_str("<h2>What went wrong</h2>\n");
    for (violation, lines) in stories {
        let at = Duration::from_micros(violation.at);
        let _ = writeln!(
            text,
            "<p><strong>{}</strong> at {}: {}</p>",
            violation.rule.name(),
            seconds(at),
            escape(&violation.text)
        );
        let _ = writeln!(text, "<pre>{}</pre>", escape(&lines.join("\n")));
    }
}

/// Maps times to chart coordinates.
struct Frame {
    seconds: f64,
}

impl Frame {
    fn x(&self, micros: u64) -> f64 {
        LEFT + (WIDTH - LEFT) * (micros as f64 / SLOT as f64 / self.seconds).clamp(0.0, 1.0)
    }
}

fn curves(text: &mut String, summary: &Summary, stories: &[(Violation, Vec<String>)]) {
    let frame = Frame { seconds: (summary.end as f64 / SLOT as f64).max(1.0) };
    let mut bands = String::new();
    for fault in summary.faults.values().filter(|fault| fault.state == FaultState::Confirmed) {
        let (from, to) = (frame.x(fault.from), frame.x(fault.to.unwrap_or(summary.end)));
        let _ = write!(
            bands,
            "<rect class=\"band\" x=\"{from:.1}\" y=\"0\" width=\"{:.1}\" height=\"{HEIGHT}\"><title>{}</title></rect>",
            (to - from).max(1.0),
            escape(&fault.kind)
        );
    }
    for (violation, _) in stories {
        let x = frame.x(violation.at);
        let _ = write!(bands, "<line class=\"mark\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"0\" y2=\"{HEIGHT}\"/>");
    }
    rates(text, summary, &frame, &bands);
    latencies(text, summary, &frame, &bands);
    members(text, summary, &frame);
    lags(text, summary, &frame, &bands);
}

fn begin(text: &mut String, title: &str, height: f64) {
    let _ = writeln!(
        text,
        "<h2>{title}</h2><div class=\"wide\"><svg viewBox=\"0 0 {WIDTH} {:.0}\" role=\"img\" aria-label=\"{title}\">",
        height + 4.0
    );
}

fn scale(text: &mut String, top: &str) {
    let _ = writeln!(
        text,
        "<line class=\"axis\" x1=\"{LEFT}\" x2=\"{WIDTH}\" y1=\"{HEIGHT}\" y2=\"{HEIGHT}\"/><text x=\"0\" y=\"11\">{top}</text>"
    );
}

fn rates(text: &mut String, summary: &Summary, frame: &Frame, bands: &str) {
    let most = summary.slots.iter().map(|slot| slot.done + slot.refused + slot.unknown).max().unwrap_or(1).max(1);
    begin(text, "Requests a second: answered (blue), refused (grey), without an answer (red)", HEIGHT);
    text.push_str(bands);
    scale(text, &most.to_string());
    for (slot, number) in summary.slots.iter().zip(0_u64..) {
        let (x, width) = (frame.x(number * SLOT), frame.x((number + 1) * SLOT) - frame.x(number * SLOT));
        let mut y = HEIGHT;
        for (class, count) in [("done", slot.done), ("refused", slot.refused), ("lost", slot.unknown)] {
            let height = HEIGHT * f64::from(count) / f64::from(most);
            y -= height;
            if count > 0 {
                let _ = write!(
                    text,
                    "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{:.1}\" height=\"{height:.1}\"/>",
                    (width - 0.5).max(0.5)
                );
            }
        }
    }
    text.push_str("</svg></div>\n");
}

fn latencies(text: &mut String, summary: &Summary, frame: &Frame, bands: &str) {
    begin(text, "Latency of answered requests: p50 and p99", HEIGHT);
    text.push_str(bands);
    scale(text, "10 s");
    // From 0.1 ms to 10 s, logarithmic.
    let y = |micros: u64| HEIGHT * (1.0 - ((micros as f64 / 100.0).log10() / 5.0).clamp(0.0, 1.0));
    let _ = write!(text, "<text x=\"0\" y=\"{:.0}\">10 ms</text>", y(10_000) + 4.0);
    for (quantile, class) in [(0.5, "curve"), (0.99, "curve second")] {
        let slots = summary.slots.iter().zip(0_u64..);
        let points =
            slots.filter_map(|(slot, number)| Some((frame.x(number * SLOT + SLOT / 2), y(slot.latency(quantile)?))));
        line(text, class, points);
    }
    text.push_str("</svg></div>\n");
}

fn line(text: &mut String, class: &str, points: impl Iterator<Item = (f64, f64)>) {
    let points: Vec<String> = points.map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    let _ = write!(text, "<polyline class=\"{class}\" points=\"{}\"/>", points.join(" "));
}

fn members(text: &mut String, summary: &Summary, frame: &Frame) {
    let height = (STRIP + 4.0) * summary.statuses.len() as f64;
    begin(text, "Members: who leads, and in which term", height);
    for ((member, statuses), row) in summary.statuses.iter().zip(0_u32..) {
        let y = f64::from(row) * (STRIP + 4.0);
        let _ = write!(text, "<text x=\"0\" y=\"{:.0}\">m{member}</text>", y + 12.0);
        // Members report their revision repeatedly. The strip shows only the other changes.
        let same = |(_, one): &(u64, Status), (_, other): &(u64, Status)| {
            (one.up, one.leads, one.term) == (other.up, other.leads, other.term)
        };
        let parts: Vec<&(u64, Status)> = statuses.chunk_by(same).map(|part| &part[0]).collect();
        for (at, (from, status)) in parts.iter().enumerate() {
            let to = parts.get(at + 1).map_or(summary.end, |(to, _)| *to);
            let class = match status {
                status if !status.up => "down",
                status if status.leads => "leads",
                _ => "up",
            };
            let x = frame.x(*from);
            let width = frame.x(to) - x;
            let _ = write!(
                text,
                "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.0}\" width=\"{width:.1}\" height=\"{STRIP}\"/>"
            );
            if status.leads {
                let _ = write!(
                    text,
                    "<text class=\"term\" x=\"{:.1}\" y=\"{:.0}\">{}</text>",
                    x + 3.0,
                    y + 12.0,
                    status.term
                );
            }
        }
    }
    text.push_str("</svg></div>\n");
}

fn lags(text: &mut String, summary: &Summary, frame: &Frame, bands: &str) {
    let newest = |at: u64| {
        let known = summary.statuses.values().filter_map(|statuses| {
            statuses[..statuses.partition_point(|(time, _)| *time <= at)].last().map(|(_, status)| status.revision)
        });
        known.max().unwrap_or(0)
    };
    let lag = |member: usize| {
        let statuses = summary.statuses.get(&member).into_iter().flatten().filter(|(_, status)| status.up);
        statuses.map(|(at, status)| (*at, newest(*at) - status.revision)).collect::<Vec<_>>()
    };
    let lags: Vec<_> = summary.statuses.keys().map(|member| lag(*member)).collect();
    let most = lags.iter().flatten().map(|(_, lag)| *lag).max().unwrap_or(1).max(1);
    begin(text, "Revisions that members are behind", HEIGHT);
    text.push_str(bands);
    scale(text, &most.to_string());
    for lag in &lags {
        let y = |lag: i64| HEIGHT * (1.0 - lag as f64 / most as f64);
        line(text, "curve", lag.iter().map(|(at, lag)| (frame.x(*at), y(*lag))));
    }
    text.push_str("</svg></div>\n");
}

fn faults(text: &mut String, summary: &Summary) {
    text.push_str("<h2>Faults</h2><div class=\"wide\"><table><tr><th>at</th><th>fault</th><th>member</th><th>seen by</th><th>no write for</th></tr>\n");
    for fault in summary.faults.values() {
        let whom = fault.members.iter().map(|member| format!("m{member}")).collect::<Vec<_>>().join(", ");
        let gap = match fault.state {
            FaultState::Skipped => String::new(),
            _ => seconds(Duration::from_micros(fault.gap)),
        };
        let state = match fault.state {
            FaultState::Confirmed | FaultState::Healed => "",
            FaultState::Failed => "not confirmed: ",
            FaultState::Skipped => "skipped, needs ",
        };
        let _ = writeln!(
            text,
            "<tr><td class=\"number\">{}</td><td>{}</td><td>{whom}</td><td>{state}{}</td><td class=\"number\">{}</td></tr>",
            seconds(Duration::from_micros(fault.from)),
            escape(&fault.kind),
            escape(&fault.evidence),
            gap,
        );
    }
    text.push_str("</table></div>\n");
}

/// Compares the write gaps of two systems, fault by fault.
fn beside(text: &mut String, first: &Part<'_>, second: &Part<'_>) {
    let _ = writeln!(
        text,
        "<div class=\"wide\"><table><tr><th>no write for (median, longest)</th><th>{}</th><th>{}</th></tr>",
        escape(&first.ran.opening.system),
        escape(&second.ran.opening.system)
    );
    let gaps = |part: &Part<'_>, kind: &str| {
        let faults =
            part.ran.summary.faults.values().filter(|fault| fault.kind == kind && fault.state != FaultState::Skipped);
        let mut gaps: Vec<Duration> = faults.map(|fault| Duration::from_micros(fault.gap)).collect();
        gaps.sort_unstable();
        let Some(longest) = gaps.last() else { return "-".to_owned() };
        format!("{}, {} ({} times)", seconds(gaps[gaps.len() / 2]), seconds(*longest), gaps.len())
    };
    let mut kinds: Vec<&str> = first.ran.summary.faults.values().map(|fault| fault.kind.as_str()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    for kind in kinds {
        let (one, other) = (gaps(first, kind), gaps(second, kind));
        let _ = writeln!(
            text,
            "<tr><td>{}</td><td class=\"number\">{one}</td><td class=\"number\">{other}</td></tr>",
            escape(kind)
        );
    }
    text.push_str("</table></div>\n");
}
