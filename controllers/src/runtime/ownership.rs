//! Controller references in `ownerReferences`: which objects an owner controls, should adopt, and should release
//! (upstream's ControllerRefManager).
//!
//! Invariants: an object with another controller is never touched. An owner that is being deleted adopts nothing.

use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Patch, PatchParams};
use kube::core::{NamespaceResourceScope, Status};
use kube::{Api, Resource};
use pintle_client::object::{controller_of, controller_reference, reference};
use pintle_client::{LabelQuery, Recorder};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::error::{ReconcileError, api, is_denied, is_not_found, is_recreated, message};
use crate::runtime::Lead;

/// The objects of an owner's namespace, sorted by their relation to it.
#[derive(Debug)]
pub struct Claim<K> {
    /// Controlled by the owner and matching.
    pub owned: Vec<Arc<K>>,
    /// Matching and controlled by nobody.
    pub adopt: Vec<Arc<K>>,
    /// Controlled by the owner and not matching any more.
    pub release: Vec<Arc<K>>,
}

/// Sorts `candidates` by their relation to `owner`, which selects with `selector`.
pub fn claim<K: Resource>(owner: &ObjectMeta, selector: &LabelQuery, candidates: Vec<Arc<K>>) -> Claim<K> {
    let mut claim = Claim { owned: Vec::new(), adopt: Vec::new(), release: Vec::new() };
    let going = owner.deletion_timestamp.is_some();
    for object in candidates {
        let meta = object.meta();
        // An owner reference cannot cross namespaces, whatever uid it names.
        if meta.namespace != owner.namespace {
            continue;
        }
        let matches = selector.matches(meta.labels.as_ref());
        match controller_of(meta) {
            Some(reference) if Some(&reference.uid) != owner.uid.as_ref() => (),
            Some(_) if matches => claim.owned.push(object),
            Some(_) if !going => claim.release.push(object),
            None if matches && !going && meta.deletion_timestamp.is_none() => claim.adopt.push(object),
            Some(_) | None => (),
        }
    }
    claim
}

/// Does the adoptions and releases of `claim` and returns what `owner` controls then.
///
/// # Errors
/// [`ReconcileError`] if a patch fails for another reason than that the object is gone, or a conflict if there is
/// something to adopt and `owner` has been deleted.
pub async fn settle<O, K>(owner: &O, claim: Claim<K>, lead: &Lead) -> Result<Vec<Arc<K>>, ReconcileError>
where
    O: Owner,
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
{
    settle_held(owner, claim, &[], lead).await
}

/// Like [`settle`], and also adds `finalizers` on adoption and removes them on release.
///
/// # Errors
/// As [`settle`].
pub async fn settle_held<O, K>(
    owner: &O,
    claim: Claim<K>,
    finalizers: &[&str],
    lead: &Lead,
) -> Result<Vec<Arc<K>>, ReconcileError>
where
    O: Owner,
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
{
    settle_recording(owner, claim, finalizers, &Recorder::discarding(), lead).await
}

