//! Names of earlier releases, kept so that code written against them compiles.

use std::collections::BTreeSet;

use pintle_base::clock::Instant;
use pintle_client::Recorder;

use crate::garbage_collector::graph::{Graph, Verdict};
use crate::garbage_collector::{self, Departures};
use crate::node_lifecycle::plan::Memory;
use crate::node_lifecycle::zones::{Turn, Zones};
use crate::runtime::Lead;

/// Collects garbage for one term without recording Events, and reports deletions to `departures`. Does not return.
pub async fn run_garbage_collector(lead: Lead, departures: Departures) {
    garbage_collector::collect(lead, departures, Recorder::discarding()).await;
}

impl Graph {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `evaluate`")]
    pub fn judge(&self, uid: &str, absent: &BTreeSet<String>) -> Verdict {
        self.evaluate(uid, absent)
    }
}

impl Memory {
    /// Returns the start of the toleration period of each of `pods` on node `name`, and forgets its other pods.
    #[doc(hidden)]
    pub fn leaving(&mut self, name: &str, pods: &[&str], now: Instant) -> Vec<Instant> {
        let started = self.leaving.entry(name.to_owned()).or_default();
        started.retain(|uid, _| pods.contains(&uid.as_str()));
        pods.iter().map(|uid| *started.entry((*uid).to_owned()).or_insert(now)).collect()
    }

    /// Resets the toleration periods of a node that has no `NoExecute` taint.
    #[doc(hidden)]
    pub fn staying(&mut self, name: &str) {
        self.leaving.remove(name);
    }
}

impl Zones {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `request_turn`")]
    pub fn ask(&mut self, name: &str, now: Instant) -> Turn {
        self.request_turn(name, now)
    }
}

pub mod limits {
    use std::time::Duration;

    #[deprecated(note = "renamed to `GC_SYNC_TIMEOUT`")]
    pub const KINDS_PATIENCE: Duration = crate::limits::GC_SYNC_TIMEOUT;
    #[deprecated(note = "renamed to `TOKEN_RECHECK`")]
    pub const TOKEN_LOOK: Duration = crate::limits::TOKEN_RECHECK;
    #[deprecated(note = "renamed to `MAX_LEASE_DURATION`")]
    pub const LEASE_LASTS: Duration = crate::limits::MAX_LEASE_DURATION;
    #[deprecated(note = "renamed to `AUTOSCALER_REQUEST_TIMEOUT`")]
    pub const AUTOSCALER_ANSWER: Duration = crate::limits::AUTOSCALER_REQUEST_TIMEOUT;
    #[deprecated(note = "renamed to `VOLUME_REQUEST_TIMEOUT`")]
    pub const VOLUME_ANSWER: Duration = crate::limits::VOLUME_REQUEST_TIMEOUT;
    #[deprecated(note = "renamed to `ATTACHMENT_RECHECK`")]
    pub const ATTACHMENT_LOOK: Duration = crate::limits::ATTACHMENT_RECHECK;
    #[deprecated(note = "renamed to `GATEWAY_CRD_POLL`")]
    pub const DEFINITIONS_LOOK: Duration = crate::limits::GATEWAY_CRD_POLL;
    #[deprecated(note = "renamed to `GATEWAYS_RESYNC`")]
    pub const GATEWAYS_LOOK: Duration = crate::limits::GATEWAYS_RESYNC;
    #[deprecated(note = "renamed to `ACME_RECHECK`")]
    pub const ACME_LOOK: Duration = crate::limits::ACME_RECHECK;
    #[deprecated(note = "renamed to `ACME_RESPONSE_BYTES`")]
    pub const ACME_ANSWER: usize = crate::limits::ACME_RESPONSE_BYTES;
}

pub mod csr_plan {
    /// The signer of nodes' client certificates.
    pub const SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";

    /// The subject of a node's certificate. No function returns it: see [`Claim`](crate::csr::plan::Claim).
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct NodeSubject {
        pub common_name: String,
    }
}

pub mod ingresses {
    #[deprecated(note = "renamed to `IngressService`")]
    pub type Entrance = crate::ingresses::IngressService;
    #[deprecated(note = "renamed to `IngressEndpoints`")]
    pub type Doors = crate::ingresses::IngressEndpoints;
}

pub mod load_balancer_plan {
    #[deprecated(note = "renamed to `NodeAddresses`")]
    pub type Field = crate::load_balancer::plan::NodeAddresses;
}

pub mod persistent_volumes_plan {
    #[deprecated(note = "renamed to `PendingEvent`")]
    pub type Told = crate::persistent_volumes::plan::PendingEvent;
}

pub mod runtime {
    use kube::Api;
    use pintle_client::reflector::Reflected;

    use crate::runtime::{ReconcileError, add_finalizer, remove_finalizer};

    /// Adds `finalizer` to `object`.
    pub async fn hold<K: Reflected>(stored: Api<K>, object: &K, finalizer: &str) -> Result<(), ReconcileError> {
        add_finalizer(stored, object, finalizer).await
    }

    /// Removes `finalizer` from `object`.
    pub async fn release<K: Reflected>(stored: Api<K>, object: &K, finalizer: &str) -> Result<(), ReconcileError> {
        remove_finalizer(stored, object, finalizer).await
    }
}
