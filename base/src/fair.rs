//! Start-time fair queueing (SFQ): decides which flow is served next when demand exceeds capacity.
//!
//! Each flow has a tag: the virtual time at which its next item starts. The flow with the smallest tag is served next,
//! and its tag advances by the cost, which may be known in advance or charged as the work is done. A flow that was idle
//! starts at the current virtual time, so it is served at once but has saved up no credit.
//!
//! Pure: no clock, no threads, no locks. Always holds: while several flows wait, none is ahead of another by more than
//! the cost of one item of each. An idle flow is forgotten once virtual time has passed its tag.

use std::collections::{BTreeMap, BTreeSet};

/// Waiting items, grouped by flow.
#[derive(Debug)]
pub struct Queue<T> {
    flows: BTreeMap<u64, Flow<T>>,
    /// Flows that wait, by tag.
    order: BTreeSet<(u64, u64)>,
    /// Flows that do not wait and whose tag lies ahead of the clock.
    idle: BTreeSet<(u64, u64)>,
    /// The tag of the flow that was served last.
    clock: u64,
    /// Number of items pushed so far.
    arrivals: u64,
    len: usize,
}

#[derive(Debug)]
struct Flow<T> {
    tag: u64,
    /// Ordered by rank, then by arrival.
    waiting: BTreeMap<(u64, u64), T>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let (flows, order, idle) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        Self { flows, order, idle, clock: 0, arrivals: 0, len: 0 }
    }
}

impl<T> Queue<T> {
    /// Adds `item` to a flow. Within a flow, items with the smallest rank come first.
    pub fn push(&mut self, flow: u64, rank: u64, item: T) {
        let known = self.flows.entry(flow).or_insert_with(|| Flow { tag: self.clock, waiting: BTreeMap::new() });
        if known.waiting.is_empty() {
            self.idle.remove(&(known.tag, flow));
            known.tag = known.tag.max(self.clock);
            self.order.insert((known.tag, flow));
        }
        known.waiting.insert((rank, self.arrivals), item);
        self.arrivals += 1;
        self.len += 1;
    }

    /// Takes the next item, with its flow. Charge its cost with [`Queue::charge`].
    pub fn pop(&mut self) -> Option<(u64, T)> {
        self.pop_of(|_| true)
    }

    /// Like [`Queue::pop`], among the flows for which `may` returns true.
    pub fn pop_of(&mut self, may: impl Fn(u64) -> bool) -> Option<(u64, T)> {
        let (tag, flow) = *self.order.iter().find(|(_, flow)| may(*flow))?;
        let waiting = &mut self.flows.get_mut(&flow)?.waiting;
        let (_, item) = waiting.pop_first()?;
        let over = waiting.is_empty();
        self.len -= 1;
        self.clock = self.clock.max(tag);
        if over {
            self.order.remove(&(tag, flow));
            self.idle.insert((tag, flow));
        }
        self.forget();
        Some((flow, item))
    }

    /// Advances a flow's tag by `cost`.
    pub fn charge(&mut self, flow: u64, cost: u64) {
        let clock = self.clock;
        let known = self.flows.entry(flow).or_insert_with(|| Flow { tag: clock, waiting: BTreeMap::new() });
        let lists = if known.waiting.is_empty() { &mut self.idle } else { &mut self.order };
        lists.remove(&(known.tag, flow));
        // A flow that was idle has neither debt nor credit for that time.
        known.tag = known.tag.max(clock).saturating_add(cost);
        lists.insert((known.tag, flow));
    }