/// Like [`settle_held`], and records an Event on `owner` if a release is denied.
pub(crate) async fn settle_recording<O, K>(
    owner: &O,
    claim: Claim<K>,
    finalizers: &[&str],
    recorder: &Recorder,
    lead: &Lead,
) -> Result<Vec<Arc<K>>, ReconcileError>
where
    O: Owner,
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
{
    let Claim { mut owned, adopt, release } = claim;
    let namespace = owner.meta().namespace.as_deref().unwrap_or_default();
    let objects: Api<K> = Api::namespaced(lead.client.clone(), namespace);
    if !adopt.is_empty() && !is_still_there(owner, lead).await? {
        // The cached owner is stale. Going on would replace the objects that its deletion has just orphaned.
        let conflict = Status::failure("the owner has been deleted", "Conflict").with_code(409);
        return Err(api("adopt")(kube::Error::Api(conflict.boxed())));
    }

    let mut first_error = None;
    for object in adopt {
        let mut patch =
            json!({"metadata": {"uid": object.meta().uid, "ownerReferences": [controller_reference(owner)]}});
        if !finalizers.is_empty() {
            patch["metadata"]["finalizers"] = json!(finalizers);
        }
        match patched(&objects, &object, &Patch::Strategic(patch), "adopt").await {
            Ok(adopted) => owned.extend(adopted.map(Arc::new)),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    for object in release {
        let mut patch = json!({"metadata": {
            "uid": object.meta().uid,
            "ownerReferences": [{"$patch": "delete", "uid": owner.meta().uid}],
        }});
        if !finalizers.is_empty() {
            patch["metadata"]["$deleteFromPrimitiveList/finalizers"] = json!(finalizers);
        }
        match patched(&objects, &object, &Patch::Strategic(patch), "release").await {
            Ok(_) => (),
            // The object no longer counts, so a policy that keeps its reference must not stop the owner.
            Err(ReconcileError::Api { source, .. }) if is_denied(&source) => {
                let name = object.meta().name.as_deref().unwrap_or_default();
                let reason = message(&source);
                tracing::warn!(name, reason, "release was denied");
                let text = format!("Error removing the owner reference of {} {name}: {reason}", K::kind(&()));
                recorder.warning(reference(owner), "FailedRelease", text);
            }
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    first_error.map_or(Ok(owned), Err)
}

/// An object that controls others.
pub trait Owner: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned {}
impl<O: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned> Owner for O {}

/// Asks the server, not the cache: adopting for an owner that is gone would leak the object.
async fn is_still_there<O: Owner>(owner: &O, lead: &Lead) -> Result<bool, ReconcileError> {
    let meta = owner.meta();
    let owners: Api<O> = Api::namespaced(lead.client.clone(), meta.namespace.as_deref().unwrap_or_default());
    let fresh = owners.get_opt(meta.name.as_deref().unwrap_or_default()).await.map_err(api("read the owner"))?;
    Ok(fresh.is_some_and(|fresh| fresh.meta().uid == meta.uid && fresh.meta().deletion_timestamp.is_none()))
}

/// Patches `object`; `None` if it is gone or another one has its name.
async fn patched<K: Resource + Clone + Debug + DeserializeOwned>(
    objects: &Api<K>,
    object: &K,
    patch: &Patch<serde_json::Value>,
    verb: &str,
) -> Result<Option<K>, ReconcileError> {
    let name = object.meta().name.as_deref().unwrap_or_default();
    match objects.patch(name, &PatchParams::default(), patch).await {
        Ok(patched) => Ok(Some(patched)),
        Err(error) if is_not_found(&error) => Ok(None),
        Err(error) if is_recreated(&error) => Ok(None),
        Err(error) => Err(api(format!("{verb} {name}"))(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake_api::{FakeApi, failure};
    use k8s_openapi::api::apps::v1::ReplicaSet;
    use pintle_rules::pod_view::PodView;
    use serde_json::Value;

    fn pod(name: &str, app: &str, owner: Option<&str>) -> Arc<PodView> {
        let owners: Vec<Value> = owner
            .map(|uid| json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "x", "uid": uid, "controller": true}))
            .into_iter()
            .collect();
        let metadata = json!({"name": name, "labels": {"app": app}, "ownerReferences": owners});
        Arc::new(serde_json::from_value(json!({"metadata": metadata})).expect("pod"))
    }

    /// `owned | adopt | release`
    fn run(going: bool, pods: Vec<Arc<PodView>>) -> String {
        let mut owner = ObjectMeta { uid: Some("me".into()), ..ObjectMeta::default() };
        owner.deletion_timestamp = going.then(pintle_client::object::time_now);
        let selector = LabelQuery::equal_to(&[("app".to_owned(), "web".to_owned())].into());
        let claim = claim(&owner, &selector, pods);
        let names = |pods: &[Arc<PodView>]| {
            pods.iter().filter_map(|pod| pod.metadata.name.clone()).collect::<Vec<_>>().join(",")
        };
        format!("{}|{}|{}", names(&claim.owned), names(&claim.adopt), names(&claim.release))
    }

    #[test]
    fn owned_pods_are_kept_orphans_adopted_mismatches_released_and_others_ignored() {
        let pods = || {
            vec![
                pod("mine", "web", Some("me")),
                pod("orphan", "web", None),
                pod("stray", "db", Some("me")),
                pod("theirs", "web", Some("you")),
                pod("unrelated", "db", None),
            ]
        };
        assert_eq!(run(false, pods()), "mine|orphan|stray");
        assert_eq!(run(true, pods()), "mine||");
    }

    /// An owner, and a server that has it and denies every write.
    fn denying_server() -> (ReplicaSet, FakeApi) {
        let owner = json!({"metadata": {"namespace": "ns", "name": "owner", "uid": "me"}});
        let parsed = serde_json::from_value(owner.clone()).expect("a ReplicaSet");
        let api = FakeApi::new(move |request, _| {
            if request.starts_with("GET ") {
                return (200, owner.clone());
            }
            failure(422, "Invalid")
        });
        (parsed, api)
    }

    #[tokio::test]
    async fn denied_adoption_is_an_error() {
        let (owner, api) = denying_server();
        let orphan = Claim { owned: Vec::new(), adopt: vec![pod("orphan", "web", None)], release: Vec::new() };
        assert!(settle(&owner, orphan, &api.lead).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn denied_release_records_an_event_and_is_no_error() {
        let (owner, api) = denying_server();
        let group = pintle_base::task::Group::new("test");
        let recorder = Recorder::start(api.lead.client.clone(), "test", "s1", &group);

        let stray = Claim { owned: Vec::new(), adopt: Vec::new(), release: vec![pod("stray", "db", Some("me"))] };
        settle_recording(&owner, stray, &[], &recorder, &api.lead).await.expect("the owner goes on");
        pintle_base::clock::sleep(std::time::Duration::from_secs(5)).await;
        let writes = api.take_writes();
        assert!(writes.iter().any(|write| write.ends_with("/namespaces/ns/events")), "{writes:?}");
    }

    #[tokio::test]
    async fn adoption_for_deleted_owner_ends_the_reconcile() {
        let (owner, _) = denying_server();
        let api = FakeApi::new(|_, _| failure(404, "NotFound"));
        let orphan = Claim { owned: Vec::new(), adopt: vec![pod("orphan", "web", None)], release: Vec::new() };
        assert!(settle(&owner, orphan, &api.lead).await.is_err_and(|error| error.is_conflict()));
    }

    #[test]
    fn pod_in_another_namespace_is_not_owned() {
        let mut foreign = pod("foreign", "web", Some("me"));
        Arc::make_mut(&mut foreign).metadata.namespace = Some("other".to_owned());
        assert_eq!(run(false, vec![foreign]), "||");
    }
}
