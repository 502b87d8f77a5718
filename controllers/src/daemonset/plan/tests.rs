//! Daemon sets on small clusters written as words, and on a large one.

use serde_json::{Value, json};

use super::*;

/// Nodes as words: the name, `!` if a taint keeps new pods off, `!!` if it drives all away; then the pods that are
/// there: `o`ld or `n`ew, a capital if ready, `f`ailed, `s`ucceeded, `d`eleted.
fn cluster(text: &str) -> (Vec<Arc<Node>>, Vec<Arc<PodView>>) {
    let (mut nodes, mut pods) = (Vec::new(), Vec::new());
    for word in text.split_whitespace() {
        let (location, here) = word.split_once(':').unwrap_or((word, ""));
        let name = location.trim_end_matches('!');
        let effect = ["", "NoSchedule", "NoExecute"][location.len() - name.len()];
        let taints: Vec<Value> = if effect.is_empty() { vec![] } else { vec![json!({"key": "k", "effect": effect})] };
        let node = json!({"metadata": {"name": name}, "spec": {"taints": taints}});
        nodes.push(Arc::new(serde_json::from_value(node).expect("node")));
        pods.extend(here.char_indices().map(|(at, sign)| Arc::new(pod(name, at, sign))));
    }
    (nodes, pods)
}

