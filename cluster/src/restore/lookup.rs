//! Finds the backup and the recorded changes of a moment, and reads them.
//!
//! The catalogue plans from names. Whenever a file turns out to be lost, the plan is made again without it. Invariant:
//! the result is one that the catalogue of the intact files offers, and anything else is refused.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use jiff::Timestamp;
use pintle_backup::Secret;
use pintle_backup::changes::Change;
use pintle_backup::name::{BackupName, Kind, Origin};
use pintle_common::exit::{self, Exit};
use pintle_common::progress::{Progress, megabytes};

use super::replay::{self, FileLost};
use crate::backup::catalogue::{Caveat, HistoryId, Moment, Plan, Refusal};
use crate::backup::copies::{Copies, Damage, DamageKind, Location};
use crate::backup::file::{self, Manifest};
use crate::backup::name::FileName;
use crate::data_dir::Scratch;

pub(super) type KeyFilter<'a> = &'a (dyn Fn(&[u8]) -> bool + Sync);
/// Reads a snapshot, as [`pintle_store::snapshot::scan`] does.
pub(super) type Scan = fn(&Path, &mut dyn FnMut(Bytes, Option<Bytes>)) -> io::Result<i64>;

/// Reads one cluster's backups. Needs no running server.
pub struct Recovery<'a> {
    pub copies: Copies,
    pub cluster: u32,
    /// Chooses among histories that ran at the same time.
    pub history: Option<HistoryId>,
    pub progress: Option<&'a Progress>,
    /// Whether to read the latest state for its revocations. Nothing else shows that the last key record was deleted.
    pub checks_revocations: bool,
    /// Whether `history` only follows from a named file, and is not the operator's choice.
    pub(super) has_named_file: bool,
    pub(super) secret: Secret,
    pub(super) scratch: &'a Scratch,
    pub(super) scan: Scan,
    /// The backup whose snapshot is in the scratch directory.
    pub(super) unpacked: Option<Unpacked>,
}

#[derive(Clone)]
pub(super) struct Unpacked {
    pub name: BackupName,
    pub revision: i64,
    pub manifest: Manifest,
}

/// A state of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    pub history: HistoryId,
    pub revision: i64,
    pub time: Timestamp,
}

/// A state as the unpacked backup, and what has changed since.
pub(super) struct Found {
    pub point: Point,
    pub base: Unpacked,
    /// The last value of each changed key; `None` if it was deleted.
    pub changes: BTreeMap<Bytes, Option<Bytes>>,
    pub warnings: Vec<String>,
}

impl<'a> Recovery<'a> {
    pub fn new(copies: Copies, cluster: u32, secret: Secret, scratch: &'a Scratch) -> Self {
        let scan = pintle_store::snapshot::scan;
        Self {
            copies,
            cluster,
            history: None,
            progress: None,
            checks_revocations: false,
            has_named_file: false,
            secret,
            scratch,
            scan,
            unpacked: None,
        }
    }

    /// Adds a backup under any name, whose cluster and history are then the ones that are read.
    pub async fn add_file(&mut self, path: &Path) -> Result<BackupName> {
        let label = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let (manifest, revision) =
            self.show("backup", self.unpack(path), &label).await.with_context(|| format!("read {}", path.display()))?;

        let mut origin = Origin::new(manifest.cluster, &manifest.server);
        origin.history = manifest.history;
        // Only the name says when the snapshot was complete, and so which moments it can serve.
        let named = BackupName::parse(&label).filter(|name| name.origin == origin);
        let name = named.unwrap_or_else(|| BackupName::new(manifest.taken, Kind::Manual, origin));

        self.cluster = manifest.cluster;
        self.has_named_file = true;
        self.copies.insert(Location::File(path.to_owned()), vec![(FileName::Backup(name.clone()), 0)]);
        self.copies.correct_revision(name.clone(), revision);
        self.history = self.copies.catalogue(self.cluster).history_of(&name);
        self.unpacked = Some(Unpacked { name: name.clone(), revision, manifest });
        Ok(name)
    }

    pub(super) fn base_path(&self) -> PathBuf {
        self.scratch.join("base")
    }

    /// The plan from the files that are not known to be lost, or why there is none.
    pub(super) fn plan(&self, moment: Moment, history: Option<HistoryId>) -> Result<Plan> {
        self.copies.catalogue(self.cluster).plan(moment, history).map_err(|refusal| self.explain(&refusal, moment))
    }

