//! Tests of the simple plugins, one at a time: arguments, nodes and pods are YAML fragments, and the result for each
//! node is text.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::registry::PLUGINS;
use crate::framework::{Change, ClusterEvent, CycleState, Points, Rejection, Sources};
use crate::state::{Cache, PodInfo, Snapshot};

const FIT: &str = "NodeResourcesFit";
const BALANCE: &str = "NodeResourcesBalancedAllocation";
const PLAIN: &str = "status: {allocatable: {cpu: '4', memory: '10000', pods: '9'}}";

fn yaml(fields: &str) -> Value {
    serde_saphyr::from_str(&format!("{{{fields}}}")).expect("YAML")
}

fn object<T: DeserializeOwned>(name: &str, fields: &str) -> T {
    let mut value = yaml(fields);
    value["metadata"]["name"] = json!(name);
    serde_json::from_value(value).expect("object")
}

fn pod(spec: &str) -> PodInfo {
    let mut value = json!({"metadata": {"name": "p", "namespace": "ns", "uid": spec}, "spec": yaml(spec)});
    if value["spec"]["containers"].is_null() {
        value["spec"]["containers"] = json!([{"name": "c"}]);
    }
    PodInfo::new(Arc::new(serde_json::from_value(value).expect("pod")))
}

fn asks(requests: &str) -> String {
    format!("containers: [{{name: c, resources: {{requests: {{{requests}}}}}}}]")
}

fn build(plugin: &str, args: &str, sources: &Sources) -> Result<Points, String> {
    (PLUGINS.iter().find(|row| row.name == plugin).expect("a row").build)(&yaml(args), sources)
}

/// One plugin, and nodes that are called `0`, `1` and so on.
struct Bench {
    points: Points,
    sources: Sources,
    cache: Cache,
    snapshot: Snapshot,
}

impl Bench {
    fn new(plugin: &str, args: &str, nodes: &[&str]) -> Self {
        let (sources, mut cache, mut snapshot) = (Sources::default(), Cache::default(), Snapshot::default());
        for (at, node) in nodes.iter().enumerate() {
            cache.set_node(&object(&at.to_string(), node));
        }
        cache.refresh(&mut snapshot);
        Self { points: build(plugin, args, &sources).expect("valid"), sources, cache, snapshot }
    }

    fn on(mut self, node: &str, spec: &str) -> Self {
        self.cache.assume(&Arc::new(pod(spec)), node);
        self.cache.refresh(&mut self.snapshot);
        self
    }

    fn nodes(&self) -> Vec<Arc<crate::state::NodeInfo>> {
        (0..self.snapshot.nodes.len()).map(|at| Arc::clone(self.snapshot.get(&at.to_string()).expect("node"))).collect()
    }

    /// Per node `ok` or the reasons, which end in `!` if preemption cannot help; or what PreFilter says.
    fn filter(&self, spec: &str) -> String {
        let (pod, mut state) = (pod(spec), CycleState::default());
        let text = |why: Rejection| why.reasons.join(", ") + if why.unresolvable { "!" } else { "" };
        match self.points.pre_filter.as_ref().map(|plugin| plugin.pre_filter(&mut state, &pod, &self.snapshot)) {
            Some(Err(why)) => return text(why),
            Some(Ok(Some(names))) => return format!("only {names:?}"),
            _ => (),
        }
        let Some(plugin) = self.points.filter.as_ref().filter(|plugin| plugin.filters(&state, &pod)) else {
            return "skip".to_owned();
        };
        let said = self.nodes().into_iter().map(|node| plugin.filter(&state, &pod, &node));
        said.map(|said| said.map_or_else(text, |()| "ok".to_owned())).collect::<Vec<_>>().join("; ")
    }

    /// The score of each node; empty if the plugin skips the pod.
    fn score(&self, spec: &str) -> Vec<i64> {
        let (pod, mut state, nodes) = (pod(spec), CycleState::default(), self.nodes());
        self.points.pre_score.iter().for_each(|plugin| plugin.pre_score(&mut state, &pod, &self.snapshot, &nodes));
        let Some(plugin) = self.points.score.as_ref().filter(|plugin| plugin.scores(&state, &pod)) else {
            return Vec::new();
        };
        let mut scores: Vec<i64> = nodes.iter().map(|node| plugin.score(&state, &pod, node, &self.snapshot)).collect();
        plugin.normalize(&state, &nodes, &mut scores);
        scores
    }

