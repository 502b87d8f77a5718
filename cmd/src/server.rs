//! `pintle server`: one master. Reads as the wiring in data-flow order: listeners, store, raft, API server,
//! controllers and scheduler, records, wait for the end, then the reverse.

mod acme;
mod check;
mod identity;
mod manifests;
mod page;
mod records;
mod security;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use pintle_api::tokens::jwt::Keys;
use pintle_apiserver::audit::Keep;
use pintle_apiserver::authz::SERVERS;
use pintle_apiserver::edge::Tls;
use pintle_apiserver::types::{MASTERS, PeerServer, ServiceAccountConfig};
use pintle_apiserver::webhook::Receiver;
use pintle_apiserver::{ApiServer, UserInfo};
use pintle_base::task::Group;
use pintle_client::{Clients, LeaderGate, Leadership, Recorder, Reflectors};
use pintle_controllers::csr;
use pintle_controllers::load_balancer::{Source, pool::Pool};
use pintle_controllers::node_ipam::plan::Range;
use pintle_raft as raft;
use pintle_records::{Cluster, Records};
use pintle_store::{AutoCompaction, Store, StoreOptions, etcd};
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::pki::{self, Authority, LEAF_LIFETIME};
use crate::{member, networks, yaml};
use acme::Acme;
use identity::Identity;
use security::{Guards, Security};

/// Prefix length of each node's block of the pod network.
const NODE_BLOCK: u8 = 24;

#[derive(clap::Args)]
pub struct ServerArgs {
    /// Configuration file (YAML); `pintle init` writes one
    #[arg(long, env = "PINTLE_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// Where data is kept; overrides the file
    #[arg(long, env = "PINTLE_DATA_DIR", value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Address the API is served on; overrides the file
    #[arg(long, env = "PINTLE_LISTEN_API", value_name = "ADDRESS")]
    listen_api: Option<SocketAddr>,
    /// Address etcd clients connect to; overrides the file
    #[arg(long, env = "PINTLE_LISTEN_CLIENT", value_name = "ADDRESS")]
    listen_client: Option<SocketAddr>,
    /// Address the other servers connect to; overrides the file
    #[arg(long, env = "PINTLE_LISTEN_PEER", value_name = "ADDRESS")]
    listen_peer: Option<SocketAddr>,
    /// Network whose addresses Services may name as externalIPs; repeat for each; overrides the file
    #[arg(long = "external-ip-range", env = "PINTLE_EXTERNAL_IP_RANGES", value_name = "CIDR", value_delimiter = ',')]
    external_ip_ranges: Vec<String>,
    /// Milliseconds between heartbeats; overrides the file
    #[arg(long, env = "PINTLE_HEARTBEAT_MS", value_name = "MS")]
    heartbeat_ms: Option<u64>,
    /// Shortest election timeout in milliseconds; overrides the file
    #[arg(long, env = "PINTLE_ELECTION_MIN_MS", value_name = "MS")]
    election_min_ms: Option<u64>,
    /// Longest election timeout in milliseconds; overrides the file
    #[arg(long, env = "PINTLE_ELECTION_MAX_MS", value_name = "MS")]
    election_max_ms: Option<u64>,
    /// A KubeSchedulerConfiguration: profiles, plugins, extenders; overrides the file
    #[arg(long, env = "PINTLE_SCHEDULER_CONFIG", value_name = "FILE")]
    scheduler_config: Option<PathBuf>,
    #[command(flatten)]
    security: Security,
}

