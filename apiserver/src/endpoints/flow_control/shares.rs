//! A budget that users share fairly, with a part reserved for nodes.
//!
//! A user may hold as much as is still free. One greedy user thus ends up with half, two with a third each, and so on,
//! and something is always left for the next. The service accounts of a namespace may together hold twice what is free,
//! so creating many accounts gains little. The reserve counts as free only for nodes. `system:masters` and peer servers
//! are exempt, so that an overloaded cluster can be repaired.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::auth::authz::SERVERS;
use crate::auth::authz::node::NODES_GROUP;
use crate::auth::tokens::account_of;
use crate::types::{MASTERS, UserInfo};

pub(super) struct Shares {
    total: usize,
    /// The part of the total that only nodes may use.
    reserve: usize,
    /// The most that one user may hold, however much is free.
    per_user: usize,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    all: usize,
    /// Usage by [`Holder::user`] and [`Holder::namespace`]. Holders without usage have no entry.
    by: HashMap<Arc<str>, usize>,
}

/// The amount that one request holds, released on drop.
pub(crate) struct Share(Option<Holding>);

struct Holding {
    shares: Arc<Shares>,
    holder: Holder,
    amount: usize,
}

/// One user's access to a budget, for many charges.
pub(super) struct Account {
    shares: Arc<Shares>,
    holder: Holder,
}

#[derive(Clone)]
struct Holder {
    user: Arc<str>,
    /// The namespace of a service account, with a suffix so that it cannot clash with a user name.
    namespace: Option<Arc<str>>,
    is_node: bool,
}

impl Holder {
    /// Returns `None` for exempt users.
    fn of(user: &UserInfo) -> Option<Self> {
        if user.in_group(MASTERS) || user.in_group(SERVERS) {
            return None;
        }
        let namespace = account_of(&user.name).map(|(namespace, _)| format!("{namespace}/").into());
        Some(Self { user: user.name.as_str().into(), namespace, is_node: user.in_group(NODES_GROUP) })
    }
}

impl Shares {
    pub fn new(total: usize, reserve: usize) -> Self {
        Self { total, reserve, per_user: usize::MAX, held: Mutex::default() }
    }

    pub fn at_most_per_user(self, per_user: usize) -> Self {
        Self { per_user, ..self }
    }

    /// `None` if the user has their share, or nothing is free.
    pub fn take(self: &Arc<Self>, user: &UserInfo, amount: usize) -> Option<Share> {
        let Some(holder) = Holder::of(user) else { return Some(Share(None)) };
        self.add(&holder, amount).then(|| Share(Some(Holding { shares: Arc::clone(self), holder, amount })))
    }

    /// `None` for exempt users.
    pub fn account(self: &Arc<Self>, user: &UserInfo) -> Option<Account> {
        Some(Account { shares: Arc::clone(self), holder: Holder::of(user)? })
    }

    fn add(&self, holder: &Holder, amount: usize) -> bool {
        let mut held = self.held.lock();
        let fits = self.fits(&held, holder, amount);
        if fits {
            held.add(holder, amount);
        }
        fits
    }

    fn fits(&self, held: &Held, holder: &Holder, amount: usize) -> bool {
        let reserve = if holder.is_node { 0 } else { self.reserve };
        let free = self.total.saturating_sub(held.all + reserve);
        let with = |name: &Arc<str>| held.by.get(name).copied().unwrap_or_default() + amount;
        with(&holder.user) <= free.min(self.per_user)
            && holder.namespace.as_ref().is_none_or(|name| with(name) <= free * 2)
    }

    fn give_back(&self, holder: &Holder, amount: usize) {
        let mut held = self.held.lock();
        held.all -= amount;
        for name in holder.names() {
            if let Some(of_name) = held.by.get_mut(name) {
                *of_name -= amount;
                if *of_name == 0 {
                    held.by.remove(name);
                }
            }
        }
    }
}

impl Held {
    fn add(&mut self, holder: &Holder, amount: usize) {
        self.all += amount;
        for name in holder.names() {
            *self.by.entry(Arc::clone(name)).or_default() += amount;
        }
    }
}

impl Holder {
    fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        std::iter::once(&self.user).chain(&self.namespace)
    }
}

impl Account {
    /// Whether the user is below their share.
    pub fn has_room(&self) -> bool {
        self.shares.fits(&self.shares.held.lock(), &self.holder, 1)
    }

    /// Takes `amount`, even beyond the user's share.
    pub fn overdraw(&self, amount: usize) -> Share {
        self.shares.held.lock().add(&self.holder, amount);
        Share(Some(Holding { shares: Arc::clone(&self.shares), holder: self.holder.clone(), amount }))
    }
}

