//! Tests of connection reuse, timeouts and TLS.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::PrivatePkcs8KeyDer;

use super::*;

#[tokio::test]
async fn a_connection_is_kept_and_replaced_when_it_ends() {
    let until_the_end = Reply::Close("HTTP/1.0 200 OK\r\n\r\n{\"NodeNames\": [\"a\", \"b\", \"c\"]}".into());
    let server = Server::start([keeps_all(), keeps_all(), Reply::Close(String::new()), until_the_end]).await;
    let filter = extenders(json!([entry(&server, json!({}))]));
    for connections in [1, 1, 2, 3] {
        assert_eq!((advice(&filter).await.as_str(), server.connections()), (ALL, connections));
    }
}

#[tokio::test]
async fn a_binding_is_never_sent_twice_nor_over_a_connection_that_has_ended() {
    let Reply::Keep(bound) = ok("{}") else { panic!("an answer keeps its connection") };
    let server = Server::start([Reply::Close(bound), ok("{}"), Reply::Close(String::new())]).await;
    let binder = extenders(json!([entry(&server, json!({"bindVerb": "bind"}))]));
    assert_eq!((bind(&binder).await, bind(&binder).await), (Ok(true), Ok(true)));
    assert!(bind(&binder).await.is_err());
    assert_eq!(server.asked().len(), 3);
}

#[tokio::test]
async fn credentials_in_the_url_are_sent_and_not_shown() {
    let server = Server::start([status(401)]).await;
    let url = format!("{}/v1/", server.url.replace("://", "://me:p%40ss@"));
    let error = advice(&extenders(json!([entry(&server, json!({"urlPrefix": url}))]))).await;
    assert_eq!(error, format!("extender {}/v1 failed to filter: the response has status 401", server.url));
    let request = server.asked().remove(0);
    assert_eq!(request.path, "/v1/filter");
    assert!(request.head.contains(&format!("Authorization: Basic {}\r\n", STANDARD.encode("me:p@ss"))));
    assert!(!request.head.contains('@'));
}

