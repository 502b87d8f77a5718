//! The output directory of a run: the history, the members' logs, an HTML report, and the verdict as JSON and JUnit.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::json;

use crate::check::{Checker, Rule, Violation};
use crate::evaluation::{Evaluation, Expectations, Outcome, evaluate};
use crate::findings::Findings;
use crate::history::Reader;
use crate::page::{Part, escape, page_with_proofs};
use crate::run::Ran;
use crate::story;
use crate::summary::Summary;

/// The default output directory of a run.
pub fn new_dir(parent: &Path, begun: &str) -> PathBuf {
    let name: String = begun.chars().take(19).map(|c| if c == ':' { '-' } else { c }).collect();
    parent.join(format!("pintle-jepsen-{name}"))
}

/// Checks a history again, and adds the findings that its run saved next to it.
///
/// # Errors
/// If it cannot be read.
pub fn read(path: &Path) -> Result<Ran> {
    let mut reader = Reader::open(path)?;
    let (mut checker, mut summary) = (Checker::of(&reader.opening), Summary::default());
    while let Some(record) = reader.next_record()? {
        checker.take(&record);
        summary.take(&record);
    }
    summary.finish();
    let Findings { violations, checked_workloads } = Findings::load(path)?;
    summary.checked_workloads = checked_workloads;
    Ok(Ran { opening: reader.opening, verdict: checker.finish(), summary, unhealed: violations })
}

/// Writes `report.html`, `verdict.json` and `junit.xml` for runs and their histories into `dir`. Findings that are not
/// in a history are saved next to it.
///
/// # Errors
/// If a file cannot be written.
pub fn write(dir: &Path, runs: &[(&Ran, &Path)], expected: &Expectations) -> Result<Vec<Evaluation>> {
    let judgements: Vec<Evaluation> = runs.iter().map(|(ran, _)| evaluate(ran, expected)).collect();
    let mut proofs = Vec::new();
    for (ran, history) in runs {
        let checked_workloads = ran.summary.checked_workloads.clone();
        Findings { violations: ran.unhealed.clone(), checked_workloads }.save(history)?;
        let prove = |violation: &Violation| {
            eprintln!("shrinking the history for the rule `{}`", violation.rule.name());
            story::prove(history, violation)
        };
        proofs.push(ran.verdict.examples().map(prove).collect::<Result<Vec<_>>>()?);
    }
    let parts = runs.iter().zip(&judgements);
    let parts: Vec<Part<'_>> = parts.map(|((ran, _), judgement)| Part { ran, judgement, stories: &[] }).collect();
    save(dir, "report.html", &page_with_proofs(&parts, &proofs))?;
    let verdicts: Vec<_> = parts.iter().map(verdict).collect();
    save(dir, "verdict.json", &serde_json::to_string_pretty(&verdicts)?)?;
    save(dir, "junit.xml", &junit(&parts))?;
    Ok(judgements)
}

pub(crate) fn save(dir: &Path, name: &str, text: &str) -> Result<()> {
    let path = dir.join(name);
    std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))
}

fn verdict(part: &Part<'_>) -> serde_json::Value {
    let Part { ran, judgement, .. } = part;
    json!({
        "system": ran.opening.system,
        "outcome": judgement.outcome,
        "sentence": judgement.sentence,
        "reasons": judgement.reasons,
        "checked": ran.verdict.checked,
        "violations": ran.verdict.by_rule,
        "faults": ran.summary.faults.values().collect::<Vec<_>>(),
        "not_reached": ran.summary.not_reached(),
        "longest_gap_us": ran.summary.longest_gap().map(|(_, length)| length),
        "commands": ran.summary.commands,
        "seed": ran.opening.seed,
    })
}

/// A test case for each rule, and one for the run as a whole.
fn junit(parts: &[Part<'_>]) -> String {
    let mut text = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n".to_owned();
    for Part { ran, judgement, .. } in parts {
        let broken = ran.verdict.by_rule.len() + usize::from(judgement.outcome == Outcome::Violated);
        let skipped = usize::from(judgement.outcome == Outcome::Unknown);
        let (name, cases) = (escape(&ran.opening.system), Rule::ALL.len() + 1);
        let _ =
            writeln!(text, "<testsuite name=\"{name}\" tests=\"{cases}\" failures=\"{broken}\" skipped=\"{skipped}\">");
        text.push_str(&verdict_case(judgement.outcome, &judgement.sentence));
        for (rule, name) in Rule::ALL {
            let first = ran.verdict.violations.iter().find(|violation| violation.rule == rule);
            let _ = match first {
                None => writeln!(text, "<testcase name=\"{name}\"/>"),
                Some(violation) => {
                    let message = escape(&violation.text);
                    writeln!(text, "<testcase name=\"{name}\"><failure message=\"{message}\"/></testcase>")
                }
            };
        }
        text.push_str("</testsuite>\n");
    }
    text.push_str("</testsuites>\n");
    text
}

/// The test case for a run as a whole.
pub(crate) fn verdict_case(outcome: Outcome, sentence: &str) -> String {
    let element = match outcome {
        Outcome::Passed => return "<testcase name=\"verdict\"/>\n".to_owned(),
        Outcome::Violated => "failure",
        Outcome::Unknown => "skipped",
    };
    format!("<testcase name=\"verdict\"><{element} message=\"{}\"/></testcase>\n", escape(sentence))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{FORMAT, Opening, Writer};

    #[test]
    fn a_violation_outside_the_history_survives_a_regenerated_report() {
        let dir = tempfile::tempdir().expect("a directory");
        let history = dir.path().join("pintle.jsonl");
        let opening = Opening { format: FORMAT, members: vec!["m0".into(), "m1".into()], ..Opening::default() };
        Writer::create(&history, &opening).expect("a history").flush().expect("flush");
        let mut ran = Ran { opening, unhealed: vec!["m1 exited".into()], ..Ran::default() };
        ran.summary.checked_workloads = Some("2 complete Jobs".into());
        write(dir.path(), &[(&ran, &history)], &Expectations::default()).expect("a report");

        let again = read(&history).expect("the saved run");
        let verdicts = write(dir.path(), &[(&again, &history)], &Expectations::default()).expect("a report");
        assert!(verdicts[0].outcome == Outcome::Violated && verdicts[0].sentence.contains("m1 exited"), "{verdicts:?}");
        assert_eq!(again.summary.checked_workloads, ran.summary.checked_workloads);
    }
}
