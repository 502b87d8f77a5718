//! The agent's configuration. The caller chooses paths and addresses; everything else has a default.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::Taint;
use pintle_api::family::Family;

#[doc(hidden)]
pub use crate::compat::options::*;
use crate::credential_providers::CredentialProviders;
use crate::fencing_gate::FencingGate;
use crate::pod_spec::sysctls::Allowed;
use crate::shutdown::{Periods, Shutdown};
use crate::upgrade_hook::UpgradeHook;
use crate::{limits, pressure_signals, run_dir};

/// How the servers are authenticated on first contact.
#[derive(Clone, Debug)]
pub enum Trust {
    /// PEM file with the cluster's CA.
    CaFile(PathBuf),
    /// `sha256:<hex>` of the CA certificate; the servers send the certificate along.
    CaHash(String),
}

/// The container runtime to use.
#[derive(Clone, Debug)]
pub enum RuntimeChoice {
    /// CRI v1 at this Unix socket.
    Cri { socket: PathBuf },
    /// Tracks container state without running containers.
    Simulated,
}

/// Default port for Ingresses: below the NodePort and ephemeral port ranges.
pub const INGRESS_PORT: u16 = 10_244;

/// The port of the node's address on which an agent serves cluster DNS to the pods of kubelets, if there are any.
pub(crate) const SHARED_DNS_PORT: u16 = 10_053;

/// Default maximum of pods per node.
pub const MAX_PODS: u16 = limits::MAX_PODS as u16;

/// Internal. The default watchdog for fencing.
#[doc(hidden)]
pub const WATCHDOG_DEVICE: &str = "/dev/watchdog";

/// Default name of the pod bridge.
pub const BRIDGE: &str = "pintle0";

/// Name resolution and service traffic on this node.
#[derive(Clone, Debug)]
pub struct NetworkOptions {
    /// Directory for the CNI configuration, which containerd reads.
    pub cni_conf_dir: PathBuf,
    /// Name of the pod bridge.
    pub bridge: String,
    /// The CIDR of all pods; with dual stack, two CIDRs separated by a comma.
    pub cluster_cidr: String,
    /// The CIDR of all ClusterIPs. No Service can take one of them over through `externalIPs`.
    pub service_cidr: String,
    /// Whether this agent programs services into the kernel.
    pub proxy: bool,
    /// Whether this agent serves cluster DNS on the options' `cluster_dns`, at `dns_port`.
    pub dns: bool,
    pub dns_port: u16,
    /// Domains outside the cluster that have resolvers of their own.
    pub stub_domains: BTreeMap<String, Vec<SocketAddr>>,
    /// Whether this agent sets up the pod network. Otherwise another CNI plugin does, including routes and policies.
    pub own: bool,
    /// Whether this agent watches all nodes, and adds routes to their pods.
    pub routes: bool,
    /// Whether traffic to other nodes' pods is tunnelled even if no router is in between.
    pub always_tunnel: bool,
    /// Whether this agent enforces network policies.
    pub policies: bool,
    /// The port at which this agent serves Ingresses; `None` if it serves none.
    pub ingress_port: Option<u16>,
}

impl NetworkOptions {
    pub fn new(cni_conf_dir: PathBuf) -> Self {
        Self {
            cni_conf_dir,
            bridge: BRIDGE.to_owned(),
            cluster_cidr: "10.244.0.0/16".to_owned(),
            service_cidr: "10.96.0.0/16".to_owned(),
            proxy: true,
            dns: true,
            dns_port: 53,
            stub_domains: BTreeMap::new(),
            own: true,
            routes: true,
            always_tunnel: false,
            policies: true,
            ingress_port: Some(INGRESS_PORT),
        }
    }
}

