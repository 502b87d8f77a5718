//! Jobs and cron jobs.

mod indexes;
mod policy;
mod status;

use serde_json::Value;

use super::{Errors, checks, pod, spec};
use crate::cron::{self, Schedule};
use crate::meta::Meta;
use crate::names;
use crate::selector::Labels;
use crate::status::{FieldError, Path};
use crate::tree;

pub(super) use status::job_status;

static EMPTY: Value = Value::Null;
/// A cron job's name, with the suffix of its jobs, must still fit a label.
const CRON_JOB_NAME_MAX: usize = 52;
/// Most pods at once and most failed indexes of an indexed job; with more completions than this, only so few of them.
const INDEXED_MAX: i64 = 100_000;
const FEW_OF_MANY: i64 = 10_000;
/// Longest name of a controller that manages a job.
const MANAGER_MAX: usize = 63;

pub(super) fn job(object: &Value, errors: &mut Errors) {
    let spec_value = tree::at(object, "/spec").unwrap_or(&EMPTY);
    let path = spec();
    job_spec(errors, spec_value, &path);
    host_names(object, errors);
    own_pods(object, errors);
    match tree::at(spec_value, "/selector") {
        None => errors.push(FieldError::required(&path.child("selector"), "")),
        Some(selector) => {
            checks::label_selector(errors, Some(selector), &path.child("selector"));
            let template = tree::at(spec_value, "/template").unwrap_or(&EMPTY);
            if Labels::from_selector(Some(selector)).is_ok_and(|labels| !labels.matches(template)) {
                let labels = tree::at(template, "/metadata/labels").cloned().unwrap_or_default();
                let path = path.child("template").child("metadata").child("labels");
                errors.push(FieldError::invalid(&path, labels, "`selector` does not match template `labels`"));
            }
        }
    }
}

/// A job without a selector of its own must select by its uid, and its pods carry its uid and name: labels of another
/// job would have the two count each other's pods.
fn own_pods(object: &Value, errors: &mut Errors) {
    if tree::flag(object, "/spec/manualSelector") {
        return;
    }
    let path = spec().child("template").child("metadata").child("labels");
    let labels = tree::at(object, "/spec/template/metadata/labels").unwrap_or(&EMPTY);
    let (uid, name) = (Meta::of(object).uid(), Meta::of(object).name());
    let mut expected = serde_json::Map::new();
    for (prefix, key, want) in [
        ("batch.kubernetes.io/", "controller-uid", uid),
        ("", "controller-uid", uid),
        ("batch.kubernetes.io/", "job-name", name),
        ("", "job-name", name),
    ] {
        let key = format!("{prefix}{key}");
        match labels.get(&key).and_then(Value::as_str) {
            None => errors.push(FieldError::required(&path.key(&key), format!("must be '{want}'"))),
            Some(found) if found != want => {
                errors.push(FieldError::invalid(&path.key(&key), labels.clone(), format!("must be '{want}'")));
            }
            Some(_) => {}
        }
        expected.insert(key, want.into());
    }
    let selector = tree::at(object, "/spec/selector");
    let own = Value::from_iter([("metadata", Value::from_iter([("labels", Value::Object(expected))]))]);
    if let (Some(selector), Ok(wanted)) = (selector, Labels::from_selector(selector))
        && !wanted.matches(&own)
    {
        errors.push(FieldError::invalid(&spec().child("selector"), selector.clone(), "`selector` not auto-generated"));
    }
}

fn job_spec(errors: &mut Errors, spec: &Value, path: &Path) {
    let counts = [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ];
    for key in counts {
        checks::not_negative(errors, spec, key, path);
    }
    if let Some(manager) = tree::at(spec, "/managedBy").and_then(Value::as_str) {
        let path = path.child("managedBy");
        checks::domain_path(errors, manager, &path);
        if manager.len() > MANAGER_MAX {
            errors.push(FieldError::too_long(&path, MANAGER_MAX));
        }
    }
    checks::choice(errors, spec, "completionMode", path, &["NonIndexed", "Indexed"], true);
    indexes(errors, spec, path);
    policy::pod_failure(errors, spec, &path.child("podFailurePolicy"));
    policy::success(errors, spec, &path.child("successPolicy"));
    let fails = tree::at(spec, "/podFailurePolicy").is_some();
    let replacement: &[&str] = if fails { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] };
    checks::choice(errors, spec, "podReplacementPolicy", path, replacement, true);
    let template = path.child("template");
    pod::template(errors, tree::at(spec, "/template"), &template);
    restart_policy(errors, spec, &template);
}

