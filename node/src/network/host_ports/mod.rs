//! Host ports of pods, in an nftables table for each address family that exists while a pod has one.
//!
//! Flow: pod specs and the runtime's ready sandboxes → [`rules`] → one transaction; a table that somebody flushed is
//! loaded again. Addresses come from the runtime and not from the pods' status, which is stale without a server (I10).
//! A pod that the checkpoint lacks keeps the rules that the kernel has for it, until a server has listed the pods.

pub(super) mod portmap;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pintle_api::family::Family;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::supervise;
use pintle_client::SharedReflector;
use pintle_dataplane::endpoints::Protocol;
use pintle_proto::cri_v1::PodSandboxState;
use tokio::sync::{Notify, watch};

use super::conntrack::Conntrack;
use super::limits::CONNTRACK_REMOVED_PORTS;
use super::{Alarm, networks};
use crate::options::NodeOptions;
use crate::pod_spec::is_over;
use crate::program::ProgramError;
use crate::readiness::Readiness;
use crate::runtime::{Runtime, RuntimeError, label};
use crate::{limits, nft};
pub(crate) use rules::Mapping;
pub(super) use rules::TABLE;

/// A ready sandbox of a pod that may have host ports.
#[derive(Clone)]
struct Sandbox {
    id: String,
    uid: String,
    addresses: Vec<IpAddr>,
}

/// The pods that may have host ports, by uid.
enum Selection {
    Only(BTreeSet<String>),
    /// Includes pods that are newer than the checkpoint.
    AllBut(BTreeSet<String>),
}

impl Selection {
    fn contains(&self, uid: &str) -> bool {
        match self {
            Self::Only(uids) => uids.contains(uid),
            Self::AllBut(uids) => !uids.contains(uid),
        }
    }
}

/// The handle of the task. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HostPorts {
    pods: SharedReflector<Pod>,
    wake: Arc<Notify>,
    /// The sandboxes whose rules are loaded.
    served: watch::Sender<Vec<Sandbox>>,
}

impl HostPorts {
    /// `pods` are those of this node.
    pub(crate) fn new(pods: SharedReflector<Pod>) -> Self {
        Self { pods, wake: Arc::default(), served: watch::Sender::default() }
    }