    /// Whether each node, if it came now, would wake the pod.
    fn helps(&self, spec: &str) -> Vec<bool> {
        let plugin = self.points.filter.as_ref().expect("a filter");
        let nodes = self.nodes();
        let changes = nodes.iter().map(|node| Change { node: Some(node), ..ClusterEvent::NODE_ADDED.into() });
        changes.map(|change| plugin.is_helped(&pod(spec), &change)).collect()
    }

    fn is_helped_by_end_of(&self, spec: &str, gone: &str) -> bool {
        let gone = pod(gone);
        let change = Change { pod: Some(&gone), ..ClusterEvent::POD_GONE.into() };
        self.points.filter.as_ref().expect("a filter").is_helped(&pod(spec), &change)
    }

    fn claim(&self, name: &str, spec: &str) {
        let claim = object(name, &format!("metadata: {{namespace: ns}}, spec: {{{spec}}}"));
        self.sources.of::<PersistentVolumeClaim>().apply(claim);
    }
}

fn uses(claims: &[&str]) -> String {
    let volume = |name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
    format!("volumes: {}", claims.iter().map(volume).collect::<Value>())
}

#[test]
fn a_full_node_may_be_emptied_and_a_small_one_never_fits() {
    let small = "status: {allocatable: {cpu: '1', pods: '9'}}";
    let bench = Bench::new(FIT, "", &[PLAIN, PLAIN, small]).on("1", &asks("cpu: '3'"));
    let wish = asks("cpu: '2', memory: '1'");
    assert_eq!(bench.filter(&wish), "ok; Insufficient cpu; Insufficient cpu, Insufficient memory!");
    assert_eq!(bench.helps(&wish), [true, true, false]);
}

#[test]
fn only_extended_resources_can_be_ignored() {
    let args = "ignoredResources: [a.io/x, cpu, hugepages-2Mi], ignoredResourceGroups: [b.io, kubernetes.io]";
    let wish = asks("cpu: '5', a.io/x: '1', a.io/y: '1', b.io/z: '1', hugepages-2Mi: '1', kubernetes.io/k: '1'");
    assert_eq!(
        Bench::new(FIT, args, &[PLAIN]).filter(&wish),
        "Insufficient cpu, Insufficient a.io/y, Insufficient hugepages-2Mi, Insufficient kubernetes.io/k!"
    );
}

#[test]
fn strategies_score_to_the_integer() {
    let nodes = [PLAIN, "status: {allocatable: {cpu: '6', memory: '10000', a.io/x: '4'}}", ""];
    let score = |strategy: &str, wish: &str| {
        Bench::new(FIT, &format!("scoringStrategy: {{{strategy}}}"), &nodes).score(&asks(wish))
    };
    let wish = "cpu: '3', memory: '5000'";
    assert_eq!(score("type: LeastAllocated", wish), [37, 50, 0]);
    assert_eq!(score("type: MostAllocated", wish), [62, 50, 0]);
    let weighted = "type: MostAllocated, resources: [{name: cpu}, {name: a.io/x, weight: 3}]";
    assert_eq!(score(weighted, wish), [75, 50, 0]);
    assert_eq!(score(weighted, "cpu: '3', a.io/x: '1'"), [75, 31, 0]);
    let ratio = |shape| format!("type: RequestedToCapacityRatio, requestedToCapacityRatio: {{shape: [{shape}]}}");
    assert_eq!(score(&ratio("{utilization: 0, score: 0}, {utilization: 100, score: 10}"), wish), [63, 50, 0]);
    // Three quarters of the CPU score nothing, and so do not count.
    assert_eq!(score(&ratio("{utilization: 40, score: 10}, {utilization: 70, score: 0}"), wish), [67, 67, 0]);
}

#[test]
fn the_largest_amounts_are_scored_without_overflow() {
    let bench = Bench::new(FIT, "", &["status: {allocatable: {memory: 4Ei}}"]);
    assert_eq!(bench.score(&asks("memory: 1Ei")), [75]);
    assert_eq!(bench.on("0", &asks("memory: 7Ei")).score(&asks("memory: 6Ei")), [0]);
}

#[test]
fn requests_of_a_whole_pod_must_fit_but_its_containers_are_scored() {
    let bench = Bench::new(FIT, "", &[PLAIN]);
    let wish = |cpu| format!("{}, resources: {{requests: {{cpu: '{cpu}'}}}}", asks("cpu: '1', memory: '2500'"));
    assert_eq!(bench.filter(&wish(5)), "Insufficient cpu!");
    assert_eq!(bench.score(&wish(4)), [75]);
}

