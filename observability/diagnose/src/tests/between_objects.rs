//! Causes that lie between two objects: two pods, a pod and its node's images, a node and a disruption budget.

use serde_json::{Value, json};

use super::{Table, ask, crashing, node};
use crate::finding::{Cause, Finding, Verdict};

const LOCKED: &str = "Database at /data/db/LOCK is already locked by another process";

#[track_caller]
pub(super) fn check(finding: &Finding, verdict: Verdict, words: &[&str]) {
    let text = format!("{} {}", finding.sentence, finding.next);
    assert!(finding.verdict == verdict && words.iter().all(|word| text.contains(word)), "{finding:?}");
}

fn claim() -> Value {
    json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}})
}

/// A crashing pod of a revision of the Deployment `db`, with `volume` at `/data`.
fn replica(revision: &str, volume: Value) -> Value {
    let mut pod = crashing().1;
    pod["metadata"]["labels"] = json!({"pod-template-hash": revision, "app": "db"});
    pod["metadata"]["ownerReferences"] =
        json!([{"kind": "ReplicaSet", "name": format!("db-{revision}"), "controller": true}]);
    pod["spec"]["volumes"] = json!([volume]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/data"}]);
    pod
}

fn ready(mut pod: Value) -> Value {
    pod["metadata"]["name"] = json!("old");
    pod["status"] = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}],
        "containerStatuses": [{"name": "c", "ready": true, "state": {"running": {}}}]});
    pod
}

fn with(mut object: Value, parent: &str, key: &str, value: Value) -> Value {
    object.pointer_mut(parent).expect("a parent")[key] = value;
    object
}

