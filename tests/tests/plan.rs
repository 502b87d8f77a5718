//! `pintle plan` on simulated nodes: it changes nothing, and its prediction holds when the manifests are applied.

use pintle_tests::{Cluster, Ran, pintle, ran};
use serde_json::{Value, json};

/// An extended resource: each node has two, and each pod requests one.
const SEAT: &str = "example.com/seat";

fn deployment(namespace: &str, name: &str, replicas: u32, mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "c", "image": "any:1", "resources": {"limits": {SEAT: "1"}}}]);
    spec["terminationGracePeriodSeconds"] = json!(0);
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": spec});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": namespace, "name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}})
}

fn manifests(objects: &[Value]) -> String {
    objects.iter().map(|object| format!("---\n{object}\n")).collect()
}

fn plan(cluster: &Cluster, objects: &[Value], more: &[&str]) -> Ran {
    let file = cluster.file("plan.yaml", manifests(objects).as_bytes());
    ran(cluster.command(&pintle()).args(["plan", "-f"]).arg(file).args(more))
}

/// The nodes of the pods that run, in order.
fn nodes(cluster: &Cluster, app: &str) -> Vec<String> {
    let selector = format!("--selector=app={app}");
    let words = [
        "get",
        "pods",
        "-A",
        &selector,
        "--field-selector=status.phase=Running",
        "-o",
        "jsonpath={.items[*].spec.nodeName}",
    ];
    let mut nodes: Vec<String> = cluster.kubectl(&words).ok().split_whitespace().map(str::to_owned).collect();
    nodes.sort();
    nodes
}

#[test]
fn a_plan_changes_nothing_and_comes_true() {
    let cluster =
        Cluster::up_steady("plan", &["--port", "0", "--servers", "1", "--agents", "2", "--runtime", "simulated"]);
    let seats = json!({"status": {"capacity": {SEAT: "2"}}}).to_string();
    for node in ["w1", "w2"] {
        cluster.kubectl(&["patch", "node", node, "--subresource=status", "--type=merge", "-p", &seats]).ok();
        let offered = || cluster.kubectl(&["get", "node", node, "-o", "jsonpath={.status.allocatable}"]).ok();
        cluster.until("the agent offers the seats to pods", 60, || offered().contains(SEAT).then_some(()));
    }
    let on = |node: &str| json!({"nodeSelector": {"kubernetes.io/hostname": node}});
    let low = deployment("default", "low", 2, on("w1"));
    cluster.kubectl_with(&["apply", "-f", "-"], &low.to_string()).ok();
    cluster.kubectl(&["create", "quota", "few", "--hard=pods=3"]).ok();
    cluster.until("both run", 120, || (nodes(&cluster, "low") == ["w1", "w1"]).then_some(()));
    cluster.until("both are counted", 120, || {
        (cluster.fields("resourcequota/few", ".status.used.pods") == ["2"]).then_some(())
    });

    println!("step: pods that replace others have their room and quota");
    let moved = plan(
        &cluster,
        &[deployment("default", "low", 2, json!({"hostname": "new", "nodeSelector": on("w1")["nodeSelector"]}))],
        &[],
    )
    .ok();
    assert_eq!(moved, "deployment/low in default would be changed\n  2 pods would end\n  2 pods would run on w1 (2)\n");

    println!("step: a new namespace, account and class; a quota; too little room; a field that there is not");
    let named = |version: &str, kind: &str, name: &str| json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}});
    let (mut class, mut account, mut wrong) = (
        named("scheduling.k8s.io/v1", "PriorityClass", "high"),
        named("v1", "ServiceAccount", "own"),
        named("v1", "ConfigMap", "typo"),
    );
    (class["value"], account["metadata"]["namespace"], wrong["daten"]) = (json!(100), json!("new"), json!({}));
    let high = deployment(
        "new",
        "high",
        1,
        json!({"priorityClassName": "high", "serviceAccountName": "own", "nodeSelector": on("w1")["nodeSelector"]}),
    );
    let objects = [
        low,
        deployment("default", "many", 3, json!({})),
        named("v1", "Namespace", "new"),
        account,
        class,
        deployment("new", "rest", 3, json!({})),
        high,
        wrong,
        named("example.com/v1", "Odd", "odd"),
    ];
    let all = || {
        cluster
            .kubectl(&[
                "get",
                "deployments,pods,namespaces,priorityclasses,sa,cm,quota",
                "-A",
                "-o",
                "jsonpath={..metadata.uid} {..generation}",
            ])
            .ok()
    };
    let before = all();
    let output = plan(&cluster, &objects, &["-o", "json"]);
    assert_eq!((output.code, all()), (5, before), "{output:?}");
    println!("{}", plan(&cluster, &objects, &[]).stdout);
    let output: Vec<Value> = serde_json::from_str(&output.stdout).expect("JSON");
    let actions: Vec<&Value> = output.iter().map(|one| &one["action"]).collect();
    assert_eq!(
        actions,
        ["keep", "create", "create", "create", "create", "create", "create", "refuse", "refuse"],
        "{output:?}"
    );
    let [many, rest, high] = [1, 5, 6].map(|at| &output[at]["pods"]);
    assert!(
        many["nodes"] == json!({"w2": 1})
            && many["refused"] == 2
            && many["whyRefused"].to_string().contains("exceeded quota: few"),
        "{many}"
    );
    assert!(
        rest["nodes"] == json!({"w2": 1}) && rest["waiting"] == 2 && rest["whyWaiting"].to_string().contains(SEAT),
        "{rest}"
    );
    assert!(
        high["nodes"] == json!({"w1": 1})
            && high["evicted"][0].to_string().contains("default/low-")
            && high["evicted"][1].is_null(),
        "{high}"
    );
    assert!(output[7]["reason"].to_string().contains("unknown field"), "{}", output[7]);

    println!("step: it comes true");
    for (part, app, want) in [(0..2, "many", "w2"), (2..6, "rest", "w2"), (6..7, "high", "w1"), (0..1, "low", "w1")] {
        cluster.kubectl_with(&["apply", "-f", "-"], &manifests(&objects[part])).ok();
        cluster.until(app, 120, || (nodes(&cluster, app) == [want]).then_some(()));
    }
}
