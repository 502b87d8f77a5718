//! Counts each tenant's open streams to nodes.
//!
//! A stream whose client does not read keeps a flow control window in this server's memory, and one of the agent's
//! streams. So tenants have limits in total and for each node. Administrators and pintle's components have none.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::limits;
use crate::fair_queue::tenant_of;
use crate::memory;
use crate::types::{MASTERS, SERVERS, UserInfo};

/// The limit that keeps a tenant from opening a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TooManyStreams {
    #[error("you already have {} streams to this node", limits::TENANT_STREAMS_PER_NODE)]
    ToNode,
    #[error("users already have {} streams to this node", limits::ALL_TENANTS_STREAMS_PER_NODE)]
    OfAllTenants,
    #[error("you already have {0} streams through this server")]
    InTotal(usize),
}

pub(crate) fn has_stream_limits(user: &UserInfo) -> bool {
    !user.in_group(MASTERS) && !user.in_group(SERVERS)
}

/// Clones share the counts.
#[derive(Clone)]
pub(super) struct TenantStreams {
    most: usize,
    /// A scope without streams has no entry.
    open: Arc<Mutex<HashMap<Scope, usize>>>,
}

/// The streams that count towards one limit.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Scope {
    Tenant(String),
    Node(String),
    TenantAtNode(String, String),
}

/// One stream of a tenant, which stops counting on drop.
pub(super) struct StreamSlot {
    streams: TenantStreams,
    scopes: [Scope; 3],
}

impl Default for TenantStreams {
    fn default() -> Self {
        Self::with_memory(memory::limit().unwrap_or_default())
    }
}

impl TenantStreams {
    fn with_memory(memory: usize) -> Self {
        let by_memory = memory / limits::TENANT_STREAMS_MEMORY_PART / limits::STREAM_WINDOW as usize;
        Self { most: by_memory.max(limits::TENANT_STREAMS_LEAST), open: Arc::default() }
    }

    /// Returns `None` for a user without limits.
    pub fn take(&self, user: &UserInfo, node: &str) -> Result<Option<StreamSlot>, TooManyStreams> {
        if !has_stream_limits(user) {
            return Ok(None);
        }

        let tenant = tenant_of(user);
        let bounds = [
            (Scope::Tenant(tenant.clone()), self.most, TooManyStreams::InTotal(self.most)),
            (Scope::TenantAtNode(tenant, node.to_owned()), limits::TENANT_STREAMS_PER_NODE, TooManyStreams::ToNode),
            (Scope::Node(node.to_owned()), limits::ALL_TENANTS_STREAMS_PER_NODE, TooManyStreams::OfAllTenants),
        ];

        let mut open = self.open.lock();
        for (scope, most, error) in &bounds {
            if open.get(scope).is_some_and(|count| count >= most) {
                return Err(*error);
            }
        }

        let scopes = bounds.map(|(scope, ..)| scope);
        for scope in &scopes {
            *open.entry(scope.clone()).or_default() += 1;
        }
        Ok(Some(StreamSlot { streams: self.clone(), scopes }))
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        let mut open = self.streams.open.lock();
        for scope in &self.scopes {
            match open.get_mut(scope) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(open.remove(scope)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str) -> UserInfo {
        UserInfo { name: name.into(), ..UserInfo::default() }
    }

    #[test]
    fn streams_of_a_tenant_stop_exactly_at_their_limits() {
        for (memory, most) in [(0, limits::TENANT_STREAMS_LEAST), (4 << 30, 4096)] {
            let streams = TenantStreams::with_memory(memory);
            let take = |name: &str, node: &str| streams.take(&user(name), node);

            let mut held: Vec<_> =
                (0..limits::TENANT_STREAMS_PER_NODE).map(|_| take("a", "n").expect("free")).collect();
            assert_eq!(take("a", "n").err(), Some(TooManyStreams::ToNode));

            let others: Vec<_> = std::iter::from_fn(|| take("b", "n").ok()).take(most).collect();
            assert_eq!(held.len() + others.len(), limits::ALL_TENANTS_STREAMS_PER_NODE);
            assert_eq!(take("c", "n").err(), Some(TooManyStreams::OfAllTenants));

            held.extend((held.len()..most).map(|node| take("a", &node.to_string()).expect("free")));
            assert_eq!(take("a", "m").err(), Some(TooManyStreams::InTotal(most)));
            assert!(take("b", "m").is_ok());
            assert!(matches!(streams.take(&UserInfo::internal(), "n"), Ok(None)));

            held.swap_remove(0);
            assert!(take("a", "n").is_ok());
            drop((held, others));
            assert!(streams.open.lock().is_empty());
        }
    }
}
