//! Device taint eviction: evicts the pods that use a DRA device with a `NoExecute` taint which their claim does not
//! tolerate. A taint comes from the device's ResourceSlice, or from a DeviceTaintRule.
//!
//! [`Evictions`] reconciles ResourceClaims, and [`RuleStatus`] reports in each rule how many pods it affects.
//!
//! Invariant: tolerations count from the taint's `timeAdded`, so a change of leader does not restart them.

mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{DeviceTaint, ResourceClaim, ResourceSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_client::object::{reference, time_now};
use pintle_client::reflector::Index;
use pintle_client::{Key, Recorder, SharedReflector};
use pintle_rules::device_taints::selects;
use pintle_rules::pod_view::PodView;
use pintle_rules::promoted::DeviceTaintRule;
use serde_json::json;

use crate::resource_claim::plan::claim_keys;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, evict, is_not_found, pods};

const IN_PROGRESS: &str = "EvictionInProgress";

pub(crate) struct Caches {
    claims: SharedReflector<ResourceClaim>,
    slices: SharedReflector<ResourceSlice>,
    rules: SharedReflector<DeviceTaintRule>,
    pods: SharedReflector<PodView>,
    claims_by_pool: Index<ResourceClaim>,
    slices_by_pool: Index<ResourceSlice>,
}

fn pool(driver: &str, name: &str) -> String {
    format!("{driver}/{name}")
}

fn created(meta: &ObjectMeta) -> Timestamp {
    meta.creation_timestamp.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0)
}

fn applies_to(rule: &DeviceTaintRule, claim: &ResourceClaim) -> bool {
    plan::devices(claim).iter().any(|one| selects(rule, &one.driver, &one.pool, &one.device))
}

/// When `taint` evicts the pods of `claim`, if it is on the devices that `rule` selects.
fn by_rule(claim: &ResourceClaim, rule: &DeviceTaintRule, taint: &DeviceTaint) -> Option<Timestamp> {
    let selected = plan::devices(claim).iter().filter(|one| selects(rule, &one.driver, &one.pool, &one.device));
    selected.filter_map(|device| plan::eviction_time(device, taint, created(&rule.metadata))).min()
}

impl Caches {
    pub(crate) fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        let (claims, slices) = (reflectors.of(), reflectors.of());
        let pools = |claim: &ResourceClaim| {
            plan::devices(claim).iter().map(|one| pool(&one.driver, &one.pool)).collect::<BTreeSet<_>>()
        };
        let claims_by_pool = Index::new(&claims, pools);
        let slices_by_pool =
            Index::new(&slices, |slice: &ResourceSlice| [pool(&slice.spec.driver, &slice.spec.pool.name)]);
        Self { claims, slices, rules: reflectors.of(), pods: reflectors.of(), claims_by_pool, slices_by_pool }
    }

    /// The scheduled pods that use the claim, and are neither finished nor terminating.
    fn users(&self, claim: &ResourceClaim) -> Vec<Arc<PodView>> {
        let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
        let consumers = claim.status.iter().flat_map(|status| status.reserved_for.iter().flatten());
        let found = consumers.filter_map(|consumer| {
            let pod = self.pods.get(&Key::new(namespace, &consumer.name))?;
            let is_scheduled = pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
            (pod.metadata.uid.as_ref() == Some(&consumer.uid) && is_scheduled && pod.is_active()).then_some(pod)
        });
        found.collect()
    }

    fn eviction_time(&self, claim: &ResourceClaim) -> Option<Timestamp> {
        let mut times: Vec<Timestamp> =
            self.rules.list().iter().filter_map(|rule| by_rule(claim, rule, &rule.spec.taint)).collect();
        for allocated in plan::devices(claim) {
            let slices = self.slices_by_pool.get(&pool(&allocated.driver, &allocated.pool));
            // A newer generation of the pool replaces the taints of older slices.
            let newest = slices.iter().map(|slice| slice.spec.pool.generation).max();
            for slice in slices.iter().filter(|slice| Some(slice.spec.pool.generation) == newest) {
                let devices = slice.spec.devices.iter().flatten().filter(|device| device.name == allocated.device);
                let taints = devices.flat_map(|device| device.taints.iter().flatten());
                times
                    .extend(taints.filter_map(|taint| plan::eviction_time(allocated, taint, created(&slice.metadata))));
            }
        }
        times.into_iter().min()
    }

    fn rules_of(&self, claim: &ResourceClaim) -> Vec<Key> {
        self.rules.list().iter().filter(|rule| applies_to(rule, claim)).map(|rule| Key::of(&rule.metadata)).collect()
    }
}