    /// Returns once the host ports of a pod, if it has any, lead to `addresses`.
    ///
    /// # Errors
    /// A message for the pod's status if that takes too long.
    pub(crate) async fn wait_for(&self, uid: &str, addresses: &[IpAddr]) -> Result<(), String> {
        if !self.pods_by_uid().contains_key(uid) {
            return Ok(());
        }
        self.wake.notify_one();
        let mut served = self.served.subscribe();
        let is_own =
            |sandbox: &Sandbox| sandbox.uid == uid && addresses.iter().all(|ip| sandbox.addresses.contains(ip));
        match clock::timeout(limits::HOST_PORTS_WAIT, served.wait_for(|served| served.iter().any(is_own))).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err("the rules of the pod's host ports are not loaded yet; the agent's log says why".to_owned()),
        }
    }

    /// The pods that have host ports.
    fn pods_by_uid(&self) -> BTreeMap<String, Arc<Pod>> {
        let pods = self.pods.list().into_iter().filter(|pod| rules::ports(pod).next().is_some());
        pods.filter_map(|pod| Some((pod.metadata.uid.clone()?, pod))).collect()
    }

    /// Keeps the kernel's tables up to date. Runs until dropped. Without a `runtime`, the pods are a kubelet's, and
    /// their status gives their addresses.
    pub(crate) async fn run(self, options: Arc<NodeOptions>, runtime: Option<Arc<dyn Runtime>>, readiness: Readiness) {
        pintle_dataplane::settled(&self.pods).await;
        supervise("agent", "host-ports", || self.follow(Arc::clone(&options), runtime.clone(), &readiness)).await;
    }

    fn uids_without_ports(&self) -> BTreeSet<String> {
        let pods = self.pods.list().into_iter().filter(|pod| rules::ports(pod).next().is_none());
        pods.filter_map(|pod| pod.metadata.uid.clone()).collect()
    }

    /// The mappings that an earlier agent left in the kernel; none once a server has listed the pods.
    async fn inherited_mappings(&self) -> Vec<Mapping> {
        while !self.pods.is_ready() {
            match mappings_in_kernel().await {
                Ok(mappings) => return mappings,
                Err(error) => tracing::warn!(error = %Chain(&error), "rules of host ports not listed, will retry"),
            }
            clock::sleep(limits::PROXY_VERIFY).await;
        }
        Vec::new()
    }

    async fn follow(&self, options: Arc<NodeOptions>, runtime: Option<Arc<dyn Runtime>>, readiness: &Readiness) {
        let (mut changes, mut alarm) = (self.pods.changes(), Alarm::new(readiness, "host ports"));
        let mut tables = Tables::new(options);
        let mut known: Option<Vec<Sandbox>> = None;
        let mut verify_at = clock::now();
        let mut inherited = self.inherited_mappings().await;
        loop {
            if self.pods.is_ready() {
                inherited.clear();
            }
            let pods = self.pods_by_uid();
            let sandboxes = match &runtime {
                Some(_) if pods.is_empty() && inherited.is_empty() => Ok(Vec::new()),
                Some(runtime) => {
                    let wanted = if inherited.is_empty() {
                        Selection::Only(pods.keys().cloned().collect())
                    } else {
                        Selection::AllBut(self.uids_without_ports())
                    };
                    ready_sandboxes(runtime.as_ref(), &wanted, known.as_deref().unwrap_or_default()).await
                }
                None => Ok(reported_sandboxes(&pods)),
            };
            match sandboxes {
                Ok(sandboxes) => known = Some(sandboxes),
                // Containers keep running while the runtime is down, and the heartbeat reports it.
                Err(error) => {
                    tracing::debug!(error = %Chain(&error), "sandboxes not listed, host ports stay as they are")
                }
            }
            if let Some(sandboxes) = &known {
                if verify_at <= clock::now() {
                    tables.verify().await;
                    verify_at = clock::now() + limits::PROXY_VERIFY;
                }
                match tables.update(wanted_mappings(sandboxes, &pods, &inherited)).await {
                    Ok(()) => {
                        alarm.clear();
                        let served = sandboxes.iter().filter(|sandbox| pods.contains_key(&sandbox.uid));
                        self.served.send_replace(served.cloned().collect());
                    }
                    Err(error) => {
                        tracing::warn!(error = %Chain(&error), "rules of host ports not loaded, will retry");
                        alarm.raise(nft::problem("the rules of host ports", &error));
                        clock::sleep(limits::PROXY_VERIFY).await;
                        continue;
                    }
                }
            }
            tokio::select! {
                () = changes.changed() => clock::sleep(limits::PROXY_SETTLE).await,
                () = self.wake.notified() => (),
                // Without a server, a sandbox that ends changes no pod.
                () = clock::sleep(limits::RELIST), if !pods.is_empty() || !inherited.is_empty() => (),
                () = clock::sleep_until(verify_at), if known.is_some() && tables.needs_retry() => (),
            }
        }
    }
}

/// A sandbox whose pod is unknown keeps the `inherited` mappings that lead to it.
fn wanted_mappings(sandboxes: &[Sandbox], pods: &BTreeMap<String, Arc<Pod>>, inherited: &[Mapping]) -> Vec<Mapping> {
    let mut wanted: Vec<Mapping> = Vec::new();
    for sandbox in sandboxes {
        match pods.get(&sandbox.uid) {
            Some(pod) => wanted.extend(rules::mappings(pod, &sandbox.addresses)),
            None => wanted.extend(inherited.iter().filter(|one| sandbox.addresses.contains(&one.target.ip()))),
        }
    }
    wanted
}

