//! The leader is killed during a rollout while clients write: no acknowledged write is lost, no pod is lost or
//! duplicated, and the watches of kubectl and of the agents resume.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_base::testing::skip;
use pintle_client::reflector::{Reflected, Selection};
use pintle_client::{ObjectEvent, SharedReflector};
use pintle_tests::{Background, Cluster, can_run_containers, root};
use serde_json::Value;

/// Pods of the example, and how many more a rolling update may have at a time (25 %).
const PODS: usize = 4;
const SURGE: usize = 1;
const CLIENTS: u32 = 5;
const WRITES_PER_SECOND: u32 = 50;
const NAMESPACE: &str = "default";

#[test]
fn a_rollout_under_load_survives_its_leader() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up_steady("failover", &["--port", "0"]);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("runtime");
    let group = runtime.block_on(async { Group::new("load") });

    let manifest = root().join("examples/web.yaml");
    cluster.kubectl(&["apply", "-f", manifest.to_str().expect("path")]).ok();
    cluster.kubectl(&["rollout", "status", "deployment/web", "--timeout=240s"]).ok();
    let _entered = runtime.enter();
    let peak_replicas = track_peak_replicas(&cluster, &group);
    let created_pods = count_created_pods(&cluster, &group);
    let log = cluster.write(CLIENTS, WRITES_PER_SECOND, &group);
    cluster.until("clients write", 60, || (log.writes().len() > 50).then_some(()));

    // No new pod becomes available, so the rollout cannot end before the leader is killed.
    let held = r#"{"spec":{"minReadySeconds":590,"template":{"metadata":{"annotations":{"version":"2"}}}}}"#;
    cluster.kubectl(&["patch", "deployment", "web", "-p", held]).ok();
    let watchers: Vec<Background<'_>> = (0..3).map(|_| rollout_status(&cluster)).collect();
    cluster.until("a new pod is ready", 120, || (new_pods(&cluster, "readyReplicas") > 0).then_some(()));
    for watcher in &watchers {
        watcher.until_prints("watch=true", 60);
        watcher.until_prints("Waiting for deployment", 60);
    }
    // client-go relists after a watch that lasted less than a second.
    std::thread::sleep(Duration::from_secs(2));
    let listed = [cluster.log("w1"), cluster.log("w2")].map(|log| log.matches("\"listing\"").count());
    assert!(listed.iter().all(|count| *count > 0), "agents tell when they list");
    let leader = cluster.leader();
    cluster.pintle(&["cluster", "kill", &leader]).ok();
    let at = log.writes().len();
    assert!(new_pods(&cluster, "availableReplicas") < PODS, "killed before the rollout was over");
    cluster.kubectl_retrying(&["patch", "deployment", "web", "-p", r#"{"spec":{"minReadySeconds":2}}"#]);

    watchers.into_iter().for_each(followed);
    assert_eq!(new_pods(&cluster, "availableReplicas"), PODS);
    cluster.until("clients write again", 60, || (log.writes().len() > at + 50).then_some(()));
    cluster
        .until("the watch shows the new pods", 60, || (created_pods.load(Ordering::Relaxed) >= 2 * PODS).then_some(()));
    runtime.block_on(group.stop(Duration::from_secs(60))).expect("the load ends");
    let after = [cluster.log("w1"), cluster.log("w2")].map(|log| log.matches("\"listing\"").count());
    assert_eq!(listed, after, "agents resumed their watches without listing");
    assert_eq!(peak_replicas.load(Ordering::Relaxed), PODS + SURGE, "peak of the ReplicaSets' replicas");
    assert_eq!(created_pods.load(Ordering::Relaxed), 2 * PODS, "each template's pods are created once");

    cluster.pintle(&["cluster", "start", &leader]).ok();
    cluster.until("four pods, none doubled", 120, || {
        (cluster.kubectl(&["get", "pods", "-l", "app=web", "-o", "name"]).ok().lines().count() == PODS).then_some(())
    });
    let reader = Group::new("reader");
    let lost = runtime.block_on(async { log.lost(&cluster.client(&reader).await, NAMESPACE).await });
    assert_eq!(lost.expect("list"), Vec::<String>::new(), "acknowledged writes");
}

/// Tracks the peak sum of `spec.replicas` of the example's ReplicaSets, which is what `maxSurge` limits. As upstream,
/// there may briefly be more pods: the new set can create one before the old set has deleted one.
fn track_peak_replicas(cluster: &Cluster, group: &Group) -> Arc<AtomicUsize> {
    let sets: SharedReflector<ReplicaSet> = watch_example(cluster, group);
    let cache = sets.clone();
    let peak = Arc::new(AtomicUsize::new(0));
    let shared_peak = Arc::clone(&peak);
    sets.on_event(move |_| {
        let replicas: i32 = cache.list().iter().filter_map(|set| set.spec.as_ref()?.replicas).sum();
        shared_peak.fetch_max(usize::try_from(replicas).expect("not negative"), Ordering::Relaxed);
    });
    peak
}

/// Counts the example's pods that exist now or are created later.
fn count_created_pods(cluster: &Cluster, group: &Group) -> Arc<AtomicUsize> {
    let pods: SharedReflector<Pod> = watch_example(cluster, group);
    let count = Arc::new(AtomicUsize::new(0));
    let shared_count = Arc::clone(&count);
    pods.on_event(move |event| {
        if matches!(event, ObjectEvent::Added(_)) {
            shared_count.fetch_add(1, Ordering::Relaxed);
        }
    });
    count
}

/// Watches the example's objects of one kind, and waits until they are listed.
fn watch_example<K: Reflected>(cluster: &Cluster, group: &Group) -> SharedReflector<K> {
    let handle = tokio::runtime::Handle::current();
    let client = handle.block_on(cluster.client(group));
    let selection = Selection { labels: Some("app=web".to_owned()), ..Selection::all() };
    let objects = SharedReflector::start(client, selection, group);
    let listed = handle.block_on(async { clock::timeout(Duration::from_secs(60), objects.ready()).await });
    listed.expect("objects are listed");
    objects
}

/// A count in the status of the new template's ReplicaSet.
fn new_pods(cluster: &Cluster, field: &str) -> usize {
    let list = cluster.kubectl_retrying(&["get", "replicasets", "-l", "app=web", "-o", "json"]);
    let list: Value = serde_json::from_str(&list).expect("replica sets are JSON");
    let new = |set: &&Value| set["spec"]["template"]["metadata"]["annotations"]["version"] == "2";
    let set = list["items"].as_array().into_iter().flatten().find(new);
    set.and_then(|set| set["status"][field].as_u64()).map_or(0, |count| usize::try_from(count).expect("small"))
}

/// Starts `kubectl rollout status`. The load balancer is round-robin, so one of three watches the leader.
fn rollout_status(cluster: &Cluster) -> Background<'_> {
    cluster.kubectl_follow(&["rollout", "status", "deployment/web", "--timeout=240s", "-v=6"])
}

