//! The backoff before a failed pod is replaced: 10 s, doubled with each failure since the last success.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use pintle_rules::pod_view::PodView;

use super::facts::{ended_at, has_succeeded, is_tracked, uid};
use crate::limits;
use crate::runtime::pods;

/// The failures of a Job since its last success. They are held in memory for one term; a new leader starts from the
/// pods that it sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Backoff {
    failures: u32,
    last: Option<Timestamp>,
}

impl Backoff {
    /// Rebuilds the backoff from the finished pods that the Job's status already accounts for.
    pub fn recover(job: &Job, all: &[Arc<PodView>]) -> Self {
        let uncounted = job.status.as_ref().and_then(|status| status.uncounted_terminated_pods.as_ref());
        let lists = uncounted.into_iter().flat_map(|pods| [&pods.succeeded, &pods.failed]);
        let listed: HashSet<&str> = lists.flatten().flatten().map(String::as_str).collect();
        let is_accounted_for = |pod: &PodView| {
            // A terminating pod without the finalizer may have been surplus, which is no failure.
            listed.contains(uid(&pod.metadata)) || (!is_tracked(pod) && pod.metadata.deletion_timestamp.is_none())
        };

        let finished = all.iter().map(|pod| &**pod).filter(|pod| pod.is_finished() && is_accounted_for(pod));
        let (succeeded, failed): (Vec<&PodView>, Vec<&PodView>) = finished.partition(|pod| has_succeeded(pod));
        Self::default().after(&succeeded, &failed)
    }

    /// Returns the backoff after these newly finished pods.
    pub fn after(self, succeeded: &[&PodView], failed: &[&PodView]) -> Self {
        let last_success = succeeded.iter().map(|pod| ended_at(pod)).max();
        let before = if last_success.is_some() { Self::default() } else { self };
        let later = failed.iter().map(|pod| ended_at(pod)).filter(|end| last_success.is_none_or(|last| *end > last));
        later.fold(before, |sum, end| Self { failures: sum.failures.saturating_add(1), last: sum.last.max(Some(end)) })
    }

    pub fn remaining(self, now: Timestamp) -> Duration {
        self.last.map_or(Duration::ZERO, |last| remaining(self.failures, last, now))
    }
}

/// The backoff that remains at `now` after `failures` failures, the last one at `last`.
pub(super) fn remaining(failures: u32, last: Timestamp, now: Timestamp) -> Duration {
    let Some(doublings) = failures.checked_sub(1) else { return Duration::ZERO };
    let wait = limits::JOB_BACKOFF.saturating_mul(1u32.checked_shl(doublings).unwrap_or(u32::MAX));
    wait.min(limits::JOB_BACKOFF_MAX).saturating_sub(pods::since(now, last))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("time")
    }

    fn pods(ends: &[i64]) -> Vec<PodView> {
        let pod = |end: &i64| {
            let state = json!({"terminated": {"exitCode": 1, "finishedAt": at(*end).to_string()}});
            let container =
                json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
            serde_json::from_value(json!({"spec": {"containers": []}, "status": {"containerStatuses": [container]}}))
        };
        ends.iter().map(|end| pod(end).expect("pod")).collect()
    }

    #[test]
    fn backoff_doubles_up_to_ten_minutes() {
        let left = |failures, now| remaining(failures, at(100), at(now)).as_secs();
        assert_eq!([left(0, 100), left(1, 100), left(2, 100), left(3, 105), left(1, 111)], [0, 10, 20, 35, 0]);
        assert_eq!([left(7, 100), left(40, 100), left(u32::MAX, 100)], [600, 600, 600]);
    }

    #[test]
    fn success_resets_backoff() {
        let after = |backoff: Backoff, succeeded: &[i64], failed: &[i64]| {
            let (succeeded, failed) = (pods(succeeded), pods(failed));
            backoff.after(&succeeded.iter().collect::<Vec<_>>(), &failed.iter().collect::<Vec<_>>())
        };
        let two = after(Backoff::default(), &[], &[10, 5]);
        assert_eq!(two, Backoff { failures: 2, last: Some(at(10)) });
        assert_eq!(after(two, &[], &[]), two);
        assert_eq!(after(two, &[], &[20]), Backoff { failures: 3, last: Some(at(20)) });
        assert_eq!(after(two, &[20], &[15]), Backoff::default());
        assert_eq!(after(two, &[20], &[15, 30]), Backoff { failures: 1, last: Some(at(30)) });
    }
}