/// Internal. The configuration of an agent.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct NodeOptions {
    pub node_name: String,
    /// Certificates, pod volumes, logs and checkpoint of this node. One agent per directory.
    pub data_dir: PathBuf,
    /// Whether cached state is saved, so that the agent can restart without a server. Off for a simulated runtime,
    /// which loses its containers with the process: 500 such agents need not keep one disk busy.
    pub checkpoint: bool,
    /// Directory in which the secrets of running pods survive an agent restart, but not a reboot. Used only if it is on
    /// a memory-backed file system. With `None`, secrets stay in process memory.
    pub run_dir: Option<PathBuf>,
    /// The arguments with which this executable calls [`run_process`](crate::dataplane::run_process), before the path of
    /// the socket. Without them or `run_dir`, Ingress and DNS run in the agent's process.
    pub dataplane_arguments: Option<Vec<String>>,
    /// API servers, `host:port` each.
    pub servers: Vec<String>,
    /// Name in the servers' certificates, if not the host of the address used.
    pub server_name: Option<String>,
    pub trust: Option<Trust>,
    /// Bootstrap token, needed only until the node has a certificate. Never logged.
    pub token: Option<String>,
    /// The address under which other nodes reach this one.
    pub node_ip: IpAddr,
    /// With dual stack, its second address.
    pub node_ipv6: Option<IpAddr>,
    pub labels: BTreeMap<String, String>,
    pub taints: Vec<Taint>,
    /// Whether an external cloud controller manager initialises the Node. Pods wait for it, and the addresses it sets
    /// are preserved.
    pub external_cloud: bool,
    /// The Node's `spec.providerID`.
    pub provider_id: Option<String>,
    pub runtime: RuntimeChoice,
    pub network: NetworkOptions,
    /// Ignored in an IPv6-only cluster; see [`Self::dns_address`].
    pub cluster_dns: Ipv4Addr,
    pub cluster_domain: String,
    /// resolv.conf of the machine, for pods that want it and for names outside the cluster.
    pub resolv_conf: PathBuf,
    /// Renew interval and duration of the node's Lease, unless a session with a server overrides them.
    pub lease_renew: Duration,
    pub lease_duration: Duration,
    pub max_pods: usize,
    /// Amounts reported in place of the machine's own: `cpu`, `memory`. For several agents on one machine.
    pub capacity: BTreeMap<String, String>,
    /// Resources reserved for the system: `cpu`, `memory`, `ephemeral-storage`.
    pub reserved: BTreeMap<String, String>,
    /// Thresholds for image garbage collection and node-pressure eviction.
    pub pressure: pressure_signals::Settings,
    /// Parent of all pods' cgroups.
    pub cgroup_root: String,
    /// Directory for container logs. The names below it contain pod uids, so agents may share it.
    pub log_dir: PathBuf,
    /// Directory of symlinks to these logs, for log collectors.
    pub log_links: Option<PathBuf>,
    /// Size of the spool of log lines that wait for the servers; 0 disables log retention.
    pub log_spool_bytes: u64,
    /// Graceful node shutdown.
    pub shutdown: Shutdown,
    /// Directory with the manifests of static pods.
    pub static_pods: Option<PathBuf>,
    /// Port of the kubelet API for monitoring tools; `None` disables it.
    pub kubelet_port: Option<u16>,
    /// Unsafe sysctls that pods may set.
    pub sysctls: Allowed,
    /// Whether containers without a seccomp profile get `RuntimeDefault` instead of `Unconfined`.
    pub seccomp_default: bool,
    /// The most processes and threads that one pod may have; `None` is unlimited.
    pub pod_pids_limit: Option<u64>,
    /// The plugins that give the node registry credentials.
    pub credential_providers: CredentialProviders,
    /// Files in the format of Docker's `config.json`, or named `.dockercfg`. The first that has credentials is used.
    pub docker_config_files: Vec<PathBuf>,
    /// The MTU of pods; `None` for that of the node's network.
    pub pod_mtu: Option<u32>,
    /// Opened only if the servers turn fencing on.
    pub watchdog_device: PathBuf,
    /// Lets the process disarm fencing before it exits.
    pub fencing: FencingGate,
    /// Lets the process take part in upgrades over this agent's connection.
    pub upgrade: UpgradeHook,
}

impl NodeOptions {
    pub fn new(node_name: impl Into<String>, data_dir: PathBuf, node_ip: IpAddr, runtime: RuntimeChoice) -> Self {
        let real = matches!(runtime, RuntimeChoice::Cri { .. });
        let mut network = NetworkOptions::new(data_dir.join("cni"));
        // Simulated containers send no packets, so they need no networking.
        (network.proxy, network.dns, network.routes, network.policies) = (real, real, real, real);
        network.ingress_port = network.ingress_port.filter(|_| real);
        Self {
            node_name: node_name.into(),
            checkpoint: real,
            dataplane_arguments: None,
            run_dir: real.then(|| run_dir::default_run_dir(&data_dir)),
            log_dir: data_dir.join("logs"),
            log_links: None,
            log_spool_bytes: if real { pintle_logs::spool::DEFAULT_BYTES } else { 0 },
            data_dir,
            servers: Vec::new(),
            server_name: None,
            trust: None,
            token: None,
            node_ip,
            node_ipv6: None,
            labels: BTreeMap::new(),
            taints: Vec::new(),
            external_cloud: false,
            provider_id: None,
            runtime,
            network,
            cluster_dns: Ipv4Addr::new(10, 96, 0, 10),
            cluster_domain: "cluster.local".to_owned(),
            resolv_conf: PathBuf::from("/etc/resolv.conf"),
            lease_renew: Duration::from_secs(2),
            lease_duration: Duration::from_secs(8),
            max_pods: limits::MAX_PODS,
            capacity: BTreeMap::new(),
            reserved: BTreeMap::new(),
            pressure: pressure_signals::Settings::none(),
            cgroup_root: "/kubepods".to_owned(),
            shutdown: Shutdown::new(Periods::default()),
            static_pods: None,
            kubelet_port: None,
            sysctls: Allowed::default(),
            seccomp_default: false,
            pod_pids_limit: None,
            credential_providers: CredentialProviders::default(),
            docker_config_files: Vec::new(),
            pod_mtu: None,
            watchdog_device: WATCHDOG_DEVICE.into(),
            fencing: FencingGate::default(),
            upgrade: UpgradeHook::default(),
        }
    }

    /// The address of cluster DNS. In an IPv6-only cluster it is always the tenth of the Service CIDR.
    pub fn dns_address(&self) -> IpAddr {
        match self.network.service_cidr.trim().parse::<ipnet::Ipv6Net>() {
            Ok(services) => std::net::Ipv6Addr::from_bits(services.network().to_bits().saturating_add(10)).into(),
            Err(_) => self.cluster_dns.into(),
        }
    }

    /// The address at which pods reach the host's resolvers: the first of the Service CIDR, which no Service gets.
    ///
    /// Cluster DNS's address would not do: it leads to CoreDNS if that is installed, which would then forward to itself.
    pub(crate) fn dns_forwarder(&self) -> Option<IpAddr> {
        let services = Family::of(self.dns_address()).part(&self.network.service_cidr)?;
        let first = services.parse::<ipnet::IpNet>().ok()?.network();
        (first != self.dns_address()).then_some(first)
    }

    /// The addresses on the loopback interface at which the agent serves DNS.
    pub(crate) fn dns_addresses(&self) -> impl Iterator<Item = IpAddr> {
        [self.dns_address()].into_iter().chain(self.dns_forwarder())
    }

    /// The addresses of this node, one of each family that it has.
    pub fn node_ips(&self) -> impl Iterator<Item = IpAddr> {
        [self.node_ip].into_iter().chain(self.node_ipv6)
    }
}
