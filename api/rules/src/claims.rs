//! PersistentVolumeClaim (PVC) helpers for the controllers, the scheduler and agents: the PVCs of a pod, matching a PVC
//! to a PersistentVolume (PV), and volume node affinity. Pure.
//!
//! The rules and the annotations are upstream's, so that any external provisioner works with them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pintle_api::quantity::Quantity;

use crate::placement::NodeQuery;
use crate::{Key, LabelQuery};

#[doc(hidden)]
pub use crate::compat::claims::*;

/// Annotation of a PVC that was bound once. If its PV is missing later, the data is lost.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// Annotation of a PV or PVC that a controller bound, as opposed to one that a user pre-bound.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// Annotation of a PVC: the node that the scheduler selected for its volume.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Annotations of a PVC that name its provisioner. Older provisioners read the second.
pub const PROVISIONER: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];
/// Annotation of a PV: the provisioner that created it and must delete it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The provisioner of StorageClasses whose PVs are created manually.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// The legacy annotation that names the StorageClass of a PVC or PV.
const CLASS: &str = "volume.beta.kubernetes.io/storage-class";
const FILESYSTEM: &str = "Filesystem";

pub fn annotation<'m>(meta: &'m ObjectMeta, name: &str) -> Option<&'m str> {
    meta.annotations.as_ref()?.get(name).map(String::as_str)
}

/// The name of the PVC behind a volume of `pod`.
pub fn claim_of(pod: &Pod, volume: &Volume) -> Option<String> {
    claim_name(&pod.metadata, volume)
}

pub(crate) fn claim_name(pod: &ObjectMeta, volume: &Volume) -> Option<String> {
    match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(claim), _) => Some(claim.claim_name.clone()),
        (None, Some(_)) => Some(format!("{}-{}", pod.name.as_deref().unwrap_or_default(), volume.name)),
        (None, None) => None,
    }
}

/// The PVCs of a pod. The value is true for those of generic ephemeral volumes.
pub fn claims_of(pod: &Pod) -> BTreeMap<Key, bool> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref());
    claims_in(&pod.metadata, volumes.unwrap_or_default())
}

pub(crate) fn claims_in(pod: &ObjectMeta, volumes: &[Volume]) -> BTreeMap<Key, bool> {
    let namespace = pod.namespace.as_deref().unwrap_or_default();
    let own = |volume: &Volume| volume.persistent_volume_claim.is_none();
    volumes.iter().filter_map(|volume| Some((Key::new(namespace, claim_name(pod, volume)?), own(volume)))).collect()
}

/// Whether `pod` controls the PVC, as it must for a generic ephemeral volume.
pub fn is_made_for(claim: &PersistentVolumeClaim, pod: &Pod) -> bool {
    crate::object::controller_of(&claim.metadata).is_some_and(|owner| Some(&owner.uid) == pod.metadata.uid.as_ref())
}

/// The name of the PVC's StorageClass; empty if it requests a PV without a class.
pub fn class_of_claim(claim: &PersistentVolumeClaim) -> &str {
    let named = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    annotation(&claim.metadata, CLASS).or(named).unwrap_or_default()
}

/// True if the PVC names no class, so that the default StorageClass applies.
pub fn has_no_class(claim: &PersistentVolumeClaim) -> bool {
    let named = claim.spec.as_ref().is_some_and(|spec| spec.storage_class_name.is_some());
    !named && annotation(&claim.metadata, CLASS).is_none()
}

pub fn class_of_volume(volume: &PersistentVolume) -> &str {
    let named = volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    annotation(&volume.metadata, CLASS).or(named).unwrap_or_default()
}

/// True if the class binds a PVC only once a pod uses it (`WaitForFirstConsumer`).
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

