//! Records the store's changes in segments, for point-in-time restores.
//!
//! Invariant: a server's segments continue each other, or begin at one of its backups. Recording is an ordinary watch,
//! so it never delays a write; if it falls behind compaction, it starts over with a new backup.

use std::sync::Arc;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use pintle_backup::name::SegmentName;
use pintle_backup::{Secret, Target, retention};
use pintle_base::clock;
use pintle_store::{WatchError, WatchOptions};
use tokio::sync::oneshot;

use super::plan::{self, Budget, Upkeep};
use super::service::{Backups, Job, retries};
use super::{file, listing};
use crate::blocking::blocking;
use crate::limits;

/// Runs forever. `started` is sent once there is a backup to continue from, or the first attempt has failed.
pub(super) async fn run(backups: Arc<Backups>, started: oneshot::Sender<()>) {
    let (mut started, mut backoff) = (Some(started), retries());
    loop {
        let shipper = Shipper::resume(&backups).await;
        if started.take().is_some_and(|started| started.send(()).is_err()) {
            return;
        }
        let error = match shipper {
            Ok(mut shipper) => shipper.record(|| backoff.reset()).await,
            Err(error) => error,
        };
        backups.report(Job::Changes, Some(&error));
        clock::sleep(backoff.next_delay()).await;
    }
}

struct Shipper<'a> {
    backups: &'a Arc<Backups>,
    secret: Secret,
    /// The last revision in a segment.
    written: i64,
    budget: Budget,
    began: clock::Instant,
}

impl<'a> Shipper<'a> {
    /// Resumes after this server's last segment, if the store still has the revisions that follow it.
    async fn resume(backups: &'a Arc<Backups>) -> Result<Self> {
        let (local, store) = (backups.settings.local(), &backups.store);
        ensure!(!store.is_loading(), "the store is loading the snapshot of a migration");
        let secret = backups.owner.secret()?;
        let mut segments = listing::segments(&local, backups.origin().cluster).await?;
        segments.retain(|(name, _)| name.origin == backups.origin());
        let own = backups.own_backups(&local).await?;

        let position = plan::resume(&segments, &own, store.compact_revision()..=store.revision());
        let (written, bytes_since_backup) = match position {
            Some(position) => (position.revision, position.bytes_since_backup),
            None => (backups.save_scheduled().await?, 0),
        };

        let budget = Budget::new(backups.settings.history_bytes, bytes_since_backup);
        let mut shipper = Self { backups, secret, written, budget, began: clock::now() };
        if position.is_none() {
            // A segment of no revisions, which only records the position.
            shipper.flush(Vec::new(), written).await?;
        }
        Ok(shipper)
    }

    /// Records changes until an error occurs, and returns it. Calls `flushed` after each segment.
    async fn record(&mut self, mut flushed: impl FnMut()) -> anyhow::Error {
        let (key, range_end) = ("\0".into(), "\0".into());
        let options = WatchOptions { key, range_end, start_revision: self.written + 1, ..WatchOptions::default() };
        let mut watcher = match self.backups.store.watch(options) {
            Ok(watcher) => watcher,
            Err(error) => return error.into(),
        };
        self.backups.report(Job::Changes, None);
        loop {
            let flush = async {
                let (payload, revision) = collect(&mut watcher, self.written, self.backups).await?;
                self.flush(payload, revision).await
            };
            match flush.await {
                Ok(()) => flushed(),
                Err(error) => return error,
            }
            self.keep_within_limits();
        }
    }

    async fn flush(&mut self, payload: Vec<u8>, revision: i64) -> Result<()> {
        let name = SegmentName::new(Timestamp::now(), self.written + 1, revision, self.backups.origin());
        let (directory, secret, text) =
            (self.backups.settings.directory.clone(), self.secret.clone(), name.to_string());
        let bytes = blocking(move || file::save_segment(&directory, &name, &secret, &payload)).await?;
        self.backups.upload_later(text);
        self.written = revision;
        self.budget.record(bytes);
        Ok(())
    }

    /// Prunes segments in the background, so that the next changes do not wait.
    fn keep_within_limits(&mut self) {
        let Some(Upkeep { needs_backup }) = self.budget.upkeep(self.began.elapsed()) else { return };
        let backups = Arc::clone(self.backups);
        self.backups.group.spawn_until_stopped("backup-pruning", async move {
            if needs_backup {
                backups.report(Job::Backup, backups.save_scheduled().await.as_ref().err());
            }
            for target in backups.settings.targets() {
                if let Err(error) = prune(&backups, &target).await {
                    tracing::warn!(error = format!("{error:#}"), %target, "expired changes are not deleted");
                }
            }
        });
    }
}

/// The payload of the next segment, and its last revision, which is after `written`. Advances [`Backups::recorded`] while the
/// payload is empty.
async fn collect(
    watcher: &mut pintle_store::Watcher,
    written: i64,
    backups: &Backups,
) -> Result<(Vec<u8>, i64), WatchError> {
    let (mut payload, mut revision) = (Vec::new(), written);
    let mut deadline = clock::now() + limits::SEGMENT_IDLE_INTERVAL;
    while payload.len() < limits::SEGMENT_BYTES && (revision == written || clock::now() < deadline) {
        if payload.is_empty() {
            backups.recorded.send_replace(revision);
        }
        let batch = tokio::select! {
            batch = watcher.next() => batch?,
            () = clock::sleep_until(deadline), if revision > written => break,
        };
        let millis = Timestamp::now().as_millisecond();
        for change in batch.events.iter().filter_map(|event| backups.owner.recorded(event, millis)) {
            change.encode(&mut payload);
            deadline = deadline.min(clock::now() + limits::SEGMENT_FLUSH_INTERVAL);
        }
        revision = revision.max(batch.revision);
    }
    Ok((payload, revision))
}

/// Keeps the segments since the last backup that is older than the history.
async fn prune(backups: &Backups, target: &Target) -> Result<()> {
    let now = Timestamp::now();
    let since = plan::needed_since(backups.own_backups(target).await?, now, backups.settings.history);
    let segments = listing::segments(target, backups.origin().cluster).await?;
    for name in retention::expired_segments(&segments, &backups.origin(), since, backups.settings.history_bytes) {
        target.delete(&name.to_string()).await?;
    }
    Ok(())
}
