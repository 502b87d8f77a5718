//! Makes the node NotReady on lasting failures of a network task, and ignores transient ones.

use pintle_base::clock::{self, Instant};

use crate::limits;
use crate::readiness::Readiness;

/// The entry of one task in the node's [`Readiness`].
pub(crate) struct Alarm {
    readiness: Readiness,
    component: &'static str,
    /// The time from which a failure is reported; `None` while the task works.
    due: Option<Instant>,
}

impl Alarm {
    /// A task that has never worked gets no grace period: its node must not look Ready after an installation.
    pub(crate) fn new(readiness: &Readiness, component: &'static str) -> Self {
        Self { readiness: readiness.clone(), component, due: Some(clock::now()) }
    }

    /// Records a failed attempt. The task has to keep trying, or a lasting failure is never reported.
    pub(crate) fn raise(&mut self, problem: String) {
        if *self.due.get_or_insert_with(|| clock::now() + limits::NETWORK_GRACE) <= clock::now() {
            self.readiness.fail(self.component, problem);
        }
    }

    /// Records a successful attempt.
    pub(crate) fn clear(&mut self) {
        self.due = None;
        self.readiness.clear(self.component);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn first_and_lasting_failures_are_reported_but_not_passing_ones() {
        let readiness = Readiness::default();
        let mut alarm = Alarm::new(&readiness, "task");
        alarm.raise("first".to_owned());
        assert_eq!(readiness.problems(), ["first"]);
        for _ in 0..2 {
            alarm.clear();
            alarm.raise("passing".to_owned());
            assert!(readiness.problems().is_empty());
            clock::sleep(limits::NETWORK_GRACE).await;
        }
        alarm.raise("lasting".to_owned());
        assert_eq!(readiness.problems(), ["lasting"]);
    }
}
