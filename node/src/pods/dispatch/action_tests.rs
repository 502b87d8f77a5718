//! Tests of what happens to a pod while its worker is in a slow action.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use pintle_base::clock;
use serde_json::json;

use super::deleted;
use super::tests::{DEADLINE, Recording};
use crate::evictions::Eviction;
use crate::limits;
use crate::pods::start;

const HOUR: Duration = Duration::from_secs(3600);
/// Long enough for a worker to begin its next action.
const MOMENT: Duration = Duration::from_secs(5);

/// A pod whose first container becomes ready after a minute, and whose second one has `image`.
fn pod(image: &str) -> Pod {
    let probe = json!({ "exec": { "command": ["true"] }, "initialDelaySeconds": 60 });
    let containers =
        json!([{ "name": "first", "image": "x", "readinessProbe": probe }, { "name": "second", "image": image }]);
    let metadata = json!({ "name": "a", "namespace": "ns", "uid": "a", "resourceVersion": image });
    let spec = json!({ "containers": containers, "terminationGracePeriodSeconds": HOUR.as_secs() });
    serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).expect("pod")
}

/// Runs the pod, and then gives it an image whose pull fails after `delay`.
async fn pulling(delay: Duration) -> Recording {
    let agent = Recording::start();
    agent.world.runtime.faults.lock().absent_images.insert("absent".to_owned(), delay);
    for image in ["x", "absent"] {
        agent.world.pods.replace(vec![pod(image)]);
        clock::sleep(MOMENT).await;
    }
    assert_eq!(agent.world.running("a").await.len(), 1);
    agent
}

#[tokio::test(start_paused = true)]
async fn readiness_is_reported_during_a_pull() {
    let mut agent = pulling(HOUR).await;
    agent.until_sent(r#""name":"first","ready":true"#).await;
}

#[tokio::test(start_paused = true)]
async fn readiness_is_reported_while_the_runtime_is_down() {
    let mut agent = Recording::start();
    agent.world.pods.replace(vec![pod("x")]);
    clock::sleep(MOMENT).await;

    agent.world.runtime.faults.lock().fails_sandbox_lists = true;
    agent.until_sent(r#""name":"first","ready":true"#).await;
}

#[tokio::test(start_paused = true)]
async fn eviction_interrupts_a_pull() {
    let agent = pulling(HOUR).await;
    agent.context.evictions.request("a", Eviction { reason: "Evicted", message: String::new(), grace: 0 });
    clock::sleep(MOMENT).await;
    assert!(agent.world.running("a").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn imported_image_ends_a_pull_backoff() {
    let mut agent = pulling(Duration::ZERO).await;
    agent.until_sent(r#""reason":"BackOff""#).await;
    agent.world.runtime.faults.lock().absent_images.clear();
    // The backoff itself follows the wall clock, which this does not advance.
    clock::sleep(limits::START_RECHECK * 2).await;
    assert_eq!(agent.world.running("a").await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn deletion_shortens_the_stop_of_one_container() {
    let agent = Recording::start();
    agent.world.runtime.faults.lock().ignores_sigterm = true;
    for image in ["x", "y"] {
        agent.world.pods.replace(vec![pod(image)]);
        clock::sleep(DEADLINE).await;
    }

    let mut pod = deleted(&pod("y"));
    pod.metadata.resource_version = Some("deleted".to_owned());
    pod.metadata.deletion_grace_period_seconds = Some(30);
    agent.world.pods.apply(pod);
    clock::sleep(MOMENT).await;
    assert_eq!(agent.world.running("a").await.len(), 2, "the new grace period holds");
    agent.world.until_empty().await;
}

#[tokio::test(start_paused = true)]
async fn deletion_does_not_cancel_the_creation_of_a_sandbox() {
    let agent = Recording::start();
    agent.world.runtime.faults.lock().sandbox_delay = Some(2 * MOMENT);
    agent.world.pods.replace(vec![pod("x")]);
    clock::sleep(MOMENT).await;

    agent.world.pods.replace(Vec::new());
    clock::sleep(2 * MOMENT).await;
    assert_eq!(agent.world.runtime.faults.lock().sandbox_delay, None, "the call was cancelled");
    assert!(agent.world.running("a").await.is_empty());
}

/// Adds as many pods as can start at once, all of which wait an hour for the CNI plugin.
async fn hang_cni_plugin(agent: &Recording) {
    agent.world.runtime.faults.lock().sandbox_delay = Some(HOUR);
    for index in 0..limits::CNI_STARTS_IN_FLIGHT {
        let mut waiting = pod("x");
        waiting.metadata.name = Some(format!("waiting-{index}"));
        waiting.metadata.uid = waiting.metadata.name.clone();
        agent.world.pods.apply(waiting);
    }
    clock::sleep(MOMENT).await;
    assert_eq!(start::sandbox_queue(&agent.context, &pod("x")).available_permits(), 0);

    // Only calls that have begun stay delayed.
    agent.world.runtime.faults.lock().sandbox_delay = None;
}

#[tokio::test(start_paused = true)]
async fn hung_cni_plugin_does_not_delay_a_pod_on_the_host_network() {
    let agent = Recording::start();
    agent.world.pods.replace(Vec::new());
    hang_cni_plugin(&agent).await;

    let mut daemon = pod("x");
    daemon.spec.as_mut().expect("spec").host_network = Some(true);
    agent.world.pods.apply(daemon);
    clock::sleep(MOMENT).await;
    assert_eq!(agent.world.running("a").await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn hung_cni_plugin_does_not_delay_the_restart_of_a_container() {
    let agent = Recording::start();
    agent.world.pods.replace(vec![pod("x")]);
    clock::sleep(MOMENT).await;
    let before = agent.world.running("a").await;
    hang_cni_plugin(&agent).await;

    agent.world.pods.apply(pod("y"));
    clock::sleep(MOMENT).await;
    let after = agent.world.running("a").await;
    assert_eq!(after.len(), 2);
    assert_ne!(after, before);
}

#[tokio::test(start_paused = true)]
async fn hook_goes_to_the_node_only_for_a_pod_on_the_host_network() {
    let agent = Recording::start();
    for (host_network, want) in [(false, ""), (true, "10.0.0.1")] {
        let mut pod = pod("x");
        pod.spec.as_mut().expect("spec").host_network = Some(host_network);
        assert_eq!(start::target(&agent.context, &pod, &Container::default(), None, String::new()).ip, want);
    }
}
