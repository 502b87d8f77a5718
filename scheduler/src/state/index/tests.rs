//! Compares the index of a snapshot, refreshed after random changes, with a scan of all pods.

use std::collections::BTreeMap;

use pintle_base::rng;
use serde_json::{Value, json};

use super::*;
use crate::state::{Cache, Snapshot};

fn pick(words: &[&'static str]) -> &'static str {
    words[rng::below(words.len() as u64) as usize]
}

fn selector() -> Value {
    let operator = pick(&["In", "In", "NotIn", "Exists"]);
    let values = [pick(&["a", "b", "c"]), pick(&["a", "b"])];
    json!({"matchExpressions": [{"key": pick(&["app", "tier"]), "operator": operator, "values": values}]})
}

fn pod(uid: u64) -> Arc<PodInfo> {
    let mut pod = json!({"metadata": {"uid": uid.to_string(), "namespace": pick(&["x", "y"]),
        "labels": {"app": pick(&["a", "b", "c"]), pick(&["tier", "other"]): pick(&["a", "b"])}},
        "spec": {"nodeName": pick(&NODES), "containers": [],
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": pick(&["one", "two"])}}]}});
    if rng::below(2) == 0 {
        let terms = json!([{"topologyKey": "zone", "labelSelector": selector()}]);
        pod["spec"]["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}});
    }
    Arc::new(PodInfo::new(Arc::new(serde_json::from_value(pod).expect("a pod"))))
}

const NODES: [&str; 5] = ["n0", "n1", "n2", "n3", "n4"];

type Sums = BTreeMap<NodeId, i32>;

fn add(sums: &mut Sums, counts: &Counts) {
    counts.iter().for_each(|(node, count)| *sums.entry(*node).or_default() += count);
}

fn by_hand(snapshot: &Snapshot, of: impl Fn(&PodInfo) -> usize) -> Sums {
    let sums = snapshot.nodes.iter().map(|node| (node.id, node.pods.iter().map(|pod| of(pod) as i32).sum()));
    sums.filter(|(_, sum)| *sum > 0).collect()
}

fn check(snapshot: &Snapshot) {
    let query = LabelQuery::compile(Some(&serde_json::from_value(selector()).expect("a selector"))).expect("valid");
    let (mut pods, mut wishes, mut users) = (Sums::new(), Sums::new(), Sums::new());
    snapshot.pods.matching("x", &query, |_, counts| add(&mut pods, counts));
    assert_eq!(pods, by_hand(snapshot, |pod| usize::from(pod.key.namespace == "x" && query.matches(pod.labels()))));
    let new = pod(99);
    snapshot.pods.terms_matching(&new).for_each(|(_, _, counts)| add(&mut wishes, counts));
    assert_eq!(
        wishes,
        by_hand(snapshot, |pod| TermKind::of(pod).filter(|(_, term)| term.selector.matches(new.labels())).count())
    );
    snapshot.pods.users_of(&new.claims[0]).into_iter().for_each(|counts| add(&mut users, counts));
    assert_eq!(users, by_hand(snapshot, |pod| usize::from(pod.claims == new.claims)));
    let zones = snapshot.topology("zone");
    for (index, a) in snapshot.nodes.iter().enumerate() {
        assert_eq!(snapshot.index_of(&a.name), Some(index));
        for b in &snapshot.nodes {
            assert_eq!(zones.domain(a.id) == zones.domain(b.id), a.labels.get("zone") == b.labels.get("zone"));
        }
    }
    assert_eq!(NODES.iter().filter_map(|name| snapshot.get(name)).count(), snapshot.nodes.len());
}

#[test]
fn the_index_says_what_a_look_at_every_pod_finds() {
    rng::seed(3);
    let (mut cache, mut snapshot) = (Cache::default(), Snapshot::default());
    for _ in 0..4000 {
        match rng::below(10) {
            0 | 1 => {
                let labels = json!({pick(&["zone", "zone", "other"]): pick(&["a", "b"])});
                let node = json!({"metadata": {"name": pick(&NODES), "labels": labels}});
                cache.set_node(&serde_json::from_value(node).expect("a node"));
            }
            2 => cache.remove_node(pick(&NODES)),
            3..=5 => _ = cache.set_pod(&pod(rng::below(12))),
            6 | 7 => _ = cache.remove_pod(&rng::below(12).to_string()),
            8 => check(&cache.copy()()),
            _ => {
                cache.refresh(&mut snapshot);
                check(&snapshot);
            }
        }
    }
    (0..12).for_each(|uid: u64| _ = cache.remove_pod(&uid.to_string()));
    cache.refresh(&mut snapshot);
    let index = &snapshot.pods;
    assert!(index.namespaces.is_empty() && index.terms.is_empty() && index.claims.is_empty());
}

#[test]
fn a_term_with_many_values_is_stored_once() {
    let values: Vec<String> = (0..1000).map(|number| number.to_string()).collect();
    let selector = json!({"matchExpressions": [{"key": "app", "operator": "In", "values": values}]});
    let terms = json!([{"topologyKey": "zone", "labelSelector": selector}]);
    let affinity = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}});
    let pod = json!({"metadata": {"labels": {"app": "999"}}, "spec": {"containers": [], "affinity": affinity}});
    let pod = PodInfo::new(Arc::new(serde_json::from_value(pod).expect("a pod")));

    let mut index = PodIndex::default();
    index.count_terms(&pod, NodeId::default(), 1);
    assert_eq!(index.terms.len(), 1);
    assert_eq!(index.terms_matching(&pod).count(), 1);
}
