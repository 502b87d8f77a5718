//! What the proxy must know about its node and cluster, beyond the objects in its caches.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Internal. What the agent tells the proxy. The operator's choices are annotations of the IngressClass instead, so that
/// all nodes agree on them.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The directory of the pods' logs, which also gets the access log.
    pub log_dir: Option<PathBuf>,
    /// The CIDR of all pods; with dual stack, two CIDRs separated by a comma.
    pub cluster_cidr: String,
    /// The internal and external addresses of the nodes that the agent knows.
    pub node_addresses: BTreeSet<IpAddr>,
    /// The labels of this node; `None` while they are unknown.
    pub node_labels: Option<BTreeMap<String, String>>,
}
