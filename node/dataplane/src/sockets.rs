//! Internal. The sockets that the agent cannot open. The Service proxy keeps traffic from the programs that have them.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Why sockets are not open, by address and transport. Clones share them.
#[derive(Clone, Default)]
pub struct SocketErrors(Arc<Mutex<BTreeMap<(SocketAddr, &'static str), String>>>);

impl SocketErrors {
    pub(crate) fn record(&self, address: SocketAddr, transport: &'static str, error: &io::Error) {
        self.0.lock().insert((address, transport), error.to_string());
    }

    pub(crate) fn clear(&self, address: SocketAddr, transport: &'static str) {
        self.0.lock().remove(&(address, transport));
    }

    /// One error for each address.
    pub fn current(&self) -> BTreeMap<SocketAddr, String> {
        self.0.lock().iter().map(|((address, _), error)| (*address, error.clone())).collect()
    }
}
