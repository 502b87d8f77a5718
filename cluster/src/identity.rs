//! The certificate that a server presents to clients and peers, renewed while the server runs.
//!
//! Each server issues its own from the cluster's CA and keeps it only in memory. Invariant: every TLS configuration
//! handed out has a certificate with at least a third of its lifetime left, unless renewal failed, which is logged.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::current::Current;
use pintle_common::https::Https;
use pintle_common::pki::{Authority, Leaf, Subject};
use pintle_proto::etcdserverpb::StatusResponse;

/// A server that takes longer counts as down.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a failed renewal is retried.
const RETRY: Duration = Duration::from_secs(60);
/// The clock may be set back by this much without a renewal. Certificates are backdated by more.
const CLOCK_STEP: Duration = Duration::from_secs(600);

/// The server's TLS identity, for accepting and dialing. Cheap to clone.
#[derive(Clone)]
pub struct Identity {
    leaf: Arc<Renewed>,
}

struct Renewed {
    common_name: String,
    organization: &'static str,
    names: Vec<String>,
    lifetime: Duration,
    held: Mutex<Held>,
}

struct Held {
    authority: Arc<Authority>,
    leaf: Arc<Leaf>,
    /// Renewed outside this span. Before it, the clock was set back, and the certificate may not be valid yet.
    fresh: Range<SystemTime>,
}

impl Held {
    fn new(authority: Arc<Authority>, leaf: Leaf, now: SystemTime, lifetime: Duration) -> Self {
        Self { authority, leaf: Arc::new(leaf), fresh: now - CLOCK_STEP..now + lifetime * 2 / 3 }
    }
}

impl Renewed {
    fn issue(&self, authority: Arc<Authority>) -> Result<Held> {
        let subject =
            Subject { common_name: &self.common_name, organizations: &[self.organization], names: &self.names };
        let leaf = authority.issue_for(&subject, self.lifetime)?;
        Ok(Held::new(authority, leaf, clock::wall(), self.lifetime))
    }
}

impl Identity {
    /// Issues a certificate for `common_name` in `organization`, with `names` as SANs. It is valid for `lifetime` and
    /// renewed automatically.
    ///
    /// # Errors
    /// The CA cannot sign it.
    pub fn new(
        authority: Authority,
        common_name: String,
        organization: &'static str,
        names: Vec<String>,
        lifetime: Duration,
    ) -> Result<Self> {
        let subject = Subject { common_name: &common_name, organizations: &[organization], names: &names };
        let leaf = authority.issue_for(&subject, lifetime)?;
        let held = Mutex::new(Held::new(Arc::new(authority), leaf, clock::wall(), lifetime));
        Ok(Self { leaf: Arc::new(Renewed { common_name, organization, names, lifetime, held }) })
    }

    /// Returns the cluster's current keys.
    pub fn authority(&self) -> Arc<Authority> {
        Arc::clone(&self.leaf.held.lock().authority)
    }

    /// Switches to rotated keys, and to a certificate issued from them, for all new connections.
    pub(crate) fn replace(&self, authority: Authority) -> Result<()> {
        self.leaf.issue(Arc::new(authority)).map(|held| *self.leaf.held.lock() = held)
    }

    /// Returns the current certificate.
    pub fn leaf(&self) -> Arc<Leaf> {
        self.credentials().1
    }

    fn credentials(&self) -> (Arc<Authority>, Arc<Leaf>) {
        let (mut held, now) = (self.leaf.held.lock(), clock::wall());
        if !held.fresh.contains(&now) {
            match self.leaf.issue(Arc::clone(&held.authority)) {
                Ok(renewed) => {
                    *held = renewed;
                    tracing::info!("the server's certificate was renewed: new connections use it");
                }
                Err(error) => {
                    tracing::error!(
                        error = format!("{error:#}"),
                        "the server's certificate cannot be renewed, will retry"
                    );
                    held.fresh = now..now + RETRY;
                }
            }
        }
        (Arc::clone(&held.authority), Arc::clone(&held.leaf))
    }

    /// Mutual TLS for Raft's transport.
    pub fn peering(&self) -> Result<pintle_raft::Peering> {
        let server = self.current(|authority, leaf| authority.server_config(leaf, &["h2"]))?;
        let client = self.current(|authority, leaf| authority.client_config(leaf, &["h2"]))?;
        Ok(pintle_raft::Tls { server, client }.into())
    }

    /// etcd's `Maintenance.Status` of the server with this client address; `None` if it does not respond in time.
    pub async fn member_status(&self, client_address: &str) -> Option<StatusResponse> {
        self.member_status_within(client_address, STATUS_TIMEOUT).await
    }

