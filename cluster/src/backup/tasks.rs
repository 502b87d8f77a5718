//! Starts the background work of [`Backups`]: the schedule, change recording, key records and uploads.

use std::sync::Arc;

use pintle_backup::name::Origin;
use pintle_base::clock;
use pintle_raft as raft;

use super::service::{Backups, Job, Member, retries};
use super::shipper;
use crate::identity::Identity;
use crate::limits;

impl Backups {
    /// To be called after a linearizable read, which settles Raft's history id. With an `identity`, this server also
    /// reads the backup directories of the others.
    pub fn start(self: &Arc<Self>, cluster: u32, raft: raft::Handle, identity: Option<Identity>) {
        let mut origin = Origin::new(cluster, self.owner.name());
        origin.history = Some(raft.history_id());
        let member = Member { origin, raft, identity };
        self.member.send_replace(Some(member.clone()));

        if self.owner.is_server() {
            let (backups, member) = (Arc::clone(self), member.clone());
            self.group.spawn_until_stopped("backup-keys", async move {
                backups.adjust_clock(&member).await;
                backups.run_key_records().await;
            });
        }
        if self.settings.is_scheduled() {
            self.group.spawn_until_stopped("backup-schedule", Arc::clone(self).run_schedule(member));
        }
        if let Some(bucket) = self.settings.bucket.clone() {
            self.group.spawn_until_stopped("backup-upload", Arc::clone(self).run_uploads(bucket));
        }
    }

    async fn run_schedule(self: Arc<Self>, member: Member) {
        self.adjust_clock(&member).await;

        let is_recording = !self.settings.history.is_zero();
        if is_recording {
            // Recording takes a backup first if it has none to continue from; the schedule must not take a second one.
            let (started, has_started) = tokio::sync::oneshot::channel();
            self.group.spawn("backup-changes", shipper::run(Arc::clone(&self), member.clone(), started));
            if has_started.await.is_err() {
                return;
            }
        }

        let mut backoff = retries();
        let mut next_pruning = clock::now();
        loop {
            let outcome = self.save_if_due().await;
            self.report(Job::Backup, outcome.as_ref().err());
            let pause = outcome.inspect(|_| backoff.reset()).unwrap_or_else(|_| backoff.next_delay());

            // Otherwise the recording does this.
            if !is_recording && clock::now() >= next_pruning {
                self.prune_changes().await;
                next_pruning = clock::now() + limits::SEGMENT_PRUNE_INTERVAL;
            }
            clock::sleep(pause.min(limits::BACKUP_SCHEDULE_CHECK)).await;
            self.adjust_clock(&member).await;
        }
    }
}
