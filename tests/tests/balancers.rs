//! A LoadBalancer address with real containers: it is reachable from outside, and fails over when its node dies.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers, gateways, root};
use serde_json::json;

/// The longest allowed outage. Failover takes 1.5 s on an idle machine. It does not involve the servers, which would
/// need more than 8 s.
const MOVED: Duration = Duration::from_secs(7);

/// The name of the pod that responds at `address`.
fn answer(address: &str) -> Option<String> {
    let url = format!("http://{address}");
    let output = Command::new("curl").args(["-s", "--max-time", "0.3", &url]).output().expect("curl runs");
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn ip(arguments: &[&str]) -> String {
    let output = Command::new("ip").args(arguments).output().expect("ip runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

const HOST: &str = "web.example.com";

/// What an Ingress serves for one host.
struct Site {
    address: String,
    certificate: PathBuf,
}

impl Site {
    fn make(cluster: &Cluster) -> Self {
        let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).expect("a certificate");
        let certificate = cluster.file("web.crt", made.cert.pem().as_bytes());
        let key = cluster.file("web.key", made.signing_key.serialize_pem().as_bytes());
        let [cert, key] =
            [("cert", &certificate), ("key", &key)].map(|(name, file)| format!("--{name}={}", file.display()));
        cluster.kubectl(&["create", "secret", "tls", "web", &cert, &key]).ok();
        let rule = format!("--rule={HOST}/*=outside:80,tls=web");
        cluster.kubectl(&["create", "ingress", "web", &rule]).ok();
        let address = cluster.until("the Ingress has an address", 20, || {
            let status = "jsonpath={.status.loadBalancer.ingress[*].ip}";
            Some(cluster.kubectl(&["get", "ingress", "web", "-o", status]).ok()).filter(|address| !address.is_empty())
        });
        Self { address, certificate }
    }

    /// The name of the pod that responds; with TLS, only if the certificate is valid.
    fn answer(&self, scheme: &str) -> Option<String> {
        self.ask(&self.address, scheme, "/", &[])
    }

    fn ask(&self, address: &str, scheme: &str, path: &str, more: &[&str]) -> Option<String> {
        let resolve = format!("{HOST}:{}:{address}", if scheme == "https" { 443 } else { 80 });
        let mut curl = Command::new("curl");
        curl.args(["-sf", "--max-time", "2", "--resolve", &resolve, "--cacert"]).arg(&self.certificate);
        let output = curl.args(more).arg(format!("{scheme}://{HOST}{path}")).output().expect("curl runs");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }
}

/// A Gateway with TLS, whose route sends the prefix `/old` to `/` of the pods, and everything else elsewhere. Returns
/// its address.
fn gateway(cluster: &Cluster) -> String {
    gateways::install(cluster);
    let api = "gateway.networking.k8s.io/v1";
    let tls = json!({ "certificateRefs": [{ "name": "web" }] });
    let listeners = json!([{ "name": "https", "port": 443, "protocol": "HTTPS", "tls": tls }]);
    let prefix = |value: &str| json!([{ "path": { "type": "PathPrefix", "value": value } }]);
    let rewrite = json!({ "type": "URLRewrite", "urlRewrite": { "path": { "type": "ReplacePrefixMatch", "replacePrefixMatch": "/" } } });
    let redirect = json!({ "type": "RequestRedirect", "requestRedirect": { "hostname": "new.example.com" } });
    let rules = json!([
        { "matches": prefix("/old"), "filters": [rewrite], "backendRefs": [{ "name": "outside", "port": 80 }] },
        { "filters": [redirect] },
    ]);
    let items = json!([
        { "apiVersion": api, "kind": "Gateway", "metadata": { "name": "door", "namespace": "default" },
          "spec": { "gatewayClassName": "pintle", "listeners": listeners } },
        { "apiVersion": api, "kind": "HTTPRoute", "metadata": { "name": "web", "namespace": "default" },
          "spec": { "parentRefs": [{ "name": "door" }], "hostnames": [HOST], "rules": rules } },
    ]);
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items }).to_string();
    let file = cluster.file("gateway.json", list.as_bytes());
    cluster.kubectl(&["apply", "-f", file.to_str().expect("path")]).ok();
    cluster.kubectl(&["wait", "gateway/door", "--for=condition=Programmed", "--timeout=30s"]).ok();
    cluster.kubectl(&["get", "gateway", "door", "-o", "jsonpath={.status.addresses[0].value}"]).ok()
}

