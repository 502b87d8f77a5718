//! Plain types shared by the whole API server: the user and the request attributes.
//!
//! The handler chain builds [`UserInfo`] and [`RequestInfo`]; authorization, admission and the registry use them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// The body type of server-side requests and responses.
pub type Body = axum::body::Body;
pub type Request = http::Request<Body>;
pub type Response = http::Response<Body>;

pub const MASTERS: &str = "system:masters";
pub const AUTHENTICATED: &str = "system:authenticated";
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
pub const ANONYMOUS: &str = "system:anonymous";
/// The group in the servers' own certificates. They may act on behalf of users that they have authenticated.
pub const SERVERS: &str = "system:pintle:servers";

/// The path prefix of the agents' gRPC service.
pub(crate) const NODE_SERVICE_PREFIX: &str = "/pintle.node.v1.Node/";

/// An authenticated user, or `system:anonymous`. It is in a request's extensions after authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserInfo {
    pub name: String,
    pub uid: String,
    pub groups: Vec<String>,
    pub extra: BTreeMap<String, Vec<String>>,
}

impl UserInfo {
    pub fn anonymous() -> Self {
        Self { name: ANONYMOUS.into(), groups: vec![UNAUTHENTICATED.into()], ..Self::default() }
    }

    /// The identity this server uses for its own writes (allocators, reconcilers).
    pub fn internal() -> Self {
        Self { name: "system:apiserver".into(), groups: vec![MASTERS.into(), AUTHENTICATED.into()], ..Self::default() }
    }

    pub fn in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|g| g == group)
    }
}

/// Client certificates of the connection. In a request's extensions.
#[derive(Clone, Debug)]
pub struct PeerCerts {
    /// DER, leaf first; the client holds the leaf's key.
    pub chain: Arc<[rustls_pki_types::CertificateDer<'static>]>,
    /// True if the chain leads to the cluster's CA. Otherwise it authenticates nobody.
    pub trusted: bool,
}

/// Address of the connection's other end. In a request's extensions; absent for in-process calls.
#[derive(Clone, Copy, Debug)]
pub struct PeerAddr(pub SocketAddr);

/// The attributes of a request, as authorization and admission see them. It is in the request's extensions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestInfo {
    /// Kubernetes verb (`get`, `list`, `watch`, `create`, `update`, `patch`, `delete`, `deletecollection`); for
    /// non-resource paths the lower-case HTTP method.
    pub verb: String,
    pub is_resource: bool,
    /// Decoded, normalised path. The part after the `proxy` subresource keeps its escapes.
    pub path: String,
    /// `api` or `apis` for resource requests.
    pub api_prefix: String,
    pub api_group: String,
    pub version: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    /// Path segments after the subresource (proxy paths).
    pub parts: Vec<String>,
    pub field_selector: String,
    pub label_selector: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Allow,
    /// Not allowed; `reason` is appended to the Forbidden message.
    Deny {
        reason: String,
    },
}

/// Internal. The result of authorization, as in the status of a SubjectAccessReview.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    pub allowed: bool,
    /// A webhook has refused the action, so no other permission may make up for it.
    pub denied: bool,
    pub reason: String,
    /// Set if an authorizer has failed.
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
    Connect,
}

/// The `propagationPolicy` of a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    Orphan,
    Background,
    Foreground,
}

/// The options of a delete. The registry parses them, and admission sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    pub grace: Option<i64>,
    pub uid: Option<String>,
    pub resource_version: Option<String>,
    pub propagation: Option<Propagation>,
    pub dry_run: bool,
}

/// Another server of the cluster, for requests that must go to the server that holds a node's session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerServer {
    pub id: u64,
    pub name: String,
    /// host:port of its API port.
    pub api_addr: String,
}

/// Keys of service-account tokens. Never logged.
#[derive(Clone)]
pub struct ServiceAccountConfig {
    pub issuer: String,
    pub audiences: Vec<String>,
    /// PKCS#8 PEM, ECDSA P-256 (ES256) or RSA (RS256).
    pub signing_key_pem: String,
    /// SubjectPublicKeyInfo PEMs that are accepted, current first.
    pub public_keys_pem: Vec<String>,
}
