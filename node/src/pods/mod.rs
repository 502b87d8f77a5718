//! Runs the pods of this node: one pod worker each, from binding to confirmed deletion.
//!
//! Flow: watch of `spec.nodeName` → [`dispatch`] → [`worker`] (observes, [`plan`]s, acts) → runtime; and back:
//! [`observed`] → [`status`] → [`statuses`] → API.
//!
//! Pod workers continue without a server, and a restarted agent adopts what it finds running, even if it knows its pods
//! only from a checkpoint (I10).

pub mod admission;
mod certificates;
pub mod config;
mod container_files;
mod credential_plugin;
mod csi_volumes;
mod deferred;
mod dispatch;
mod env_files;
mod expansion;
mod final_status;
mod hooks;
mod images;
mod keyring;
mod log_files;
pub(crate) mod mirror_status;
mod names;
pub(crate) mod node_logins;
pub mod observed;
mod oom;
mod plan;
mod preemption;
mod probers;
mod probes;
mod pull_records;
pub mod references;
mod resize;
mod restart_all;
pub(crate) mod sandbox_metadata;
mod security;
mod shutdown;
mod slow;
mod start;
mod status;
mod statuses;
mod stop;
pub(crate) mod terminated;
pub mod tokens;
mod userns;
mod volume_manager;
mod withdrawal;
mod worker;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use kube::Api;
use parking_lot::{Mutex, RwLock};
use pintle_base::clock;
use pintle_client::{Recorder, SharedReflector};
use tokio::sync::{Semaphore, watch};

pub use dispatch::Dispatch;
pub use pintle_dataplane::tls::unchecked as unchecked_tls;
pub use statuses::{PodId, Statuses};

use crate::cgroups::Cgroups;
use crate::csi::Drivers;
use crate::devices::Devices;
use crate::dra::Dra;
use crate::evictions::{Evictions, NodePressure};
use crate::fencing_gate::FencingGate;
use crate::manifests::StaticPods;
use crate::network::ipam::Ipam;
use crate::pod_spec;
use crate::pod_spec::resources::Amounts;
use crate::policies::Guard;
use crate::retained_logs::RetainedLogs;
use crate::runtime::{Runtime, RuntimeError};
use crate::usage::Usage;
use admission::Allocation;
use config::NodeFacts;
use observed::{Observed, ObservedSandbox};
use references::References;
use tokens::Tokens;

#[doc(hidden)]
pub use crate::compat::pods::*;

/// State shared by all pod workers.
pub struct Context {
    pub node_name: String,
    pub data_dir: PathBuf,
    pub host_ips: Vec<String>,
    pub facts: NodeFacts,
    pub allocatable: Amounts,
    /// Includes this node's own Node.
    pub nodes: SharedReflector<Node>,
    pub runtime: Arc<dyn Runtime>,
    /// The runtime's name, such as `containerd`, once it has reported it.
    pub runtime_name: RwLock<String>,
    pub services: SharedReflector<Service>,
    pub recorder: Recorder,
    pub references: References,
    pub tokens: Tokens,
    pub statuses: Statuses,
    pub usage: Usage,
    /// Set before the first pod is synced, if the node retains logs.
    pub(crate) retained_logs: OnceLock<RetainedLogs>,
    pub(crate) cgroups: Cgroups,
    pub(crate) host_dns: names::HostDns,
    pub starts: Semaphore,
    /// Replaces `starts` for sandboxes on the pod network.
    pub(crate) cni_starts: Semaphore,
    /// Storage drivers.
    pub drivers: Arc<Drivers>,
    pub devices: Arc<Devices>,
    pub guard: Guard,
    pub evictions: Evictions,
    pub(crate) fencing: FencingGate,
    pub(crate) terminated: terminated::TerminatedPods,
    /// The pods that are gone from the API but still have a worker, by uid.
    pub(crate) orphans: Mutex<BTreeMap<String, Arc<Pod>>>,
    /// The node's pressure conditions.
    pub pressed: watch::Sender<NodePressure>,
    /// The resources and host ports allocated to each pod, by uid.
    pub claims: Mutex<BTreeMap<String, Allocation>>,
    pod_states: preemption::PodStates,
    /// Whether the workers have their pods from a server, rather than from the checkpoint.
    pods_confirmed: AtomicBool,
    /// Whether the machine is shutting down, so that no pod reports itself ready.
    is_shutting_down: AtomicBool,
    deferred: Mutex<deferred::Deferred>,
    pull_records: pull_records::PullRecords,
    pub(crate) node_logins: node_logins::NodeLogins,
    certificates: certificates::Certificates,
    pub(crate) dra: Arc<Dra>,
    pub(crate) clones: crate::volumes::clones::Clones,
    pub(crate) static_pods: StaticPods,
    host_paths: volume_manager::HostPathLocks,
    /// The status of the Ingresses; `None` while the proxy is not known to run.
    pub(crate) ingress_report: watch::Sender<Option<pintle_rules::ingress_status::Report>>,
    /// `None` with another network plugin, or simulated pods.
    pub(crate) ipam: Option<Ipam>,
    /// The cluster CIDRs.
    pub(crate) pod_networks: Vec<ipnet::IpNet>,
    client: kube::Client,
}

