//! Kubelet TLS bootstrapping and certificate rotation: obtains, stores and renews the node's client certificate.
//!
//! Flow: bootstrap token and trusted CA → CertificateSigningRequest → signed certificate → files of [`identity`] →
//! renewal at two thirds of its lifetime, authenticated by the certificate itself. After expiry, renewal needs
//! `pintle renew` or a token.
//!
//! The private key never leaves this machine. A node that has joined needs no server to start, whatever its
//! certificate's age (I10).

pub(crate) mod identity;
pub mod rotation;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http_body_util::Limited;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::PostParams;
use pintle_base::backoff::Backoff;
use pintle_base::error::Chain;
use pintle_base::task::Group;
use pintle_base::{clock, rng, text};
use pintle_client::Connection;
use pintle_client::remote::tls::{self, CaPin, TlsError};
use pintle_client::remote::{self, Endpoint};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

pub use identity::Identity;

#[doc(hidden)]
pub use crate::compat::join::*;
use crate::options::{NodeOptions, Trust};
use crate::{blocking, limits, metrics};

const SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const EXPIRED: &str = "the node's certificate has expired; its pods keep running. Run `pintle renew` on a server";
/// Longest pause between attempts with an expired certificate: an operator is waiting for the node.
const EXPIRED_RETRY: Duration = Duration::from_secs(10);

/// Why a node has no identity.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("this node has no certificate yet: a bootstrap token is needed to join")]
    NoToken,
    #[error("neither a CA file nor a CA hash was given: the servers cannot be authenticated")]
    NoTrust,
    #[error("read CA file {}", path.display())]
    CaFile {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "this data directory belongs to a node of another cluster (its CA is {found}, asked for {asked}); use an empty one"
    )]
    ForeignCluster { found: String, asked: String },
    #[error("this data directory belongs to node {found:?}, not to {asked:?}")]
    OtherNode { found: String, asked: String },
    #[error("server address {0:?} is not host:port")]
    Endpoint(String),
    #[error("use the cluster's CA")]
    Tls(#[source] TlsError),
    #[error("start connection to the servers")]
    Connection(#[source] remote::StartError),
    #[error("the cluster at {0} is not the one that the token is for: its certificate authority is another")]
    ForeignServers(String),
    #[error("make key and certificate request")]
    Key(#[source] rcgen::Error),
    #[error("ask a server for a certificate (a foreign cluster's CA or token is refused here)")]
    Request(#[source] kube::Error),
    #[error("the certificate request was denied: {0}")]
    Denied(String),
    #[error(
        "no certificate was signed within {0:?}: if a Node of this name exists, delete it or approve the request (kubectl certificate approve); otherwise, is the cluster's controller running?"
    )]
    NotSigned(Duration),
    #[error("the servers did not send the CA certificate along; join with a CA file")]
    CaNotShown,
    #[error("{what} of this node")]
    Files {
        what: &'static str,
        #[source]
        source: io::Error,
    },
    #[error("the certificate of this node cannot be read: {0}")]
    Certificate(String),
}

impl JoinError {
    /// Whether a retry can help: a server may come up, a controller may sign, and a cluster that is seconds old may not
    /// yet have written or replicated the RBAC rules that let bootstrap tokens request certificates. An invalid token
    /// gets 401, which is permanent.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Request(kube::Error::Api(status)) => status.code >= 500 || matches!(status.code, 403 | 429),
            Self::Request(_) | Self::NotSigned(_) => true,
            _ => false,
        }
    }
}

/// Parses the servers' addresses.
///
/// # Errors
/// [`JoinError::Endpoint`] with the first invalid one.
pub fn endpoints(servers: &[String]) -> Result<Vec<Endpoint>, JoinError> {
    let parse = |server: &String| {
        let plain = server.strip_prefix("https://").unwrap_or(server).trim_end_matches('/');
        plain.parse().map_err(|_| JoinError::Endpoint(server.clone()))
    };
    servers.iter().map(parse).collect()
}

/// Internal. Loads the node's identity from the data directory, or obtains a new one with the bootstrap token.
///
/// # Errors
/// [`JoinError`]; nothing was written then.
#[doc(hidden)]
pub async fn load_or_bootstrap(options: &NodeOptions, group: &Group) -> Result<Identity, JoinError> {
    let asked = user(&options.node_name);
    let owned = options.clone();
    if let Some(found) = blocking::run(move || load_for_cluster(&owned)).await? {
        if found.user()? != asked {
            return Err(JoinError::OtherNode { found: found.user()?, asked });
        }
        if found.expires()? <= clock::wall() {
            tracing::warn!("{EXPIRED}");
        }
        return Ok(found);
    }
    bootstrap_identity(options, group).await
}

/// The stored identity, which must belong to the configured cluster. Blocks.
fn load_for_cluster(options: &NodeOptions) -> Result<Option<Identity>, JoinError> {
    let Some(found) = Identity::load(&options.data_dir)? else { return Ok(None) };
    check_cluster(options, &found)?;
    Ok(Some(found))
}

