//! Verifies the data directory of a member that is not running, without changing it: all checksums, whether log,
//! snapshots and state belong to one history, and whether the state is consistent.
//!
//! A consistent state has a version in `kv` for each change in `rev`, and the reverse. The versions of a key count up
//! from its creation, without gaps above the compact revision. Nothing is newer than the revision. A key is attached to
//! the lease that its newest version names, if that lease exists, and to no other. Users, members and alarms can be
//! read.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::rc::Rc;

use bytes::Bytes;
use pintle_base::dbfiles;
use pintle_proto::store_v1::LeaseRecord;
use pintle_raft::LogId;
use pintle_raft::inspect::{Finding, Inspection, inspect, unfinished};
use pintle_raft::offline::OfflineError;

use crate::engine::{EngineOptions, Generation, LEASE, MEMBERSHIP_KEY, SCRUBBED_KEY, current_dir};
use crate::limits;
use crate::mvcc::hash;
use crate::mvcc::key;
use crate::mvcc::record::{Row, corrupt, decode_change, encoded_size};
use crate::mvcc::view::{Source, View, parse_attachment};
use crate::snapshot::{RAFT_DIR, STATE_DIR};

#[doc(hidden)]
pub use crate::compat::verify::*;

/// The findings, and the amount of data checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    pub cluster_id: u64,
    pub member_id: u64,
    /// Members of the cluster that this one knows, itself included.
    pub members: Vec<u64>,
    pub term: u64,
    /// Indexes of the last log entry, and of the last entry in the state on disk. The next start replays the rest.
    pub last_index: u64,
    pub applied_index: u64,
    pub log_entries: u64,
    pub revision: i64,
    pub compact_revision: i64,
    /// The result of `HashKV` at `revision`; `None` if the state could not be read.
    pub hash: Option<u32>,
    /// Number of live keys, and of retained changes.
    pub keys: u64,
    pub changes: u64,
    pub leases: u64,
    /// Number of snapshots.
    pub snapshots: u64,
    /// Bytes of log files and of rows, snapshots included.
    pub bytes: u64,
    pub findings: Vec<Finding>,
}

impl Verified {
    /// Whether there are no findings.
    pub fn is_sound(&self) -> bool {
        self.findings.iter().all(|finding| finding.harmless)
    }
}

/// Progress callback: receives the name of the phase and the number of items checked.
pub type Progress<'a> = dyn FnMut(&'static str, u64) + 'a;

/// Verifies `data_dir`, which no process may be using. Blocks.
///
/// # Errors
/// There is no member. Damage is reported as a finding, not as an error.
pub fn verify(data_dir: &Path, progress: &mut Progress<'_>) -> Result<Verified, OfflineError> {
    progress("log entries", 0);
    let (raft_dir, state_dir) = (data_dir.join(RAFT_DIR), data_dir.join(STATE_DIR));
    let mut log = match inspect(&raft_dir) {
        Err(OfflineError::NoMember { .. }) if state_dir.exists() => {
            let what = format!("{}: identity and log are missing, although there is a state", raft_dir.display());
            return Ok(Verified { findings: vec![Finding::damage(what)], ..Verified::default() });
        }
        inspected => inspected?,
    };
    let mut found = Verified {
        cluster_id: log.cluster_id,
        member_id: log.node_id,
        term: log.term,
        last_index: log.last.map_or(0, |id| id.index),
        log_entries: log.entries,
        snapshots: log.snapshots.len() as u64,
        bytes: log.bytes,
        findings: std::mem::take(&mut log.findings),
        ..Verified::default()
    };
    let membership = check_state(&state_dir, &log, &mut found, progress);
    found.members = log.members(&membership);
    for (id, files) in &log.snapshots {
        if let Err(error) = check_snapshot(*id, files, &mut found.bytes, progress) {
            found.findings.push(Finding::damage(format!("the snapshot {}: {error}", files.display())));
        }
    }
    Ok(found)
}

