//! The write buffer of one entry: the stored state with the changes planned so far on top. Each command of an entry
//! sees the writes of those before it, although nothing is written until the whole entry is planned.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use pintle_proto::mvccpb::KeyValue;
use pintle_proto::store_v1::{Alarm, Comparison, ImportRecord, LeaseRecord, MemberAttributes};

use crate::auth::{AuthState, Rows};
use crate::limits;
use crate::mvcc::key::Interval;
use crate::mvcc::record::{Live, Row, Version};
use crate::mvcc::view::{Source, Visit};
use crate::quota::{self, Quotas, Size};

/// A change of one key.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub key: Bytes,
    pub version: Version,
    /// The previous value (`prev_kv`); `None` if the key did not exist.
    pub previous: Option<KeyValue>,
    /// The length of the previous value if a large deletion has left it out of `previous`; otherwise 0.
    pub omitted_bytes: usize,
}

impl Change {
    /// The size of the key and its value before the change.
    pub fn size_before(&self) -> Size {
        let Some(previous) = &self.previous else { return Size::default() };
        Size::of_length(previous.key.len() + previous.value.len() + self.omitted_bytes)
    }
}

/// The bytes of deleted values that a plan may still keep for watchers. A deleted range can be larger than the memory.
#[derive(Clone, Copy)]
struct ValueBudget(usize);

impl ValueBudget {
    /// Accounts for a deleted value. Returns false if it must be left out.
    fn admits(&mut self, value: &[u8]) -> bool {
        let Some(left) = self.0.checked_sub(value.len()) else { return false };
        self.0 = left;
        true
    }
}

/// All effects of an entry, or of a batch of entries, ready to be written at once.
pub(crate) struct Plan {
    pub revision: i64,
    pub compacted: i64,
    pub lease_stamp: u64,
    /// Number of live keys.
    pub keys: i64,
    /// Ordered by revision, then sub-revision.
    pub changes: Vec<Change>,
    /// Leases that changed; `None` removes one.
    pub leases: BTreeMap<i64, Option<LeaseRecord>>,
    /// Leases whose window for unlogged renewals this entry opens.
    pub windows: BTreeSet<i64>,
    /// Keys that were attached to a lease (`true`) or detached from it.
    pub attached: BTreeMap<(i64, Bytes), bool>,
    /// All raised alarms, not only new ones.
    pub alarms: Vec<Alarm>,
    /// Names and URLs that members published.
    pub published: Vec<MemberAttributes>,
    /// Learners that this entry marks for promotion once they have caught up.
    pub expected: BTreeSet<u64>,
    /// Users and roles after the entry, and their changed rows.
    pub auth: Arc<AuthState>,
    pub auth_rows: Rows,
    /// Changed quotas, with their usage.
    pub quotas: quota::Changes,
    /// The comparison that all members make at this entry.
    pub comparison: Option<Comparison>,
    /// Signatures of the tokens that were issued.
    pub logins: Vec<Bytes>,
    pub import: ImportRecord,
    pub import_changed: bool,
    /// Whether all earlier keys and leases are discarded.
    pub is_cleared: bool,
    /// One reply per command.
    pub replies: Vec<Bytes>,
}

pub(crate) struct Overlay<'a> {
    base: &'a dyn Source,
    revision: i64,
    compacted: i64,
    lease_stamp: u64,
    key_count: i64,
    /// Sub-revision of the next change; `None` until the command writes.
    sub: Option<i64>,
    /// Planned versions of each key, oldest first.
    keys: BTreeMap<Bytes, Vec<Version>>,
    changes: Vec<Change>,
    leases: BTreeMap<i64, Option<LeaseRecord>>,
    attached: BTreeMap<(i64, Bytes), bool>,
    alarms: Vec<Alarm>,
    published: Vec<MemberAttributes>,
    expected: BTreeSet<u64>,
    auth: Arc<AuthState>,
    auth_rows: Rows,
    quotas: quota::Planned,
    comparison: Option<Comparison>,
    logins: Vec<Bytes>,
    windows: BTreeSet<i64>,
    pub import: ImportRecord,
    stored_import: ImportRecord,
    /// Bytes that ranges have added to the replies of the current entry.
    pub range_bytes: usize,
    deleted_values: ValueBudget,
    is_cleared: bool,
}

