//! Diagnoses against fake clusters made of canned responses, for states that real clusters reach rarely or slowly.
//! `tests/tests/why.rs` uses real ones.

mod between_objects;
mod lost_machine;

use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::*;
use crate::internal::{Diagnosis, diagnose};

/// Responses by path suffix, ignoring the query. A number is an error status, and a string is a log. Other lists are
/// empty.
struct Table(Vec<(&'static str, Value)>);

impl Source for Table {
    fn get(&self, path: String) -> BoxFuture<'_, Result<Vec<u8>, Refusal>> {
        let (location, is_list) = (path.split('?').next().unwrap_or_default(), path.contains("?limit="));
        let refused = |code| Err(Refusal { code, message: format!("{code} at {location}") });
        let response = match self.0.iter().find(|(end, _)| location.ends_with(end)).map(|(_, response)| response) {
            Some(Value::Number(code)) => refused(code.as_u64().and_then(|code| code.try_into().ok()).expect("a code")),
            Some(Value::String(log)) => Ok(log.clone().into_bytes()),
            Some(list @ Value::Array(_)) => Ok(json!({"items": list}).to_string().into_bytes()),
            Some(object) => Ok(object.to_string().into_bytes()),
            None if is_list => Ok(b"{}".to_vec()),
            None => refused(404),
        };
        Box::pin(async { response })
    }
}

fn ask(kind: &str, table: Vec<(&'static str, Value)>) -> Diagnosis {
    futures::executor::block_on(diagnose(
        &Table(table),
        &ObjectRef::new(kind, "a", "x").expect("a subject"),
        Depth::Active,
    ))
    .expect("explained")
}

fn node(ready: &str) -> (&'static str, Value) {
    ("nodes/n", json!({"metadata": {"name": "n"}, "status": {"conditions": [{"type": "Ready", "status": ready}]}}))
}

fn crashing() -> (&'static str, Value) {
    let status = json!({"name": "c", "restartCount": 3, "state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": {"exitCode": 1}}});
    let spec = json!({"nodeName": "n", "containers": [{"name": "c"}]});
    (
        "pods/x",
        json!({"metadata": {"namespace": "a", "name": "x"}, "spec": spec, "status": {"phase": "Running", "containerStatuses": [status]}}),
    )
}

#[test]
fn failing_leader_is_the_cause_only_of_what_has_no_other() {
    let leader = || ("/leader-health", json!({"failing": ["controllers (stuck)"]}));
    let spec = json!({"replicas": 1, "selector": {"matchLabels": {"app": "x"}}});
    let deployment = ("deployments/x", json!({"metadata": {"namespace": "a", "name": "x"}, "spec": spec}));
    let waiting = ask("deployment", vec![deployment, leader()]);
    assert!(waiting.finding.sentence.contains("controllers (stuck)"), "{waiting:?}");

    let crashed = ask("pod", vec![crashing(), node("True"), leader()]);
    assert_eq!(crashed.finding.cause, Cause::Crash);
    assert!(crashed.unchecked.concat().contains("controllers (stuck)"));
}

#[test]
fn disabled_controllers_are_named_for_every_object_and_in_a_survey() {
    let leader = || ("/leader-health", json!({"failing": [], "disabled": ["deployment-controller"]}));
    let spec = json!({"replicas": 1, "selector": {"matchLabels": {"app": "x"}}});
    let deployment = ("deployments/x", json!({"metadata": {"namespace": "a", "name": "x"}, "spec": spec}));
    assert!(ask("deployment", vec![deployment, leader()]).finding.next.contains("deployment-controller"));

    let crashed = ask("pod", vec![crashing(), node("True"), leader()]).finding;
    assert_eq!(crashed.cause, Cause::Crash);
    assert!(crashed.next.contains("deployment-controller"));

    let survey = futures::executor::block_on(crate::internal::survey(&Table(vec![leader()]), "a"));
    assert!(survey.unchecked.concat().contains("deployment-controller"));
}

#[test]
fn gateway_outage_is_named_in_a_survey_and_for_the_kinds_that_it_affects() {
    let leader = || ("/leader-health", json!({"failing": [], "gateways": ["planted outage"]}));
    let survey = futures::executor::block_on(crate::internal::survey(&Table(vec![leader()]), "a"));
    assert!(survey.problems[0].finding.sentence.contains("planted outage"));

    let gateway = ("gateways/x", json!({"metadata": {"namespace": "a", "name": "x"}, "spec": {}}));
    assert!(format!("{:?}", ask("gateway", vec![gateway, leader()])).contains("planted outage"));
    assert!(!format!("{:?}", ask("pod", vec![crashing(), node("True"), leader()])).contains("planted outage"));
}

#[test]
fn api_service_of_loopback_servers_needs_no_selector() {
    let finding = |namespace: &str| {
        let service = json!({"metadata": {"namespace": namespace, "name": "kubernetes"}, "spec": {}});
        ask("service", vec![("services/x", service)]).finding
    };
    assert!(!finding("default").verdict.is_problem());
    assert!(finding("default").sentence.contains("loopback"));
    assert_eq!(finding("other").cause, Cause::Selector);
}

#[test]
fn job_without_pods_is_not_called_running() {
    let spec = json!({"completions": 1, "parallelism": 1, "selector": {"matchLabels": {"app": "x"}}});
    let job = ("jobs/x", json!({"metadata": {"namespace": "a", "name": "x"}, "spec": spec}));
    assert_eq!(ask("job", vec![job]).finding.sentence, "It has no active pod.");
}

#[test]
fn a_lost_node_explains_its_pods() {
    assert_eq!(ask("pod", vec![crashing(), node("Unknown")]).finding.cause, Cause::Node);
    assert_eq!(ask("pod", vec![crashing(), node("True")]).finding.cause, Cause::Crash);
}

#[test]
fn what_may_not_be_read_is_named_and_done_without() {
    let report = ask("pod", vec![crashing(), ("nodes/n", json!(403)), ("/log", json!(403)), ("/events", json!(403))]);
    assert_eq!((report.finding.cause, report.unread.len()), (Cause::Crash, 3), "{report:?}");
}

#[test]
fn a_log_alone_accuses_neither_dns_nor_policies() {
    let cause = |log: &str, more: Option<(&'static str, Value)>| {
        ask("pod", [crashing(), node("True"), ("/log", json!(log))].into_iter().chain(more).collect()).finding.cause
    };
    assert_eq!(cause("wget: bad address 'db'", None), Cause::Dns);
    assert_eq!(
        cause("wget: bad address 'db'", Some(("services/db", json!({"spec": {"clusterIP": "10.96.0.9"}})))),
        Cause::Crash
    );
    assert_eq!(cause("connect: timed out", None), Cause::Crash);
    let policy = |egress: Value| {
        Some(("networkpolicies", json!([{"spec": {"podSelector": {}, "policyTypes": ["Egress"], "egress": egress}}])))
    };
    assert_eq!(cause("connect: timed out", policy(json!([]))), Cause::NetworkPolicy);
    assert_eq!(cause("connect: timed out", policy(json!([{}]))), Cause::Crash);
}

fn service(protocol: &str, sockets: Value) -> Diagnosis {
    let spec = json!({"selector": {"a": "b"}, "ports": [{"port": 80, "targetPort": 80, "protocol": protocol}]});
    let pod = json!({"metadata": {"name": "p"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    ask("svc", vec![("services/x", json!({"spec": spec})), ("/pods", json!([pod])), ("/sockets", sockets)])
}

#[test]
fn a_service_is_fine_only_if_something_is_known_to_listen() {
    let listens = |address: &str, port| json!({"sockets": [{"protocol": "TCP", "address": address, "port": port}], "connections": []});
    for (protocol, sockets, verdict, words) in [
        ("TCP", listens("::", 80), "fine", "ready"),
        ("TCP", listens("127.0.0.1", 80), "broken", "only on the loopback address 127.0.0.1"),
        ("TCP", listens("0.0.0.0", 8080), "broken", "listens on 8080"),
        ("UDP", listens("0.0.0.0", 80), "broken", "listens there with TCP"),
        (
            "TCP",
            json!({"sockets": null, "connections": [{"port": 80, "error": "refused"}]}),
            "broken",
            "fails: refused",
        ),
        ("TCP", json!(403), "unverified", "ready"),
    ] {
        let report = json!(service(protocol, sockets));
        assert!(report["verdict"] == verdict && report["sentence"].to_string().contains(words), "{report}");
    }
}

/// Diagnoses an Ingress that the proxies serve. Its pod listens on port 443 and speaks only HTTPS.
fn served_ingress(service_spec: Value, mut annotations: Value) -> Diagnosis {
    let status = &mut annotations[pintle_rules::ingress_status::ANNOTATION];
    if status.is_null() {
        *status = json!("{}");
    }
    let backend = json!({"service": {"name": "web", "port": {"number": 443}}});
    let ingress = json!({"metadata": {"namespace": "a", "name": "x", "annotations": annotations},
        "spec": {"ingressClassName": "pintle", "defaultBackend": backend},
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
    let pod = json!({"metadata": {"name": "p"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    let sockets = json!({"sockets": [{"protocol": "TCP", "address": "::", "port": 443}],
        "connections": [{"port": 9090, "error": "refused"}]});
    let response = if service_spec["selector"].is_null() { json!(503) } else { json!("ok") };
    let table = vec![
        ("ingresses/x", ingress),
        ("services/web", json!({"spec": service_spec})),
        ("/pods", json!([pod])),
        ("/sockets", sockets),
        ("/endpointslices", json!([{"endpoints": [{}], "ports": [{}]}])),
        ("/http:web:443/proxy/", json!(503)),
        ("/https:web:443/proxy/", response),
    ];
    ask("ingresses", table)
}

#[test]
fn ready_pod_that_the_proxies_do_not_report_yet_is_waited_for() {
    let problem = json!({"reason": "NoReadyEndpoints", "message": "Service web has no ready pod", "failing": true});
    let status = json!({"routes": [{"service": "web", "port": "443", "problems": [problem]}]});
    let annotations = json!({pintle_rules::ingress_status::ANNOTATION: status.to_string()});
    let ports = json!([{"port": 443, "targetPort": 443, "protocol": "TCP"}]);

    let lagging = served_ingress(json!({"selector": {"a": "b"}, "ports": ports}), annotations.clone()).finding;
    between_objects::check(&lagging, finding::Verdict::Waiting, &["has a ready pod", "EndpointSlices"]);

    // The diagnosis of this Service finds no problem, but has seen no pod either.
    let alias = json!({"type": "ExternalName", "externalName": "example.org", "selector": {"a": "b"}, "ports": ports});
    let external = served_ingress(alias, annotations.clone()).finding;
    between_objects::check(&external, finding::Verdict::Broken, &["has no ready pod"]);

    // Only the proxies tell whether an endpoint of a Service without a selector is ready.
    let without_selector = served_ingress(json!({"ports": ports}), annotations).finding;
    between_objects::check(&without_selector, finding::Verdict::Broken, &["has no ready pod"]);
}

#[test]
fn ingress_is_judged_by_the_port_and_protocol_that_the_proxy_uses() {
    let ports = [443, 9090].map(|port| json!({"port": port, "targetPort": port, "protocol": "TCP"}));
    let spec = json!({"selector": {"a": "b"}, "ports": ports});
    assert_eq!(served_ingress(spec.clone(), json!({})).finding.cause, Cause::None);

    let plain = json!({"nginx.ingress.kubernetes.io/backend-protocol": "HTTP"});
    assert!(served_ingress(spec, plain).finding.sentence.contains("speaks HTTPS"));
}

#[test]
fn application_behind_a_service_without_a_selector_is_not_requested() {
    let report = served_ingress(json!({"ports": [{"port": 443}]}), json!({}));
    assert_eq!(report.finding.cause, Cause::None, "{report:?}");
    assert!(report.unchecked.concat().contains("what the application answers"));
}

#[test]
fn redirect_needs_no_backend() {
    let redirect = json!({"nginx.ingress.kubernetes.io/permanent-redirect": "https://example.org"});
    assert_eq!(served_ingress(json!({}), redirect).finding.cause, Cause::None);
}

#[test]
fn route_is_broken_by_a_lost_host_but_not_by_a_backend_without_weight() {
    for (weight, condition, is_broken) in [(0, "Accepted", false), (1, "Accepted", true), (0, "HostConflict", true)] {
        let rule = json!({"backendRefs": [{"name": "missing", "port": 80, "weight": weight}]});
        let route = json!({"spec": {"parentRefs": [{"name": "g"}], "rules": [rule]},
            "status": {"parents": [{"conditions": [{"type": condition, "status": "True"}]}]}});
        let report = ask("httproute", vec![("httproutes/x", route), ("gateways/g", json!(403))]);
        assert_eq!(report.finding.verdict.is_problem(), is_broken, "{report:?}");
    }
}

#[test]
fn a_log_that_cannot_be_read_is_named() {
    let report = ask("pod", vec![crashing(), node("True"), ("/log", json!(504))]);
    assert!(report.unread[0].starts_with("the log of pod/x: 504"), "{report:?}");
}

#[test]
fn a_pod_that_needs_its_own_service_ends_the_diagnosis() {
    let service = json!({"metadata": {"namespace": "a", "name": "db"}, "spec": {"selector": {"a": "b"}, "clusterIP": "10.96.0.9", "ports": [{"port": 1}]}});
    let log = ("/log", json!("dial tcp db:1: connection refused"));
    let report =
        ask("pod", vec![crashing(), node("True"), log, ("services/db", service), ("/pods", json!([crashing().1]))]);
    assert!(report.finding.sentence.ends_with("Its log says: dial tcp db:1: connection refused"), "{report:?}");
}

#[test]
fn released_survey_has_the_same_json() {
    let source = Table(vec![("/pods", json!([crashing().1])), node("True")]);
    let released = futures::executor::block_on(survey(&source, "a"));
    let current = futures::executor::block_on(internal::survey(&source, "a"));

    assert_eq!(released.problems[0].finding.verdict, Verdict::Broken);
    assert_eq!(json!(released), json!(current));
}

#[test]
fn the_released_api_names_the_same_kinds() {
    let subject = Subject::new("pvc", "a", "x").expect("a subject");
    assert_eq!((subject.kind, subject.path().as_str()), (Kind::Claim, "/api/v1/namespaces/a/persistentvolumeclaims/x"));
    assert_eq!((Kind::named("no"), Kind::named("hpa"), Kind::Node.name()), (Some(Kind::Node), None, "Node"));
}

#[test]
fn names_are_found_in_the_words_of_many_programs() {
    let lines = [
        "curl: (6) Could not resolve host: db",
        "dial tcp: lookup db on 10.96.0.10:53: no such host",
        "Error: getaddrinfo ENOTFOUND db",
        "java.net.UnknownHostException: db: Name or service not known",
        "psql: error: could not translate host name \"db\" to address",
        "NameResolutionError(\"Failed to resolve 'db' ([Errno -2] Name or service not known)\")",
        "nginx: [emerg] host not found in upstream \"db:5432\" in /etc/nginx/nginx.conf:9",
        "** server can't find db: NXDOMAIN",
    ];
    for line in lines {
        assert_eq!(dns::unresolved(&line.to_lowercase()), Some("db"), "{line}");
    }
    for line in ["cache lookup failed", "can't find config.yaml", "failed to resolve import", "bad address '$(rm -rf)'"]
    {
        assert_eq!(dns::unresolved(line), None, "{line}");
    }
}

#[test]
fn the_filter_that_came_last_is_the_cause() {
    let cause = |message: &str| {
        let status = json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": message}]});
        ask("pod", vec![("pods/x", json!({"metadata": {"name": "x"}, "status": status}))]).finding.cause
    };
    assert_eq!(
        cause("0/3 nodes are available: 1 Insufficient cpu, 2 node(s) had untolerated taint(s)."),
        Cause::NoRoom
    );
    assert_eq!(cause("0/1 nodes are available: 1 Insufficient ephemeral-storage."), Cause::NoRoom);
    assert_eq!(
        cause("0/1 nodes are available: 1 node(s) were unschedulable. preemption: 1 Insufficient cpu."),
        Cause::Cordoned
    );
    assert_eq!(cause("a plugin of one's own says no"), Cause::Unknown);
}

#[test]
fn objects_of_any_shape_are_explained_without_a_panic() {
    let odd = [
        json!({}),
        json!({"metadata": 1, "spec": [], "status": "x"}),
        json!({"metadata": {"deletionTimestamp": "t"}, "spec": {"selector": {"a": 1}}}),
    ];
    for kind in [
        "po",
        "deploy",
        "sts",
        "ds",
        "rs",
        "jobs.batch",
        "svc",
        "pvc",
        "ns",
        "Node",
        "cj",
        "hpa",
        "ingresses",
        "gtw",
        "httproute",
        "pdb",
    ] {
        for object in &odd {
            assert!(!ask(kind, vec![("/x", object.clone())]).finding.sentence.is_empty());
        }
    }
}

#[test]
fn a_next_step_holds_no_text_that_a_shell_would_run() {
    let pod = ObjectRef::new("pod", "a", "x").expect("a subject");
    let next =
        |name: &str| container::missing(&pod, &format!("configmap \"{name}\" not found")).expect("a finding").next;
    assert!(next("settings").contains("create configmap settings") && !next("x;reboot").contains("reboot"));
}

#[test]
fn names_that_no_object_has_are_refused() {
    for (kind, namespace, name) in
        [("secret", "a", "x"), ("pod", "a", "../secrets/x"), ("pod", "a/b", "x"), ("pod", "", "x"), ("pod", "a", "")]
    {
        assert!(ObjectRef::new(kind, namespace, name).is_err(), "{kind} {namespace} {name}");
    }
    assert_eq!(ObjectRef::new("no", "any", "w1").expect("a node").path(), "/api/v1/nodes/w1");
}
