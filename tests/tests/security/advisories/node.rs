//! Pods and streams that misled upstream's kubelet or proxies, on a node with real containers.

use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers};
use serde_json::{Value, json};

use super::{PODS, WAIT_SECONDS, assert_response, create, ingress, kubectl, object, pod, run_cases, until_prints};
use crate::operations::servers::contains;

const NODE_PORT: u16 = 30080;
const UPGRADE: [&str; 5] = ["--http1.1", "-H", "Connection: Upgrade", "-H", "Upgrade: websocket"];

#[test]
fn pods_and_ingresses_cannot_mislead_their_node() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up_steady("adv-node", &["--port", "0", "--servers", "1", "--agents", "1"]);
    start(&cluster, &web_server("web"));
    let ports = json!([{"port": 80, "targetPort": 8080, "nodePort": NODE_PORT}]);
    let service = json!({"type": "NodePort", "selector": {"name": "web"}, "ports": ports});
    create(&cluster, &object("v1", "Service", "web", json!({"spec": service}))).ok();

    run_cases(
        &cluster,
        &[
            failed_upgrade_leaves_no_tunnel_to_the_backend,
            proxy_follows_no_redirect_of_a_backend,
            log_request_names_only_containers_of_its_pod,
            agent_has_no_debug_endpoints_and_no_labels_from_paths,
            projected_volumes_are_always_read_only,
            git_repo_volume_is_not_mounted,
            empty_localhost_seccomp_profile_starts_no_container,
            pod_bridge_ignores_router_advertisements,
            host_port_does_not_capture_a_node_port,
            ingress::ingress_text_is_never_proxy_configuration,
            ingress::ingress_does_not_follow_external_name,
        ],
    );
}

/// A pod that responds with its name, and redirects `/dir` to `/dir/`.
fn web_server(name: &str) -> Value {
    let script = format!("cd /tmp; mkdir dir; echo {name} | tee index.html dir/index.html; exec httpd -f -p 8080");
    let mut server = pod(name);
    let container = &mut server["spec"]["containers"][0];
    container["command"] = json!(["sh", "-c", script]);
    container["readinessProbe"] = json!({"tcpSocket": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 100});
    server
}

fn start(cluster: &Cluster, pod: &Value) {
    create(cluster, pod).ok();
    let name = pod["metadata"]["name"].as_str().expect("name");
    until_prints(cluster, &format!("get pod/{name}"), "1/1");
}

/// CVE-2018-1002105.
fn failed_upgrade_leaves_no_tunnel_to_the_backend(cluster: &Cluster) {
    let api = cluster.status()["api"].as_str().expect("api").to_owned();
    for backend in [format!("{PODS}/web:8080"), "/api/v1/nodes/w1".to_owned()] {
        let first = format!("https://{api}{backend}/proxy/missing");
        let arguments = [&UPGRADE[..], &["-w", "[%{http_code} after %{num_connects} connects]\n%{http_code}", &first]];
        let (_, output) = cluster.curl("/version", &arguments.concat());

        // The second request reuses the connection, and the API server responds to it.
        for wanted in ["[404 after 1 connects]", "gitVersion", "[200 after 0 connects]"] {
            contains(&output, wanted);
        }
    }
}

/// CVE-2018-1002102, CVE-2020-8559.
fn proxy_follows_no_redirect_of_a_backend(cluster: &Cluster) {
    let path = format!("{PODS}/web:8080/proxy/dir");
    assert_response(cluster.curl(&path, &UPGRADE), 500, "invalid upgrade response: status code 302");
    assert_response(cluster.curl(&path, &["--include"]), 302, &format!("{path}/"));
}

/// CVE-2015-7528.
fn log_request_names_only_containers_of_its_pod(cluster: &Cluster) {
    let log = |container: &str| cluster.curl(&format!("{PODS}/web/log?container={container}"), &[]);
    assert_eq!(log("c").0, 200);
    assert_response(log("../web/c"), 400, "is not valid for pod web");
}

