//! Stateful sets as scripts: sizes and templates change, pods follow, and the trace says in which order.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};

use super::*;

struct World {
    set: StatefulSet,
    pods: Vec<PodView>,
    claims: HashMap<String, Arc<PersistentVolumeClaim>>,
    templates: HashMap<String, PodTemplateSpec>,
    /// Pods that do not become ready.
    broken: Vec<String>,
    made: usize,
    trace: Vec<String>,
}

impl World {
    fn new(spec: Value) -> Self {
        let mut full = json!({"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "template": template("v1"),
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}});
        full.as_object_mut().expect("object").extend(spec.as_object().cloned().expect("object"));
        let metadata = json!({"name": "web", "namespace": "ns", "uid": "set", "generation": 1});
        let set = serde_json::from_value(json!({"metadata": metadata, "spec": full})).expect("set");
        let templates = HashMap::new();
        let (pods, claims, broken, trace) = (Vec::new(), HashMap::new(), Vec::new(), Vec::new());
        Self { set, pods, claims, templates, broken, made: 0, trace }
    }

    fn spec(&mut self) -> &mut StatefulSetSpec {
        self.set.spec.as_mut().expect("spec")
    }

    fn image(&mut self, image: &str) {
        self.spec().template = serde_json::from_value(template(image)).expect("template");
    }

    fn partition(&mut self, partition: i32) {
        let strategy = self.spec().update_strategy.as_mut().expect("strategy");
        strategy.rolling_update.as_mut().expect("rolling").partition = Some(partition);
    }

    fn plan(&mut self) -> Plan {
        let spec = self.set.spec.clone().expect("spec");
        let update = image_of(&spec.template);
        self.templates.insert(update.clone(), spec.template.clone());
        let before = self.set.status.as_ref().and_then(|status| status.current_revision.clone());
        let current = before.unwrap_or_else(|| update.clone());
        let pods: Vec<_> = self.pods.iter().cloned().map(Arc::new).collect();
        plan(&Input {
            set: &self.set,
            spec: &spec,
            pods: &pods,
            current: Version { name: &current, template: &self.templates[&current] },
            update: Version { name: &update, template: &spec.template },
            claims: &|name| self.claims.get(name).cloned(),
            now: "2026-01-01T01:00:00Z".parse().expect("time"),
        })
    }

    /// One reconcile; what it did.
    fn reconcile(&mut self) -> String {
        let plan = self.plan();
        self.set.status = Some(plan.status);
        let done: Vec<String> = plan.steps.into_iter().flat_map(|step| self.take(step)).collect();
        self.trace.extend(done.iter().cloned());
        done.join(" ")
    }

    fn take(&mut self, step: Step) -> Vec<String> {
        let mut done = Vec::new();
        for write in step.claims {
            if let claims::Write::Create(claim) = write {
                let name = claim.metadata.name.clone().expect("name");
                done.push(format!("+{name}"));
                self.claims.insert(name, Arc::new(*claim));
            }
        }
        let name = step.pod.metadata.name.clone().expect("name");
        match step.act {
            Act::Create(_) => {
                assert!(self.pods.iter().all(|pod| pod.metadata.name != step.pod.metadata.name), "{name} twice");
                done.push(format!("+{name}:{}", identity::revision(&step.pod)));
                self.made += 1;
                let mut pod = (*step.pod).clone();
                pod.metadata.uid = Some(self.made.to_string());
                self.pods.push(pod);
            }
            Act::Delete => {
                done.push(format!("-{name}"));
                self.pods.retain(|pod| pod.metadata.uid != step.pod.metadata.uid);
            }
            Act::Update | Act::Keep => (),
        }
        done
    }

    /// The nodes: pods that are not broken become ready.
    fn run_pods(&mut self) {
        for pod in &mut self.pods {
            let ready = !self.broken.contains(pod.metadata.name.as_ref().expect("name"));
            set_phase(pod, "Running", ready);
        }
    }

    /// Reconciles and lets pods follow until nothing happens; the trace since the last call.
    fn settle(&mut self) -> String {
        self.run_pods();
        for _ in 0..100 {
            let before = self.set.status.clone();
            let done = self.reconcile();
            self.run_pods();
            if done.is_empty() && before == self.set.status {
                return std::mem::take(&mut self.trace).join(" ");
            }
        }
        panic!("does not settle: {:?}", self.trace);
    }

    fn status(&self) -> StatefulSetStatus {
        self.set.status.clone().expect("status")
    }
}

fn template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "a", "image": image}]}})
}

fn image_of(template: &PodTemplateSpec) -> String {
    template.spec.as_ref().and_then(|spec| spec.containers[0].image.clone()).expect("image")
}

fn set_phase(pod: &mut PodView, phase: &str, ready: bool) {
    let ready = if ready { "True" } else { "False" };
    let status = json!({"phase": phase,
        "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:00:00Z"}]});
    pod.status = serde_json::from_value(status).expect("status");
}

