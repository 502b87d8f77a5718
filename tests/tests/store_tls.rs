//! The store's etcd-compatible TLS, with the real etcdctl and curl: renewed, revoked and self-signed certificates,
//! certificate authentication, and single-purpose ports.

use std::fs;
use std::path::Path;
use std::process::Command;

use pintle_tests::store::Store;
use pintle_tests::{Ran, free_ports, ran, tool};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};

/// A CA whose files are in a directory.
struct Authority<'a> {
    directory: &'a Path,
    issuer: Issuer<'static, KeyPair>,
}

impl<'a> Authority<'a> {
    fn new(directory: &'a Path) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "test authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        fs::write(directory.join("ca.crt"), params.self_signed(&key).expect("sign").pem()).expect("write");
        Self { directory, issuer: Issuer::new(params, key) }
    }

    /// Writes `NAME.crt` and `NAME.key`.
    fn issue(&self, name: &str, serial: u64) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).expect("names");
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from(serial));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&key, &self.issuer).expect("sign");
        fs::write(self.directory.join(format!("{name}.key")), key.serialize_pem()).expect("write");
        fs::write(self.directory.join(format!("{name}.crt")), certificate.pem()).expect("write");
    }

    /// Writes `revoked.pem`.
    fn revoke(&self, serials: &[u64]) {
        let now = rcgen::date_time_ymd(2024, 1, 1);
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: now,
            next_update: rcgen::date_time_ymd(2024, 2, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).expect("sign").pem().expect("PEM");
        fs::write(self.directory.join("revoked.pem"), list).expect("write");
    }
}

fn file(store: &Store, name: &str) -> String {
    store.home.path().join(name).display().to_string()
}

/// The flags of a member, peers and clients over TLS or not.
fn start(store: &mut Store, at: usize, peers: bool, more: &[String]) {
    let mut changed = Vec::new();
    for flag in store.flags(at) {
        let is_peer = flag.contains("peer-urls=") || flag.starts_with("--initial-cluster=");
        if flag.contains("client-urls=") || (peers && is_peer) {
            changed.push(flag.replace("http://", "https://"));
        }
    }
    changed.extend_from_slice(more);
    store.start(at, &changed.iter().map(String::as_str).collect::<Vec<_>>());
}

fn served(store: &Store, at: usize) {
    store.until("it serves", || store.log(at).contains("ready to serve client requests"));
}

/// The flags for mutual TLS with the server certificate `name`.
fn mutual(store: &Store, name: &str) -> Vec<String> {
    vec![
        format!("--cert-file={}", file(store, &format!("{name}.crt"))),
        format!("--key-file={}", file(store, &format!("{name}.key"))),
        format!("--trusted-ca-file={}", file(store, "ca.crt")),
        "--client-cert-auth".to_owned(),
    ]
}

fn etcdctl(store: &Store, at: usize, tls: &[String], arguments: &[&str]) -> Ran {
    let mut command = Command::new("timeout");
    command.args(["--kill-after=5", "90"]).arg(tool("sid", "etcdctl")).env("ETCDCTL_API", "3");
    command.arg(format!("--endpoints=https://127.0.0.1:{}", store.members[at].client));
    ran(command.args(["--dial-timeout=30s", "--command-timeout=30s"]).args(tls).args(arguments))
}

/// Whether member 0 serves a read within a short time. A refused etcdctl retries until its timeout.
fn reads_promptly(store: &Store, tls: &[String]) -> bool {
    etcdctl(store, 0, tls, &["--dial-timeout=2s", "--command-timeout=3s", "get", "a"]).code == 0
}

/// etcdctl with the certificate of `name`.
fn identity(store: &Store, name: &str) -> Vec<String> {
    vec![
        format!("--cacert={}", file(store, "ca.crt")),
        format!("--cert={}", file(store, &format!("{name}.crt"))),
        format!("--key={}", file(store, &format!("{name}.key"))),
    ]
}

fn curl(arguments: &[&str]) -> Ran {
    ran(Command::new("curl").args(["-sS", "--max-time", "60"]).args(arguments))
}

