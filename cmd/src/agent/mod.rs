//! `pintle agent`: parses and validates the agent's configuration, and runs the node library with it.

mod cni_dir;
mod registration;
mod registries;
mod resident;
mod stop_timeout;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use pintle_api::family::Family;
use pintle_api::names;
use pintle_api::quantity::Quantity;
use pintle_base::task::Group;
use pintle_base::text;
use pintle_common::config::{DEFAULT_CLUSTER_CIDR, DEFAULT_SERVICE_CIDR, Runtime, node_names};
use pintle_common::exit::{self, Exit};
use pintle_common::yaml;
use pintle_etcdctl::go::duration;
use pintle_node::options::{INGRESS_PORT, MAX_PODS};
use pintle_node::pod_spec::sysctls::Allowed;
use pintle_node::pressure_signals::Soft;
use pintle_node::pressure_signals::Thresholds;
use pintle_node::shutdown::{Periods, Shutdown};
use pintle_node::{NodeOptions, RuntimeChoice, Trust, join, pressure};
use serde::{Deserialize, Serialize};

pub(crate) use self::cni_dir::CONFLIST;
use self::registration::CloudProvider;
use crate::address::{self, Installed, Role};
use crate::install::upgrade::follower;
use crate::networks::{self, NodeAddresses};
use crate::units::{self, Amount};

/// Runs the agent until it receives a stop signal. Its containers and its dataplane process keep running.
pub async fn run(args: AgentArgs, log_flags: Vec<String>) -> Result<()> {
    let only_checks = args.check_config;
    let (installed, config, mut options) = tokio::task::spawn_blocking(move || configure(args)).await??;
    if only_checks {
        return Ok(());
    }

    if config.runtime == Runtime::Cri {
        options.dataplane_arguments = Some([vec!["dataplane".to_owned()], log_flags].concat());
    }
    let group = Group::new("agent");
    if config.nodes > 1 {
        crate::member::raise_file_limit()?; // each node has a connection of its own
    }
    let shutdown = options.shutdown.clone();
    let fencing = options.fencing.clone();
    if !shutdown.periods.all.is_zero() {
        stop_timeout::warn_if_fixed(shutdown.time_limit());
    }
    pintle_common::signals::stop_after(&group, async move {
        if is_shutting_down().await {
            stop_timeout::extend(shutdown.time_limit());
            shutdown.prepare().await;
        }
        fencing.disarm().await;
    })?;
    if let Some(installed) = installed {
        installed.watch(options.node_ip, Role::Agent, &group)?;
        address::wait_for_due_change(options.node_ip, &group).await;
        if group.token().is_cancelled() {
            return Ok(());
        }
    }
    group.spawn_until_stopped("resident", resident::shed_after_start());
    let nodes = node_names(&config.name, config.nodes).into_iter().map(|name| {
        let mut options = options.clone();
        if config.nodes > 1 {
            options.data_dir = options.data_dir.join(&name);
        }
        options.node_name = name;
        options.upgrade = pintle_node::UpgradeHook::default();
        follower::start_for_agent(options.upgrade.clone(), options.data_dir.clone(), &group);
        pintle_node::run_agent(options, &group)
    });
    futures::future::try_join_all(nodes).await?;
    if let Some(panic) = group.panicked() {
        bail!("agent ends: {panic}");
    }
    group.stop(STOP).await.context("stop the agent")
}

/// Runs a dataplane process, which its agent reaches at `socket`.
pub(crate) async fn run_dataplane(socket: &std::path::Path) -> Result<()> {
    tokio::spawn(resident::shed_after_start());
    pintle_node::dataplane::run_process(socket).await.context("the process for Ingress and DNS")
}

/// Reads the configuration and the files that it names. Blocks.
fn configure(args: AgentArgs) -> Result<(Option<Installed>, AgentConfig, NodeOptions)> {
    // An address from a flag is the operator's choice.
    let installed = if args.node_ip.is_some() { None } else { args.config.as_deref().and_then(Installed::detect) };
    let config = AgentConfig::load(args)?;
    let options = with_pod_settings(&config, options(&config)?)?;
    Ok((installed, config, options))
}