#[test]
fn pods_are_created_in_order_and_deleted_in_reverse() {
    let mut world = World::new(json!({}));
    assert_eq!(world.reconcile(), "+web-0:v1");
    assert_eq!(world.reconcile(), "", "the first is not ready");
    assert_eq!(world.settle(), "+web-0:v1 +web-1:v1 +web-2:v1");
    world.spec().replicas = Some(1);
    assert_eq!(world.reconcile(), "-web-2");
    assert_eq!(world.settle(), "-web-2 -web-1");
    let status = world.status();
    assert_eq!((status.replicas, status.ready_replicas, status.available_replicas), (1, Some(1), Some(1)));
}

#[test]
fn parallel_pod_management_does_not_wait() {
    let mut world = World::new(json!({"podManagementPolicy": "Parallel"}));
    assert_eq!(world.reconcile(), "+web-0:v1 +web-1:v1 +web-2:v1");
    world.spec().replicas = Some(0);
    assert_eq!(world.reconcile(), "-web-2 -web-1 -web-0");
    world.spec().replicas = Some(i32::MAX);
    assert_eq!(world.plan().steps.len(), limits::POD_BURST);
}

#[test]
fn large_spec_creates_fewer_pods_per_reconcile() {
    let templates: Vec<Value> = (0..3000).map(|n| json!({"metadata": {"name": format!("data-{n}")}})).collect();
    let spec = json!({"podManagementPolicy": "Parallel", "replicas": 500, "volumeClaimTemplates": templates});
    let steps = World::new(spec).plan().steps.len();
    assert!((1..10).contains(&steps), "{steps}");
}

#[test]
fn ordinals_begin_at_configured_start() {
    let mut world = World::new(json!({"replicas": 2, "ordinals": {"start": 5}}));
    assert_eq!(world.settle(), "+web-5:v1 +web-6:v1");
    world.spec().ordinals = None;
    assert_eq!(world.settle(), "+web-0:v1 +web-1:v1 -web-6 -web-5");
}

#[test]
fn rolling_update_proceeds_from_highest_ordinal_down() {
    let mut world = World::new(json!({}));
    world.settle();
    world.image("v2");
    assert_eq!(world.reconcile(), "-web-2");
    let status = world.status();
    assert_eq!((status.current_revision.as_deref(), status.update_revision.as_deref()), (Some("v1"), Some("v2")));
    assert_eq!((status.current_replicas, status.updated_replicas), (Some(2), Some(0)));
    assert_eq!(world.settle(), "-web-2 +web-2:v2 -web-1 +web-1:v2 -web-0 +web-0:v2");
    let status = world.status();
    assert_eq!((status.current_revision.as_deref(), status.current_replicas), (Some("v2"), Some(3)));
}

#[test]
fn pods_below_partition_keep_current_revision() {
    let mut world = World::new(json!({}));
    world.settle();
    world.partition(2);
    world.image("v2");
    assert_eq!(world.settle(), "-web-2 +web-2:v2");
    world.pods.retain(|pod| pod.metadata.name.as_deref() != Some("web-0"));
    assert_eq!(world.settle(), "+web-0:v1");
    assert_eq!(world.status().current_revision.as_deref(), Some("v1"));
    world.partition(0);
    assert_eq!(world.settle(), "-web-1 +web-1:v2 -web-0 +web-0:v2");
}

#[test]
fn max_unavailable_replaces_several_pods_at_once() {
    let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0, "maxUnavailable": 2}});
    let mut world = World::new(json!({"replicas": 4, "podManagementPolicy": "Parallel", "updateStrategy": rolling}));
    world.settle();
    world.image("v2");
    assert_eq!(world.reconcile(), "-web-3 -web-2");
    assert_eq!(world.reconcile(), "+web-2:v2 +web-3:v2");
    assert_eq!(world.reconcile(), "", "they are not ready");
    world.run_pods();
    assert_eq!(world.reconcile(), "-web-1 -web-0");
}

#[test]
fn on_delete_strategy_replaces_only_deleted_pods() {
    let mut world = World::new(json!({"updateStrategy": {"type": "OnDelete"}}));
    world.settle();
    world.image("v2");
    assert_eq!(world.settle(), "");
    world.pods.remove(1);
    assert_eq!(world.settle(), "+web-1:v2");
    assert_eq!(world.status().current_revision.as_deref(), Some("v1"));

    world.pods.clear();
    world.settle();
    assert_eq!(world.status().current_revision.as_deref(), Some("v2"));
}

#[test]
fn broken_pod_blocks_ordered_statefulset_until_deleted() {
    let mut world = World::new(json!({}));
    world.settle();
    world.image("v2");
    assert_eq!(world.reconcile(), "-web-2");
    world.broken = vec!["web-2".to_owned()];
    assert_eq!(world.settle(), "-web-2 +web-2:v2");
    world.image("v1");
    assert_eq!(world.settle(), "", "going back does not replace what never became ready");
    world.broken.clear();
    world.pods.retain(|pod| pod.metadata.name.as_deref() != Some("web-2"));
    assert_eq!(world.settle(), "+web-2:v1");
    world.spec().replicas = Some(1);
    world.broken = vec!["web-0".to_owned()];
    world.run_pods();
    assert_eq!(world.settle(), "", "nothing is taken away while one of those that stay is down");
}

