//! The effect of each field of pod affinity terms and of topology spread constraints.

use serde_json::{Value, json};

use super::{Cluster, merge, zone};

fn term(app: &str) -> Value {
    json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": app}}})
}

/// Whether a pod with the metadata `other` keeps a pod of version 2 off its node, whose anti-affinity has `fields`.
fn repels(other: &Value, fields: Value) -> bool {
    let mut cluster = Cluster::new();
    cluster.cache.set_namespace("far", Some([("team".to_owned(), "x".to_owned())].into()));
    cluster.node("a", json!({})).on("a", json!({"metadata": other}));
    let mut term = term("web");
    merge(&mut term, &fields);
    let affinity = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    cluster.place(json!({"metadata": {"labels": {"version": "2"}}, "spec": {"affinity": affinity}})) != "a"
}

#[test]
fn a_term_covers_other_namespaces_by_name_or_by_label() {
    let far = json!({"namespace": "far"});
    assert!(!repels(&far, json!({})));
    assert!(repels(&far, json!({"namespaces": ["far"]})));
    assert!(repels(&far, json!({"namespaceSelector": {"matchLabels": {"team": "x"}}})));
    assert!(!repels(&far, json!({"namespaceSelector": {"matchLabels": {"team": "y"}}})));
}

#[test]
fn label_keys_narrow_a_term_by_the_pods_own_labels() {
    for (version, is_same) in [("1", false), ("2", true)] {
        let other = json!({"labels": {"version": version}});
        assert!(repels(&other, json!({})));
        assert_eq!(repels(&other, json!({"matchLabelKeys": ["version"]})), is_same);
        assert_eq!(repels(&other, json!({"mismatchLabelKeys": ["version"]})), !is_same);
    }
}

#[test]
fn the_preferred_term_with_the_greater_weight_decides() {
    let app = |name: &str| json!({"metadata": {"labels": {"app": name}}});
    for (field, db, cache, want) in [
        ("podAffinity", 10, 1, "a"),
        ("podAffinity", 1, 10, "b"),
        ("podAntiAffinity", 10, 1, "b"),
        ("podAntiAffinity", 1, 10, "a"),
    ] {
        let mut cluster = Cluster::new();
        cluster.node("a", json!({})).node("b", json!({})).on("a", app("db")).on("b", app("cache"));
        let terms =
            json!([{"weight": db, "podAffinityTerm": term("db")}, {"weight": cache, "podAffinityTerm": term("cache")}]);
        let affinity = json!({field: {"preferredDuringSchedulingIgnoredDuringExecution": terms}});
        assert_eq!(cluster.place(json!({"spec": {"affinity": affinity}})), want, "{field} {db} {cache}");
    }
}

/// Whether a second pod may join the first in zone `a`, while zone `b` is empty and its only node is tainted.
fn joins(node_selector: Value, fields: Value) -> bool {
    let mut tainted = zone("b");
    tainted["spec"] = json!({"taints": [{"key": "k", "effect": "NoSchedule"}]});
    let mut cluster = Cluster::new();
    cluster.node("a", zone("a")).node("b", tainted).on("a", json!({}));
    let mut constraint = json!({"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone",
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "web"}}});
    merge(&mut constraint, &fields);
    let spec = json!({"nodeSelector": node_selector, "topologySpreadConstraints": [constraint]});
    cluster.place(json!({"metadata": {"labels": {"version": "2"}}, "spec": spec})) == "a"
}

#[test]
fn each_field_of_a_spread_constraint_changes_where_a_pod_fits() {
    assert!(!joins(json!({}), json!({})));
    for fields in [
        json!({"maxSkew": 2}),
        json!({"whenUnsatisfiable": "ScheduleAnyway"}),
        json!({"labelSelector": {"matchLabels": {"app": "db"}}}),
        json!({"matchLabelKeys": ["version"]}),
        json!({"nodeTaintsPolicy": "Honor"}),
    ] {
        assert!(joins(json!({}), fields.clone()), "{fields}");
    }
    let only_a = || json!({"kubernetes.io/hostname": "a"});
    assert!(joins(only_a(), json!({})));
    assert!(!joins(only_a(), json!({"nodeAffinityPolicy": "Ignore"})));
}

#[test]
fn required_affinity_with_thousands_of_topology_keys_needs_a_match_in_each() {
    let keys: Vec<String> = (0..3000).map(|number| format!("key-{number}")).collect();
    let node = |last: &str| {
        let mut labels: Value = keys.iter().map(|key| (key.as_str(), "same")).collect();
        labels[&keys[keys.len() - 1]] = json!(last);
        json!({"metadata": {"labels": labels}})
    };
    let selector = json!({"matchLabels": {"app": "db"}});
    let terms: Value = keys.iter().map(|key| json!({"topologyKey": key, "labelSelector": selector})).collect();
    let affinity = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}});

    for with_db in ["a", "b"] {
        let mut cluster = Cluster::new();
        cluster.node("a", node("a")).node("b", node("b")).on(with_db, json!({"metadata": {"labels": {"app": "db"}}}));
        assert_eq!(cluster.place(json!({"spec": {"affinity": affinity}})), with_db);
    }
}
