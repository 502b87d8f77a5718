//! Names a pod's ResourceClaims, builds one from a template, and decides which consumers keep one. Pure.

use k8s_openapi::api::core::v1::{PodResourceClaim, PodResourceClaimStatus};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference, ResourceClaimTemplate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use pintle_client::Key;
use pintle_client::object::{controller_of, controller_reference};
use pintle_rules::pod_view::PodView;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

pub use crate::compat::pods::resource_claim::*;

/// The finalizer that the scheduler adds before it allocates a claim.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

/// Says for which entry of its pod's `resourceClaims` a claim was made.
const ENTRY: &str = "resource.kubernetes.io/pod-claim-name";

/// Entries of a claim's `reservedFor`. Upstream.
const CONSUMERS_MAX: usize = 256;

/// Bytes of a made name before its ending, so that the whole has 63 at most.
const STEM_MAX: usize = 57;

/// The writes to a claim, in this order.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    /// A merge patch of its status.
    pub status: Option<Value>,
    pub releases: bool,
    pub deletes: bool,
}

pub(crate) fn claim_entries(pod: &PodView) -> &[PodResourceClaim] {
    pod.spec.as_ref().and_then(|spec| spec.resource_claims.as_deref()).unwrap_or_default()
}

/// The entries that name a template, each with the template's name.
pub(crate) fn templated_entries(pod: &PodView) -> impl Iterator<Item = (&str, &str)> {
    let unnamed = claim_entries(pod).iter().filter(|entry| entry.resource_claim_name.is_none());
    unnamed.filter_map(|entry| Some((entry.name.as_str(), entry.resource_claim_template_name.as_deref()?)))
}

pub(crate) fn claim_statuses(pod: &PodView) -> &[PodResourceClaimStatus] {
    pod.status.as_ref().and_then(|status| status.resource_claim_statuses.as_deref()).unwrap_or_default()
}

/// The claims that the pod names, and those that its status says were made for it.
pub(crate) fn claim_keys(pod: &PodView) -> Vec<Key> {
    let named = claim_entries(pod).iter().filter_map(|entry| entry.resource_claim_name.as_ref());
    let made = claim_statuses(pod).iter().filter_map(|made| made.resource_claim_name.as_ref());
    // kube-scheduler creates this claim for extended resources that a DeviceClass backs.
    let extended = pod.status.as_ref().and_then(|status| status.extended_resource_claim_status.as_ref());
    let names = named.chain(made).chain(extended.map(|extended| &extended.resource_claim_name));
    names.map(|name| Key::new(pod.metadata.namespace.as_deref().unwrap_or_default(), name)).collect()
}

pub fn owner_of(claim: &ResourceClaim) -> Option<&OwnerReference> {
    controller_of(&claim.metadata).filter(|owner| owner.api_version == "v1" && owner.kind == "Pod")
}

pub(crate) fn is_generated_for(claim: &ResourceClaim, pod: &PodView) -> bool {
    owner_of(claim).is_some_and(|owner| Some(&owner.uid) == pod.metadata.uid.as_ref())
}

/// Whether the claim was made for this entry of the pod.
pub(crate) fn is_generated_for_entry(claim: &ResourceClaim, pod: &PodView, entry: &str) -> bool {
    let noted = claim.metadata.annotations.as_ref().and_then(|annotations| annotations.get(ENTRY));
    is_generated_for(claim, pod) && noted.is_some_and(|noted| noted == entry)
}

/// The name of the claim for an entry of the pod. Every leader finds the same, so no claim is made twice; another
/// `attempt` gives another name.
pub(crate) fn claim_name(pod: &PodView, entry: &str, attempt: u8) -> String {
    let stem = format!("{}-{entry}", pod.metadata.name.as_deref().unwrap_or_default());
    let stem = stem[..stem.floor_char_boundary(STEM_MAX)].trim_end_matches(['.', '-']);
    let hash = Sha256::digest(format!("{}/{entry}/{attempt}", pod.metadata.uid.as_deref().unwrap_or_default()));
    format!("{stem}-{}", &hex::encode(hash)[..5])
}

pub(crate) fn new_claim(template: &ResourceClaimTemplate, pod: &PodView, entry: &str, name: &str) -> ResourceClaim {
    let given = template.spec.metadata.clone().unwrap_or_default();
    let mut annotations = given.annotations.unwrap_or_default();
    annotations.insert(ENTRY.to_owned(), entry.to_owned());
    let metadata = ObjectMeta {
        name: Some(name.to_owned()),
        namespace: pod.metadata.namespace.clone(),
        labels: given.labels,
        annotations: Some(annotations),
        owner_references: Some(vec![OwnerReference { block_owner_deletion: None, ..controller_reference(pod) }]),
        ..ObjectMeta::default()
    };
    ResourceClaim { metadata, spec: template.spec.spec.clone(), status: None }
}

pub fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim.status.as_ref().and_then(|status| status.reserved_for.as_deref()).unwrap_or_default()
}

pub fn is_pod(consumer: &ResourceClaimConsumerReference) -> bool {
    consumer.resource == "pods" && consumer.api_group.as_deref().is_none_or(str::is_empty)
}

/// True if the pod will not run, or no longer.
pub(crate) fn will_not_run(pod: &PodView) -> bool {
    pod.is_finished() || (pod.metadata.deletion_timestamp.is_some() && pod.node().is_none())
}

/// Plans the writes to `claim`, given the consumers that are `staying`, the pods that use it, and the pod with its
/// owner's name.
pub(crate) fn plan_writes<'a>(
    claim: &ResourceClaim,
    mut staying: Vec<ResourceClaimConsumerReference>,
    users: impl IntoIterator<Item = &'a PodView>,
    owner: Option<&PodView>,
) -> Plan {
    let is_allocated = claim.status.as_ref().is_some_and(|status| status.allocation.is_some());
    let is_deleted = claim.metadata.deletion_timestamp.is_some();
    let is_ours = claim.metadata.finalizers.iter().flatten().any(|name| name == FINALIZER);
    // A pod created with `nodeName` bypassed the scheduler, so it is reserved here.
    for pod in users.into_iter().filter(|pod| is_allocated && !is_deleted && pod.is_active() && pod.node().is_some()) {
        let is_named = claim_entries(pod).iter().any(|entry| entry.resource_claim_name == claim.metadata.name);
        let (name, uid) = (pod.metadata.name.clone().unwrap_or_default(), pod.metadata.uid.clone().unwrap_or_default());
        if staying.len() < CONSUMERS_MAX
            && (is_named || is_generated_for(claim, pod))
            && staying.iter().all(|one| one.uid != uid)
        {
            staying.push(ResourceClaimConsumerReference { api_group: None, resource: "pods".to_owned(), name, uid });
        }
    }
    let has_changed = staying != consumers(claim);
    // A claim that never had a consumer keeps its finalizer and its allocation: the scheduler may be between two
    // writes.
    let releases = is_ours && staying.is_empty() && (has_changed || is_deleted);
    let status = if releases && (is_allocated || has_changed) {
        Some(json!({"allocation": null, "devices": null, "reservedFor": null}))
    } else {
        has_changed.then(|| json!({"reservedFor": staying}))
    };
    // The garbage collector deletes the claim of a deleted pod.
    let deletes =
        staying.is_empty() && !is_deleted && owner.is_some_and(|pod| is_generated_for(claim, pod) && will_not_run(pod));
    Plan { status, releases, deletes }
}
