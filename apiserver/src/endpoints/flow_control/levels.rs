//! APF seat accounting: the concurrency of each priority level, borrowing between levels, and dispatch order.
//!
//! Each level has its *nominal* seats. Its idle lendable seats go into one shared pool, so that capacity is not wasted.
//! Seats in use are never preempted: a level that needs its own seats back waits for the next free one, and is served
//! before borrowers. Within a level, flows are queued fairly by the time that their requests took. A flow borrows no
//! more seats than remain for others.
//!
//! This module has no clock and no tasks. Invariant: the seats in use never exceed the total, except after levels were
//! added or changed.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use pintle_base::fair::Queue;

/// The concurrency and queuing limits of a priority level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    pub nominal: usize,
    /// Nominal seats that other levels may use while they are idle.
    pub lendable: usize,
    /// Most seats that may be taken from others.
    pub borrowable: usize,
    /// Maximum queued requests, per level and per flow. `None` rejects instead of queuing.
    pub queue: Option<(usize, usize)>,
}

/// The outcome for an arriving request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    Seated,
    Waits,
    Refused,
}

/// All priority levels. `T` is the ticket of a queued request.
pub struct Levels<T> {
    levels: BTreeMap<Arc<str>, Level<T>>,
    /// Queued requests across all levels.
    waiting: usize,
}

struct Level<T> {
    limits: Limits,
    seated: usize,
    /// Seats in use per flow. Flows without any have no entry.
    by_flow: HashMap<u64, usize>,
    queue: Queue<T>,
    /// Queued requests per flow. `queue` may hold more, because cancelled tickets are removed lazily.
    waiting: HashMap<u64, usize>,
    /// True if the level is no longer configured. It is removed after its last request.
    retired: bool,
}

impl<T> Default for Levels<T> {
    fn default() -> Self {
        Self { levels: BTreeMap::new(), waiting: 0 }
    }
}

impl<T> Level<T> {
    fn new(limits: Limits) -> Self {
        let (by_flow, queue, waiting) = (HashMap::new(), Queue::default(), HashMap::new());
        Self { limits, seated: 0, by_flow, queue, waiting, retired: false }
    }

    /// Seats that are never lent.
    fn own(&self) -> usize {
        self.limits.nominal - self.limits.lendable
    }

    /// Returns true if `flow` may take another seat. `pool` is the number of free lendable seats.
    fn may_seat(&self, flow: u64, pool: usize) -> bool {
        let held = || self.by_flow.get(&flow).copied().unwrap_or_default();
        self.seated < self.own()
            || (pool > 0
                && (self.seated < self.limits.nominal
                    || (self.seated < self.limits.nominal.saturating_add(self.limits.borrowable) && held() < pool)))
    }

    fn seat(&mut self, flow: u64) {
        self.seated += 1;
        *self.by_flow.entry(flow).or_default() += 1;
    }

    fn is_over(&self) -> bool {
        self.retired && self.seated == 0 && self.waiting.is_empty()
    }
}

fn take_one(of: &mut HashMap<u64, usize>, flow: u64) {
    if let Some(count) = of.get_mut(&flow) {
        *count -= 1;
        if *count == 0 {
            of.remove(&flow);
        }
    }
}

impl<T> Levels<T> {
    /// Replaces the configured levels. A removed level stays until its last request ends.
    pub fn configure(&mut self, wanted: &[(Arc<str>, Limits)]) {
        for level in self.levels.values_mut() {
            level.retired = true;
            level.limits.lendable = 0;
        }
        for (name, limits) in wanted {
            let level = self.levels.entry(Arc::clone(name)).or_insert_with(|| Level::new(limits.clone()));
            (level.limits, level.retired) = (limits.clone(), false);
        }
        self.levels.retain(|_, level| !level.is_over());
    }

    /// Returns the number of free lendable seats.
    fn pool(&self) -> usize {
        let lent: usize = self.levels.values().map(|level| level.limits.lendable).sum();
        let used: usize = self.levels.values().map(|level| level.seated.saturating_sub(level.own())).sum();
        lent.saturating_sub(used)
    }