/// Whether the agent is stopping because the machine is shutting down. Otherwise its pods keep running.
async fn is_shutting_down() -> bool {
    let result = tokio::task::spawn_blocking(|| Command::new("systemctl").arg("is-system-running").output());
    match pintle_base::clock::timeout(STOP, result).await {
        Ok(Ok(Ok(output))) => output.stdout.trim_ascii() == b"stopping",
        _ => false,
    }
}

/// Rejects invalid Node names. A server would reject them too, but only after the agent had waited for its certificate.
fn check_names(config: &AgentConfig) -> Result<()> {
    for name in node_names(&config.name, config.nodes) {
        let wrong = [names::dns_subdomain(&name), names::label_value(&name)].concat();
        if let Some(rule) = wrong.first() {
            let text = format!(
                "{name:?} cannot be the name of a node: {rule}. Give another with --name, or `name` in the configuration; without one it is \
                 the host's name"
            );
            return Err(exit::with(Exit::Usage, text));
        }
    }
    Ok(())
}

/// Validates the configuration and turns it into the options of the node library.
pub(crate) fn options(config: &AgentConfig) -> Result<NodeOptions> {
    if config.nodes == 0 || (config.nodes > 1 && config.runtime != Runtime::Simulated) {
        bail!("an agent is one node; only simulated ones can be more: give --runtime simulated with --nodes");
    }
    if config.servers.is_empty() {
        bail!("no server given: set the API's address with --server HOST:PORT, or `servers` in the configuration");
    }
    check_names(config)?;
    join::endpoints(&config.servers)?;
    let is_dual = networks::pairs(&config.cluster_cidr, &config.service_cidr)?.len() > 1;
    let runtime = match config.runtime {
        Runtime::Simulated => RuntimeChoice::Simulated,
        Runtime::Cri => RuntimeChoice::Cri {
            socket: config.runtime_endpoint.clone().unwrap_or_else(|| "/run/containerd/containerd.sock".into()),
        },
    };
    let address =
        config.node_ip.context("no node address given: set it with --node-ip, or `node-ip` in the configuration")?;
    if is_dual != address.ipv6.is_some() && config.runtime == Runtime::Cri {
        bail!("only one of cluster-cidr and node-ip has IPv6; for dual stack give it to both, after a comma");
    }
    let family = Family::primary(&config.cluster_cidr);
    if family == Family::V6 && address.first.is_ipv4() && config.runtime == Runtime::Cri {
        bail!("cluster-cidr is IPv6-only, and node-ip is {}; write this node's IPv6 address", address.first);
    }
    // The runtime gets paths below the data and log directories, and has another working directory.
    let data_dir = std::path::absolute(&config.data_dir).context("find data-dir")?;
    let mut options = NodeOptions::new(&config.name, data_dir, address.first, runtime);
    options.node_ipv6 = address.ipv6;
    options.servers.clone_from(&config.servers);
    let (pin, token) = match config.token.split('.').collect::<Vec<_>>()[..] {
        ["pintle1", pin, id, secret] => (Some(pin.to_owned()), Some(format!("{id}.{secret}"))),
        [""] => (None, None),
        _ => bail!("this is not a join token; `pintle token create` prints one"),
    };
    options.token = token;
    options.trust = match (&config.ca_file, pin) {
        (Some(path), _) => Some(Trust::CaFile(path.clone())),
        (None, Some(pin)) => Some(Trust::CaHash(pin)),
        (None, None) => None,
    };
    options.network.cni_conf_dir = config.cni_conf_dir.clone().unwrap_or_else(|| cni_dir::default(&options));
    if let Some(path) = &config.resolv_conf {
        options.resolv_conf.clone_from(path);
    }
    match &config.log_dir {
        Some(directory) => {
            options.log_dir = std::path::absolute(directory).context("find log-dir")?;
            options.log_links = pintle_node::plugins::var_log::links(&options.log_dir);
        }
        None if config.runtime == Runtime::Cri => {
            (options.log_dir, options.log_links) = ("/var/log/pods".into(), Some("/var/log/containers".into()));
        }
        None => (),
    }
    if let Some(size) = &config.log_spool_size {
        options.log_spool_bytes = units::size("log-spool-size", size, 1 << 20)?;
    }
    if config.runtime == Runtime::Cri {
        options.pressure = pressure(config)?;
        options.reserved = reserved(config)?;
    }
    registration::fill(config, &mut options)?;
    options.seccomp_default = config.seccomp_default;
    options.static_pods.clone_from(&config.static_pod_path);
    options.kubelet_port = Some(config.kubelet_port).filter(|port| *port > 0 && config.nodes == 1);
    options.shutdown = Shutdown::new(periods(config)?);
    options.network.own = config.pod_network == PodNetwork::Pintle;
    options.network.policies &= config.network_policies;
    options.network.always_tunnel = config.tunnel == Tunnel::Always;
    options.network.ingress_port =
        Some(config.ingress_port).filter(|port| *port > 0 && options.network.ingress_port.is_some());
    options.sysctls = Allowed::new(config.allowed_unsafe_sysctls.clone())
        .map_err(|text| anyhow!("allowed-unsafe-sysctls: {text}"))?;
    options.network.cluster_cidr.clone_from(&config.cluster_cidr);
    options.network.service_cidr.clone_from(&config.service_cidr);
    options.network.stub_domains = config
        .stub_domains
        .iter()
        .map(|(domain, servers)| (domain.clone(), servers.iter().map(|server| SocketAddr::new(*server, 53)).collect()))
        .collect();
    options.cluster_domain.clone_from(&config.cluster_domain);
    match config.cluster_dns {
        IpAddr::V4(address) if family == Family::V4 => options.cluster_dns = address,
        address if address == options.dns_address() || address == AgentConfig::default().cluster_dns => (),
        address => bail!("cluster-dns is {address}; write the tenth address of service-cidr"),
    }
    Ok(options)
}

