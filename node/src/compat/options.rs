//! The released configuration of an agent, which cannot gain fields.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::Taint;

use crate::credential_providers::CredentialProviders;
use crate::options::{NetworkOptions, NodeOptions, RuntimeChoice, Trust};
use crate::pod_spec::sysctls::Allowed;
use crate::pressure_signals;
use crate::shutdown::Shutdown;

/// The configuration of an agent.
#[derive(Clone, Debug)]
pub struct AgentOptions {
    pub node_name: String,
    /// Certificates, pod volumes, logs and checkpoint of this node. One agent per directory.
    pub data_dir: PathBuf,
    /// Whether cached state is saved, so that the agent can restart without a server. Off for a simulated runtime,
    /// which loses its containers with the process: 500 such agents need not keep one disk busy.
    pub checkpoint: bool,
    /// Directory in which the secrets of running pods survive an agent restart, but not a reboot. Used only if it is on
    /// a memory-backed file system. With `None`, secrets stay in process memory.
    pub run_dir: Option<PathBuf>,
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
}

/// Settings beside [`AgentOptions`], for [`crate::run_with`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct AgentSettings {
    /// The most processes and threads that one pod may have; `None` is unlimited.
    pub pod_pids_limit: Option<u64>,
    /// The plugins that give the node registry credentials.
    pub credential_providers: CredentialProviders,
    /// Files in the format of Docker's `config.json`, or named `.dockercfg`. The first that has credentials is used.
    pub docker_config_files: Vec<PathBuf>,
}

impl AgentOptions {
    pub fn new(node_name: impl Into<String>, data_dir: PathBuf, node_ip: IpAddr, runtime: RuntimeChoice) -> Self {
        let options = NodeOptions::new(node_name, data_dir, node_ip, runtime);
        Self {
            node_name: options.node_name,
            data_dir: options.data_dir,
            checkpoint: options.checkpoint,
            run_dir: options.run_dir,
            servers: options.servers,
            server_name: options.server_name,
            trust: options.trust,
            token: options.token,
            node_ip: options.node_ip,
            node_ipv6: options.node_ipv6,
            labels: options.labels,
            taints: options.taints,
            external_cloud: options.external_cloud,
            provider_id: options.provider_id,
            runtime: options.runtime,
            network: options.network,
            cluster_dns: options.cluster_dns,
            cluster_domain: options.cluster_domain,
            resolv_conf: options.resolv_conf,
            lease_renew: options.lease_renew,
            lease_duration: options.lease_duration,
            max_pods: options.max_pods,
            capacity: options.capacity,
            reserved: options.reserved,
            pressure: options.pressure,
            cgroup_root: options.cgroup_root,
            log_dir: options.log_dir,
            log_links: options.log_links,
            log_spool_bytes: options.log_spool_bytes,
            shutdown: options.shutdown,
            static_pods: options.static_pods,
            kubelet_port: options.kubelet_port,
            sysctls: options.sysctls,
            seccomp_default: options.seccomp_default,
        }
    }

    /// The address of cluster DNS. In an IPv6-only cluster it is always the tenth of the Service CIDR.
    pub fn dns_address(&self) -> IpAddr {
        self.current().dns_address()
    }

    /// The addresses of this node, one of each family that it has.
    pub fn node_ips(&self) -> impl Iterator<Item = IpAddr> {
        [self.node_ip].into_iter().chain(self.node_ipv6)
    }

    pub(super) fn current(&self) -> NodeOptions {
        self.clone().with(AgentSettings::default())
    }

    pub(super) fn with(self, settings: AgentSettings) -> NodeOptions {
        NodeOptions {
            node_name: self.node_name,
            data_dir: self.data_dir,
            checkpoint: self.checkpoint,
            run_dir: self.run_dir,
            servers: self.servers,
            server_name: self.server_name,
            trust: self.trust,
            token: self.token,
            node_ip: self.node_ip,
            node_ipv6: self.node_ipv6,
            labels: self.labels,
            taints: self.taints,
            external_cloud: self.external_cloud,
            provider_id: self.provider_id,
            runtime: self.runtime,
            network: self.network,
            cluster_dns: self.cluster_dns,
            cluster_domain: self.cluster_domain,
            resolv_conf: self.resolv_conf,
            lease_renew: self.lease_renew,
            lease_duration: self.lease_duration,
            max_pods: self.max_pods,
            capacity: self.capacity,
            reserved: self.reserved,
            pressure: self.pressure,
            cgroup_root: self.cgroup_root,
            log_dir: self.log_dir,
            log_links: self.log_links,
            log_spool_bytes: self.log_spool_bytes,
            shutdown: self.shutdown,
            static_pods: self.static_pods,
            kubelet_port: self.kubelet_port,
            sysctls: self.sysctls,
            seccomp_default: self.seccomp_default,
            pod_pids_limit: settings.pod_pids_limit,
            credential_providers: settings.credential_providers,
            docker_config_files: settings.docker_config_files,
            pod_mtu: None,
            watchdog_device: crate::options::WATCHDOG_DEVICE.into(),
            fencing: Default::default(),
            upgrade: Default::default(),
            dataplane_arguments: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_options_have_the_defaults_of_the_agent() {
        let runtime = || RuntimeChoice::Cri { socket: "/nowhere/socket".into() };
        let released = AgentOptions::new("w1", "/nowhere".into(), [10, 0, 0, 1].into(), runtime());
        let current = NodeOptions::new("w1", "/nowhere".into(), [10, 0, 0, 1].into(), runtime());

        // The shutdown channels have no value to compare.
        let current = NodeOptions { shutdown: released.shutdown.clone(), ..current };
        assert_eq!(format!("{:?}", released.current()), format!("{current:?}"));
        assert_eq!(released.dns_address(), current.dns_address());
    }

    #[test]
    fn released_options_and_settings_both_reach_the_agent() {
        let released = AgentOptions::new("w1", "/nowhere".into(), [10, 0, 0, 1].into(), RuntimeChoice::Simulated);
        let files = vec![PathBuf::from("config.json")];
        let settings =
            AgentSettings { pod_pids_limit: Some(99), docker_config_files: files.clone(), ..AgentSettings::default() };

        let options = AgentOptions { max_pods: 7, ..released }.with(settings);
        assert_eq!((options.max_pods, options.pod_pids_limit, options.docker_config_files), (7, Some(99), files));
    }
}