/// Kind and name of what the PVC's volume must be filled from: a snapshot, another PVC, or an object of a populator.
pub fn data_source(claim: &PersistentVolumeClaim) -> Option<(&str, &str)> {
    let spec = claim.spec.as_ref()?;
    let reference = spec.data_source_ref.as_ref().map(|source| (source.kind.as_str(), source.name.as_str()));
    reference.or_else(|| spec.data_source.as_ref().map(|source| (source.kind.as_str(), source.name.as_str())))
}

/// The provisioner whose volumes are directories that agents create.
pub const LOCAL_PROVISIONER: &str = "pintle.io/local";
/// The annotation of its PVs that names the node with the directory.
pub const LOCAL_NODE: &str = "pintle.io/node";

/// The PVC that this one is a clone of. Only one in the same namespace counts.
pub fn clone_source(claim: &PersistentVolumeClaim) -> Option<Key> {
    let (spec, (kind, name)) = (claim.spec.as_ref()?, data_source(claim)?);
    let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
    let (group, other) = match &spec.data_source_ref {
        Some(source) => (source.api_group.as_deref(), source.namespace.as_deref()),
        None => (spec.data_source.as_ref()?.api_group.as_deref(), None),
    };
    let is_here = other.is_none_or(|other| other.is_empty() || other == namespace);
    (kind == "PersistentVolumeClaim" && group.is_none_or(str::is_empty) && is_here).then(|| Key::new(namespace, name))
}

/// The node with the directory of a PV of [`LOCAL_PROVISIONER`].
pub fn local_node(volume: &PersistentVolume) -> Option<&str> {
    annotation(&volume.metadata, LOCAL_NODE)
        .filter(|_| annotation(&volume.metadata, PROVISIONED_BY) == Some(LOCAL_PROVISIONER))
}

/// True if the PVC names its PV and the binding is marked as completed.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    volume_name(claim).is_some() && annotation(&claim.metadata, BIND_COMPLETED).is_some()
}

/// True if the PV's `claimRef` reserves it for this PVC.
pub fn is_reserved_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let Some(reference) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return false };
    (&reference.namespace, &reference.name) == (&claim.metadata.namespace, &claim.metadata.name)
        && reference.uid.as_deref().is_none_or(|uid| uid.is_empty() || Some(uid) == claim.metadata.uid.as_deref())
}

pub fn size_of(volume: &PersistentVolume) -> Quantity {
    storage(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

pub fn request_of(claim: &PersistentVolumeClaim) -> Quantity {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    storage(resources.and_then(|resources| resources.requests.as_ref()))
}

type Amounts = BTreeMap<String, k8s_openapi::apimachinery::pkg::api::resource::Quantity>;

fn storage(amounts: Option<&Amounts>) -> Quantity {
    amounts.and_then(|amounts| amounts.get("storage")?.0.parse().ok()).unwrap_or_default()
}

fn same_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let has = volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    let wants = claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    has.unwrap_or(FILESYSTEM) == wants.unwrap_or(FILESYSTEM)
}

fn same_access(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let has: BTreeSet<&String> = volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).collect();
    claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).all(|mode| has.contains(mode))
}

fn same_attributes(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let has = volume.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let wants = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
    has.unwrap_or_default() == wants.unwrap_or_default()
}

/// The reason why a PVC cannot bind to the PV that it names, if any.
pub fn misfit(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<String> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let checks = [
        (volume.metadata.deletion_timestamp.is_none(), format!("the volume is marked for deletion {name:?}")),
        (size_of(volume) >= request_of(claim), "requested PV is too small".to_owned()),
        (class_of_volume(volume) == class_of_claim(claim), "storageClassName does not match".to_owned()),
        (same_attributes(volume, claim), "volumeAttributesClassName does not match".to_owned()),
        (same_mode(volume, claim), "incompatible volumeMode".to_owned()),
        (same_access(volume, claim), "incompatible accessMode".to_owned()),
    ];
    checks.into_iter().find_map(|(holds, why)| (!holds).then_some(why))
}