async fn mappings_in_kernel() -> Result<Vec<Mapping>, ProgramError> {
    let mut mappings = Vec::new();
    for chain in nft::chains().await? {
        if chain.table == TABLE && chain.name == "ports" {
            let listing = nft::read(&["list", "chain", chain.family.as_str(), TABLE, "ports"]).await?;
            mappings.extend(listing.lines().filter_map(Mapping::parse));
        }
    }
    Ok(mappings)
}

/// The host ports of a pod, according to its status.
pub(crate) fn reported_mappings(pod: &Pod) -> Vec<Mapping> {
    if is_over(pod) {
        return Vec::new();
    }
    rules::mappings(pod, &reported_addresses(pod))
}

fn reported_addresses(pod: &Pod) -> Vec<IpAddr> {
    let reported = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
    reported.filter_map(|ip| ip.ip.parse().ok()).collect()
}

fn reported_sandboxes(pods: &BTreeMap<String, Arc<Pod>>) -> Vec<Sandbox> {
    let of = |(uid, pod): (&String, &Arc<Pod>)| Sandbox {
        id: String::new(),
        uid: uid.clone(),
        addresses: reported_addresses(pod),
    };
    pods.iter().filter(|(_, pod)| !is_over(pod)).map(of).collect()
}

/// The addresses of each pod's newest ready sandbox, by uid.
pub(crate) async fn sandbox_addresses(runtime: &dyn Runtime) -> Result<BTreeMap<String, Vec<IpAddr>>, RuntimeError> {
    let mut sandboxes = ready_sandboxes(runtime, &Selection::AllBut(BTreeSet::new()), &[]).await?;
    sandboxes.retain(|sandbox| !sandbox.addresses.is_empty());
    Ok(sandboxes.into_iter().map(|sandbox| (sandbox.uid, sandbox.addresses)).collect())
}

/// The ready sandboxes of `pods`, oldest first. The addresses of `known` ones are not requested again.
async fn ready_sandboxes(
    runtime: &dyn Runtime,
    pods: &Selection,
    known: &[Sandbox],
) -> Result<Vec<Sandbox>, RuntimeError> {
    let mut listed = runtime.sandboxes(None).await?;
    listed.retain(|sandbox| sandbox.state == PodSandboxState::SandboxReady as i32);
    listed.sort_by(|a, b| (a.created_at, &a.id).cmp(&(b.created_at, &b.id)));
    let mut sandboxes = Vec::new();
    for sandbox in listed {
        let Some(uid) = sandbox.labels.get(label::POD_UID).filter(|uid| pods.contains(uid)) else { continue };
        if let Some(known) = known.iter().find(|known| known.id == sandbox.id && !known.addresses.is_empty()) {
            sandboxes.push(known.clone());
            continue;
        }
        let network = match runtime.sandbox(&sandbox.id).await {
            Ok(found) => found.status.network.unwrap_or_default(),
            Err(error) if error.is_not_found() => continue,
            Err(error) => return Err(error),
        };
        let addresses = [&network.ip].into_iter().chain(network.additional_ips.iter().map(|more| &more.ip));
        let addresses = addresses.filter_map(|ip| ip.parse().ok()).collect();
        sandboxes.push(Sandbox { id: sandbox.id, uid: uid.clone(), addresses });
    }
    Ok(sandboxes)
}

/// The state of the tables in the kernel.
struct Tables {
    options: Arc<NodeOptions>,
    /// The mappings of the last successful load.
    loaded: Vec<Mapping>,
    /// Whether the kernel still has them.
    is_current: bool,
    /// Whether the removal of an earlier release's rules is still due.
    has_portmap_rules: bool,
    conntrack: Conntrack,
    /// Removed UDP mappings that may still have conntrack entries.
    removed: Vec<Mapping>,
}

