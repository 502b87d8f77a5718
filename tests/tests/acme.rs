//! ACME certificates from Pebble, the test CA of Let's Encrypt. Like the real CA, it validates hosts at the cluster's
//! addresses.

use std::path::PathBuf;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pintle_base::testing::skip;
use pintle_tests::{Cluster, KillOnDrop, can_run_containers, free_ports, gateways, ran, tool};
use serde_json::json;

const GATEWAY: &str = r#"
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: door}
spec:
  gatewayClassName: pintle
  listeners:
    - {name: http, port: 80, protocol: HTTP}
    - {name: https, port: 443, protocol: HTTPS, hostname: door.example.com, tls: {certificateRefs: [{name: door}]}}
"#;

fn curl() -> Command {
    let mut curl = Command::new("curl");
    curl.args(["-s", "--noproxy", "*", "--max-time", "3"]);
    curl
}

/// The CA, with a DNS server that resolves only the hosts that the test adds.
struct Pebble {
    _processes: [KillOnDrop; 2],
    /// For the servers' configuration.
    setting: String,
    names: String,
    /// The CA's root certificate.
    root: PathBuf,
}

impl Pebble {
    fn start(cluster: &Cluster) -> Self {
        let ports = free_ports(4);
        let [acme, admin, dns, names] = [0, 1, 2, 3].map(|at| format!("127.0.0.1:{}", ports[at]));
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        let certificate = cluster.file("pebble.crt", own.cert.pem().as_bytes());
        let key = cluster.file("pebble.key", own.signing_key.serialize_pem().as_bytes());
        let config = json!({ "pebble": { "listenAddress": acme, "managementListenAddress": admin,
            "certificate": certificate, "privateKey": key, "httpPort": 80, "tlsPort": 443 } });
        let mut resolver = Command::new(tool("pebble", "pebble-challtestsrv"));
        resolver.args([
            "-dns01",
            &dns,
            "-management",
            &names,
            "-http01=",
            "-https01=",
            "-tlsalpn01=",
            "-defaultIPv4=",
            "-defaultIPv6=",
        ]);
        let mut pebble = Command::new(tool("pebble", "pebble"));
        pebble
            .args(["-strict", "-dnsserver", &dns, "-config"])
            .arg(cluster.file("pebble.json", config.to_string().as_bytes()));
        // Otherwise Pebble adds random delays and rejects valid nonces.
        pebble.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")]);
        let processes = [resolver, pebble].map(|mut command| KillOnDrop(command.spawn().expect("it starts")));
        let root = cluster.until("the authority serves", 60, || {
            Some(ran(curl().arg("--cacert").arg(&certificate).arg(format!("https://{admin}/roots/0"))).stdout)
                .filter(|root| !root.is_empty())
        });
        let setting = json!({ "agree-to-terms": true, "email": "ops@example.com", "directory": format!("https://{acme}/dir"), "ca-file": certificate });
        Self {
            _processes: processes,
            setting: format!("\nacme: {setting}\n"),
            names,
            root: cluster.file("root.crt", root.as_bytes()),
        }
    }

    fn resolve(&self, host: &str, address: &str) {
        let record = json!({ "host": host, "addresses": [address] }).to_string();
        ran(curl().args(["-f", "-d", &record, &format!("http://{}/add-a", self.names)])).ok();
    }

    /// Whether `host` is served at `address` with a certificate from this CA.
    fn vouches(&self, host: &str, address: &str) -> Option<()> {
        let arguments = ["--resolve", &format!("{host}:443:{address}"), &format!("https://{host}/"), "--cacert"];
        (ran(curl().args(arguments).arg(&self.root)).code == 0).then_some(())
    }
}

#[test]
fn ingresses_and_gateways_get_certificates_that_clients_trust() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    if let Err(reason) = pintle_tests::unpacked("pebble", "pebble") {
        return skip(reason);
    }
    let cluster = Cluster::up("acme", &["--port", "0", "--servers", "1", "--agents", "1"]);
    let pebble = Pebble::start(&cluster);
    cluster.pintle(&["cluster", "kill", "s1", "--signal", "TERM"]).ok();
    let path = cluster.path("s1/config.yaml");
    std::fs::write(&path, std::fs::read_to_string(&path).expect("settings") + &pebble.setting).expect("written");
    cluster.pintle(&["cluster", "start", "s1"]).ok();
    cluster.fields("node/w1", ".metadata.name");
    gateways::install(&cluster);
    cluster.kubectl_with(&["apply", "-f", "-"], GATEWAY).ok();
    let ingress = |name: &str, secret: &str| {
        cluster.kubectl(&["create", "ingress", name, &format!("--rule={name}.example.com/*=web:80,tls={secret}")]).ok();
    };
    let want = || {
        cluster.kubectl(&["annotate", "ingress,gateway", "--all", "--overwrite", "kubernetes.io/tls-acme=true"]).ok()
    };
    cluster.kubectl(&["create", "secret", "generic", "mine", "--from-literal=a=b"]).ok();
    for name in ["web", "lost", "mine"] {
        ingress(name, name);
    }
    let shared = cluster.fields("ingress/web", ".status.loadBalancer.ingress[0].ip").remove(0);
    let own = cluster.fields("gateway/door", ".status.addresses[0].value").remove(0);
    let sites = [("web.example.com", &shared), ("door.example.com", &own)];
    for (host, address) in sites {
        pebble.resolve(host, address);
        cluster
            .until("port 80 is open", 30, || (ran(curl().arg(format!("http://{address}/"))).code == 0).then_some(()));
        assert_eq!(pebble.vouches(host, address), None);
    }
    want();
    for (host, address) in sites {
        // Allows for a second order: on a busy machine an agent may get a challenge too late.
        cluster.until(host, 120, || pebble.vouches(host, address));
    }

    println!("step: the key is a P-256 key");
    let encoded = cluster.fields("secret/web", r".data.tls\.key").remove(0);
    let pem = String::from_utf8(STANDARD.decode(encoded).expect("base64")).expect("PEM");
    let key = rcgen::KeyPair::from_pem(&pem).expect("a key");
    assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);

    println!("step: those who get none are told why");
    for why in ["port 80 of lost.example.com has to lead to this cluster", "Secret mine was made by somebody else"] {
        cluster.until(why, 30, || cluster.kubectl(&["get", "events"]).ok().contains(why).then_some(()));
    }

    println!("step: a Gateway gets no certificate for a host that points at the address of another");
    cluster.kubectl(&["create", "namespace", "other"]).ok();
    let copy =
        GATEWAY.replace("{name: door}\nspec", "{name: door, annotations: {kubernetes.io/tls-acme: 'true'}}\nspec");
    cluster.kubectl_with(&["apply", "-n", "other", "-f", "-"], &copy).ok();
    cluster.until("the validation fails", 120, || {
        let events = cluster.kubectl(&["get", "events", "-n", "other"]).ok();
        events.contains("port 80 of door.example.com has to lead").then_some(())
    });
    assert_ne!(cluster.kubectl(&["get", "secret", "door", "-n", "other"]).code, 0);

    println!("step: a certificate is replaced when it has to be for another host, too");
    pebble.resolve("www.example.com", &shared);
    ingress("www", "web");
    want();
    cluster.until("the second host", 120, || pebble.vouches("www.example.com", &shared));
    assert_eq!(pebble.vouches("web.example.com", &shared), Some(()));
    assert!(!cluster.log("s1").contains("PRIVATE KEY"));
}
