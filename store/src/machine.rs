//! The replicated state machine that Raft drives, etcd's apply loop: turns a log entry, or several, into a plan, and
//! writes the plan in one batch (I5).
//!
//! Runs on Raft's apply thread. An error here is fatal: the state would no longer be a function of the log (I4). Every
//! apply proceeds in this order: write, head index, lease deadlines, published revision, watches. So no client observes
//! anything that is not written yet (I8).

use std::cell::RefCell;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use pintle_proto::store_v1::import_record::Phase;
use pintle_proto::store_v1::{Alarm, Fingerprint, ImportRecord, LeaseRecord, StateRecord};
use pintle_raft::repair::Verifier;
use pintle_raft::{Applied, Committed, Flusher, LogId, Payload, StateMachine, Watched};
use rocksdb::WriteBatch;

use crate::apply::{self, Plan};
use crate::corruption;
use crate::engine::{
    EXPECTED_PREFIX, Generation, IMPORT_KEY, KV, LEASE, LOADING_KEY, MEMBER_PREFIX, MEMBERSHIP_KEY, META, REV,
    SCRUBBED_KEY, STATE_KEY, verify_checkpoint,
};
use crate::key_index::{self, Detail};
use crate::metrics::Applying;
use crate::mvcc::head::Heads;
use crate::mvcc::key::{self, Interval};
use crate::mvcc::lookup::Lookup;
use crate::mvcc::record::{Row, Version, encode_change, encode_checked};
use crate::mvcc::view::{Source, View, Visit, attachment_key, lease_key};
use crate::shared::Shared;
use crate::watch::Revision;
use crate::{metrics, planted, quota};

/// The state machine for Raft. Each [`crate::Store`] has exactly one.
pub struct StoreMachine {
    shared: Arc<Shared>,
    applying: Applying,
    /// Running hash over all changes ([`crate::corruption`]); `None` if it is unknown.
    fingerprint: Option<Fingerprint>,
}

/// The stored state with the head index and the key index in front of it.
struct Base<'a> {
    view: &'a View<'a>,
    /// For keys that the head index lacks.
    lookup: RefCell<Lookup<'a>>,
    heads: &'a Heads,
    keys: key_index::Session,
}

impl StoreMachine {
    /// Continues from the stored `state`.
    pub(crate) fn new(shared: Arc<Shared>, state: &StateRecord) -> Self {
        let applying = shared.metrics.applying();
        Self { shared, applying, fingerprint: corruption::of(state) }
    }

    /// Applies the commands of one entry and returns one reply per command.
    pub(crate) fn apply_commands(&mut self, at: LogId, commands: &[Bytes]) -> io::Result<Vec<Bytes>> {
        Ok(self.apply_entries(at, &[commands], None)?.concat())
    }

    /// Records an entry that changes no data, with the membership if it carries one.
    pub(crate) fn apply_other(&mut self, at: LogId, membership: Option<&Bytes>) -> io::Result<()> {
        self.apply_entries(at, &[&[]], membership).map(drop)
    }

    /// Applies the first of `entries`, which is at `first`, and those after it that can share its write. Returns the
    /// replies of each that it has applied.
    fn apply_entries(
        &mut self,
        first: LogId,
        entries: &[&[Bytes]],
        membership: Option<&Bytes>,
    ) -> io::Result<Vec<Vec<Bytes>>> {
        let generation = self.shared.engine.current();
        let (plan, count) = self.plan(&generation, first.term, entries)?;
        let last = LogId { index: first.index + count as u64 - 1, ..first };
        let mut replies = self.commit(&generation, plan, last, membership)?.into_iter();
        Ok(entries[..count].iter().map(|commands| replies.by_ref().take(commands.len()).collect()).collect())
    }

