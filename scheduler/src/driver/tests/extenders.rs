//! Tests of how the driver handles extenders' responses and timeouts.

use futures::future::BoxFuture;

use super::*;
use crate::framework::{Advice, Extender, Preemption, Rejection};

/// An extender that goes by pod name: it never responds for `slow` pods, allows only n2 for `picky` ones, and no node
/// for `blocked` ones.
struct ByName;

impl Extender for ByName {
    fn lane(&self, pod: &PodInfo) -> Option<usize> {
        ["slow", "picky", "blocked"].iter().position(|name| pod.key.name.starts_with(name))
    }

    fn advise<'a>(
        &'a self,
        _: &'a kube::Client,
        pod: &'a PodInfo,
        nodes: Vec<String>,
    ) -> BoxFuture<'a, Result<Advice, String>> {
        Box::pin(async move {
            let verdict = |node: &str| match self.lane(pod) {
                Some(1) => Ok(if node == "n2" { 1000 } else { 0 }),
                _ => Err(Rejection::unresolvable("closed today")),
            };
            if self.lane(pod) == Some(0) {
                clock::sleep(Duration::from_secs(30)).await;
                return Err("the extender did not respond".to_owned());
            }
            Ok(Advice(nodes.into_iter().map(|node| (node.clone(), verdict(&node))).collect()))
        })
    }

    fn judges_preemption(&self, _: &PodInfo) -> bool {
        true
    }

    fn choose<'a>(
        &'a self,
        _: &'a kube::Client,
        _: &'a PodInfo,
        ways: Vec<Preemption>,
    ) -> BoxFuture<'a, Result<Preemption, String>> {
        Box::pin(async move { ways.into_iter().find(|way| way.node == "n2").ok_or_else(|| "not there".to_owned()) })
    }
}

fn world() -> World {
    let world = World::with(|profile| profile.extender = Some(Arc::new(ByName)));
    world.lead(true, 1);
    world.node("n1", "8");
    world.node("n2", "2");
    world
}

#[tokio::test(start_paused = true)]
async fn an_extender_that_hangs_keeps_only_its_own_pods_waiting() {
    let (mut world, began) = (world(), clock::now());
    ["slow-1", "slow-2", "plain"].iter().for_each(|name| world.pod(name, "1", None));
    assert_eq!(world.request().await, "bind plain to n1 in 1");
    for name in ["picky-1", "picky-2"] {
        world.pod(name, "1", None);
        assert_eq!(world.request().await, format!("bind {name} to n2 in 1"));
    }
    world.pod("blocked", "1", None);
    let refused = "condition blocked Unschedulable 0/2 nodes are available: 1 Insufficient cpu, 1 closed today.";
    assert_eq!(world.request().await, refused);
    assert!(began.elapsed() < Duration::from_secs(1));
    assert_eq!(world.request().await, "condition slow-1 SchedulerError the extender did not respond");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_extender_chooses_who_goes() {
    let mut world = world();
    world.pod_of("lowest", "8", Some("n1"), 0);
    world.pod_of("low", "2", Some("n2"), 1);
    world.pod_of("high", "2", None, 10);
    let mut deleted = world.all().await;
    deleted.retain(|line| line.starts_with("delete"));
    assert_eq!(deleted, ["delete low in 1, grace null"]);
    world.stop().await;
}
