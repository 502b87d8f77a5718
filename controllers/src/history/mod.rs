//! The revision history of pod templates, stored as ControllerRevisions, which `kubectl rollout history` and `undo`
//! read. StatefulSets and DaemonSets share it.
//!
//! Flow: template → [`Snapshot`] → [`current`] finds, renumbers or creates its revision → the [`oldest`] unused
//! ones are deleted.
//!
//! Invariants: a revision's data is byte for byte the patch that upstream's controllers write, so the histories of
//! migrated clusters continue. A template is recognised by its data, never by its hash.

mod snapshot;

use std::sync::Arc;

use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use kube::Api;
use kube::api::{DeleteParams, PostParams};
use pintle_client::object::controller_reference;
use serde::Serialize;

use crate::limits;
use crate::runtime::ownership::Owner;
use crate::runtime::{Lead, ReconcileError, api, delete_same, is_already_exists, update};

pub(crate) use snapshot::{Snapshot, template_of};

/// The owner, template and hash label from which revisions are made.
pub(crate) struct RevisionSource<'a, O> {
    pub owner: &'a O,
    pub template: &'a PodTemplateSpec,
    /// The label that carries the hash of a revision.
    pub hash_label: &'static str,
}

/// Puts `revisions` in the order they were rolled out in.
pub(crate) fn sort(revisions: &mut [Arc<ControllerRevision>]) {
    revisions.sort_by(|a, b| {
        let key = |one: &ControllerRevision| (one.revision, one.metadata.creation_timestamp.clone().map(|time| time.0));
        key(a).cmp(&key(b)).then_with(|| a.metadata.name.cmp(&b.metadata.name))
    });
}

/// The relation of the current template to the existing revisions.
#[derive(Debug, PartialEq)]
enum Standing {
    /// It is the newest of them.
    Newest(usize),
    /// It matches an older revision: a rollback.
    Back(usize),
    New,
}

/// Compares `snapshot` with `revisions`, which are in order.
fn standing(snapshot: &Snapshot, revisions: &[Arc<ControllerRevision>]) -> Standing {
    match revisions.iter().rposition(|revision| snapshot.is_of(revision)) {
        Some(at) if at + 1 == revisions.len() => Standing::Newest(at),
        Some(at) => Standing::Back(at),
        None => Standing::New,
    }
}

/// The revision of the present template: found among `revisions`, which are in order, moved to their end if it comes
/// back, or created. `collisions` counts names that were taken by other templates.
///
/// # Errors
/// [`ReconcileError`] if a write fails, also because the cache is behind: the next try has it newer.
pub(crate) async fn current<O: Owner + Serialize>(
    source: &RevisionSource<'_, O>,
    revisions: &[Arc<ControllerRevision>],
    collisions: &mut i32,
    lead: &Lead,
) -> Result<Arc<ControllerRevision>, ReconcileError> {
    let snapshot = Snapshot::of(source.template);
    let next = revisions.last().map_or(1, |last| last.revision.saturating_add(1));
    match standing(&snapshot, revisions) {
        Standing::Newest(at) => Ok(Arc::clone(&revisions[at])),
        Standing::Back(at) => renumber(&revisions[at], next, lead).await,
        Standing::New => match revisions.last() {
            // A newer server adds more defaults than the one that wrote the revision, which is not a change of the
            // template.
            Some(last) if snapshot.is_restored_by(source.owner, last) => Ok(Arc::clone(last)),
            _ => create(source, &snapshot, next, collisions, lead).await,
        },
    }
}

async fn renumber(
    revision: &ControllerRevision,
    number: i64,
    lead: &Lead,
) -> Result<Arc<ControllerRevision>, ReconcileError> {
    let name = revision.metadata.name.as_deref().unwrap_or_default();
    let changed = ControllerRevision { revision: number, ..revision.clone() };
    let written = update(&stored(&revision.metadata, lead), revision, &changed).await;
    written.map(Arc::new).map_err(api(format!("renumber revision {name}")))
}

async fn create<O: Owner>(
    source: &RevisionSource<'_, O>,
    snapshot: &Snapshot,
    number: i64,
    collisions: &mut i32,
    lead: &Lead,
) -> Result<Arc<ControllerRevision>, ReconcileError> {
    let revisions = stored(source.owner.meta(), lead);
    for _ in 0..limits::REVISION_NAMES {
        let revision = new_revision(source, snapshot, number, *collisions);
        let name = revision.metadata.name.as_deref().unwrap_or_default();
        match revisions.create(&PostParams::default(), &revision).await {
            Ok(created) => return Ok(Arc::new(created)),
            Err(error) if is_already_exists(&error) => (),
            Err(error) => return Err(api(format!("create revision {name}"))(error)),
        }
        match revisions.get_opt(name).await.map_err(api(format!("read revision {name}")))? {
            // The cache has not shown it yet.
            Some(taken) if snapshot.is_of(&taken) => return Ok(Arc::new(taken)),
            Some(_) => *collisions = collisions.saturating_add(1),
            None => (),
        }
    }
    Err(ReconcileError::Invalid("every name for a new revision is taken".to_owned()))
}