#[test]
fn scale_down_deletes_highest_pod_if_it_is_the_only_unhealthy_one() {
    let mut world = World::new(json!({}));
    world.settle();
    world.spec().replicas = Some(0);
    world.broken = vec!["web-1".to_owned(), "web-2".to_owned()];
    world.run_pods();
    assert_eq!(world.settle(), "");
    world.broken = vec!["web-2".to_owned()];
    world.run_pods();
    assert_eq!(world.settle(), "-web-2 -web-1 -web-0");
}

#[test]
fn succeeded_and_failed_pods_are_recreated() {
    let mut world = World::new(json!({}));
    world.settle();
    for phase in ["Failed", "Succeeded"] {
        set_phase(&mut world.pods[0], phase, false);
        assert_eq!(world.reconcile().chars().next(), Some('-'));
        assert_eq!(world.settle().matches('+').count(), 1);
    }
}

#[test]
fn pvcs_are_created_before_their_pod_and_outlive_it() {
    let claims = json!([{"metadata": {"name": "data"}, "spec": {}}]);
    let mut world = World::new(json!({"replicas": 1, "volumeClaimTemplates": claims}));
    assert_eq!(world.settle(), "+data-web-0 +web-0:v1");
    world.pods.clear();
    assert_eq!(world.settle(), "+web-0:v1");
    let retention = json!({"whenScaled": "Delete", "whenDeleted": "Retain"});
    world.spec().persistent_volume_claim_retention_policy = serde_json::from_value(retention).expect("policy");
    let former = json!([{"apiVersion": "v1", "kind": "Pod", "name": "web-0", "uid": "0"}]);
    let claim = json!({"metadata": {"name": "data-web-0", "ownerReferences": former}});
    world.claims.insert("data-web-0".to_owned(), Arc::new(serde_json::from_value(claim).expect("claim")));
    world.pods.clear();
    assert_eq!(world.settle(), "", "the claim still goes with the pod that was");
    world.claims.clear();
    assert_eq!(world.settle(), "+data-web-0 +web-0:v1");
}

#[test]
fn pod_is_available_after_min_ready_seconds() {
    let mut world = World::new(json!({"minReadySeconds": 7200}));
    assert_eq!(world.settle(), "+web-0:v1");
    assert_eq!((world.status().ready_replicas, world.status().available_replicas), (Some(1), Some(0)));
}

/// A `Parallel` set whose three pods are ready.
fn parallel_set(max_unavailable: i32) -> World {
    let rolling =
        json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0, "maxUnavailable": max_unavailable}});
    let mut world = World::new(json!({"podManagementPolicy": "Parallel", "updateStrategy": rolling}));
    world.settle();
    world
}

#[test]
fn parallel_statefulset_rolls_back_from_a_broken_template() {
    let mut world = parallel_set(1);
    world.image("v2");
    world.reconcile();
    world.broken = vec!["web-2".to_owned()];
    assert_eq!(world.settle(), "-web-2 +web-2:v2");

    world.image("v1");
    assert_eq!(world.reconcile(), "-web-2");
    assert_eq!(world.status().current_replicas, Some(2), "the deleted pod was not of the current revision");
    assert_eq!(world.reconcile(), "+web-2:v1");
}

#[test]
fn unavailable_pods_are_replaced_first_and_count_against_the_budget() {
    let first_step = |max_unavailable: i32, partition: i32| {
        let mut world = parallel_set(max_unavailable);
        world.partition(partition);
        set_phase(&mut world.pods[0], "Running", false);
        world.image("v2");
        world.reconcile()
    };

    assert_eq!(first_step(1, 0), "-web-0");
    assert_eq!(first_step(2, 0), "-web-0 -web-2");
    assert_eq!(first_step(1, 1), "");
    assert_eq!(first_step(2, 1), "-web-2");
}

#[test]
fn ready_pods_within_min_ready_seconds_are_not_replaced_at_once() {
    let mut world = parallel_set(1);
    world.spec().min_ready_seconds = Some(86_400);
    world.image("v2");
    assert_eq!(world.reconcile(), "");

    world.spec().min_ready_seconds = None;
    assert_eq!(world.reconcile(), "-web-2");
}

#[test]
fn absent_max_unavailable_means_one() {
    let mut world = World::new(json!({"podManagementPolicy": "Parallel"}));
    world.settle();
    set_phase(&mut world.pods[0], "Running", false);
    world.image("v2");
    assert_eq!(world.reconcile(), "-web-0");
}

#[test]
fn parallel_statefulset_without_rolling_update_settings_replaces_an_unready_pod_once() {
    let mut world = World::new(json!({"podManagementPolicy": "Parallel", "updateStrategy": {"type": "RollingUpdate"}}));
    world.settle();
    world.broken = vec!["web-0".to_owned()];
    world.image("v2");
    assert_eq!(world.settle(), "-web-0 +web-0:v2");
}