/// Checks the state, and returns the membership recorded in it.
fn check_state(root: &Path, log: &Inspection, found: &mut Verified, progress: &mut Progress<'_>) -> Bytes {
    let damage = |error: &io::Error, file: &Path| Finding::damage(format!("{}: {error}", file.display()));
    let dir = match current_dir(root) {
        Ok(Some((_, dir))) if dir.exists() => dir,
        Ok(_) => {
            let fits = log.fits(None, &Bytes::new());
            if fits.is_empty() && log.last.is_some() {
                let what = "there is no state; the next start makes it again from snapshot and log";
                found.findings.push(Finding::harmless(format!("{}: {what}", root.display())));
            }
            found.findings.extend(fits);
            return Bytes::new();
        }
        Err(error) => {
            found.findings.push(damage(&error, root));
            return Bytes::new();
        }
    };
    let opened = Generation::inspect(&dir, &EngineOptions::default());
    let read = opened.and_then(|generation| read_everything(&generation, progress).map(|bytes| (generation, bytes)));
    let generation = match read {
        Ok((generation, bytes)) => {
            found.bytes += bytes;
            generation
        }
        Err(error) => {
            found.findings.push(damage(&error, &dir));
            return Bytes::new();
        }
    };
    if let Ok(Some(files)) = dbfiles::check(&dir) {
        found.findings.extend(files.unfinished.iter().map(unfinished));
    }
    let checked = Check::begin(&generation, &dir).and_then(|check| check.run(found, progress));
    let (applied, membership) = match checked {
        Ok(position) => position,
        Err(error) => {
            found.findings.push(damage(&error, &dir));
            return Bytes::new();
        }
    };
    found.applied_index = applied.map_or(0, |applied| applied.index);
    found.findings.extend(log.fits(applied, &membership));
    membership
}

/// Reads every block of every table, which checks its checksum. Returns the bytes of all rows.
fn read_everything(generation: &Generation, progress: &mut Progress<'_>) -> io::Result<u64> {
    let (mut rows, mut bytes) = (0, 0);
    generation.read_all(&mut |row_bytes| {
        rows += 1;
        bytes += row_bytes as u64;
        if rows % limits::VERIFY_PROGRESS_ROWS == 0 {
            progress("rows with their checksums", rows);
        }
        Ok(())
    })?;
    Ok(bytes)
}

/// Checks a snapshot, which is a state of its own and must end at the entry that its name says.
fn check_snapshot(id: LogId, files: &Path, bytes: &mut u64, progress: &mut Progress<'_>) -> io::Result<()> {
    let generation = Generation::inspect(files, &EngineOptions::default())?;
    *bytes += read_everything(&generation, progress)?;
    let state = generation.state()?;
    let ends = LogId { term: state.applied_term, index: state.applied_index };
    if !state.has_applied || ends != id {
        return Err(io::Error::other(format!("it says that it ends with entry {id}, but its state ends with {ends}")));
    }
    Ok(())
}

/// Checks the consistency of a state.
struct Check<'a> {
    view: Rc<View<'a>>,
    generation: &'a Generation,
    dir: &'a Path,
    findings: Vec<Finding>,
}

/// The next newer version of a key, for comparison.
#[derive(Clone, Copy)]
struct Newer {
    modified: i64,
    live: bool,
    created: i64,
    version: i64,
}

impl<'a> Check<'a> {
    fn begin(generation: &'a Generation, dir: &'a Path) -> io::Result<Self> {
        Ok(Self { view: Rc::new(generation.view()?), generation, dir, findings: Vec::new() })
    }

    /// Adds a finding, up to a bound per kind.
    fn add_finding(&mut self, what: impl FnOnce() -> String) {
        if self.findings.len() < limits::VERIFY_FINDINGS {
            self.findings.push(Finding::damage(format!("{}: {}", self.dir.display(), what())));
        }
    }

