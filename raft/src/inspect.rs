//! Offline, read-only check of a member's data directory. It verifies every log record and its checksum, and that
//! identity, low-water mark, log, snapshots and state belong to one history (I14).
//!
//! The caller checks the state machine's own files: see [`Inspection::snapshots`] and [`Inspection::fits`].

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pintle_base::dbfiles;
use pintle_base::error::Chain;

use crate::core::{Membership, log_id};
use crate::identity::{self, Identity};
use crate::log::{self, Inspected};
use crate::machine::LogId;
use crate::mark::{self, Mark};
use crate::offline::OfflineError;
use crate::storage::{self, CheckError, History};
use crate::{snapshot, wire};

/// A problem in the data directory, described in one sentence that names the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub what: String,
    /// True for normal leftovers of a crash, which lose no data.
    pub harmless: bool,
}

impl Finding {
    pub fn damage(what: impl Into<String>) -> Self {
        Self { what: what.into(), harmless: false }
    }

    pub fn harmless(what: impl Into<String>) -> Self {
        Self { what: what.into(), harmless: true }
    }
}

/// Result of an inspection.
pub struct Inspection {
    dir: PathBuf,
    pub cluster_id: u64,
    pub node_id: u64,
    /// Not yet admitted to its cluster.
    pub joining: bool,
    /// Term of the log's vote.
    pub term: u64,
    pub last: Option<LogId>,
    /// Entries in the log.
    pub entries: u64,
    /// Bytes of log files that were read.
    pub bytes: u64,
    /// Last entries of the readable snapshots, with the paths of their files; the newest is the last.
    pub snapshots: Vec<(LogId, PathBuf)>,
    pub findings: Vec<Finding>,
    log: Option<Inspected>,
}

/// Checks all of Raft's files in `dir`. Blocks.
///
/// # Errors
/// The directory holds no member. Damage is reported as a finding, not as an error.
pub fn inspect(dir: &Path) -> Result<Inspection, OfflineError> {
    let there = |name: &str| dir.join(name).exists();
    let (has_log, has_mark) = (there(log::DIR), there(mark::FILE));
    if !there(identity::FILE) && !has_log && !has_mark {
        return Err(OfflineError::NoMember { dir: dir.to_owned() });
    }
    let mut findings = Vec::new();
    let identity = check_identity(dir, &mut findings);
    findings.extend(crate::history::file::read(dir).err().map(|error| Finding::damage(Chain(&error).to_string())));
    let admitted = identity.is_none_or(|identity| !identity.joining);
    let mark = check_mark(dir, admitted, &mut findings);
    let (log, bytes) = match has_log || admitted {
        true => check_log(dir, mark.unwrap_or_default(), &mut findings),
        false => (None, 0),
    };
    let snapshots = match snapshot::inspect(dir) {
        Ok((found, unreadable)) => {
            findings.extend(unreadable.into_iter().map(Finding::damage));
            found.into_iter().filter_map(|(id, files)| Some((log_id(id?), files))).collect()
        }
        Err(error) => {
            findings.push(Finding::damage(format!("the snapshots in {} cannot be listed: {error}", dir.display())));
            Vec::new()
        }
    };
    Ok(Inspection {
        dir: dir.to_owned(),
        cluster_id: identity.map_or(0, |identity| identity.cluster_id),
        node_id: identity.map_or(0, |identity| identity.node_id),
        joining: identity.is_some_and(|identity| identity.joining),
        term: log.as_ref().and_then(Inspected::vote).map_or(0, |vote| vote.leader_id.term),
        last: log.as_ref().and_then(Inspected::last),
        entries: log.as_ref().map_or(0, Inspected::entries),
        bytes,
        snapshots,
        findings,
        log,
    })
}

fn check_identity(dir: &Path, findings: &mut Vec<Finding>) -> Option<Identity> {
    let file = dir.join(identity::FILE);
    match identity::read(dir) {
        Ok(Some(identity)) => return Some(identity),
        Ok(None) => findings.push(Finding::damage(format!("{} is missing", file.display()))),
        Err(error) => findings.push(Finding::damage(format!("{}: {}", file.display(), Chain(&error)))),
    }
    None
}

fn check_mark(dir: &Path, admitted: bool, findings: &mut Vec<Finding>) -> Option<Mark> {
    let file = dir.join(mark::FILE);
    match mark::inspect(dir) {
        Ok((mark, false)) => Some(mark),
        Ok((mark, true)) => {
            let what = "one of its two slots cannot be read, as after a crash; the other is used";
            findings.push(Finding::harmless(format!("{}: {what}", file.display())));
            Some(mark)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound && !admitted => None,
        Err(error) => {
            findings.push(Finding::damage(format!("{}: {error}", file.display())));
            None
        }
    }
}

fn check_log(dir: &Path, mark: Mark, findings: &mut Vec<Finding>) -> (Option<Inspected>, u64) {
    let path = dir.join(log::DIR);
    match log::inspect(dir, mark) {
        Ok(log) => {
            findings.extend(log.unfinished().iter().map(unfinished));
            let bytes = log.bytes();
            (Some(log), bytes)
        }
        Err(error) => {
            let what = Chain(&error).to_string();
            let named =
                if what.contains(&path.display().to_string()) { what } else { format!("{}: {what}", path.display()) };
            findings.push(Finding::damage(named));
            (None, 0)
        }
    }
}

/// The finding for a torn write.
pub fn unfinished(rest: &dbfiles::Unfinished) -> Finding {
    Finding::harmless(format!(
        "{}: the last write, {} bytes at byte {}, was cut off by a crash; it was never acknowledged, and the next start drops it",
        rest.file.display(),
        rest.bytes,
        rest.at
    ))
}

impl Inspection {
    /// Checks that a state which ends with `applied`, and the membership recorded with it, are consistent with this log
    /// and its snapshots. Pass whatever could be read of the state.
    pub fn fits(&self, applied: Option<LogId>, membership: &Bytes) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut say = |what: String| findings.push(Finding::damage(format!("{}: {what}", self.dir.display())));
        let Some(log) = &self.log else { return findings };
        let snapshot = self.snapshots.last().map(|(id, _)| *id);
        let history = History { purged: log.purged(), snapshot, applied, last: log.last() };
        match storage::check(history, |index| log.log_id_at(index)) {
            Ok(()) => (),
            Err(CheckError::Found(error)) => say(error.to_string()),
            Err(CheckError::Read(error)) => say(format!("the log cannot be read: {error}")),
        }
        match wire::decode_membership(membership) {
            Err(error) => say(format!("the membership recorded with the state cannot be read: {error}")),
            Ok(stored) => {
                if let Some(at) = stored.log_id().map(log_id)
                    && applied.is_none_or(|applied| applied.index < at.index)
                {
                    say(format!("the state records the members of entry {at}, which it has not applied"));
                }
            }
        }
        findings
    }

    /// The member ids from the newest membership entry, or else from the membership recorded with the state.
    pub fn members(&self, membership: &Bytes) -> Vec<u64> {
        let logged = self.log.as_ref().and_then(|log| log.newest_membership().ok().flatten());
        let recorded = || wire::decode_membership(membership).ok().map(|stored| stored.membership().clone());
        let ids = |members: Membership| members.nodes().map(|(id, _)| *id).collect();
        logged.or_else(recorded).map(ids).unwrap_or_default()
    }
}
