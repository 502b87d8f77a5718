//! Validates Job status updates. Other controllers may manage Jobs, and clients rely on the invariants of the status.
//!
//! Most rules apply only to fields that the write changes, so that an already invalid status can still be fixed.

use std::collections::HashSet;

use jiff::Timestamp;
use serde_json::Value;

use super::{EMPTY, Errors, checks, indexes, is_indexed};
use crate::status::{FieldError, Path};
use crate::tree;

/// The old or the new Job of an update.
#[derive(Clone, Copy)]
struct Side<'a>(&'a Value);

impl<'a> Side<'a> {
    fn at(self, key: &str) -> Option<&'a Value> {
        self.0.get("status")?.get(key).filter(|value| !value.is_null())
    }

    fn text(self, key: &str) -> &'a str {
        self.at(key).and_then(Value::as_str).unwrap_or_default()
    }

    fn count(self, key: &str) -> i64 {
        self.at(key).and_then(Value::as_i64).unwrap_or(0)
    }

    fn time(self, key: &str) -> Option<Timestamp> {
        self.text(key).parse().ok()
    }

    fn has(self, kind: &str, status: &str) -> bool {
        let conditions = tree::list(self.0, "/status/conditions");
        conditions.iter().any(|shown| tree::text(shown, "/type") == kind && tree::text(shown, "/status") == status)
    }

    fn is(self, kind: &str) -> bool {
        self.has(kind, "True")
    }

    fn is_over(self) -> bool {
        self.is("Complete") || self.is("Failed")
    }

    fn uncounted(self, key: &str) -> &'a [Value] {
        self.at("uncountedTerminatedPods").map_or(&[], |pods| tree::list(pods, &format!("/{key}")))
    }
}

pub(in crate::validate) fn job_status(new: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::new("status");
    for key in ["active", "succeeded", "failed", "ready", "terminating"] {
        checks::not_negative(errors, tree::at(new, "/status").unwrap_or(&EMPTY), key, &path);
    }
    let (new, old) = (Side(new), Side(old));
    uids(errors, new, &path.child("uncountedTerminatedPods"));
    conditions(errors, new, old, &path.child("conditions"));
    times(errors, new, old, &path);
    counts(errors, new, old, &path);
    index_lists(errors, new, old, &path);
}

fn uids(errors: &mut Errors, new: Side<'_>, path: &Path) {
    let mut seen = HashSet::new();
    for key in ["succeeded", "failed"] {
        for (index, uid) in new.uncounted(key).iter().filter_map(Value::as_str).enumerate() {
            let path = path.child(key).index(index);
            if uid.is_empty() {
                errors.push(FieldError::invalid(&path, uid, "must not be empty"));
            } else if !seen.insert(uid) {
                errors.push(FieldError::duplicate(&path, uid));
            }
        }
    }
}

fn conditions(errors: &mut Errors, new: Side<'_>, old: Side<'_>, path: &Path) {
    let changed = |kinds: &[&str]| kinds.iter().any(|kind| new.is(kind) != old.is(kind));
    let both = |a: &str, b: &str| new.is(a) && new.is(b);
    let failed_indexes = new.at("failedIndexes") != old.at("failedIndexes");
    let with_policy = tree::at(new.0, "/spec/successPolicy").is_some();
    let table = [
        (
            changed(&["Complete", "Failed"]) && both("Complete", "Failed"),
            "cannot set Complete=True and Failed=true conditions",
        ),
        (
            changed(&["Complete", "FailureTarget"]) && both("Complete", "FailureTarget"),
            "cannot set Complete=True and FailureTarget=true conditions",
        ),
        (
            (changed(&["Failed"]) || failed_indexes) && new.is("Failed") && !new.is("FailureTarget"),
            "cannot set Failed=True condition without the FailureTarget=true condition",
        ),
        (
            changed(&["Complete", "SuccessCriteriaMet"]) && new.is("Complete") && !new.is("SuccessCriteriaMet"),
            "cannot set Complete=True condition without the SuccessCriteriaMet=true condition",
        ),
        (both("SuccessCriteriaMet", "Failed"), "cannot set SuccessCriteriaMet=True and Failed=true conditions"),
        (
            both("SuccessCriteriaMet", "FailureTarget"),
            "cannot set SuccessCriteriaMet=True and FailureTarget=true conditions",
        ),
        (
            with_policy && new.is("Complete") && !new.is("SuccessCriteriaMet"),
            "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True",
        ),
        (old.is("Failed") && !new.is("Failed"), "cannot disable the terminal Failed=True condition"),
        (old.is("Complete") && !new.is("Complete"), "cannot disable the terminal Complete=True condition"),
        (
            old.is("FailureTarget") && !new.is("FailureTarget"),
            "cannot disable the terminal FailureTarget=True condition",
        ),
        (
            old.is("SuccessCriteriaMet") && !new.is("SuccessCriteriaMet"),
            "cannot disable the SuccessCriteriaMet=True condition",
        ),
        (
            old.is("Complete") && !old.is("SuccessCriteriaMet") && new.is("SuccessCriteriaMet"),
            "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions",
        ),
    ];
    for (_, text) in table.into_iter().filter(|(refused, _)| *refused) {
        errors.push(FieldError::invalid_there(path, text));
    }
}

