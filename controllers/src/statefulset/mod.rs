//! The StatefulSet controller: maintains pods with stable names and their own PVCs, and rolls out templates in order.
//!
//! Flow: events of StatefulSets, pods and PVCs → adopt pods and revisions → [`plan`] → PVCs, then pods → status →
//! delete old revisions.
//!
//! Invariants: nothing is decided until the expectations are satisfied ([`OwnedPods`]). A pod's name is derived from
//! its ordinal, so there are never two pods with one identity.

mod claims;
mod identity;
mod plan;
mod status;
mod work;

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet, StatefulSetSpec, StatefulSetStatus};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pintle_client::object::controller_of;
use pintle_client::{Index, Key, LabelQuery, SharedReflector};
use pintle_rules::pod_view::PodView;
use pintle_rules::selector::InvalidOperator;

use crate::history::{self, RevisionSource};
use crate::limits;
use crate::runtime::ownership::{Claim, claim, settle};
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, OwnedPods, PodOwner, ReconcileError, Written, pods};
use plan::{Input, Version};

impl PodOwner for StatefulSet {
    fn min_ready_seconds(&self) -> i32 {
        self.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or(0)
    }

    fn selector(&self) -> Result<LabelQuery, InvalidOperator> {
        LabelQuery::compile(self.spec.as_ref().map(|spec| &spec.selector))
    }
}

/// The controller of stateful sets.
pub struct StatefulSets {
    pods: OwnedPods<StatefulSet>,
    claims: SharedReflector<PersistentVolumeClaim>,
    revisions: Index<ControllerRevision>,
    written: Written,
}

impl StatefulSets {
    pub fn new(context: &Context) -> Self {
        Self {
            pods: OwnedPods::new(context, Self::NAME),
            claims: context.reflectors.of(),
            revisions: Index::by_controller(&context.reflectors.of()),
            written: Written::default(),
        }
    }

    /// The revisions of `set` in order, orphaned ones adopted.
    async fn history(&self, set: &StatefulSet, lead: &Lead) -> Result<Vec<Arc<ControllerRevision>>, ReconcileError> {
        let selector = set.selector().map_err(|error| ReconcileError::Invalid(error.to_string()))?;
        let meta = &set.metadata;
        let uid = meta.uid.as_deref().unwrap_or_default();
        let all = self.revisions.owned_and_orphaned(uid, meta.namespace.as_deref().unwrap_or_default());
        let claim = Claim { release: Vec::new(), ..claim(meta, &selector, all) };
        let mut revisions = settle(set, claim, lead).await?;
        history::sort(&mut revisions);
        Ok(revisions)
    }

    async fn sync(
        &self,
        key: &Key,
        set: &StatefulSet,
        spec: &StatefulSetSpec,
        own: &[Arc<PodView>],
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let before = set.status.clone().unwrap_or_default();
        let revisions = self.history(set, lead).await?;
        let source =
            RevisionSource { owner: set, template: &spec.template, hash_label: "controller.kubernetes.io/hash" };
        let mut collisions = before.collision_count.unwrap_or(0);
        let update = history::current(&source, &revisions, &mut collisions, lead).await?;
        let current = revisions.iter().find(|one| one.metadata.name == before.current_revision).unwrap_or(&update);
        let template = history::template_of(current)
            .ok_or_else(|| ReconcileError::Invalid("the current revision holds no pod template".to_owned()))?;
        let name = |revision: &ControllerRevision| revision.metadata.name.clone().unwrap_or_default();
        let (current, update) = (name(current), name(&update));
        let plan = plan::plan(&Input {
            set,
            spec,
            pods: own,
            current: Version { name: &current, template: &template },
            update: Version { name: &update, template: &spec.template },
            claims: &|name| self.claims.get(&Key::new(&*key.namespace, name)),
            now: pods::now(),
        });
        let done = self.execute(key, set, &plan, lead).await;
        let mut status = StatefulSetStatus { collision_count: Some(collisions), ..plan.status };
        if done.is_err() {
            status.current_replicas = status.current_replicas.map(|count| count + plan.replaced);
        }
        let published = self.publish(key, set, status, lead).await;

        let expired = expired(spec, &revisions, [current.as_str(), update.as_str()], own);
        let pruned = history::delete_all(&expired, lead).await;
        done.and(published).and(pruned)
    }
}

/// The revisions beyond `revisionHistoryLimit`. Those that the status names or that pods still run do not count.
fn expired(
    spec: &StatefulSetSpec,
    revisions: &[Arc<ControllerRevision>],
    in_status: [&str; 2],
    own: &[Arc<PodView>],
) -> Vec<Arc<ControllerRevision>> {
    let live = |revision: &ControllerRevision| {
        let name = revision.metadata.name.as_deref().unwrap_or_default();
        name == in_status[0] || name == in_status[1] || own.iter().any(|pod| identity::revision(pod) == name)
    };
    let old = revisions.iter().filter(|revision| !live(revision)).count();
    let limit = usize::try_from(spec.revision_history_limit.unwrap_or(10)).unwrap_or(usize::MAX);
    history::oldest(revisions, live, old.saturating_sub(limit))
}

