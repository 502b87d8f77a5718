//! The verdict of a run: compares the results with the expectations, and gives one sentence and one exit code.
//!
//! Always holds: a run that did not inject the requested faults, or whose history is truncated, is "unknown", never
//! "passed".

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::Serialize;

use crate::check::Rule;
use crate::describe::count;
use crate::findings::Completeness;
use crate::history::FaultState;
use crate::run::Ran;
use crate::summary::INTERRUPTED;

/// A run with fewer acknowledged requests is inconclusive.
pub(crate) const REQUESTS: u64 = 500;

/// Qualifies a pass that rests on the history alone.
const NO_FINDINGS_FILE: &str = "; crashes, recovery and workloads were not checked, because this history of an \
    earlier release has no findings file";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Passed,
    Violated,
    Unknown,
}

impl Outcome {
    /// The process exit code. 2 is reserved for usage errors, and 4 for a failure of the harness.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Passed => 0,
            Self::Violated => 1,
            Self::Unknown => 3,
        }
    }
}

/// Limits that a run must meet, such as `gap=1s,lost=0`. Violations that are not named must not occur at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expectations {
    gap: Option<Duration>,
    violations: BTreeMap<&'static str, u64>,
}

impl FromStr for Expectations {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut expected = Self::default();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (name, value) =
                part.split_once('=').with_context(|| format!("{part} is not NAME=VALUE, as in gap=1s"))?;
            if name == "gap" {
                expected.gap = Some(duration(value)?);
                continue;
            }
            let Some((_, rule)) = Rule::ALL.iter().find(|(_, rule)| *rule == name) else {
                let names = Rule::ALL.map(|(_, name)| name).join(", ");
                bail!("nothing is called {name}; there are gap, {names}");
            };
            let most = value.parse().with_context(|| format!("{value} is no number"))?;
            expected.violations.insert(rule, most);
        }
        Ok(expected)
    }
}

impl fmt::Display for Expectations {
    /// Writes the limits as they are parsed.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gap = self.gap.map(|gap| format!("gap={}s", gap.as_secs_f64()));
        let limits = gap.into_iter().chain(self.violations.iter().map(|(rule, most)| format!("{rule}={most}")));
        formatter.write_str(&limits.collect::<Vec<_>>().join(","))
    }
}

/// `90`, `90s`, `500ms`, `2m`, `1h`.
///
/// # Errors
/// If it is none of these.
pub fn duration(text: &str) -> Result<Duration> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.').len();
    let (number, unit) = text.split_at(digits);
    let scale = match unit {
        "ms" => 0.001,
        "" | "s" => 1.0,
        "m" => 60.0,
        "h" => 3600.0,
        _ => bail!("{text} is no time; write 500ms, 90s, 2m or 1h"),
    };
    let number: f64 = number.parse().with_context(|| format!("{text} is no time; write 500ms, 90s, 2m or 1h"))?;
    Duration::try_from_secs_f64(number * scale).with_context(|| format!("{text} is too long"))
}

#[derive(Clone, Debug, Serialize)]
pub struct Evaluation {
    pub outcome: Outcome,
    /// The verdict as one readable sentence.
    pub sentence: String,
    /// The reasons why the run did not pass, one sentence each.
    pub reasons: Vec<String>,
}

/// Evaluates a run against the expectations.
pub fn evaluate(ran: &Ran, expected: &Expectations) -> Evaluation {
    let Ran { opening, verdict, summary, unhealed } = ran;
    let (mut broken, mut counts) = (Vec::new(), Vec::new());
    for example in verdict.examples() {
        let name = example.rule.name();
        let seen = verdict.by_rule.get(name).copied().unwrap_or(0);
        if seen > expected.violations.get(name).copied().unwrap_or(0) {
            counts.push(format!("{seen} {name}"));
            broken.push(example.text.clone());
        }
    }
    broken.extend(unhealed.iter().cloned());
    let gap = summary.longest_gap().map_or(Duration::ZERO, |(_, length)| Duration::from_micros(length));
    if let Some(most) = expected.gap.filter(|most| gap > *most) {
        broken.push(format!("nobody could write for {}, at most {} was expected", seconds(gap), seconds(most)));
    }
    let mut doubts = Vec::new();
    if summary.completeness == Completeness::Truncated && broken.is_empty() {
        doubts.push("the history ends before the run's last checks".to_owned());
    }
    if summary.faults.values().any(|fault| fault.kind == INTERRUPTED) {
        doubts.push("the run was interrupted".to_owned());
    }
    for fault in summary.attempted().filter(|fault| fault.state == FaultState::Failed) {
        doubts.push(format!("{} was not seen to take effect: {}", fault.kind, fault.evidence));
    }
    for planned in &opening.promised {
        if !summary.attempted().any(|fault| fault.kind == *planned) {
            doubts.push(format!("the run ended before {planned} had its turn"));
        }
    }
    doubts.extend(summary.inconclusive.iter().cloned());
    let done = verdict.checked.succeeded();
    if done < REQUESTS && broken.is_empty() {
        doubts.push(format!("only {done} requests were answered, {REQUESTS} are needed to say anything"));
    }
    let faults = summary.faults.values().filter(|fault| fault.state == FaultState::Confirmed).count();
    let writes = verdict.checked.acknowledged_writes;
    let seen = format!("{} and {}", count(writes, "acknowledged write"), count(faults as u64, "fault"));
    let mut longest = format!("the longest time without a write was {}", seconds(gap));
    if let missed @ 1.. = summary.not_reached().len() {
        longest.push_str(&format!("; there was no time for {} of fault", count(missed as u64, "other kind")));
    }
    let caveat = match summary.completeness {
        Completeness::NoFindingsFile => NO_FINDINGS_FILE,
        Completeness::Complete | Completeness::Truncated => "",
    };
    let (outcome, sentence) = match (broken.first(), doubts.first()) {
        (Some(first), _) => {
            let counts = if counts.is_empty() { String::new() } else { format!("{}: ", counts.join(", ")) };
            (Outcome::Violated, format!("Violated in {seen}: {counts}{first}."))
        }
        (None, Some(first)) => (Outcome::Unknown, format!("Unknown after {seen}: {first}.")),
        (None, None) => {
            (Outcome::Passed, format!("Passed: nothing was lost, stale or doubled in {seen}; {longest}{caveat}."))
        }
    };
    broken.extend(doubts);
    Evaluation { outcome, sentence, reasons: broken }
}