fn beside(pod: Value, other: Value, more: Vec<(&'static str, Value)>) -> Finding {
    let table = [("/pods", json!([pod, other])), ("pods/x", pod), node("True")];
    ask("pod", table.into_iter().chain(more).collect()).finding
}

#[test]
fn lock_is_traced_to_the_pod_that_shares_the_directory() {
    let locked = |other: Value, replicas: i64| {
        let deployment = ("deployments/db", json!({"spec": {"replicas": replicas}}));
        beside(replica("new", claim()), other, vec![("/log", json!(LOCKED)), deployment])
    };
    let old = ready(replica("old", claim()));
    check(&locked(old.clone(), 1), Verdict::Broken, &["pod/old", "rolling update", "patch deployment/db"]);
    check(&locked(old.clone(), 2), Verdict::Broken, &["pod/old", "volumeClaimTemplates"]);
    check(&locked(ready(replica("new", claim())), 2), Verdict::Broken, &["replicas of one workload"]);
    let foreign = with(old.clone(), "/metadata", "ownerReferences", json!([]));
    check(&locked(foreign, 1), Verdict::Broken, &["pod/old", "Stop that pod's workload"]);
    let leaving = with(old, "/metadata", "deletionTimestamp", json!("2026-01-01T00:00:00Z"));
    check(&locked(leaving, 1), Verdict::Waiting, &["pod/old", "being deleted"]);
}

#[test]
fn lock_accuses_no_pod_that_has_another_directory() {
    let host = || json!({"name": "v", "hostPath": {"path": "/srv"}});
    let scratch = || json!({"name": "v", "emptyDir": {}});
    let old = ready(replica("old", claim()));
    for (volume, other, log, cause) in [
        (host(), ready(replica("old", host())), "database is locked", Cause::Volume),
        (host(), with(ready(replica("old", host())), "/spec", "nodeName", json!("m")), LOCKED, Cause::Crash),
        (scratch(), ready(replica("old", scratch())), LOCKED, Cause::Crash),
        (claim(), with(old.clone(), "/spec/containers/0/volumeMounts/0", "subPath", json!("b")), LOCKED, Cause::Crash),
        (claim(), with(old.clone(), "/status", "containerStatuses", json!([])), LOCKED, Cause::Crash),
        (claim(), old.clone(), "cannot lock /run/app.pid", Cause::Crash),
        (claim(), old, "/src/db.go:12 cannot lock the database", Cause::Volume),
    ] {
        let finding = beside(replica("new", volume), other.clone(), vec![("/log", json!(log))]);
        assert_eq!(finding.cause, cause, "{log} {other}: {finding:?}");
    }
}

#[test]
fn exclusive_volume_or_host_port_of_the_old_pod_blocks_a_rollout() {
    let ported = |pod: Value| with(pod, "/spec/containers/0", "ports", json!([{"hostPort": 80}]));
    let old = with(ready(ported(replica("old", claim()))), "/spec", "nodeName", json!("m"));
    let modes = |mode: &str| {
        ("persistentvolumeclaims/data", json!({"spec": {"accessModes": [mode]}, "status": {"phase": "Bound"}}))
    };
    let unscheduled = |message: &str| {
        let status = json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": message}]});
        let pod = with(with(ported(replica("new", claim())), "", "status", status), "/spec", "nodeName", Value::Null);
        beside(pod, old.clone(), vec![modes("ReadWriteOncePod")])
    };
    let in_use = "1 node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use";
    check(&unscheduled(in_use), Verdict::Broken, &["pod/old on m", "Recreate"]);
    check(&unscheduled("1 node(s) didn't have free ports"), Verdict::Broken, &["host port 80", "maxSurge"]);

    let portless = ready(replica("older", claim()));
    let refused = json!({"type": "PodScheduled", "status": "False", "message": "1 node(s) didn't have free ports"});
    let waiting = with(ported(replica("new", claim())), "", "status", json!({"conditions": [refused]}));
    let table = vec![("/pods", json!([portless, old])), ("pods/x", with(waiting, "/spec", "nodeName", Value::Null))];
    let bound = modes("ReadWriteOnce");
    check(&ask("pod", [table, vec![bound]].concat()).finding, Verdict::Broken, &["host port 80"]);

    let pending = with(replica("new", claim()), "", "status", json!({"phase": "Pending"}));
    let events = ("/events", json!([{"reason": "FailedAttachVolume", "message": "Multi-Attach error for volume"}]));
    let finding = beside(pending, old.clone(), vec![events, modes("ReadWriteOnce")]);
    check(&finding, Verdict::Broken, &["ReadWriteOnce, and pod/old", "Recreate"]);
}

#[test]
fn refused_file_mode_is_traced_to_the_volume_and_fs_group() {
    let postgres = "FATAL:  data directory \"/data/pg\" has invalid permissions\nDETAIL:  Permissions should be u=rwx";
    let ssh = "Permissions 0644 for '/data/key' are too open.\ngit@host: Permission denied (publickey).";
    let secret = || json!({"name": "v", "secret": {"secretName": "key"}});
    let group = json!({"fsGroup": 70});
    for (volume, security, log, words) in [
        (claim(), group.clone(), postgres, "fsGroupChangePolicy: OnRootMismatch"),
        (
            claim(),
            json!({"fsGroup": 70, "fsGroupChangePolicy": "OnRootMismatch"}),
            postgres,
            "the volume's root is not",
        ),
        (claim(), json!({}), postgres, "the PVC data at /data: FATAL"),
        (secret(), json!({}), ssh, "defaultMode"),
        (secret(), group.clone(), ssh, "fsGroup 70 makes readable"),
        (claim(), group, "error: permissions on /etc/key are too open", "exit code 1"),
    ] {
        let pod = with(replica("new", volume), "/spec", "securityContext", security);
        check(
            &ask("pod", vec![("pods/x", pod), node("True"), ("/log", json!(log))]).finding,
            Verdict::Broken,
            &[words],
        );
    }
}

fn pulling(image: &str, policy: &str, error: &str, local: &str) -> Finding {
    let status = json!({"name": "c", "state": {"waiting": {"reason": "ErrImagePull", "message": error}}});
    let pod = with(crashing().1, "/status", "containerStatuses", json!([status]));
    let pod = with(pod, "/spec", "containers", json!([{"name": "c", "image": image, "imagePullPolicy": policy}]));
    let node = with(node("True").1, "/status", "images", json!([{"names": [local]}]));
    ask("pod", vec![("pods/x", pod), ("nodes/n", node)]).finding
}

#[test]
fn image_that_the_node_has_under_another_name_is_found() {
    let (never, denied) = ("is not present with pull policy of Never", "pull access denied");
    for (image, policy, error, local, words) in [
        ("tool:dev", "Never", never, "localhost/tool:dev", "write localhost/tool:dev as the image."),
        ("tool", "Always", denied, "localhost/tool:latest", "localhost/tool:latest as the image, and set"),
        ("localhost/tool:dev", "IfNotPresent", denied, "docker.io/library/tool:dev", "under the name docker.io/"),
        ("tool", "Always", denied, "docker.io/library/tool:latest", "is on the node, but"),
        ("tool:dev", "Never", never, "docker.io/library/tool:v1", "only with another tag"),
        ("a.test/acme/tool:dev", "Always", "401 Unauthorized", "localhost/tool:dev", "401 Unauthorized. The node has"),
        ("a.test/acme/tool:dev", "Never", never, "localhost/tool:dev", "under the name localhost/"),
        ("a.test/tool:dev", "Always", denied, "b.test/tool:dev", "is refused by its registry"),
        ("a.test/tool:dev", "Always", denied, "b.test/tool:dev", "a similar name: b.test/tool:dev"),
    ] {
        check(&pulling(image, policy, error, local), Verdict::Broken, &[words]);
    }
    assert!(!pulling("tool:dev", "Never", never, "localhost/mytool:dev").sentence.contains("mytool"));
}

#[test]
fn tls_errors_of_a_registry_get_different_advice() {
    for (error, words) in [
        ("http: server gave HTTP response to HTTPS client", "[host.\"http://a.test:5000\"]"),
        ("tls: first record does not look like a TLS handshake", "plain HTTP"),
        ("x509: certificate has expired or is not yet valid", "Renew"),
        ("x509: certificate is valid for b.test, not a.test", "for another name"),
        ("x509: certificate signed by unknown authority", "certs.d/a.test:5000/ca.crt"),
    ] {
        let error = format!("Head \"https://a.test:5000/v2/denied/manifests/1\": {error}");
        check(&pulling("a.test:5000/denied:1", "Always", &error, "a.test:5000/denied:0"), Verdict::Broken, &[words]);
    }
}

/// A budget of the Deployment `db`. `counts` are its expected, healthy and needed pods.
fn budget(name: &str, mut spec: Value, [expected, healthy, needed]: [i64; 3]) -> Value {
    spec["selector"] = json!({"matchLabels": {"app": "db"}});
    let status = json!({"expectedPods": expected, "currentHealthy": healthy, "desiredHealthy": needed,
        "disruptionsAllowed": (healthy - needed).max(0)});
    json!({"metadata": {"namespace": "a", "name": name}, "spec": spec, "status": status})
}

fn cluster(budgets: &[Value], pods: &[Value], is_cordoned: bool) -> Vec<(&'static str, Value)> {
    let own = with(node("True").1, "", "spec", json!({"unschedulable": is_cordoned}));
    let cordoned = if is_cordoned { json!([own]) } else { json!([]) };
    vec![
        ("poddisruptionbudgets/x", budgets[0].clone()),
        ("/poddisruptionbudgets", json!(budgets)),
        ("/pods", json!(pods)),
        ("/nodes", cordoned),
        ("nodes/n", own.clone()),
        ("nodes/x", own),
    ]
}

#[test]
fn strict_budget_is_broken_only_while_it_holds_a_cordoned_node() {
    let (budgets, pods) = ([budget("x", json!({"minAvailable": 1}), [1, 1, 1])], [ready(replica("old", claim()))]);
    let words = ["never allows an eviction", r#"-n a patch pdb/x --type=merge -p '{"spec":{"minAvailable":0}}'"#];
    check(&ask("pdb", cluster(&budgets, &pods, false)).finding, Verdict::Unverified, &words);
    check(&ask("pdb", cluster(&budgets, &pods, true)).finding, Verdict::Broken, &words);
    check(&ask("node", cluster(&budgets, &pods, true)).finding, Verdict::Broken, &["cannot remove pod/old", words[1]]);

    for is_cordoned in [false, true] {
        let source = Table(cluster(&budgets, &pods, is_cordoned));
        let survey = futures::executor::block_on(crate::internal::survey(&source, "a"));
        assert_eq!(survey.problems.len(), usize::from(is_cordoned), "{survey:?}");
    }
}

#[test]
fn drain_is_traced_to_what_keeps_the_budget_from_allowing_an_eviction() {
    let (healthy, failing) = (ready(replica("old", claim())), replica("old", claim()));
    let loose = |name: &str| budget(name, json!({"maxUnavailable": 1}), [1, 1, 0]);
    let strict = budget("x", json!({"maxUnavailable": 0}), [1, 1, 1]);
    let of_daemon_set = with(healthy.clone(), "/metadata", "ownerReferences", json!([{"kind": "DaemonSet"}]));
    let mut held = with(failing.clone(), "/metadata", "deletionTimestamp", json!("2026-01-01T00:00:00Z"));
    held["metadata"]["finalizers"] = json!(["example.com/keep"]);
    for (budgets, pods, words) in [
        (vec![loose("x"), loose("y")], vec![healthy.clone()], "budgets x, y all select"),
        (vec![budget("x", json!({"minAvailable": 1}), [2, 1, 1])], vec![healthy.clone(), failing], "exit code 1"),
        (vec![budget("x", json!({"maxUnavailable": 1}), [0, 0, 0])], vec![healthy.clone()], "have no controller"),
        (vec![strict.clone()], vec![healthy.clone()], r#""maxUnavailable":1"#),
        (vec![loose("x")], vec![held], "finalizer example.com/keep"),
        (vec![loose("x")], vec![healthy.clone()], "kubectl uncordon"),
        (vec![strict.clone()], vec![of_daemon_set], "kubectl uncordon"),
        (vec![with(strict, "/metadata", "namespace", json!("b"))], vec![healthy], "kubectl uncordon"),
    ] {
        check(&ask("node", cluster(&budgets, &pods, true)).finding, Verdict::Broken, &[words]);
    }
}

#[test]
fn budget_that_allows_evictions_is_fine_unless_it_selects_nothing() {
    let budgets = [budget("x", json!({"maxUnavailable": 1}), [1, 1, 0])];
    let pod = ready(replica("old", claim()));
    check(&ask("pdb", cluster(&budgets, std::slice::from_ref(&pod), true)).finding, Verdict::Fine, &["allows"]);

    let without_selector = [with(budgets[0].clone(), "/spec", "selector", Value::Null)];
    check(&ask("pdb", cluster(&without_selector, &[pod], false)).finding, Verdict::Unverified, &["selects no pods"]);
}

#[test]
fn cron_job_is_not_described_as_its_job() {
    let cron_job = json!({"metadata": {"namespace": "a", "name": "x", "uid": "u"}, "spec": {"schedule": "@daily"}});
    for (conditions, verdict, words) in [
        (json!([{"type": "Complete", "status": "True"}]), Verdict::Fine, "its last Job x-1 has succeeded"),
        (json!([{"type": "Failed", "status": "True"}]), Verdict::Broken, "Its Job x-1 has reached its backoffLimit"),
        (json!([]), Verdict::Waiting, "Its Job x-1 has no active pod"),
    ] {
        let metadata = json!({"namespace": "a", "name": "x-1", "ownerReferences": [{"uid": "u"}]});
        let job = json!({"metadata": metadata, "status": {"conditions": conditions}});
        check(&ask("cj", vec![("cronjobs/x", cron_job.clone()), ("/jobs", json!([job]))]).finding, verdict, &[words]);
    }
}

#[test]
fn local_volume_is_traced_to_its_cordoned_removed_or_replaced_node() {
    let rule = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["n"]});
    let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}});
    let volume = json!({"spec": {"local": {"path": "/volumes/v"}, "nodeAffinity": affinity}});
    let bound = json!({"spec": {"volumeName": "v"}, "status": {"phase": "Bound"}});
    let explain = |pod: Value, more: (&'static str, Value)| {
        let storage = [("persistentvolumeclaims/data", bound.clone()), ("persistentvolumes/v", volume.clone())];
        ask("pod", [("pods/x", pod), node("True"), more].into_iter().chain(storage).collect()).finding
    };

    let message = "1 node(s) didn't match PersistentVolume's node affinity";
    let status = json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": message}]});
    let unscheduled = with(with(replica("new", claim()), "", "status", status), "/spec", "nodeName", Value::Null);
    let host = |is_cordoned: bool| {
        let metadata = json!({"name": "n", "labels": {"kubernetes.io/hostname": "n"}});
        json!([{"metadata": metadata, "spec": {"unschedulable": is_cordoned}}])
    };
    for (nodes, words) in [
        (host(true), "kubectl uncordon n"),
        (json!([]), "no longer exists"),
        (host(false), "Compare the volume's nodeAffinity"),
        (json!(403), "Compare the volume's nodeAffinity"),
    ] {
        check(&explain(unscheduled.clone(), ("/nodes", nodes)), Verdict::Broken, &[words]);
    }

    let pending = with(replica("new", claim()), "", "status", json!({"phase": "Pending"}));
    let status = json!({"phase": "Running", "conditions": [{"type": "PodReadyToStartContainers", "status": "False"}]});
    let restarted = with(replica("new", claim()), "", "status", status);
    for (path, words) in [("/volumes/v", "-n a delete pvc/data pod/x"), ("/srv", "Fix the volume")] {
        let message = format!("volume v: hostPath type check failed: {path} is not a directory");
        let events = ("/events", json!([{"reason": "FailedMount", "message": message}]));
        check(&explain(pending.clone(), events.clone()), Verdict::Broken, &[words]);
        check(&explain(restarted.clone(), events), Verdict::Broken, &[words]);
    }
}

#[test]
fn backend_on_a_simulated_node_is_a_cause_only_beside_real_nodes() {
    let service = json!({"metadata": {"namespace": "a", "name": "x"}, "spec": {"selector": {"app": "db"}}});
    let host = |name: &str, runtime: &str| json!({"metadata": {"name": name, "labels": {"pintle.io/agent": runtime}}});
    for (own, other, is_cause) in
        [("simulated", "cri", true), ("cri", "simulated", false), ("simulated", "simulated", false)]
    {
        let pods = ("/pods", json!([ready(replica("old", claim()))]));
        let nodes = ("/nodes", json!([host("n", own), host("m", other)]));
        let finding = ask("service", vec![("services/x", service.clone()), pods, nodes]).finding;
        assert_eq!(finding.sentence.contains("pod/old is on the simulated node n"), is_cause, "{finding:?}");
    }
}
