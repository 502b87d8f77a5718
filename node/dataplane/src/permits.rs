//! Limits concurrent work, in total and per client, so that one client cannot lock the others out.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// A pool of permits. Cheap to clone; clones share the pool.
#[derive(Clone)]
pub struct Permits {
    all: usize,
    share: Share,
    taken: Arc<Mutex<Taken>>,
}

/// How many permits one client may hold.
#[derive(Clone, Copy)]
enum Share {
    Fixed(usize),
    /// This many times the permits that are still free.
    TimesFree(usize),
}

#[derive(Default)]
struct Taken {
    all: usize,
    by_client: HashMap<IpAddr, usize>,
}

/// One permit, released on drop.
pub struct Permit {
    client: IpAddr,
    taken: Arc<Mutex<Taken>>,
}

impl Permits {
    pub fn new(all: usize, each: usize) -> Self {
        Self { all, share: Share::Fixed(each), taken: Arc::default() }
    }

    /// A pool of which one client may hold `factor` times what is free. Behind a load balancer all users have one
    /// address, which needs most of the pool; a newcomer still finds room.
    pub fn elastic(all: usize, factor: usize) -> Self {
        Self { all, share: Share::TimesFree(factor), taken: Arc::default() }
    }

    pub fn is_unused(&self) -> bool {
        self.taken.lock().all == 0
    }

    /// Returns `None` if the pool or this client's share is exhausted.
    pub fn take(&self, client: IpAddr) -> Option<Permit> {
        let mut taken = self.taken.lock();
        let free = self.all - taken.all;
        let share = match self.share {
            Share::Fixed(each) => each,
            Share::TimesFree(factor) => free * factor,
        };
        if free == 0 || taken.by_client.get(&client).is_some_and(|own| *own >= share) {
            return None;
        }
        taken.all += 1;
        *taken.by_client.entry(client).or_default() += 1;
        Some(Permit { client, taken: Arc::clone(&self.taken) })
    }
}

impl Permit {
    pub(crate) fn client(&self) -> IpAddr {
        self.client
    }

    /// Exchanges this permit for one of `pool`. Returns false, and changes nothing, if that has none for the client.
    pub fn move_to(&mut self, pool: &Permits) -> bool {
        if Arc::ptr_eq(&self.taken, &pool.taken) {
            return true;
        }
        let Some(permit) = pool.take(self.client) else { return false };
        *self = permit;
        true
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        taken.all -= 1;
        match taken.by_client.get_mut(&self.client) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(taken.by_client.remove(&self.client)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits;

    #[test]
    fn one_client_gets_its_share_and_all_together_no_more_than_there_is() {
        let permits = Permits::new(5, 2);
        let client = |last: u8| IpAddr::from([10, 244, 0, last]);
        let mut held: Vec<Permit> = [1, 1, 2].into_iter().filter_map(|last| permits.take(client(last))).collect();
        assert_eq!(held.len(), 3);
        assert!(permits.take(client(1)).is_none());
        held.extend([2, 3].into_iter().filter_map(|last| permits.take(client(last))));
        assert_eq!(held.len(), 5);
        assert!(permits.take(client(4)).is_none());
        held.remove(0);
        held.push(permits.take(client(1)).expect("free again"));
        assert!(permits.take(client(1)).is_none());
        drop(held);
        assert!(permits.taken.lock().by_client.is_empty());
    }

    #[test]
    fn a_greedy_client_of_an_elastic_pool_leaves_room() {
        let permits = Permits::elastic(10_000, 3);
        let grab = |last: u8| std::iter::from_fn(|| permits.take([192, 0, 2, last].into())).collect::<Vec<_>>();
        let held = [1, 2, 3].map(grab);
        assert_eq!(held.each_ref().map(Vec::len), [7500, 1875, 469]);
    }

    #[test]
    fn elastic_pools_stop_exactly_at_their_limits() {
        for (all, factor) in [
            (limits::DNS_IN_FLIGHT, limits::DNS_QUERY_SHARE),
            (limits::DNS_FORWARDED, limits::DNS_QUERY_SHARE),
            (limits::DNS_FORWARDED_CONNECTIONS, limits::DNS_QUERY_SHARE),
            (limits::INGRESS_CONNECTIONS, limits::INGRESS_CLIENT_SHARE),
        ] {
            let permits = Permits::elastic(all, factor);
            let take = |client: usize| permits.take((client as u32).to_be_bytes().into());

            let mut held: Vec<_> = (0..all).map_while(|_| take(0)).collect();
            assert_eq!(held.len(), (all * factor).div_ceil(factor + 1));
            held.extend((1..=all).map_while(take));
            assert_eq!(held.len(), all);
            held.pop();
            assert!(take(all).is_some());
        }
    }
}
