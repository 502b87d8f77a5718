//! Request generator: a seeded mix of requests on few keys, so that they conflict.
//!
//! Pure: the same seed and the same responses give the same requests. Each value starts with the number of its request,
//! which tells the checker who wrote it.

use std::collections::HashMap;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::history::{Condition, Item, Keys, Request, Response};

/// Keys that all clients share.
const SHARED: u32 = 24;

/// How many of a hundred requests are of a kind.
pub type Shares = &'static [(u32, Kind)];

/// The mix of etcd requests.
pub const KEYS: [(u32, Kind); 10] = [
    (30, Kind::Put),
    (18, Kind::Get),
    (5, Kind::GetMember),
    (8, Kind::List),
    (14, Kind::Swap),
    (7, Kind::Transfer),
    (4, Kind::Delete),
    (4, Kind::Guarded),
    (5, Kind::Lease),
    (5, Kind::PutLeased),
];

/// The mix of Kubernetes API requests. Each changes at most one object.
pub const OBJECTS: [(u32, Kind); 6] =
    [(25, Kind::Put), (15, Kind::Get), (10, Kind::GetMember), (10, Kind::List), (30, Kind::Update), (10, Kind::Delete)];

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Put,
    Get,
    /// A serializable read, served by the member alone.
    GetMember,
    List,
    /// Compare-and-swap: writes a key if it is unchanged since it was last seen, or else reads it.
    Swap,
    /// Writes a key if it is unchanged since it was last seen.
    Update,
    /// Changes two keys at once, and reads both.
    Transfer,
    Delete,
    /// Writes as long as a lock is held.
    Guarded,
    /// Grants, renews or revokes the client's lease.
    Lease,
    PutLeased,
}

pub struct Mix {
    shares: Shares,
    random: SmallRng,
    prefix: String,
    value_bytes: usize,
    /// Revisions at which keys were changed, as this client saw it.
    seen: HashMap<String, i64>,
    lease: Option<i64>,
    /// A revoked lease, which must stay revoked.
    revoked: Option<i64>,
    lease_seconds: i64,
}