impl<'a> Overlay<'a> {
    pub fn new(base: &'a dyn Source, auth: Arc<AuthState>, quotas: Arc<Quotas>, import: ImportRecord) -> Self {
        Self {
            base,
            revision: base.revision(),
            compacted: base.compacted(),
            lease_stamp: base.lease_stamp(),
            key_count: base.key_count(),
            sub: None,
            keys: BTreeMap::new(),
            changes: Vec::new(),
            leases: BTreeMap::new(),
            attached: BTreeMap::new(),
            alarms: base.alarms().to_vec(),
            published: Vec::new(),
            expected: BTreeSet::new(),
            auth,
            auth_rows: Rows::new(),
            quotas: quota::Planned::new(quotas),
            comparison: None,
            logins: Vec::new(),
            windows: BTreeSet::new(),
            import,
            stored_import: import,
            range_bytes: 0,
            deleted_values: ValueBudget(limits::DELETED_VALUE_BYTES),
            is_cleared: false,
        }
    }

    /// Begins the next command. As in etcd, its first write opens a new revision and its further writes get
    /// sub-revisions of that one; a command that writes nothing leaves the revision unchanged.
    pub fn begin(&mut self) {
        self.sub = None;
    }

    pub fn put(&mut self, key: Bytes, value: Bytes, lease: i64, previous: Option<KeyValue>) {
        let (modified, sub) = self.next_change();
        // A delete ends a key's generation: a put without a previous value restarts `create_revision` and `version`.
        let created = previous.as_ref().map_or(modified, |kv| kv.create_revision);
        let version = previous.as_ref().map_or(0, |kv| kv.version) + 1;
        let before = previous.as_ref().map_or(0, |kv| kv.lease);
        self.attach(&key, before, lease);
        let gone = previous.as_ref().map_or(Size::default(), |kv| Size::of(&kv.key, &kv.value));
        self.quotas.count(&key, Size::of(&key, &value) - gone);
        let live = Some(Live { created, version, lease, value });
        self.record(Change { key, version: Version { modified, sub, live }, previous, omitted_bytes: 0 });
    }

    pub fn delete(&mut self, mut previous: KeyValue) {
        let mut omitted_bytes = 0;
        if !self.deleted_values.admits(&previous.value) {
            omitted_bytes = std::mem::take(&mut previous.value).len();
        }
        self.record_deletion(previous, omitted_bytes);
    }

    /// Deletes the live keys of `interval`, and returns their number.
    pub fn delete_range(&mut self, interval: &Interval) -> io::Result<usize> {
        let mut budget = self.deleted_values;
        let mut found = Vec::new();
        self.scan(interval, i64::MAX, &mut |row| {
            if budget.admits(row.value) {
                found.push((row.to_kv(), 0));
            } else {
                found.push((Row { value: &[], ..row }.to_kv(), row.value.len()));
            }
            ControlFlow::Continue(())
        })?;
        self.deleted_values = budget;

        let deleted = found.len();
        self.changes.reserve(deleted);
        for (previous, omitted_bytes) in found {
            self.record_deletion(previous, omitted_bytes);
        }
        Ok(deleted)
    }

    fn record_deletion(&mut self, previous: KeyValue, omitted_bytes: usize) {
        let (modified, sub) = self.next_change();
        let key = previous.key.clone();
        self.attach(&key, previous.lease, 0);

        let version = Version { modified, sub, live: None };
        let change = Change { key, version, previous: Some(previous), omitted_bytes };
        self.quotas.count(&change.key, Size::default() - change.size_before());
        self.record(change);
    }

    /// Adds a change of an import, at the source's revision.
    pub fn insert(&mut self, key: Bytes, version: Version) -> io::Result<()> {
        let previous = self.newest(&key)?.and_then(|old| old.to_kv(key.clone()));
        let leases = (previous.as_ref().map_or(0, |kv| kv.lease), version.live.as_ref().map_or(0, |live| live.lease));
        self.attach(&key, leases.0, leases.1);
        self.revision = self.revision.max(version.modified);
        self.record(Change { key, version, previous, omitted_bytes: 0 });
        Ok(())
    }

