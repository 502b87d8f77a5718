//! Warnings about features that this server stores but does not implement yet. Users assume that what they write takes
//! effect, so each write warns that it does not.
//!
//! [`ROWS`] is the complete list. Remove a kind's rows when you implement it; a test checks the table against all
//! kinds.

use serde_json::Value;

use super::{Warnings, template_of};
use crate::kinds::Kind;
use crate::tree;

/// The objects that a row applies to.
enum About {
    /// Some objects of a kind that otherwise works.
    Some(&'static str, &'static str),
    /// Pods, and all templates that pods are made from. The row's condition sees the pod's spec.
    Pods,
}

struct Row {
    about: About,
    /// Selects the objects that get the warning.
    concerns: fn(&Value) -> bool,
    text: &'static str,
}

const fn pods(concerns: fn(&Value) -> bool, text: &'static str) -> Row {
    Row { about: About::Pods, concerns, text }
}

const SCHEDULING: &str = "scheduling.k8s.io";

const MOUNTED: [&str; 4] = ["hostPath", "local", "nfs", "csi"];
const GROUP_FIELDS: &str = "schedulingConstraints, resourceClaims, disruptionMode, priority and priorityClassName of a pod group are stored and have no effect yet";

static ROWS: &[Row] = &[
    Row {
        about: About::Some("", "PersistentVolume"),
        concerns: |volume| tree::entries(volume, "/spec").all(|(key, _)| !MOUNTED.contains(&key)),
        text: "volumes are not mounted yet but for csi, local, hostPath and nfs: a pod with this volume will not start",
    },
    Row {
        about: About::Some("storage.k8s.io", "StorageClass"),
        concerns: |class| {
            class["provisioner"] == "pintle.io/local" && tree::entries(class, "/parameters").next().is_some()
        },
        text: "parameters have no effect with the provisioner pintle.io/local",
    },
    Row {
        about: About::Some(SCHEDULING, "PodGroup"),
        concerns: |group| has_idle_field(&group["spec"]),
        text: GROUP_FIELDS,
    },
    Row {
        about: About::Some(SCHEDULING, "Workload"),
        concerns: |workload| tree::list(workload, "/spec/podGroupTemplates").iter().any(has_idle_field),
        text: GROUP_FIELDS,
    },
    pods(has_unmounted_volume, "volumes of this kind are not mounted yet: the pod will not start"),
];

/// Whether a PodGroup spec or template sets fields that have no effect. Pods are always disrupted one by one, as in the
/// mode `Pod`.
fn has_idle_field(group: &Value) -> bool {
    let fields = ["schedulingConstraints", "resourceClaims", "priority", "priorityClassName"];
    group["disruptionMode"] == "PodGroup" || fields.iter().any(|field| !tree::same(group.get(field), None))
}

fn has_unmounted_volume(spec: &Value) -> bool {
    let mounted = [
        "name",
        "emptyDir",
        "hostPath",
        "configMap",
        "secret",
        "downwardAPI",
        "projected",
        "image",
        "persistentVolumeClaim",
        "ephemeral",
        "nfs",
        "csi",
    ];
    let volumes = tree::list(spec, "/volumes").iter().filter_map(Value::as_object);
    volumes.flatten().any(|(key, source)| !source.is_null() && !mounted.contains(&key.as_str()))
}