impl Mix {
    pub fn new(shares: Shares, seed: u64, client: u64, prefix: &str, value_bytes: usize) -> Self {
        let random = SmallRng::seed_from_u64(seed ^ client.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let seen = HashMap::new();
        let prefix = prefix.to_owned();
        Self { shares, random, prefix, value_bytes, seen, lease: None, revoked: None, lease_seconds: 3 }
    }

    fn key(&mut self) -> String {
        format!("{}k{:02}", self.prefix, self.random.random_range(0..SHARED))
    }

    fn value(&self, op: u64) -> String {
        let number = op.to_string();
        format!("{number} {}", ".".repeat(self.value_bytes.saturating_sub(number.len() + 1)))
    }

    /// The next request, which has the number `op`.
    pub fn next_request(&mut self, op: u64) -> Request {
        let mut drawn = self.random.random_range(0..100);
        let here = |(share, _): &&(u32, Kind)| {
            let here = drawn < *share;
            drawn = drawn.saturating_sub(*share);
            here
        };
        let kind = self.shares.iter().find(here).map_or(Kind::Get, |(_, kind)| *kind);
        let key = self.key();
        let one = |key: &str| Keys { key: key.to_owned(), end: None };
        let all = Keys { key: self.prefix.clone(), end: Some(after(&self.prefix)) };
        let get = |keys| Request::Get { keys, revision: 0, serializable: false };
        let value = self.value(op);
        let put = |key: &str, lease| Request::Put { key: key.to_owned(), value: value.clone(), lease };
        match kind {
            Kind::Put => put(&key, 0),
            Kind::Get => get(one(&key)),
            Kind::GetMember => Request::Get { keys: one(&key), revision: 0, serializable: true },
            Kind::List => get(all),
            Kind::Swap | Kind::Update => {
                let is = self.seen.get(&key).copied().unwrap_or(0);
                let when = vec![Condition::Modified { key: key.clone(), is }];
                let otherwise = if matches!(kind, Kind::Swap) { vec![get(one(&key))] } else { Vec::new() };
                Request::Txn { when, then: vec![put(&key, 0)], otherwise }
            }
            Kind::Transfer => {
                let mut other = self.key();
                while other == key {
                    other = self.key();
                }
                let then = vec![get(one(&key)), get(one(&other)), put(&key, 0), put(&other, 0)];
                Request::Txn { when: Vec::new(), then, otherwise: Vec::new() }
            }
            Kind::Delete => Request::Delete(one(&key)),
            Kind::Guarded => {
                let lock = format!("{}lock", self.prefix);
                let is = self.seen.get(&lock).copied().unwrap_or(0);
                let when = vec![Condition::Modified { key: lock.clone(), is }];
                let then = if is == 0 { vec![put(&lock, self.lease.unwrap_or(0))] } else { vec![put(&key, 0)] };
                Request::Txn { when, then, otherwise: vec![get(one(&lock))] }
            }
            Kind::Lease => match self.lease {
                None if self.revoked.is_some() => Request::Renew { lease: self.revoked.take().unwrap_or_default() },
                None => Request::Grant { lease: self.random.random_range(1..i64::MAX), seconds: self.lease_seconds },
                Some(lease) if self.random.random_range(0..4) == 0 => {
                    (self.lease, self.revoked) = (None, Some(lease));
                    Request::Revoke { lease }
                }
                Some(lease) => Request::Renew { lease },
            },
            Kind::PutLeased => put(&key, self.lease.unwrap_or(0)),
        }
    }

    /// Updates the client's view from a response.
    pub fn learn(&mut self, request: &Request, revision: i64, response: &Response) {
        match (request, response) {
            (Request::Grant { lease, .. } | Request::Renew { lease }, Response::Lease(left)) => {
                self.lease = (*left > 0).then_some(*lease);
            }
            (Request::Put { key, .. }, Response::Put) => drop(self.seen.insert(key.clone(), revision)),
            (Request::Get { keys, .. }, Response::Items(items)) => self.saw(keys, items),
            (Request::Txn { then, otherwise, .. }, Response::Txn { held, answers }) => {
                let branch = if *held { then } else { otherwise };
                branch.iter().zip(answers).for_each(|(request, response)| self.learn(request, revision, response));
            }
            _ => (),
        }
    }

    fn saw(&mut self, keys: &Keys, items: &[Item]) {
        if keys.end.is_none() {
            self.seen.remove(&keys.key);
        }
        self.seen.extend(items.iter().map(|item| (item.key.clone(), item.modified)));
    }

    /// Forgets the lease after a refused request, because it may be gone.
    pub fn refused(&mut self) {
        self.lease = None;
    }
}

/// The end of the range of all keys that begin with `prefix`.
pub fn after(prefix: &str) -> String {
    let mut end = prefix.to_owned();
    let last = end.pop().and_then(|last| char::from_u32(last as u32 + 1)).unwrap_or('\0');
    end.push(last);
    end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_draws_the_same_requests_and_every_kind() {
        let draw = || {
            let mut mix = Mix::new(&KEYS, 3, 1, "/x/", 20);
            (0..2000).map(|op| mix.next_request(op)).collect::<Vec<_>>()
        };
        let requests = draw();
        assert_eq!(requests, draw());
        for shares in [&KEYS[..], &OBJECTS] {
            assert_eq!(shares.iter().map(|(share, _)| share).sum::<u32>(), 100);
        }
        let text = serde_json::to_string(&requests).expect("JSON");
        for kind in ["\"put\"", "\"delete\"", "\"get\"", "\"txn\"", "\"grant\"", "\"serializable\":true", "/x/lock"] {
            assert!(text.contains(kind), "{kind}");
        }
        assert_eq!(after("/x/"), "/x0");
    }
}
