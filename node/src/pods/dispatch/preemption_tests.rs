//! Tests of admission and preemption on a node with one CPU.

use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock;
use serde_json::json;

use super::deleted;
use super::tests::{DEADLINE, Recording};
use crate::evictions::PREEMPTED_CONDITION;
use crate::pod_spec::resources::CRITICAL;

fn pod(name: &str, cpu: &str, priority: i32) -> Pod {
    let container = json!({ "name": "main", "image": "x", "resources": { "requests": { "cpu": cpu } } });
    let metadata = json!({ "name": name, "namespace": "ns", "uid": name, "resourceVersion": "1" });
    let spec = json!({ "containers": [container], "priority": priority });
    serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).expect("pod")
}

async fn running_pods(agent: &Recording) -> Vec<&'static str> {
    clock::sleep(DEADLINE).await;
    let mut names = Vec::new();
    for name in ["a", "b", "c", "d"] {
        if !agent.world.running(name).await.is_empty() {
            names.push(name);
        }
    }
    names
}

async fn full_node() -> Recording {
    let agent = Recording::start();
    agent.world.pods.replace(vec![pod("a", "400m", 0), pod("b", "600m", 0)]);
    assert_eq!(running_pods(&agent).await, ["a", "b"]);
    agent
}

#[tokio::test(start_paused = true)]
async fn critical_pod_preempts_the_smallest_sufficient_pod() {
    let mut agent = full_node().await;
    agent.world.pods.apply(pod("c", "400m", CRITICAL));
    assert_eq!(running_pods(&agent).await, ["b", "c"]);
    agent.until_sent("Pod was preempted by Kubelet").await;
}

#[tokio::test(start_paused = true)]
async fn two_critical_pods_do_not_count_on_the_same_victim() {
    let agent = full_node().await;
    agent.world.pods.apply(pod("c", "400m", CRITICAL));
    agent.world.pods.apply(pod("d", "400m", CRITICAL));
    assert_eq!(running_pods(&agent).await, ["c", "d"]);
}

#[tokio::test(start_paused = true)]
async fn ordinary_and_oversized_pods_do_not_preempt() {
    let mut agent = full_node().await;
    agent.world.pods.apply(pod("c", "400m", CRITICAL - 1));
    agent.world.pods.apply(pod("d", "2", CRITICAL));
    assert_eq!(running_pods(&agent).await, ["a", "b"]);
    agent.until_sent("UnexpectedAdmissionError").await;
}

#[tokio::test(start_paused = true)]
async fn resources_of_a_terminating_pod_need_no_victim() {
    let agent = full_node().await;
    let mut terminating = deleted(&pod("b", "600m", 0));
    terminating.metadata.resource_version = Some("2".to_owned());
    agent.world.pods.apply(terminating);
    agent.world.pods.apply(pod("c", "400m", CRITICAL));
    assert_eq!(running_pods(&agent).await, ["a", "c"]);
}

#[tokio::test(start_paused = true)]
async fn pod_from_a_checkpoint_waits_for_a_server_if_it_does_not_fit() {
    for (priority, survivor) in [(0, "a"), (CRITICAL, "b")] {
        let agent = Recording::start();
        let pods = vec![pod("a", "600m", 0), pod("b", "600m", priority), pod("c", "400m", 0)];
        agent.world.pods.seed(pods.clone());
        assert_eq!(running_pods(&agent).await, ["a", "c"]);
        agent.world.pods.replace(pods);
        assert_eq!(running_pods(&agent).await, [survivor, "c"]);
    }
}

#[tokio::test(start_paused = true)]
async fn outdated_checkpoint_rejects_no_pod() {
    let agent = Recording::start();
    agent.world.pods.seed(vec![pod("a", "1", 0), pod("b", "1", 0)]);
    assert_eq!(running_pods(&agent).await, ["a"]);
    agent.world.pods.replace(vec![pod("b", "1", 0)]);
    assert_eq!(running_pods(&agent).await, ["b"]);
}

#[tokio::test(start_paused = true)]
async fn static_pod_starts_without_a_server_and_preempts_later() {
    let agent = Recording::start();
    let pods = vec![pod("a", "400m", 0), pod("b", "600m", 0)];
    agent.world.pods.seed(pods.clone());
    assert_eq!(running_pods(&agent).await, ["a", "b"]);

    for (name, cpu) in [("c", "400m"), ("d", "700m")] {
        let mut own = pod(name, cpu, 0);
        own.metadata.annotations = Some([("kubernetes.io/config.mirror".to_owned(), name.to_owned())].into());
        agent.context.static_pods.pods.apply(own);
        assert_eq!(running_pods(&agent).await, ["a", "b", "c"]);
    }
    agent.world.pods.replace(pods);
    assert_eq!(running_pods(&agent).await, ["b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn completed_pod_takes_no_room_after_a_restart() {
    let agent = Recording::start();
    let status = serde_json::from_value(json!({ "phase": "Succeeded" })).expect("a status");
    agent.world.pods.replace(vec![Pod { status, ..pod("a", "1", 0) }, pod("b", "500m", 0), pod("c", "500m", CRITICAL)]);
    assert_eq!(running_pods(&agent).await, ["b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn new_pod_counts_the_pods_that_an_earlier_agent_admitted() {
    for (priority, survivor) in [(0, "b"), (CRITICAL, "a")] {
        let agent = Recording::start();
        let status = serde_json::from_value(json!({ "startTime": "2020-01-01T00:00:00Z" })).expect("a status");
        agent.world.pods.replace(vec![pod("a", "1", priority), Pod { status, ..pod("b", "1", 0) }]);
        assert_eq!(running_pods(&agent).await, [survivor]);
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_pod_takes_no_room() {
    let agent = Recording::start();
    agent.world.pods.replace(vec![pod("a", "2", 0), pod("b", "2", CRITICAL), pod("c", "1", 0), pod("d", "1", 0)]);
    assert_eq!(running_pods(&agent).await, ["c"]);
}

#[tokio::test(start_paused = true)]
async fn interrupted_preemption_continues_without_a_server() {
    let agent = Recording::start();
    let condition = json!({ "type": "DisruptionTarget", "status": "True", "message": PREEMPTED_CONDITION });
    let status = serde_json::from_value(json!({ "conditions": [condition] })).expect("a status");
    agent.world.pods.seed(vec![Pod { status, ..pod("a", "1", 0) }, pod("c", "1", CRITICAL)]);
    assert_eq!(running_pods(&agent).await, ["c"]);
}

#[tokio::test(start_paused = true)]
async fn forbidden_sysctl_is_rejected_without_a_server() {
    let agent = Recording::start();
    let mut forbidden = json!(pod("a", "0", 0));
    forbidden["spec"]["securityContext"] = json!({ "sysctls": [{ "name": "kernel.msgmax", "value": "1" }] });
    agent.world.pods.seed(vec![serde_json::from_value(forbidden).expect("pod"), pod("b", "0", 0)]);
    assert_eq!(running_pods(&agent).await, ["b"]);
}
