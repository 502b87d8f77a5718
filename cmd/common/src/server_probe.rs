//! Finds out whether a pintle server runs at an address, and whose it is, from a TLS handshake alone.
//!
//! That works with every release, on every port, and also if the server would reject this machine's keys. Invariant:
//! nothing is sent after the handshake, so an unverified peer learns nothing.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use pintle_base::clock;
use pintle_raft::CERTIFICATE_NAME_PREFIX;
use pintle_wire::tls;
use rustls_pki_types::CertificateDer;
use tokio::net::TcpStream;

use crate::pki::{self, Authority};

/// The result of a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    Server(ServerChain),
    /// A program that is no pintle server has the port.
    OtherProgram,
    /// The machine has refused the connection, so nothing listens there.
    Refused,
    /// The connection was accepted, but the handshake did not finish in time, as with a stopped or stuck process.
    Silent,
    /// There was no route or no response, or something closed the connection. This proves nothing.
    Unreachable,
}

/// The certificates that a server presents. It issues new ones at each start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerChain {
    /// The server's name, as it claims.
    pub name: String,
    certificates: Vec<CertificateDer<'static>>,
}

/// The CAs by which the servers of one cluster are recognized.
#[derive(Clone, Debug, Default)]
pub struct KnownCas {
    /// PEM bundles.
    certificates: Vec<String>,
    /// See [`Authority::lineage`].
    key_ids: Vec<String>,
}

impl KnownCas {
    /// Adds the present and former CAs of `keys`.
    pub fn add_keys(&mut self, keys: &Authority) -> anyhow::Result<()> {
        self.add_certificates(&keys.certificate);
        self.key_ids.extend(keys.lineage()?);
        Ok(())
    }

    pub fn add_certificates(&mut self, pem: &str) {
        self.certificates.push(pem.to_owned());
    }

    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

    /// Whether the server has one of these CAs, a former one, or a successor. Its chain includes its own CAs, and the
    /// cross certificates that their predecessors have signed.
    pub fn recognize(&self, server: &ServerChain) -> bool {
        server.certificates.iter().any(|certificate| self.has_signed(certificate) || self.has_key_of(certificate))
    }

    fn has_signed(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates.iter().any(|bundle| pki::issuer_position(bundle, certificate).is_some())
    }

    fn has_key_of(&self, certificate: &CertificateDer<'_>) -> bool {
        let ids = pki::key_hashes(&pki::as_pem("CERTIFICATE", certificate)).unwrap_or_default();
        ids.iter().any(|id| self.key_ids.contains(id))
    }
}

/// Probes `address`, which is `host:port`.
pub async fn probe(address: &str, connect_timeout: Duration, handshake_timeout: Duration) -> Found {
    let stream = match clock::timeout(connect_timeout, TcpStream::connect(address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return Found::Refused,
        Ok(Err(_)) | Err(_) => return Found::Unreachable,
    };

    match clock::timeout(handshake_timeout, read_certificates(address, stream)).await {
        Ok(Ok(certificates)) => identify(certificates),
        // rustls reports an alert, and bytes that are no TLS, with this kind.
        Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => Found::OtherProgram,
        Ok(Err(_)) => Found::Unreachable,
        Err(_) => Found::Silent,
    }
}

/// In TLS 1.3 the client's handshake ends before the server sees that there is no client certificate.
async fn read_certificates(address: &str, stream: TcpStream) -> io::Result<Vec<CertificateDer<'static>>> {
    let builder = tls::cluster_client_builder().dangerous();
    let config = builder.with_custom_certificate_verifier(tls::accept_any_certificate()).with_no_client_auth();
    let config = Arc::new(config);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let stream = tls::connect(&config, host, stream).await?;
    Ok(stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec())
}

fn identify(certificates: Vec<CertificateDer<'static>>) -> Found {
    let subject = certificates.first().and_then(pki::common_name).unwrap_or_default();
    match subject.strip_prefix(CERTIFICATE_NAME_PREFIX) {
        Some(name) => Found::Server(ServerChain { name: crate::output::plain(name), certificates }),
        None => Found::OtherProgram,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpSocket};
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::pki::Subject;
    use crate::pki::rotation::{KeyKind, NewKey};

    const TIMEOUT: Duration = Duration::from_secs(60);

    async fn listen() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        (listener, address)
    }

    /// Probes a listener that demands a client certificate, as the peer port does.
    async fn probe_with(keys: &Authority, common_name: &str) -> Found {
        let leaf = keys.issue(&Subject { common_name, organizations: &[], names: &["other".to_owned()] });
        let acceptor = TlsAcceptor::from(keys.server_config(&leaf.expect("issued"), &["h2"]).expect("TLS"));
        let (listener, address) = listen().await;
        let serve = async {
            let (stream, _) = listener.accept().await.expect("a connection");
            assert!(acceptor.accept(stream).await.is_err(), "the probe has no certificate");
        };
        tokio::join!(probe(&address, TIMEOUT, TIMEOUT), serve).0
    }

    async fn recognizes(known: &Authority, running: &Authority) -> bool {
        let found = probe_with(running, "system:pintle:server:b").await;
        let Found::Server(server) = found else { panic!("{found:?}") };
        assert_eq!(server.name, "b");

        let mut cas = KnownCas::default();
        cas.add_keys(known).expect("valid keys");
        cas.recognize(&server)
    }

    #[tokio::test]
    async fn server_is_recognized_across_a_ca_rotation_in_both_directions() {
        let _ = pintle_wire::tls::crypto_provider().install_default();
        let directory = tempfile::tempdir().expect("tempdir");
        let before = Authority::load_or_create(&directory.path().join("own"), "a").expect("keys");
        let foreign = Authority::load_or_create(&directory.path().join("foreign"), "a").expect("keys");

        let new_key = NewKey::generate(KeyKind::Ca, &before).expect("a key");
        let id = new_key.id().expect("an id");
        let mut after = before.clone();
        after.add_key(new_key, Vec::new()).expect("added");
        after.retire_others(KeyKind::Ca, &id).expect("retired");

        assert!(recognizes(&before, &before).await);
        assert!(recognizes(&before, &after).await, "a backup from before the rotation");
        assert!(recognizes(&after, &before).await, "a server that has missed the rotation");
        assert!(!recognizes(&before, &foreign).await);
        assert_eq!(probe_with(&before, "kube-apiserver").await, Found::OtherProgram);
    }

    #[tokio::test]
    async fn refused_closed_and_silent_connections_differ() {
        // Bound, so that nothing else gets the port, and not listening.
        let closed = TcpSocket::new_v4().expect("a socket");
        closed.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let address = closed.local_addr().expect("an address").to_string();
        assert_eq!(probe(&address, TIMEOUT, TIMEOUT).await, Found::Refused);

        let (listener, address) = listen().await;
        let close = async { drop(listener.accept().await) };
        assert_eq!(tokio::join!(probe(&address, TIMEOUT, TIMEOUT), close).0, Found::Unreachable);

        let greet = async {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            stream.write_all(b"SSH-2.0-OpenSSH\r\n").await.expect("sent");
            stream
        };
        assert_eq!(tokio::join!(probe(&address, TIMEOUT, TIMEOUT), greet).0, Found::OtherProgram);

        assert_eq!(probe(&address, TIMEOUT, Duration::from_millis(50)).await, Found::Silent);
    }
}
