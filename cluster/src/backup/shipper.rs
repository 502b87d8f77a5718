//! Records the store's changes in segments, for point-in-time restores: the driver of the [`Recorder`].
//!
//! Invariant: a server's segments continue each other, or begin at one of its backups. Recording is an ordinary watch,
//! so it never delays a write; if it falls behind compaction, it starts over with a new backup.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::FutureExt;
use jiff::Timestamp;
use pintle_base::clock;
use pintle_store::{WatchBatch, WatchOptions};
use tokio::sync::{mpsc, oneshot};

use super::listing;
use super::name::FileName;
use super::plan::{self, Budget, Position, Upkeep};
use super::recorder::{Mark, Recorder, Segment};
use super::service::{Backups, Job, Member, Recorded, retries};
use crate::limits;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(15);
const FLUSH_RETRY: Duration = Duration::from_millis(500);

/// Runs until the server stops. `started` is sent once there is a backup to continue from, or the first attempt has
/// failed.
pub(super) async fn run(backups: Arc<Backups>, member: Member, started: oneshot::Sender<()>) {
    let stop = backups.group.token();
    let mut started = Some(started);
    let mut backoff = retries();
    loop {
        let Some(position) = stop.run_until_cancelled(starting_point(&backups, &member)).await else { return };
        if started.take().is_some_and(|started| started.send(()).is_err()) {
            return;
        }

        let began = clock::now();
        let recorded = match position {
            Ok(position) => record(&backups, &member, position).await,
            Err(error) => Err(error),
        };
        if stop.is_cancelled() {
            return;
        }

        backups.report(Job::Changes, recorded.as_ref().err());
        if began.elapsed() > limits::BACKUP_LONGEST_RETRY {
            backoff.reset();
        }
        stop.run_until_cancelled(clock::sleep(backoff.next_delay())).await;
    }
}

/// After this server's last segment, if the store still has the revisions that follow it; otherwise at a new backup.
async fn starting_point(backups: &Backups, member: &Member) -> Result<Position> {
    let store = &backups.store;
    ensure!(!store.is_loading(), "the store is loading the snapshot of a migration");
    backups.adjust_clock(member).await;

    // If the directory cannot be listed, the new backup reports why.
    let files = listing::files(&backups.settings.local()).await.unwrap_or_default();
    match plan::resume(&files, &member.origin, store.compact_revision()..=store.revision()) {
        Some(position) => Ok(position),
        None => Ok(Position { revision: backups.save_scheduled().await?, bytes_since_backup: 0 }),
    }
}

/// Returns when the watch fails, or the server stops.
async fn record(backups: &Arc<Backups>, member: &Member, position: Position) -> Result<()> {
    // A slow write must not delay the stamps of the next changes.
    let (segments, closed) = mpsc::channel(1);
    let (marks, taken) = mpsc::channel(1);
    let recording = async {
        let collecting = collect(backups, member, position.revision, taken, segments);
        let (collected, ()) = tokio::join!(collecting, write_segments(backups, closed, position.bytes_since_backup));
        if backups.group.token().is_cancelled()
            && let Err(error) = backups.upload_last_changes().await
        {
            tracing::warn!(error = format!("{error:#}"), "the last changes are uploaded after the next start");
        }
        collected
    };
    let stop_timeout = async {
        backups.group.stopping().await;
        clock::sleep(limits::LAST_SEGMENT_TIMEOUT).await;
    };

    tokio::select! {
        recorded = recording => recorded,
        never = take_marks(backups, member, marks) => never,
        () = stop_timeout => {
            tracing::warn!("the last changes are saved and uploaded after the next start");
            Ok(())
        }
    }
}

