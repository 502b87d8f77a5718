//! Records the store's changes in segments, for point-in-time restores.
//!
//! Invariant: a server's segments continue each other, or begin at one of its backups. Recording is an ordinary watch,
//! so it never delays a write; if it falls behind compaction, it starts over with a new backup.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use pintle_backup::name::SegmentName;
use pintle_backup::{Secret, Target, retention};
use pintle_base::clock;
use pintle_store::{WatchError, WatchOptions};
use tokio::sync::oneshot;

use super::service::{Backups, Job, retries};
use super::{blocking, file, history};

/// The longest that a change waits for its segment.
const FLUSH_INTERVAL: Duration = Duration::from_secs(4);
const SEGMENT_BYTES: usize = 16 << 20;
/// Without changes, an empty segment records the position this often, well within the 5 minutes of history that the
/// store retains. A restarted server resumes from there.
const IDLE_INTERVAL: Duration = Duration::from_secs(120);
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);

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
    bytes_since_backup: u64,
    bytes_since_prune: u64,
    next_prune: clock::Instant,
}

impl<'a> Shipper<'a> {
    /// Resumes after this server's last segment, if the store still has the revisions that follow it.
    async fn resume(backups: &'a Arc<Backups>) -> Result<Self> {
        let (local, store) = (backups.plan.local(), &backups.store);
        ensure!(!store.is_loading(), "the store is loading the snapshot of a migration");
        let secret = backups.owner.secret()?;
        let mut segments = history::segments(&local, backups.origin().cluster).await?;
        segments.retain(|(name, _)| name.origin == backups.origin());
        let last_backup = backups.own_backups(&local).await?.into_iter().map(|name| name.time).max();
        let later = segments.iter().filter(|(name, _)| Some(name.time) > last_backup);
        let bytes_since_backup = later.map(|(_, bytes)| bytes).sum();
        let written = segments.iter().map(|(name, _)| name.last).max().unwrap_or(-1);
        let mut shipper =
            Self { backups, secret, written, bytes_since_backup, bytes_since_prune: 0, next_prune: clock::now() };
        if last_backup.is_none() || !(store.compact_revision()..=store.revision()).contains(&written) {
            let revision = backups.save_scheduled().await?;
            (shipper.written, shipper.bytes_since_backup) = (revision, 0);
            // A segment of no revisions, which only records the position.
            shipper.flush(Vec::new(), revision).await?;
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
        let (directory, secret, text) = (self.backups.plan.directory.clone(), self.secret.clone(), name.to_string());
        let bytes = blocking(move || file::save_segment(&directory, &name, &secret, &payload)).await?;
        self.backups.upload_later(text);
        self.written = revision;
        self.bytes_since_backup += bytes;
        self.bytes_since_prune += bytes;
        Ok(())
    }

    /// Prunes segments in the background, so that the next changes do not wait.
    fn keep_within_limits(&mut self) {
        let limit = self.backups.plan.history_bytes;
        // The segments since the last backup must never be the ones that are pruned for their size.
        let needs_backup = self.bytes_since_backup > limit / 2;
        if !needs_backup && self.bytes_since_prune < limit / 10 && clock::now() < self.next_prune {
            return;
        }
        (self.bytes_since_prune, self.next_prune) = (0, clock::now() + PRUNE_INTERVAL);
        if needs_backup {
            self.bytes_since_backup = 0;
        }
        let backups = Arc::clone(self.backups);
        self.backups.group.spawn_until_stopped("backup-pruning", async move {
            if needs_backup {
                backups.report(Job::Backup, backups.save_scheduled().await.as_ref().err());
            }
            for target in backups.plan.targets() {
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
    let mut deadline = clock::now() + IDLE_INTERVAL;
    while payload.len() < SEGMENT_BYTES && (revision == written || clock::now() < deadline) {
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
            deadline = deadline.min(clock::now() + FLUSH_INTERVAL);
        }
        revision = revision.max(batch.revision);
    }
    Ok((payload, revision))
}

/// Keeps the segments since the last backup that is older than the history.
async fn prune(backups: &Backups, target: &Target) -> Result<()> {
    let horizon = Timestamp::now().checked_sub(backups.plan.history).unwrap_or(Timestamp::MIN);
    let mut own = backups.own_backups(target).await?;
    own.sort();
    let base = own.iter().rev().find(|name| name.time <= horizon).or(own.first());
    // A backup is named by its end; the changes that were made while it was written are older than its name.
    let since = base.and_then(|name| name.time.checked_sub(PRUNE_INTERVAL).ok()).unwrap_or(Timestamp::MIN);
    let segments = history::segments(target, backups.origin().cluster).await?;
    for name in retention::expired_segments(&segments, &backups.origin(), since, backups.plan.history_bytes) {
        target.delete(&name.to_string()).await?;
    }
    Ok(())
}