    /// Runs all checks. Returns the last applied entry and the membership recorded in the state.
    fn run(mut self, found: &mut Verified, progress: &mut Progress<'_>) -> io::Result<(Option<LogId>, Bytes)> {
        let state = self.view.state.clone();
        (found.revision, found.compact_revision) = (state.revision, state.compact_revision);
        self.counters()?;
        found.changes = self.changes(progress)?;
        self.view.quotas()?;
        let leases: BTreeMap<i64, LeaseRecord> = self.view.leases()?.into_iter().collect();
        found.leases = leases.len() as u64;
        let (versions, keys, leased) = self.versions(&leases, progress)?;
        found.keys = keys;
        if i64::try_from(keys) != Ok(state.keys) {
            self.add_finding(|| format!("{keys} keys live, but {} were counted", state.keys));
        }
        if versions != found.changes {
            let changes = found.changes;
            self.add_finding(|| format!("it holds {versions} versions of keys, but {changes} changes"));
        }
        self.leases(&leases, leased)?;
        progress("hash", 0);
        found.hash = Some(hash::hash_kv(&self.view, state.revision, |_| ControlFlow::Continue(()))?);
        let membership = self.view.meta(MEMBERSHIP_KEY)?.map(Bytes::from).unwrap_or_default();
        found.findings.append(&mut self.findings);
        let applied = LogId { term: state.applied_term, index: state.applied_index };
        Ok((state.has_applied.then_some(applied), membership))
    }

    fn counters(&mut self) -> io::Result<()> {
        let (revision, compacted) = (self.view.revision(), self.view.compacted());
        if revision < 1 || !(0..=revision).contains(&compacted) {
            self.add_finding(|| format!("revision {revision} and compact revision {compacted} cannot be"));
        }
        if let Some(raw) = self.view.meta(SCRUBBED_KEY)? {
            let scrubbed = raw.try_into().map(i64::from_be_bytes).map_err(|_| corrupt("scrub progress"))?;
            if scrubbed > compacted {
                self.add_finding(|| {
                    format!("history was removed up to {scrubbed}, but compacted only up to {compacted}")
                });
            }
        }
        // Decodes each as the next start does.
        self.view.auth()?;
        self.view.members()?;
        self.view.expected_voters()?;
        Ok(())
    }

    /// Checks that each change has its version. Returns the number of changes.
    fn changes(&mut self, progress: &mut Progress<'_>) -> io::Result<u64> {
        let mut problems = Vec::new();
        let (mut count, mut last) = (0, (0, -1));
        let mut iterator = self.view.changes(0)?;
        while let Some((raw, value)) = iterator.item() {
            let (main, sub) = key::parse_revision(raw).ok_or_else(|| corrupt("revision key"))?;
            let change = decode_change(value)?;
            let version = self.view.version(change.key, main)?;
            let fits = version.as_ref().is_some_and(|version| {
                let sized = change.size.is_none() || change.size == encoded_size(change.key, version);
                version.sub == sub && version.live.is_none() == change.deleted && sized
            });
            let follows = if main == last.0 { sub == last.1 + 1 } else { sub == 0 };
            if problems.len() < limits::VERIFY_FINDINGS {
                if !fits {
                    problems.push(format!("change {main}.{sub} has no version of its key that fits"));
                }
                // Of revisions up to the compact one, only changes that are still readable may remain.
                if main < 2 || main > self.view.revision() || (main > self.view.compacted() && !follows) {
                    problems.push(format!("change {main}.{sub} cannot follow {}.{}", last.0, last.1));
                }
            }
            (count, last) = (count + 1, (main, sub));
            if count % limits::VERIFY_PROGRESS_ROWS == 0 {
                progress("changes", count);
            }
            iterator.next();
        }
        iterator.status().map_err(io::Error::other)?;
        drop(iterator);
        problems.into_iter().for_each(|problem| self.add_finding(|| problem));
        Ok(count)
    }

