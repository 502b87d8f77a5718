//! The output directory of a run: the history, the members' logs, an HTML report, and the verdict as JSON and JUnit.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::json;

use crate::check::{Checker, Rule, Violation};
use crate::evaluation::{Evaluation, Expectations, Outcome, evaluate};
use crate::findings::{Completeness, Findings};
use crate::history::{Event, RECORDS_ONLY_FORMAT, Reader};
use crate::page::{Part, escape, page_with_proofs};
use crate::run::Ran;
use crate::story;
use crate::summary::Summary;

/// The default output directory of a run.
pub fn new_dir(parent: &Path, begun: &str) -> PathBuf {
    let name: String = begun.chars().take(19).map(|c| if c == ':' { '-' } else { c }).collect();
    parent.join(format!("pintle-jepsen-{name}"))
}

/// Checks a history again, and adds the findings of its run.
///
/// # Errors
/// If it cannot be read.
pub fn read(path: &Path) -> Result<Ran> {
    read_with_expectations(path).map(|(ran, _)| ran)
}

/// Internal. Writes the results of a saved history into `dir` again, judged by the limits of its run, and returns the
/// verdict that decides. The history `beside` is held to the same limits.
///
/// # Errors
/// If a history cannot be read, or a file cannot be written.
#[doc(hidden)]
pub fn regenerate(dir: &Path, history: &Path, beside: Option<&Path>) -> Result<Evaluation> {
    let (ran, expected) = read_with_expectations(history)?;
    let other = beside.map(read).transpose()?;
    let runs: Vec<_> = std::iter::once((&ran, history)).chain(other.as_ref().zip(beside)).collect();
    let mut verdicts = write(dir, &runs, &expected)?;

    // As in the run itself: a cluster's API counts, and an etcd is only there for comparison.
    let violated_api = std::iter::zip(&runs, &verdicts)
        .position(|((ran, _), verdict)| ran.opening.objects && verdict.outcome == Outcome::Violated);
    Ok(verdicts.swap_remove(violated_api.unwrap_or(0)))
}

fn read_with_expectations(path: &Path) -> Result<(Ran, Expectations)> {
    let mut reader = Reader::open(path)?;
    let mut checker = Checker::of(&reader.opening);
    let mut summary = Summary::default();
    let mut has_healed = false;
    while let Some(record) = reader.next_record()? {
        checker.take(&record);
        summary.take(&record);
        has_healed |= matches!(record.event, Event::Healed {});
    }
    summary.finish();

    let is_records_only = reader.opening.format == RECORDS_ONLY_FORMAT;
    let findings = if is_records_only { Findings::load_beside(path)? } else { reader.findings };
    summary.completeness = match findings {
        Some(_) => Completeness::Complete,
        None if is_records_only && has_healed => Completeness::NoFindingsFile,
        None => Completeness::Truncated,
    };

    let Findings { violations, inconclusive, checked_workloads } = findings.unwrap_or_default();
    summary.inconclusive = inconclusive;
    summary.checked_workloads = checked_workloads;

    let limits = reader.expect.as_deref().or_else(|| expect_flag(&reader.opening.command)).unwrap_or_default();
    let expected = limits.parse().with_context(|| format!("read the --expect of {}", path.display()))?;
    Ok((Ran { opening: reader.opening, verdict: checker.finish(), summary, unhealed: violations }, expected))
}

/// The value of `--expect` in the command that repeats a run, which is the only place where format 1 has it. The flag
/// directly follows `--value-bytes`; a later one would be a part of the user's own commands.
fn expect_flag(command: &str) -> Option<&str> {
    let (_, rest) = command.split_once(" --value-bytes ")?;
    match rest.split(' ').collect::<Vec<_>>()[..] {
        [_, "--expect", limits, ..] => Some(limits.trim_matches('\'')),
        _ => None,
    }
}