fn pod(node: &str, at: usize, sign: char) -> PodView {
    let hash = if matches!(sign, 'n' | 'N') { "new" } else { "old" };
    let phase = match sign {
        'f' => "Failed",
        's' => "Succeeded",
        _ => "Running",
    };
    let mut metadata = json!({"name": format!("{node}/{at}{sign}"), "uid": format!("{node}/{at}"),
        "labels": {HASH: hash}, "creationTimestamp": format!("2026-01-01T00:00:{at:02}Z")});
    if sign == 'd' {
        metadata["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    }
    let ready = if sign.is_uppercase() { "True" } else { "False" };
    let conditions = json!([{"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:00:00Z"}]);
    let pod = json!({"metadata": metadata, "spec": {"nodeName": node, "containers": []},
        "status": {"phase": phase, "conditions": conditions}});
    serde_json::from_value(pod).expect("pod")
}

fn set(rolling: Value) -> DaemonSet {
    let spec = json!({"selector": {"matchLabels": {"app": "d"}}, "template": {"spec": {"containers": []}},
        "updateStrategy": {"type": if rolling.is_null() {"OnDelete"} else {"RollingUpdate"}, "rollingUpdate": rolling}});
    serde_json::from_value(json!({"metadata": {"name": "d", "generation": 4}, "spec": spec})).expect("set")
}

fn view<T>(rolling: Value, text: &str, look: impl FnOnce(&View<'_>) -> T) -> T {
    let ((nodes, pods), set) = (cluster(text), set(rolling));
    let spec = set.spec.as_ref().expect("spec");
    let now = "2026-01-01T01:00:00Z".parse().expect("time");
    look(&View::new(&Input { set: &set, spec, nodes: &nodes, pods: &pods, hash: "new", now }))
}

/// The actions of one step: `+node` and `-node/pod`.
#[track_caller]
fn check(rolling: Value, text: &str, want: &str) {
    let step = view(rolling, text, |view| view.step(|node| (node == "patience").then_some(Duration::from_secs(9))));
    let made = step.create.iter().map(|node| format!("+{node}"));
    let gone = step.delete.iter().map(|pod| format!("-{}", pod.metadata.name.as_deref().unwrap_or_default()));
    assert_eq!(made.chain(gone).collect::<Vec<_>>().join(" "), want, "{text}");
}

fn one_down() -> Value {
    json!({"maxUnavailable": 1, "maxSurge": 0})
}

#[test]
fn every_eligible_node_gets_one_pod() {
    check(one_down(), "a b:N c! d!! e", "+a +e");
    check(one_down(), "a! b!:N c!!:N d!!:Nd", "-c/0N -d/0N");
    check(one_down(), "a:NN b:nN", "-a/1N -b/1N");
    check(one_down(), "a:d", "");
    check(Value::Null, "a:O b", "+b");
}

#[test]
fn finished_pods_are_replaced_after_backoff() {
    check(one_down(), "a:f b:s", "-a/0f -b/0s");
    let step = view(one_down(), "patience:f b:N", |view| view.step(|_| Some(Duration::from_secs(9))));
    assert_eq!(step.later, Some(Duration::from_secs(9)));
    // An old one that failed is no loss to the rollout.
    check(one_down(), "patience:f b:O", "-patience/0f");
}

#[test]
fn rolling_update_respects_max_unavailable() {
    check(one_down(), "a:O b:O c:O", "-a/0O");
    check(one_down(), "a:n b:O c:O", "");
    check(one_down(), "a:d b:O c:O", "");
    check(one_down(), "a:N b:O c:O", "-b/0O");
    check(json!({"maxUnavailable": "50%"}), "a:O b:O c:O", "-a/0O -b/0O");
    check(one_down(), "a:o b:O c:o", "-a/0o -c/0o");
    check(json!({"maxUnavailable": 0, "maxSurge": 0}), "a:O b:O", "-a/0O");
    check(Value::Null, "a:O b:O", "");
}

#[test]
fn max_surge_creates_new_pod_beside_old_one() {
    let surge = || json!({"maxUnavailable": 0, "maxSurge": 1});
    check(surge(), "a:O b:O", "+a");
    check(surge(), "a:On b:O", "");
    check(surge(), "a:ON b:O", "-a/0O");
    check(surge(), "a:on b:O", "-a/0o");
    check(surge(), "a:o b:O", "+a +b");
    check(surge(), "a:d b:N", "+a");
    check(surge(), "patience:f b:N", "+patience");
    check(surge(), "a:N b!:O", "-b/0O");
    check(surge(), "a:n b!:O", "");
}

#[test]
fn pod_for_deleted_node_is_deleted() {
    let mut lost = k8s_openapi::api::core::v1::Pod::default();
    super::super::fit::tie(&mut lost, "gone");
    let set = set(one_down());
    let (spec, pods) = (set.spec.as_ref().expect("spec"), [Arc::new(PodView::from(&lost))]);
    let input = Input { set: &set, spec, nodes: &[], pods: &pods, hash: "new", now: Timestamp::UNIX_EPOCH };
    assert_eq!(View::new(&input).step(|_| None).delete.len(), 1);
}

#[test]
fn status_counts_nodes() {
    let status = view(one_down(), "a:N b:n c:O d e! f!:N", |view| view.status(true));
    let want = json!({"desiredNumberScheduled": 4, "currentNumberScheduled": 3, "numberMisscheduled": 1, "numberReady": 2,
        "updatedNumberScheduled": 2, "numberAvailable": 2, "numberUnavailable": 2, "observedGeneration": 4});
    assert_eq!(serde_json::to_value(&status).expect("json"), want);
    assert_eq!(view(one_down(), "a", |view| view.status(false)).observed_generation, None);
    assert!(is_same(Some(&DaemonSetStatus::default()), &view(one_down(), "", |view| view.status(false))));
}

#[test]
fn pods_of_current_generation_count_as_updated_regardless_of_hash() {
    let mut set = set(one_down());
    set.metadata.annotations = Some([(GENERATION_OF_SET.to_owned(), "2".to_owned())].into());
    let (nodes, _) = cluster("a b");
    let pods = ["1", "2"].map(|generation| {
        let mut pod = pod(if generation == "1" { "a" } else { "b" }, 0, 'O');
        pod.metadata.labels.get_or_insert_default().insert(GENERATION.to_owned(), generation.to_owned());
        Arc::new(pod)
    });
    let spec = set.spec.as_ref().expect("spec");
    let input = Input { set: &set, spec, nodes: &nodes, pods: &pods, hash: "new", now: Timestamp::UNIX_EPOCH };
    assert_eq!(View::new(&input).status(true).updated_number_scheduled, Some(1));
}

#[test]
fn pods_of_large_cluster_are_created_in_bursts() {
    let text: String = (0..5000).map(|node| format!("n{node} ")).collect();
    let step = view(one_down(), &text, |view| view.step(|_| None));
    assert_eq!(step.create.len(), limits::DAEMON_BURST);
}

#[test]
fn pod_is_available_after_min_ready_seconds() {
    let (nodes, pods) = cluster("a:N");
    // The pod has been ready for an hour.
    let now: Timestamp = "2026-01-01T01:00:00Z".parse().expect("time");
    for (seconds, available) in [(60, 1), (7200, 0)] {
        let mut set = set(one_down());
        set.spec.as_mut().expect("spec").min_ready_seconds = Some(seconds);
        let spec = set.spec.as_ref().expect("spec");
        let input = Input { set: &set, spec, nodes: &nodes, pods: &pods, hash: "new", now };
        assert_eq!(View::new(&input).status(true).number_available.unwrap_or(0), available, "{seconds}");
    }
}