async fn persist(identity: &Identity, options: &NodeOptions) -> Result<(), JoinError> {
    let identity = identity.clone();
    let data_dir = options.data_dir.clone();
    blocking::run(move || identity.store(&data_dir)).await
}

fn user(node_name: &str) -> String {
    format!("system:node:{node_name}")
}

/// The configuration may name a CA that has been rotated since, or one that the node has learned but does not use yet.
fn check_cluster(options: &NodeOptions, found: &Identity) -> Result<(), JoinError> {
    let known = found.known_cas(&options.data_dir)?;
    let asked = match &options.trust {
        None => return Ok(()),
        Some(Trust::CaHash(hash)) => hash.strip_prefix("sha256:").unwrap_or(hash).to_lowercase(),
        Some(Trust::CaFile(path)) => {
            let pem = ca_file(path)?;
            // A renewed CA certificate has another hash and the same key.
            if identity::share_key(&pem, &known) {
                return Ok(());
            }
            identity::hash_of_pem(&pem)?
        }
    };
    match identity::has_hash(&known, &asked) {
        true => Ok(()),
        false => Err(JoinError::ForeignCluster { found: found.ca_hash()?, asked }),
    }
}

fn ca_file(path: &Path) -> Result<Vec<u8>, JoinError> {
    let read = text::read(path).map(String::into_bytes);
    read.map_err(|error| JoinError::CaFile { path: path.to_owned(), source: error.into() })
}

/// Internal. Obtains a certificate with the bootstrap token, and stores it in place of any other.
///
/// # Errors
/// [`JoinError`]; nothing was written then.
#[doc(hidden)]
pub async fn bootstrap_identity(options: &NodeOptions, group: &Group) -> Result<Identity, JoinError> {
    let token = options.token.clone().ok_or(JoinError::NoToken)?;
    let trust = options.trust.clone().ok_or(JoinError::NoTrust)?;
    let (config, given) = match trust {
        Trust::CaFile(path) => {
            let pem = blocking::run(move || ca_file(&path)).await?;
            (tls::client_config(&pem, None).map_err(JoinError::Tls)?, Given::Pem(pem))
        }
        Trust::CaHash(hash) => {
            let pin = CaPin::parse(&hash).map_err(JoinError::Tls)?;
            (tls::pinned(&pin).map_err(JoinError::Tls)?, Given::Pin(pin))
        }
    };
    let mut settings = remote::Options::new(endpoints(&options.servers)?, config);
    settings.server_name.clone_from(&options.server_name);
    settings.bearer = Some(token);
    // The token's connection lives only in this group; everything later uses the certificate.
    let joining = group.child("join");
    let connection = Connection::start(settings, &joining).map_err(JoinError::Connection)?;
    let signed = certificate(&connection.kube_client(), &options.node_name).await;
    let stopped = joining.stop(Duration::from_secs(5)).await;
    if let Err(error) = stopped {
        tracing::debug!(%error, "the bootstrap connection is slow to close");
    }
    let (certificate, key) = signed.map_err(|error| match &given {
        Given::Pin(pin) if pin.only_foreign() => JoinError::ForeignServers(options.servers.join(", ")),
        _ => error,
    })?;
    let ca = match given {
        Given::Pem(pem) => pem,
        Given::Pin(pin) => identity::to_pem(pin.found().ok_or(JoinError::CaNotShown)?),
    };
    let made = Identity::new(ca, certificate, key);
    persist(&made, options).await?;
    tracing::info!(node = %options.node_name, "joined the cluster");
    Ok(made)
}

enum Given {
    Pem(Vec<u8>),
    Pin(CaPin),
}

/// Generates a key and has it signed through a CSR. Returns (certificate, key), both PEM.
async fn certificate(client: &kube::Client, node_name: &str) -> Result<(Vec<u8>, String), JoinError> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(JoinError::Key)?;
    let mut params = CertificateParams::new(Vec::new()).map_err(JoinError::Key)?;
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "system:nodes");
    name.push(DnType::CommonName, user(node_name));
    params.distinguished_name = name;
    let request = params.serialize_request(&key).and_then(|request| request.pem()).map_err(JoinError::Key)?;
    let request = CertificateSigningRequest {
        metadata: ObjectMeta { name: Some(format!("node-csr-{}", rng::uuid())), ..ObjectMeta::default() },
        spec: CertificateSigningRequestSpec {
            request: ByteString(request.into_bytes()),
            signer_name: SIGNER.to_owned(),
            usages: Some(vec!["digital signature".to_owned(), "client auth".to_owned()]),
            ..CertificateSigningRequestSpec::default()
        },
        status: None,
    };
    let api: Api<CertificateSigningRequest> = Api::all(with_response_limit(client.clone()));
    let made = api.create(&PostParams::default(), &request).await.map_err(JoinError::Request)?;
    let certificate = wait_signed(&api, made.metadata.name.as_deref().unwrap_or_default()).await?;
    Ok((certificate, key.serialize_pem()))
}

