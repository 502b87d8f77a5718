//! Tests that take CronJobs and Jobs as JSON and compare the plan as text.

use serde_json::{Value, json};

use super::*;

fn cron_job(spec: Value, status: Value) -> CronJob {
    let mut whole =
        json!({"schedule": "0 * * * *", "jobTemplate": {"metadata": {"labels": {"a": "b"}}, "spec": {"template": {}}}});
    whole.as_object_mut().expect("object").extend(spec.as_object().cloned().expect("object"));
    let metadata = json!({"namespace": "ns", "name": "c", "uid": "c", "creationTimestamp": "2026-01-01T00:10:00Z"});
    serde_json::from_value(json!({"metadata": metadata, "spec": whole, "status": status})).expect("cron job")
}

/// `name[:Complete|:Failed][@minute of its end]`
fn jobs(text: &str) -> Vec<Arc<Job>> {
    let job = |word: &str| {
        let (word, minute) = word.split_once('@').unwrap_or((word, "0"));
        let (name, end) = word.split_once(':').unwrap_or((word, ""));
        let time = format!("2026-01-01T00:{minute:0>2}:00Z");
        let mut status = json!({"startTime": time, "conditions": [{"type": end, "status": "True"}]});
        if end == "Complete" {
            status["completionTime"] = json!(time);
        }
        serde_json::from_value(json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "status": status}))
    };
    text.split_whitespace().map(|word| Arc::new(job(word).expect("job"))).collect()
}

#[track_caller]
fn check(spec: Value, status: Value, now: &str, want: &str) {
    let cron_job = cron_job(spec, status);
    let mut notes = Vec::new();
    let next = next(&cron_job, now.parse().expect("time"), &mut notes);
    let next = match next {
        Next::Rest => "rest".to_owned(),
        Next::Wait(wait) => format!("wait {}", wait.as_secs()),
        Next::Start { at, replace } => format!("start {at}{}", if replace { " instead" } else { "" }),
    };
    let notes = notes.iter().map(|note| note.reason);
    assert_eq!(std::iter::once(&*next).chain(notes).collect::<Vec<_>>().join(", "), want);
}

#[test]
fn job_starts_when_due_unless_forbidden() {
    let running = || json!({"active": [{"name": "c-1", "uid": "c-1"}], "lastScheduleTime": "2026-01-01T01:00:00Z"});
    check(json!({}), json!({}), "2026-01-01T00:59:00Z", "wait 60");
    check(json!({}), json!({}), "2026-01-01T01:00:00.1Z", "start 2026-01-01T01:00:00Z");
    check(json!({}), running(), "2026-01-01T01:10:00Z", "wait 3000");
    check(json!({}), running(), "2026-01-01T02:00:00Z", "start 2026-01-01T02:00:00Z");
    check(json!({"concurrencyPolicy": "Forbid"}), running(), "2026-01-01T02:00:00Z", "wait 3600, JobAlreadyActive");
    check(
        json!({"concurrencyPolicy": "Replace"}),
        running(),
        "2026-01-01T02:00:00Z",
        "start 2026-01-01T02:00:00Z instead",
    );
    check(json!({"suspend": true}), json!({}), "2026-01-01T02:00:00Z", "rest");
    check(json!({}), json!({}), "2026-03-01T02:00:00Z", "start 2026-03-01T02:00:00Z, TooManyMissedTimes");
    check(json!({"startingDeadlineSeconds": 60}), json!({}), "2026-01-01T02:10:00Z", "wait 3000");
    let named = json!({"active": [{"name": "c-29453880", "uid": "x"}]});
    check(json!({}), named, "2026-01-01T02:00:00Z", "wait 3600");
}

#[test]
fn unschedulable_cronjob_is_reported() {
    check(json!({"timeZone": "Mars/Phobos"}), json!({}), "2026-01-01T02:00:00Z", "rest, UnknownTimeZone");
    check(json!({"schedule": "x"}), json!({}), "2026-01-01T02:00:00Z", "rest, UnparseableSchedule");
    check(json!({"schedule": "0 0 31 2 *"}), json!({}), "2026-01-01T02:00:00Z", "rest, InvalidSchedule");
    let inline = json!({"schedule": "TZ=Asia/Tokyo 0 12 * * *"});
    check(inline, json!({}), "2026-01-01T03:00:00Z", "start 2026-01-01T03:00:00Z, UnsupportedSchedule");
    let zoned = json!({"schedule": "0 12 * * *", "timeZone": "Asia/Tokyo"});
    check(zoned, json!({}), "2026-01-01T03:00:00Z", "start 2026-01-01T03:00:00Z");
}

#[test]
fn status_tracks_jobs() {
    let status = json!({"active": [{"name": "a", "uid": "a"}, {"name": "b", "uid": "b"}, {"name": "c", "uid": "c"}],
        "lastSuccessfulTime": "2026-01-01T00:05:00Z"});
    let cron_job = cron_job(json!({}), status);
    let (mut status, mut notes) = (cron_job.status.clone().expect("status"), Vec::new());
    let jobs = jobs("a b:Complete@7 old:Complete@3 other");
    follow(&cron_job, &jobs, &["c".to_owned()].into(), &mut status, &mut notes);
    let active: Vec<_> = status.active.iter().flatten().filter_map(|job| job.name.as_deref()).collect();
    assert_eq!(active, ["a"]);
    assert_eq!(status.last_successful_time.expect("time").0.to_string(), "2026-01-01T00:07:00Z");
    let notes: Vec<&str> = notes.iter().map(|note| &*note.message).collect();
    assert_eq!(
        notes,
        [
            "Saw completed job: b, condition: Complete",
            "Saw a job that the controller did not create or forgot: other",
            "Active job went missing: c",
        ]
    );
}

#[test]
fn oldest_finished_jobs_are_deleted() {
    let names = |good: Value, bad: Value| {
        let spec = json!({"successfulJobsHistoryLimit": good, "failedJobsHistoryLimit": bad});
        let spec = cron_job(spec, json!({})).spec;
        let jobs = jobs("a:Complete@4 b:Complete@2 c:Complete@3 d:Failed@1 e:Failed@1 f");
        surplus(&spec, &jobs).iter().filter_map(|job| job.metadata.name.clone()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(names(json!(1), json!(1)), "b c d");
    assert_eq!(names(json!(3), json!(0)), "d e");
    assert_eq!(names(Value::Null, json!(5)), "");
}

#[test]
fn job_has_scheduled_time_in_name_and_annotation() {
    let made = |zone: Value| {
        let cron_job = cron_job(json!({"timeZone": zone}), json!({}));
        let at = "2026-07-01T02:00:00Z".parse().expect("time");
        serde_json::to_value(job(&cron_job, at)).expect("json")["metadata"].take()
    };
    let job = made(Value::Null);
    assert_eq!(job["name"], "c-29714520");
    assert_eq!(job["labels"], json!({"a": "b"}));
    assert_eq!(job["annotations"], json!({"batch.kubernetes.io/cronjob-scheduled-timestamp": "2026-07-01T02:00:00Z"}));
    assert_eq!(made(json!("Europe/Berlin"))["annotations"][SCHEDULED_AT], "2026-07-01T04:00:00+02:00");
}