    /// Unpacks the moment's backup, and collects the later changes of the keys that are wanted. `hoped` is the plan
    /// from before any file was read.
    pub(super) async fn find(
        &mut self,
        hoped: &Plan,
        moment: Moment,
        history: Option<HistoryId>,
        is_wanted: KeyFilter<'_>,
    ) -> Result<Found> {
        let mut found = loop {
            let plan = self.plan(moment, history)?;
            let Ok(base) = self.open(&plan.base.name).await? else { continue };
            if base.revision != plan.base.revision {
                self.copies.correct_revision(base.name, base.revision);
                continue;
            }
            if let Ok(found) = self.roll_forward(plan, base, is_wanted).await {
                break found;
            }
        };

        let is_behind = found.point.history != hoped.history || found.point.revision < hoped.revision;
        if moment == Moment::Latest && is_behind && !self.copies.damage().is_empty() {
            if found.point.history != hoped.history {
                let refusal = Refusal::NewestHistoryLost { newest: hoped.history, older: found.point.history };
                return Err(self.explain(&refusal, moment));
            }
            // The later changes may well exist, so their loss is not accepted.
            let is_later =
                |damage: &&Damage| damage.kind == DamageKind::OtherSecret && damage.name.time() >= found.base.name.time;
            if let Some(damage) = self.copies.damage().iter().filter(is_later).max_by_key(|damage| damage.name.time()) {
                let time = found.point.time;
                return Err(anyhow!(
                    "{damage}; pass that secret with --secret-file, or accept an earlier state and its keys with `--to {time}`"
                ));
            }
            let mut unavailable = self.copies.damage().iter().filter(|it| it.kind == DamageKind::Unavailable);
            if let Some(damage) = unavailable.find(|damage| self.copies.holders(&damage.name).is_empty()) {
                let time = found.point.time;
                return Err(anyhow!("{damage}; try again, or accept an earlier state with `--to {time}`"));
            }
            found.warnings = vec![lost_changes(found.point.time)];
        }
        Ok(found)
    }

    async fn roll_forward(&mut self, plan: Plan, base: Unpacked, is_wanted: KeyFilter<'_>) -> Result<Found, FileLost> {
        let Plan { history, time, caveat, .. } = plan;
        let mut changes = BTreeMap::new();
        let mut keep = |change: Change| {
            if is_wanted(&change.key) {
                // Copied, or each value would keep its whole segment in memory.
                let value = change.value.as_deref().map(Bytes::copy_from_slice);
                changes.insert(Bytes::copy_from_slice(&change.key), value);
            }
        };

        let (progress, copies, secret) = (self.progress, &mut self.copies, &self.secret);
        let replayed = async {
            let witnessed = replay::revision_at(copies, secret, &plan.witnesses, time).await?;
            let revision = plan.revision.max(witnessed);
            replay::replay(copies, secret, plan.segments, base.revision, revision, &mut keep).await.map(|()| revision)
        };
        let revision = show(progress, "changes", replayed, &format!("up to {time:.0}")).await?;

        let warning = caveat.map(|caveat| match caveat {
            Caveat::LaterChangesLost => lost_changes(time),
            Caveat::Estimated => format!(
                "an earlier release recorded {time:.0}; if its server was down or cut off then, the state is older"
            ),
            Caveat::RepeatedTime => {
                format!("the leader's clock was set back, and this is the second time at {time:.0}")
            }
        });
        Ok(Found { point: Point { history, revision, time }, base, changes, warnings: Vec::from_iter(warning) })
    }

    /// Unpacks the first intact copy of a backup. The outer error is a failure of the scratch directory.
    pub(super) async fn open(&mut self, backup: &BackupName) -> Result<Result<Unpacked, FileLost>> {
        if let Some(unpacked) = self.unpacked.as_ref().filter(|unpacked| unpacked.name == *backup) {
            return Ok(Ok(unpacked.clone()));
        }
        self.unpacked = None;

        let name = FileName::Backup(backup.clone());
        while !self.copies.holders(&name).is_empty() {
            match self.open_first_copy(&name).await? {
                Ok((manifest, revision)) => {
                    let unpacked = Unpacked { name: backup.clone(), revision, manifest };
                    return Ok(Ok(self.unpacked.insert(unpacked).clone()));
                }
                Err(damage) => self.copies.exclude(damage),
            }
        }
        Ok(Err(FileLost))
    }

