//! Drops the fields of alpha features, as Kubernetes does while their feature gates are off, but with a warning.
//!
//! If they were stored, a kubelet might act on them where an agent does not, and a later version that implements one
//! would change running workloads.

use std::sync::LazyLock;

use serde_json::Value;

use super::{Place, Row, Step, Steps, Warnings, row, steps_to};
use crate::kinds::Kind;
use crate::schema::{Cardinality, Message};
use crate::tree;

const fn alpha(message: &'static str, field: &'static str) -> Row {
    row(message, field, "has no effect and is dropped: it belongs to an alpha feature of Kubernetes")
}

pub(super) static ROWS: &[Row] = &[
    alpha("core.v1.ClusterTrustBundleProjection", "user"),
    alpha("core.v1.ConfigMapVolumeSource", "defaultUser"),
    alpha("core.v1.DownwardAPIVolumeFile", "user"),
    alpha("core.v1.DownwardAPIVolumeSource", "defaultUser"),
    alpha("core.v1.KeyToPath", "user"),
    alpha("core.v1.PodCertificateProjection", "user"),
    alpha("core.v1.ProjectedVolumeSource", "defaultUser"),
    alpha("core.v1.SecretVolumeSource", "defaultUser"),
    alpha("core.v1.ServiceAccountTokenProjection", "user"),
    alpha("core.v1.EmptyDirVolumeSource", "mode"),
    alpha("core.v1.VolumeMount", "bindMountOptions"),
    alpha("core.v1.GRPCAction", "mode"),
    alpha("core.v1.HTTPGetAction", "protocol"),
    alpha("core.v1.PodSpec", "evictionResponders"),
    alpha("core.v1.NodeSpec", "podPreemptionPolicy"),
    alpha("core.v1.PodStatus", "volumeHealth"),
    alpha("core.v1.PersistentVolumeClaimStatus", "healthStatus"),
    alpha("storage.v1.CSINodeStatus", "storageHealth"),
    alpha("batch.v1.JobSpec", "scheduling"),
    alpha("resource.v1.Device", "nodeAllocatableResources"),
    alpha("resource.v1.DeviceCounterConsumption", "compatibilityGroups"),
    alpha("resource.v1.DeviceRequestAllocationResult", "skipNodeOperations"),
    alpha("resource.v1.DeviceSubRequest", "derivedAttributes"),
    alpha("resource.v1.ExactDeviceRequest", "derivedAttributes"),
    alpha("resource.v1.ResourceSliceSpec", "partitionTypeAttribute"),
    alpha("resource.v1.ResourceSliceSpec", "skipNodeOperations"),
];

static STEPS: LazyLock<Steps> = LazyLock::new(|| steps_to(ROWS.iter()));

/// Removes the alpha fields of `object`, and returns a warning for each that was set.
pub fn drop_alpha_fields(kind: &Kind, object: &mut Value) -> Vec<String> {
    let mut warnings = Warnings::default();
    if let Some(message) = kind.schema() {
        visit(message, object, &Place::Root, &mut warnings);
    }
    warnings.0
}

fn visit(message: &Message, object: &mut Value, place: &Place<'_>, warnings: &mut Warnings) {
    for Step { field, row } in STEPS.get(&message.id).into_iter().flatten() {
        let place = Place::Field(place, field.json);
        if let Some(row) = row {
            if tree::remove(object, field.json).is_some_and(|value| (row.concerns)(&value)) {
                warnings.at(&place.path(), row.text);
            }
            continue;
        }
        let (Some(child), Some(value)) = (field.message(), tree::get_mut(object, field.json)) else { continue };
        match (field.cardinality, value) {
            (Cardinality::List, Value::Array(items)) => {
                for (index, item) in items.iter_mut().enumerate() {
                    visit(child, item, &Place::Index(&place, index), warnings);
                }
            }
            (Cardinality::Map, Value::Object(items)) => {
                for (key, item) in items {
                    visit(child, item, &Place::Key(&place, key), warnings);
                }
            }
            (_, value) => visit(child, value, &place, warnings),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;

    #[test]
    fn an_alpha_field_is_dropped_with_a_warning() {
        let job =
            |empty_dir| json!({"spec": {"template": {"spec": {"volumes": [{"name": "a", "emptyDir": empty_dir}]}}}});
        let mut object = job(json!({"mode": 448, "medium": "Memory"}));
        let warnings = drop_alpha_fields(kinds::by_gvk("batch", "v1", "Job").expect("Job"), &mut object);
        assert_eq!(object, job(json!({"medium": "Memory"})));
        assert_eq!(warnings.len(), 1);
        assert!(warnings[0].starts_with("spec.template.spec.volumes[0].emptyDir.mode: has no effect and is dropped"));
    }
}