/// The serial number of the certificate served at a port, requested with the client certificate `name`.
fn serial(store: &Store, port: u16, name: &str) -> String {
    let shown = Command::new("timeout")
        .args(["60", "openssl", "s_client", "-connect", &format!("127.0.0.1:{port}")])
        .args(["-cert", &file(store, &format!("{name}.crt")), "-key", &file(store, &format!("{name}.key"))])
        .stdin(std::process::Stdio::null())
        .output()
        .expect("run openssl");
    let path = store.home.path().join("shown.pem");
    fs::write(&path, shown.stdout).expect("write");
    ran(Command::new("openssl").args(["x509", "-noout", "-serial", "-in"]).arg(path)).stdout.trim().to_owned()
}

#[test]
fn certificates_are_asked_for_renewed_and_revoked_without_a_restart() {
    let mut store = Store::new(1).steady();
    let home = store.home.path().to_owned();
    let authority = Authority::new(&home);
    authority.issue("server", 0x10);
    authority.issue("alice", 0x20);
    authority.issue("bob", 0x21);
    authority.revoke(&[0x21]);
    let mut flags = mutual(&store, "server");
    let metrics = free_ports(1)[0];
    flags.push(format!("--client-crl-file={}", file(&store, "revoked.pem")));
    flags.push(format!("--listen-metrics-urls=https://127.0.0.1:{metrics}"));
    start(&mut store, 0, false, &flags);
    served(&store, 0);
    let (alice, bob, client) = (identity(&store, "alice"), identity(&store, "bob"), store.members[0].client);
    assert_eq!(etcdctl(&store, 0, &alice, &["put", "a", "1"]).ok(), "OK\n");
    assert!(!reads_promptly(&store, &bob), "a revoked certificate");
    assert!(!reads_promptly(&store, &alice[..1]), "no certificate");
    let fetch = |name: &str, port: u16, path: &str| {
        let (ca, certificate, key) =
            (file(&store, "ca.crt"), file(&store, &format!("{name}.crt")), file(&store, &format!("{name}.key")));
        curl(&["--cacert", &ca, "--cert", &certificate, "--key", &key, &format!("https://127.0.0.1:{port}{path}")])
    };
    assert!(fetch("alice", client, "/health").ok().contains("true"));
    assert!(fetch("alice", metrics, "/metrics").ok().contains("etcd_server_has_leader 1"));
    fetch("bob", client, "/health").fails();
    fetch("bob", metrics, "/metrics").fails();
    assert_eq!(serial(&store, client, "alice"), "serial=10");

    authority.issue("server", 0x11);
    for port in [client, metrics] {
        store.until("the new certificate is shown", || serial(&store, port, "alice") == "serial=11");
    }
    fs::write(home.join("server.key"), "half a k").expect("write");
    assert_eq!(serial(&store, client, "alice"), "serial=11");
    assert_eq!(etcdctl(&store, 0, &alice, &["get", "a"]).ok(), "a\n1\n");
    store.until("it is told", || store.log(0).contains("--key-file"));
    assert!(store.log(0).contains("the previous ones stay in use"), "{}", store.log(0));
    authority.issue("server", 0x12);
    store.until("the next one is shown", || serial(&store, client, "alice") == "serial=12");

    authority.revoke(&[0x20]);
    store.until("alice is refused", || !reads_promptly(&store, &alice));
    assert_eq!(etcdctl(&store, 0, &bob, &["get", "a"]).ok(), "a\n1\n");
}