/// A server's configuration file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ServerConfig {
    /// This server; must be one of `members`.
    pub name: String,
    pub data_dir: PathBuf,
    /// Holds `ca.crt`, `ca.key` and `sa.key`, the same on all servers.
    pub pki_dir: PathBuf,
    pub listen_api: SocketAddr,
    pub listen_client: SocketAddr,
    pub listen_peer: SocketAddr,
    /// More names and addresses the API is reached by, for its certificate.
    pub tls_names: Vec<String>,
    /// The founding servers, the same list on all of them.
    pub members: Vec<MemberConfig>,
    pub service_cidr: String,
    pub cluster_cidr: String,
    pub cluster_domain: String,
    /// Networks whose addresses Services may name as `externalIPs`; none by default.
    pub external_ip_ranges: Vec<String>,
    /// Who gives addresses to Services of type LoadBalancer.
    pub load_balancers: LoadBalancers,
    /// Addresses for them, of which each gets one: `192.0.2.200-192.0.2.220` or `192.0.2.128/26`. The workers announce them.
    pub load_balancer_pool: Vec<String>,
    /// Where certificates of Ingresses and Gateways are ordered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme: Option<Acme>,
    /// How much is kept of metrics and logs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub records: Option<records::Kept>,
    /// When alerts fire, and who is told.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alerts: Option<records::Alerts>,
    /// A KubeSchedulerConfiguration, the same on all servers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduler_config: Option<PathBuf>,
    /// A directory whose manifests this server applies at its start and when they change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manifests_dir: Option<PathBuf>,
    /// Seconds without a sign of life after which a node is lost.
    pub node_grace_seconds: u64,
    /// Seconds between two comparisons of what the servers hold; 0 for never.
    pub corrupt_check_seconds: u64,
    /// Milliseconds between heartbeats, and the range of the election timeout. See docs/servers.md.
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// What kube-apiserver has flags for.
    #[serde(skip_serializing_if = "Security::is_silent")]
    pub security: Security,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoadBalancers {
    /// They get those of the workers.
    Workers,
    /// Another controller.
    None,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct MemberConfig {
    pub name: String,
    /// Never reused for another member.
    pub id: u64,
    /// `host:port` each, as the others reach it.
    pub api: String,
    pub client: String,
    pub peer: String,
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
            tls_names: Vec::new(),
            members: Vec::new(),
            service_cidr: "10.96.0.0/16".into(),
            cluster_cidr: "10.244.0.0/16".into(),
            cluster_domain: "cluster.local".into(),
            external_ip_ranges: Vec::new(),
            load_balancers: LoadBalancers::Workers,
            load_balancer_pool: Vec::new(),
            acme: None,
            records: None,
            alerts: None,
            scheduler_config: None,
            manifests_dir: None,
            node_grace_seconds: 8,
            corrupt_check_seconds: 60,
            heartbeat_ms: 50,
            election_min_ms: 160,
            election_max_ms: 320,
            security: Security::default(),
        }
    }
}

impl ServerConfig {
    /// What the file at `path` says.
    pub fn read(path: &Path) -> Result<Self> {
        yaml::read(path)
    }

    /// Refuses settings that a server would not start with.
    pub(crate) fn check(&self) -> Result<()> {
        self.myself()?;
        check::config(self)
    }

    fn load(args: &ServerArgs) -> Result<Self> {
        let mut config = Self::read(&args.config)?;
        config.data_dir = args.data_dir.clone().unwrap_or(config.data_dir);
        config.listen_api = args.listen_api.unwrap_or(config.listen_api);
        config.listen_client = args.listen_client.unwrap_or(config.listen_client);
        config.listen_peer = args.listen_peer.unwrap_or(config.listen_peer);
        if !args.external_ip_ranges.is_empty() {
            config.external_ip_ranges.clone_from(&args.external_ip_ranges);
        }
        config.heartbeat_ms = args.heartbeat_ms.unwrap_or(config.heartbeat_ms);
        config.election_min_ms = args.election_min_ms.unwrap_or(config.election_min_ms);
        config.election_max_ms = args.election_max_ms.unwrap_or(config.election_max_ms);
        config.scheduler_config = args.scheduler_config.clone().or(config.scheduler_config);
        config.security = args.security.over(&config.security)?;
        Ok(config)
    }

    fn records(&self) -> Result<pintle_records::Options> {
        records::options(self.records.as_ref(), self.alerts.as_ref())
    }

    fn scheduler(&self) -> Result<pintle_scheduler::Options> {
        let read = |path: &PathBuf| {
            let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
            let parsed = text.and_then(|text| pintle_scheduler::config::Configuration::parse(&text));
            parsed.map_err(|why| anyhow!("scheduler-config: {}: {why}", path.display()))
        };
        let configuration = self.scheduler_config.as_ref().map(read).transpose()?;
        Ok(pintle_scheduler::Options { server: self.name.clone(), configuration, ..Default::default() })
    }