/// Adds what only a running agent needs, so that a mistake in it does not stop `pintle uninstall`.
fn with_pod_settings(config: &AgentConfig, mut options: NodeOptions) -> Result<NodeOptions> {
    options.pod_pids_limit = match config.pod_pids_limit {
        None | Some(-1) => None,
        // The kernel refuses a limit above the number of possible pids.
        Some(limit @ 1..=4_194_304) => Some(limit.unsigned_abs()),
        Some(limit) => bail!("pod-pids-limit is {limit}; write a number from 1 to 4194304, or -1 for no limit"),
    };
    // IPv6 needs 1280 bytes, also inside the tunnel.
    let smallest_mtu = if Family::V6.part(&config.cluster_cidr).is_some() { 1350 } else { 576 };
    if let Some(device) = &config.watchdog_device {
        options.watchdog_device.clone_from(device);
    }
    options.pod_mtu = match config.pod_mtu {
        Some(_) if config.pod_network == PodNetwork::Other => {
            bail!("pod-mtu has no effect with pod-network: other; set the MTU in that network plugin")
        }
        Some(mtu) if !(smallest_mtu..=65_535).contains(&mtu) => {
            bail!("pod-mtu is {mtu}; write a number from {smallest_mtu} to 65535, or leave it out")
        }
        mtu => mtu,
    };
    registries::fill(config, &mut options)?;
    Ok(options)
}

/// Parses the grace periods for graceful node shutdown.
fn periods(config: &AgentConfig) -> Result<Periods> {
    let read =
        |key: &str, text: &str| duration(text).map_err(|_| anyhow!("{key} is {text:?}; write a time such as 30s"));
    let all = read("shutdown-grace-period", &config.shutdown_grace_period)?;
    let critical = read("shutdown-grace-period-critical-pods", &config.shutdown_grace_period_critical_pods)?;
    if critical > all {
        bail!("shutdown-grace-period-critical-pods is a part of shutdown-grace-period, and cannot be longer");
    }
    Ok(Periods { all, critical })
}

/// Parses the soft eviction thresholds and their grace periods.
fn soft(config: &AgentConfig) -> Result<Soft> {
    let thresholds = Thresholds::only(&config.eviction_soft).map_err(|text| anyhow!("eviction-soft: {text}"))?;
    let mut patience = BTreeMap::new();
    for (name, signal) in thresholds.named() {
        let Some(text) = config.eviction_soft_grace_period.get(name) else {
            bail!("eviction-soft-grace-period lacks {name}; write how long the threshold may be crossed, such as 90s");
        };
        let time = duration(text)
            .map_err(|_| anyhow!("eviction-soft-grace-period: {name} is {text:?}; write a time such as 90s"));
        patience.insert(signal, time?);
    }
    if let Some(name) = config.eviction_soft_grace_period.keys().find(|name| !config.eviction_soft.contains_key(*name))
    {
        bail!("eviction-soft-grace-period names {name}, and eviction-soft does not");
    }
    Ok(Soft { thresholds, patience, grace: config.eviction_max_pod_grace_period.into() })
}