fn new_revision<O: Owner>(
    source: &RevisionSource<'_, O>,
    snapshot: &Snapshot,
    number: i64,
    collisions: i32,
) -> ControllerRevision {
    let hash = snapshot.hash(collisions);
    let meta = source.owner.meta();
    let labels = source.template.metadata.as_ref().and_then(|meta| meta.labels.clone());
    let mut labels = labels.unwrap_or_default();
    labels.insert(source.hash_label.to_owned(), hash.clone());
    ControllerRevision {
        metadata: ObjectMeta {
            name: Some(format!("{}-{hash}", prefix(meta.name.as_deref().unwrap_or_default()))),
            namespace: meta.namespace.clone(),
            labels: Some(labels),
            annotations: meta.annotations.clone(),
            owner_references: Some(vec![controller_reference(source.owner)]),
            ..ObjectMeta::default()
        },
        data: Some(RawExtension(snapshot.data().clone())),
        revision: number,
    }
}

/// As much of an owner's name as leaves room for a hash. Names are ASCII.
fn prefix(name: &str) -> &str {
    name.get(..limits::REVISION_PREFIX).unwrap_or(name)
}

/// The `surplus` oldest of `revisions`, which are in order, that are not `live`.
pub(crate) fn oldest(
    revisions: &[Arc<ControllerRevision>],
    live: impl Fn(&ControllerRevision) -> bool,
    surplus: usize,
) -> Vec<Arc<ControllerRevision>> {
    revisions.iter().filter(|revision| !live(revision)).take(surplus).cloned().collect()
}

/// Deletes a revision.
///
/// # Errors
/// [`ReconcileError`] on any failure but NotFound.
pub(crate) async fn delete(revision: &ControllerRevision, lead: &Lead) -> Result<(), ReconcileError> {
    let name = revision.metadata.name.as_deref().unwrap_or_default();
    let gone = delete_same(&stored(&revision.metadata, lead), &revision.metadata, DeleteParams::default()).await;
    gone.map(drop).map_err(api(format!("delete revision {name}")))
}

/// Tries to delete each of `revisions`, and returns the first error.
pub(crate) async fn delete_all(revisions: &[Arc<ControllerRevision>], lead: &Lead) -> Result<(), ReconcileError> {
    let mut result = Ok(());
    for revision in revisions {
        let deleted = delete(revision, lead).await;
        result = result.and(deleted);
    }
    result
}

fn stored(meta: &ObjectMeta, lead: &Lead) -> Api<ControllerRevision> {
    Api::namespaced(lead.client.clone(), meta.namespace.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::StatefulSet;
    use serde_json::json;

    fn template(image: &str) -> PodTemplateSpec {
        let value =
            json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "a", "image": image}]}});
        serde_json::from_value(value).expect("template")
    }

    fn revision(image: &str, number: i64) -> Arc<ControllerRevision> {
        let data = Some(RawExtension(Snapshot::of(&template(image)).data().clone()));
        Arc::new(ControllerRevision { data, revision: number, ..ControllerRevision::default() })
    }

    #[test]
    fn revision_is_found_by_template_at_any_position() {
        let mut revisions = vec![revision("b", 3), revision("a", 1), revision("c", 4)];
        sort(&mut revisions);
        let of = |image: &str| standing(&Snapshot::of(&template(image)), &revisions);
        assert_eq!(of("c"), Standing::Newest(2));
        assert_eq!(of("a"), Standing::Back(0));
        assert_eq!(of("d"), Standing::New);
    }

    #[test]
    fn revision_has_pod_labels_and_change_cause() {
        let metadata = json!({"name": "w".repeat(250), "namespace": "ns", "uid": "1",
            "annotations": {"kubernetes.io/change-cause": "new image"}});
        let set = json!({"metadata": metadata, "spec": {"selector": {}, "template": template("a")}});
        let set: StatefulSet = serde_json::from_value(set).expect("set");
        let template = template("a");
        let source = RevisionSource { owner: &set, template: &template, hash_label: "hash" };
        let made = new_revision(&source, &Snapshot::of(&template), 7, 0);
        let (meta, hash) = (made.metadata, Snapshot::of(&template).hash(0));
        assert_eq!(meta.name, Some(format!("{}-{hash}", "w".repeat(223))));
        assert_eq!(meta.labels, Some([("app".to_owned(), "web".to_owned()), ("hash".to_owned(), hash)].into()));
        assert_eq!(meta.annotations, set.metadata.annotations);
        assert_eq!(made.revision, 7);
    }

    #[tokio::test]
    async fn rollback_patches_only_the_revision_number() {
        use crate::runtime::fake_api::{FakeApi, ok};

        let api = FakeApi::new(|_, patch| {
            assert_eq!(*patch, json!({"revision": 5, "metadata": {"resourceVersion": "7"}}));
            ok()
        });
        let mut old = Arc::unwrap_or_clone(revision("a", 1));
        old.metadata =
            serde_json::from_value(json!({"namespace": "ns", "name": "a", "resourceVersion": "7"})).expect("metadata");

        renumber(&old, 5, &api.lead).await.expect("a patch");
        assert_eq!(api.take_writes(), ["PATCH /apis/apps/v1/namespaces/ns/controllerrevisions/a"]);
    }

    #[tokio::test]
    async fn denied_deletion_does_not_keep_the_other_revisions() {
        use crate::runtime::fake_api::{FakeApi, failure};

        let api = FakeApi::new(|_, _| failure(403, "Forbidden"));
        let revisions = ["a", "b"].map(|name| {
            let revision = serde_json::json!({"metadata": {"namespace": "ns", "name": name}});
            Arc::new(serde_json::from_value(revision).expect("a revision"))
        });

        assert!(delete_all(&revisions, &api.lead).await.is_err());
        assert_eq!(api.take_writes().len(), 2);
    }
}
