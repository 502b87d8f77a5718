//! Lease deadlines: the timekeeping half of etcd's lessor. The set of leases is replicated, the deadlines are not. Only
//! the leader decides that a lease has expired, by a proposal that is void if a renewal was logged meanwhile.
//!
//! Most renewals change only the leader's table. A logged renewal opens a *window* for that, and a new leader assumes
//! the latest renewal that the window allowed. docs/internals/adr/0047 has the argument.
//!
//! Always holds: on a member that leads, a lease's deadline is at least its TTL after the last acknowledged renewal was
//! sent. No election timeout enters into that.

mod clock;
pub(crate) mod hold;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::clock::Instant;
use pintle_proto::store_v1::{LeaseExpire, LeaseRecord};
use prost::Message;

use self::clock::LeaseClock;
use crate::limits;

#[derive(Default)]
pub(crate) struct LeaseTimes {
    table: Mutex<Table>,
}

/// All times in it, except those of [`Window`], are readings of `clock`.
#[derive(Default)]
struct Table {
    clock: LeaseClock,
    leases: BTreeMap<i64, LeaseTime>,
    /// Expiry queue: leases ordered by the time of their next check.
    due: BTreeSet<(Duration, i64)>,
    next_hold_warning: Duration,
    /// Leases that need a new window, with the term in which they were renewed.
    wanted_windows: BTreeMap<i64, u64>,
    /// Checkpoints of the previous process, by lease and stamp, until the state or the log yields that record.
    checkpoints: BTreeMap<(i64, u64), Duration>,
}

struct LeaseTime {
    record: LeaseRecord,
    deadline: Duration,
    /// When the leader next checks the lease: at its deadline, or when the expiry proposal is retried.
    due: Duration,
    /// Until when some leader may renew the lease without logging it; `None` if `deadline` covers all renewals.
    unlogged_until: Option<Duration>,
    /// Set on the leader that opened it.
    window: Option<Window>,
    /// This member has proposed the expiry of this record.
    is_expiring: bool,
    had_grace: bool,
    /// The deadline comes from a checkpoint, so it lacks the time for which this member was down.
    is_resumed: bool,
}

#[derive(Clone, Copy)]
struct Window {
    term: u64,
    /// Real time, because the other members' lease clocks may run while this one's is stopped.
    closes: Instant,
}

/// The result of renewing a lease in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// Holds the TTL in seconds.
    Done(i64),
    NotFound,
    /// No window is open. The lease is among [`LeaseTimes::take_wanted_windows`].
    MustBeLogged,
}

/// An upper bound of a lease's remaining time. It holds for as long as the lease has this stamp.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Checkpoint {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(uint64, tag = "2")]
    stamp: u64,
    /// Exceeds the TTL by the rest of the window, if one is open.
    #[prost(uint64, tag = "3")]
    remaining_millis: u64,
}

impl LeaseTimes {
    /// An empty table, whose leases will continue from `checkpoints`.
    pub fn resuming(checkpoints: &[Checkpoint]) -> Self {
        let checkpoints =
            checkpoints.iter().map(|it| ((it.id, it.stamp), Duration::from_millis(it.remaining_millis))).collect();
        Self { table: Mutex::new(Table { checkpoints, ..Table::default() }) }
    }