async fn collect(
    backups: &Backups,
    member: &Member,
    revision: i64,
    mut marks: mpsc::Receiver<Mark>,
    segments: mpsc::Sender<Segment>,
) -> Result<()> {
    let all_keys = WatchOptions { key: "\0".into(), range_end: "\0".into(), ..WatchOptions::default() };
    let mut watcher = backups.store.watch(WatchOptions { start_revision: revision + 1, ..all_keys })?;
    let now = || backups.clock.millis();
    let receive = |recorder: &mut Recorder, batch: WatchBatch| {
        let changes = batch.events.iter().filter_map(|event| backups.owner.recorded(event));
        recorder.receive(changes, batch.revision, now());
    };

    let mut recorder = Recorder::new(member.origin.clone(), revision, now());
    let mut flush_requests = backups.flush_request.subscribe();
    let mut flush_at = None;
    let mut outcome = None;
    while outcome.is_none() {
        tokio::select! {
            batch = watcher.next() => match batch {
                Ok(batch) => receive(&mut recorder, batch),
                Err(error) => outcome = Some(Err(error.into())),
            },
            Some(mark) = marks.recv() => recorder.mark(mark, now()),
            Ok(()) = flush_requests.changed() => flush_at = Some(*flush_requests.borrow_and_update()),
            () = clock::sleep(recorder.time_until_due(now())) => (),
            () = backups.group.stopping() => {
                while let Some(Ok(batch)) = watcher.next().now_or_never() {
                    receive(&mut recorder, batch);
                }
                outcome = Some(Ok(()));
            }
        }

        if outcome.is_some() || flush_at.take_if(|revision| *revision <= recorder.revision()).is_some() {
            recorder.close(now());
        }
        recorder.tick(now());
        while let Some(segment) = recorder.take_closed() {
            segments.send(segment).await?;
        }
    }
    outcome.unwrap_or(Ok(()))
}

/// Never returns.
async fn take_marks(backups: &Backups, member: &Member, marks: mpsc::Sender<Mark>) -> Result<()> {
    loop {
        if let Some(clock_epoch) = backups.adjust_clock(member).await {
            let started = backups.clock.millis();
            if let Ok(revision) = backups.store.read_barrier().await {
                // A mark that had to wait for the recorder would be too old to count.
                if marks.try_send(Mark { started, revision, clock_epoch }).is_err() {
                    tracing::debug!("the recording of changes is behind");
                }
            }
        }
        clock::sleep(limits::RECORDING_MARK_INTERVAL).await;
    }
}

/// Retries each segment until it is saved, so that none is skipped.
async fn write_segments(backups: &Arc<Backups>, mut segments: mpsc::Receiver<Segment>, bytes_since_backup: u64) {
    let began = clock::now();
    let mut budget = Budget::new(backups.settings.history_bytes, bytes_since_backup);
    while let Some(Segment { name, payload }) = segments.recv().await {
        let (file, payload) = (FileName::Segment(name.clone()), Arc::new(payload));
        let mut backoff = retries();
        let bytes = loop {
            backups.ship_keys_or_report().await;
            let saved = backups.save_file(&file, Arc::clone(&payload)).await;
            backups.report(Job::Changes, saved.as_ref().err());
            if let Ok(bytes) = saved {
                break bytes;
            }

            // Expired files may be what fills the disk.
            keep_within_limits(backups, budget.upkeep(began.elapsed()));
            clock::sleep(backoff.next_delay()).await;
        };

        backups.recorded.send_modify(|recorded| {
            *recorded = Recorded { revision: name.last, until: name.span.map(|(_, to)| to).or(recorded.until) };
        });
        budget.record(bytes);
        keep_within_limits(backups, budget.upkeep(began.elapsed()));
    }
}

/// Works in the background, so that the next changes do not wait.
fn keep_within_limits(backups: &Arc<Backups>, upkeep: Option<Upkeep>) {
    let Some(Upkeep { needs_backup }) = upkeep else { return };
    let task = Arc::clone(backups);
    backups.group.spawn_until_stopped("backup-pruning", async move {
        if needs_backup {
            task.report(Job::Backup, task.save_scheduled().await.as_ref().err());
        }
        task.prune_changes().await;
    });
}

impl Backups {
    /// Waits until this server's segments have every change that is committed now, unless they reach `time` already.
    pub(crate) async fn flush(&self, time: Timestamp) -> Result<()> {
        self.wait_until_started().await?;
        if self.recorded.borrow().until >= Some(time) {
            return Ok(());
        }

        let revision = self.store.read_barrier().await?;
        let until = Some(time.min(self.now()));
        let mut recorded = self.recorded.subscribe();
        let deadline = clock::now() + FLUSH_TIMEOUT;
        while clock::now() < deadline {
            self.flush_request.send_replace(revision);
            let reached = recorded.wait_for(|recorded| recorded.revision >= revision && recorded.until >= until);
            if clock::timeout(FLUSH_RETRY, reached).await.is_ok() {
                return Ok(());
            }
        }
        bail!("this server has not recorded the changes up to now; see `pintle status`, or try another server")
    }
}