    /// Discards all keys and leases. Nothing may read them afterwards, because the base still has them.
    pub fn clear(&mut self, revision: i64, compacted: i64) {
        (self.revision, self.compacted, self.key_count, self.is_cleared) = (revision, compacted, 0, true);
        self.keys.clear();
        self.changes.clear();
        self.leases.clear();
        self.attached.clear();
    }

    /// The number of planned changes of keys.
    pub fn changes(&self) -> usize {
        self.changes.len()
    }

    pub fn is_cleared(&self) -> bool {
        self.is_cleared
    }

    /// Whether there has never been a key or a lease, and there are no users, roles or quotas.
    pub fn is_unused(&self) -> bool {
        let has_auth = !self.auth.users().is_empty() || !self.auth.roles().is_empty();
        self.revision == 1 && self.lease_stamp == 0 && !has_auth && self.quotas.is_empty()
    }

    pub fn open_window(&mut self, lease: i64) {
        self.windows.insert(lease);
    }

    pub fn compact(&mut self, revision: i64) {
        debug_assert!(self.compacted < revision && revision <= self.revision, "the caller rejects other revisions");
        self.compacted = revision;
    }

    /// Writes a lease that was granted or renewed.
    pub fn set_lease(&mut self, id: i64, ttl_seconds: i64) {
        self.lease_stamp += 1;
        self.leases.insert(id, Some(LeaseRecord { ttl_seconds, stamp: self.lease_stamp }));
    }

    pub fn remove_lease(&mut self, id: i64) {
        self.leases.insert(id, None);
    }

    pub fn change_alarms(&mut self, change: impl FnOnce(&mut Vec<Alarm>)) {
        change(&mut self.alarms);
    }

    pub fn publish(&mut self, attributes: MemberAttributes) {
        self.published.push(attributes);
    }

    pub fn expect_voter(&mut self, id: u64) {
        self.expected.insert(id);
    }

    pub fn compare(&mut self, with: Comparison) {
        self.comparison = Some(with);
    }

    pub fn log_in(&mut self, signature: Bytes) {
        self.logins.push(signature);
    }

    pub fn auth(&self) -> &Arc<AuthState> {
        &self.auth
    }

    pub fn change_auth(&mut self, state: AuthState, rows: Rows) {
        self.auth = Arc::new(state);
        self.auth_rows.extend(rows);
    }

    pub fn quotas(&self) -> &quota::Planned {
        &self.quotas
    }

    pub fn change_quotas<T>(&mut self, change: impl FnOnce(&mut quota::Planned, i64) -> T) -> T {
        change(&mut self.quotas, self.revision)
    }