    /// Checkpoints of all leases that are long enough to need one.
    pub fn checkpoints(&self) -> Vec<Checkpoint> {
        let table = self.table.lock();
        let now = table.clock.now();

        let long = table.leases.iter().filter(|(_, lease)| lease.ttl() >= limits::LEASE_CHECKPOINT_INTERVAL);
        // The source of a migration may renew a held lease, so its remaining time has no bound.
        let checkpoints = long.filter(|(_, lease)| !table.is_held(lease)).map(|(id, lease)| {
            let renewed = lease.unlogged_until.map(|until| until + lease.ttl());
            let remaining = lease.deadline.max(renewed.unwrap_or_default()).saturating_sub(now);
            let remaining_millis = u64::try_from(remaining.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
            Checkpoint { id: *id, stamp: lease.record.stamp, remaining_millis }
        });
        checkpoints.collect()
    }

    /// Loads all leases of a state. The state has no times, so a lease without a checkpoint gets its full TTL, and its
    /// window counts as just opened.
    pub fn load(&self, leases: Vec<(i64, LeaseRecord)>) {
        let mut table = self.table.lock();
        table.leases.clear();
        table.due.clear();
        leases.into_iter().for_each(|(id, record)| table.set(id, record, true));
    }

    /// Records a lease that was granted or renewed (`Some`) or ended. Returns whether it is new.
    pub fn changed(&self, id: i64, record: Option<LeaseRecord>, opens_window: bool) -> bool {
        let mut table = self.table.lock();
        let known = table.leases.contains_key(&id);
        if id == hold::MIGRATION_HOLD_LEASE && record.is_none() {
            table.end_hold();
        }
        match record {
            Some(record) => table.set(id, record, opens_window),
            None => drop(table.remove(id)),
        }
        !known && record.is_some()
    }

    /// Keeps the clock running. Call it every [`limits::LEASE_TICK`].
    pub fn tick(&self) {
        self.table.lock().clock.tick();
    }

    /// Stops the clock until the next [`Self::leader_elected`].
    pub fn leader_lost(&self) {
        self.table.lock().clock.set_running(false);
    }

    /// Accounts for the renewals that earlier leaders did not log. Clients also need time to find the new leader, so
    /// leases get `grace` as in [`Self::give_grace`].
    pub fn leader_elected(&self, grace: Duration) {
        let mut table = self.table.lock();
        table.clock.set_running(true);
        let now = table.clock.now();
        let Table { leases, due, .. } = &mut *table;
        for (id, lease) in leases {
            let renewed = lease.unlogged_until.map(|until| until.min(now) + lease.ttl());
            lease.deadline = lease.deadline.max(renewed.unwrap_or_default());
            lease.give_grace(now, grace);
            lease.schedule(*id, lease.deadline, due);
        }
    }

    /// Lets no lease expire within `grace`, unless its TTL is shorter or it has had a grace period since its last
    /// renewal.
    pub fn give_grace(&self, grace: Duration) {
        let mut table = self.table.lock();
        let now = table.clock.now();
        let Table { leases, due, .. } = &mut *table;
        for (id, lease) in leases.iter_mut().filter(|(_, lease)| !lease.is_expiring) {
            lease.give_grace(now, grace);
            lease.schedule(*id, lease.deadline, due);
        }
    }

    /// Gives leases their full TTL on this member. That promises nothing to a client, so it is always safe.
    pub fn extend(&self, ids: &[i64]) {
        let mut table = self.table.lock();
        let now = table.clock.now();
        let Table { leases, due, .. } = &mut *table;
        for id in ids {
            if let Some(lease) = leases.get_mut(id) {
                lease.extend(*id, now, due);
            }
        }
    }

    /// Renews a lease without the log. The caller has confirmed that it leads in `term`, after the request arrived.
    pub fn renew(&self, id: i64, term: u64) -> Renewal {
        let mut table = self.table.lock();
        let now = table.clock.now();
        let Table { leases, due, wanted_windows, .. } = &mut *table;
        let Some(lease) = leases.get_mut(&id) else { return Renewal::NotFound };
        lease.extend(id, now, due);

        let open_for = lease.window_left(term);
        if open_for < limits::LEASE_WINDOW_RESERVE {
            wanted_windows.insert(id, term);
        }
        if open_for.is_zero() { Renewal::MustBeLogged } else { Renewal::Done(lease.record.ttl_seconds) }
    }

    pub fn wants_windows(&self) -> bool {
        !self.table.lock().wanted_windows.is_empty()
    }

    /// Takes the leases that were renewed while their window was closed or about to close, each with the term.
    pub fn take_wanted_windows(&self) -> BTreeMap<i64, u64> {
        std::mem::take(&mut self.table.lock().wanted_windows)
    }

    /// Opens the window of a lease, after a renewal that was fenced by `term` and `proposed` then has been applied.
    pub fn open_window(&self, id: i64, term: u64, proposed: Instant) {
        let mut table = self.table.lock();
        // Since then, the lease may have become due again, or its id may have gone to a new lease.
        if let Some(lease) = table.leases.get_mut(&id).filter(|it| !it.is_expiring && it.unlogged_until.is_some()) {
            lease.window = Some(Window { term, closes: proposed + limits::LEASE_WINDOW });
            table.wanted_windows.remove(&id);
        }
    }

    /// The stamp of a lease that lacks only a window to be renewed in `term`.
    pub fn stamp_if_windowless(&self, id: i64, term: u64) -> Option<u64> {
        let table = self.table.lock();
        let lease = table.leases.get(&id)?;
        (!lease.is_expiring && lease.window_left(term).is_zero()).then_some(lease.record.stamp)
    }

    /// Like [`Self::open_window`], for a renewal that is committed and not applied. `stamp` was read before the proposal.
    /// While the lease has it, the renewal will either succeed, or follow an entry that removes lease and window.
    pub fn open_window_ahead(&self, id: i64, stamp: u64, term: u64, proposed: Instant) {
        let mut table = self.table.lock();
        if let Some(lease) = table.leases.get_mut(&id).filter(|it| !it.is_expiring && it.record.stamp == stamp) {
            lease.window = Some(Window { term, closes: proposed + limits::LEASE_WINDOW });
            table.wanted_windows.remove(&id);
        }
    }

    /// Whether [`Self::take_due`] would return anything.
    pub fn has_due(&self) -> bool {
        let table = self.table.lock();
        table.due.first().is_some_and(|(at, _)| *at <= table.clock.now())
    }

    /// Returns a bounded number of expired leases. Each stays queued and is returned again after a delay, because its
    /// expiry proposal may be lost.
    pub fn take_due(&self) -> Vec<LeaseExpire> {
        let mut table = self.table.lock();
        let now = table.clock.now();
        table.postpone_held(now);
        let Table { leases, due, .. } = &mut *table;
        let ids = due.iter().take_while(|(at, _)| *at <= now).take(limits::LEASE_EXPIRIES_PER_TICK).map(|(_, id)| *id);
        let expire = |id: i64, due: &mut BTreeSet<(Duration, i64)>, lease: &mut LeaseTime| {
            (lease.is_expiring, lease.window) = (true, None);
            lease.schedule(id, now + limits::LEASE_EXPIRY_RETRY, due);
            LeaseExpire { id, stamp: lease.record.stamp }
        };
        let ids: Vec<i64> = ids.collect();
        let expired = ids.into_iter().filter_map(|id| Some(expire(id, due, leases.get_mut(&id)?))).collect();
        debug_assert_eq!(due.len(), leases.len(), "every lease is in the expiry queue exactly once");
        expired
    }

    /// The granted and the remaining TTL in whole seconds on this member; `None` if there is no such lease.
    pub fn time_to_live(&self, id: i64) -> Option<(i64, i64)> {
        let table = self.table.lock();
        let lease = table.leases.get(&id)?;
        if table.is_held(lease) {
            // Its TTL starts when the hold ends. The switchover's background process recognizes a held lease by this.
            return Some((lease.record.ttl_seconds, lease.record.ttl_seconds));
        }
        let left = lease.deadline.saturating_sub(table.clock.now()).as_secs();
        Some((lease.record.ttl_seconds, i64::try_from(left).unwrap_or(i64::MAX)))
    }

    /// Whether the leader may know another deadline than this member.
    pub fn may_differ_at_leader(&self, id: i64) -> bool {
        self.table.lock().leases.get(&id).is_some_and(|lease| lease.unlogged_until.is_some() || lease.is_resumed)
    }

    /// All ids except that of a migration's marker, in order.
    pub fn ids(&self) -> Vec<i64> {
        self.table.lock().leases.keys().copied().filter(|id| *id != hold::MIGRATION_HOLD_LEASE).collect()
    }
}

impl Table {
    fn set(&mut self, id: i64, record: LeaseRecord, opens_window: bool) {
        let now = self.clock.now();
        let (unlogged_until, window) = self.remove(id).map_or((None, None), |old| (old.unlogged_until, old.window));
        let unlogged_until = if opens_window { Some(now + limits::LEASE_WINDOW) } else { unlogged_until };
        let deadline = now + ttl_of(record);
        let mut lease = LeaseTime {
            record,
            deadline,
            due: deadline,
            unlogged_until,
            window,
            is_expiring: false,
            had_grace: false,
            is_resumed: false,
        };
        if let Some(remaining) = self.checkpoints.remove(&(id, record.stamp)) {
            lease.resume(now, remaining);
        }
        self.due.insert((lease.due, id));
        self.leases.insert(id, lease);
    }

