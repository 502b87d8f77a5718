//! Limits concurrent DNS work, in total and per client, so that one pod cannot keep the node's other pods from
//! resolving names.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// A pool of permits. Cheap to clone; clones share the pool.
#[derive(Clone)]
pub struct Places {
    all: usize,
    each: usize,
    taken: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// One permit, released on drop.
pub struct Place {
    client: IpAddr,
    taken: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

impl Places {
    pub fn new(all: usize, each: usize) -> Self {
        Self { all, each, taken: Arc::default() }
    }

    /// Returns `None` if the pool or this client's share is exhausted.
    pub fn take(&self, client: IpAddr) -> Option<Place> {
        let mut taken = self.taken.lock();
        // The map has at most one entry per permit, which bounds the sum below.
        let own = taken.get(&client).copied().unwrap_or(0);
        if own >= self.each || taken.values().sum::<usize>() >= self.all {
            return None;
        }
        taken.insert(client, own + 1);
        Some(Place { client, taken: Arc::clone(&self.taken) })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        match taken.get_mut(&self.client) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(taken.remove(&self.client)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_gets_its_share_and_all_together_no_more_than_there_is() {
        let places = Places::new(5, 2);
        let client = |last: u8| IpAddr::from([10, 244, 0, last]);
        let mut held: Vec<Place> = [1, 1, 2].into_iter().filter_map(|last| places.take(client(last))).collect();
        assert_eq!(held.len(), 3);
        assert!(places.take(client(1)).is_none());
        held.extend([2, 3].into_iter().filter_map(|last| places.take(client(last))));
        assert_eq!(held.len(), 5);
        assert!(places.take(client(4)).is_none());
        held.remove(0);
        held.push(places.take(client(1)).expect("free again"));
        assert!(places.take(client(1)).is_none());
        drop(held);
        assert!(places.taken.lock().is_empty());
    }
}