    /// Live keys of `interval`, in key order.
    pub fn live_keys(&self, interval: &Interval) -> io::Result<Vec<KeyValue>> {
        let mut found = Vec::new();
        self.scan(interval, i64::MAX, &mut |row| {
            found.push(row.to_kv());
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    pub fn into_plan(self, replies: Vec<Bytes>) -> Plan {
        debug_assert!(
            self.changes.last().map_or(self.base.revision(), |last| last.version.modified) == self.revision
                || self.import != ImportRecord::default(),
            "the revision advances only with a change, or with the load of an import"
        );
        Plan {
            revision: self.revision,
            compacted: self.compacted,
            lease_stamp: self.lease_stamp,
            keys: self.key_count,
            changes: self.changes,
            leases: self.leases,
            attached: self.attached,
            alarms: self.alarms,
            published: self.published,
            expected: self.expected,
            auth: self.auth,
            auth_rows: self.auth_rows,
            quotas: self.quotas.into_changes(),
            comparison: self.comparison,
            logins: self.logins,
            windows: self.windows,
            import: self.import,
            import_changed: self.import != self.stored_import,
            is_cleared: self.is_cleared,
            replies,
        }
    }

    fn next_change(&mut self) -> (i64, i64) {
        let sub = match self.sub {
            Some(sub) => sub + 1,
            None => {
                self.revision += 1;
                0
            }
        };
        self.sub = Some(sub);
        (self.revision, sub)
    }

    fn attach(&mut self, key: &Bytes, before: i64, after: i64) {
        if before != 0 && before != after {
            self.attached.insert((before, key.clone()), false);
        }
        if after != 0 && before != after {
            self.attached.insert((after, key.clone()), true);
        }
    }

    /// Adds a change. [`crate::check`] lets a key change only once per revision; if it does so twice all the same, the
    /// last change counts, in the position of the first.
    fn record(&mut self, mut change: Change) {
        self.key_count += i64::from(change.version.live.is_some()) - i64::from(change.previous.is_some());
        let versions = self.keys.entry(change.key.clone()).or_default();
        if let Some(last) = versions.last_mut().filter(|last| last.modified == change.version.modified) {
            change.version.sub = last.sub;
            *last = change.version.clone();
            if let Some(first) = self
                .changes
                .iter_mut()
                .rev()
                .find(|c| c.key == change.key && c.version.modified == change.version.modified)
            {
                first.version = change.version;
            }
            return;
        }
        versions.push(change.version.clone());
        self.changes.push(change);
    }
}

impl Source for Overlay<'_> {
    fn revision(&self) -> i64 {
        self.revision
    }

    fn compacted(&self) -> i64 {
        self.compacted
    }

    fn lease_stamp(&self) -> u64 {
        self.lease_stamp
    }

    fn key_count(&self) -> i64 {
        self.key_count
    }

    fn alarms(&self) -> &[Alarm] {
        &self.alarms
    }

    fn newest(&self, key: &[u8]) -> io::Result<Option<Version>> {
        match self.keys.get(key).and_then(|versions| versions.last()) {
            Some(version) => Ok(Some(version.clone())),
            None => self.base.newest(key),
        }
    }

    fn scan(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        self.scan_over(|base, visit| base.scan(interval, at, visit), interval, at, visit)
    }

    fn scan_keys(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        self.scan_over(|base, visit| base.scan_keys(interval, at, visit), interval, at, visit)
    }

    fn lease(&self, id: i64) -> io::Result<Option<LeaseRecord>> {
        match self.leases.get(&id) {
            Some(lease) => Ok(*lease),
            None => self.base.lease(id),
        }
    }

    fn lease_keys(&self, id: i64) -> io::Result<Vec<Bytes>> {
        let mut keys: BTreeMap<Bytes, bool> = self.base.lease_keys(id)?.into_iter().map(|key| (key, true)).collect();
        for ((_, key), attached) in self.attached.range((id, Bytes::new())..).take_while(|((lease, _), _)| *lease == id)
        {
            keys.insert(key.clone(), *attached);
        }
        Ok(keys.into_iter().filter(|(_, attached)| *attached).map(|(key, _)| key).collect())
    }
}

impl Overlay<'_> {
    /// Visits the keys that `scan_base` finds in `interval`, with the planned changes.
    fn scan_over(
        &self,
        scan_base: impl FnOnce(&dyn Source, &mut Visit<'_>) -> io::Result<()>,
        interval: &Interval,
        at: i64,
        visit: &mut Visit<'_>,
    ) -> io::Result<()> {
        if *interval == Interval::Empty {
            return Ok(());
        }
        if let Interval::Key(key) = interval {
            return self.scan_key(key, at, visit);
        }
        // Merges two ordered lists: a planned version replaces the stored one of its key if it is not after `at`.
        let mut planned = self
            .keys
            .range::<[u8], _>(interval.bounds())
            .filter_map(|(key, versions)| Some((key, versions.iter().rev().find(|version| version.modified <= at)?)))
            .peekable();
        let mut stopped = false;
        scan_base(self.base, &mut |row| {
            while let Some((key, version)) = planned.next_if(|(key, _)| key.as_ref() <= row.key) {
                if version.live.is_some() && visit(Row::of(key, version)).is_break() {
                    stopped = true;
                    return ControlFlow::Break(());
                }
                if key.as_ref() == row.key {
                    return ControlFlow::Continue(());
                }
            }
            let flow = visit(row);
            stopped = flow.is_break();
            flow
        })?;
        if !stopped {
            for (key, version) in planned {
                if version.live.is_some() && visit(Row::of(key, version)).is_break() {
                    break;
                }
            }
        }
        Ok(())
    }

    fn scan_key(&self, key: &Bytes, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        let planned = self.keys.get(key).and_then(|versions| versions.iter().rev().find(|v| v.modified <= at));
        match planned {
            Some(version) if version.live.is_some() => {
                let _ = visit(Row::of(key, version));
                Ok(())
            }
            Some(_) => Ok(()),
            None => self.base.scan(&Interval::Key(key.clone()), at, visit),
        }
    }
}
