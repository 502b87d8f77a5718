//! Consistent views of the state, and the trait through which applying and reading see stored and planned states alike.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use pintle_proto::store_v1::{Alarm, LeaseRecord, MemberAttributes, StateRecord};
use rocksdb::{DB, DBRawIteratorWithThreadMode, ErrorKind, PrefixRange, ReadOptions, SnapshotWithThreadMode};

use super::key::{self, Interval, Span};
use super::lookup::Lookup;
use super::record::{Row, Version, corrupt, decode_checked};
use super::tombstones::TombstoneCounter;
use crate::engine::{EXPECTED_PREFIX, Generation, KV, LEASE, MEMBER_PREFIX, META, REV, STATE_KEY, read_state};

/// Steps tried before a seek. The target is usually in the same block, where a step is ten times cheaper.
const STEPS_BEFORE_SEEK: usize = 8;

/// Called for each row; says whether to go on.
pub(crate) type Visit<'a> = dyn FnMut(Row<'_>) -> ControlFlow<()> + 'a;

/// Like [`Visit`], also for deleted keys, and with the number of dead rows that the scan has passed over so far.
pub(crate) type VisitAll<'a> = dyn FnMut(Row<'_>, u64) -> ControlFlow<()> + 'a;

/// A readable state: the stored one, or the one that a plan leads to.
pub(crate) trait Source {
    fn revision(&self) -> i64;
    /// The compact revision, before which versions may be missing; 0 if nothing was ever compacted.
    fn compacted(&self) -> i64;
    /// Counts lease grants and renewals.
    fn lease_stamp(&self) -> u64;
    /// Number of live keys.
    fn key_count(&self) -> i64;
    /// Alarms ordered by kind and member.
    fn alarms(&self) -> &[Alarm];
    /// The newest version of `key`, which may be a tombstone.
    fn newest(&self, key: &[u8]) -> io::Result<Option<Version>>;
    /// Visits the live keys of `interval` at revision `at`, in key order.
    fn scan(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()>;
    /// Like [`Self::scan`], but rows may lack their value and sub-revision.
    fn scan_keys(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        self.scan(interval, at, visit)
    }
    /// Like [`Self::scan_keys`], for rows that no client requested, which are not worth caching.
    fn scan_once(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        self.scan_keys(interval, at, visit)
    }
    fn lease(&self, id: i64) -> io::Result<Option<LeaseRecord>>;
    /// The keys attached to a lease, in order.
    fn lease_keys(&self, id: i64) -> io::Result<Vec<Bytes>>;
}

/// A RocksDB snapshot of the stored state. Its revision and compact revision come from the same snapshot as its rows,
/// so a concurrent apply or scrub cannot affect a read (I7).
pub(crate) struct View<'a> {
    generation: &'a Generation,
    snapshot: SnapshotWithThreadMode<'a, DB>,
    pub state: StateRecord,
    /// Number of deleted keys and keys of leases that scans may still pass over.
    passes: Cell<u64>,
}

pub(crate) type RawIterator<'a> = DBRawIteratorWithThreadMode<'a, DB>;

impl Generation {
    /// A consistent view of the state as it is now.
    pub fn view(&self) -> io::Result<View<'_>> {
        View::new(self)
    }
}

impl<'a> View<'a> {
    pub fn new(generation: &'a Generation) -> io::Result<Self> {
        let snapshot = generation.db().snapshot();
        let raw = snapshot.get_pinned_cf(generation.family(META)?, STATE_KEY).map_err(io::Error::other)?;
        let state = read_state(raw.as_deref())?;
        drop(raw);
        Ok(Self { generation, snapshot, state, passes: Cell::new(u64::MAX) })
    }

    /// Limits scans to passing over `keys` deleted keys and keys of leases, which visitors never see. Beyond it they
    /// end with [`io::ErrorKind::Interrupted`].
    pub fn passing_few(self, keys: u64) -> Self {
        self.passes.set(keys);
        self
    }

    /// Whether a scan may have ended for that reason.
    pub fn has_passed_all(&self) -> bool {
        self.passes.get() == 0
    }

