//! Starts the background work of [`Backups`]: the schedule, change recording and uploads.

use std::sync::Arc;

use pintle_base::clock;

use super::service::{Backups, Job, retries};
use super::shipper;
use crate::limits;

impl Backups {
    pub fn start(self: &Arc<Self>, cluster: u32) {
        self.cluster.send_replace(cluster);
        if !self.settings.interval.is_zero() {
            self.group.spawn_until_stopped("backup-schedule", Arc::clone(self).run_schedule());
        }
        if let Some(bucket) = self.settings.bucket.clone() {
            self.group.spawn_until_stopped("backup-upload", Arc::clone(self).run_uploads(bucket));
        }
    }

    async fn run_schedule(self: Arc<Self>) {
        if !self.settings.history.is_zero() {
            // Recording takes a backup first if it has none to continue from; the schedule must not take a second one.
            let (started, has_started) = tokio::sync::oneshot::channel();
            self.group.spawn_until_stopped("backup-changes", shipper::run(Arc::clone(&self), started));
            if has_started.await.is_err() {
                return;
            }
        }
        let mut backoff = retries();
        loop {
            let outcome = self.save_if_due().await;
            self.report(Job::Backup, outcome.as_ref().err());
            let pause = outcome.inspect(|_| backoff.reset()).unwrap_or_else(|_| backoff.next_delay());
            clock::sleep(pause.min(limits::BACKUP_SCHEDULE_CHECK)).await;
        }
    }
}