    /// Number of waiting items of a flow.
    pub fn waiting(&self, flow: u64) -> usize {
        self.flows.get(&flow).map_or(0, |flow| flow.waiting.len())
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Drops idle flows that would start at the current virtual time anyway.
    fn forget(&mut self) {
        while let Some((tag, flow)) = self.idle.first().copied().filter(|(tag, _)| *tag < self.clock) {
            self.idle.remove(&(tag, flow));
            self.flows.remove(&flow);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng;

    /// Serves `count` pieces of the costs that flows always have, and says what each flow got.
    fn serve(queue: &mut Queue<()>, costs: &[(u64, u64)], count: usize) -> BTreeMap<u64, u64> {
        let mut got = BTreeMap::new();
        for _ in 0..count {
            let (flow, ()) = queue.pop().expect("all always wait");
            let cost = costs.iter().find(|(of, _)| *of == flow).expect("a flow").1;
            queue.charge(flow, cost);
            *got.entry(flow).or_default() += cost;
            queue.push(flow, 0, ());
        }
        got
    }

    #[test]
    fn flows_that_always_wait_get_the_same_whatever_their_pieces_cost_and_however_many_wait() {
        let mut queue = Queue::default();
        let costs = [(1, 1), (2, 7), (3, 100)];
        (0..50).for_each(|_| queue.push(3, 0, ()));
        [1, 2].into_iter().for_each(|flow| queue.push(flow, 0, ()));
        let got = serve(&mut queue, &costs, 3000);
        let (least, most) = (got.values().min().expect("some"), got.values().max().expect("some"));
        assert!(most - least <= 2 * 100, "{got:?}");
    }

    #[test]
    fn who_comes_again_is_served_at_once_and_nothing_is_saved_up() {
        let mut queue = Queue::default();
        (0..10).for_each(|_| queue.push(1, 0, ()));
        for _ in 0..5 {
            assert_eq!(queue.pop(), Some((1, ())));
            queue.charge(1, 1000);
        }
        queue.push(2, 0, ());
        assert_eq!(queue.pop().map(|(flow, ())| flow), Some(2));
        queue.charge(2, 1);
        // Though it had nothing while the other had its 5000, from now on they take turns.
        (0..3).for_each(|_| queue.push(2, 0, ()));
        let mut next = || {
            let flow = queue.pop().expect("they wait").0;
            queue.charge(flow, 1000);
            flow
        };
        let served: Vec<u64> = (0..4).map(|_| next()).collect();
        assert_eq!(served.iter().filter(|flow| **flow == 2).count(), 2, "{served:?}");
    }

    #[test]
    fn who_goes_and_comes_back_pays_what_it_was_given() {
        let mut queue = Queue::default();
        queue.push(1, 0, 'a');
        queue.push(2, 0, 'b');
        assert_eq!(queue.pop(), Some((1, 'a')));
        queue.charge(1, 100);
        queue.push(1, 0, 'c');
        queue.push(2, 0, 'd');
        assert_eq!(
            [queue.pop(), queue.pop(), queue.pop()].map(|one| one.map(|(_, item)| item)),
            [Some('b'), Some('d'), Some('c')]
        );
    }

    #[test]
    fn within_a_flow_rank_comes_first_and_then_the_order() {
        let mut queue = Queue::default();
        for (rank, item) in [(5, 'd'), (0, 'a'), (1, 'c'), (0, 'b')] {
            queue.push(9, rank, item);
        }
        assert_eq!((queue.len(), queue.waiting(9), queue.waiting(8)), (4, 4, 0));
        let order: String = std::iter::from_fn(|| queue.pop()).map(|(_, item)| item).collect();
        assert_eq!(order, "abcd");
        assert!(queue.is_empty());
    }

    #[test]
    fn who_may_not_be_served_is_passed_over_and_keeps_its_place() {
        let mut queue = Queue::default();
        [1, 2].into_iter().for_each(|flow| queue.push(flow, 0, flow));
        assert_eq!(queue.pop_of(|flow| flow != 1), Some((2, 2)));
        assert_eq!(queue.pop_of(|flow| flow != 1), None);
        assert_eq!(queue.pop(), Some((1, 1)));
    }

    #[test]
    fn flows_that_went_are_forgotten() {
        let mut queue = Queue::default();
        for flow in 0..10_000 {
            queue.push(flow, 0, ());
            queue.push(u64::MAX, 0, ());
            for _ in 0..2 {
                let (flow, ()) = queue.pop().expect("two");
                queue.charge(flow, 1 + rng::u64() % 3);
            }
            assert!(queue.flows.len() < 20, "{} are remembered", queue.flows.len());
        }
    }
}