impl Context {
    pub fn new(
        client: kube::Client,
        statuses: Statuses,
        recorder: Recorder,
        services: SharedReflector<Service>,
        runtime: Arc<dyn Runtime>,
        node: NodeSetup,
    ) -> Self {
        let usage = Usage::new(Arc::clone(&runtime), &node.name);
        Self {
            usage,
            host_dns: names::HostDns::default(),
            cgroups: Cgroups::new(&node.facts.cgroup_root, &node.allocatable, node.facts.memory_bound),
            retained_logs: OnceLock::new(),
            pull_records: pull_records::PullRecords::new(&node.data_dir),
            node_logins: node_logins::NodeLogins::default(),
            dra: Arc::new(Dra::new(client.clone(), &node.data_dir, &node.name)),
            clones: Default::default(),
            certificates: Default::default(),
            static_pods: StaticPods::new(&node.data_dir),
            host_paths: Default::default(),
            ingress_report: watch::Sender::new(None),
            ipam: None,
            pod_networks: Vec::new(),
            node_name: node.name,
            data_dir: node.data_dir,
            host_ips: node.host_ips,
            facts: node.facts,
            allocatable: node.allocatable,
            nodes: node.nodes,
            runtime,
            runtime_name: RwLock::new("containerd".to_owned()),
            services,
            recorder,
            references: References::new(client.clone()),
            tokens: Tokens::new(client.clone()),
            statuses,
            starts: Semaphore::new(crate::limits::STARTS_IN_FLIGHT),
            cni_starts: Semaphore::new(crate::limits::CNI_STARTS_IN_FLIGHT),
            drivers: node.drivers,
            devices: node.devices,
            guard: node.guard,
            evictions: Evictions::default(),
            fencing: FencingGate::default(),
            terminated: Default::default(),
            orphans: Mutex::default(),
            pressed: node.pressed,
            claims: Mutex::default(),
            pod_states: Default::default(),
            pods_confirmed: AtomicBool::new(false),
            is_shutting_down: AtomicBool::new(false),
            deferred: Mutex::default(),
            client,
        }
    }

    /// Renews the service account tokens of the `pods` that have not terminated.
    pub(crate) async fn renew_tokens(&self, pods: &[Arc<Pod>]) -> Result<(), tokens::TokenError> {
        let running: Vec<_> = pods.iter().filter(|pod| !pod_spec::is_over(pod)).cloned().collect();
        self.tokens.renew_all(&running).await
    }

    /// Returns the total allocation of all pods except the one with this uid.
    pub fn others(&self, uid: &str) -> Allocation {
        deferred::sum(&self.claims.lock(), uid)
    }

    /// Reads this node's Node from the API; `None` on an error or timeout.
    pub async fn fresh_node(&self) -> Option<Arc<Node>> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        let node = clock::timeout(crate::limits::NODE_READ_TIMEOUT, nodes.get(&self.node_name)).await;
        node.ok()?.ok().map(Arc::new)
    }

    /// Lists the runtime's sandboxes and containers of the pod with this uid, newest first.
    pub async fn observe(&self, uid: &str) -> Result<Observed, RuntimeError> {
        let mut observed = Observed::default();
        for sandbox in self.runtime.sandboxes(Some(uid)).await? {
            match self.runtime.sandbox(&sandbox.id).await {
                Ok(found) => observed.sandboxes.push(observed_sandbox(found)),
                Err(error) if error.is_not_found() => (),
                Err(error) => return Err(error),
            }
        }
        for container in self.runtime.containers(Some(uid)).await? {
            match self.runtime.container(&container.id).await {
                Ok(status) => observed.containers.push(observed::container(status, &container.pod_sandbox_id)),
                Err(error) if error.is_not_found() => (),
                Err(error) => return Err(error),
            }
        }
        observed.sandboxes.sort_by_key(|sandbox| std::cmp::Reverse((sandbox.ready, sandbox.created_at)));
        observed.containers.sort_by_key(|container| std::cmp::Reverse((container.attempt, container.created_at)));
        Ok(observed)
    }
}

/// The node's identity, directories and shared components, from which a [`Context`] is built.
pub struct NodeSetup {
    pub name: String,
    pub data_dir: PathBuf,
    pub host_ips: Vec<String>,
    pub facts: NodeFacts,
    pub allocatable: Amounts,
    pub nodes: SharedReflector<Node>,
    pub drivers: Arc<Drivers>,
    pub devices: Arc<Devices>,
    pub guard: Guard,
    pub pressed: watch::Sender<NodePressure>,
}

fn observed_sandbox(found: crate::runtime::Sandbox) -> ObservedSandbox {
    let status = found.status;
    let network = status.network.unwrap_or_default();
    let ips = std::iter::once(network.ip).chain(network.additional_ips.into_iter().map(|ip| ip.ip));
    ObservedSandbox {
        id: status.id,
        ready: status.state == pintle_proto::cri_v1::PodSandboxState::SandboxReady as i32,
        attempt: status.metadata.map_or(0, |metadata| metadata.attempt),
        created_at: status.created_at,
        ips: ips.filter(|ip| !ip.is_empty()).collect(),
        network_namespace: found.network_namespace,
    }
}

/// The desired state of a pod worker.
#[derive(Clone, Debug)]
pub struct Wanted {
    pub pod: Arc<Pod>,
    /// The pod no longer exists in the API, and is terminated without further requests.
    pub gone: bool,
}
