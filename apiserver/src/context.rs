//! The state of one API server, and its settings.
//!
//! Built at the start, shared by all requests.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use pintle_base::current::Current;
use pintle_store::Store;

use crate::aggregation::Aggregation;
use crate::audit::Audit;
use crate::authn::outside::Outside;
use crate::cache::Cache;
use crate::contract::Hooks;
use crate::encryption::Encryption;
use crate::registry::Registry;
use crate::terms::{PeerServer, ServiceAccountConfig};

/// Everything fixed at start. Built by `cmd`.
#[derive(Clone)]
pub struct Config {
    pub server_id: u64,
    pub server_name: String,
    /// Address written into the endpoints of the `kubernetes` service.
    pub advertise: SocketAddr,
    /// e.g. "10.96.0.0/16".
    pub service_cidr: String,
    /// First address of the service range, of the `kubernetes` service.
    pub kubernetes_service_ip: IpAddr,
    pub node_ports: std::ops::RangeInclusive<u16>,
    /// Networks whose addresses Services may name as `externalIPs`. Empty: none.
    pub external_ip_ranges: Vec<String>,
    pub cluster_domain: String,
    /// Cluster CA certificate(s), PEM: published to pods, and the trust anchor of client certificates.
    /// [`ApiServer::set_keys`](crate::ApiServer::set_keys) supersedes it, and the keys of `service_accounts`.
    pub ca_pem: String,
    pub service_accounts: ServiceAccountConfig,
    /// Who else vouches for users.
    pub outside: Outside,
    /// Where it is recorded who did what.
    pub audit: Audit,
    /// How objects are encrypted in the store.
    pub encryption: Encryption,
    /// Client side of mutual TLS towards other servers (CN=system:pintle:server:NAME).
    pub peer_tls: Option<Current<rustls::ClientConfig>>,
    /// The servers known to Raft now, this one included.
    pub peers: Arc<dyn Fn() -> Vec<PeerServer> + Send + Sync>,
}

/// The state of one API server. Shared by all requests.
pub struct Ctx {
    pub config: Config,
    pub store: Store,
    pub cache: Arc<Cache>,
    pub registry: Registry,
    pub aggregation: Aggregation,
}

impl Ctx {
    pub fn hooks(&self) -> &Hooks {
        self.registry.hooks()
    }
}