    fn pass(&self) -> io::Result<()> {
        let left = self.passes.get().checked_sub(1).ok_or(io::ErrorKind::Interrupted)?;
        self.passes.set(left);
        Ok(())
    }

    pub fn meta(&self, name: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.snapshot.get_cf(self.generation.family(META)?, name).map_err(io::Error::other)
    }

    /// The newest version of `key` at revision `at`, which may be a tombstone.
    pub fn version_at(&self, key: &[u8], at: i64) -> io::Result<Option<Version>> {
        Lookup::new(self).version_at(key, at)
    }

    /// The version written exactly at `modified`.
    pub fn version(&self, key: &[u8], modified: i64) -> io::Result<Option<Version>> {
        let raw = self
            .snapshot
            .get_pinned_cf(self.generation.family(KV)?, key::version(key, modified))
            .map_err(io::Error::other)?;
        raw.map(|raw| Version::decode(modified, &raw)).transpose()
    }

    /// The revisions from `from` on in which a key of `interval` changed; `None` if finding them takes more than `rows`
    /// rows.
    pub fn revisions_since(&self, interval: &Interval, from: i64, rows: usize) -> io::Result<Option<BTreeSet<i64>>> {
        let mut found = BTreeSet::new();
        let Some(start) = interval.start() else { return Ok(Some(found)) };
        let newest = key::version(start, i64::MAX);
        let mut iterator = match interval {
            Interval::Key(_) => self.versions_of_key(&newest, upper_of_prefix(key::prefix_of(&newest)))?,
            Interval::Range(_, end) => self.versions(&newest, Some(key::prefix(end)))?,
            Interval::From(_) | Interval::Empty => self.versions(&newest, None)?,
        };
        iterator.seek(&newest);
        let mut key = Vec::new();
        for _ in 0..rows {
            let Some(raw) = iterator.key() else {
                return iterator.status().map(|()| Some(found)).map_err(io::Error::other);
            };
            let modified = key::parse_version(raw, &mut key).ok_or_else(|| corrupt("version key"))?;
            if modified >= from {
                found.insert(modified);
                iterator.next();
            } else if matches!(interval, Interval::Key(_)) {
                return Ok(Some(found));
            } else {
                let prefix = key::prefix_of(raw).to_vec();
                skip_key(&mut iterator, &prefix);
            }
        }
        Ok(None)
    }