    async fn open_first_copy(&self, name: &FileName) -> Result<Result<(Manifest, i64), Damage>> {
        let holder = self.copies.holders(name)[0];
        let download = self.scratch.join("download");

        let step = self.progress.map(|progress| (progress, progress.begin("source")));
        let report = |bytes| step.iter().for_each(|(progress, step)| progress.waiting(step, &megabytes(bytes)));
        let path = match holder.fetch(name, &download, &report).await {
            Ok(path) => path,
            Err(damage) if damage.kind == DamageKind::NoSpace => {
                return Err(anyhow!("download {name} to {}: {}", download.display(), damage.reason));
            }
            Err(damage) => return Ok(Err(damage)),
        };
        if let Some((progress, step)) = step {
            progress.done(step, &name.to_string());
        }

        let unpacked = self.show("backup", self.unpack(&path), "decrypted").await;
        if path == download {
            // Frees the space early; the scratch directory is removed in any case.
            tokio::fs::remove_file(&download).await.context("remove the download")?;
        }
        let error = match unpacked {
            Ok((manifest, _)) if !is_origin(&manifest, name.origin()) => {
                io::Error::new(ErrorKind::InvalidData, "the file was renamed")
            }
            Ok(unpacked) => return Ok(Ok(unpacked)),
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                return Err(error).with_context(|| format!("unpack {name} to {}", self.base_path().display()));
            }
            Err(error) => error,
        };
        Ok(Err(holder.damage(name, DamageKind::of_content(&error), &error)))
    }

    /// Writes the snapshot of the backup at `path` to the scratch directory. Returns its manifest and revision.
    async fn unpack(&self, path: &Path) -> io::Result<(Manifest, i64)> {
        let (path, secret, snapshot, scan) = (path.to_owned(), self.secret.clone(), self.base_path(), self.scan);
        let unpack = move || {
            let manifest = file::unpack(&path, &secret, &snapshot)?;
            Ok((manifest, scan(&snapshot, &mut |_, _| ())?))
        };
        tokio::task::spawn_blocking(unpack).await?
    }

    pub(super) async fn show<T, E>(
        &self,
        step: &'static str,
        work: impl Future<Output = Result<T, E>>,
        summary: &str,
    ) -> Result<T, E> {
        show(self.progress, step, work, summary).await
    }

    fn explain(&self, refusal: &Refusal, moment: Moment) -> anyhow::Error {
        let mut lost = self.copies.damage().iter().filter(|damage| self.copies.holders(&damage.name).is_empty());
        let text = match (refusal, moment) {
            (Refusal::NoBackup, _) => match lost.rfind(|damage| damage.name.is_backup()) {
                Some(damage) => return anyhow!("no intact backup is left; {damage}"),
                None => return exit::with(Exit::NotFound, format!("{} holds no backup", self.copies.describe())),
            },
            (Refusal::UnknownHistory(id), _) => {
                format!("{} has no file of history {id}; see `pintle backup list`", self.copies.describe())
            }
            (Refusal::Ambiguous(histories), _) => {
                let ids: Vec<String> = histories.iter().map(ToString::to_string).collect();
                let text = format!(
                    "the histories {} of this cluster ran at the same time, as after a restore beside old servers; \
                     compare them with `pintle backup list`, and choose one with --history",
                    ids.join(" and ")
                );
                return exit::with(Exit::Conflict, text);
            }
            (Refusal::NewestHistoryLost { newest, older }, _) => {
                let cause = lost.next_back().map(|damage| format!(" ({damage})")).unwrap_or_default();
                format!(
                    "the newest history, {newest}, has no intact backup here{cause}. Repeat the restore that began it, \
                     or take the end of the history that it replaced with `--history {older}`"
                )
            }
            (Refusal::Uncovered { before, after }, Moment::At(time)) => {
                let cause = lost.next_back().map(|damage| format!(" ({damage})")).unwrap_or_default();
                format!("{time} cannot be restored{cause}; {}", nearest(*before, *after))
            }
            (Refusal::Uncovered { .. }, Moment::Latest) => "no moment can be restored".to_owned(),
        };
        exit::with(Exit::NotFound, text)
    }
}

async fn show<T, E>(
    progress: Option<&Progress>,
    step: &'static str,
    work: impl Future<Output = Result<T, E>>,
    summary: &str,
) -> Result<T, E> {
    let Some(progress) = progress else { return work.await };
    let step = progress.begin(step);
    let outcome = progress.during(&step, work).await;
    if outcome.is_ok() {
        progress.done(step, summary);
    } else {
        progress.clear();
    }
    outcome
}

fn is_origin(manifest: &Manifest, origin: &Origin) -> bool {
    manifest.cluster == origin.cluster && manifest.history == origin.history
}

fn lost_changes(time: Timestamp) -> String {
    format!("the backups lack changes after {time:.0}; later ones are lost")
}

fn nearest(before: Option<Timestamp>, after: Option<Timestamp>) -> String {
    match (before, after) {
        (Some(before), Some(after)) => format!("the nearest moments that can are {before} and {after}"),
        (Some(before), None) => format!("the last recorded moment is {before}, so choose that or `--to latest`"),
        (None, Some(after)) => format!("the first moment that can is {after}, so choose a later time"),
        (None, None) => "only `--to latest` or a named backup can".to_owned(),
    }
}
