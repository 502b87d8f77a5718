use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, ServerConfig, SupportedProtocolVersion};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::tls::{accept_any_certificate, client_builder, connect, crypto_provider};

fn provider_with(groups: &[&'static dyn SupportedKxGroup]) -> CryptoProvider {
    CryptoProvider { kx_groups: groups.to_vec(), ..crypto_provider() }
}

/// Returns the group that both chose, and whether the server had to ask for another key.
async fn handshake(
    client: CryptoProvider,
    server: CryptoProvider,
    server_version: &'static SupportedProtocolVersion,
) -> (NamedGroup, HandshakeKind) {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap();
    let server = ServerConfig::builder_with_provider(Arc::new(server))
        .with_protocol_versions(&[server_version])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))
        .unwrap();
    let client = ClientConfig::builder_with_provider(Arc::new(client))
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(accept_any_certificate())
        .with_no_client_auth();

    let client = Arc::new(client);
    let (client_end, server_end) = tokio::io::duplex(1 << 16);
    let connecting = connect(&client, "localhost", client_end);
    let accepting = TlsAcceptor::from(Arc::new(server)).accept(server_end);
    let (connected, _accepted) = tokio::try_join!(connecting, accepting).unwrap();

    let (_, connection) = connected.get_ref();
    (connection.negotiated_key_exchange_group().unwrap().name(), connection.handshake_kind().unwrap())
}

#[tokio::test]
async fn client_that_also_lists_p384_needs_no_second_key() {
    let chosen = handshake(crypto_provider(), crypto_provider(), &TLS13).await;
    assert_eq!(chosen, (NamedGroup::X25519MLKEM768, HandshakeKind::Full));
}

#[tokio::test]
async fn server_without_ml_kem_uses_the_x25519_key_of_the_first_message() {
    let chosen = handshake(crypto_provider(), provider_with(&[X25519]), &TLS13).await;
    assert_eq!(chosen, (NamedGroup::X25519, HandshakeKind::Full));
}

#[tokio::test]
async fn peer_with_one_curve_connects() {
    for curve in [X25519, SECP256R1, SECP384R1] {
        for version in [&TLS12, &TLS13] {
            let (group, _) = handshake(provider_with(&[curve]), crypto_provider(), version).await;
            assert_eq!(group, curve.name(), "as a client");

            let (group, _) = handshake(crypto_provider(), provider_with(&[curve]), version).await;
            assert_eq!(group, curve.name(), "as a server");
        }
    }
}

#[tokio::test]
async fn tls_1_2_does_not_use_ml_kem() {
    let (group, _) = handshake(crypto_provider(), crypto_provider(), &TLS12).await;
    assert_ne!(group, NamedGroup::X25519MLKEM768);
}

#[test]
fn first_message_to_an_external_server_fits_into_one_tcp_segment() {
    let config = client_builder(accept_any_certificate()).with_no_client_auth();
    let mut client = ClientConnection::new(Arc::new(config), "s3.example.com".try_into().unwrap()).unwrap();

    let mut hello = Vec::new();
    client.write_tls(&mut hello).unwrap();
    assert!((1..=536).contains(&hello.len()), "{} bytes", hello.len());
}

/// Copies of a valid key share with a wrong length, or with an X25519 key that gives an all-zero secret.
fn damaged(share: &[u8]) -> Vec<Vec<u8>> {
    let (ml_kem_part, x25519_key) = split_share(share).unwrap();
    vec![
        Vec::new(),
        x25519_key.to_vec(),
        share[1..].to_vec(),
        [share, &[0]].concat(),
        [ml_kem_part, &[0; X25519_KEY_BYTES]].concat(),
    ]
}

#[test]
fn invalid_share_of_a_client_is_refused() {
    let client = X25519MlKem768.start().unwrap();
    let mut out_of_range = client.pub_key().to_vec();
    out_of_range[..2].fill(0xff);

    for share in damaged(client.pub_key()).into_iter().chain([out_of_range]) {
        assert_eq!(X25519MlKem768.start_and_complete(&share).err(), Some(INVALID_SHARE), "{} bytes", share.len());
    }
}

#[test]
fn invalid_share_of_a_server_is_refused() {
    let client = X25519MlKem768.start().unwrap();
    let server = X25519MlKem768.start_and_complete(client.pub_key()).unwrap();

    for share in damaged(&server.pub_key) {
        let client = X25519MlKem768.start().unwrap();
        assert_eq!(client.complete(&share).err(), Some(INVALID_SHARE), "{} bytes", share.len());
    }
}