impl Tables {
    fn new(options: Arc<NodeOptions>) -> Self {
        Self {
            options,
            loaded: Vec::new(),
            is_current: false,
            has_portmap_rules: true,
            conntrack: Conntrack::default(),
            removed: Vec::new(),
        }
    }

    /// Whether [`Self::verify`] has work even without host ports.
    fn needs_retry(&self) -> bool {
        self.has_portmap_rules || self.conntrack.has_failed()
    }

    async fn update(&mut self, wanted: Vec<Mapping>) -> Result<(), ProgramError> {
        if self.is_current && self.loaded == wanted {
            return Ok(());
        }
        let needs_localnet = wanted.iter().any(Mapping::is_on_loopback);
        // It must not be on without the table's rules that protect the loopback address.
        if !needs_localnet {
            self.route_localnet(false).await;
        }
        let text = nft::families().iter().map(|family| rules::transaction(*family, &wanted, &self.options));
        nft::load(text.collect()).await?;
        self.route_localnet(needs_localnet).await;
        // After the load, so that the ports of running pods have no gap.
        self.remove_portmap_rules().await;
        self.removed.extend(self.loaded.iter().filter(|one| one.protocol == Protocol::Udp && !wanted.contains(one)));
        (self.loaded, self.is_current) = (wanted, true);
        self.forget_connections().await;
        Ok(())
    }

    /// Detects changes that other processes made to the tables, and retries the cleanups that failed.
    async fn verify(&mut self) {
        if !self.is_current {
            return;
        }
        for family in nft::families() {
            if let Some(shape) = rules::shape(*family, &self.loaded, &self.options)
                && !nft::is_intact(nft::Table(*family, TABLE), &shape).await
            {
                tracing::warn!(%family, "the table of host ports was changed by another program, loading it again");
                self.is_current = false;
            }
        }
        self.route_localnet(self.is_current && self.loaded.iter().any(Mapping::is_on_loopback)).await;
        if self.is_current && self.has_portmap_rules {
            self.remove_portmap_rules().await;
        }
        if self.is_current && self.conntrack.start_retry() {
            self.forget_connections().await;
        }
    }

    /// Lets packets from and to 127.0.0.1 cross the bridge, or not.
    async fn route_localnet(&self, on: bool) {
        let path = format!("/proc/sys/net/ipv4/conf/{}/route_localnet", self.options.network.bridge);
        let value = if on { "1" } else { "0" };
        // The bridge appears with the first pod.
        if tokio::fs::read_to_string(&path).await.is_ok_and(|now| now.trim() != value)
            && let Err(error) = tokio::fs::write(&path, value).await
        {
            tracing::warn!(%error, path, value, "sysctl for host ports on 127.0.0.1 not set");
        }
    }

    async fn remove_portmap_rules(&mut self) {
        let failures = match nft::chains().await {
            Ok(listed) => portmap::remove(&listed, &networks(&self.options.network.cluster_cidr)).await,
            Err(error) => vec![error],
        };
        for error in &failures {
            tracing::warn!(error = %Chain(error), "host port rules of an earlier release not removed, will retry");
        }
        self.has_portmap_rules = !failures.is_empty();
    }

    async fn forget_connections(&mut self) {
        for family in Family::ALL {
            let is_udp = |one: &Mapping| one.protocol == Protocol::Udp && one.family() == family;
            if !self.loaded.iter().chain(&self.removed).any(is_udp) {
                continue;
            }
            let mut local = self.conntrack.node_addresses();
            local.retain(|address| self.options.dns_addresses().all(|dns| dns != *address));
            let listing = self.conntrack.list(family).await;
            let stale = rules::stale_flows(&listing, &self.removed, &self.loaded, &local);
            self.conntrack.forget(family, &Vec::from_iter(stale)).await;
        }
        if self.conntrack.has_failed() {
            self.removed.truncate(CONNTRACK_REMOVED_PORTS);
        } else {
            self.removed.clear();
        }
    }
}

#[cfg(test)]
mod tests;