/// True if `set` gives one of its pods a PVC with this name. Labels cannot tell: a PVC gets only the selector's
/// `matchLabels`, and one that a user created may have none.
fn is_claim_of(set: &StatefulSet, name: &str) -> bool {
    let Some(ordinal) = name.rsplit_once('-').and_then(|(_, digits)| digits.parse::<i64>().ok()) else { return false };
    let templates = set.spec.as_ref().and_then(|spec| spec.volume_claim_templates.as_deref()).unwrap_or_default();
    templates.iter().any(|template| claims::name(template, set, ordinal) == name)
}

impl Controller for StatefulSets {
    const NAME: &'static str = "statefulset-controller";

    fn watch(&self, intake: &Intake) {
        self.pods.watch(intake);
        // A pod may be waiting for the deletion of its old PVC. And a scale-down may have been undone before the cache
        // showed that the pod owns its PVC, which would then be deleted with the pod.
        let (sets, intake) = (self.pods.owners.clone(), intake.clone());
        self.claims.on_event(move |event| {
            let owner = controller_of(&event.object().metadata);
            if event.is_deleted() || owner.is_some_and(|owner| owner.kind == "Pod") {
                let key = Key::of(&event.object().metadata);
                for set in sets.in_namespace(&key.namespace) {
                    if is_claim_of(&set, &key.name) {
                        intake.add(Key::of(&set.metadata));
                    }
                }
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.pods.owners.keys()
    }

    fn begin(&self) {
        self.pods.begin();
        self.written.clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(set) = self.pods.owners.get(key) else {
            self.pods.forget(key);
            self.written.forget(key);
            return Ok(Outcome::Done);
        };
        // The status decides the revision of new pods. The event of the last write requeues the set.
        if self.written.is_ahead_of(&set.metadata) {
            return Ok(Outcome::Done);
        }
        if !self.pods.trust_cache(key, lead).await {
            return Ok(Outcome::After(limits::EXPECTATION));
        }
        let Some(spec) = &set.spec else { return Ok(Outcome::Done) };
        let own = self.pods.claim(&set, |pod| identity::ordinal(&key.name, pod).is_some(), lead).await?;
        self.pods.requeue_when_available(key, &set, &own);
        if set.metadata.deletion_timestamp.is_none() {
            self.sync(key, &set, spec, &own, lead).await?;
        } else {
            let before = set.status.clone().unwrap_or_default();
            let name = |name: &Option<String>| name.clone().unwrap_or_default();
            let revisions = (name(&before.current_revision), name(&before.update_revision));
            let mut status = status::count(&set, &own, (&revisions.0, &revisions.1), pods::now());
            status::complete(&mut status, spec);
            self.publish(key, &set, status, lead).await?;
        }
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake_api::{self, FakeApi};
    use serde_json::json;

    #[test]
    fn oldest_unused_revisions_beyond_history_limit_expire() {
        let all: [Arc<ControllerRevision>; 5] = ["a", "b", "c", "d", "e"].map(|name| {
            Arc::new(serde_json::from_value(json!({"metadata": {"name": name}, "revision": 1})).expect("revision"))
        });
        let pod = json!({"metadata": {"labels": {"controller-revision-hash": "a"}}});
        let own: [Arc<PodView>; 1] = [Arc::new(serde_json::from_value(pod).expect("pod"))];
        for (limit, want) in [(None, ""), (Some(2), ""), (Some(1), "b"), (Some(0), "b c")] {
            let spec = StatefulSetSpec { revision_history_limit: limit, ..StatefulSetSpec::default() };
            let expired = expired(&spec, &all, ["d", "e"], &own);
            let names: Vec<_> = expired.iter().filter_map(|one| one.metadata.name.clone()).collect();
            assert_eq!(names.join(" "), want, "{limit:?}");
        }
    }

    #[test]
    fn pvc_is_matched_to_its_statefulset_by_name() {
        let spec = json!({"selector": {}, "template": {}, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
        let set: StatefulSet = serde_json::from_value(json!({"metadata": {"name": "web"}, "spec": spec})).expect("set");
        for (name, want) in [("data-web-12", true), ("data-web", false), ("logs-web-0", false), ("data-db-0", false)] {
            assert_eq!(is_claim_of(&set, name), want, "{name}");
        }
    }

    #[tokio::test]
    async fn nothing_is_planned_until_the_cache_shows_the_written_status() {
        let object = |version: &str| {
            let metadata = json!({"name": "web", "namespace": "ns", "uid": "set", "resourceVersion": version});
            json!({"metadata": metadata, "spec": {"selector": {}, "template": {}}})
        };
        let stale: StatefulSet = serde_json::from_value(object("1")).expect("set");
        let server = FakeApi::new(move |_, _| (200, object("2")));
        let controller = StatefulSets::new(&fake_api::context());
        let key = Key::new("ns", "web");

        controller.publish(&key, &stale, StatefulSetStatus::default(), &server.lead).await.expect("written");
        controller.pods.owners.apply(stale);
        controller.reconcile(&key, &server.lead).await.expect("skipped");
        assert_eq!(server.take_writes(), ["PATCH /apis/apps/v1/namespaces/ns/statefulsets/web/status"]);
    }
}