pub(crate) struct Evictions {
    caches: Arc<Caches>,
    recorder: Recorder,
}

impl Evictions {
    pub(crate) fn new(context: &Context, caches: Arc<Caches>) -> Self {
        Self { caches, recorder: context.recorder(Self::NAME) }
    }
}

impl Controller for Evictions {
    const NAME: &'static str = "device-taint-eviction-controller";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.caches.claims);
        intake.mapped(&self.caches.pods, claim_keys);
        let caches = Arc::clone(&self.caches);
        intake.mapped(&self.caches.slices, move |slice| {
            // A slice without taints matters too: its deletion can make a tainted slice the pool's newest.
            let claims = caches.claims_by_pool.get(&pool(&slice.spec.driver, &slice.spec.pool.name));
            claims.into_iter().map(|claim| Key::of(&claim.metadata))
        });
        let caches = Arc::clone(&self.caches);
        intake.mapped(&self.caches.rules, move |rule| {
            let claims = caches.claims.list().into_iter().filter(|claim| applies_to(rule, claim));
            claims.map(|claim| Key::of(&claim.metadata)).collect::<Vec<_>>()
        });
    }

    fn all(&self) -> Vec<Key> {
        self.caches.claims.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(claim) = self.caches.claims.get(key) else { return Ok(Outcome::Done) };
        let Some(at) = self.caches.eviction_time(&claim) else { return Ok(Outcome::Done) };
        let left = pods::since(at, pods::now());
        if !left.is_zero() {
            return Ok(Outcome::After(left));
        }

        let mut result = Ok(());
        for pod in self.caches.users(&claim) {
            self.recorder.normal(reference(&*pod), "DeviceTaintManagerEviction", "Marking for deletion");
            let message = "Device Taint manager: deleting due to NoExecute taint";
            let evicted = evict(&pod, "DeletionByDeviceTaintManager", message, lead).await;
            result = result.and(evicted);
        }
        result.map(|()| Outcome::Done)
    }
}

pub(crate) struct RuleStatus {
    caches: Arc<Caches>,
}

impl RuleStatus {
    pub(crate) fn new(caches: Arc<Caches>) -> Self {
        Self { caches }
    }
}

impl Controller for RuleStatus {
    const NAME: &'static str = "device-taint-rule-status";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.caches.rules);
        let caches = Arc::clone(&self.caches);
        intake.mapped(&self.caches.claims, move |claim| caches.rules_of(claim));
        let caches = Arc::clone(&self.caches);
        intake.mapped(&self.caches.pods, move |pod| {
            let claims = claim_keys(pod).into_iter().filter_map(|key| caches.claims.get(&key));
            claims.flat_map(|claim| caches.rules_of(&claim)).collect::<Vec<_>>()
        });
    }

    fn all(&self) -> Vec<Key> {
        self.caches.rules.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(rule) = self.caches.rules.get(key) else { return Ok(Outcome::Done) };
        let evicting = DeviceTaint { effect: plan::NO_EXECUTE.to_owned(), ..rule.spec.taint.clone() };
        let claims = self.caches.claims.list().into_iter().filter(|claim| by_rule(claim, &rule, &evicting).is_some());
        let affected: BTreeSet<Key> =
            claims.flat_map(|claim| self.caches.users(&claim)).map(|pod| Key::of(&pod.metadata)).collect();
        let (is_evicting, reason, message) = plan::progress(&rule.spec.taint.effect, affected.len());
        let (status, generation) = (if is_evicting { "True" } else { "False" }, rule.metadata.generation);
        let mut conditions = rule.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let known = conditions.find(|condition| condition.type_ == IN_PROGRESS && condition.status == status);
        if known.is_some_and(|known| known.message == message && known.observed_generation == generation) {
            return Ok(Outcome::Done);
        }
        let since = known.map_or_else(time_now, |known| known.last_transition_time.clone());
        let condition = json!({"type": IN_PROGRESS, "status": status, "reason": reason, "message": message,
            "observedGeneration": generation, "lastTransitionTime": since});
        let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
        let stored: Api<DeviceTaintRule> = Api::all(lead.client.clone());
        match stored.patch_status(&key.name, &PatchParams::default(), &patch).await {
            Err(error) if !is_not_found(&error) => Err(api("write the status of a DeviceTaintRule")(error)),
            _ => Ok(Outcome::Done),
        }
    }
}