    /// Seats, queues or rejects a request of `flow`. It never overtakes queued requests, so after [`Entry::Waits`] the
    /// caller must call [`Levels::seat_next`].
    pub fn enter(&mut self, name: &str, flow: u64, ticket: impl FnOnce() -> T) -> Entry {
        let pool = self.pool();
        let Some(level) = self.levels.get_mut(name) else { return Entry::Refused };
        if level.waiting.is_empty() && level.may_seat(flow, pool) {
            level.seat(flow);
            return Entry::Seated;
        }
        let Some((all, each)) = level.limits.queue else { return Entry::Refused };
        let of_flow = level.waiting.get(&flow).copied().unwrap_or_default();
        if of_flow >= each || level.waiting.values().sum::<usize>() >= all {
            return Entry::Refused;
        }
        level.queue.push(flow, 0, ticket());
        *level.waiting.entry(flow).or_default() += 1;
        self.waiting += 1;
        Entry::Waits
    }

    /// Releases a seat, and charges the request's duration `cost` to its flow.
    pub fn leave(&mut self, name: &str, flow: u64, cost: u64) {
        let Some(level) = self.levels.get_mut(name) else { return };
        level.seated -= 1;
        take_one(&mut level.by_flow, flow);
        match level.waiting.is_empty() {
            // Without contention, past usage does not matter.
            true => level.queue = Queue::default(),
            false => level.queue.charge(flow, cost),
        }
        if level.is_over() {
            self.levels.remove(name);
        }
    }

    /// Cancels a queued request. Its ticket stays in the queue until its turn.
    pub fn give_up(&mut self, name: &str, flow: u64) {
        let Some(level) = self.levels.get_mut(name) else { return };
        take_one(&mut level.waiting, flow);
        self.waiting -= 1;
        if level.is_over() {
            self.levels.remove(name);
        }
    }

