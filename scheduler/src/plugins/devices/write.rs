//! The scheduler's writes to ResourceClaims: allocate and reserve before binding, and release after a failed cycle.
//!
//! Invariants: a write carries the uid and resourceVersion that were evaluated. The finalizer is stored before the
//! allocation. An allocation is written only while the tracker has it in flight.

use std::sync::Arc;

use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim, ResourceClaimConsumerReference};
use kube::api::Patch;
use parking_lot::Mutex;
use pintle_client::Key;
use pintle_client::object::time_now;
use serde_json::{Value, json};

use super::allocation::{allocation_of, consumers_of};
use super::tracker::ClaimTracker;
use super::{IN_USE, NAME, limits};
use crate::framework::BindError;
use crate::requests::Object;
use crate::state::PodInfo;

const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

/// A claim that a pod holds, and the nodes of the allocation by which the pod was placed.
pub struct Held {
    pub claim: Arc<ResourceClaim>,
    pub nodes: Option<NodeSelector>,
}

enum Write {
    Finalizer(Value),
    Allocation(Value),
    Reservation(Value),
}

/// Stores the claim's allocation if it is in flight, and the pod as a consumer. Returns the claim as it is then.
pub async fn reserve(
    client: &kube::Client,
    tracker: &Mutex<ClaimTracker>,
    held: &Held,
    pod: &PodInfo,
    node: &str,
) -> Result<Arc<ResourceClaim>, BindError> {
    let key = Key::of(&held.claim.metadata);
    let stored = Object::of::<ResourceClaim>(client, &key);
    let refused = |reasons| BindError::Refused { plugin: NAME, reasons };
    let failed = |error| BindError::Api { pod: pod.key.to_string(), node: node.to_owned(), source: Box::new(error) };
    let turn = tracker.lock().same(&held.claim).map(|entry| Arc::clone(&entry.turn)).unwrap_or_default();
    let _turn = turn.lock().await;
    for _ in 0..limits::WRITES {
        let write = next(&mut tracker.lock(), held, pod)?;
        let result = match &write {
            Write::Finalizer(patch) => stored.patch(&Patch::Merge(patch)).await,
            Write::Allocation(patch) | Write::Reservation(patch) => stored.patch_status(&Patch::Merge(patch)).await,
        };
        let result = result.and_then(|response| response.decode::<ResourceClaim>());
        let code = if let Err(kube::Error::Api(status)) = &result { status.code } else { 0 };
        if matches!(write, Write::Allocation(_)) && (400..500).contains(&code) && code != 408 {
            tracker.lock().refused(&held.claim);
        }
        let (claim, is_done) = match result {
            Ok(claim) => (claim, !matches!(write, Write::Finalizer(_))),
            Err(_) if code == 409 => (stored.get().await.map_err(|error| if_gone(error, &key, failed))?, false),
            Err(error) => return Err(if_gone(error, &key, failed)),
        };
        if claim.metadata.uid != held.claim.metadata.uid {
            return Err(refused(deleted(&key)));
        }
        let claim = Arc::new(claim);
        tracker.lock().note(&claim);
        if is_done {
            return Ok(claim);
        }
    }
    Err(refused(format!("claim {key} keeps changing")))
}

/// Removes the pod from the claim's `reservedFor`, and deallocates the claim if no other consumer is left. Does nothing
/// if the claim has changed since it was evaluated, or is held again.
pub async fn give_up(
    client: &kube::Client,
    tracker: &Mutex<ClaimTracker>,
    claim: &ResourceClaim,
    pod: &str,
) -> kube::Result<()> {
    let Some(turn) = tracker.lock().same(claim).map(|entry| Arc::clone(&entry.turn)) else { return Ok(()) };
    let _turn = turn.lock().await;
    if tracker.lock().same(claim).is_none_or(|entry| entry.holders().next().is_some()) {
        return Ok(());
    }
    let others: Vec<_> = consumers_of(claim).iter().filter(|one| one.uid != pod).collect();
    let status = match others[..] {
        [] => json!({"allocation": null, "devices": null, "reservedFor": null}),
        _ => json!({"reservedFor": others}),
    };
    let key = Key::of(&claim.metadata);
    let patch = json!({"metadata": version_of(claim), "status": status});
    let result = Object::of::<ResourceClaim>(client, &key).patch_status(&Patch::Merge(&patch)).await?.decode()?;
    tracker.lock().note(&Arc::new(result));
    Ok(())
}

/// Returns the next write for the claim. A reservation that seems to exist is written again, because only a write
/// proves that the known version is current.
fn next(tracker: &mut ClaimTracker, held: &Held, pod: &PodInfo) -> Result<Write, BindError> {
    let key = Key::of(&held.claim.metadata);
    let refused = |reasons| Err(BindError::Refused { plugin: NAME, reasons });
    let entry = tracker.same(&held.claim).filter(|entry| entry.claim().metadata.deletion_timestamp.is_none());
    let Some(entry) = entry else { return refused(deleted(&key)) };
    let Some(allocation) = entry.allocation() else {
        return refused(format!("claim {key} got deallocated elsewhere in the meantime"));
    };
    if allocation.node_selector != held.nodes {
        return refused(format!("claim {key} got allocated elsewhere in the meantime"));
    }
    let claim = Arc::clone(entry.claim());
    let (mut metadata, mut consumers) = (version_of(&claim), consumers_of(&claim).to_vec());
    if !consumers.iter().any(|one| one.uid == pod.uid) {
        if consumers.len() >= limits::CONSUMERS {
            return Err(BindError::Unready { plugin: NAME, reasons: IN_USE.to_owned() });
        }
        let (name, uid) = (pod.key.name.clone(), pod.uid.clone());
        consumers.push(ResourceClaimConsumerReference { api_group: None, resource: "pods".to_owned(), name, uid });
    }
    if allocation_of(&claim).is_some() {
        return Ok(Write::Reservation(json!({"metadata": metadata, "status": {"reservedFor": consumers}})));
    }
    let finalizers = claim.metadata.finalizers.iter().flatten().map(String::as_str);
    if !finalizers.clone().any(|name| name == FINALIZER) {
        metadata["finalizers"] = finalizers.chain([FINALIZER]).collect();
        return Ok(Write::Finalizer(json!({"metadata": metadata})));
    }
    let allocation = AllocationResult { allocation_timestamp: Some(time_now()), ..allocation.clone() };
    tracker.sending(&claim);
    Ok(Write::Allocation(json!({"metadata": metadata, "status": {"allocation": allocation, "reservedFor": consumers}})))
}

fn version_of(claim: &ResourceClaim) -> Value {
    json!({"uid": claim.metadata.uid, "resourceVersion": claim.metadata.resource_version})
}

/// "Not found" is about the claim here; as an error of the API it would be taken to be about the pod.
fn if_gone(error: kube::Error, key: &Key, otherwise: impl FnOnce(kube::Error) -> BindError) -> BindError {
    match &error {
        kube::Error::Api(status) if status.code == 404 => BindError::Refused { plugin: NAME, reasons: deleted(key) },
        _ => otherwise(error),
    }
}

fn deleted(key: &Key) -> String {
    format!("claim {key} got deleted in the meantime")
}