#[test]
fn an_address_outlives_its_worker() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up("balancers", &["--port", "0", "--servers", "1", "--agents", "2"]);
    cluster.kubectl(&["apply", "-f", root().join("examples/web.yaml").to_str().expect("path")]).ok();
    cluster.kubectl(&["rollout", "status", "deployment/web", "--timeout=60s"]).ok();
    cluster.kubectl(&["expose", "deployment", "web", "--name=outside", "--type=LoadBalancer", "--port=80"]).ok();
    let address = cluster.until("the Service has an address", 20, || {
        let status = "jsonpath={.status.loadBalancer.ingress[*].ip}";
        Some(cluster.kubectl(&["get", "service", "outside", "-o", status]).ok()).filter(|address| !address.is_empty())
    });
    cluster.until("it answers", 20, || answer(&address));
    // 10.199.N.220 belongs to the cluster whose nodes are in the namespaces pintleN-w1 and pintleN-w2.
    let network = address.split('.').nth(2).expect("an address");
    let holds = |worker: &u8| ip(&["-n", &format!("pintle{network}-w{worker}"), "address"]).contains(&address);
    // A node that got no CPU for a second may have been considered dead.
    let holder = cluster.until("one worker has it", 20, || match [1, 2].map(|worker: u8| holds(&worker)) {
        [true, false] => Some(1),
        [false, true] => Some(2),
        _ => None,
    });

    println!("step: nothing else is open there");
    let closed = Command::new("curl").args(["-s", "--max-time", "0.3", &format!("http://{address}:22")]).status();
    assert_eq!(closed.expect("curl runs").code(), Some(28), "packets are dropped");

    println!("step: an Ingress leads to the same pods by name, with its certificate");
    let site = Site::make(&cluster);
    cluster.until("the Ingress answers", 30, || site.answer("http"));
    cluster.until("it answers with TLS", 30, || site.answer("https"));

    println!("step: annotations of ingress-nginx rewrite a path and ask for the password in a Secret");
    let set_password = |password: &str| {
        let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "users" },
            "stringData": { "auth": format!("ann:{{PLAIN}}{password}") } });
        cluster.kubectl_with(&["apply", "-f", "-"], &secret.to_string()).ok();
    };
    set_password("first");
    let annotations = ["auth-type=basic", "auth-secret=users", "rewrite-target=/"]
        .map(|one| format!("--annotation=nginx.ingress.kubernetes.io/{one}"));
    let rule = format!("--rule={HOST}/staff*=outside:80");
    cluster
        .kubectl(&[&["create", "ingress", "staff", &rule][..], &annotations.each_ref().map(String::as_str)].concat())
        .ok();
    let log_in = |user: &str| site.ask(&site.address, "https", "/staff/x", &["--user", user]);
    cluster.until("the password is accepted", 30, || log_in("ann:first"));
    assert_eq!(log_in("ann:second"), None);
    set_password("second");
    cluster.until("the new password is accepted", 30, || log_in("ann:second"));
    assert_eq!(log_in("ann:first"), None);
    let counts_logins = |node: &str| {
        let metrics = cluster.kubectl(&["get", "--raw", &format!("/api/v1/nodes/{node}/proxy/metrics")]).ok();
        metrics.contains(r#"pintle_ingress_requests_total{namespace="default",ingress="staff",code="4xx"}"#)
    };
    assert!(counts_logins("w1") || counts_logins("w2"));

    println!("step: a Gateway has an address of its own, and rules for paths");
    let gate = gateway(&cluster);
    assert!(gate != address && gate != site.address, "{gate}");
    cluster.until("the Gateway answers", 30, || site.ask(&gate, "https", "/old/", &[]));
    let output = site.ask(&gate, "https", "/x?y", &["-o", "/dev/null", "-w", "%{http_code} %{redirect_url}"]);
    assert_eq!(output.as_deref(), Some("302 https://new.example.com/x?y"));

    println!("step: the worker that has it loses its network");
    ip(&["-n", &format!("pintle{network}-w{holder}"), "link", "set", "eth0", "down"]);
    let cut = Instant::now();
    cluster.until("the other one answers", 30, || answer(&address));
    let silence = cut.elapsed();
    println!("answered again after {silence:?}");
    cluster.until("the Ingress answers, too", 30, || site.answer("https"));
    assert!(silence < MOVED, "{silence:?}");

    println!("step: without a pool the Service has the addresses of the workers");
    cluster.kubectl(&["annotate", "node", "--all", "pintle.io/http-namespaces=default"]).ok();
    cluster.pintle(&["cluster", "kill", "s1", "--signal", "TERM"]).ok();
    let path = cluster.path("s1/config.yaml");
    let settings = std::fs::read_to_string(&path).expect("settings");
    let mut lines =
        settings.lines().filter(|line| !line.contains("10.199.") || !line.contains("220-")).collect::<Vec<_>>();
    let pool = lines.iter().position(|line| line.starts_with("load-balancer-pool:")).expect("a pool");
    lines[pool] = "load-balancer-pool: []";
    std::fs::write(&path, lines.join("\n")).expect("written");
    cluster.pintle(&["cluster", "start", "s1"]).ok();
    let living = cluster.state()["agents"][2 - holder]["address"].as_str().expect("address").to_owned();
    cluster.until("the worker's address", 40, || {
        let shown =
            cluster.kubectl(&["get", "service", "outside", "-o", "jsonpath={.status.loadBalancer.ingress[*].ip}"]);
        shown.stdout.split(' ').any(|shown| shown == living).then_some(())
    });
    cluster.until("it answers there", 20, || answer(&living));

    println!("step: a program of the machine keeps port 80, and the Ingress says so and keeps 443");
    let node = format!("w{}", 3 - holder);
    let until_event = |object: &str, text: &str| {
        cluster.until(text, 40, || cluster.kubectl(&["describe", object]).stdout.contains(text).then_some(()));
    };
    cluster.kubectl(&["label", "node", &node, "pintle.io/shared-address=true"]).ok();
    cluster.kubectl(&["annotate", "--overwrite", "node", "--all", "pintle.io/http-namespaces="]).ok();
    until_event("service/outside", "is reserved for Ingresses");
    cluster.kubectl(&["delete", "gateway", "door"]).ok();
    cluster.kubectl(&["patch", "service", "outside", "-p", r#"{"spec": {"type": "ClusterIP"}}"#]).ok();
    let script = "echo program > /tmp/index.html && exec httpd -f -p 80 -h /tmp";
    let program = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "program" },
        "spec": { "nodeName": node, "hostNetwork": true, "terminationGracePeriodSeconds": 0,
            "containers": [{ "name": "c", "image": "pintle.local/busybox:1", "command": ["sh", "-c", script] }] } });
    cluster.kubectl_with(&["apply", "-f", "-"], &program.to_string()).ok();
    until_event("ingress/web", &format!("port 80/TCP of node {node} is in use by another program"));
    until_event(&format!("node/{node}"), &format!("pintle.io/ports-in-use: {living}:80/tcp"));
    cluster.until("the program responds", 20, || answer(&living).filter(|page| page == "program"));
    cluster.until("the Ingress responds with TLS", 30, || site.ask(&living, "https", "/", &[]));
    cluster.kubectl(&["delete", "pod", "program"]).ok();
    cluster
        .until("the Ingress has port 80", 30, || site.ask(&living, "http", "/", &[]).filter(|page| page != "program"));

    println!("step: no Service gets the port of ssh");
    cluster.kubectl(&["create", "service", "loadbalancer", "git", "--tcp=22"]).ok();
    until_event("service/git", "is reserved for ssh");
}