    /// Checks that the versions of each key follow each other. Returns the number of versions, of live keys, and of
    /// live keys with an existing lease.
    fn versions(
        &mut self,
        leases: &BTreeMap<i64, LeaseRecord>,
        progress: &mut Progress<'_>,
    ) -> io::Result<(u64, u64, u64)> {
        let (revision, compacted) = (self.view.revision(), self.view.compacted());
        let view = Rc::clone(&self.view);
        let mut iterator = view.every_version(&[])?;
        let (mut versions, mut keys, mut leased) = (0, 0, 0);
        let (mut own, mut before) = (Vec::new(), Vec::new());
        let mut newer: Option<Newer> = None;
        while let Some((raw, value)) = iterator.item() {
            let modified = key::parse_version(raw, &mut own).ok_or_else(|| corrupt("version key"))?;
            let row = Row::parse(&own, modified, value)?;
            let same = own == before;
            if !same {
                self.oldest(newer.take(), &before, compacted);
                keys += u64::from(row.live);
                leased += u64::from(row.live && leases.contains_key(&row.lease));
            }
            let bounds = modified <= revision && (!row.live || (1..=modified).contains(&row.created));
            let follows = newer.is_none_or(|newer| newer.modified <= compacted || newer.follows(&row));
            if !bounds || !follows || (row.live && row.version < 1) {
                self.add_finding(|| {
                    format!("the version {modified} of the key {} does not fit the others", shown(&own))
                });
            }
            newer = Some(Newer { modified, live: row.live, created: row.created, version: row.version });
            std::mem::swap(&mut own, &mut before);
            versions += 1;
            if versions % limits::VERIFY_PROGRESS_ROWS == 0 {
                progress("versions of keys", versions);
            }
            iterator.next();
        }
        iterator.status().map_err(io::Error::other)?;
        self.oldest(newer, &before, compacted);
        Ok((versions, keys, leased))
    }

    /// Checks the oldest retained version of a key: if it is newer than the compact revision, it must be the first.
    fn oldest(&mut self, oldest: Option<Newer>, own: &[u8], compacted: i64) {
        let Some(oldest) = oldest.filter(|oldest| oldest.modified > compacted) else { return };
        if !oldest.live || oldest.version != 1 || oldest.created != oldest.modified {
            self.add_finding(|| format!("versions of the key {} before {} are missing", shown(own), oldest.modified));
        }
    }

    /// Checks that keys are attached exactly to the existing leases that they name. `leased` keys name one.
    fn leases(&mut self, leases: &BTreeMap<i64, LeaseRecord>, leased: u64) -> io::Result<()> {
        let stamp = self.view.lease_stamp();
        if let Some((id, _)) = leases.iter().find(|(_, lease)| lease.stamp > stamp) {
            self.add_finding(|| format!("the lease {id:x} is newer than the newest"));
        }
        let mut iterator = self.generation.db().raw_iterator_cf(self.generation.family(LEASE)?);
        iterator.seek_to_first();
        let (mut attached, mut wrong) = (0, Vec::new());
        while let Some(raw) = iterator.key() {
            if let Some((id, own)) = parse_attachment(raw) {
                attached += 1;
                let live = self.view.newest(own)?.and_then(|version| version.live);
                let wrongly = !leases.contains_key(&id) || live.is_none_or(|live| live.lease != id);
                if wrongly && wrong.len() < limits::VERIFY_FINDINGS {
                    wrong.push(format!("the key {} is attached to the lease {id:x}, which is not its own", shown(own)));
                }
            }
            iterator.next();
        }
        iterator.status().map_err(io::Error::other)?;
        drop(iterator);
        let missing = attached < leased;
        wrong.into_iter().for_each(|wrong| self.add_finding(|| wrong));
        if missing {
            self.add_finding(|| format!("{leased} keys name a lease, but only {attached} are attached to theirs"));
        }
        Ok(())
    }
}

impl Newer {
    /// Whether this version directly follows the one of `row`.
    fn follows(self, row: &Row<'_>) -> bool {
        match (self.live, self.version) {
            (false, _) => row.live,
            (true, 1) => !row.live && self.created == self.modified,
            (true, version) => row.live && row.created == self.created && row.version == version - 1,
        }
    }
}

/// A key in readable form.
fn shown(key: &[u8]) -> String {
    String::from_utf8_lossy(&key[..key.len().min(limits::VERIFY_KEY_BYTES)]).escape_debug().collect()
}

/// All findings in an open state.
#[cfg(test)]
pub(crate) fn findings(generation: &Generation) -> Vec<String> {
    let mut found = Verified::default();
    let checked = Check::begin(generation, Path::new("state")).and_then(|check| check.run(&mut found, &mut |_, _| ()));
    checked.expect("a readable state");
    found.findings.into_iter().map(|finding| finding.what).collect()
}