#[cfg(test)]
mod tests {
    use pintle_client::WorkQueue;
    use serde_json::from_value;

    use super::*;
    use crate::runtime::fake_api::{self, FakeApi, failure, ok};

    #[tokio::test]
    async fn denied_eviction_does_not_block_the_other_users_of_a_claim() {
        let context = fake_api::context();
        let caches = Arc::new(Caches::new(&context));
        let consumers = ["denied", "other"].map(|name| {
            let pod = json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "spec": {"nodeName": "n"}});
            caches.pods.apply(from_value(pod).expect("a pod"));
            json!({"resource": "pods", "name": name, "uid": name})
        });
        let allocation = json!({"devices": {"results": [{"driver": "gpu", "pool": "p", "device": "d"}]}});
        let claim = json!({"metadata": {"namespace": "ns", "name": "c"},
            "status": {"allocation": allocation, "reservedFor": consumers}});
        caches.claims.apply(from_value(claim).expect("a claim"));
        let taint = json!({"key": "hot", "effect": "NoExecute", "timeAdded": "2001-01-01T00:00:00Z"});
        let slice = json!({"metadata": {"name": "s"},
            "spec": {"driver": "gpu", "pool": {"name": "p"}, "devices": [{"name": "d", "taints": [taint]}]}});
        caches.slices.apply(from_value(slice).expect("a slice"));
        let api = FakeApi::new(|request, _| if request.contains("/denied") { failure(403, "Forbidden") } else { ok() });

        assert!(
            Evictions::new(&context, Arc::clone(&caches)).reconcile(&Key::new("ns", "c"), &api.lead).await.is_err()
        );
        assert!(api.take_writes().contains(&"DELETE /api/v1/namespaces/ns/pods/other".to_owned()));

        let newer =
            json!({"metadata": {"name": "t"}, "spec": {"driver": "gpu", "pool": {"name": "p", "generation": 2}}});
        caches.slices.apply(from_value(newer).expect("a slice"));
        assert_eq!(caches.eviction_time(&caches.claims.list()[0]), None, "the tainted slice is outdated");
    }

    /// How many claims `change` enqueues, given one allocated claim.
    fn enqueued_by(change: impl FnOnce(&Caches)) -> usize {
        let context = fake_api::context();
        let caches = Arc::new(Caches::new(&context));
        let allocation = json!({"devices": {"results": [{"driver": "gpu", "pool": "p", "device": "d"}]}});
        let claim = json!({"metadata": {"namespace": "ns", "name": "c"}, "status": {"allocation": allocation}});
        caches.claims.apply(from_value(claim).expect("a claim"));
        let slice = json!({"metadata": {"name": "s"}, "spec": {"driver": "gpu", "pool": {"name": "p"}}});
        caches.slices.apply(from_value(slice).expect("a slice"));

        let intake = Intake::default();
        Evictions::new(&context, Arc::clone(&caches)).watch(&intake);
        let queue: WorkQueue<Key> = WorkQueue::new();
        let _open = intake.open(queue.clone());
        change(&caches);
        queue.len()
    }

    #[tokio::test]
    async fn deletion_of_an_untainted_slice_enqueues_the_claims_of_its_pool() {
        assert_eq!(enqueued_by(|caches| caches.slices.remove(ResourceSlice::clone(&caches.slices.list()[0]))), 1);
    }

    #[tokio::test]
    async fn bound_pod_enqueues_its_extended_resource_claim() {
        let status = json!({"extendedResourceClaimStatus": {"resourceClaimName": "c", "requestMappings": []}});
        let pod = json!({"metadata": {"namespace": "ns", "name": "p"}, "spec": {"nodeName": "n"}, "status": status});
        assert_eq!(enqueued_by(|caches| caches.pods.apply(from_value(pod).expect("a pod"))), 1);
    }
}