/// Returns a client whose requests fail if the response exceeds [`limits::CSR_RESPONSE_BYTES`].
fn with_response_limit(client: kube::Client) -> kube::Client {
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let client = client.clone();
        async move {
            let response = client.send(request).await?;
            Ok::<_, kube::Error>(response.map(|body| Limited::new(body, limits::CSR_RESPONSE_BYTES)))
        }
    });
    kube::Client::new(service, "default")
}

async fn wait_signed(api: &Api<CertificateSigningRequest>, name: &str) -> Result<Vec<u8>, JoinError> {
    let deadline = clock::now() + limits::JOIN_CERTIFICATE;
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
    while clock::now() < deadline {
        match api.get(name).await {
            Ok(found) => {
                let status = found.status.unwrap_or_default();
                let denied =
                    status.conditions.iter().flatten().find(|one| one.type_ == "Denied" || one.type_ == "Failed");
                if let Some(denied) = denied {
                    return Err(JoinError::Denied(denied.message.clone().unwrap_or_default()));
                }
                if let Some(certificate) = status.certificate.filter(|certificate| !certificate.0.is_empty()) {
                    return Ok(certificate.0);
                }
            }
            // If the server was lost, the next one has the same CSR.
            Err(error) => tracing::debug!(error = %Chain(&error), "certificate request not read, will retry"),
        }
        clock::sleep(backoff.next_delay()).await;
    }
    Err(JoinError::NotSigned(limits::JOIN_CERTIFICATE))
}

/// Renews the certificate at two thirds of its life, for ever. Runs until dropped.
pub(crate) async fn renew_periodically(
    options: Arc<NodeOptions>,
    mut held: Identity,
    connection: Connection,
    client: kube::Client,
    group: Group,
) {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
    loop {
        held.expires().into_iter().for_each(metrics::certificate_ends);
        match held.renew_at() {
            Ok(at) => wait_until(at).await,
            Err(error) => {
                tracing::error!(error = %Chain(&error), "certificate cannot be renewed");
                return;
            }
        }
        match renew_once(&options, &held, &client, &group).await.inspect_err(|_| metrics::renewal_failed()) {
            Ok((fresh, config)) => {
                connection.set_tls(config).await;
                held = fresh;
                backoff.reset();
                tracing::info!("certificate renewed");
            }
            Err(error) if held.expires().is_ok_and(|end| end <= clock::wall()) => {
                tracing::warn!(error = %Chain(&error), "{EXPIRED}");
                clock::sleep(backoff.next_delay().min(EXPIRED_RETRY)).await;
            }
            Err(error) => {
                tracing::warn!(error = %Chain(&error), "certificate not renewed, will retry");
                clock::sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Sleeps in steps, because the system clock may be set meanwhile.
async fn wait_until(at: SystemTime) {
    while let Ok(left) = at.duration_since(clock::wall()) {
        clock::sleep(left.min(Duration::from_secs(600)).max(Duration::from_millis(10))).await;
    }
}

async fn renew_once(
    options: &NodeOptions,
    held: &Identity,
    client: &kube::Client,
    group: &Group,
) -> Result<(Identity, Arc<rustls::ClientConfig>), JoinError> {
    let (certificate, key) = match certificate(client, &options.node_name).await {
        Err(_) if options.token.is_some() && held.expires()? <= clock::wall() => {
            let fresh = bootstrap_identity(options, group).await?;
            let config = fresh.client_config()?;
            return Ok((fresh, config));
        }
        signed => signed?,
    };
    let fresh = Identity::new(held.ca().to_vec(), certificate, key);
    let config = fresh.client_config()?;
    persist(&fresh, options).await?;
    Ok((fresh, config))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn oversized_response_fails_the_certificate_request() {
        for (padding, is_accepted) in [(0, true), (limits::CSR_RESPONSE_BYTES, false)] {
            let service = tower::service_fn(move |_: http::Request<kube::client::Body>| async move {
                let signed = r#"{"metadata": {"name": "a"}, "spec": {}, "status": {"certificate": "YQ=="}}"#;
                let body = kube::client::Body::from((" ".repeat(padding) + signed).into_bytes());
                Ok::<_, io::Error>(http::Response::new(body))
            });
            let error = certificate(&kube::Client::new(service, "default"), "w1").await.err();
            assert_eq!(error.is_none(), is_accepted, "{error:?}");
        }
    }

    #[test]
    fn a_token_that_is_refused_is_final_and_one_without_permissions_yet_is_not() {
        let refused = |code: u16| {
            let mut status = kube::core::response::Status::failure("refused", "Because");
            status.code = code;
            JoinError::Request(kube::Error::Api(status.boxed())).is_transient()
        };
        assert_eq!([401, 403, 422, 429, 500, 503].map(refused), [false, true, false, true, true, true]);
    }
}
