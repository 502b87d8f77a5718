//! Who can read and write retained logs, metrics, the object history and the audit log, and what a support bundle holds.

use std::os::unix::fs::PermissionsExt;

use pintle_tests::Ran;
use serde_json::{Value, json};

use crate::operations::servers::{Servers, contains, now};

const ADMINISTRATOR: &str = "a/admin.kubeconfig";
const SETTINGS: &str = "records: {interval: 1s}";

/// Every route that returns the data of a namespace, below `/pintle/v1/`.
const ROUTES: [&str; 13] = [
    r#"loki/api/v1/query_range?query={job="pods"}"#,
    r#"loki/api/v1/query_range?query={job="events"}"#,
    r#"loki/api/v1/query_range?query={job="changes"}"#,
    r#"loki/api/v1/query?query=count_over_time({job="pods"}[1h])"#,
    "loki/api/v1/label/pod/values",
    "loki/api/v1/series",
    "prometheus/api/v1/query?query=kube_pod_info[1h]",
    "prometheus/api/v1/query?query=shop:pods[1h]",
    "prometheus/api/v1/label/pod/values",
    "prometheus/api/v1/series?match[]=kube_pod_info",
    "prometheus/api/v1/alerts",
    "prometheus/api/v1/rules",
    "prometheus/api/v1/targets",
];
/// How many of them return retained data rather than the present state.
const RETAINED_ROUTES: usize = 10;