async fn skip(time: std::time::Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

/// The advice of a call that times out, as soon as the server has `requests`.
async fn timed_out(extenders: &Extenders, server: &Server, requests: usize) -> String {
    let wait = async {
        while server.asked().len() < requests {
            tokio::task::yield_now().await;
        }
        skip(std::time::Duration::from_secs(5)).await;
    };
    let both = async { tokio::join!(advice(extenders), wait).0 };
    pintle_base::clock::timeout(std::time::Duration::from_secs(60), both).await.unwrap()
}

#[tokio::test]
async fn after_a_timeout_calls_fail_at_once_until_one_gets_through() {
    let half = Reply::Keep("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{".into());
    let server = Server::start([half, keeps_all()]).await;
    let filter = extenders(json!([entry(&server, json!({}))]));
    let late = format!("extender {} failed to filter: no response within 5s", server.url);
    assert_eq!(timed_out(&filter, &server, 1).await, late);
    assert_eq!((advice(&filter).await, server.asked().len()), (late.clone(), 1));

    skip(limits::EXTENDER_PAUSE).await;
    let mut both = <[String; 2]>::from(tokio::join!(advice(&filter), advice(&filter)));
    both.sort();
    assert_eq!(both, [ALL, &late]);
    assert_eq!(tokio::join!(advice(&filter), advice(&filter)), (ALL.into(), ALL.into()));
}

#[tokio::test]
async fn scores_that_hang_do_not_stop_the_filter() {
    let server = Server::start([keeps_all(), Reply::Keep(String::new()), keeps_all()]).await;
    let both = extenders(json!([entry(&server, json!({"prioritizeVerb": "score", "weight": 1}))]));
    assert_eq!(timed_out(&both, &server, 2).await, ALL);
    assert_eq!(advice(&both).await, ALL);
    assert_eq!(server.asked().iter().map(|request| request.path.as_str()).collect::<String>(), "/filter/score/filter");
}

const NAME: &str = "extender.example";
type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority(name: &str, until: i32) -> Authority {
    let mut params = CertificateParams::new([NAME.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_after = rcgen::date_time_ymd(until, 1, 1);
    CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap()
}

fn issue(authority: &Authority) -> (Certificate, KeyPair) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    (CertificateParams::new([NAME.to_owned()]).unwrap().signed_by(&key, authority).unwrap(), key)
}

async fn secure(certificate: &Certificate, key: &KeyPair, clients: Option<&Authority>) -> Server {
    let provider = Arc::new(pintle_wire::tls::crypto_provider());
    let verifier = clients.map_or_else(WebPkiClientVerifier::no_client_auth, |authority| {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(authority.der().clone()).unwrap();
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build().unwrap()
    });
    let builder = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let config = builder.with_client_cert_verifier(verifier).with_single_cert(vec![certificate.der().clone()], key);
    Server::with(vec![keeps_all()], Some(Arc::new(config.unwrap()).into())).await
}

async fn check_tls(server: &Server, more: Value, want: &str) {
    let said = advice(&extenders(json!([entry(server, more)]))).await;
    assert!(said.ends_with(want), "{said}");
}

fn trusting(authority: &Authority, name: &str) -> Value {
    json!({"enableHTTPS": true, "tlsConfig": {"caData": STANDARD.encode(authority.pem()), "serverName": name}})
}

#[tokio::test]
async fn an_extender_is_checked_against_its_authority_unless_the_file_says_otherwise() {
    let (ours, theirs) = (authority("ours", 4000), authority("theirs", 4000));
    let (certificate, key) = issue(&ours);
    let server = secure(&certificate, &key, None).await;
    check_tls(&server, trusting(&ours, NAME), ALL).await;
    check_tls(&server, trusting(&ours, ""), "for another name").await;
    check_tls(&server, trusting(&theirs, NAME), "from an unknown authority").await;
    check_tls(&server, json!({"tlsConfig": {"insecure": true}}), ALL).await;
    check_tls(&server, json!({"enableHTTPS": true}), ALL).await;
    // Without TLS settings the system's CAs are used, and a machine may have none.
    match Extenders::read(&json!([entry(&server, json!({}))]), &Sources::default()) {
        Ok(plain) => assert!(advice(&plain.expect("an extender")).await.ends_with("from an unknown authority")),
        Err(error) => pintle_base::testing::skip(format!("in part, needs the machine's CA certificates: {error}")),
    }
}

#[tokio::test]
async fn an_authority_may_serve_with_its_own_certificate_while_that_is_valid() {
    let (valid, expired) = (authority("valid", 4000), authority("expired", 2001));
    let server = secure(valid.as_ref(), valid.key(), None).await;
    check_tls(&server, trusting(&valid, NAME), ALL).await;
    check_tls(&server, trusting(&valid, "other.example"), "for another name").await;
    check_tls(&server, trusting(&expired, NAME), "is not valid").await;
    let server = secure(expired.as_ref(), expired.key(), None).await;
    check_tls(&server, trusting(&expired, NAME), "has expired or is not yet valid").await;
}

#[tokio::test]
async fn the_client_certificate_comes_from_files_or_data() {
    let ours = authority("ours", 4000);
    let (certificate, key) = issue(&ours);
    let server = secure(&certificate, &key, Some(&ours)).await;
    check_tls(&server, trusting(&ours, NAME), "the connection ended before the response did").await;
    let folder = tempfile::tempdir().unwrap();
    let (mut files, mut data) = (json!({"serverName": NAME}), json!({"serverName": NAME}));
    for (field, pem) in [("ca", ours.pem()), ("cert", certificate.pem()), ("key", key.serialize_pem())] {
        std::fs::write(folder.path().join(field), &pem).unwrap();
        files[format!("{field}File")] = json!(folder.path().join(field));
        data[format!("{field}Data")] = json!(STANDARD.encode(pem));
    }
    check_tls(&server, json!({"tlsConfig": files}), ALL).await;
    check_tls(&server, json!({"tlsConfig": data}), ALL).await;
}