/// Adds the warnings about unimplemented features that `object` uses.
pub(super) fn warn(kind: &Kind, object: &Value, warnings: &mut Warnings) {
    let pod = template_of(kind.kind()).and_then(|at| tree::at(object, &format!("{at}/spec")));
    for row in ROWS {
        let concerned = match row.about {
            About::Some(group, name) => kind.is(group, name) && (row.concerns)(object),
            About::Pods => pod.is_some_and(row.concerns),
        };
        if concerned {
            warnings.warn(row.text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::KINDS;

    const ADMISSION: &str = "admissionregistration.k8s.io";
    const RESOURCE: &str = "resource.k8s.io";
    const STORAGE: &str = "storage.k8s.io";

    /// Kinds that do what their documentation says, or are only data for others.
    const WORKING: &[(&str, &str)] = &[
        ("", "ConfigMap"),
        ("", "Endpoints"),
        ("", "Event"),
        ("events.k8s.io", "Event"),
        ("", "LimitRange"),
        ("", "Namespace"),
        ("", "Node"),
        ("", "PersistentVolume"),
        ("", "PersistentVolumeClaim"),
        ("", "Pod"),
        ("", "PodTemplate"),
        ("", "ReplicationController"),
        ("", "ResourceQuota"),
        ("", "Secret"),
        ("", "Service"),
        ("", "ServiceAccount"),
        (ADMISSION, "MutatingAdmissionPolicy"),
        (ADMISSION, "MutatingAdmissionPolicyBinding"),
        (ADMISSION, "MutatingWebhookConfiguration"),
        (ADMISSION, "ValidatingAdmissionPolicy"),
        (ADMISSION, "ValidatingAdmissionPolicyBinding"),
        (ADMISSION, "ValidatingWebhookConfiguration"),
        ("apiextensions.k8s.io", "CustomResourceDefinition"),
        ("apiregistration.k8s.io", "APIService"),
        ("apps", "ControllerRevision"),
        ("apps", "DaemonSet"),
        ("apps", "Deployment"),
        ("apps", "ReplicaSet"),
        ("apps", "StatefulSet"),
        ("autoscaling", "HorizontalPodAutoscaler"),
        ("batch", "CronJob"),
        ("batch", "Job"),
        ("certificates.k8s.io", "CertificateSigningRequest"),
        ("certificates.k8s.io", "ClusterTrustBundle"),
        ("certificates.k8s.io", "PodCertificateRequest"),
        ("coordination.k8s.io", "Lease"),
        ("discovery.k8s.io", "EndpointSlice"),
        ("flowcontrol.apiserver.k8s.io", "FlowSchema"),
        ("flowcontrol.apiserver.k8s.io", "PriorityLevelConfiguration"),
        ("networking.k8s.io", "Ingress"),
        ("networking.k8s.io", "IngressClass"),
        ("networking.k8s.io", "IPAddress"),
        ("networking.k8s.io", "NetworkPolicy"),
        ("networking.k8s.io", "ServiceCIDR"),
        ("node.k8s.io", "RuntimeClass"),
        ("policy", "PodDisruptionBudget"),
        ("rbac.authorization.k8s.io", "ClusterRole"),
        ("rbac.authorization.k8s.io", "ClusterRoleBinding"),
        ("rbac.authorization.k8s.io", "Role"),
        ("rbac.authorization.k8s.io", "RoleBinding"),
        (RESOURCE, "DeviceClass"),
        (RESOURCE, "DeviceTaintRule"),
        (RESOURCE, "ResourceClaim"),
        (RESOURCE, "ResourceClaimTemplate"),
        (RESOURCE, "ResourceSlice"),
        (SCHEDULING, "PodGroup"),
        (SCHEDULING, "PriorityClass"),
        (SCHEDULING, "Workload"),
        (STORAGE, "CSIDriver"),
        (STORAGE, "CSINode"),
        (STORAGE, "CSIStorageCapacity"),
        (STORAGE, "StorageClass"),
        (STORAGE, "VolumeAttachment"),
        (STORAGE, "VolumeAttributesClass"),
        ("storagemigration.k8s.io", "StorageVersionMigration"),
    ];

    /// A new kind either works from its first day or has a row here.
    #[test]
    fn every_stored_kind_works_or_says_that_it_does_not() {
        let has_row = |of| ROWS.iter().any(|row| matches!(row.about, About::Some(group, name) if (group, name) == of));
        for kind in KINDS.iter().filter(|kind| kind.is_stored()) {
            let of = (kind.group(), kind.kind());
            assert!(WORKING.contains(&of) || has_row(of), "{kind} is in neither table");
        }
        for row in ROWS {
            if let About::Some(group, name) = row.about {
                assert!(KINDS.iter().any(|kind| (kind.group(), kind.kind()) == (group, name)), "{group}/{name}");
            }
        }
    }
}