    pub(crate) async fn member_status_within(&self, client_address: &str, timeout: Duration) -> Option<StatusResponse> {
        let https = self.https().ok()?;
        clock::timeout(timeout, https.member_status_at(client_address)).await.ok()?.ok()
    }

    /// A client for the other servers, with the current certificate.
    pub fn https(&self) -> Result<Https> {
        let (authority, leaf) = self.credentials();
        Https::new(&authority, &leaf)
    }

    /// Returns a value that `make` builds from the certificate, and rebuilds after each renewal.
    ///
    /// # Errors
    /// The first build fails.
    pub fn current<T: Send + Sync + 'static>(
        &self,
        make: impl Fn(&Authority, &Leaf) -> Result<Arc<T>> + Send + Sync + 'static,
    ) -> Result<Current<T>> {
        let (authority, leaf) = self.credentials();
        let made = make(&authority, &leaf).context("use the server's certificate")?;
        let (identity, state) = (self.clone(), Mutex::new((leaf, made)));
        Ok(Current::new(move || {
            let mut state = state.lock();
            let (authority, leaf) = identity.credentials();
            if !Arc::ptr_eq(&state.0, &leaf) {
                match make(&authority, &leaf) {
                    Ok(made) => *state = (leaf, made),
                    Err(error) => tracing::error!(error = format!("{error:#}"), "the new certificate cannot be used"),
                }
            }
            Arc::clone(&state.1)
        }))
    }
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::ServerName;
    use tokio::net::{TcpListener, TcpStream};
    use tokio_rustls::{TlsAcceptor, TlsConnector};
    use x509_parser::prelude::{FromDer, X509Certificate};

    use super::*;

    /// Connects, and returns the serial number and expiry of the server's certificate.
    async fn connect(server: &Current<rustls::ServerConfig>, client: &Current<rustls::ClientConfig>) -> (String, i64) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("port");
        let address = listener.local_addr().expect("address");
        let (server, client) = (TlsAcceptor::from(server.get()), TlsConnector::from(client.get()));
        let serving = async {
            let (stream, _) = listener.accept().await.expect("accepts");
            server.accept(stream).await.expect("the client's certificate is good")
        };
        let dialling = async {
            let stream = TcpStream::connect(address).await.expect("connects");
            let name = ServerName::try_from("127.0.0.1").expect("name");
            client.connect(name, stream).await.expect("the server's certificate is good")
        };
        let (_serving, dialling) = tokio::join!(serving, dialling);
        let shown = &dialling.get_ref().1.peer_certificates().expect("shown")[0];
        let (_, certificate) = X509Certificate::from_der(shown).expect("x509");
        (certificate.raw_serial_as_string(), certificate.validity().not_after.timestamp())
    }

    #[test]
    fn a_certificate_is_renewed_when_the_clock_is_set_back() {
        let directory = tempfile::tempdir().expect("tempdir");
        let authority = Authority::load_or_create(directory.path(), "test").expect("create");
        let lifetime = pintle_common::pki::LEAF_LIFETIME;
        let identity = Identity::new(authority, "s1".to_owned(), "o", Vec::new(), lifetime).expect("made");
        let first = identity.leaf();
        for (was_ahead, is_renewed) in [(60, false), (86_400, true)] {
            let then = clock::wall() + Duration::from_secs(was_ahead);
            let held = Held::new(identity.authority(), Leaf::clone(&first), then, lifetime);
            *identity.leaf.held.lock() = held;
            assert_eq!(identity.leaf().certificate != first.certificate, is_renewed, "{was_ahead} s ahead");
        }
    }

    #[tokio::test]
    async fn connections_after_the_end_of_a_certificate_find_another() {
        let _ = pintle_wire::tls::crypto_provider().install_default();
        let directory = tempfile::tempdir().expect("tempdir");
        let authority = Authority::load_or_create(directory.path(), "test").expect("create");
        let names = vec!["127.0.0.1".to_owned()];
        let life = Duration::from_secs(2);
        let identity = Identity::new(authority, "s1".to_owned(), "o", names, life).expect("made");
        let server = identity.current(|authority, leaf| authority.server_config(leaf, &["h2"])).expect("server");
        let client = identity.current(|authority, leaf| authority.client_config(leaf, &["h2"])).expect("client");
        let (first, end) = connect(&server, &client).await;
        // Certificate times have whole seconds, so it may stay valid for most of its last second.
        while clock::wall() <= SystemTime::UNIX_EPOCH + Duration::from_secs(end.unsigned_abs() + 1) {
            clock::sleep(Duration::from_millis(50)).await;
        }
        let (second, later) = connect(&server, &client).await;
        assert!(first != second && later > end, "{first} {end}, {second} {later}");
    }
}