/// kubectl saw the end of the rollout and listed the Deployment at most once, at its start.
fn followed(mut watcher: Background<'_>) {
    assert!(watcher.succeeds(), "{}", watcher.output());
    let said = watcher.output();
    let about = said.lines().filter(|line| line.contains("fieldSelector=metadata.name%3Dweb"));
    let lists = about.filter(|line| line.contains("sendInitialEvents=true") || !line.contains("watch=true"));
    assert_eq!(lists.count(), 1, "one list, the watch goes on: {said}");
}

#[test]
fn extreme_objects_stop_neither_the_leader_nor_its_successor() {
    let cluster = Cluster::up_steady("extremes", &["--port", "0", "--runtime", "simulated", "--agents", "1"]);
    let kubectl = |line: &str| cluster.kubectl(&line.split(' ').collect::<Vec<_>>()).ok();
    let image = "--image=pintle.local/busybox:1";

    kubectl(&format!("create job patient {image}"));
    kubectl(r#"patch job patient -p {"spec":{"activeDeadlineSeconds":9223372036854775807}}"#);
    let without_time = r#"{"status":{"conditions":[{"type":"Ready","status":"True","reason":"Up"}]}}"#;
    for name in ["kept", "deleted"] {
        kubectl(&format!("create service clusterip {name} --tcp=80"));
        kubectl(&format!("patch service {name} --subresource=status -p {without_time}"));
    }
    kubectl("delete service deleted");
    kubectl(r#"patch service kept -p {"spec":{"selector":{"app":"web"}}}"#);
    kubectl(&format!("create deployment web {image} -- sleep 3600"));

    let has_endpoints = |count: usize| {
        let nodes = "-o=jsonpath={.items[*].endpoints[*].nodeName}";
        let nodes = kubectl(&format!("get endpointslices -l kubernetes.io/service-name=kept {nodes}"));
        (nodes.split_whitespace().count() == count).then_some(())
    };
    cluster.until("the Service follows its new selector", 120, || has_endpoints(1));

    let leader = cluster.leader();
    cluster.pintle(&["cluster", "kill", &leader]).ok();
    cluster.pintle(&["cluster", "start", &leader]).ok();
    cluster.kubectl_retrying(&["scale", "deployment", "web", "--replicas=2"]);
    cluster.until("the next leader creates and schedules a pod", 120, || has_endpoints(2));
    assert_eq!(kubectl("get events --field-selector=reason=InternalError -o=name").trim(), "");
}