#[test]
fn balance_scores_what_the_pod_changes() {
    let bench = Bench::new(BALANCE, "", &[PLAIN, PLAIN, "status: {allocatable: {cpu: '4'}}"]);
    let bench = bench.on("1", &asks("memory: '5000'"));
    assert_eq!(bench.score(&asks("cpu: '2'")), [62, 87, 75]);
    assert!(bench.score("").is_empty());
    let three = "resources: [{name: cpu}, {name: memory}, {name: a.io/x}]";
    let bench = Bench::new(BALANCE, three, &["status: {allocatable: {cpu: '4', memory: '8', a.io/x: '2'}}"]);
    assert_eq!(bench.score(&asks("cpu: '2', a.io/x: '2'")), [54]);
    assert_eq!(bench.score(&asks("cpu: '2'")), [62]);
}

#[test]
fn images_of_init_containers_and_volumes_count() {
    let has = "status: {images: [{names: ['r:5/a:latest', 'b@sha256:1'], sizeBytes: 1048576000}]}";
    let bench = Bench::new("ImageLocality", "", &[has, ""]);
    assert_eq!(bench.score("containers: [{name: c, image: 'r:5/a'}]"), [48, 0]);
    assert_eq!(bench.score("initContainers: [{name: i, image: 'b@sha256:1'}]"), [24, 0]);
    assert_eq!(bench.score("volumes: [{name: v, image: {reference: 'r:5/a'}}]"), [48, 0]);
    assert!(bench.score("containers: [{name: c, image: 'r:5/a:1'}]").is_empty());
}

#[test]
fn added_affinity_counts_beside_that_of_the_pod() {
    let term = |key| format!("{{matchExpressions: [{{key: {key}, operator: Exists}}]}}");
    let prefer = |weight, key| {
        format!("preferredDuringSchedulingIgnoredDuringExecution: [{{weight: {weight}, preference: {}}}]", term(key))
    };
    let require = format!("requiredDuringSchedulingIgnoredDuringExecution: {{nodeSelectorTerms: [{}]}}", term("a"));
    let nodes = ["metadata: {labels: {a: x, b: x}}", "metadata: {labels: {a: x}}", ""];
    let bench = Bench::new("NodeAffinity", &format!("addedAffinity: {{{require}, {}}}", prefer(10, "a")), &nodes);
    assert_eq!(
        bench.filter("nodeSelector: {b: x}"),
        "ok; node(s) didn't match Pod's node affinity/selector!; node(s) didn't match scheduler-enforced node affinity!"
    );
    assert_eq!(bench.helps(""), [true, true, false]);
    assert_eq!(bench.score(&format!("affinity: {{nodeAffinity: {{{}}}}}", prefer(30, "b"))), [100, 25, 0]);
    let plain = Bench::new("NodeAffinity", "", &nodes);
    assert_eq!((plain.filter(""), plain.score("")), ("skip".to_owned(), Vec::new()));
}

