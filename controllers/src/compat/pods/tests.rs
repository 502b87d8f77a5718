use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Service, Taint};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use pintle_client::{Key, SharedReflector};
use serde_json::{Value, from_value, json};

use crate::disruption::Disruptions;
use crate::disruption::plan::{Demand, count};
use crate::endpoints::{Members, select};
use crate::node_lifecycle::plan::{Stay, stay};
use crate::runtime::{Controller, Intake, fake_api, pods};
use crate::{network_policies, pod_gc, resource_claim, volume_protection};

const READY_AT: &str = "2026-01-01T00:00:00Z";

/// It has a command, which no view has.
fn pod(name: &str, phase: &str) -> Pod {
    let container = json!({"name": "c", "command": ["sh"], "ports": [{"name": "http", "containerPort": 8080}]});
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
    let claims = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}, {"name": "nic", "resourceClaimName": "n"}]);
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": READY_AT});
    object(json!({
        "metadata": {"namespace": "ns", "name": name, "uid": name, "labels": {"app": "web"}},
        "spec": {"nodeName": "n", "containers": [container], "volumes": [volume], "resourceClaims": claims},
        "status": {"phase": phase, "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}], "conditions": [ready]},
    }))
}

fn service() -> Service {
    let spec =
        json!({"selector": {"app": "web"}, "clusterIP": "10.96.0.9", "ports": [{"port": 80, "targetPort": "http"}]});
    object(json!({"metadata": {"namespace": "ns", "name": "web"}, "spec": spec}))
}

fn object<T: serde::de::DeserializeOwned>(json: Value) -> T {
    from_value(json).expect("an object")
}

fn after(seconds: u64) -> Timestamp {
    READY_AT.parse::<Timestamp>().expect("a time") + Duration::from_secs(seconds)
}

#[test]
fn predicates_read_whole_pods() {
    let (running, failed) = (pod("a", "Running"), pod("b", "Failed"));
    assert!(pods::is_active(&running) && pods::is_ready(&running) && pods::is_finished(&failed));
    assert_eq!((pods::phase(&failed), pods::ready_since(&running)), ("Failed", Some(after(0))));
    assert!(pods::condition(&running, "Ready").is_some());
    assert_eq!([9, 10].map(|seconds| pods::is_available(&running, 10, after(seconds))), [false, true]);
    assert_eq!(pods::next_available([&Arc::new(running.clone())], 10, after(4)), Some(Duration::from_secs(7)));

    let ranked = |neighbours| pods::Ranked { pod: &running, neighbours };
    assert_eq!(pods::deletion_order(&ranked(2), &ranked(1), after(0)), Ordering::Less);

    let taint = Taint { key: "k".to_owned(), effect: "NoExecute".to_owned(), ..Taint::default() };
    assert_eq!(stay(&running, &[taint]), Stay::For(Duration::ZERO));
    assert!(volume_protection::plan::uses(&running, &Key::new("ns", "data")));
    assert_eq!((pod_gc::plan::node_of(&running), pod_gc::plan::ends_unscheduled(&running)), (Some("n"), false));
    assert!(network_policies::plan::concerns(&running, &failed));
}

#[test]
fn results_are_the_pods_that_were_passed() {
    let all = [Arc::new(pod("a", "Running")), Arc::new(pod("b", "Failed"))];
    let surplus = pod_gc::plan::surplus(all.to_vec(), 0);
    assert!(matches!(&surplus[..], [only] if Arc::ptr_eq(only, &all[1])));

    let budget = object(json!({"metadata": {}, "status": {"disruptedPods": {"a": READY_AT}}}));
    let counted = count(&budget, &all, Demand::default(), after(3600));
    assert!(matches!(&counted.stayed[..], [only] if Arc::ptr_eq(only, &all[0])));
}

#[test]
fn members_follow_a_reflector_of_whole_pods() {
    let (pods, services) = (SharedReflector::detached(), SharedReflector::detached());
    services.apply(service());
    pods.apply(pod("a", "Running"));
    let members = Members::over(pods.clone(), &services);

    pods.apply(pod("b", "Running"));
    assert_eq!(members.pods_with("ns", "app", "web").len(), 2);
    pods.remove(pod("a", "Running"));
    assert_eq!(members.pods_of(&service()), [Arc::new(pod("b", "Running"))]);
    assert_eq!(members.services_of(&pod("c", "Running")), [Key::new("ns", "web")]);
}

#[tokio::test]
async fn a_pdb_is_enqueued_by_the_cache_that_its_pods_are_counted_from() {
    let context = fake_api::context();
    let budget = json!({"metadata": {"namespace": "ns", "name": "b"}, "spec": {"selector": {}}});
    context.reflectors.of::<PodDisruptionBudget>().apply(object(budget));
    let pods = SharedReflector::detached();
    let controller = Disruptions::new(&context, Members::over(pods.clone(), &SharedReflector::detached()));
    let intake = Intake::default();
    controller.watch(&intake);
    let queue = pintle_client::WorkQueue::new();
    let _open = intake.open(queue.clone());

    pods.apply(pod("a", "Running"));

    assert_eq!(queue.len(), 1);
}

#[test]
fn backends_have_the_named_port() {
    let pod = pod("a", "Running");
    assert!(select::selects(&service(), &pod) && select::is_ready(&pod));
    assert_eq!(select::named(&pod, "http", "TCP"), Some(8080));
    assert_eq!(select::backends(&service(), [&pod])[0].ports[0].port, 8080);
}

#[test]
fn a_generated_claim_is_deleted_after_its_pod_has_failed() {
    use resource_claim::plan;

    let pod = pod("a", "Failed");
    assert_eq!(plan::templated(&pod).collect::<Vec<_>>(), [("gpu", "t")]);
    assert_eq!((plan::claims_of(&pod), plan::recorded(&pod).len()), (vec![Key::new("ns", "n")], 0));

    let claim =
        plan::from_template(&object(json!({"spec": {"spec": {}}})), &pod, "gpu", &plan::name_for(&pod, "gpu", 0));
    assert!(plan::is_made_for(&claim, &pod) && plan::serves(&claim, &pod, "gpu") && plan::is_done(&pod));
    assert!(plan::plan(&claim, Vec::new(), [&pod], Some(&pod)).deletes);
}