    /// Dispatches the next request if a seat is free. Tickets that are no longer `wanted` are dropped.
    pub fn seat_next(&mut self, wanted: impl Fn(&T) -> bool) -> Option<T> {
        while self.waiting > 0 {
            let pool = self.pool();
            let mut levels: Vec<&mut Level<T>> =
                self.levels.values_mut().filter(|level| !level.waiting.is_empty()).collect();
            // Serve the level that uses the smallest part of its nominal seats. Borrowers use more than all of theirs,
            // so they come last.
            let part = |level: &Level<T>| level.seated as f64 / (level.limits.nominal as f64).max(0.5);
            levels.sort_by(|a, b| part(a).total_cmp(&part(b)));
            let (level, flow, ticket) = levels.into_iter().find_map(|level| {
                let mut queue = std::mem::take(&mut level.queue);
                let next = queue.pop_of(|flow| level.may_seat(flow, pool));
                level.queue = queue;
                next.map(|(flow, ticket)| (level, flow, ticket))
            })?;
            if wanted(&ticket) {
                level.seat(flow);
                take_one(&mut level.waiting, flow);
                self.waiting -= 1;
                return Some(ticket);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(nominal: usize, lendable: usize) -> Limits {
        Limits { nominal, lendable, borrowable: usize::MAX, queue: Some((100, 50)) }
    }

    fn levels(of: &[(&str, Limits)]) -> Levels<u32> {
        let mut levels = Levels::default();
        levels.configure(&of.iter().map(|(name, limits)| ((*name).into(), limits.clone())).collect::<Vec<_>>());
        levels
    }

    /// How many requests of the flow are seated before one is not.
    fn fill(levels: &mut Levels<u32>, name: &str, flow: u64) -> usize {
        std::iter::from_fn(|| (levels.enter(name, flow, || 0) == Entry::Seated).then_some(())).count()
    }

    #[test]
    fn idle_seats_are_lent_and_one_flow_cannot_take_all() {
        let mut levels = levels(&[("a", limits(10, 0)), ("b", limits(30, 20)), ("c", limits(10, 0))]);
        assert_eq!(fill(&mut levels, "b", 1), 30, "all of its own");
        assert_eq!(fill(&mut levels, "a", 1), 10, "nothing is left to borrow");
        for _ in 0..20 {
            levels.leave("b", 1, 1);
        }
        assert_eq!([levels.seat_next(|_| true), levels.seat_next(|_| true)], [Some(0); 2], "one of each that waited");
        assert_eq!(fill(&mut levels, "c", 7), 10 + 4, "then it would hold more than is left to borrow");
        assert_eq!(levels.enter("c", 8, || 8), Entry::Waits);
        assert_eq!([levels.seat_next(|_| true), levels.seat_next(|_| true)], [Some(8), None]);
    }

    #[test]
    fn lending_level_is_served_before_borrowers() {
        let mut levels = levels(&[("a", limits(1, 0)), ("b", limits(4, 4))]);
        assert_eq!(fill(&mut levels, "a", 1), 1 + 2);
        assert_eq!(fill(&mut levels, "a", 2), 0);
        assert_eq!(levels.enter("b", 5, || 50), Entry::Seated);
        assert_eq!(levels.enter("b", 5, || 51), Entry::Seated);
        assert_eq!(levels.enter("b", 5, || 52), Entry::Waits);
        assert_eq!(levels.seat_next(|_| true), None);
        levels.leave("a", 1, 1);
        assert_eq!(levels.seat_next(|_| true), Some(52));
    }

    #[test]
    fn flows_are_scheduled_by_service_time() {
        let mut levels = levels(&[("a", limits(1, 0))]);
        assert_eq!(levels.enter("a", 9, || 0), Entry::Seated);
        for (flow, ticket) in [(1, 10), (1, 11), (1, 12), (2, 20), (2, 21)] {
            assert_eq!(levels.enter("a", flow, || ticket), Entry::Waits);
        }
        levels.leave("a", 9, 1);
        let mut order = Vec::new();
        while let Some(ticket) = levels.seat_next(|_| true) {
            order.push(ticket);
            let flow = u64::from(ticket / 10);
            levels.leave("a", flow, if flow == 1 { 1000 } else { 1 });
        }
        assert_eq!(order, [10, 20, 21, 11, 12]);
    }

    #[test]
    fn queues_are_bounded_and_cancelled_requests_are_skipped() {
        let queue = |queue| Limits { queue, ..limits(1, 0) };
        let mut levels = levels(&[("a", queue(Some((3, 2)))), ("b", queue(None))]);
        let mut enter = |name, flow| levels.enter(name, flow, || flow as u32);
        assert_eq!([enter("a", 1), enter("a", 1), enter("a", 1), enter("a", 1)].map(|entry| entry as u8), [0, 1, 1, 2]);
        assert_eq!([enter("a", 2), enter("a", 3)], [Entry::Waits, Entry::Refused]);
        assert_eq!([enter("b", 1), enter("b", 1), enter("gone", 1)], [Entry::Seated, Entry::Refused, Entry::Refused]);
        levels.give_up("a", 1);
        levels.give_up("a", 1);
        levels.leave("a", 1, 0);
        assert_eq!(levels.seat_next(|flow| *flow != 1), Some(2));
        assert_eq!((levels.waiting, levels.seat_next(|_| true)), (0, None));
    }

    #[test]
    fn unconfigured_level_is_removed_after_last_request() {
        let mut levels = levels(&[("a", limits(1, 0))]);
        assert_eq!([levels.enter("a", 1, || 0), levels.enter("a", 1, || 7)], [Entry::Seated, Entry::Waits]);
        levels.configure(&[("b".into(), limits(1, 0))]);
        levels.leave("a", 1, 1);
        assert_eq!(levels.seat_next(|_| true), Some(7));
        levels.leave("a", 1, 1);
        assert_eq!(levels.levels.keys().map(|name| &**name).collect::<Vec<_>>(), ["b"]);
    }
}