    fn webhook(&self) -> Result<Option<Receiver>> {
        self.alerts.as_ref().map_or(Ok(None), records::Alerts::receiver)
    }

    /// The member that this server is.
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

pub async fn run(args: ServerArgs) -> Result<()> {
    let config = ServerConfig::load(&args)?;
    let me = config.myself()?.clone();
    config.check()?;
    let _in_use = member::claim(&config.data_dir)?;
    member::allow_files()?;
    let identity = identify(&config, &me)?;
    let (api_listener, client_listener) = (member::listen(config.listen_api)?, member::listen(config.listen_client)?);

    let server = Group::new("server");
    crate::signals::stop_on_signal(&server)?;
    let kept = config.records()?;
    let records = Records::new(config.data_dir.join("records"), kept.clone());
    let keeper = Arc::clone(&records);
    let keep_audit: Keep = Arc::new(move |events| keeper.keep_audit(events));
    let guards = config.security.start(&issuer(&config), (kept.audit_bytes > 0).then_some(keep_audit), &server).await?;
    let consensus = Group::new("consensus");
    let (store, handle) = start_store(&config, &me, &identity, &consensus).await?;
    let front = start_etcd_front(&store, &identity, client_listener, &server)?;
    let api = start_api(&config, &me, &identity, &store, &handle, guards, api_listener, &server)?;
    let (reflectors, gate) = start_actors(&config, &identity, &api, &store, &server)?;
    let myself = records::Server {
        name: me.name.clone(),
        collector: api.collector(),
        api: api.clone(),
        store: store.clone(),
        raft: handle.clone(),
        identity: identity.clone(),
        webhook: config.webhook()?,
    };
    let clients = Clients::in_process(api.local(component("system:pintle:records")));
    let cluster = Cluster { server: Arc::new(myself), clients, reflectors, gate };
    records.start(&cluster, &server);
    records::mount(&api, &records, &cluster);
    page::mount(&api, &store, &handle, &identity, &cluster.reflectors, &server);
    drop(cluster);
    if let Some(directory) = config.manifests_dir.clone() {
        let client = Clients::in_process(api.local(component("system:pintle:manifests"))).unfenced();
        let recorder = Recorder::start(client.clone(), "pintle-manifests", &me.name, &server);
        server.spawn_until_stopped("manifests", manifests::run(directory, client, recorder));
    }
    tracing::info!(
        name = me.name,
        api = %config.listen_api,
        client = %config.listen_client,
        peer = %config.listen_peer,
        version = env!("CARGO_PKG_VERSION"),
        "server runs"
    );

    member::run_to_end(&store, &handle, &server, &consensus, vec![front]).await
}

/// Who signs the tokens of service accounts.
fn issuer(config: &ServerConfig) -> String {
    format!("https://kubernetes.default.svc.{}", config.cluster_domain)
}

fn identify(config: &ServerConfig, me: &MemberConfig) -> Result<Identity> {
    let authority = Authority::load(&config.pki_dir).context("load the cluster's authority (pki-dir)")?;
    let mut names: Vec<String> =
        ["localhost", "127.0.0.1", "kubernetes", "kubernetes.default", "kubernetes.default.svc"]
            .map(str::to_owned)
            .into();
    names.push(format!("kubernetes.default.svc.{}", config.cluster_domain));
    names.push(networks::service_address(&config.service_cidr, networks::API_SERVICE)?.to_string());
    for address in [&me.api, &me.client, &me.peer] {
        let host = address.rsplit_once(':').with_context(|| format!("{address:?} is not host:port"))?.0;
        names.push(host.trim_start_matches('[').trim_end_matches(']').to_owned());
    }
    names.extend(config.tls_names.iter().cloned());
    names.sort();
    names.dedup();
    let common_name = format!("{}{}", raft::CERTIFICATE_NAME_PREFIX, me.name);
    Identity::new(authority, common_name, SERVERS, names, LEAF_LIFETIME)
}

async fn start_store(
    config: &ServerConfig,
    me: &MemberConfig,
    identity: &Identity,
    group: &Group,
) -> Result<(Store, raft::Handle)> {
    let cluster_id = identity.authority.cluster_id()?;
    let options = StoreOptions {
        cluster_id,
        member_id: me.id,
        auto_compaction: Some(AutoCompaction::Periodic(Duration::from_secs(300))),
        corruption_check: Some(Duration::from_secs(config.corrupt_check_seconds)).filter(|period| !period.is_zero()),
        ..StoreOptions::default()
    };
    let (store, machine) = member::open(&config.data_dir.join("state"), options)?;
    let peers = config
        .members
        .iter()
        .map(|member| raft::Peer {
            id: member.id,
            name: member.name.clone(),
            peer_addr: member.peer.clone(),
            client_addr: member.client.clone(),
            api_addr: member.api.clone(),
        })
        .collect();
    let tls = raft::Tls {
        server: identity.current(|authority, leaf| authority.server_config(leaf, &["h2"]))?,
        client: identity.current(|authority, leaf| authority.client_config(leaf, &["h2"]))?,
    };
    let mut options =
        raft::Options::new(me.id, cluster_id, config.data_dir.join("raft"), vec![config.listen_peer], peers, tls);
    options.heartbeat = Duration::from_millis(config.heartbeat_ms);
    options.election_min = Duration::from_millis(config.election_min_ms);
    options.election_max = Duration::from_millis(config.election_max_ms);
    let handle = member::start(&store, machine, options, group).await?;
    Ok((store, handle))
}

/// Whoever reads the store reads every Secret, and whoever writes to it rules: only the cluster's administrators and its
/// servers do. Nodes have certificates of the same authority, and may not.
fn may_use_the_store(certificates: &[CertificateDer<'_>]) -> etcd::Admission {
    let groups = certificates.first().map(pki::organizations).unwrap_or_default();
    match groups.iter().any(|group| group == MASTERS || group == SERVERS) {
        true => etcd::Admission::As(None),
        false => etcd::Admission::Refused,
    }
}

fn start_etcd_front(
    store: &Store,
    identity: &Identity,
    listener: TcpListener,
    group: &Group,
) -> Result<tokio::task::JoinHandle<()>> {
    let tls = etcd::Tls {
        config: identity.current(|authority, leaf| authority.server_config(leaf, &["h2", "http/1.1"]))?,
        admit: Arc::new(may_use_the_store),
    };
    Ok(member::serve_clients(store, listener, Some(tls), group))
}

fn start_api(
    config: &ServerConfig,
    me: &MemberConfig,
    identity: &Identity,
    store: &Store,
    handle: &raft::Handle,
    guards: Guards,
    listener: TcpListener,
    group: &Group,
) -> Result<ApiServer> {
    let issuer = issuer(config);
    let status = handle.clone();
    let peers = move || {
        let status = status.status();
        let peer = |peer: &raft::PeerStatus| PeerServer {
            id: peer.peer.id,
            name: peer.peer.name.clone(),
            api_addr: peer.peer.api_addr.clone(),
        };
        status.peers.iter().map(peer).collect()
    };
    let settings = pintle_apiserver::Config {
        server_id: me.id,
        server_name: me.name.clone(),
        advertise: me.api.parse().with_context(|| format!("api address {:?} is not address:port", me.api))?,
        service_cidr: config.service_cidr.clone(),
        kubernetes_service_ip: networks::service_address(&config.service_cidr, networks::API_SERVICE)?,
        node_ports: 30000..=32767,
        external_ip_ranges: config.external_ip_ranges.clone(),
        cluster_domain: config.cluster_domain.clone(),
        ca_pem: identity.authority.certificate.clone(),
        service_accounts: ServiceAccountConfig {
            audiences: vec![issuer.clone()],
            issuer,
            signing_key_pem: identity.authority.service_account_key.clone(),
            public_keys_pem: identity.authority.service_account_public_keys(),
        },
        outside: guards.outside,
        audit: guards.audit,
        encryption: guards.encryption,
        peer_tls: Some(identity.current(|authority, leaf| authority.client_config(leaf, &["http/1.1"]))?),
        peers: Arc::new(peers),
    };
    let api = ApiServer::new(settings, store.clone()).context("set up the API server")?;
    api.start(group);
    let clients = identity.authority.api_clients()?;
    let judged = clients.clone();
    let shown = identity.current(move |authority, leaf| authority.api_config(&judged, leaf, &["h2", "http/1.1"]))?;
    let tls = Tls { server: shown, clients: Some(clients) };
    let (serving, stopper) = (api.clone(), group.clone());
    group.spawn("api", async move {
        if let Err(error) = serving.serve(listener, tls).await {
            tracing::error!(%error, "the API port is lost");
            stopper.token().cancel();
        }
    });
    Ok(api)
}

/// Controllers and scheduler: warm on every server, acting where Raft leads. Returns their caches, and what tells them to act.
fn start_actors(
    config: &ServerConfig,
    identity: &Identity,
    api: &ApiServer,
    store: &Store,
    group: &Group,
) -> Result<(Reflectors, LeaderGate)> {
    let gate = LeaderGate::new(leadership(store, group));
    let controllers = Clients::in_process(api.local(component("system:kube-controller-manager")));
    let scheduler = Clients::in_process(api.local(component("system:kube-scheduler")));
    let reflectors = Reflectors::for_controllers(controllers.unfenced(), group);
    let options = pintle_controllers::Options {
        server: config.name.clone(),
        authority: csr::Authority {
            certificate: identity.authority.certificate.clone(),
            key: identity.authority.key.clone(),
        },
        token_keys: Keys::from_pem(&identity.authority.service_account_key, &[]).context("read sa.key")?,
        pod_network: Range::new(&config.cluster_cidr, NODE_BLOCK).context("cluster-cidr")?,
        node_grace: Duration::from_secs(config.node_grace_seconds),
        cluster_dns: networks::service_address(&config.service_cidr, networks::CLUSTER_DNS)?,
        balancers: balancers(config)?,
        acme: config.acme.as_ref().map(Acme::authority).transpose()?,
    };
    pintle_controllers::run(controllers, reflectors.clone(), gate.clone(), options, group);
    let started = pintle_scheduler::run(scheduler, reflectors.clone(), gate.clone(), &config.scheduler()?, group);
    started.map_err(|why| anyhow!("scheduler-config: {why}"))?;
    Ok((reflectors, gate))
}

/// The user of a part of this process.
fn component(name: &str) -> UserInfo {
    UserInfo { name: name.to_owned(), ..UserInfo::internal() }
}

/// Where Services of type LoadBalancer get their addresses.
fn balancers(config: &ServerConfig) -> Result<Option<Source>> {
    let networks =
        [&config.cluster_cidr, &config.service_cidr].into_iter().flat_map(|both| pintle_api::family::parts(both));
    let networks = networks.filter_map(|network| network.parse().ok());
    let pool = Pool::new(&config.load_balancer_pool, &networks.collect::<Vec<_>>());
    let pool = pool.map_err(|text| anyhow!("load-balancer-pool: {text}"))?;
    match (config.load_balancers, pool.is_empty()) {
        (LoadBalancers::None, true) => Ok(None),
        (LoadBalancers::None, false) => {
            bail!("load-balancer-pool is given, and load-balancers is none; leave one of them out")
        }
        (LoadBalancers::Workers, true) => Ok(Some(Source::Workers)),
        (LoadBalancers::Workers, false) => Ok(Some(Source::Pool(pool))),
    }
}

/// The store's leadership in the client's terms.
fn leadership(store: &Store, group: &Group) -> watch::Receiver<Leadership> {
    let mut source = store.leadership();
    let convert = |state: &pintle_store::Leadership| Leadership { leading: state.leading, term: state.term };
    let sender = watch::Sender::new(convert(&source.borrow()));
    let receiver = sender.subscribe();
    group.spawn_until_stopped("leadership", async move {
        while source.changed().await.is_ok() {
            let state = convert(&source.borrow_and_update());
            sender.send_if_modified(|old| std::mem::replace(old, state) != state);
        }
    });
    receiver
}
