//! The configuration of one API server.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use pintle_base::current::Current;

use crate::auth::audit::Audit;
use crate::auth::authn::external::ExternalAuthenticator;
use crate::storage::encryption::Encryption;
use crate::types::{PeerServer, ServiceAccountConfig};

/// Configuration that is fixed at startup. `cmd` builds it.
#[derive(Clone)]
pub struct Config {
    pub server_id: u64,
    pub server_name: String,
    /// Address written into the endpoints of the `kubernetes` service.
    pub advertise: SocketAddr,
    /// The Service CIDR, such as "10.96.0.0/16".
    pub service_cidr: String,
    /// Cluster IP of the `kubernetes` Service: the first address of the Service CIDR.
    pub kubernetes_service_ip: IpAddr,
    pub node_ports: std::ops::RangeInclusive<u16>,
    /// CIDRs from which Services may take `externalIPs`. If empty, no external IP is allowed.
    pub external_ip_ranges: Vec<String>,
    pub cluster_domain: String,
    /// Cluster CA certificate(s), PEM: published to pods, and the trust anchor of client certificates.
    /// [`ApiServer::set_keys`](crate::ApiServer::set_keys) supersedes it, and the keys of `service_accounts`.
    pub ca_pem: String,
    pub service_accounts: ServiceAccountConfig,
    /// External authenticators: OIDC issuers and the token webhook.
    pub outside: ExternalAuthenticator,
    /// Audit policy and backends.
    pub audit: Audit,
    /// Encryption at rest.
    pub encryption: Encryption,
    /// Client side of mutual TLS towards other servers (CN=system:pintle:server:NAME).
    pub peer_tls: Option<Current<rustls::ClientConfig>>,
    /// Returns the current Raft members, including this server.
    pub peers: Arc<dyn Fn() -> Vec<PeerServer> + Send + Sync>,
}
