//! The rules of network policies in a kernel's tables, in a network namespace of the test's own.

use pintle_base::task::Group;
use serde_json::{Value, json};

use super::*;
use crate::nft::testing::{DEADLINE, alone, eventually, occupy, sh};
use crate::program;

fn pod(uid: &str) -> Pod {
    let meta = json!({ "name": uid, "namespace": "a", "uid": uid });
    serde_json::from_value(json!({ "metadata": meta, "spec": { "containers": [] } })).expect("pod")
}

fn policy(spec: Value) -> NetworkPolicy {
    serde_json::from_value(json!({ "metadata": { "name": "p", "namespace": "a" }, "spec": spec })).expect("policy")
}

async fn table() -> String {
    program::run("nft", &["list", "ruleset"], None, DEADLINE).await.expect("listed")
}

async fn until(what: &str, wanted: impl Fn(&str) -> bool) {
    while !wanted(&table().await) {
        clock::sleep(Duration::from_millis(20)).await;
    }
    tracing::debug!(what, "seen");
}

#[test]
fn a_pod_is_admitted_once_its_rules_stand() {
    alone(|| async {
        let (policies, slices, pods) =
            (SharedReflector::detached(), SharedReflector::detached(), SharedReflector::detached());
        let (group, guard) = (Group::new("policies-test"), Guard::enforced());
        let views = Views { policies: policies.clone(), slices: slices.clone(), pods: pods.clone() };
        group.spawn_until_stopped("policies", run(views, guard.clone()));
        policies.replace(Vec::new());
        slices.replace(Vec::new());
        pods.replace(vec![pod("u1"), pod("u2")]);
        guard.admit("u1", &["10.244.0.5".to_owned()]).await.expect("nobody forbids anything");
        assert!(!table().await.contains(model::TABLE), "without policies there is no table");
        policies.apply(policy(json!({})));
        until("the first pod is isolated", |table| table.contains("10.244.0.5 : jump")).await;
        guard.admit("u2", &["10.244.0.6".to_owned()]).await.expect("in time");
        assert!(table().await.contains("10.244.0.6 : jump"), "the rules of the second pod stand when it may start");
        nft::remove(model::TABLE).await.expect("removed");
        until("the table is there again", |table| table.contains("10.244.0.6 : jump")).await;
        policies.remove(policy(json!({})));
        until("the table has gone with the last policy", |table| !table.contains(model::TABLE)).await;
        group.stop(DEADLINE).await.expect("stops");
    });
}

/// Runs the task for one pod, `u1`, that a policy isolates.
fn isolate(group: &Group, readiness: &Readiness) -> (Guard, SharedReflector<Pod>) {
    let (policies, slices, pods) =
        (SharedReflector::detached(), SharedReflector::detached(), SharedReflector::detached());
    policies.replace(vec![policy(json!({}))]);
    slices.replace(Vec::new());
    pods.replace(vec![pod("u1")]);
    let guard = Guard::reporting(readiness.clone());
    group.spawn_until_stopped("policies", run(Views { policies, slices, pods: pods.clone() }, guard.clone()));
    (guard, pods)
}

#[test]
fn the_node_is_not_ready_while_the_kernel_refuses_the_rules() {
    alone(|| async {
        let (group, readiness) = (Group::new("policies-test"), Readiness::default());
        let owner = occupy("ip pintle-policies").await;
        isolate(&group, &readiness);
        eventually(async || readiness.problems().concat().contains("cannot load the rules of NetworkPolicies")).await;
        drop(owner);
        eventually(async || readiness.problems().is_empty()).await;
        group.stop(DEADLINE).await.expect("stops");
    });
}

#[test]
fn containers_do_not_start_while_bridged_traffic_bypasses_policies() {
    alone(|| async {
        let (group, readiness) = (Group::new("policies-test"), Readiness::default());
        let ((guard, _pods), addresses) = (isolate(&group, &readiness), ["10.244.0.5".to_owned()]);
        readiness.fail(kernel::COMPONENT, "no br_netfilter");
        assert_eq!(guard.admit("u1", &addresses).await, Err("no br_netfilter".to_owned()));
        readiness.clear(kernel::COMPONENT);
        assert_eq!(guard.admit("u1", &addresses).await, Ok(()));
        group.stop(DEADLINE).await.expect("stops");
    });
}

#[test]
fn a_flushed_table_is_restored_while_pods_keep_changing() {
    alone(|| async {
        let group = Group::new("policies-test");
        let (guard, pods) = isolate(&group, &Readiness::default());
        guard.admit("u1", &["10.244.0.5".to_owned()]).await.expect("in time");
        sh("nft flush ruleset").await;
        eventually(async || {
            pods.apply(pod("u2"));
            table().await.contains("10.244.0.5 : jump")
        })
        .await;
        group.stop(DEADLINE).await.expect("stops");
    });
}

#[tokio::test(start_paused = true)]
async fn while_nothing_is_known_of_policies_pods_start_late_but_start() {
    assert_eq!(Guard::none().admit("u", &[]).await, Ok(()));
    let guard = Guard::enforced();
    let began = clock::now();
    assert_eq!(guard.admit("u", &["10.244.0.5".to_owned()]).await, Ok(()));
    assert_eq!(guard.admit("v", &["10.244.0.6".to_owned()]).await, Ok(()));
    assert_eq!(began.elapsed(), limits::POLICY_WAIT, "only the first one waits");
    // From then on, the pod waits while the kernel rejects the rules.
    let Some(inner) = &guard.policies else { panic!("it guards") };
    inner.loaded_generation.send_replace(Some(0));
    assert!(guard.admit("u", &["10.244.0.5".to_owned()]).await.is_err());
}