    /// An unpositioned iterator over `kv` from `lower` to below `upper`.
    fn versions(&self, lower: &[u8], upper: Option<Vec<u8>>) -> io::Result<RawIterator<'_>> {
        let mut options = ReadOptions::default();
        options.set_total_order_seek(true);
        self.iterator(options, lower, upper)
    }

    /// An iterator over `kv` from row `from` on, or from the next one. It leaves the block cache to others.
    pub fn every_version(&self, from: &[u8]) -> io::Result<RawIterator<'_>> {
        let mut options = ReadOptions::default();
        options.set_total_order_seek(true);
        options.fill_cache(false);
        let mut iterator = self.snapshot.raw_iterator_cf_opt(self.generation.family(KV)?, options);
        iterator.seek(from);
        Ok(iterator)
    }

    /// An iterator over the versions of the one key that it seeks. Files without the key are skipped unread.
    pub fn versions_of_key(&self, lower: &[u8], upper: Option<Vec<u8>>) -> io::Result<RawIterator<'_>> {
        let mut options = ReadOptions::default();
        options.set_prefix_same_as_start(true);
        self.iterator(options, lower, upper)
    }

    fn iterator(&self, mut options: ReadOptions, lower: &[u8], upper: Option<Vec<u8>>) -> io::Result<RawIterator<'_>> {
        options.set_iterate_lower_bound(lower);
        if let Some(upper) = upper {
            options.set_iterate_upper_bound(upper);
        }
        Ok(self.snapshot.raw_iterator_cf_opt(self.generation.family(KV)?, options))
    }

    /// An iterator over `rev` from the first change of revision `main` or later.
    pub fn changes(&self, main: i64) -> io::Result<RawIterator<'_>> {
        let mut iterator = self.snapshot.raw_iterator_cf(self.generation.family(REV)?);
        iterator.seek(key::revision(main, 0));
        Ok(iterator)
    }

    /// Names and URLs that members published.
    pub fn members(&self) -> io::Result<Vec<MemberAttributes>> {
        self.meta_rows(MEMBER_PREFIX)?.iter().map(|(_, value)| decode_checked(value, "member record")).collect()
    }

    /// Learners that are promoted once they have caught up.
    pub fn expected_voters(&self) -> io::Result<BTreeSet<u64>> {
        let id = |key: &[u8]| key.strip_prefix(EXPECTED_PREFIX)?.try_into().ok().map(u64::from_be_bytes);
        let rows = self.meta_rows(EXPECTED_PREFIX)?;
        rows.iter().map(|(key, _)| id(key).ok_or_else(|| corrupt("voter record"))).collect()
    }

    /// Rows of the meta family whose keys begin with `prefix`.
    pub fn meta_rows(&self, prefix: &[u8]) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut iterator = self.with_prefix(META, prefix, ReadOptions::default())?;
        let mut rows = Vec::new();
        while let Some((raw, value)) = iterator.item() {
            rows.push((raw.to_vec(), value.to_vec()));
            iterator.next();
        }
        iterator.status().map_err(io::Error::other)?;
        Ok(rows)
    }

    /// All leases, ordered by the bytes of their ids.
    pub fn leases(&self) -> io::Result<Vec<(i64, LeaseRecord)>> {
        let mut iterator = self.with_prefix(LEASE, &[LEASE_RECORD], ReadOptions::default())?;
        let mut found = Vec::new();
        while let Some((raw, value)) = iterator.item() {
            let Some(id) = parse_lease(raw) else { break };
            found.push((id, decode_checked(value, "lease record")?));
            iterator.next();
        }
        iterator.status().map_err(io::Error::other)?;
        Ok(found)
    }

    /// Visits each key of `span` in its version at revision `at`, which may be a tombstone. Returns the number of dead
    /// rows that it passed over: deleted keys, and removed versions that RocksDB has not dropped yet.
    pub fn walk(&self, span: &Span, at: i64, visit: &mut VisitAll<'_>) -> io::Result<u64> {
        let lower = key::prefix(&span.from);
        let mut options = self.passing_options();
        options.set_total_order_seek(true);
        let mut iterator = self.iterator(options, &lower, span.to.as_deref().map(key::prefix))?;

        let removed = TombstoneCounter::start();
        let mut deleted = 0;
        let mut key = Vec::new();
        let mut prefix = Vec::new();
        iterator.seek(&lower);
        while let Some((raw, value)) = iterator.item() {
            let modified = key::parse_version(raw, &mut key).ok_or_else(|| corrupt("version key"))?;
            prefix.clear();
            prefix.extend_from_slice(key::prefix_of(raw));
            if modified > at {
                self.pass()?;
                skip_to(&mut iterator, &prefix, at);
                continue;
            }

            let row = Row::parse(&key, modified, value)?;
            if !row.live {
                self.pass()?;
                deleted += 1;
            }
            if visit(row, deleted + removed.count()).is_break() {
                break;
            }
            skip_key(&mut iterator, &prefix);
        }
        self.check_status(&iterator)?;
        Ok(deleted + removed.count())
    }

    /// Options that apply the limit of [`Self::passing_few`] to RocksDB's own tombstones.
    fn passing_options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        // RocksDB takes 0 for no limit.
        options.set_max_skippable_internal_keys(self.passes.get().max(1));
        options
    }

    fn check_status(&self, iterator: &RawIterator<'_>) -> io::Result<()> {
        match iterator.status() {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == ErrorKind::Incomplete => {
                self.passes.set(0);
                Err(io::ErrorKind::Interrupted.into())
            }
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// An iterator over the rows of `family` whose keys begin with `prefix`.
    fn with_prefix(
        &self,
        family: &'static str,
        prefix: &[u8],
        mut options: ReadOptions,
    ) -> io::Result<RawIterator<'_>> {
        options.set_iterate_range(PrefixRange(prefix));
        let mut iterator = self.snapshot.raw_iterator_cf_opt(self.generation.family(family)?, options);
        iterator.seek(prefix);
        Ok(iterator)
    }
}

