//! Cuts a server off from the machines and services that its objects name, for the rehearsal of a restore.
//!
//! The objects are then copies of another cluster's. A webhook would act on that cluster's behalf, and a node would run
//! its workloads a second time. The switch is per process, so that no client or handler can be built without it.

use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) const NO_CONNECTIONS: &str = "this cluster is a rehearsal, and connects to nothing outside itself";
pub(crate) const NO_NODES: &str = "this cluster is a rehearsal, and admits no nodes";

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// From now on, this process dials no webhook, aggregated API, kubelet or Service, and refuses the requests of nodes.
pub fn enable() {
    IS_ENABLED.store(true, Ordering::SeqCst);
}

pub(crate) fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::SeqCst)
}