/// CVE-2019-11248, CVE-2020-8551, CVE-2024-9042, CVE-2025-0426.
fn agent_has_no_debug_endpoints_and_no_labels_from_paths(cluster: &Cluster) {
    for (method, path) in
        [("GET", "debug/pprof/"), ("GET", "logs/?query=xyzzy"), ("POST", "checkpoint/default/web/c"), ("GET", "xyzzy")]
    {
        let response = cluster.curl(&format!("/api/v1/nodes/w1/proxy/{path}"), &["-X", method]);
        assert_response(response, 404, "404 page not found");
    }

    let metrics = kubectl(cluster, "get --raw /api/v1/nodes/w1/proxy/metrics").ok();
    assert!(metrics.contains("kubelet_") && !metrics.contains("xyzzy"), "{metrics}");
}

/// CVE-2017-1002102.
fn projected_volumes_are_always_read_only(cluster: &Cluster) {
    let items = json!([{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]);
    let mut writer = pod("writer");
    writer["spec"]["volumes"] = json!([
        {"name": "a", "configMap": {"name": "absent", "optional": true}},
        {"name": "b", "secret": {"secretName": "absent", "optional": true}},
        {"name": "c", "downwardAPI": {"items": items}},
        {"name": "d", "projected": {"sources": [{"downwardAPI": {"items": items}}]}},
    ]);
    let names = ["a", "b", "c", "d"];
    let mounts = names.map(|name| json!({"name": name, "mountPath": format!("/{name}"), "readOnly": false}));
    writer["spec"]["containers"][0]["volumeMounts"] = json!(mounts);
    start(cluster, &writer);

    for name in names {
        contains(&kubectl(cluster, &format!("exec writer -- touch /{name}/marker")).fails(), "Read-only file system");
    }
}

/// CVE-2024-10220, CVE-2025-1767.
fn git_repo_volume_is_not_mounted(cluster: &Cluster) {
    let mut cloning = pod("cloning");
    cloning["spec"]["volumes"] = json!([{"name": "v", "gitRepo": {"repository": cluster.path("repository")}}]);
    cloning["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    create(cluster, &cloning).ok();

    until_prints(cluster, "describe pod/cloning", "its kind is not supported on this node");
    assert_eq!(cluster.fields("pod/cloning", ".status.phase"), ["Pending"]);
}

/// CVE-2023-2431.
fn empty_localhost_seccomp_profile_starts_no_container(cluster: &Cluster) {
    let mut confined = pod("confined");
    confined["spec"]["securityContext"] = json!({"seccompProfile": {"type": "Localhost", "localhostProfile": ""}});
    create(cluster, &confined).ok();

    until_prints(cluster, "describe pod/confined", "localhostProfile must be set");
    assert_eq!(cluster.fields("pod/confined", ".status.phase"), ["Pending"]);
}

/// CVE-2020-10749. The cluster has only IPv4, so IPv6 forwarding is off and the kernel's default would accept them.
fn pod_bridge_ignores_router_advertisements(cluster: &Cluster) {
    assert_eq!(cluster.on_node("w1", &["cat", "/proc/sys/net/ipv6/conf/pintle0/accept_ra"]).ok(), "0\n");
}

/// CVE-2019-9946.
fn host_port_does_not_capture_a_node_port(cluster: &Cluster) {
    let mut rival = web_server("rival");
    let ports = [8000, NODE_PORT].map(|port| json!({"containerPort": 8080, "hostPort": port}));
    rival["spec"]["containers"][0]["ports"] = json!(ports);
    start(cluster, &rival);

    let node = cluster.fields("pod/web", ".status.hostIP").remove(0);
    for (port, wanted) in [(8000, "rival\n"), (NODE_PORT, "web\n")] {
        let line = format!("exec web -- timeout 10 wget -qO- http://{node}:{port}");
        cluster.until(&line, WAIT_SECONDS, || (kubectl(cluster, &line).stdout == wanted).then_some(()));
    }
}