impl Share {
    pub fn is_exempt(&self) -> bool {
        self.0.is_none()
    }

    /// Raises the held amount to at least `amount`. Returns false if that exceeds the user's share.
    pub fn raise(&mut self, amount: usize) -> bool {
        let Some(holding) = &mut self.0 else { return true };
        let more = amount.saturating_sub(holding.amount);
        let fits = more == 0 || holding.shares.add(&holding.holder, more);
        holding.amount += if fits { more } else { 0 };
        fits
    }

    /// Raises the held amount to at least `amount`, even beyond the user's share. Their next requests are refused then.
    /// Returns false if they are already beyond it, and this would more than double the amount.
    pub fn overdraw(&mut self, amount: usize) -> bool {
        let Some(holding) = self.0.as_mut().filter(|holding| amount > holding.amount) else { return true };
        let mut held = holding.shares.held.lock();
        if amount > 2 * holding.amount && !holding.shares.fits(&held, &holding.holder, 0) {
            return false;
        }
        held.add(&holding.holder, amount - holding.amount);
        holding.amount = amount;
        true
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if let Some(holding) = self.0.take() {
            holding.shares.give_back(&holding.holder, holding.amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str, group: &str) -> UserInfo {
        UserInfo { name: name.into(), groups: vec![group.into()], ..UserInfo::default() }
    }

    fn account(namespace: &str, name: &str) -> UserInfo {
        user(&format!("system:serviceaccount:{namespace}:{name}"), "system:serviceaccounts")
    }

    /// Takes single permits until refused.
    fn greedy(shares: &Arc<Shares>, user: &UserInfo) -> Vec<Share> {
        std::iter::from_fn(|| shares.take(user, 1)).collect()
    }

    #[test]
    fn greedy_users_leave_capacity_for_other_users_and_nodes() {
        let shares = Arc::new(Shares::new(400, 100));
        let (first, second) = (greedy(&shares, &account("a", "x")), greedy(&shares, &user("ann", "dev")));
        assert_eq!((first.len(), second.len()), (150, 75));
        assert!(shares.take(&user("ben", "dev"), 1).is_some(), "somebody else still gets one");
        let others: Vec<Vec<Share>> = (0..400).map(|n| greedy(&shares, &user(&format!("u{n}"), "dev"))).collect();
        assert!(shares.take(&user("late", "dev"), 1).is_none(), "hundreds of greedy users take what is there");
        let nodes = greedy(&shares, &user("system:node:w1", NODES_GROUP));
        assert_eq!(nodes.len(), 50, "half of the nodes' part, for another node may come");
        assert!(shares.take(&user("system:node:w2", NODES_GROUP), 1).is_some());
        for privileged in [MASTERS, SERVERS] {
            assert_eq!((0..1000).filter_map(|_| shares.take(&user("root", privileged), 1)).count(), 1000);
        }
        drop((first, second, others, nodes));
        let held = shares.held.lock();
        assert!(held.all == 0 && held.by.is_empty(), "nothing is kept of who has gone");
    }

    #[test]
    fn service_accounts_of_one_namespace_leave_one_third_free() {
        let shares = Arc::new(Shares::new(300, 0));
        let one = greedy(&shares, &account("a", "bad"));
        assert!(shares.take(&account("a", "good"), 1).is_some(), "its neighbours still get places");
        let more: Vec<Share> = (0..300).flat_map(|n| greedy(&shares, &account("a", &format!("x{n}")))).collect();
        assert_eq!(one.len() + more.len(), 200);
        assert_eq!(greedy(&shares, &account("b", "x")).len(), 50);
    }

    #[test]
    fn only_one_concurrent_request_overdraws_far() {
        let shares = Arc::new(Shares::new(1000, 0));
        let mut admitted: Vec<Share> = (0..50).filter_map(|_| shares.take(&user("ann", "dev"), 2)).collect();
        assert_eq!(admitted.iter_mut().map(|share| share.overdraw(152)).filter(|fits| *fits).count(), 3);
        assert!(admitted[49].overdraw(4), "a response of about the size of its request is never dropped");
        assert!(shares.take(&user("ben", "dev"), 100).is_some());
    }

    #[test]
    fn share_grows_only_up_to_user_limit() {
        let shares = Arc::new(Shares::new(100, 0));
        let mut share = shares.take(&user("ann", "dev"), 10).expect("free");
        assert!(share.raise(50) && share.raise(20), "it never shrinks");
        assert!(!share.raise(51));
        assert_eq!(shares.held.lock().all, 50);
        drop(share);
        assert_eq!(shares.held.lock().all, 0);
    }
}