    /// Writes and publishes the plan of the entries up to `at`, and returns its replies.
    fn commit(
        &mut self,
        generation: &Generation,
        plan: Plan,
        at: LogId,
        membership: Option<&Bytes>,
    ) -> io::Result<Vec<Bytes>> {
        let import = **self.shared.import.load();
        let comparison = plan.comparison.as_ref();
        let fingerprint = corruption::advance(self.fingerprint, &plan.changes, comparison, (at.index, plan.revision));
        let batch = |generation: &Generation| batch(generation, &plan, at, fingerprint, membership);
        // One entry can hold a whole load.
        let is_load = match import.phase() {
            Phase::None => plan.import_changed,
            Phase::Loading => true,
            Phase::Following | Phase::Finished => plan.is_cleared,
        };
        if is_load {
            self.write_load(generation, &plan, batch)?;
        } else {
            self.shared.watches.hub.assert_next(&plan.changes);
            let (batch, began) = (batch(generation)?, metrics::begin());
            self.shared.census.record(&plan.changes);
            self.shared.cache.record(&plan.changes);
            self.shared.key_index.record(&plan.changes);
            self.shared.writes(plan.revision);
            generation.write(batch)?;
            if !plan.replies.is_empty() {
                self.shared.metrics.wrote(began);
            }
        }
        self.shared.tokens.issued(&plan.logins);
        if let Some(with) = comparison {
            self.shared.corruption.compared(with, self.fingerprint, fingerprint);
        }
        self.fingerprint = fingerprint;
        if is_load {
            if plan.import.phase() != Phase::Loading {
                self.shared.reload()?;
            }
            return Ok(plan.replies);
        }
        let import = plan.import_changed.then_some(plan.import);
        let replies = self.publish(plan);
        import.map_or(Ok(()), |import| self.publish_import(import))?;
        Ok(replies)
    }

    /// Writes an entry while an import loads a snapshot. Its changes lie below the revision, so watchers and caches get
    /// none of them; they see a replaced state when the load ends.
    fn write_load(
        &self,
        generation: &Generation,
        plan: &Plan,
        batch: impl Fn(&Generation) -> io::Result<WriteBatch>,
    ) -> io::Result<()> {
        if plan.import.phase() == Phase::Loading {
            // First, because it stops reads.
            self.shared.import.store(Arc::new(plan.import));
        }
        self.close_caches();
        if plan.is_cleared {
            self.shared.engine.recreate(|empty| {
                let (mut kept, meta) = (WriteBatch::default(), empty.family(META)?);
                let rows = generation.view()?.meta_rows(&[])?;
                rows.iter().filter(|(key, _)| key != SCRUBBED_KEY).for_each(|(key, row)| kept.put_cf(meta, key, row));
                empty.write(kept)?;
                empty.write(batch(empty)?)
            })?;
            self.shared.heads.clear();
        } else {
            generation.write(batch(generation)?)?;
        }
        plan.changes.iter().for_each(|change| self.shared.heads.set(&change.key, &change.version));
        self.shared.applied_metadata(plan);
        Ok(())
    }

    fn publish_import(&self, import: ImportRecord) -> io::Result<()> {
        if import.phase() == Phase::Finished {
            // The holders have renewed their leases at the source, so each gets its full TTL.
            self.shared.leases.load(self.shared.engine.current().view()?.leases()?);
        }
        self.shared.import.store(Arc::new(import));
        Ok(())
    }

    /// Stops everything that follows the changes, until [`Shared::reload`].
    fn close_caches(&self) {
        self.shared.census.reset(i64::MAX); // counts begun on the old state must not continue on the new one
        self.shared.cache.close();
        self.shared.key_index.close();
        self.shared.writes(i64::MAX);
    }

    fn plan(&mut self, generation: &Generation, term: u64, entries: &[&[Bytes]]) -> io::Result<(Plan, usize)> {
        let keys = self.shared.key_index.begin();
        let view = generation.view()?;
        let base = Base { view: &view, lookup: RefCell::new(Lookup::new(&view)), heads: &self.shared.heads, keys };
        self.applying.begin();
        let plan =
            apply::apply(&base, self.shared.policies(), term, entries.iter().copied(), &mut |name, succeeded| {
                self.applying.done(name, succeeded);
            });
        self.applying.flush();
        plan
    }

