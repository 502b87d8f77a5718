//! PersistentVolumes and PVCs.

use serde_json::Value;

use super::{Errors, affinity, checks, resources, spec, volume_source};
use crate::meta::Meta;
use crate::names;
use crate::quantity::Quantity;
use crate::status::{FieldError, Path};
use crate::tree;

static ACCESS_MODES: [&str; 4] = ["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
const SOURCES: &str = "hostPath gcePersistentDisk awsElasticBlockStore glusterfs flocker nfs rbd quobyte cephfs iscsi \
    cinder fc flexVolume azureFile vsphereVolume photonPersistentDisk portworxVolume azureDisk scaleIO local storageos csi";
/// The older form of `storageClassName`.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
const VOLUME_MODES: [&str; 2] = ["Block", "Filesystem"];
const RESIZE_STATES: [&str; 5] = [
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];
/// Deprecated node labels, which a volume's node affinity may replace with their successors.
const RENAMED_LABELS: [(&str, &str); 5] = [
    ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
    ("beta.kubernetes.io/os", "kubernetes.io/os"),
    ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
    ("beta.kubernetes.io/instance-type", "node.kubernetes.io/instance-type"),
];

fn access_modes(errors: &mut Errors, spec: &Value, path: &Path, missing: &str) {
    let modes = tree::list(spec, "/accessModes");
    let path = path.child("accessModes");
    if modes.is_empty() {
        errors.push(FieldError::required(&path, missing));
    }
    for mode in modes.iter().filter_map(Value::as_str) {
        if !ACCESS_MODES.contains(&mode) {
            errors.push(FieldError::not_supported(&path, mode, &ACCESS_MODES));
        }
    }
    if modes.len() > 1 && modes.iter().any(|mode| mode.as_str() == Some("ReadWriteOncePod")) {
        errors.push(FieldError::forbidden(&path, "may not use ReadWriteOncePod with other access modes"));
    }
}

fn positive_size(errors: &mut Errors, size: &Value, path: &Path) {
    if checks::quantity(errors, size, path).is_some_and(|size| size.is_zero()) {
        errors.push(FieldError::invalid(path, "0", checks::NOT_POSITIVE));
    }
}

fn class_name(errors: &mut Errors, spec: &Value, key: &str, path: &Path) {
    if spec[key] != "" {
        checks::name(errors, spec, key, path, names::dns_subdomain);
    }
}

pub(super) fn volume(object: &Value, errors: &mut Errors) {
    let (spec, path) = (&object["spec"], spec());
    access_modes(errors, spec, &path, "");
    let capacity = path.child("capacity");
    match tree::entries(spec, "/capacity").collect::<Vec<_>>()[..] {
        [] => errors.push(FieldError::required(&capacity, "")),
        [("storage", size)] => positive_size(errors, size, &capacity.key("storage")),
        _ => errors.push(FieldError::not_supported(&capacity, spec["capacity"].clone(), &["storage"])),
    }
    checks::choice(errors, spec, "persistentVolumeReclaimPolicy", &path, &["Delete", "Recycle", "Retain"], true);
    checks::choice(errors, spec, "volumeMode", &path, &VOLUME_MODES, true);
    let required = path.child("nodeAffinity").child("required");
    match (tree::at(spec, "/nodeAffinity"), tree::at(spec, "/nodeAffinity/required")) {
        (_, Some(selector)) => affinity::node_selector(errors, selector, &required),
        (Some(_), None) => errors.push(FieldError::required(&required, "must specify required node constraints")),
        (None, None) if spec["local"].is_object() => {
            errors.push(FieldError::required(&path.child("nodeAffinity"), "Local volume requires node affinity"));
        }
        (None, None) => {}
    }
    source(errors, Meta::of(object).name(), spec, &path);
    let is_root = tree::some_text(spec, "/hostPath/path")
        .is_some_and(|at| at.starts_with('/') && at.split('/').all(|part| matches!(part, "" | ".")));
    if is_root && spec["persistentVolumeReclaimPolicy"] == "Recycle" {
        let text = "may not be 'recycle' for a hostPath mount of '/'";
        errors.push(FieldError::forbidden(&path.child("persistentVolumeReclaimPolicy"), text));
    }
    class_name(errors, spec, "storageClassName", &path);
    if checks::get(spec, "volumeAttributesClassName").is_some() {
        checks::required_name(errors, spec, "volumeAttributesClassName", &path, names::dns_subdomain);
        if checks::get(spec, "csi").is_none() {
            let text = "has to be specified when using volumeAttributesClassName";
            errors.push(FieldError::required(&path.child("csi"), text));
        }
    }
}

/// The spec of a volume inside a VolumeAttachment.
pub(super) fn inline_volume(errors: &mut Errors, spec: &Value, path: &Path) {
    let why = "may not be specified in the context of inline volumes";
    checks::forbid(errors, spec, &["claimRef", "capacity", "nodeAffinity", "storageClassName"], path, why);
    if checks::get(spec, "csi").is_none() {
        errors.push(FieldError::required(&path.child("csi"), "has to be specified in the context of inline volumes"));
    }
    for (key, only) in [("persistentVolumeReclaimPolicy", "Retain"), ("volumeMode", "Filesystem")] {
        if checks::string(spec, key).is_some_and(|value| value != only) {
            let text = format!("may only be {only} in the context of inline volumes");
            errors.push(FieldError::forbidden(&path.child(key), text));
        }
    }
    access_modes(errors, spec, path, "");
    source(errors, "", spec, path);
}

fn source(errors: &mut Errors, volume: &str, spec: &Value, path: &Path) {
    let Some((kind, source, path)) = volume_source::only(errors, spec, SOURCES, path) else { return };
    volume_source::common(errors, kind, source, &path);
    match kind {
        "csi" => {
            checks::required(errors, source, "volumeHandle", &path);
            for key in [
                "controllerPublishSecretRef",
                "controllerExpandSecretRef",
                "nodePublishSecretRef",
                "nodeExpandSecretRef",
            ] {
                let Some(secret) = checks::get(source, key) else { continue };
                checks::required_name(errors, secret, "name", &path.child(key), names::dns_subdomain);
                checks::required_name(errors, secret, "namespace", &path.child(key), names::dns_label);
            }
        }
        "iscsi" => {
            volume_source::iscsi_interface(errors, volume, source, &path.child("targetportal"));
            if let Some(secret) = checks::get(source, "secretRef") {
                checks::required(errors, secret, "name", &path.child("secretRef"));
            }
        }
        "cinder" | "storageos" => {
            if let Some(secret) = checks::get(source, "secretRef") {
                checks::required(errors, secret, "namespace", &path.child("secretRef"));
            }
        }
        "glusterfs" => checks::name(errors, source, "endpointsNamespace", &path, names::dns_label),
        "azureFile" if source["secretNamespace"] == "" => {
            errors.push(FieldError::required(&path.child("secretNamespace"), ""))
        }
        _ => {}
    }
}

pub(super) fn volume_update(new: &Value, old: &Value, errors: &mut Errors) {
    let (mut now, before) = (new["spec"].clone(), &old["spec"]);
    // A volume that was provisioned before its class allowed expansion can get the Secret later.
    if let Some(csi) = now.get_mut("csi").filter(|_| before["csi"]["controllerExpandSecretRef"].is_null()) {
        tree::remove(csi, "controllerExpandSecretRef");
    }
    if SOURCES.split(' ').any(|kind| checks::get(&now, kind) != checks::get(before, kind)) {
        let path = spec().child("persistentvolumesource");
        errors.push(FieldError::forbidden(&path, "spec.persistentvolumesource is immutable after creation"));
    }
    checks::immutable(errors, new, old, "/spec/volumeMode", &Path::new("volumeMode"));
    if checks::get(before, "nodeAffinity").is_some()
        && !only_renames_labels(&now["nodeAffinity"], &before["nodeAffinity"])
    {
        let text = "field is immutable, except for updating from beta label to GA";
        errors.push(FieldError::invalid(&Path::new("nodeAffinity"), now["nodeAffinity"].clone(), text));
    }
    let class = "volumeAttributesClassName";
    if checks::get(before, class).is_some() && checks::get(&now, class).is_none() {
        errors.push(FieldError::forbidden(&spec().child(class), "update from non-nil value to nil is forbidden"));
    }
}

fn only_renames_labels(new: &Value, old: &Value) -> bool {
    let (mut renamed, terms) = (old.clone(), "/required/nodeSelectorTerms");
    for (term, wanted) in tree::list_mut(&mut renamed, terms).iter_mut().zip(tree::list(new, terms)) {
        let wanted = tree::list(wanted, "/matchExpressions").iter().map(|expression| tree::text(expression, "/key"));
        for (expression, key) in tree::list_mut(term, "/matchExpressions").iter_mut().zip(wanted) {
            if RENAMED_LABELS.iter().any(|(beta, stable)| expression["key"] == *beta && key == *stable) {
                tree::set(expression, "key", key);
            }
        }
    }
    renamed == *new
}

pub(super) fn claim(object: &Value, errors: &mut Errors) {
    claim_spec(errors, &object["spec"], &spec());
}

/// A `PersistentVolumeClaimSpec`, of a PVC or of a PVC template.
pub(super) fn claim_spec(errors: &mut Errors, spec: &Value, path: &Path) {
    access_modes(errors, spec, path, "at least 1 access mode is required");
    checks::label_selector(errors, tree::at(spec, "/selector"), &path.child("selector"));
    let storage = path.child("resources").key("storage");
    match tree::at(spec, "/resources/requests/storage") {
        None => errors.push(FieldError::required(&storage, "")),
        Some(size) => positive_size(errors, size, &storage),
    }
    checks::choice(errors, spec, "volumeMode", path, &VOLUME_MODES, true);
    class_name(errors, spec, "storageClassName", path);
    class_name(errors, spec, "volumeAttributesClassName", path);
    data_sources(errors, spec, path);
}

fn data_sources(errors: &mut Errors, spec: &Value, path: &Path) {
    for key in ["dataSource", "dataSourceRef"] {
        let Some(source) = checks::get(spec, key) else { continue };
        let path = path.child(key);
        checks::required(errors, source, "name", &path);
        let kind = checks::required(errors, source, "kind", &path).unwrap_or_default();
        match tree::some_text(source, "/apiGroup") {
            Some(_) => checks::name(errors, source, "apiGroup", &path, names::dns_subdomain),
            None if kind == "PersistentVolumeClaim" => {}
            None => {
                let text = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
                errors.push(FieldError::invalid(&path, kind, text));
            }
        }
        if tree::some_text(source, "/namespace").is_some() {
            checks::name(errors, source, "namespace", &path, names::dns_label);
        }
    }
    let (Some(source), Some(reference)) = (checks::get(spec, "dataSource"), checks::get(spec, "dataSourceRef")) else {
        return;
    };
    let text = match tree::some_text(reference, "/namespace") {
        Some(_) => "may not be specified when dataSourceRef.namespace is specified",
        None if ["apiGroup", "kind", "name"].iter().any(|key| source[key] != reference[key]) => {
            "must match dataSourceRef"
        }
        None => return,
    };
    errors.push(FieldError::invalid(path, path.child("dataSource").as_str(), text));
}

/// A PVC may get its volume and its class once. When it is bound, it may grow and change its VolumeAttributesClass.
pub(super) fn claim_update(new: &Value, old: &Value, errors: &mut Errors) {
    let (mut now, before, path) = (new["spec"].clone(), &old["spec"], spec());
    if tree::text(before, "/volumeName").is_empty() {
        tree::remove(&mut now, "volumeName");
    }
    let annotation = |object| Meta::of(object).annotation(CLASS_ANNOTATION);
    let class = checks::string(&new["spec"], "storageClassName").filter(|_| before["storageClassName"].is_null());
    if class.is_some() && annotation(old).is_none_or(|noted| Some(noted) == class) {
        tree::remove(&mut now, "storageClassName");
    }
    let has_moved_to_field = class.is_some() && annotation(old) == class && annotation(new).is_none();
    if annotation(new).unwrap_or_default() != annotation(old).unwrap_or_default() && !has_moved_to_field {
        let path = Path::new("metadata.annotations").child(CLASS_ANNOTATION);
        errors.push(FieldError::immutable(&path, annotation(new).unwrap_or_default()));
    }
    let mut expected = before.clone();
    if tree::text(old, "/status/phase") == "Bound" {
        for spec in [&mut now, &mut expected] {
            tree::remove(spec, "volumeAttributesClassName");
            if let Some(requests) = spec.pointer_mut("/resources/requests") {
                tree::remove(requests, "storage");
            }
        }
    }
    // An empty class name means "no class", and differs from an unset one.
    if !tree::same(Some(&now), Some(&expected)) || now["storageClassName"] != expected["storageClassName"] {
        let text =
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        errors.push(FieldError::forbidden(&path, text));
    }
    let size = |object: &Value, pointer| {
        tree::at(object, pointer).and_then(|size| Quantity::from_value(size).ok()).unwrap_or_default()
    };
    let (wanted, had) = (size(new, "/spec/resources/requests/storage"), size(old, "/spec/resources/requests/storage"));
    if wanted < had && wanted <= size(old, "/status/capacity/storage") {
        let path = path.child("resources").child("requests").child("storage");
        errors.push(FieldError::forbidden(&path, "field can not be less than status.capacity"));
    }
    let class = |object| tree::text(object, "/spec/volumeAttributesClassName");
    if tree::at(old, "/status/currentVolumeAttributesClassName").is_some()
        && class(new).is_empty()
        && !class(old).is_empty()
    {
        let text = "update to nil is forbidden when status.currentVolumeAttributesClassName is not nil";
        errors.push(FieldError::forbidden(&path.child("volumeAttributesClassName"), text));
    }
}

pub(super) fn claim_status(new: &Value, _: &Value, errors: &mut Errors) {
    let (status, path) = (&new["status"], Path::new("status"));
    for list in ["capacity", "allocatedResources"] {
        for (resource, size) in tree::entries(&status[list], "") {
            checks::quantity(errors, size, &path.child(list).key(resource));
        }
    }
    for list in ["allocatedResourceStatuses", "allocatedResources"] {
        for (resource, _) in tree::entries(&status[list], "") {
            checks::invalid(errors, &path.child(list), resource, names::qualified_name(resource));
            if resources::is_native(resource) {
                checks::one_of(errors, resource, &path.child(list), &["storage"]);
            }
        }
    }
    for (_, state) in tree::entries(status, "/allocatedResourceStatuses") {
        checks::one_of(
            errors,
            state.as_str().unwrap_or_default(),
            &path.child("allocatedResourceStatuses"),
            &RESIZE_STATES,
        );
    }
}