#[test]
fn recreated_namespace_sees_nothing_of_its_predecessor() {
    let servers = with_node();
    let earlier_pod = populate(&servers, "earlier");
    servers.kubectl('a', "delete namespace shop").ok();
    let later_pod = populate(&servers, "later");

    // A node whose clock is ahead delivers a line late, to a server that has restarted since.
    servers.stop("a");
    servers.start("a");
    write_log(&servers, "earlier", &earlier_pod, "earlier-and-late");
    wait_for(&servers, ADMINISTRATOR, ROUTES[0], "earlier-and-late");
    write_log(&servers, "later", &later_pod, "later-again");
    wait_for(&servers, "later", ROUTES[0], "later-again");

    for route in ROUTES {
        let seen = wait_for(&servers, "later", route, "later");
        assert!(!seen.contains("earlier"), "{route}: {seen}");
        assert!(!get(&servers, "earlier", route).ok().contains("later"), "{route}");
    }
    contains(&get(&servers, "later", r#"loki/api/v1/index/stats?query={pod="earlier"}"#).ok(), r#""entries":0"#);
    contains(&get(&servers, "later", "why?kind=pod&namespace=shop&name=earlier").fails(), "NotFound");

    add_user(&servers, "auditor", "--role view");
    for route in &ROUTES[..RETAINED_ROUTES] {
        wait_for(&servers, "auditor", route, "earlier");
    }
}

#[test]
fn node_cannot_write_logs_for_pods_of_other_nodes() {
    let servers = with_node();
    servers.kubectl('a', "create namespace shop").ok();
    add_user(&servers, "tenant", "--role view -n shop");
    let own = create_pod(&servers, "own", "n");
    let foreign = create_pod(&servers, "foreign", "elsewhere");

    write_log(&servers, "foreign", &foreign, "forged-foreign");
    write_log(&servers, "invented", "no-uid", "forged-invented");
    write_log(&servers, "own", &own, "genuine");

    for line in ["forged-foreign", "forged-invented"] {
        wait_for(&servers, ADMINISTRATOR, r#"loki/api/v1/query_range?query={job="unverified",node="n"}"#, line);
    }
    assert!(!wait_for(&servers, "tenant", "loki/api/v1/query_range?query={}", "genuine").contains("forged"));
    assert!(!wait_for(&servers, ADMINISTRATOR, ROUTES[0], "genuine").contains("forged"));
}

#[test]
fn new_server_verifies_lines_of_pods_that_it_never_saw() {
    let servers = with_node();
    servers.kubectl('a', "create namespace shop").ok();
    add_user(&servers, "tenant", "--role view -n shop");
    let uid = create_pod(&servers, "brief", "n");
    write_log(&servers, "brief", &uid, "last-words");
    wait_for(&servers, "tenant", ROUTES[0], "last-words");
    servers.kubectl('a', "-n shop delete pod brief").ok();

    servers.join('b', 'a');
    wait_for(&servers, &format!("tenant --server https://{}", servers.api('b')), ROUTES[0], "last-words");
}

#[test]
fn each_feature_needs_its_permission() {
    let servers = with_node();
    populate(&servers, "marker");
    let reading = |verb: &str, group: &str, resource: &str| json!({"verbs": [verb], "apiGroups": [group], "resources": [resource]});
    let url = |path: &str| json!({"verbs": ["get"], "nonResourceURLs": [path]});
    let pods = reading("list", "", "pods");
    let nodes = reading("list", "", "nodes");
    let features = [
        (ROUTES[0], "marker", reading("get", "", "pods/log")),
        (ROUTES[1], "marker", reading("list", "", "events")),
        (ROUTES[2], "marker", reading("list", "", "configmaps")),
        (r#"loki/api/v1/query_range?query={job="audit"}"#, "auditID", reading("list", "audit.k8s.io", "events")),
        ("prometheus/api/v1/query?query=kube_pod_info", "marker", pods.clone()),
        ("prometheus/api/v1/query?query=kube_node_info", "kube_node_info", nodes.clone()),
        ("prometheus/api/v1/query?query=up", "apiserver", url("/metrics")),
        ("prometheus/api/v1/targets", "marker", pods.clone()),
        ("prometheus/api/v1/alerts", "marker", pods.clone()),
        ("prometheus/api/v1/rules", "marker", reading("list", "", "configmaps")),
        ("alerts", "{", reading("get", "", "namespaces")),
        ("records/standing", "{", reading("list", "pintle.io", "records")),
        ("overview?namespace=shop", r#""pods":{"#, pods),
        ("nodes", r#""n""#, nodes),
        ("members", "leader", url("/pintle/v1/members")),
        ("why?kind=pod&namespace=shop&name=marker", "marker", reading("get", "", "pods")),
    ];
    add_user(&servers, "neighbour", "--role admin -n default");

    for (number, (route, marker, rule)) in features.into_iter().enumerate() {
        let name = format!("reader-{number}");
        let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": name}, "rules": [rule]});
        servers.apply('a', &role.to_string());
        add_user(&servers, &name, &format!("--role {name}"));
        wait_for(&servers, &name, route, marker);

        let denied = get(&servers, "neighbour", route);
        assert!(!denied.stdout.contains(marker), "{route}: {denied:?}");
        assert!(denied.code == 0 || denied.stderr.contains("Forbidden"), "{route}: {denied:?}");
        contains(&get(&servers, &format!("{ADMINISTRATOR} --as system:anonymous"), route).fails(), "logged in");
    }

    get(&servers, ADMINISTRATOR, "keys").ok();
    contains(&get(&servers, "neighbour", "keys").fails(), "system:masters");

    servers.write("pod.json", &pod("planned", "").to_string());
    contains(&servers.at('a', "plan -f pod.json").stdout, "planned");
    let plan = servers.run("plan -f pod.json --kubeconfig neighbour");
    assert!(plan.code != 0 && format!("{plan:?}").contains("forbidden"), "{plan:?}");
}

#[test]
fn history_has_changes_through_subresources_and_their_real_author() {
    let servers = Servers::new();
    servers.init("a", "");
    servers.edit('a', "default-audit: true", "default-audit: false");
    servers.start("a");
    servers.kubectl('a', "create namespace shop").ok();

    let patch_status =
        |patch: Value| servers.kubectl('a', &format!("patch namespace shop --subresource status -p {patch}")).ok();
    patch_status(json!({"status": {"conditions": [{"type": "Checked", "status": "True"}]}}));
    patch_status(json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "privileged"}}}));
    // The scheduler's own writes are not recorded.
    servers.kubectl('a', "-n shop create configmap hidden --as system:kube-scheduler --as-group system:masters").ok();

    contains(&wait_for(&servers, ADMINISTRATOR, ROUTES[2], "hidden"), "privileged");
    let history = servers.at('a', "logs --changes -A").ok();
    assert_eq!(history.matches("pintle-admin updated namespaces/shop through status").count(), 1, "{history}");
    contains(&history, "pintle-admin as system:kube-scheduler created configmaps/hidden in shop");
}

#[test]
fn write_that_outlasts_its_request_is_recorded() {
    let servers = Servers::found("ab", "");
    servers.create('a', "target");
    servers.write("changed.json", r#"{"metadata": {"name": "target"}, "data": {"key": "unseen"}}"#);

    // Without a quorum, the request ends while its write is still pending.
    servers.kill("b");
    servers
        .kubectl(
            'a',
            "replace --raw /api/v1/namespaces/default/configmaps/target?timeout=2s -f changed.json --validate=false",
        )
        .fails();
    servers.start("b");

    contains(&wait_for(&servers, ADMINISTRATOR, ROUTES[2], "unseen"), "unconfirmed");
}

#[test]
fn default_audit_log_has_decisions_and_no_routine() {
    let servers = with_node();
    add_user(&servers, "viewer", "--role view -n default");
    servers.kubectl('a', "create secret generic bank --from-literal=key=hunter2").ok();
    servers.kubectl('a', "get secret bank").ok();
    servers.kubectl('a', "get --raw /api/v1/namespaces/default/pods/absent/exec").fails();
    servers.kubectl_as("viewer", "get pods").ok();
    servers.kubectl_as("viewer", "get nodes").fails();
    let stranger =
        format!("--server https://{} --certificate-authority a/pki/ca.crt --token hunter2", servers.api('a'));
    servers.kubectl_as("/dev/null", &format!("{stranger} get --raw /api/v1/services")).fails();
    servers.write("huge.json", &json!({"metadata": {"name": "x".repeat(200_000)}}).to_string());
    servers.kubectl('a', "create --raw /api/v1/namespaces/default/configmaps -f huge.json").fails();

    servers.until("the last event is retained", || !audit_events(&servers, "-g truncated").is_empty());
    let events = audit_events(&servers, "");
    let summary = |event: &Value| {
        let path = event["requestURI"].as_str().and_then(|uri| uri.split('?').next()).expect("a URI");
        format!("{} {} {path} {}\n", event["user"]["username"], event["verb"], event["responseStatus"]["code"])
    };
    let log = events.iter().map(summary).collect::<String>().replace('"', "");

    for wanted in [
        "pintle-admin create /api/v1/namespaces/default/secrets 201",
        "pintle-admin get /api/v1/namespaces/default/secrets/bank 200",
        "pintle-admin create /api/v1/namespaces/default/configmaps 422",
        "/pods/absent/exec",
        "/pintle/v1/cluster/users",
        "viewer list /api/v1/nodes 403",
        "null list /api/v1/services 401",
        "system:node:n create /api/v1/nodes 201",
    ] {
        contains(&log, wanted);
    }
    for noise in ["readyz", "leases", "/status", "system:kube-", "system:apiserver", "default/pods 200", "loki"] {
        assert!(!log.contains(noise), "{noise} is in:\n{log}");
    }
    assert!(events.iter().all(|event| event["level"] == "Metadata" && !event.to_string().contains("hunter2")));
}

#[test]
fn audit_log_names_generated_objects_and_the_credentials_of_padded_requests() {
    let servers = Servers::found("a", "");
    servers.write("new.json", r#"{"metadata": {"generateName": "generated-"}}"#);
    let padding = "x".repeat(9000);
    servers.kubectl('a', &format!("create --raw /api/v1/namespaces/default/configmaps?x={padding} -f new.json")).ok();

    servers.until("the event is retained", || !audit_events(&servers, "-g truncated").is_empty());
    let event = &audit_events(&servers, "-g truncated")[0];
    contains(&event["objectRef"]["name"].to_string(), "generated-");
    contains(&event["user"]["extra"].to_string(), "credential-id");
}

#[test]
fn default_audit_log_omits_errors_that_quote_an_object() {
    let servers = Servers::found("a", "");
    let password = "98765432123456789";
    let secret =
        format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: bank}}\nstringData: {{password: {password}}}");
    servers.write("secret.yaml", &secret);
    contains(&servers.kubectl('a', "apply --server-side --validate=false -f secret.yaml").fails(), password);
    servers.kubectl('a', "get secret bank --as stranger").fails();

    servers.until("a refusal keeps its text", || !audit_events(&servers, "-g secrets/bank -g cannot").is_empty());
    assert!(!audit_events(&servers, "-g secrets/bank -g patch").is_empty());
    assert_eq!(audit_events(&servers, &format!("-g {password}")), Vec::<Value>::new());
}

#[test]
fn group_of_nodes_hides_no_write() {
    let servers = Servers::found("a", "");
    servers.kubectl('a', "create namespace shop").ok();
    servers.kubectl('a', "-n shop create rolebinding edit --clusterrole edit --user stranger").ok();
    create_pod(&servers, "victim", "n");

    let node = curl_as(&servers, "/O=system:nodes/CN=system:node:n");
    servers.shell(&format!("{node}/api/v1/namespaces/shop/pods/victim -X DELETE")).ok();
    let stranger = curl_as(&servers, "/O=system:nodes/CN=stranger");
    let body = json!({"metadata": {"name": "by-stranger"}});
    servers.shell(&format!("{stranger}/api/v1/namespaces/shop/configmaps -d '{body}'")).ok();

    wait_for(&servers, ADMINISTRATOR, ROUTES[2], "by-stranger");
    servers.until("the last event is retained", || !audit_events(&servers, "-g by-stranger").is_empty());
    assert_eq!(audit_events(&servers, "-g system:node:n -g pods/victim").len(), 1);
}

#[test]
fn reads_between_servers_are_not_audited() {
    let servers = with_node();
    servers.join('b', 'a');
    for name in ['a', 'b'] {
        let server = format!("--server https://{}", servers.api(name));
        let usage = format!("{server} get --raw /apis/metrics.k8s.io/v1beta1/nodes/n");
        servers.until("the node has a usage", || servers.kubectl_as(ADMINISTRATOR, &usage).code == 0);
    }
    for name in ['a', 'b'] {
        let create = format!("--server https://{} create configmap afterwards-{name}", servers.api(name));
        servers.kubectl_as(ADMINISTRATOR, &create).ok();
    }

    servers.until("later events are retained", || audit_events(&servers, "-g afterwards").len() == 2);
    assert_eq!(audit_events(&servers, "-g stats/summary"), Vec::<Value>::new());
}

#[test]
fn forwarded_request_names_its_impersonator_on_both_servers() {
    let servers = with_node();
    servers.join('b', 'a');
    servers.kubectl('a', "create clusterrolebinding ann --clusterrole cluster-admin --user ann").ok();
    let path = "/api/v1/nodes/n/proxy/stats/summary";
    let curl = curl_as(&servers, "/CN=ann");
    let claim = r#"X-Remote-Impersonator: ["bob","",[],{}]"#;

    for name in ['a', 'b'] {
        let server = format!("https://{}", servers.api(name));
        let read = format!("--server {server} --as ann get --raw {path}");
        servers.until("the node responds", || servers.kubectl_as(ADMINISTRATOR, &read).code == 0);
        servers.kubectl_as(ADMINISTRATOR, &format!("{read}?mark=genuine")).ok();

        let curl = curl.replace(&servers.api('a'), &servers.api(name));
        servers.shell(&format!("{curl}'{path}?mark=claimed' -H '{claim}'")).ok();
    }

    for (mark, user, impersonated) in [("genuine", "pintle-admin", Some("ann")), ("claimed", "ann", None)] {
        let mut events = Vec::new();
        // One server has the node's session, and the other forwards to it.
        servers.until("two requests have three events", || {
            events = audit_events(&servers, &format!("-g mark={mark}"));
            events.retain(|event| event["stage"] == "ResponseComplete" && event["objectRef"]["name"] == "n");
            events.len() >= 3
        });
        for event in &events {
            assert_eq!(event["user"]["username"], user, "{event}");
            assert_eq!(event["user"], events[0]["user"]);
            assert_eq!(event["impersonatedUser"]["username"].as_str(), impersonated, "{event}");
        }
    }
}

#[test]
fn stopping_server_records_all_writes_that_it_acknowledges() {
    let servers = Servers::found("a", "");
    let create = curl_as(&servers, "/O=system:masters/CN=writer") + "/api/v1/namespaces/default/configmaps";
    let body = json!({"metadata": {"generateName": "last-"}});

    // The body of one request arrives well after the signal. On a busy machine it is too late, and gets no response.
    let quick = format!("{create}'?n=[1-20]' -d '{body}' > quick.json");
    let late = format!("sleep 1; {quick}; kill {}; sleep 2.3; echo '{body}'", servers.pid('a'));
    let slow = servers.shell(&format!("({late}) | {create} --http1.1 -X POST -T -"));
    let acknowledged = 20 + usize::from(slow.code == 0);
    servers.exits('a');
    servers.start("a");

    for kind in ["audit", "changes"] {
        let retained = || servers.at('a', &format!("logs --{kind} -g last-")).stdout.lines().count();
        servers.until(&format!("{kind} has {acknowledged} writes"), || retained() >= acknowledged);
    }
}

/// A curl command with a new certificate for `subject`, up to the path of its URL.
fn curl_as(servers: &Servers, subject: &str) -> String {
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout client.key";
    let issuer = "-CA a/pki/ca.crt -CAkey a/pki/ca.key -addext basicConstraints=CA:false";
    servers.shell(&format!("openssl req {key} {issuer} -subj {subject} -out client.crt")).ok();

    let tls = "--cacert a/pki/ca.crt --cert client.crt --key client.key";
    format!("curl -sSf --noproxy '*' -H content-type:application/json {tls} https://{}", servers.api('a'))
}

#[test]
fn flood_of_audit_events_erases_no_others() {
    let servers = Servers::found("a", "records: {audit-size: 16Mi}");
    add_user(&servers, "tenant", "--role edit -n default");
    servers.kubectl_as("tenant", "create configmap before-the-flood").ok();

    // 5,000 refused requests, whose events take more than the archive even when they are compressed.
    let url = format!("https://{}/api/v1/pods?x=", servers.api('a'));
    let urls = format!("head -c 22500000 /dev/urandom | base64 -w 6000 | sed 's|^|url = {url}|'");
    servers.shell(&format!("{urls} | curl --silent --noproxy '*' --cacert a/pki/ca.crt --config - > /dev/null")).ok();
    let last = format!("{url}end-of-flood{}", "x".repeat(6000));
    servers.shell(&format!("curl --silent --noproxy '*' --cacert a/pki/ca.crt '{last}[1-9]'")).ok();
    servers.kubectl_as("tenant", "create configmap after-the-flood").ok();

    wait_for(&servers, ADMINISTRATOR, r#"loki/api/v1/query_range?query={overflow="true"}&limit=1"#, "end-of-flood");
    servers.until("both events are retained", || audit_events(&servers, "-g the-flood").len() == 2);
    assert!(audit_events(&servers, "-g the-flood").iter().all(|event| event["overflow"].is_null()));
    let notices = audit_events(&servers, "-g budget-exceeded");
    assert_eq!(notices[0]["annotations"]["audit.pintle.io/budget-exceeded"], "system:anonymous");
    contains(&servers.read("a.log"), "audit events exceed their user's budget");
}

#[test]
fn support_bundle_is_private_and_has_no_text_of_tenants() {
    let servers = Servers::found("a", "");
    servers.kubectl('a', "create namespace shop").ok();
    let mut leaky = pod("leaky", "");
    leaky["metadata"]["labels"] = json!({"name": "hunter2"});
    leaky["spec"]["containers"][0]["args"] = json!(["hunter2"]);
    servers.apply('a', &leaky.to_string());
    servers.apply('a', &event("leaky", "hunter2").to_string());
    let state = json!({"terminated": {"exitCode": 1, "reason": "OOMKilled", "message": "hunter2"}});
    let container = json!({"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 1, "state": state, "lastState": state});
    let patch = json!({"status": {"message": "hunter2", "containerStatuses": [container]}});
    servers.kubectl('a', &format!("-n shop patch pod leaky --subresource status -p {patch}")).ok();

    servers.at('a', "support-bundle bundle.tar.gz").ok();

    let mode = servers.path("bundle.tar.gz").metadata().expect("the bundle").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let content = servers.shell("tar -xzOf bundle.tar.gz").ok();
    assert!(["leaky", "OOMKilled", "Unhealthy"].iter().all(|kept| content.contains(kept)));
    assert!(!content.contains("hunter2"));
}

/// The server `a`, and the simulated node `n`, which retains the container logs in `logs/`.
fn with_node() -> Servers {
    let servers = Servers::found("a", SETTINGS);
    let config = json!({
        "name": "n", "runtime": "simulated", "node-ip": servers.address('n'), "ingress-port": 0,
        "servers": [servers.api('a')], "token": servers.at('a', "token create").ok().trim(),
        "data-dir": servers.path("n"), "log-dir": servers.path("logs"), "log-spool-size": "8Mi",
    });
    servers.write("n.yaml", &config.to_string());
    servers.start_node('n', 'a');
    servers
}

/// Creates the namespace `shop`, with a user, pod, log line, Event and rules that are all called `name`. Returns the
/// pod's UID once that user sees them on all routes.
fn populate(servers: &Servers, name: &str) -> String {
    servers.kubectl('a', "create namespace shop").ok();
    add_user(servers, name, "--role view -n shop");

    let lookback = "max by (pod) (max_over_time(kube_pod_info[1h]))";
    let rules = json!([{"record": "shop:pods", "expr": lookback}, {"alert": "Seen", "expr": lookback}]);
    let config_map = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"namespace": "shop", "name": name, "labels": {"pintle.io/rules": "true"}},
        "data": {"rules": json!({"groups": [{"name": name, "rules": rules}]}).to_string()},
    });
    servers.apply('a', &config_map.to_string());
    servers.apply('a', &event(name, name).to_string());

    let uid = create_pod(servers, name, "n");
    // The port is invalid, so the pod is a target that nothing connects to.
    servers
        .kubectl('a', &format!("-n shop annotate pod {name} prometheus.io/scrape=true prometheus.io/port=none"))
        .ok();
    write_log(servers, name, &uid, name);

    for route in ROUTES {
        wait_for(servers, name, route, name);
    }
    uid
}

fn pod(name: &str, node: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": name},
        "spec": {"nodeName": node, "terminationGracePeriodSeconds": 1, "containers": [{"name": "c", "image": "i"}]},
    })
}