fn times(errors: &mut Errors, new: Side<'_>, old: Side<'_>, path: &Path) {
    let (start, end) = (new.time("startTime"), new.time("completionTime"));
    let started = start != old.time("startTime");
    let ended = end != old.time("completionTime");
    let completed = ended || new.is("Complete") != old.is("Complete");
    let text = |key: &str| new.text(key).to_owned();
    let at_end = path.child("completionTime");
    if completed && end.is_some() && !new.is("Complete") {
        let why = "cannot set completionTime when there is no Complete=True condition";
        errors.push(FieldError::invalid(&at_end, text("completionTime"), why));
    }
    if completed && end.is_none() && new.is("Complete") {
        errors.push(FieldError::required(&at_end, "completionTime is required for Complete jobs"));
    }
    if (started || ended) && end.zip(start).is_some_and(|(end, start)| end < start) {
        errors.push(FieldError::invalid(&at_end, text("completionTime"), "must be equal to or after `startTime`"));
    }
    if ended && end.is_some() && old.time("completionTime").is_some() {
        errors.push(FieldError::immutable(&at_end, text("completionTime")));
    }
    let at_start = path.child("startTime");
    let suspended = tree::flag(new.0, "/spec/suspend");
    let never_ran = suspended && tree::int(new.0, "/spec/completions") == Some(0);
    if (started || new.is_over() != old.is_over()) && !never_ran && start.is_none() && new.is_over() {
        errors.push(FieldError::required(&at_start, "startTime is required for finished job"));
    }
    let resumes = old.is("Suspended") && new.has("Suspended", "False");
    if started && !resumes && old.time("startTime").is_some() && !suspended {
        let why = "field is immutable for unsuspended job once set";
        errors.push(FieldError::invalid(&at_start, new.at("startTime").cloned().unwrap_or_default(), why));
    }
}

fn counts(errors: &mut Errors, new: Side<'_>, old: Side<'_>, path: &Path) {
    let changed = |key: &str| new.at(key) != old.at(key);
    let over = new.is_over();
    let ends = over != old.is_over();
    let spec = tree::at(new.0, "/spec").unwrap_or(&EMPTY);
    // The succeeded count of an elastic Indexed Job may decrease.
    let elastic = is_indexed(spec) && tree::int(spec, "/completions") == tree::int(spec, "/parallelism");
    let table = [
        (
            "active",
            (ends || changed("active")) && over && new.count("active") > 0,
            "active>0 is invalid for finished job",
        ),
        (
            "terminating",
            (ends || changed("terminating")) && over && new.count("terminating") > 0,
            "terminating>0 is invalid for finished job",
        ),
        (
            "ready",
            (changed("ready") || changed("active")) && new.count("ready") > new.count("active"),
            "cannot set more ready pods than active",
        ),
        ("failed", new.count("failed") < old.count("failed"), "cannot decrease the failed counter"),
        (
            "succeeded",
            !elastic && new.count("succeeded") < old.count("succeeded"),
            "cannot decrease the succeeded counter",
        ),
    ];
    for (key, _, text) in table.into_iter().filter(|(_, refused, _)| *refused) {
        errors.push(FieldError::invalid(&path.child(key), new.count(key), text));
    }
    let uncounted = new.uncounted("succeeded").len() + new.uncounted("failed").len();
    if (ends || changed("uncountedTerminatedPods")) && over && uncounted > 0 {
        let bad = new.at("uncountedTerminatedPods").cloned().unwrap_or_default();
        errors.push(FieldError::invalid(&path.child("uncountedTerminatedPods"), bad, "must be empty for finished job"));
    }
}

fn index_lists(errors: &mut Errors, new: Side<'_>, old: Side<'_>, path: &Path) {
    let spec = tree::at(new.0, "/spec").unwrap_or(&EMPTY);
    let completions = tree::int(spec, "/completions");
    let per_index = tree::at(spec, "/backoffLimitPerIndex").is_some();
    let (completed, failed) = (new.text("completedIndexes"), new.text("failedIndexes"));
    let completed_changed = completed != old.text("completedIndexes");
    let failed_changed = new.at("failedIndexes") != old.at("failedIndexes");
    let mut refuse = |key: &str, text: String| errors.push(FieldError::invalid(&path.child(key), new.text(key), text));
    if let Some(completions) = completions {
        if let Some(error) = indexes::count(completed, completions).err().filter(|_| completed_changed) {
            refuse("completedIndexes", format!("error parsing completedIndexes: {error}"));
        }
        if let Some(error) = indexes::count(failed, completions).err().filter(|_| failed_changed && per_index) {
            refuse("failedIndexes", format!("error parsing failedIndexes: {error}"));
        }
        if let Some(index) =
            indexes::common(completed, failed, completions).filter(|_| completed_changed || failed_changed)
        {
            refuse("failedIndexes", format!("failedIndexes and completedIndexes overlap at index: {index}"));
        }
    }
    if completed_changed && !completed.is_empty() && !is_indexed(spec) {
        refuse("completedIndexes", "cannot set non-empty completedIndexes when non-indexed completion mode".into());
    }
    if failed_changed && !per_index && new.at("failedIndexes").is_some() {
        refuse("failedIndexes", "cannot set non-null failedIndexes when backoffLimitPerIndex is null".into());
    }
}
