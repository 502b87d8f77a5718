//! Limits concurrent DNS work, in total and per client, so that one pod cannot keep the node's other pods from
//! resolving names.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// A pool of permits. Cheap to clone; clones share the pool.
#[derive(Clone)]
pub struct Permits {
    all: usize,
    each: usize,
    taken: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// One permit, released on drop.
pub struct Permit {
    client: IpAddr,
    taken: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

impl Permits {
    pub fn new(all: usize, each: usize) -> Self {
        Self { all, each, taken: Arc::default() }
    }

    /// Returns `None` if the pool or this client's share is exhausted.
    pub fn take(&self, client: IpAddr) -> Option<Permit> {
        let mut taken = self.taken.lock();
        // The map has at most one entry per permit, which bounds the sum below.
        let own = taken.get(&client).copied().unwrap_or(0);
        if own >= self.each || taken.values().sum::<usize>() >= self.all {
            return None;
        }
        taken.insert(client, own + 1);
        Some(Permit { client, taken: Arc::clone(&self.taken) })
    }
}

impl Drop for Permit {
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
        assert!(permits.taken.lock().is_empty());
    }
}