/// Writes `report.html`, `verdict.json` and `junit.xml` for runs and their histories into `dir`. The findings of a
/// history of format 1 are saved next to it.
///
/// # Errors
/// If a file cannot be written.
pub fn write(dir: &Path, runs: &[(&Ran, &Path)], expected: &Expectations) -> Result<Vec<Evaluation>> {
    let judgements: Vec<Evaluation> = runs.iter().map(|(ran, _)| evaluate(ran, expected)).collect();
    let mut proofs = Vec::new();
    for (ran, history) in runs {
        if ran.opening.format == RECORDS_ONLY_FORMAT {
            let checked_workloads = ran.summary.checked_workloads.clone();
            let inconclusive = ran.summary.inconclusive.clone();
            Findings { violations: ran.unhealed.clone(), inconclusive, checked_workloads }.save_beside(history)?;
        }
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

/// Internal.
#[doc(hidden)]
pub fn save(dir: &Path, name: &str, text: &str) -> Result<()> {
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

/// Internal. The test case for a run as a whole.
#[doc(hidden)]
pub fn verdict_case(outcome: Outcome, sentence: &str) -> String {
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

    const HEALED: &str = r#"{"at":9000000,"healed":{}}"#;
    const NO_FINDINGS: &str = r#"{"at":9000001,"findings":{"violations":[],"checked_workloads":null}}"#;

    /// Writes a history with 500 correct puts, one per 10 ms, and then the lines of `end`.
    fn write_history(dir: &Path, format: u32, command: &str, end: &[&str]) -> PathBuf {
        let mut lines = vec![
            json!({"pintle-jepsen": format, "begun": "", "system": "", "members": ["m0"], "seed": 1,
                "prefix": "", "command": command}),
            json!({"at": 1, "watch": {"watch": 0, "member": 0, "from": 2}}),
        ];
        for op in 1..=500 {
            let at = op * 10_000;
            let revision = op + 1;
            let key = format!("k{op}");
            let item = json!({"key": key, "value": key, "created": revision, "modified": revision, "version": 1});
            lines.extend([
                json!({"at": at, "begin": {"op": op, "member": 0, "request": {"put": {"key": key, "value": key}}}}),
                json!({"at": at + 1, "shown": {"watch": 0, "revision": revision, "changes": [{"put": item}]}}),
                json!({"at": at + 2, "end": {"op": op, "outcome": {"done": {"revision": revision, "answer": "put"}}}}),
            ]);
        }

        let lines = lines.iter().map(ToString::to_string).chain(end.iter().map(ToString::to_string));
        let path = dir.join("pintle.jsonl");
        std::fs::write(&path, lines.map(|line| line + "\n").collect::<String>()).expect("write");
        path
    }

    #[track_caller]
    fn check(history: &Path, outcome: Outcome, words: &str) {
        let evaluated = evaluate(&read(history).expect("a history"), &Expectations::default());
        assert!(evaluated.outcome == outcome && evaluated.sentence.contains(words), "{evaluated:?}");
    }

    #[test]
    fn history_passes_only_if_it_ends_with_empty_findings() {
        let dir = tempfile::tempdir().expect("a directory");
        let history = |end: &[&str]| write_history(dir.path(), 2, "", end);
        check(&history(&[HEALED, NO_FINDINGS]), Outcome::Passed, "500 acknowledged writes");
        check(&history(&[HEALED, &NO_FINDINGS.replace("[]", r#"["m0 exited"]"#)]), Outcome::Violated, "m0 exited");
        check(&history(&[HEALED]), Outcome::Unknown, "ends before the run's last checks");
    }

    #[test]
    fn history_of_format_1_does_not_pass_silently_without_its_findings_file() {
        let dir = tempfile::tempdir().expect("a directory");
        check(&write_history(dir.path(), 1, "", &[]), Outcome::Unknown, "ends before the run's last checks");

        // A report does not make the missing file up.
        let history = write_history(dir.path(), 1, "", &[HEALED]);
        let ran = read(&history).expect("a history");
        write(dir.path(), &[(&ran, &history)], &Expectations::default()).expect("a report");
        check(&history, Outcome::Passed, "has no findings file");

        let findings = r#"{"violations": ["m0 exited"], "checked_workloads": null}"#;
        std::fs::write(dir.path().join("pintle.findings.json"), findings).expect("write");
        check(&history, Outcome::Violated, "m0 exited");
    }

    #[test]
    fn regenerated_report_keeps_the_expectations_of_the_run() {
        let dir = tempfile::tempdir().expect("a directory");
        let outcome = |format, command: &str, end: &[&str]| {
            let history = write_history(dir.path(), format, command, end);
            regenerate(dir.path(), &history, None).expect("a report").outcome
        };
        // Four seconds after the last put.
        let begin = r#"{"at":8999997,"begin":{"op":501,"member":0,"request":{"delete":{"key":"none"}}}}"#;
        let end = r#"{"at":8999998,"end":{"op":501,"outcome":{"done":{"revision":501,"answer":{"deleted":0}}}}}"#;

        let noted = |limits: &str| {
            let note = json!({"at": 8_999_999, "expect": limits}).to_string();
            outcome(2, "", &[begin, end, &note, HEALED, NO_FINDINGS])
        };
        assert_eq!(noted("gap=1s"), Outcome::Violated);
        assert_eq!(noted(""), Outcome::Passed);

        let released = |flags| outcome(1, &format!("pintle-jepsen --value-bytes 64 {flags}"), &[begin, end, HEALED]);
        assert_eq!(released("--expect 'gap=1s,lost=2' --members 3"), Outcome::Violated);
        assert_eq!(released("--members 3 -- client --expect gap=1s"), Outcome::Passed);
    }

    #[test]
    fn findings_of_the_released_format_survive_a_regenerated_report() {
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