#[test]
fn the_common_name_of_a_certificate_logs_in_but_not_through_the_gateway() {
    let mut store = Store::new(1).steady();
    let home = store.home.path().to_owned();
    let authority = Authority::new(&home);
    for (name, serial) in [("server", 1), ("root", 2), ("reader", 3)] {
        authority.issue(name, serial);
    }
    let flags = [mutual(&store, "server"), vec!["--bcrypt-cost=4".to_owned()]].concat();
    start(&mut store, 0, false, &flags);
    served(&store, 0);
    let as_user = |name: &str, arguments: &[&str]| etcdctl(&store, 0, &identity(&store, name), arguments);
    for arguments in [
        &["user", "add", "root:pw"][..],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "reader:pw"],
        &["role", "add", "reads"],
        &["role", "grant-permission", "reads", "--prefix=true", "read", "app/"],
        &["user", "grant-role", "reader", "reads"],
        &["put", "app/a", "1"],
        &["auth", "enable"],
    ] {
        as_user("root", arguments).ok();
    }
    assert_eq!(as_user("reader", &["get", "app/a"]).ok(), "app/a\n1\n");
    assert!(as_user("reader", &["put", "app/a", "2"]).fails().contains("permission denied"));
    assert_eq!(as_user("root", &["put", "app/a", "2"]).ok(), "OK\n");
    let (ca, certificate, key) = (file(&store, "ca.crt"), file(&store, "reader.crt"), file(&store, "reader.key"));
    let url = format!("https://127.0.0.1:{}/v3/kv/range", store.members[0].client);
    let output = curl(&["--cacert", &ca, "--cert", &certificate, "--key", &key, "-d", r#"{"key":"YXBwL2E="}"#, &url]);
    assert!(output.stdout.contains("etcdserver: user name is empty"), "{output:?}");
}

#[test]
fn a_member_makes_its_own_certificate_and_keeps_it() {
    let mut store = Store::new(1).steady();
    let flags = ["--auto-tls".to_owned(), "--self-signed-cert-validity=2".to_owned()];
    start(&mut store, 0, false, &flags);
    served(&store, 0);
    let unverified = ["--insecure-transport=false".to_owned(), "--insecure-skip-tls-verify".to_owned()];
    assert_eq!(etcdctl(&store, 0, &unverified, &["put", "a", "1"]).ok(), "OK\n");
    let path = store.home.path().join("m0/fixtures/client/cert.pem");
    let made = fs::read(&path).expect("the certificate");
    let (own, port) = (path.display().to_string(), store.members[0].client);
    let trusted = curl(&["--cacert", &own, &format!("https://127.0.0.1:{port}/health")]).ok();
    assert!(trusted.contains("true"), "{trusted}");
    store.signal(0, nix::sys::signal::Signal::SIGTERM);
    assert_eq!(store.ended(0), Some(0), "{}", store.log(0));
    start(&mut store, 0, false, &flags);
    store.until("it serves again", || etcdctl(&store, 0, &unverified, &["get", "a"]).stdout == "a\n1\n");
    assert_eq!(fs::read(&path).expect("the certificate"), made, "it is used as long as it is valid");
}

#[test]
fn three_members_check_each_others_certificates_and_renew_them() {
    let mut store = Store::new(3).steady();
    let home = store.home.path().to_owned();
    let authority = Authority::new(&home);
    authority.issue("peer", 1);
    let peer = vec![
        format!("--peer-cert-file={}", file(&store, "peer.crt")),
        format!("--peer-key-file={}", file(&store, "peer.key")),
        format!("--peer-trusted-ca-file={}", file(&store, "ca.crt")),
        "--peer-client-cert-auth".to_owned(),
        "--peer-cert-allowed-cn=peer".to_owned(),
        "--auto-tls".to_owned(),
    ];
    (0..3).for_each(|at| start(&mut store, at, true, &peer));
    (0..3).for_each(|at| served(&store, at));
    let unverified = ["--insecure-transport=false".to_owned(), "--insecure-skip-tls-verify".to_owned()];
    assert_eq!(etcdctl(&store, 0, &unverified, &["put", "a", "1"]).ok(), "OK\n");
    authority.issue("peer", 2);
    store.until("members show the new one", || serial(&store, store.members[1].peer, "peer") == "serial=02");
    store.signal(2, nix::sys::signal::Signal::SIGKILL);
    store.ended(2);
    start(&mut store, 2, true, &peer);
    store.until("a member with the new one is let in", || {
        etcdctl(&store, 2, &unverified, &["get", "a"]).stdout == "a\n1\n"
    });
}

#[test]
fn three_members_make_their_own_certificates() {
    let mut store = Store::new(3).steady();
    let own = ["--peer-auto-tls".to_owned(), "--auto-tls".to_owned()];
    (0..3).for_each(|at| start(&mut store, at, true, &own));
    (0..3).for_each(|at| served(&store, at));
    let unverified = ["--insecure-transport=false".to_owned(), "--insecure-skip-tls-verify".to_owned()];
    assert_eq!(etcdctl(&store, 1, &unverified, &["put", "a", "1"]).ok(), "OK\n");
    assert!(store.log(0).contains("do not check each other's certificates"), "{}", store.log(0));
}

#[test]
fn ports_serve_what_they_are_for() {
    let mut store = Store::new(1).steady();
    let (client, ports) = (store.members[0].client, free_ports(2));
    let (http, metrics) = (ports[0], ports[1]);
    let urls = [
        format!("--listen-client-http-urls=http://127.0.0.1:{http}"),
        format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"),
    ];
    store.start(0, &urls.iter().map(String::as_str).collect::<Vec<_>>());
    served(&store, 0);
    assert_eq!(store.etcdctl(&["put", "a", "1"]).ok(), "OK\n");
    let get = |port: u16, path: &str| {
        curl(&["-w", "%{http_code}", "-o", "/dev/null", &format!("http://127.0.0.1:{port}{path}")]).stdout
    };
    let range = |port: u16| {
        let url = format!("http://127.0.0.1:{port}/v3/kv/range");
        curl(&["-d", r#"{"key":"YQ=="}"#, &url]).stdout.contains("\"count\":\"1\"")
    };
    assert_eq!([get(http, "/health"), get(http, "/metrics"), get(http, "/version")], ["200", "200", "200"]);
    assert_eq!([get(metrics, "/health"), get(metrics, "/metrics")], ["200", "200"]);
    assert_ne!(get(client, "/health"), "200");
    assert_eq!([range(http), range(metrics), range(client)], [true, false, false]);
    let mut command = Command::new("timeout");
    command.arg("20").arg(tool("sid", "etcdctl")).args(["--dial-timeout=1s", "--command-timeout=2s"]);
    ran(command.args([&format!("--endpoints=http://127.0.0.1:{http}"), "get", "a"])).fails();
}

/// An etcd with a separate HTTP listener checked the revocation list only there, and accepted revoked clients over
/// gRPC. In pintle all client listeners share one TLS configuration, and reload it when it changes.
#[test]
fn ghsa_3wh4_j44w_pg92_every_listener_refuses_a_revoked_certificate() {
    let mut store = Store::new(1).steady();
    let home = store.home.path().to_owned();
    let authority = Authority::new(&home);
    for (name, serial) in [("server", 0x10), ("alice", 0x20), ("bob", 0x21)] {
        authority.issue(name, serial);
    }
    authority.revoke(&[0x21]);
    let (grpc, ports) = (store.members[0].client, free_ports(2));
    let mut flags = mutual(&store, "server");
    flags.push(format!("--client-crl-file={}", file(&store, "revoked.pem")));
    flags.push(format!("--listen-client-http-urls=https://127.0.0.1:{}", ports[0]));
    flags.push(format!("--listen-metrics-urls=https://127.0.0.1:{}", ports[1]));
    start(&mut store, 0, false, &flags);
    served(&store, 0);
    let fetch = |name: &str, port: u16| {
        let (ca, certificate, key) =
            (file(&store, "ca.crt"), file(&store, &format!("{name}.crt")), file(&store, &format!("{name}.key")));
        let url = format!("https://127.0.0.1:{port}/health");
        curl(&["--cacert", &ca, "--cert", &certificate, "--key", &key, &url]).stdout.contains("true")
    };
    let ask = |name: &str| reads_promptly(&store, &identity(&store, name));
    let admitted = |name: &str| [ask(name), fetch(name, ports[0]), fetch(name, ports[1])];
    store.until("alice is admitted everywhere", || admitted("alice") == [true; 3]);
    assert_eq!(admitted("bob"), [false; 3], "ports {grpc} and {ports:?}");
    authority.revoke(&[0x20]);
    store.until("alice is refused everywhere", || admitted("alice") == [false; 3]);
    store.until("and bob is not", || admitted("bob") == [true; 3]);
}

#[test]
fn files_that_cannot_be_used_are_refused_at_start_with_their_flag() {
    let mut store = Store::new(1).steady();
    let home = store.home.path().to_owned();
    let authority = Authority::new(&home);
    authority.issue("server", 1);
    authority.issue("other", 2);
    fs::write(home.join("nonsense"), "nonsense").expect("write");
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let mut old = CertificateParams::default();
    old.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    old.not_after = rcgen::date_time_ymd(2020, 1, 1);
    fs::write(home.join("old.crt"), old.self_signed(&key).expect("sign").pem()).expect("write");
    for (flag, name, text) in [
        ("--cert-file", "missing", "--cert-file"),
        ("--key-file", "other.key", "cannot be used together"),
        ("--key-file", "nonsense", "a private key in PEM"),
        ("--trusted-ca-file", "old.crt", "no certificate in it is valid today"),
        ("--client-crl-file", "nonsense", "a revocation list"),
    ] {
        let mut flags = mutual(&store, "server");
        flags.push(format!("{flag}={}", file(&store, name)));
        start(&mut store, 0, false, &flags);
        assert_ne!(store.ended(0), Some(0));
        let log = store.log(0);
        assert!(log.contains(text) && log.contains(&file(&store, name)), "{text}: {log}");
    }
}

/// Makes `NAME.crt` and `NAME.key` with OpenSSL: a P-521 certificate for `ip` that is its own CA.
fn self_signed(store: &Store, name: &str, ip: &str) -> String {
    let arguments = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -subj /CN={name} -addext subjectAltName=IP:{ip} \
         -keyout {name}.key -out {name}.crt"
    );
    ran(Command::new("openssl").args(arguments.split(' ')).current_dir(store.home.path())).ok();
    fs::read_to_string(file(store, &format!("{name}.crt"))).expect("read")
}

fn peer_files(store: &Store, name: &str) -> Vec<String> {
    mutual(store, name).iter().map(|flag| flag.replacen("--", "--peer-", 1)).collect()
}

/// Whether `port` serves the holder of the certificate `name`.
fn responds(store: &Store, name: &str, port: u16) -> bool {
    let [ca, certificate, key] =
        ["ca.crt".to_owned(), format!("{name}.crt"), format!("{name}.key")].map(|name| file(store, &name));
    let url = format!("https://127.0.0.1:{port}/health");
    curl(&["--cacert", &ca, "--cert", &certificate, "--key", &key, &url]).code == 0
}

#[test]
fn self_signed_p521_certificates_work_and_refusals_are_logged() {
    let mut store = Store::new(1).steady();
    let trusted = [self_signed(&store, "member", "127.0.0.1"), self_signed(&store, "elsewhere", "127.0.0.9")];
    fs::write(file(&store, "ca.crt"), trusted.concat()).expect("write");
    self_signed(&store, "stranger", "127.0.0.1");
    let flags = [mutual(&store, "member"), peer_files(&store, "member")].concat();
    start(&mut store, 0, true, &flags);
    served(&store, 0);
    assert_eq!(etcdctl(&store, 0, &identity(&store, "elsewhere"), &["put", "a", "1"]).ok(), "OK\n");

    assert!(!responds(&store, "stranger", store.members[0].client));
    assert!(responds(&store, "member", store.members[0].peer));
    assert!(!responds(&store, "elsewhere", store.members[0].peer));
    for text in ["CN=stranger", "rejected a connection to the client port", "neither for 127.0.0.1"] {
        store.until(text, || store.log(0).contains(text));
    }
}

#[test]
fn sessions_with_a_client_certificate_are_not_resumed() {
    let mut store = Store::new(1).steady();
    fs::write(file(&store, "ca.crt"), self_signed(&store, "member", "127.0.0.1")).expect("write");
    let flags = [mutual(&store, "member"), peer_files(&store, "member")].concat();
    start(&mut store, 0, true, &flags);
    served(&store, 0);
    for port in [store.members[0].client, store.members[0].peer] {
        let arguments =
            format!("60 openssl s_client -tls1_2 -reconnect -cert member.crt -key member.key 127.0.0.1:{port}");
        let mut command = Command::new("timeout");
        command.args(arguments.split(' ')).current_dir(store.home.path()).stdin(std::process::Stdio::null());
        let output = ran(&mut command).stdout;
        assert!(output.contains("New, TLSv1.2") && !output.contains("Reused, "), "{output}");
    }
}

#[test]
fn separate_client_certificate_of_one_member_locks_nobody_out() {
    let mut store = Store::new(2).steady();
    let trusted = [self_signed(&store, "member", "127.0.0.1"), self_signed(&store, "elsewhere", "127.0.0.9")];
    fs::write(file(&store, "ca.crt"), trusted.concat()).expect("write");
    let mut flags = [mutual(&store, "member"), peer_files(&store, "member")].concat();
    start(&mut store, 0, true, &flags);
    flags.push(format!("--peer-client-cert-file={}", file(&store, "elsewhere.crt")));
    flags.push(format!("--peer-client-key-file={}", file(&store, "elsewhere.key")));
    start(&mut store, 1, true, &flags);

    let writes = |store: &Store, at| etcdctl(store, at, &identity(store, "member"), &["put", "a", "1"]).code == 0;
    store.until("both members serve", || writes(&store, 0) && writes(&store, 1));

    // This time the first member has a membership, and asks the second.
    store.signal(1, nix::sys::signal::Signal::SIGKILL);
    store.ended(1);
    start(&mut store, 1, true, &flags);
    store.until("both members serve again", || writes(&store, 0) && writes(&store, 1));
    assert!(store.log(0).contains("accepted a peer whose certificate is for another host"), "{}", store.log(0));
}

#[test]
fn certificate_for_another_host_stays_refused_while_a_member_is_down() {
    let mut store = Store::new(2).steady();
    let trusted = [self_signed(&store, "member", "127.0.0.1"), self_signed(&store, "elsewhere", "127.0.0.9")];
    fs::write(file(&store, "ca.crt"), trusted.concat()).expect("write");
    let flags = [mutual(&store, "member"), peer_files(&store, "member")].concat();
    (0..2).for_each(|at| start(&mut store, at, true, &flags));
    store.until_all_ready();

    let port = store.members[0].peer;
    store.until("it is refused", || !responds(&store, "elsewhere", port));
    store.signal(1, nix::sys::signal::Signal::SIGKILL);
    store.ended(1);
    assert!(responds(&store, "member", port) && !responds(&store, "elsewhere", port));
}

#[test]
fn member_without_data_serves_no_reads_before_it_knows_whether_authentication_is_on() {
    let mut store = Store::new(3);
    store.start(0, &[]);
    let url = format!("http://127.0.0.1:{}/v3/kv/range", store.members[0].client);
    let read = || curl(&[&url, "-d", r#"{"key": "YQ==", "serializable": true}"#]);
    store.until("it responds", || read().code == 0);
    let response = read().stdout;
    assert!(response.contains("etcdserver: no leader"), "{response}");
}

#[test]
fn scheme_change_of_one_member_is_refused_and_that_of_all_works() {
    let mut store = Store::new(3).steady();
    let home = store.home.path().to_owned();
    Authority::new(&home).issue("member", 1);
    let mut flags = mutual(&store, "member");
    let client = identity(&store, "member");
    (0..3).for_each(|at| start(&mut store, at, false, &flags));
    (0..3).for_each(|at| served(&store, at));
    etcdctl(&store, 0, &client, &["put", "a", "1"]).ok();

    let members = etcdctl(&store, 0, &client, &["member", "list"]).ok();
    let fields: Vec<&str> = members.split(", ").collect();
    let url = format!("--peer-urls={}", fields[3].replace("http://", "https://"));
    let refusal = etcdctl(&store, 0, &client, &["member", "update", fields[0].trim(), &url]).fails();
    assert!(refusal.contains("restart all members together with https"), "{refusal}");

    for at in 0..3 {
        store.signal(at, nix::sys::signal::Signal::SIGKILL);
        store.ended(at);
    }
    flags.extend(peer_files(&store, "member"));
    (0..3).for_each(|at| start(&mut store, at, true, &flags));
    store.until("the data is served again", || etcdctl(&store, 0, &client, &["get", "a"]).stdout == "a\n1\n");
    assert!(!etcdctl(&store, 0, &client, &["member", "list"]).ok().contains("http://"));
}
