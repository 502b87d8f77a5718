//! Sorts the files of one cluster into its histories, and estimates what the names of older releases leave out.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use jiff::Timestamp;
use pintle_backup::name::{BackupName, Kind, Origin, SegmentName};

use crate::backup::name::FileName;

/// Half of the least distance by which a restore of `98433dc5` moves the revision. A file without a history id belongs to
/// the nearest history within it.
const RESTORE_DISTANCE: i64 = 500_000_000;

/// A backup, as the state from which changes are replayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    pub name: BackupName,
    /// An estimate if the name has none, until the file has been read.
    pub revision: i64,
}

#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub name: SegmentName,
    /// An estimate if the name has no history.
    pub span: Option<(Timestamp, Timestamp)>,
}

impl Segment {
    /// Whether an older release wrote it, which timed each change when its server applied it, however late.
    pub fn is_estimated(&self) -> bool {
        self.name.origin.history.is_none()
    }
}

/// The files that continue each other.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Raft's history id. For files of older releases only, their lowest revision.
    pub id: u64,
    /// By revision, then time.
    pub bases: Vec<Base>,
    /// By their first revision.
    pub segments: Vec<Segment>,
    /// The time of its newest key record, which is the first file that a history gets.
    pub keys_written: Option<Timestamp>,
    revisions: Option<RangeInclusive<i64>>,
}

impl History {
    fn extend(&mut self, first: i64, last: i64) {
        self.revisions = Some(match &self.revisions {
            Some(known) => first.min(*known.start())..=last.max(*known.end()),
            None => first..=last,
        });
    }

    /// How far `revision` is from those of this history.
    fn distance(&self, revision: i64) -> i64 {
        match &self.revisions {
            Some(known) => (known.start() - revision).max(revision - known.end()).max(0),
            None => i64::MAX,
        }
    }

    pub fn highest_revision(&self) -> i64 {
        self.revisions.as_ref().map_or(0, |known| *known.end())
    }

    /// The backups that hold the state at their own time. The one before an upgrade is of a server that may have been
    /// down.
    pub fn timed_bases(&self) -> impl DoubleEndedIterator<Item = &Base> + Clone {
        self.bases.iter().filter(|base| base.name.kind != Kind::Upgrade)
    }

    /// A time during which its servers ran. It begins with the first segment if there is one, because a manual backup
    /// can stay for years.
    pub fn activity(&self) -> Option<RangeInclusive<Timestamp>> {
        let recorded = self.segments.iter().map(|segment| segment.name.time);
        let saved = self.timed_bases().map(|base| base.name.time);
        let start = recorded.clone().min().or(saved.clone().min())?;
        Some(start..=recorded.chain(saved).max()?)
    }
}

/// Returns the histories, oldest first. `revisions` has those of backups that were read.
pub(super) fn sort(files: &[&FileName], revisions: &BTreeMap<BackupName, i64>) -> Vec<History> {
    let mut backups = Vec::new();
    let mut segments = Vec::new();
    let mut keys = Vec::new();
    for file in files {
        match file {
            FileName::Backup(name) => backups.push(name),
            FileName::Segment(name) => segments.push(name),
            FileName::Keys(name) => keys.push(name),
        }
    }

    let mut bases = Vec::new();
    for name in &backups {
        let known = revisions.get(*name).copied().or(name.revision);
        let revision = known.unwrap_or_else(|| estimate_revision(name, &backups, &segments));
        bases.push(Base { name: BackupName::clone(name), revision });
    }

    // The files that name their history come first, so that the others can join them.
    let mut histories = Vec::new();
    let (named_segments, other_segments) = with_spans(segments).into_iter().partition(|it| !it.is_estimated());
    let (named_bases, other_bases) = bases.into_iter().partition(|base| base.name.origin.history.is_some());
    add(&mut histories, named_segments, named_bases);
    for name in keys {
        let history = history_of(&mut histories, &name.origin, name.revision);
        history.extend(name.revision, name.revision);
        history.keys_written = history.keys_written.max(Some(name.time));
    }
    add(&mut histories, other_segments, other_bases);

    for history in &mut histories {
        history.bases.sort_by_key(|base| (base.revision, base.name.time));
        history.segments.sort_by_key(|segment| (segment.name.first, segment.name.last));
    }
    histories.sort_by_key(History::highest_revision);
    histories
}

fn add(histories: &mut Vec<History>, segments: Vec<Segment>, bases: Vec<Base>) {
    for segment in segments {
        let history = history_of(histories, &segment.name.origin, segment.name.last);
        history.extend(segment.name.first - 1, segment.name.last);
        history.segments.push(segment);
    }
    for base in bases {
        let history = history_of(histories, &base.name.origin, base.revision);
        history.extend(base.revision, base.revision);
        history.bases.push(base);
    }
}

fn history_of<'a>(histories: &'a mut Vec<History>, origin: &Origin, revision: i64) -> &'a mut History {
    let found = match origin.history {
        Some(id) => histories.iter().position(|history| history.id == id),
        None => {
            let near = (0..histories.len()).filter(|index| histories[*index].distance(revision) < RESTORE_DISTANCE);
            near.min_by_key(|index| histories[*index].distance(revision))
        }
    };
    let index = found.unwrap_or(histories.len());
    if found.is_none() {
        let id = origin.history.unwrap_or(revision.unsigned_abs());
        histories.push(History { id, ..History::default() });
    }
    &mut histories[index]
}

/// A segment of an older release is taken to begin where its server closed the one before.
fn with_spans(mut names: Vec<&SegmentName>) -> Vec<Segment> {
    names.sort_by_key(|name| (name.last, name.time));

    let mut previous: BTreeMap<&Origin, &SegmentName> = BTreeMap::new();
    let mut segments = Vec::new();
    for name in names {
        let span = if name.origin.history.is_some() {
            name.span
        } else {
            let continued = previous.insert(&name.origin, name).filter(|before| before.last == name.first - 1);
            let from = continued.map_or(name.time, |before| before.time.min(name.time));
            Some((from, name.time))
        };
        segments.push(Segment { name: name.clone(), span });
    }
    segments
}

/// The revision at which the backup's server went on recording, or else the last one that is known before the backup.
fn estimate_revision(backup: &BackupName, backups: &[&BackupName], segments: &[&SegmentName]) -> i64 {
    let own = segments.iter().filter(|name| name.origin == backup.origin);
    if let Some(next) = own.filter(|name| name.time >= backup.time).min_by_key(|name| (name.time, name.first)) {
        return next.first - 1;
    }

    let is_earlier = |origin: &Origin, time: Timestamp| origin.is_same_server(&backup.origin) && time <= backup.time;
    let recorded = segments.iter().filter(|name| is_earlier(&name.origin, name.time)).map(|name| name.last);
    let saved = backups.iter().filter(|name| is_earlier(&name.origin, name.time)).filter_map(|name| name.revision);
    recorded.chain(saved).max().unwrap_or(0)
}
