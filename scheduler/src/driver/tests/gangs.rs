//! Gangs: bound together, or holding nothing.

use k8s_openapi::api::scheduling::v1alpha2::PodGroup;

use super::*;
use crate::plugins::GangScheduling;

fn world() -> World {
    let sources = Sources::default();
    let gangs = GangScheduling::build(&Value::Null, &sources).expect("a plugin");
    let world = World::of(sources, |profile| {
        profile.pre_enqueue.extend(gangs.pre_enqueue);
        profile.pre_filter.extend(gangs.pre_filter);
    });
    world.lead(true, 1);
    world
}

impl World {
    pub(super) fn group(&self, least: u32, has_started: bool) {
        let mut group = json!({"metadata": {"namespace": "ns", "name": "g", "uid": "g"},
            "spec": {"schedulingPolicy": {"gang": {"minCount": least}}}});
        if has_started {
            group["status"] = json!({"conditions": [{"type": "PodGroupScheduled", "status": "True", "reason": "r",
                "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}]});
        }
        self.sources.of::<PodGroup>().apply(serde_json::from_value(group).expect("a group"));
    }

    pub(super) fn member(&self, name: &str, node: Option<&str>, priority: i32) {
        let container = json!({"name": "a", "resources": {"requests": {"cpu": "1"}}});
        let spec = json!({"containers": [container], "priority": priority, "nodeName": node, "schedulingGroup": {"podGroupName": "g"}});
        let pod = json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "spec": spec});
        self.pods.apply(serde_json::from_value(pod).expect("pod"));
    }

    /// All requests until it has been quiet for longer than any backoff, sorted, each once.
    pub(super) async fn all(&mut self) -> Vec<String> {
        let mut lines = std::collections::BTreeSet::new();
        while let Ok(Some(line)) = clock::timeout(limits::BACKOFF_MAX * 2, self.requests.recv()).await {
            lines.insert(line);
        }
        lines.into_iter().collect()
    }

    /// The pods that these requests bind or delete.
    async fn deeds(&mut self) -> Vec<String> {
        let lines = self.all().await.into_iter().filter(|line| !line.starts_with("condition"));
        lines.map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" ")).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_gang_waits_for_its_group_and_its_pods_and_starts_together() {
    let mut world = world();
    world.node("n1", "4");
    world.member("a", None, 0);
    assert_eq!(world.all().await, ["condition a Unschedulable 0/1 nodes are available: PodGroup \"g\" not found."]);
    world.group(2, false);
    let few = "condition a Unschedulable PodGroup \"g\" needs 2 pods at once, and not that many are waiting yet.";
    assert_eq!(world.all().await, [few]);
    world.member("b", None, 0);
    let started = "condition g Scheduled enough of its pods have a node";
    assert_eq!(world.all().await, ["bind a to n1 in 1", "bind b to n1 in 1", started]);
    world.member("c", None, 0);
    assert_eq!(world.deeds().await, ["bind c"], "those beyond the least come alone");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_gang_that_does_not_fit_holds_nothing() {
    let mut world = world();
    world.node("n1", "2");
    world.group(3, false);
    ["a", "b", "c"].iter().for_each(|name| world.member(name, None, 0));
    let why = "Unschedulable PodGroup \"g\" needs 3 pods at once, and there is room for 2. For one more: 0/1 nodes are available: 1 Insufficient cpu.";
    assert_eq!(world.all().await, ["a", "b", "c", "g"].map(|name| format!("condition {name} {why}")));
    world.pod("other", "2", None);
    assert_eq!(world.deeds().await, ["bind other"]);
    world.node("n2", "3");
    assert_eq!(world.deeds().await, ["bind a", "bind b", "bind c"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pods_go_for_a_gang_only_if_all_of_it_fits_then() {
    let mut world = world();
    world.node("n1", "2");
    world.pod_of("low", "2", Some("n1"), 0);
    world.group(3, false);
    ["a", "b", "c"].iter().for_each(|name| world.member(name, None, 10));
    assert_eq!(world.deeds().await, [""; 0]);
    world.node("n2", "1");
    assert_eq!(world.deeds().await, ["delete low"]);
    world.pod_of("lesser", "1", None, 5);
    assert_eq!(world.deeds().await, [""; 0], "the free node is promised to the gang as well");
    world.gone("low");
    assert_eq!(world.deeds().await, ["bind a", "bind b", "bind c"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_finishes_the_gang_that_the_last_one_began() {
    let mut world = world();
    world.node("n1", "4");
    world.group(3, false);
    world.member("a", Some("n1"), 0);
    ["b", "c"].iter().for_each(|name| world.member(name, None, 0));
    assert_eq!(world.deeds().await, ["bind b", "bind c"]);
    ["b", "c"].iter().for_each(|name| world.member(name, Some("n1"), 0));
    world.lead(true, 2);
    assert_eq!(world.request().await, "condition g Scheduled enough of its pods have a node");
    world.group(3, true);
    ["a", "b", "c"].iter().for_each(|name| world.gone(name));
    world.member("last", None, 0);
    assert_eq!(world.deeds().await, ["bind last"], "the last pod of a Job has nobody to wait for");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_of_a_basic_group_waits_for_no_other() {
    let mut world = world();
    world.node("n1", "4");
    let group = json!({"metadata": {"namespace": "ns", "name": "g", "uid": "g"},
        "spec": {"schedulingPolicy": {"basic": {}}}});
    world.sources.of::<PodGroup>().apply(serde_json::from_value(group).expect("a group"));
    world.member("a", None, 0);
    assert_eq!(world.deeds().await, ["bind a"]);
    world.stop().await;
}