/// Parses the settings for node-pressure eviction and image garbage collection.
fn pressure(config: &AgentConfig) -> Result<pressure::Settings> {
    let thresholds = Thresholds::new(&config.eviction_hard).map_err(|text| anyhow!("eviction-hard: {text}"))?;
    let images @ (high, low) = (config.image_gc_high_threshold_percent, config.image_gc_low_threshold_percent);
    if high > 100 || low >= high {
        bail!(
            "image-gc-high-threshold-percent is {high} and image-gc-low-threshold-percent {low}; write percentages, the first one higher"
        );
    }
    Ok(pressure::Settings { thresholds, images, soft: soft(config)? })
}

/// Validates the resources that are reserved for the system.
fn reserved(config: &AgentConfig) -> Result<BTreeMap<String, String>> {
    for (name, amount) in &config.reserved {
        if !["cpu", "memory", "ephemeral-storage"].contains(&name.as_str()) {
            bail!("reserved: {name:?} is none of cpu, memory, ephemeral-storage");
        }
        if !amount.parse::<Quantity>().is_ok_and(|amount| !amount.is_negative()) {
            bail!("reserved: {name} is {amount:?}; write an amount, such as 500m or 1Gi");
        }
    }
    Ok(config.reserved.clone())
}

/// The time that the agent's tasks get to stop. Containers keep running.
const STOP: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
#[command(
    after_help = "For a first try:  pintle agent --server 10.0.0.1:6443 --node-ip 10.0.0.11 --token \"$(cat token)\"\n\
                  `pintle token create` on a server prints the token. Options can also be set in the configuration file."
)]
pub struct AgentArgs {
    /// Configuration file (YAML)
    #[arg(long, env = "PINTLE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Name of the node, in lower case; default: the host name
    #[arg(long, env = "PINTLE_NODE_NAME")]
    name: Option<String>,
    /// API address of a server, host:port; can be repeated. One is enough: the agent discovers the others
    #[arg(long = "server", env = "PINTLE_SERVERS", value_delimiter = ',', value_name = "ADDRESS")]
    servers: Vec<String>,
    /// Token to join with (`pintle token create`); needed only for the first start
    #[arg(long, env = "PINTLE_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// File that holds the token; unlike a command line, other users cannot read it
    #[arg(long, env = "PINTLE_TOKEN_FILE", value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Data directory
    #[arg(long, env = "PINTLE_DATA_DIR", value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Socket of the container runtime (CRI)
    #[arg(long, env = "PINTLE_RUNTIME_ENDPOINT", value_name = "SOCKET")]
    runtime_endpoint: Option<PathBuf>,
    /// Directory in which the runtime looks for CNI configuration; default: /etc/cni/net.d
    #[arg(long, env = "PINTLE_CNI_CONF_DIR", value_name = "DIRECTORY")]
    cni_conf_dir: Option<PathBuf>,
    /// IP address at which other nodes reach this one; for dual stack, add an IPv6 address after a comma. Required
    #[arg(long, env = "PINTLE_NODE_IP", value_name = "ADDRESS")]
    node_ip: Option<NodeAddresses>,
    /// File with the machine's resolvers, for pods and for names outside the cluster; default: /etc/resolv.conf
    #[arg(long, env = "PINTLE_RESOLV_CONF", value_name = "FILE")]
    resolv_conf: Option<PathBuf>,
    /// How pods are run
    #[arg(long, value_enum)]
    runtime: Option<Runtime>,
    /// Nodes in this one process, `<name>-1` and so on; more than one only with the simulated runtime
    #[arg(long, env = "PINTLE_NODES", value_name = "N")]
    nodes: Option<u16>,
    /// Only check the settings and the files that they name
    #[arg(long, hide = true)]
    check_config: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Tunnel {
    /// Tunnel if there is a router between the two nodes, or if probes show that only the tunnel works.
    Auto,
    /// Tunnel even within one network segment, for networks that drop pod traffic, as cloud networks do.
    Always,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PodNetwork {
    Pintle,
    /// Another CNI plugin provides the pod network, such as Calico or Cilium.
    Other,
}

/// An agent's configuration file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct AgentConfig {
    /// The name of the Node. Default: the host name.
    pub name: String,
    /// Directory for the agent's credentials, checkpoints and volumes. Default: `/var/lib/pintle-agent`.
    pub data_dir: PathBuf,
    /// The API addresses of the servers. The agent learns of further servers from the cluster.
    pub servers: Vec<String>,
    /// The join token, from `pintle token create`.
    pub token: String,
    /// File that holds the token, if `token` is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// The cluster's `ca.crt`, in place of the hash in the token.
    pub ca_file: Option<PathBuf>,
    /// The node's address; for dual stack, add an IPv6 address after a comma.
    pub node_ip: Option<NodeAddresses>,
    /// Labels that the Node gets at each start.
    pub node_labels: BTreeMap<String, String>,
    /// Taints that the Node gets when it is created, each as `key=value:effect`.
    pub node_taints: Vec<String>,
    /// The most pods that the node runs. Default: 110.
    pub max_pods: u16,
    /// The most processes and threads that one pod may have. Unset or -1: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_pids_limit: Option<i64>,
    /// `external` if a cloud controller manager initializes the Node. Default: `none`.
    pub cloud_provider: CloudProvider,
    /// The cloud provider's ID for this machine.
    pub provider_id: Option<String>,
    /// `cri` runs real containers, `simulated` none. Default: `cri`.
    pub runtime: Runtime,
    /// How many simulated nodes this process runs. Default: 1.
    pub nodes: u16,
    /// The socket of the container runtime. Default: containerd's.
    pub runtime_endpoint: Option<PathBuf>,
    /// Where the agent writes the CNI configuration; it must be the directory that the runtime reads.
    pub cni_conf_dir: Option<PathBuf>,
    /// The resolver configuration for pods and cluster DNS, instead of /etc/resolv.conf.
    pub resolv_conf: Option<PathBuf>,
    /// The directory for container logs. Unset: /var/log/pods, with links for log collectors in /var/log/containers.
    /// If it ends in `var-log/pods`, hostPath volumes get its parent in place of `/var/log`.
    pub log_dir: Option<PathBuf>,
    /// Disk space for log lines that the servers have not collected yet; 0 disables the spool. Unset: 256Mi.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_spool_size: Option<Amount>,
    /// Whether containers without a seccomp profile get the runtime's default profile.
    /// Default: `false`.
    pub seccomp_default: bool,
    /// Whether this agent enforces NetworkPolicies; another network plugin may do it instead.
    /// Default: `true`.
    pub network_policies: bool,
    /// The provider of the pod network.
    /// `pintle` (the default), or `other` for another CNI plugin.
    pub pod_network: PodNetwork,
    /// When pod traffic between two nodes goes through a tunnel.
    /// `auto` (the default) across routers and where direct routes fail, or `always`.
    pub tunnel: Tunnel,
    /// The MTU of pods. Unset: that of the interface with `node-ip` or of the default route, whichever is smaller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_mtu: Option<u32>,
    /// The watchdog that resets this machine, if the servers have `fencing` set. Unset: /dev/watchdog.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watchdog_device: Option<PathBuf>,
    /// The port on which this agent serves Ingresses; 0 disables it.
    /// Default: 10244.
    pub ingress_port: u16,
    /// The directory with the manifests of this node's static pods.
    pub static_pod_path: Option<PathBuf>,
    /// The port of the kubelet-compatible endpoints for tools; 0 disables it.
    /// Default: 0.
    pub kubelet_port: u16,
    /// Resources reserved for the system: `cpu`, `memory`, `ephemeral-storage`.
    pub reserved: BTreeMap<String, String>,
    /// Hard eviction thresholds for memory and disk, as in the kubelet's configuration.
    /// Default: 100Mi of memory, and 5% of disk space and inodes.
    pub eviction_hard: BTreeMap<String, String>,
    /// Eviction thresholds that may be crossed for a grace period.
    pub eviction_soft: BTreeMap<String, String>,
    /// The grace period of each soft threshold, such as `memory.available: 90s`.
    pub eviction_soft_grace_period: BTreeMap<String, String>,
    /// Seconds that pods have to terminate in a soft eviction. Default: 0.
    pub eviction_max_pod_grace_period: u32,
    /// How long pods have to terminate when the machine shuts down. Default: `0s`, which turns this off.
    pub shutdown_grace_period: String,
    /// The part of that period which is reserved for critical pods. Default: `0s`.
    pub shutdown_grace_period_critical_pods: String,
    /// Usage of the image file system above which unused images are removed. Default: 85.
    pub image_gc_high_threshold_percent: u8,
    /// Usage down to which they are removed. Default: 80.
    pub image_gc_low_threshold_percent: u8,
    /// A kubelet's `CredentialProviderConfig`, or a directory of them: the plugins that give registry credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// The directory with the executables of these plugins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    /// Sysctls that pods may set besides the safe ones, such as `net.core.somaxconn` or `kernel.msg*`.
    pub allowed_unsafe_sysctls: Vec<String>,
    /// The domain of the cluster DNS, the same on all machines. Default: `cluster.local`.
    pub cluster_domain: String,
    /// The address of the cluster DNS that pods use. Default: `10.96.0.10`; without IPv4, the tenth of `service-cidr`.
    pub cluster_dns: IpAddr,
    /// The network of the pods, the same on all machines. Default: `10.244.0.0/16`.
    pub cluster_cidr: String,
    /// The network of the Services, the same on all machines. Default: `10.96.0.0/16`.
    pub service_cidr: String,
    /// DNS stub domains, each with the addresses of its resolvers (port 53).
    pub stub_domains: BTreeMap<String, Vec<IpAddr>>,
}

impl Default for AgentConfig {
    fn default() -> Self {
        Self {
            name: std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned(),
            data_dir: "/var/lib/pintle-agent".into(),
            servers: Vec::new(),
            token: String::new(),
            token_file: None,
            ca_file: None,
            node_ip: None,
            node_labels: BTreeMap::new(),
            node_taints: Vec::new(),
            max_pods: MAX_PODS,
            pod_pids_limit: None,
            cloud_provider: CloudProvider::None,
            provider_id: None,
            runtime: Runtime::Cri,
            nodes: 1,
            runtime_endpoint: None,
            cni_conf_dir: None,
            resolv_conf: None,
            log_dir: None,
            log_spool_size: None,
            seccomp_default: false,
            network_policies: true,
            pod_network: PodNetwork::Pintle,
            tunnel: Tunnel::Auto,
            pod_mtu: None,
            watchdog_device: None,
            ingress_port: INGRESS_PORT,
            static_pod_path: None,
            kubelet_port: 0,
            reserved: BTreeMap::new(),
            eviction_hard: BTreeMap::new(),
            eviction_soft: BTreeMap::new(),
            eviction_soft_grace_period: BTreeMap::new(),
            eviction_max_pod_grace_period: 0,
            shutdown_grace_period: "0s".into(),
            shutdown_grace_period_critical_pods: "0s".into(),
            image_gc_high_threshold_percent: 85,
            image_gc_low_threshold_percent: 80,
            image_credential_provider_config: None,
            image_credential_provider_bin_dir: None,
            allowed_unsafe_sysctls: Vec::new(),
            cluster_domain: "cluster.local".into(),
            cluster_dns: IpAddr::from([10, 96, 0, 10]),
            service_cidr: DEFAULT_SERVICE_CIDR.into(),
            cluster_cidr: DEFAULT_CLUSTER_CIDR.into(),
            stub_domains: BTreeMap::new(),
        }
    }
}

/// Reads the token from a file. A missing file gives an empty token, because a node that has joined needs none.
fn read_token(path: &Path) -> Result<String> {
    match text::read(path).map_err(std::io::Error::from) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            tracing::warn!(file = %path.display(), "there is no token file; without it this node cannot join, if it has not yet");
            Ok(String::new())
        }
        Err(error) => Err(error).with_context(|| format!("read token file {}", path.display())),
    }
}

