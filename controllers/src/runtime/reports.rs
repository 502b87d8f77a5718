//! Decides which failed reconciles get the Event `FailedReconcile`: those that keep failing, unless the controller has
//! recorded the cause itself.

use std::collections::HashMap;

use pintle_base::clock::Instant;
use pintle_client::Key;

use super::error::{ReconcileError, is_terminating, message};
use crate::limits;

/// The keys whose last reconcile returned an error.
#[derive(Default)]
pub(crate) struct Reports(HashMap<Key, Streak>);

struct Streak {
    since: Instant,
    /// The last cause that has an Event, and the time of that.
    reported: Option<(String, Instant)>,
}

impl Reports {
    pub fn succeeded(&mut self, key: &Key) {
        self.0.remove(key);
    }

    /// Returns the message of the Event to record, if any. `has_event` is true if the controller has recorded its own.
    pub fn failed(&mut self, key: &Key, error: &ReconcileError, has_event: bool, now: Instant) -> Option<String> {
        let cause = match error {
            // That namespace accepts no Event either.
            ReconcileError::Api { source, .. } if is_terminating(source) => return None,
            ReconcileError::Api { what, source } => format!("{what}: {}", message(source)),
            ReconcileError::Invalid(cause) => cause.clone(),
        };
        let streak = self.0.entry(key.clone()).or_insert(Streak { since: now, reported: None });
        if has_event {
            streak.reported = Some((cause, now));
            return None;
        }

        // A conflict says less than a cause that is reported already.
        if error.is_conflict() && streak.reported.is_some() {
            return None;
        }
        let grace = if error.is_conflict() { limits::CONFLICT_EVENT_AFTER } else { limits::ERROR_EVENT_AFTER };
        let is_reported =
            streak.reported.as_ref().is_some_and(|(known, at)| *known == cause && now - *at < limits::EVENT_REFRESH);
        if now - streak.since < grace || is_reported {
            return None;
        }
        streak.reported = Some((cause.clone(), now));
        Some(cause)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::runtime::api;

    /// Each failure has a second, a status code, and whether the controller recorded an Event. Returns the seconds of
    /// the runtime's Events.
    fn events(failures: &[(u64, u16, bool)]) -> Vec<u64> {
        let start = pintle_base::clock::now();
        let mut reports = Reports::default();
        let mut events = Vec::new();
        for &(second, code, has_event) in failures {
            let status = serde_json::json!({"code": code, "message": code.to_string()});
            let error = api("write")(kube::Error::Api(serde_json::from_value(status).expect("a status")));
            if reports.failed(&Key::cluster("a"), &error, has_event, start + Duration::from_secs(second)).is_some() {
                events.push(second);
            }
        }
        events
    }

    #[test]
    fn lasting_error_gets_one_event_that_is_refreshed() {
        assert_eq!(events(&[0, 1, 5, 10, 1000, 2000].map(|second| (second, 403, false))), [5, 2000]);
    }

    #[test]
    fn only_lasting_conflict_gets_an_event() {
        assert_eq!(events(&[0, 5, 100, 400].map(|second| (second, 409, false))), [400]);
    }

    #[test]
    fn event_of_the_controller_covers_only_its_own_cause() {
        assert_eq!(events(&[(0, 403, true), (10, 403, false), (400, 409, false), (500, 500, false)]), [500]);
    }
}