/// Checks the fields of Indexed Jobs. The limits bound the length of the index lists in the status.
fn indexes(errors: &mut Errors, spec: &Value, path: &Path) {
    let number = |key: &str| spec.get(key).and_then(Value::as_i64);
    let (completions, parallelism) = (number("completions"), number("parallelism"));
    let (per_index, most) = (number("backoffLimitPerIndex"), number("maxFailedIndexes"));
    let mut refuse = |key: &str, value: Option<i64>, refused: bool, text: String| {
        if let Some(value) = value.filter(|_| refused) {
            errors.push(FieldError::invalid(&path.child(key), value, text));
        }
    };
    let above = |value: Option<i64>, limit: i64| value.is_some_and(|value| value > limit);
    if !is_indexed(spec) {
        refuse("backoffLimitPerIndex", per_index, true, "requires indexed completion mode".into());
        refuse("maxFailedIndexes", most, true, "requires indexed completion mode".into());
    } else {
        let text = format!("must be less than or equal to {INDEXED_MAX} when completion mode is Indexed");
        refuse("parallelism", parallelism, above(parallelism, INDEXED_MAX), text);
        let beyond = completions.is_some_and(|completions| above(most, completions));
        refuse("maxFailedIndexes", most, beyond, "must be less than or equal to completions".into());
        let text = format!("must be less than or equal to {INDEXED_MAX}");
        refuse("maxFailedIndexes", most, above(most, INDEXED_MAX), text);
    }
    let many = is_indexed(spec) && above(completions, INDEXED_MAX) && per_index.is_some();
    for (key, value) in [("parallelism", parallelism), ("maxFailedIndexes", most)] {
        let text = format!(
            "must be less than or equal to {FEW_OF_MANY} when completions are above {INDEXED_MAX} and used with backoff limit per index"
        );
        refuse(key, value, many && above(value, FEW_OF_MANY), text);
    }
    let mut demand = |key: &str, missing: bool, text: String| {
        if missing {
            errors.push(FieldError::required(&path.child(key), text));
        }
    };
    let text = format!("must be specified when completions is above {INDEXED_MAX}");
    demand("maxFailedIndexes", many && most.is_none(), text);
    let without = most.is_some() && per_index.is_none();
    demand("backoffLimitPerIndex", without, "when maxFailedIndexes is specified".into());
    let without = is_indexed(spec) && completions.is_none();
    demand("completions", without, "when completion mode is Indexed".into());
}

fn is_indexed(spec: &Value) -> bool {
    tree::text(spec, "/completionMode") == "Indexed"
}

/// Each index becomes part of a pod's hostname; the last index gives the longest.
fn host_names(object: &Value, errors: &mut Errors) {
    let completions = tree::int(object, "/spec/completions").filter(|completions| *completions > 0);
    let Some(last) = completions.filter(|_| is_indexed(tree::at(object, "/spec").unwrap_or(&EMPTY))) else { return };
    let name = Meta::of(object).name();
    let host = format!("{name}-{}", last - 1);
    if !names::dns_label(&host).is_empty() {
        let text = format!("will not able to create pod with invalid DNS label: {host}");
        errors.push(FieldError::invalid(&Path::new("metadata").child("name"), name, text));
    }
}

fn restart_policy(errors: &mut Errors, spec: &Value, template: &Path) {
    let policy = tree::text(spec, "/template/spec/restartPolicy");
    let path = template.child("spec").child("restartPolicy");
    match policy {
        "" | "Always" => errors.push(FieldError::required(&path, "valid values: \"OnFailure\", \"Never\"")),
        "OnFailure" if tree::at(spec, "/podFailurePolicy").is_some() => {
            let text = "only \"Never\" is supported when podFailurePolicy is specified";
            errors.push(FieldError::invalid(&path, policy, text));
        }
        "OnFailure" | "Never" => {}
        _ => errors.push(FieldError::not_supported(&path, policy, &["OnFailure", "Never"])),
    }
}

pub(super) fn job_update(new: &Value, old: &Value, errors: &mut Errors) {
    let path = spec();
    for key in ["selector", "completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"]
    {
        checks::immutable(errors, new, old, &format!("/spec/{key}"), &path.child(key));
    }
    if has_mutable_scheduling(old) {
        template_update(errors, new, old, &path.child("template").child("spec"));
    } else {
        checks::immutable(errors, new, old, "/spec/template", &path.child("template"));
    }
    completions_update(errors, new, old, &path);
}

/// A suspended Job without pods may still change its pods' scheduling directives and resources. Queueing systems admit
/// Jobs that way.
fn has_mutable_scheduling(job: &Value) -> bool {
    let is_suspended =
        |condition: &Value| tree::text(condition, "/type") == "Suspended" && tree::text(condition, "/status") == "True";
    tree::flag(job, "/spec/suspend")
        && tree::int(job, "/status/active").unwrap_or(0) == 0
        && (tree::at(job, "/status/startTime").is_none()
            || tree::list(job, "/status/conditions").iter().any(is_suspended))
}