/// The name and labels of a node, for matching volume node affinity.
#[derive(Clone, Copy, Debug)]
pub struct NodeLabels<'n> {
    pub name: &'n str,
    pub labels: &'n BTreeMap<String, String>,
}

/// Whether the PV's node affinity allows this node.
pub fn reaches(volume: &PersistentVolume, target: NodeLabels<'_>) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required.as_ref());
    required
        .is_none_or(|required| NodeQuery::compile(&required.node_selector_terms).matches(target.name, target.labels))
}

/// Restricts the search for a PVC's volume.
#[derive(Clone, Copy, Debug)]
pub enum Search<'n> {
    Anywhere,
    /// Only PVs that are reserved for the PVC. The scheduler chooses among the others.
    Promised,
    At(NodeLabels<'n>),
}

/// Finds the PV for a PVC that names none: the one reserved for it, or else the smallest match. PVs in `taken` are
/// skipped. A PVC with a [`data_source`] gets only a PV that is reserved for it, because any other would lack the data.
pub fn best<'v>(
    claim: &PersistentVolumeClaim,
    volumes: impl IntoIterator<Item = &'v Arc<PersistentVolume>>,
    search: Search<'_>,
    taken: &BTreeSet<String>,
) -> Option<&'v Arc<PersistentVolume>> {
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let selector =
        selector.map_or_else(|| Ok(LabelQuery::everything()), |selector| LabelQuery::compile(Some(selector)));
    let selector = selector.unwrap_or_else(|_| LabelQuery::nothing());
    let (request, class) = (request_of(claim), class_of_claim(claim));
    let mut smallest: Option<(Quantity, &Arc<PersistentVolume>)> = None;
    for volume in volumes {
        let reserved = is_reserved_for(volume, claim);
        // Checked first, because most PVs are bound.
        if volume.spec.as_ref().is_none_or(|spec| spec.claim_ref.is_some() && !reserved) {
            continue;
        }
        let (size, name) = (size_of(volume), volume.metadata.name.as_deref().unwrap_or_default());
        let is_gone = taken.contains(name) || volume.metadata.deletion_timestamp.is_some();
        if is_gone || size < request || !same_mode(volume, claim) {
            continue;
        }
        let reached = match search {
            Search::At(target) => reaches(volume, target),
            Search::Anywhere | Search::Promised => true,
        };
        if reserved {
            return reached.then_some(volume);
        }
        let is_available = volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Available");
        let does = reached
            && !matches!(search, Search::Promised)
            && data_source(claim).is_none()
            && is_available
            && class_of_volume(volume) == class
            && same_access(volume, claim)
            && same_attributes(volume, claim)
            && selector.matches(volume.metadata.labels.as_ref());
        if does && smallest.as_ref().is_none_or(|(least, _)| size < *least) {
            smallest = Some((size, volume));
        }
    }
    smallest.map(|(_, volume)| volume)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn volume(name: &str, size: &str, more: Value) -> Arc<PersistentVolume> {
        let mut spec =
            json!({"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"], "storageClassName": "c"});
        spec.as_object_mut().expect("object").extend(more.as_object().cloned().unwrap_or_default());
        let volume = json!({"metadata": {"name": name, "labels": {"disk": name}}, "spec": spec, "status": {"phase": "Available"}});
        Arc::new(serde_json::from_value(volume).expect("a volume"))
    }

    fn claim(more: Value) -> PersistentVolumeClaim {
        let mut spec = json!({"resources": {"requests": {"storage": "5Gi"}}, "accessModes": ["ReadWriteOnce"], "storageClassName": "c"});
        spec.as_object_mut().expect("object").extend(more.as_object().cloned().unwrap_or_default());
        let claim = json!({"metadata": {"namespace": "a", "name": "data", "uid": "u"}, "spec": spec});
        serde_json::from_value(claim).expect("a claim")
    }

    fn on(node: &str) -> Value {
        let expression = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
        json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}}})
    }

    #[track_caller]
    fn check(claim: &PersistentVolumeClaim, volumes: &[Arc<PersistentVolume>], node: Option<&str>, want: Option<&str>) {
        let labels = node.map(|node| [("kubernetes.io/hostname".to_owned(), node.to_owned())].into());
        let search = match (&labels, node) {
            (Some(labels), Some(name)) => Search::At(NodeLabels { name, labels }),
            _ => Search::Anywhere,
        };
        let found = best(claim, volumes, search, &BTreeSet::new());
        assert_eq!(found.and_then(|volume| volume.metadata.name.as_deref()), want);
    }

    #[test]
    fn a_claim_gets_the_smallest_volume_that_does() {
        let volumes =
            [volume("big", "100Gi", json!({})), volume("fits", "6Gi", json!({})), volume("small", "1Gi", json!({}))];
        check(&claim(json!({})), &volumes, None, Some("fits"));
        check(&claim(json!({"selector": {"matchLabels": {"disk": "big"}}})), &volumes, None, Some("big"));
        check(&claim(json!({"storageClassName": "other"})), &volumes, None, None);
        check(&claim(json!({"accessModes": ["ReadWriteMany"]})), &volumes, None, None);
        check(&claim(json!({"volumeMode": "Block"})), &volumes, None, None);
        let taken = BTreeSet::from(["fits".to_owned()]);
        let next = best(&claim(json!({})), &volumes, Search::Anywhere, &taken);
        assert_eq!(next.and_then(|volume| volume.metadata.name.as_deref()), Some("big"));
    }

    #[test]
    fn a_volume_that_is_kept_for_the_claim_comes_first_and_one_of_another_never() {
        let kept = |claim: &str, uid: Value| json!({"claimRef": {"namespace": "a", "name": claim, "uid": uid}});
        let mine = volume("mine", "100Gi", kept("data", Value::Null));
        let volumes =
            [volume("free", "6Gi", json!({})), volume("other", "5Gi", kept("other", json!("x"))), mine.clone()];
        check(&claim(json!({})), &volumes, None, Some("mine"));
        check(&claim(json!({})), &volumes[..2], None, Some("free"));
        check(&claim(json!({})), &[volume("former", "5Gi", kept("data", json!("older")))], None, None);
        assert_eq!(best(&claim(json!({})), &volumes, Search::Promised, &BTreeSet::new()), Some(&mine));
        assert_eq!(best(&claim(json!({})), &volumes[..2], Search::Promised, &BTreeSet::new()), None);
    }

    #[test]
    fn a_local_volume_is_used_on_its_node() {
        let volumes = [volume("one", "5Gi", on("n1")), volume("two", "9Gi", on("n2"))];
        check(&claim(json!({})), &volumes, Some("n2"), Some("two"));
        check(&claim(json!({})), &volumes, Some("n3"), None);
    }

    #[test]
    fn why_a_named_volume_does_not_do() {
        let why = |volume: Arc<PersistentVolume>| misfit(&volume, &claim(json!({}))).unwrap_or_default();
        assert_eq!(why(volume("a", "5Gi", json!({}))), "");
        assert_eq!(why(volume("a", "4Gi", json!({}))), "requested PV is too small");
        assert_eq!(why(volume("a", "5Gi", json!({"storageClassName": null}))), "storageClassName does not match");
        assert_eq!(why(volume("a", "5Gi", json!({"accessModes": ["ReadOnlyMany"]}))), "incompatible accessMode");
    }

    #[test]
    fn the_volume_mode_and_the_attributes_class_must_be_the_same() {
        for more in [json!({"volumeMode": "Block"}), json!({"volumeAttributesClassName": "fast"})] {
            let volumes = [volume("special", "5Gi", more.clone()), volume("plain", "9Gi", json!({}))];
            check(&claim(json!({})), &volumes, None, Some("plain"));
            check(&claim(more.clone()), &volumes, None, Some("special"));
            check(&claim(more), &volumes[1..], None, None);
        }
    }
}