fn event(pod: &str, message: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"namespace": "shop", "name": pod},
        "involvedObject": {"kind": "Pod", "namespace": "shop", "name": pod}, "reason": "Unhealthy", "message": message,
    })
}

/// Returns the pod's UID.
fn create_pod(servers: &Servers, name: &str, node: &str) -> String {
    servers.apply('a', &pod(name, node).to_string());
    servers.kubectl('a', &format!("-n shop get pod {name} -o jsonpath={{.metadata.uid}}")).ok()
}

/// Writes a line as the container runtime of `n` would, in a container of its own.
fn write_log(servers: &Servers, pod: &str, uid: &str, line: &str) {
    let directory = format!("logs/shop_{pod}_{uid}/{line}");
    std::fs::create_dir_all(servers.path(&directory)).expect("a log directory");
    servers.write(&format!("{directory}/0.log"), &format!("{} stdout F {line}\n", now()));
}

/// Writes the user's kubeconfig to the file `name`.
fn add_user(servers: &Servers, name: &str, flags: &str) {
    servers.write(name, &servers.at('a', &format!("user add {name} {flags}")).ok());
}

fn get(servers: &Servers, kubeconfig: &str, route: &str) -> Ran {
    servers.kubectl_as(kubeconfig, &format!("get --raw /pintle/v1/{route}"))
}

/// Returns the first response of `route` that contains `text`.
#[track_caller]
fn wait_for(servers: &Servers, kubeconfig: &str, route: &str, text: &str) -> String {
    let mut response = String::new();
    servers.until(&format!("{kubeconfig} sees {text} in {route}"), || {
        response = get(servers, kubeconfig, route).stdout;
        response.contains(text)
    });
    response
}

fn audit_events(servers: &Servers, flags: &str) -> Vec<Value> {
    let parse = |text: &str| serde_json::from_str::<Value>(text).expect("JSON");
    let entries = servers.at('a', &format!("logs --audit -o json {flags}")).stdout;
    entries.lines().map(|entry| parse(parse(entry)["line"].as_str().expect("a line"))).collect()
}