    fn publish(&mut self, mut plan: Plan) -> Vec<Bytes> {
        let counters = &self.shared.metrics.counters;
        let (mut puts, mut put_bytes) = (0, 0);
        for change in &plan.changes {
            if let Some(live) = &change.version.live {
                puts += 1;
                put_bytes += change.key.len() + live.value.len();
            }
            self.shared.heads.set(&change.key, &change.version);
        }
        counters.puts.inc_by(puts);
        counters.put_bytes.add(i64::try_from(put_bytes).unwrap_or(i64::MAX));
        counters.deletes.inc_by(plan.changes.len() as u64 - puts);
        counters.leases_revoked.inc_by(plan.leases.values().filter(|record| record.is_none()).count() as u64);
        self.shared.top.wrote(&plan.changes);
        let revisions = Revision::group(std::mem::take(&mut plan.changes));
        self.shared.applied(&plan, revisions);
        plan.replies
    }
}

impl StateMachine for StoreMachine {
    fn applied(&self) -> io::Result<Applied> {
        let generation = self.shared.engine.current();
        let view = generation.view()?;
        let StateRecord { has_applied, applied_term: term, applied_index: index, .. } = view.state;
        let membership = view.meta(MEMBERSHIP_KEY)?.map(Bytes::from).unwrap_or_default();
        Ok(Applied { log_id: has_applied.then_some(LogId { term, index }), membership })
    }

    fn apply(&mut self, entry: Committed) -> io::Result<Vec<Bytes>> {
        let replies = match entry.payload {
            Payload::Commands(commands) => self.apply_commands(entry.log_id, &commands),
            Payload::Blank => self.apply_other(entry.log_id, None).map(|()| Vec::new()),
            Payload::Membership(membership) => self.apply_other(entry.log_id, Some(&membership)).map(|()| Vec::new()),
        };
        replies.inspect_err(|error| self.shared.engine.note_damage(error))
    }

    fn apply_batch(&mut self, entries: &[Committed]) -> io::Result<Vec<Vec<Bytes>>> {
        let Some(first) = entries.first() else { return Ok(Vec::new()) };
        let mut commands = Vec::new();
        for entry in entries {
            match &entry.payload {
                Payload::Commands(more) if entry.log_id.term == first.log_id.term => commands.push(more.as_slice()),
                _ => break,
            }
        }
        if commands.is_empty() {
            return Ok(vec![self.apply(first.clone())?]);
        }
        self.apply_entries(first.log_id, &commands, None).inspect_err(|error| self.shared.engine.note_damage(error))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.shared.engine.current().flush().inspect_err(|error| self.shared.engine.note_damage(error))
    }

    fn flusher(&self) -> Option<Flusher> {
        // Raft may keep the flusher for longer than the state is open.
        let shared = Arc::downgrade(&self.shared);
        Some(Arc::new(move || {
            if let Some(shared) = shared.upgrade()
                && let Err(error) = shared.engine.current().flush()
            {
                tracing::warn!(%error, "the state was not flushed ahead of a checkpoint");
            }
        }))
    }

    fn watched(&self) -> Option<Watched> {
        Some(Arc::new(self.shared.watches.hub.watched()))
    }

    fn verifier(&self) -> Option<Verifier> {
        Some(verify_checkpoint)
    }

    fn checkpoint(&mut self, dir: &Path) -> io::Result<()> {
        self.shared.engine.current().checkpoint(dir).inspect_err(|error| self.shared.engine.note_damage(error))
    }

    /// Replaces the whole state; watches go on from their positions in the new one.
    fn install(&mut self, dir: &Path) -> io::Result<()> {
        let installing = &self.shared.metrics.counters.installing;
        installing.set(1); // stays 1 after a failure, which ends the member
        self.close_caches();
        self.shared.engine.install(dir)?;
        planted::shorten(&self.shared.engine.current())?;
        self.shared.heads.clear();
        let state = self.shared.engine.current().state()?;
        self.shared.corruption.reset(&state);
        self.fingerprint = corruption::of(&state);
        self.shared.reload()?;
        installing.set(0);
        Ok(())
    }
}