    fn remove(&mut self, id: i64) -> Option<LeaseTime> {
        let lease = self.leases.remove(&id)?;
        self.due.remove(&(lease.due, id));
        Some(lease)
    }
}

impl LeaseTime {
    fn ttl(&self) -> Duration {
        ttl_of(self.record)
    }

    fn window_left(&self, term: u64) -> Duration {
        match self.window {
            Some(window) if window.term == term => window.closes.saturating_duration_since(pintle_base::clock::now()),
            _ => Duration::ZERO,
        }
    }

    /// Continues from a [`Checkpoint`]. The lease must not be in the expiry queue yet.
    fn resume(&mut self, now: Duration, remaining: Duration) {
        self.deadline = now + remaining.min(self.ttl());
        self.due = self.deadline;
        self.unlogged_until = remaining.checked_sub(self.ttl()).map(|rest| now + rest);
        self.is_resumed = true;
    }

    /// Once the expiry is proposed, only the log can save the lease.
    fn extend(&mut self, id: i64, now: Duration, queue: &mut BTreeSet<(Duration, i64)>) {
        if !self.is_expiring {
            self.deadline = now + self.ttl();
            self.had_grace = false;
            self.schedule(id, self.deadline, queue);
        }
    }

    fn give_grace(&mut self, now: Duration, grace: Duration) {
        let graced = now + grace.min(self.ttl());
        if self.deadline < graced && !self.had_grace {
            self.deadline = graced;
            self.had_grace = true;
        }
    }

    fn schedule(&mut self, id: i64, at: Duration, queue: &mut BTreeSet<(Duration, i64)>) {
        if at != self.due {
            queue.remove(&(std::mem::replace(&mut self.due, at), id));
            queue.insert((at, id));
        }
    }
}

fn ttl_of(record: LeaseRecord) -> Duration {
    Duration::from_secs(u64::try_from(record.ttl_seconds).unwrap_or(0))
}
