//! A server's configuration file, `server.yaml`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use pintle_apiserver::admission::{ConfiguredPlugins, DefaultTolerations, DisabledPlugins, PluginSettings};
use pintle_apiserver::webhook::Receiver;
use pintle_cluster::api_address;
use pintle_cluster::settings::Settings;
use pintle_common::config::{DEFAULT_CLUSTER_CIDR, DEFAULT_SERVICE_CIDR, MemberConfig};
use pintle_common::exit::{self, Exit};
use pintle_common::yaml;
use pintle_controllers::Selection;
use serde::{Deserialize, Serialize};

use super::acme::Acme;
use super::security::Security;
use super::{check, observability, rehearsal};
use crate::backup::BackupConfig;
use crate::units::{self, Amount};

pub(crate) const SHARED_SETTINGS: [&str; 3] = ["service-cidr", "cluster-cidr", "cluster-domain"];
/// Heartbeats are most of an idle server's CPU time. A follower waits for almost five before it campaigns.
const HEARTBEAT_MS: u64 = 100;
/// A shorter interval must be set explicitly, so that a mistyped election timeout is refused.
const SHORTEST_DEFAULT_HEARTBEAT_MS: u64 = 50;
const CONFIRM_UPGRADE_AFTER: Duration = Duration::from_secs(7 * 86_400);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ServerConfig {
    /// This server; must be one of `members`.
    pub name: String,
    /// Directory for the store and the Raft log. Default: `/var/lib/pintle`.
    pub data_dir: PathBuf,
    /// Holds `ca.crt`, `ca.key` and `sa.key`, the same on all servers.
    /// Default: `/etc/pintle/pki`.
    pub pki_dir: PathBuf,
    /// Where the Kubernetes API listens. Default: `0.0.0.0:6443`.
    pub listen_api: SocketAddr,
    /// Where the store's etcd API listens. Default: `0.0.0.0:2379`.
    pub listen_client: SocketAddr,
    /// Where Raft listens for the other servers. Default: `0.0.0.0:2380`.
    pub listen_peer: SocketAddr,
    /// The API's virtual IP: an unused address in the servers' network, which the leader holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_address: Option<IpAddr>,
    /// Additional host names and addresses (SANs) for the API server's certificate.
    pub tls_names: Vec<String>,
    /// This server and others. Without `join`, they bootstrap the cluster together, and all have the same list.
    pub members: Vec<MemberConfig>,
    /// Never bootstrap a cluster, because this server was added to a running one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub join: bool,
    /// This server belongs to a rehearsal, and refuses every setting that reaches outside it. `pintle restore
    /// --rehearsal` sets this. See docs/operate/rehearsal.md.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) rehearsal: bool,
    /// The network of the Services, the same on all machines. Default: `10.96.0.0/16`.
    pub service_cidr: String,
    /// The network of the pods, the same on all machines. Default: `10.244.0.0/16`.
    pub cluster_cidr: String,
    /// The domain of the cluster DNS, the same on all machines. Default: `cluster.local`.
    pub cluster_domain: String,
    /// Networks whose addresses Services may name as `externalIPs`; none by default.
    pub external_ip_ranges: Vec<String>,
    /// The source of addresses for Services of type LoadBalancer.
    /// `workers` (the default) for the nodes, or `none` for another controller.
    pub load_balancers: LoadBalancers,
    /// A pool from which each such Service gets one address: `192.0.2.200-192.0.2.220` or `192.0.2.128/26`. The nodes
    /// announce the addresses.
    pub load_balancer_pool: Vec<String>,
    /// The ACME CA that issues certificates for Ingresses and Gateways.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme: Option<Acme>,
    /// The retention of metrics and logs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub records: Option<observability::Retention>,
    /// Alert thresholds and the notification webhook.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alerts: Option<observability::Alerts>,
    /// External storage that also receives metrics and logs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) export: Option<super::export::Export>,
    /// The schedule and targets of backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupConfig>,
    /// How long all servers run a new version before its upgrade is confirmed without an operator; 0 for never.
    /// Default: `7d`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) confirm_upgrade_after: Option<Amount>,
    /// The controllers to run, the same on all servers: `*` for all, `NAME` for one, `-NAME` to turn one off.
    /// Default: `["*"]`. See docs/operate/controllers.md.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) controllers: Option<Vec<String>>,
    /// Run no scheduler, because another one places the pods. The same on all servers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) disable_scheduler: bool,
    /// The admission plugins to turn off, the same on all servers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) disable_admission_plugins: Vec<String>,
    /// The admission plugins to turn on beside the default ones, the same on all servers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) enable_admission_plugins: Vec<String>,
    /// An AdmissionConfiguration for PodSecurity and EventRateLimit, the same on all servers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) admission_control_config_file: Option<PathBuf>,
    /// A KubeSchedulerConfiguration, the same on all servers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduler_config: Option<PathBuf>,
    /// A directory whose manifests this server applies at its start and when they change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manifests_dir: Option<PathBuf>,
    /// Seconds without a heartbeat after which a node counts as lost.
    /// Default: 8.
    pub node_grace_seconds: u64,
    /// Nodes that lose the cluster stop their pods, which then start elsewhere. Needs three servers, and a watchdog on
    /// each node. The same on all servers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fencing: bool,
    /// Seconds that new pods stay on a NotReady node, unless they have their own toleration. The same on all servers.
    /// Default: 300.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) default_not_ready_toleration_seconds: Option<u32>,
    /// Seconds that new pods stay on a lost node, unless they have their own toleration. The same on all servers.
    /// Default: 300.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) default_unreachable_toleration_seconds: Option<u32>,
    /// Seconds between two corruption checks, which compare the servers' data; 0 disables them.
    /// Default: 60.
    pub corrupt_check_seconds: u64,
    /// Milliseconds between the leader's Raft heartbeats. Default: 100, or down to 50 if `election-min-ms` is below 160.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat_ms: Option<u64>,
    /// The shortest election timeout, in milliseconds. Default: 160. See docs/operate/servers.md.
    pub election_min_ms: u64,
    /// The longest election timeout, in milliseconds. Default: 320.
    pub election_max_ms: u64,
    /// Record requests with the built-in audit policy, unless `audit-policy-file` names another. The configuration of a
    /// new cluster sets this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) default_audit: bool,
    /// Issue `admin.kubeconfig` for the group `pintle:cluster-admins`, which is subject to authorization, instead of
    /// `system:masters`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) restrict_admin_kubeconfig: bool,
    /// Encryption, audit, authentication, authorization and TLS settings, named like kube-apiserver's flags.
    #[serde(skip_serializing_if = "Security::is_empty")]
    pub security: Security,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoadBalancers {
    /// Services get the nodes' addresses.
    Workers,
    /// Another controller assigns the addresses.
    None,
}

impl Default for ServerConfig {
    fn default() -> Self {
        let any = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        Self {
            name: String::new(),
            data_dir: "/var/lib/pintle".into(),
            pki_dir: "/etc/pintle/pki".into(),
            listen_api: any(6443),
            listen_client: any(2379),
            listen_peer: any(2380),
            api_address: None,
            tls_names: Vec::new(),
            members: Vec::new(),
            join: false,
            rehearsal: false,
            service_cidr: DEFAULT_SERVICE_CIDR.into(),
            cluster_cidr: DEFAULT_CLUSTER_CIDR.into(),
            cluster_domain: "cluster.local".into(),
            external_ip_ranges: Vec::new(),
            load_balancers: LoadBalancers::Workers,
            load_balancer_pool: Vec::new(),
            acme: None,
            records: None,
            alerts: None,
            export: None,
            backup: None,
            confirm_upgrade_after: None,
            controllers: None,
            disable_scheduler: false,
            disable_admission_plugins: Vec::new(),
            enable_admission_plugins: Vec::new(),
            admission_control_config_file: None,
            scheduler_config: None,
            manifests_dir: None,
            node_grace_seconds: 8,
            fencing: false,
            default_not_ready_toleration_seconds: None,
            default_unreachable_toleration_seconds: None,
            corrupt_check_seconds: 60,
            heartbeat_ms: None,
            election_min_ms: 160,
            election_max_ms: 320,
            default_audit: false,
            restrict_admin_kubeconfig: false,
            security: Security::default(),
        }
    }
}

impl ServerConfig {
    /// Reads the configuration file at `path`.
    pub fn read(path: &Path) -> Result<Self> {
        yaml::read(path)
    }

    /// The defaults of a generated configuration. A server that has data belongs to an existing cluster, and gets none of
    /// the protections that only new clusters have by default.
    pub(crate) fn generated(data_dir: &Path) -> Self {
        let is_new = !data_dir.join(pintle_store::snapshot::RAFT_DIR).exists();
        Self { data_dir: data_dir.to_owned(), default_audit: is_new, ..Self::default() }
    }

    /// Whether an audit policy applies.
    pub(crate) fn audits(&self) -> bool {
        self.default_audit || self.security.audit_policy_file.is_some()
    }

    /// Refuses settings that a server would not start with.
    pub(crate) fn check(&self) -> Result<()> {
        self.myself()?;
        rehearsal::check(self).map_err(|error| exit::with(Exit::Usage, format!("configuration: {error:#}")))?;
        check::config(self)
    }

    /// The default shrinks with the election timeout, so that a file that only shortens that timeout stays valid.
    pub(super) fn heartbeat_ms(&self) -> u64 {
        let fitting = self.election_min_ms.saturating_mul(5) / 8;
        self.heartbeat_ms.unwrap_or(fitting.clamp(SHORTEST_DEFAULT_HEARTBEAT_MS, HEARTBEAT_MS))
    }

    pub(crate) fn records(&self) -> Result<pintle_collector::Options> {
        observability::options(self.records.as_ref(), self.alerts.as_ref())
    }

    pub(super) fn controllers(&self) -> Result<Selection> {
        let Some(entries) = &self.controllers else { return Ok(Selection::default()) };
        Selection::parse(entries).map_err(|why| anyhow!("controllers: {why}"))
    }

    pub(crate) fn admission_plugins(&self) -> Result<PluginSettings> {
        let parsed = DisabledPlugins::parse(&self.disable_admission_plugins);
        let disabled = parsed.map_err(|why| anyhow!("disable-admission-plugins: {why}"))?;

        let tolerations = DefaultTolerations {
            not_ready: self.default_not_ready_toleration_seconds,
            unreachable: self.default_unreachable_toleration_seconds,
        };
        let adds_none = self.disable_admission_plugins.iter().any(|name| name == "DefaultTolerationSeconds");
        if adds_none && tolerations != DefaultTolerations::default() {
            anyhow::bail!(
                "default toleration seconds have no effect while disable-admission-plugins lists \
                 DefaultTolerationSeconds; remove one of them"
            );
        }

        let enabled = &self.enable_admission_plugins;
        if enabled.iter().any(|name| name == "DenyServiceExternalIPs") && !self.external_ip_ranges.is_empty() {
            bail!(
                "external-ip-ranges allows addresses that DenyServiceExternalIPs in enable-admission-plugins forbids; remove one of them"
            );
        }
        let configured = ConfiguredPlugins::load(enabled, &disabled, self.admission_control_config_file.as_deref());
        let configured = Arc::new(configured.map_err(anyhow::Error::msg)?);
        Ok(PluginSettings { configured, disabled, tolerations })
    }

    /// The controllers that are turned off, and `scheduler` if that is.
    pub(super) fn disabled_components(&self) -> Result<Vec<String>> {
        let mut names: Vec<String> = self.controllers()?.disabled().iter().map(|name| (*name).to_owned()).collect();
        if self.disable_scheduler {
            names.push("scheduler".to_owned());
        }
        Ok(names)
    }

    pub(super) fn scheduler(&self) -> Result<pintle_scheduler::Options> {
        let read = |path: &PathBuf| {
            let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
            let parsed = text.and_then(|text| pintle_scheduler::config::Configuration::parse(&text));
            parsed.map_err(|why| anyhow!("scheduler-config: {}: {why}", path.display()))
        };
        let configuration = self.scheduler_config.as_ref().map(read).transpose()?;
        Ok(pintle_scheduler::Options { server: self.name.clone(), configuration, ..Default::default() })
    }

    pub(super) fn confirm_upgrade_after(&self) -> Result<Duration> {
        let given = self.confirm_upgrade_after.as_ref();
        given.map_or(Ok(CONFIRM_UPGRADE_AFTER), |given| units::time("confirm-upgrade-after", given))
    }

    pub(super) fn exporters(&self) -> Result<super::export::Exporters> {
        self.export.clone().unwrap_or_default().exporters(&self.records()?)
    }

    pub(super) fn webhook(&self) -> Result<Option<Receiver>> {
        self.alerts.as_ref().map_or(Ok(None), observability::Alerts::receiver)
    }

    /// The settings that must be the same on all servers, by key.
    pub(crate) fn shared_settings(&self) -> BTreeMap<String, String> {
        let values = [&self.service_cidr, &self.cluster_cidr, &self.cluster_domain];
        SHARED_SETTINGS.iter().zip(values).map(|(key, value)| ((*key).to_owned(), value.replace(' ', ""))).collect()
    }

    /// The settings of the protocols between the servers.
    pub(super) fn cluster_settings(&self) -> Result<Settings> {
        Ok(Settings {
            version: crate::VERSION,
            me: self.myself()?.clone(),
            members: self.members.clone(),
            join: self.join,
            is_rehearsal: self.rehearsal,
            data_dir: self.data_dir.clone(),
            pki_dir: self.pki_dir.clone(),
            api_address: self.api_address,
            shared: self.shared_settings(),
            disabled: [self.disable_admission_plugins.clone(), self.disabled_components()?].concat(),
            protections: pintle_cluster::bundle::protections(&serde_json::to_value(self)?),
            confirm_upgrade_after: self.confirm_upgrade_after()?,
        })
    }

    /// The API addresses of the listed servers, this one's first.
    pub(crate) fn api_addresses(&self) -> Vec<String> {
        let mut members: Vec<_> = self.members.iter().filter(|member| !member.witness).collect();
        members.sort_by_key(|member| member.name != self.name);
        members.into_iter().map(|member| member.api.clone()).collect()
    }

    /// The address for kubeconfigs and joining nodes: the virtual IP, or else this server's.
    pub(crate) fn public_api(&self) -> Result<String> {
        let moving = self.api_address.map(|address| SocketAddr::new(address, self.listen_api.port()).to_string());
        moving.or_else(|| self.api_addresses().into_iter().next()).context("members lists no server with an API")
    }

    /// Sets `api-address`, and a `listen-api` that serves it.
    pub(crate) fn set_api_address(&mut self, address: Option<IpAddr>) -> Result<()> {
        self.api_address = address;
        if address.is_some_and(|address| address.is_ipv6()) {
            self.listen_api.set_ip(Ipv6Addr::UNSPECIFIED.into());
        }
        self.check_api_address().map_err(|error| exit::with(Exit::Usage, format!("{error:#}")))
    }

    /// Refuses an `api-address` that can work on no machine.
    pub(super) fn check_api_address(&self) -> Result<()> {
        let Some(address) = self.api_address else { return Ok(()) };
        api_address::plan::check(address, &self.members, self.listen_api.ip())
    }

    /// Returns this server's entry in `members`.
    pub fn myself(&self) -> Result<&MemberConfig> {
        let mut ids: Vec<u64> = self.members.iter().map(|member| member.id).collect();
        ids.sort_unstable();
        ids.dedup();
        if ids.len() != self.members.len() || ids.first() == Some(&0) {
            bail!("configuration: members need ids that are not zero and differ");
        }
        let found = self.members.iter().find(|member| member.name == self.name);
        found.with_context(|| format!("configuration: name {:?} is not one of the members", self.name))
    }
}