/// All effects of an entry as one write batch, together with the applied index (etcd's consistent index). Because they
/// are atomic, replaying the log after a crash neither skips nor repeats an entry.
fn batch(
    generation: &Generation,
    plan: &Plan,
    at: LogId,
    fingerprint: Option<Fingerprint>,
    membership: Option<&Bytes>,
) -> io::Result<WriteBatch> {
    let (kv, rev, lease, meta) =
        (generation.family(KV)?, generation.family(REV)?, generation.family(LEASE)?, generation.family(META)?);
    let mut batch = WriteBatch::default();
    for change in &plan.changes {
        let version = &change.version;
        batch.put_cf(kv, key::version(&change.key, version.modified), version.encode());
        batch.put_cf(rev, key::revision(version.modified, version.sub), encode_change(&change.key, version));
    }
    for (id, record) in &plan.leases {
        match record {
            Some(record) => batch.put_cf(lease, lease_key(*id), encode_checked(record)),
            None => batch.delete_cf(lease, lease_key(*id)),
        }
    }
    for ((id, key), attached) in &plan.attached {
        match attached {
            true => batch.put_cf(lease, attachment_key(*id, key), []),
            false => batch.delete_cf(lease, attachment_key(*id, key)),
        }
    }
    let state = StateRecord {
        revision: plan.revision,
        compact_revision: plan.compacted,
        applied_term: at.term,
        applied_index: at.index,
        has_applied: true,
        lease_stamp: plan.lease_stamp,
        keys: plan.keys,
        alarms: plan.alarms.clone(),
        fingerprint,
    };
    batch.put_cf(meta, STATE_KEY, encode_checked(&state));
    if let Some(membership) = membership {
        batch.put_cf(meta, MEMBERSHIP_KEY, membership);
    }
    if plan.import_changed {
        batch.put_cf(meta, IMPORT_KEY, encode_checked(&plan.import));
        match plan.import.phase() {
            Phase::Loading => batch.put_cf(meta, LOADING_KEY, []),
            _ => batch.delete_cf(meta, LOADING_KEY),
        }
    }
    for id in &plan.expected {
        batch.put_cf(meta, [EXPECTED_PREFIX, &id.to_be_bytes()].concat(), []);
    }
    for (key, row) in &plan.auth_rows {
        match row {
            Some(row) => batch.put_cf(meta, key, row),
            None => batch.delete_cf(meta, key),
        }
    }
    for (key, row) in quota::rows(&plan.quotas) {
        match row {
            Some(row) => batch.put_cf(meta, key, row),
            None => batch.delete_cf(meta, key),
        }
    }
    for member in &plan.published {
        batch.put_cf(meta, [MEMBER_PREFIX, &member.id.to_be_bytes()].concat(), encode_checked(member));
    }
    Ok(batch)
}

impl Base<'_> {
    fn scan_for(&self, detail: Detail, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        // Most transactions compare and read single keys in their newest version.
        if let Interval::Key(key) = interval
            && at >= self.revision()
        {
            if let Some(version) = self.newest(key)?.filter(|version| version.live.is_some()) {
                let _ = visit(Row::of(key, &version));
            }
            return Ok(());
        }
        self.keys.scan(self.view, interval, at, detail, &|_| ControlFlow::Continue(()), visit)
    }
}

impl Source for Base<'_> {
    fn revision(&self) -> i64 {
        self.view.revision()
    }

    fn compacted(&self) -> i64 {
        self.view.compacted()
    }

    fn lease_stamp(&self) -> u64 {
        self.view.lease_stamp()
    }

    fn key_count(&self) -> i64 {
        self.view.key_count()
    }

    fn alarms(&self) -> &[Alarm] {
        self.view.alarms()
    }

    fn newest(&self, key: &[u8]) -> io::Result<Option<Version>> {
        if let Ok(version) = self.heads.get(key) {
            return Ok(Some(version));
        }
        let version = self.lookup.borrow_mut().version_at(key, i64::MAX)?;
        if let Some(version) = &version {
            self.heads.set(key, version);
        }
        Ok(version)
    }

    fn scan(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        self.scan_for(Detail::Values, interval, at, visit)
    }

    fn scan_keys(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        self.scan_for(Detail::Keys, interval, at, visit)
    }

    fn lease(&self, id: i64) -> io::Result<Option<LeaseRecord>> {
        self.view.lease(id)
    }

    fn lease_keys(&self, id: i64) -> io::Result<Vec<Bytes>> {
        self.view.lease_keys(id)
    }
}