pub fn seconds(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{Checked, Verdict, Violation};
    use crate::history::Opening;
    use crate::summary::{FaultSeen, Summary};

    fn verdict(rule: Option<Rule>, requests: u64) -> Verdict {
        let violation =
            |rule| Violation { rule, text: "request 7 is lost".into(), ops: vec![7], revision: 3, seen: 0, at: 1 };
        let by_rule = rule.map(|rule| (rule.name(), 1)).into_iter().collect();
        let checked = Checked { requests, acknowledged_writes: requests, ..Checked::default() };
        Verdict { violations: rule.map(violation).into_iter().collect(), by_rule, checked }
    }

    fn summary(state: FaultState) -> Summary {
        let evidence = "pid 812 is gone".to_owned();
        let fault =
            FaultSeen { kind: "kill-leader".into(), members: vec![0], state, evidence, from: 0, to: None, gap: 0 };
        let mut summary = Summary::default();
        summary.faults.insert(1, fault);
        summary
    }

    fn outcome(rule: Option<Rule>, requests: u64, state: FaultState, expected: &str) -> (Outcome, String) {
        let expected = expected.parse().expect("expectations");
        let opening = Opening { promised: vec!["kill-leader".into()], ..Opening::default() };
        let ran = Ran { opening, verdict: verdict(rule, requests), summary: summary(state), unhealed: Vec::new() };
        let evaluated = evaluate(&ran, &expected);
        (evaluated.outcome, evaluated.sentence)
    }

    #[test]
    fn a_run_is_evaluated_by_what_it_showed() {
        use FaultState::{Confirmed, Failed};
        assert_eq!(outcome(None, 900, Confirmed, "").0, Outcome::Passed);
        let (evaluated, sentence) = outcome(Some(Rule::Lost), 900, Confirmed, "");
        assert_eq!(evaluated, Outcome::Violated);
        assert_eq!(sentence, "Violated in 900 acknowledged writes and 1 fault: 1 lost: request 7 is lost.");
        assert_eq!(outcome(Some(Rule::Lost), 900, Confirmed, "lost=1").0, Outcome::Passed);
        assert_eq!(outcome(None, 900, Failed, "").0, Outcome::Unknown);
        assert_eq!(outcome(None, 20, Confirmed, "").0, Outcome::Unknown);
        let opening = Opening { promised: vec!["pause-leader".into()], ..Opening::default() };
        let ran = Ran { opening, verdict: verdict(None, 900), ..Ran::default() };
        assert!(evaluate(&ran, &Expectations::default()).sentence.contains("ended before pause-leader had its turn"));
        assert_eq!([Outcome::Passed, Outcome::Violated, Outcome::Unknown].map(Outcome::exit_code), [0, 1, 3]);
    }

    #[test]
    fn the_verdict_leads_with_the_worst_finding_and_has_no_doubts_about_a_violation() {
        let mut both = verdict(Some(Rule::Stale), 20);
        both.violations[0].text = "request 5 is stale".into();
        let lost = verdict(Some(Rule::Lost), 20);
        both.violations.extend(lost.violations);
        both.by_rule.extend(lost.by_rule);
        let ran = Ran { verdict: both, unhealed: vec!["m1 does not serve".into()], ..Ran::default() };
        let evaluated = evaluate(&ran, &Expectations::default());
        assert!(evaluated.sentence.ends_with(": 1 lost, 1 stale: request 7 is lost."), "{}", evaluated.sentence);
        assert_eq!(evaluated.reasons, ["request 7 is lost", "request 5 is stale", "m1 does not serve"]);
    }

    #[test]
    fn expectations_are_read_or_explained() {
        let expected: Expectations = "gap=1.5s, lost=2".parse().expect("expectations");
        assert_eq!((expected.gap, expected.violations["lost"]), (Some(Duration::from_millis(1500)), 2));
        let error = |text: &str| text.parse::<Expectations>().expect_err("wrong").to_string();
        assert_eq!(error("gap"), "gap is not NAME=VALUE, as in gap=1s");
        assert!(error("losses=1").starts_with("nothing is called losses; there are gap, lost"));
        for text in ["x", "1d", "", "-1s", "1e99h"] {
            assert!(duration(text).is_err(), "{text}");
        }
        assert_eq!(duration("500ms").expect("a time"), Duration::from_millis(500));
    }
}
