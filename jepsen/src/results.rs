//! The output directory of a run: the history, the members' logs, an HTML report, and the verdict as JSON and JUnit.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::json;

use crate::check::{Checker, Rule};
use crate::evaluation::{Evaluation, Expectations, Outcome, evaluate};
use crate::history::Reader;
use crate::page::{Part, escape, page};
use crate::run::Ran;
use crate::story;
use crate::summary::Summary;

/// The default output directory of a run.
pub fn new_dir(parent: &Path, begun: &str) -> PathBuf {
    let name: String = begun.chars().take(19).map(|c| if c == ':' { '-' } else { c }).collect();
    parent.join(format!("pintle-jepsen-{name}"))
}

/// Checks a history again, from its file alone.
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
    Ok(Ran { opening: reader.opening, verdict: checker.finish(), summary, unhealed: Vec::new() })
}

/// Writes `report.html`, `verdict.json` and `junit.xml` for runs and their histories into `dir`.
///
/// # Errors
/// If a file cannot be written.
pub fn write(dir: &Path, runs: &[(&Ran, &Path)], expected: &Expectations) -> Result<Vec<Evaluation>> {
    let judgements: Vec<Evaluation> = runs.iter().map(|(ran, _)| evaluate(ran, expected)).collect();
    let stories = runs.iter().map(|(ran, history)| story::tell(history, &ran.verdict.violations));
    let stories = stories.collect::<Result<Vec<_>>>()?;
    let parts = runs.iter().zip(&judgements).zip(&stories);
    let parts: Vec<Part<'_>> = parts.map(|(((ran, _), judgement), stories)| Part { ran, judgement, stories }).collect();
    let save = |name: &str, text: String| {
        let path = dir.join(name);
        std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))
    };
    save("report.html", page(&parts))?;
    let verdicts: Vec<_> = parts.iter().map(verdict).collect();
    save("verdict.json", serde_json::to_string_pretty(&verdicts)?)?;
    save("junit.xml", junit(&parts))?;
    Ok(judgements)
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
        let sentence = escape(&judgement.sentence);
        let _ = match judgement.outcome {
            Outcome::Passed => writeln!(text, "<testcase name=\"verdict\"/>"),
            Outcome::Violated => {
                writeln!(text, "<testcase name=\"verdict\"><failure message=\"{sentence}\"/></testcase>")
            }
            Outcome::Unknown => {
                writeln!(text, "<testcase name=\"verdict\"><skipped message=\"{sentence}\"/></testcase>")
            }
        };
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
