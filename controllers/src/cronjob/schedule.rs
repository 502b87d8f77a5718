//! Computes which runs of a CronJob are due, and when the next one is. Pure.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::CronJob;
use pintle_api::cron::Schedule;

use crate::limits;

/// Delay added to a run's time, to tolerate clock skew between machines.
const LATE: SignedDuration = SignedDuration::from_millis(100);

/// How many runs were not started since the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Missed {
    None,
    Few,
    Many,
}

/// The runs of a cron job up to now.
#[derive(Clone, Copy, Debug)]
pub(super) struct Due {
    /// Start of the period that is searched for runs: the last run, or the creation of the CronJob.
    since: Timestamp,
    /// The last run whose time has come.
    pub latest: Option<Timestamp>,
    pub missed: Missed,
}

/// # Errors
/// If the schedule has no runs, such as one for 31 February.
pub(super) fn due(job: &CronJob, schedule: &Schedule, now: Timestamp, deadline: bool) -> Result<Due, &'static str> {
    let never = "time difference between two schedules is less than 1 second";
    let last = job.status.as_ref().and_then(|status| status.last_schedule_time.as_ref());
    let mut since = last.or(job.metadata.creation_timestamp.as_ref()).map_or(now, |time| time.0);
    let seconds = job.spec.starting_deadline_seconds.filter(|_| deadline);
    if let Some(earliest) = seconds.and_then(|seconds| now.checked_sub(SignedDuration::from_secs(seconds)).ok()) {
        since = since.max(earliest);
    }
    let first = schedule.next(since).ok_or(never)?;
    if now < first {
        return Ok(Due { since, latest: None, missed: Missed::None });
    }
    let Some(second) = schedule.next(first).filter(|second| *second <= now) else {
        return Ok(Due { since, latest: Some(first), missed: Missed::None });
    };
    // The number of runs is estimated by the first interval: a cron job may have slept for years.
    let interval = (second.as_second() - first.as_second()).max(1);
    let missed = (now.as_second() - first.as_second()) / interval + 1;
    let near = first.as_second().saturating_add((missed - 2).saturating_mul(interval));
    let near = Timestamp::from_second(near).map_err(|_| never)?;
    let runs = std::iter::successors(schedule.next(near), |run| schedule.next(*run));
    let latest = runs.take_while(|run| *run <= now).last();
    Ok(Due { since, latest, missed: if missed > limits::MISSED_RUNS { Missed::Many } else { Missed::Few } })
}

/// The time until the CronJob must be reconciled for its next run.
pub(super) fn until_next(job: &CronJob, schedule: &Schedule, now: Timestamp) -> Option<Duration> {
    let from = match due(job, schedule, now, false) {
        Err(_) => now,
        Ok(Due { latest: Some(latest), .. }) => latest,
        Ok(Due { since, missed: Missed::None, .. }) => since,
        Ok(_) => now,
    };
    let wait = schedule.next(from)?.duration_since(now).saturating_add(LATE);
    Some(Duration::try_from(wait).unwrap_or(Duration::ZERO))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn at(text: &str) -> Timestamp {
        text.parse().expect("time")
    }

    /// The run that is due, whether many were missed, and the seconds until the next reconcile.
    #[track_caller]
    fn check(schedule: &str, last: &str, deadline: Option<i64>, now: &str, want: (&str, Missed, u64)) {
        let spec = json!({"schedule": schedule, "jobTemplate": {}, "startingDeadlineSeconds": deadline});
        let job = json!({"metadata": {"creationTimestamp": last}, "spec": spec});
        let job: CronJob = serde_json::from_value(job).expect("cron job");
        let (schedule, now) = (Schedule::parse(schedule).expect("schedule"), at(now));
        let due = due(&job, &schedule, now, true).expect("has runs");
        let wait = until_next(&job, &schedule, now).expect("has runs");
        let latest = due.latest.map(|run| run.to_string()).unwrap_or_default();
        assert_eq!((&*latest, due.missed, wait.as_secs()), want);
    }

    #[test]
    fn only_latest_missed_run_is_due() {
        let hourly = "0 * * * *";
        check(hourly, "2026-01-01T10:00:00Z", None, "2026-01-01T10:59:59Z", ("", Missed::None, 1));
        check(
            hourly,
            "2026-01-01T10:00:00Z",
            None,
            "2026-01-01T11:00:00Z",
            ("2026-01-01T11:00:00Z", Missed::None, 3600),
        );
        check(
            hourly,
            "2026-01-01T10:00:00Z",
            None,
            "2026-01-01T14:30:00Z",
            ("2026-01-01T14:00:00Z", Missed::Few, 1800),
        );
        check(
            hourly,
            "2016-01-01T10:00:00Z",
            None,
            "2026-01-01T14:30:00Z",
            ("2026-01-01T14:00:00Z", Missed::Many, 1800),
        );
        check(hourly, "2016-01-01T10:00:00Z", Some(600), "2026-01-01T14:30:00Z", ("", Missed::None, 1800));
        check(
            hourly,
            "2016-01-01T10:00:00Z",
            Some(7200),
            "2026-01-01T14:30:00Z",
            ("2026-01-01T14:00:00Z", Missed::Few, 1800),
        );
        let work = "30 6-16/4 * * 1-5";
        check(work, "2026-01-02T14:30:00Z", None, "2026-01-07T09:00:00Z", ("2026-01-07T06:30:00Z", Missed::Few, 5400));
    }

    #[test]
    fn schedule_that_never_fires_is_an_error() {
        let job = json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"}});
        let job: CronJob = serde_json::from_value(job).expect("cron job");
        let never = Schedule::parse("59 23 31 2 *").expect("schedule");
        assert!(due(&job, &never, at("2026-01-02T00:00:00Z"), true).is_err());
        assert_eq!(until_next(&job, &never, at("2026-01-02T00:00:00Z")), None);
    }
}