/// Lowercases a name as the kubelet does: host names often have capitals, which Node names cannot.
fn node_name(given: &str) -> String {
    given.trim().to_lowercase()
}

impl AgentConfig {
    /// Reads a configuration file as `--config` does, without flags and environment. Leaves `token-file` unread.
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let config: Self = yaml::read(path)?;
        Ok(Self { name: node_name(&config.name), ..config })
    }

    fn load(args: AgentArgs) -> Result<Self> {
        let mut config = match &args.config {
            Some(path) => Self::read(path)?,
            None => Self::default(),
        };
        config.name = node_name(&args.name.unwrap_or(config.name));
        // A token from the command line overrides both `token` and `token-file`.
        if let Some(token) = args.token {
            (config.token, config.token_file) = (token, None);
        } else if args.token_file.is_some() {
            (config.token, config.token_file) = (String::new(), args.token_file);
        }
        if config.token.is_empty()
            && let Some(path) = &config.token_file
        {
            config.token = read_token(path)?;
        }
        config.data_dir = args.data_dir.unwrap_or(config.data_dir);
        config.node_ip = args.node_ip.or(config.node_ip);
        config.resolv_conf = args.resolv_conf.or(config.resolv_conf);
        config.runtime = args.runtime.unwrap_or(config.runtime);
        config.nodes = args.nodes.unwrap_or(config.nodes);
        config.runtime_endpoint = args.runtime_endpoint.or(config.runtime_endpoint);
        config.cni_conf_dir = args.cni_conf_dir.or(config.cni_conf_dir);
        if !args.servers.is_empty() {
            config.servers = args.servers;
        }
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(arguments: &[&str]) -> Result<AgentConfig> {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            args: AgentArgs,
        }
        let line = std::iter::once("agent").chain(arguments.iter().copied());
        AgentConfig::load(<Line as clap::Parser>::try_parse_from(line)?.args)
    }

    pub(super) fn default_options() -> NodeOptions {
        NodeOptions::new("w1", "/nowhere".into(), [10, 0, 0, 1].into(), RuntimeChoice::Simulated)
    }

    fn settings(config: &AgentConfig) -> Result<NodeOptions> {
        with_pod_settings(config, default_options())
    }

    #[test]
    fn relative_directories_become_absolute() {
        let arguments = ["--name=w1", "--server=10.0.0.1:6443", "--node-ip=10.0.0.2", "--data-dir=data"];
        let mut config = load(&arguments).expect("valid");
        config.log_dir = Some("logs".into());
        let options = options(&config).expect("valid");
        assert!(options.data_dir.is_absolute() && options.log_dir.is_absolute());
    }

    #[test]
    fn a_node_is_called_as_its_host_in_lower_case_or_refused_at_once() {
        let called = |name: &str| {
            let config = load(&["--name", name, "--server", "10.0.0.1:6443", "--node-ip", "10.0.0.2"])?;
            options(&config).map(|options| options.node_name)
        };
        assert_eq!(called(" Worker-1.Example\n").expect("a name"), "worker-1.example");
        let long = "a".repeat(64);
        for name in ["Worker_1", "wörker", "worker 1", "a-", "", long.as_str()] {
            let error = called(name).expect_err(name).to_string();
            assert!(error.contains("cannot be the name of a node: ") && error.contains("--name"), "{error}");
        }
        assert!(called("Worker_1").expect_err("refused").to_string().contains("lower case alphanumeric characters"));
    }

    #[test]
    fn what_cannot_be_reached_or_used_is_refused_before_the_node_joins() {
        let directory = tempfile::tempdir().expect("tempdir");
        let path = directory.path().join("config");
        let refused = |text: &str| {
            std::fs::write(&path, format!("name: a\nnode-ip: 10.0.0.2\n{text}\n")).expect("write");
            let config = load(&["--config", path.to_str().expect("text")]).expect("settings");
            options(&config).expect_err(text).to_string()
        };
        assert!(refused("servers: [\"http://10.0.0.1:6443\"]").contains("http://10.0.0.1:6443"));
        assert!(refused("servers: [a]\ncluster-cidr: 10.244.0.0").contains("cluster-cidr"));
        assert!(refused("servers: [a]\ncluster-dns: fd00::a").contains("cluster-dns is fd00::a"));
        assert!(refused("servers: [a]\neviction-hard: {memory: 1Gi}").contains("eviction-hard: \"memory\" is none of"));
        assert!(refused("servers: [a]\nimage-gc-low-threshold-percent: 90").contains("the first one higher"));
        assert!(refused("servers: [a]\nreserved: {cpu: many}").contains("reserved: cpu is \"many\""));
        assert!(refused("servers: [a]\nreserved: {gpu: 1}").contains("reserved: \"gpu\" is none of"));
        assert!(
            refused("servers: [a]\nnode-labels: {node-role.kubernetes.io/worker: x}").contains("kubectl label node a ")
        );
        assert!(refused("servers: [a]\nnode-labels: {a b: x}").contains("\"a b\" cannot be a key"));
        assert!(refused("servers: [a]\nnode-taints: [gpu=yes]").contains("write key=value:effect"));
        assert!(refused("servers: [a]\nnode-taints: [\"a=b c:NoExecute\"]").contains("cannot be the value of a"));
        assert!(refused("servers: [a]\nnode-taints: [\"a=1:NoExecute\", \"a:NoExecute\"]").contains("twice"));
        assert!(refused("servers: [a]\nmax-pods: 0").contains("max-pods is 0"));
    }

    #[test]
    fn the_cni_directory_is_the_machines_unless_a_flag_names_another() {
        let directory = |more: &[&str]| {
            let given = ["--name", "a", "--server", "a", "--node-ip", "10.0.0.2", "--data-dir", "/nowhere"];
            options(&load(&[&given, more].concat()).expect("loaded")).expect("valid").network.cni_conf_dir
        };
        assert_eq!(directory(&[]), Path::new("/etc/cni/net.d"));
        assert_eq!(directory(&["--cni-conf-dir", "/own"]), Path::new("/own"));
        assert_eq!(directory(&["--runtime", "simulated"]), Path::new("/nowhere/cni"));
        assert_eq!(directory(&["--runtime-endpoint", "/tmp/private.sock"]), Path::new("/nowhere/cni"));
    }

    #[test]
    fn the_pids_limit_is_one_that_the_kernel_takes() {
        let limit = |pod_pids_limit| {
            settings(&AgentConfig { pod_pids_limit, ..AgentConfig::default() }).ok().map(|set| set.pod_pids_limit)
        };
        assert_eq!([None, Some(-1), Some(100)].map(limit), [Some(None), Some(None), Some(Some(100))]);
        assert_eq!([Some(0), Some(-2), Some(1 << 23)].map(limit), [None; 3]);
    }

    #[test]
    fn a_token_may_come_from_a_file() {
        let directory = tempfile::tempdir().expect("tempdir");
        let (token, config) = (directory.path().join("token"), directory.path().join("config"));
        std::fs::write(&token, "pintle1.a.b.c\n").expect("write");
        std::fs::write(&config, format!("token-file: {}\n", token.display())).expect("write");
        let (token, config) = (token.to_str().expect("text"), config.to_str().expect("text"));
        assert_eq!(load(&["--token-file", token]).expect("loaded").token, "pintle1.a.b.c");
        assert_eq!(load(&["--config", config]).expect("loaded").token, "pintle1.a.b.c");
        assert_eq!(load(&["--config", config, "--token", "x"]).expect("loaded").token, "x");
        assert!(load(&["--token-file", token, "--token", "x"]).is_err(), "one of them is meant");
        std::fs::remove_file(token).expect("remove");
        assert_eq!(load(&["--config", config]).expect("a node that has joined starts").token, "");
    }

    #[test]
    fn an_unusable_pod_mtu_is_refused() {
        let with =
            |mtu, pod_network| settings(&AgentConfig { pod_mtu: Some(mtu), pod_network, ..AgentConfig::default() });
        assert_eq!(with(1400, PodNetwork::Pintle).expect("valid").pod_mtu, Some(1400));
        assert!(with(0, PodNetwork::Pintle).is_err() && with(70_000, PodNetwork::Pintle).is_err());
        assert!(with(1400, PodNetwork::Other).is_err());
    }
}
