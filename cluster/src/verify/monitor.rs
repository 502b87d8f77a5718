//! Tells a Kubernetes cluster how this server's backups do: its record for `pintle status`, and the facts for the alerts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pintle_base::clock;
use pintle_base::task::Group;

use super::limits;
use super::service::{Options, Verifier};
use crate::backup::Job;
use crate::parts::Parts;

/// Cheap to clone.
#[derive(Clone)]
pub struct Monitor {
    pub verifier: Arc<Verifier>,
    parts: Parts,
    is_lagging: Arc<AtomicBool>,
}

impl Monitor {
    /// Also starts the schedule of verifications.
    pub fn start(options: Options, parts: &Parts, group: &Group) -> Self {
        let verifier = Verifier::start(options, &parts.backups, &parts.store, &parts.raft, group);
        let monitor = Self { verifier, parts: parts.clone(), is_lagging: Arc::default() };
        group.spawn_until_stopped("backup-verified", monitor.clone().publish_successes());
        if !parts.backups.settings.history.is_zero() {
            group.spawn_until_stopped("backup-lag", monitor.clone().watch_lag());
        }
        monitor
    }

    /// The failing jobs other than verification.
    pub fn failing_jobs(&self) -> Vec<String> {
        let mut jobs: Vec<String> = self.parts.backups.state().borrow().errors.keys().cloned().collect();
        jobs.retain(|job| job != Job::Verify.name());
        if self.is_lagging.load(Ordering::Relaxed) {
            jobs.push(format!("the last {} minutes cannot be restored, as seen", limits::LAG.as_secs() / 60));
        }
        jobs
    }

    pub fn is_unverified(&self) -> bool {
        self.parts.backups.state().borrow().errors.contains_key(Job::Verify.name())
    }

    async fn publish_successes(self) {
        let mut record = self.verifier.record();
        loop {
            let success = record.borrow_and_update().success;
            self.parts.shared.describe(|own| own.verified = success);
            if record.changed().await.is_err() {
                return;
            }
        }
    }

    /// Notices what no job reports as an error: one that hangs, or files that do not continue each other. Only the
    /// leader looks, because that lists the directories of all servers.
    async fn watch_lag(self) {
        // After an outage, the servers need time to record and upload.
        clock::sleep(limits::START_DELAY).await;
        loop {
            let mut is_lagging = false;
            if self.parts.raft.status().is_leader() {
                let newest = self.parts.backups.restorable(limits::LAG_CHECK_INTERVAL / 2).await.newest_safe();
                let now = self.parts.backups.now();
                is_lagging =
                    newest.is_none_or(|newest| now.duration_since(newest).as_secs() > limits::LAG.as_secs() as i64);
            }
            self.is_lagging.store(is_lagging, Ordering::Relaxed);
            clock::sleep(limits::LAG_CHECK_INTERVAL).await;
        }
    }
}