#[test]
fn names_in_one_term_must_agree_and_those_of_several_add_up() {
    let filter = |terms: &[&[&str]]| {
        let field = |name| json!({"key": "metadata.name", "operator": "In", "values": [name]});
        let terms: Value =
            terms.iter().map(|term| json!({"matchFields": term.iter().map(field).collect::<Value>()})).collect();
        let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
        Bench::new("NodeAffinity", "", &[""]).filter(&format!("affinity: {{nodeAffinity: {required}}}"))
    };
    assert_eq!(filter(&[&["a"], &["b", "b"], &["c", "d"]]), r#"only {"a", "b"}"#);
    assert_eq!(filter(&[&["c", "d"]]), "pod affinity terms conflict!");
    assert_eq!(filter(&[&["0"], &[]]), "ok");
}

#[test]
fn taints_and_cordons_wake_only_pods_that_put_up_with_them() {
    let soft = "spec: {taints: [{key: a, effect: PreferNoSchedule}, {key: b, effect: PreferNoSchedule}]}";
    let nodes = ["", soft, "spec: {unschedulable: true, taints: [{key: a, effect: NoSchedule}]}"];
    let all = "tolerations: [{operator: Exists}]";
    for plugin in ["TaintToleration", "NodeUnschedulable"] {
        let bench = Bench::new(plugin, "", &nodes);
        assert_eq!([bench.helps(""), bench.helps(all)], [[true, true, false], [true; 3]]);
    }
    let bench = Bench::new("TaintToleration", "", &nodes);
    assert_eq!(bench.score("tolerations: [{operator: Exists, effect: NoSchedule}]"), [100, 0, 100]);
    assert_eq!(bench.score(all), [100; 3]);
}

#[test]
fn only_the_end_of_a_pod_with_the_same_port_frees_it() {
    let port = |port| format!("containers: [{{name: c, ports: [{{containerPort: 1, hostPort: {port}}}]}}]");
    let bench = Bench::new("NodePorts", "", &[""]);
    assert_eq!([80, 81].map(|gone| bench.is_helped_by_end_of(&port(80), &port(gone))), [true, false]);
    assert_eq!(bench.filter(""), "skip");
}

#[test]
fn disks_are_shared_only_by_readers() {
    let disk = |source: &str| format!("volumes: [{{name: v, {source}}}]");
    for (there, wanted, is_free) in [
        ("gcePersistentDisk: {pdName: a}", "gcePersistentDisk: {pdName: a, readOnly: true}", false),
        ("gcePersistentDisk: {pdName: a, readOnly: true}", "gcePersistentDisk: {pdName: a, readOnly: true}", true),
        ("gcePersistentDisk: {pdName: a}", "gcePersistentDisk: {pdName: b}", true),
        (
            "awsElasticBlockStore: {volumeID: a, readOnly: true}",
            "awsElasticBlockStore: {volumeID: a, readOnly: true}",
            false,
        ),
        ("iscsi: {iqn: a, lun: 1, targetPortal: p}", "iscsi: {iqn: a, lun: 2, targetPortal: q}", false),
        ("rbd: {image: i, monitors: [a, b]}", "rbd: {image: i, monitors: [b, c]}", false),
        ("rbd: {image: i, monitors: [a, b]}", "rbd: {image: i, monitors: [c]}", true),
    ] {
        let bench = Bench::new("VolumeRestrictions", "", &["", ""]).on("0", &disk(there));
        let want = if is_free { "ok; ok" } else { "node(s) had no available disk; ok" };
        assert_eq!(bench.filter(&disk(wanted)), want, "{wanted}");
        assert_eq!(bench.is_helped_by_end_of(&disk(wanted), &disk(there)), !is_free);
    }
}

#[test]
fn a_claim_for_one_pod_is_free_when_that_pod_is_taken_away() {
    let bench = Bench::new("VolumeRestrictions", "", &["", ""]).on("0", &uses(&["one", "many"]));
    assert_eq!(bench.filter(&uses(&["one"])), "persistentvolumeclaim \"one\" not found!");
    bench.claim("one", "accessModes: [ReadWriteOncePod]");
    bench.claim("many", "accessModes: [ReadWriteOnce]");
    assert_eq!(bench.filter(&uses(&["many"])), "skip");
    assert_eq!(bench.filter(&uses(&["one"])).matches("already in-use by another pod").count(), 2);
    let (before, filter) = (bench.points.pre_filter.clone().expect("step"), bench.points.filter.clone().expect("step"));
    let (pod, node, mut state) = (pod(&uses(&["one"])), &bench.nodes()[0], CycleState::default());
    before.pre_filter(&mut state, &pod, &bench.snapshot).expect("claims exist");
    for (by, want) in [(-1, Ok(())), (1, Err(false))] {
        before.moved(&mut state, &pod, &node.pods[0], node, by);
        assert_eq!(filter.filter(&state, &pod, node).map_err(|why| why.unresolvable), want);
    }
}

#[test]
fn volumes_are_used_in_the_zones_of_their_labels() {
    let labelled = |label: &str, value: &str| format!("metadata: {{labels: {{{label}: {value}}}}}");
    let (zone, old) = ("topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone");
    let nodes = [&labelled(zone, "a"), &labelled(zone, "b"), &labelled("topology.kubernetes.io/region", "r"), ""];
    let bench = Bench::new("VolumeZone", "", &nodes);
    for (name, label, value) in [("ab", old, "a__b"), ("bc", zone, "b__c"), ("a", zone, "a"), ("gap", zone, "c____d")] {
        bench.sources.of::<PersistentVolume>().apply(object(name, &labelled(label, value)));
        bench.claim(name, &format!("volumeName: {name}"));
    }
    bench.sources.of::<StorageClass>().apply(object("late", "provisioner: p, volumeBindingMode: WaitForFirstConsumer"));
    bench.claim("late", "storageClassName: late");
    bench.claim("lost", "volumeName: lost");
    let filter = |claims: &[&str]| bench.filter(&uses(claims)).replace("node(s) had no available volume zone!", "no");
    assert_eq!(filter(&["ab"]), "ok; ok; no; ok");
    assert_eq!(filter(&["ab", "bc"]), "no; ok; no; ok");
    assert_eq!(filter(&["a", "bc"]), "no; no; no; ok");
    assert_eq!(filter(&["gap", "late"]), "skip");
    assert_eq!(filter(&["lost"]), "persistentvolume \"lost\" not found!");
}

#[test]
fn a_volume_that_gets_other_labels_wakes_pods() {
    let (bench, (wake, woken)) = (Bench::new("VolumeZone", "", &[]), std::sync::mpsc::channel());
    let volumes = bench.sources.of::<PersistentVolume>();
    volumes.apply(object("v", "metadata: {resourceVersion: '1'}"));
    bench.sources.waker().connect(move |event| wake.send(event).expect("open"));
    volumes.apply(object("v", "metadata: {resourceVersion: '2', annotations: {a: b}}"));
    volumes.apply(object("v", "metadata: {resourceVersion: '3', labels: {a: b}}"));
    assert_eq!(woken.try_iter().collect::<Vec<_>>(), [ClusterEvent::STORAGE]);
}

#[test]
fn a_needed_feature_must_be_declared_by_a_node_that_declares_any() {
    let nodes =
        ["", "status: {declaredFeatures: [RestartAllContainersOnContainerExits]}", "status: {declaredFeatures: [X]}"];
    let bench = Bench::new("NodeDeclaredFeatures", "", &nodes);
    let restarts = "initContainers: [{name: i, restartPolicyRules: [{action: RestartAllContainers}]}]";
    assert_eq!(bench.filter(restarts), "ok; ok; node(s) didn't match Pod's required features!");
    assert_eq!(bench.helps("hostNetwork: true, hostUsers: false"), [true, false, false]);
    assert_eq!(bench.filter("hostNetwork: true"), "skip");
}

#[test]
fn wrong_arguments_are_refused_with_their_field() {
    let refused = |plugin, args: &str, want: &str| {
        let error = build(plugin, args, &Sources::default()).err().expect("wrong");
        assert!(error.contains(want), "{error}");
    };
    refused(FIT, "ignoredResources: ['a b']", "ignoredResources[0]: Invalid value: \"a b\": name part must");
    refused(FIT, "ignoredResourceGroups: [a/b]", "resource group name can't contain '/'");
    refused(FIT, "scoringStrategy: {}", "scoringStrategy.type: Unsupported value: \"\"");
    refused(
        FIT,
        "scoringStrategy: {type: MostAllocated, resources: [{name: cpu, weight: 101}]}",
        "of cpu not in valid",
    );
    refused(FIT, "scoringStrategy: {type: MostAllocated, requestedToCapacityRatio: {}}", "Ratio: Forbidden");
    refused(FIT, "scoringStrategy: {type: RequestedToCapacityRatio}", "Ratio: Required value");
    for (shape, want) in [
        ("", "shape: Required value"),
        ("{utilization: 5}, {utilization: 5}", "shape[1].utilization: Invalid value: 5: values must be sorted"),
        ("{score: 11}", "shape[0].score: Invalid value: 11: not in valid range [0, 10]"),
    ] {
        let ratio = format!("type: RequestedToCapacityRatio, requestedToCapacityRatio: {{shape: [{shape}]}}");
        refused(FIT, &format!("scoringStrategy: {{{ratio}}}"), want);
    }
    refused(BALANCE, "resources: [{name: cpu, weight: 2}]", "resources[0].weight: Invalid value: 2: must be 1");
    refused(BALANCE, "resources: [{name: cpu}, {name: cpu}]", "resources[1].name: Duplicate value: \"cpu\"");
    for (term, want) in [
        ("matchExpression: []", "nodeSelectorTerms[0].matchExpression: unknown field"),
        ("matchExpressions: [{key: a, operator: Near}]", "operator: Unsupported value: \"Near\""),
        ("matchExpressions: [{key: a, operator: In}]", "values set can't be empty"),
        ("matchExpressions: [{key: a, operator: Gt, values: [x]}]", "must be an integer"),
        ("matchFields: [{key: metadata.name, operator: In, values: [a, b]}]", "must have one element"),
    ] {
        let required = format!("requiredDuringSchedulingIgnoredDuringExecution: {{nodeSelectorTerms: [{{{term}}}]}}");
        refused("NodeAffinity", &format!("addedAffinity: {{{required}}}"), want);
    }
}