/// Node selector, node affinity, tolerations, gates and resources of the template may change, and its labels and
/// annotations; nothing else.
fn template_update(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let mut expected = tree::at(old, "/spec/template/spec").cloned().unwrap_or_default();
    let wanted = tree::at(new, "/spec/template/spec").unwrap_or(&EMPTY);
    for key in ["nodeSelector", "tolerations", "schedulingGates"] {
        take(&mut expected, wanted, key);
    }
    if let Some(affinity) = tree::object(&mut expected, "affinity") {
        take(affinity, tree::at(wanted, "/affinity").unwrap_or(&EMPTY), "nodeAffinity");
    }
    for list in ["/containers", "/initContainers"] {
        for (container, wanted) in tree::list_mut(&mut expected, list).iter_mut().zip(tree::list(wanted, list)) {
            if tree::text(container, "/name") == tree::text(wanted, "/name") {
                take(container, wanted, "resources");
            }
        }
    }
    if !tree::same(Some(&expected), Some(wanted)) {
        errors.push(FieldError::immutable(path, wanted.clone()));
    }
}

/// Makes field `key` of `value` that of `source`.
fn take(value: &mut Value, source: &Value, key: &str) {
    match source.get(key) {
        Some(found) => tree::set(value, key, found.clone()),
        None => drop(tree::remove(value, key)),
    }
}

/// Indexed jobs are elastic: their completions follow their parallelism.
fn completions_update(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let (now, before) = (tree::int(new, "/spec/completions"), tree::int(old, "/spec/completions"));
    if now == before {
        return;
    }
    let path = path.child("completions");
    match now {
        _ if tree::text(new, "/spec/completionMode") != "Indexed" => {
            errors.push(FieldError::immutable(&path, now.map(Value::from).unwrap_or_default()));
        }
        Some(now) if tree::int(new, "/spec/parallelism") != Some(now) => {
            let text = "can only be modified in tandem with spec.parallelism";
            errors.push(FieldError::invalid(&path, now, text));
        }
        _ => {}
    }
}

/// Rules for new CronJobs only: existing ones may keep a name that is too long, or a time zone that is no longer known.
pub(super) fn new_cron_job(object: &Value, errors: &mut Errors) {
    let name = Meta::of(object).name();
    if name.len() > CRON_JOB_NAME_MAX {
        let text = format!("must be no more than {CRON_JOB_NAME_MAX} characters");
        errors.push(FieldError::invalid(&Path::new("metadata").child("name"), name, text));
    }
    time_zone(object, errors);
    if tree::text(object, "/spec/schedule").contains("TZ") {
        let text = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
        errors.push(FieldError::invalid(&spec().child("schedule"), tree::text(object, "/spec/schedule"), text));
    }
}

pub(super) fn cron_job_update(new: &Value, old: &Value, errors: &mut Errors) {
    let zone = |object| tree::at(object, "/spec/timeZone");
    if zone(new) != zone(old) {
        time_zone(new, errors);
    }
    let schedule = |object| tree::text(object, "/spec/schedule");
    let text = match (schedule(new).contains("TZ"), schedule(old).contains("TZ")) {
        (true, false) => "cannot use TZ or CRON_TZ in schedule, use timeZone field instead",
        (true, true) if zone(new).is_some() => "cannot use both timeZone field and TZ or CRON_TZ in schedule",
        _ => return,
    };
    errors.push(FieldError::invalid(&spec().child("schedule"), schedule(new), text));
}

fn time_zone(object: &Value, errors: &mut Errors) {
    if let Some(zone) = object.pointer("/spec/timeZone").and_then(Value::as_str) {
        checks::invalid(errors, &spec().child("timeZone"), zone, cron::time_zone_errors(zone));
    }
}

pub(super) fn cron_job(object: &Value, errors: &mut Errors) {
    let (spec_value, path) = (tree::at(object, "/spec").unwrap_or(&EMPTY), spec());
    if let Some(schedule) = checks::required(errors, spec_value, "schedule", &path)
        && let Err(text) = Schedule::parse(schedule)
    {
        errors.push(FieldError::invalid(&path.child("schedule"), schedule, text));
    }
    for key in ["startingDeadlineSeconds", "successfulJobsHistoryLimit", "failedJobsHistoryLimit"] {
        checks::not_negative(errors, spec_value, key, &path);
    }
    checks::choice(errors, spec_value, "concurrencyPolicy", &path, &["Allow", "Forbid", "Replace"], false);
    let job = tree::at(spec_value, "/jobTemplate/spec").unwrap_or(&EMPTY);
    let job_path = path.child("jobTemplate").child("spec");
    job_spec(errors, job, &job_path);
    if let Some(selector) = tree::at(job, "/selector") {
        let text = "`selector` will be auto-generated";
        errors.push(FieldError::invalid(&job_path.child("selector"), selector.clone(), text));
    }
    if tree::flag(job, "/manualSelector") {
        errors.push(FieldError::not_supported(&job_path.child("manualSelector"), true, &["nil", "false"]));
    }
}