impl Source for View<'_> {
    fn revision(&self) -> i64 {
        self.state.revision
    }

    fn compacted(&self) -> i64 {
        self.state.compact_revision
    }

    fn lease_stamp(&self) -> u64 {
        self.state.lease_stamp
    }

    fn key_count(&self) -> i64 {
        self.state.keys
    }

    fn alarms(&self) -> &[Alarm] {
        &self.state.alarms
    }

    fn newest(&self, key: &[u8]) -> io::Result<Option<Version>> {
        self.version_at(key, i64::MAX)
    }

    fn scan(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        if let Interval::Key(key) = interval
            && let Some(version) = self.version_at(key, at)?
            && version.live.is_some()
        {
            let _ = visit(Row::of(key, &version));
        }
        let Some(span) = Span::of(interval) else { return Ok(()) };
        self.walk(&span, at, &mut |row, _| if row.live { visit(row) } else { ControlFlow::Continue(()) })?;
        Ok(())
    }

    fn lease(&self, id: i64) -> io::Result<Option<LeaseRecord>> {
        let raw =
            self.snapshot.get_pinned_cf(self.generation.family(LEASE)?, lease_key(id)).map_err(io::Error::other)?;
        raw.map(|raw| decode_checked(&raw, "lease record")).transpose()
    }

    fn lease_keys(&self, id: i64) -> io::Result<Vec<Bytes>> {
        let prefix = attachment_key(id, &[]);
        let mut iterator = self.with_prefix(LEASE, &prefix, self.passing_options())?;

        let mut keys = Vec::new();
        while let Some(key) = iterator.key().and_then(|raw| raw.strip_prefix(prefix.as_slice())) {
            self.pass()?;
            keys.push(Bytes::copy_from_slice(key));
            iterator.next();
        }
        self.check_status(&iterator)?;
        Ok(keys)
    }
}

/// Moves to the newest version of the same key at revision `at`, or to the next key.
fn skip_to(iterator: &mut RawIterator<'_>, prefix: &[u8], at: i64) {
    let mut target = prefix.to_vec();
    key::push_revision(&mut target, at);
    if !step_until(iterator, |raw| raw >= target.as_slice()) {
        iterator.seek(target);
    }
}

/// Moves to the next key.
fn skip_key(iterator: &mut RawIterator<'_>, prefix: &[u8]) {
    // No key is a prefix of another, so a row without the prefix belongs to the next key.
    if !step_until(iterator, |raw| !raw.starts_with(prefix))
        && let Some(target) = upper_of_prefix(prefix)
    {
        iterator.seek(target);
    }
}

/// Takes a few steps. Returns whether they reached a `wanted` row or the end.
fn step_until(iterator: &mut RawIterator<'_>, wanted: impl Fn(&[u8]) -> bool) -> bool {
    for _ in 0..STEPS_BEFORE_SEEK {
        iterator.next();
        if iterator.key().is_none_or(&wanted) {
            return true;
        }
    }
    false
}

/// The first key after all with this version prefix: the terminator 00 01 becomes 00 02.
fn upper_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut upper = prefix.to_vec();
    *upper.last_mut()? += 1;
    Some(upper)
}

const LEASE_RECORD: u8 = b'L';
const ATTACHMENT: u8 = b'K';

pub(crate) fn lease_key(id: i64) -> [u8; 9] {
    let mut out = [LEASE_RECORD; 9];
    out[1..].copy_from_slice(&id.to_be_bytes());
    out
}

fn parse_lease(raw: &[u8]) -> Option<i64> {
    let (&LEASE_RECORD, id) = raw.split_first()? else { return None };
    Some(i64::from_be_bytes(id.try_into().ok()?))
}

/// Decodes the lease and the key of an attachment.
pub(crate) fn parse_attachment(raw: &[u8]) -> Option<(i64, &[u8])> {
    let (&ATTACHMENT, rest) = raw.split_first()? else { return None };
    let (id, key) = rest.split_first_chunk::<8>()?;
    Some((i64::from_be_bytes(*id), key))
}

pub(crate) fn attachment_key(id: i64, key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(9 + key.len());
    out.push(ATTACHMENT);
    out.extend_from_slice(&id.to_be_bytes());
    out.extend_from_slice(key);
    out
}
