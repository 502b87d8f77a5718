//! The write behaviour of each stored kind, in one row per kind so that none can be missing from one of several tables.
//!
//! It follows upstream's strategies and stores. A kind without a row is treated like a ConfigMap; a test checks that
//! every stored kind of [`crate::kinds::KINDS`] has one.

use crate::kinds::Kind;

/// How writes of one kind differ from those of a ConfigMap.
pub(super) struct Row {
    group: &'static str,
    kind: &'static str,
    /// `metadata.generation` of a new object; 0 for kinds that do not have it from the start.
    pub first_generation: i64,
    /// The fields whose change increments `metadata.generation`.
    pub counted: &'static [&'static str],
    /// An update without a resourceVersion overwrites whatever is there.
    pub unconditional: bool,
    /// An update of an object that is not there creates it.
    pub created_on_update: bool,
    /// A delete that removes the object immediately returns the object rather than a Status.
    pub returned: bool,
    /// The default handling of dependents when a delete request sets no propagation policy.
    pub dependents: Dependents,
    /// Metadata that a write to `status` cannot change.
    pub kept_by_status: &'static [&'static str],
}

/// The default garbage collection policy for the dependents of a deleted object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependents {
    Deleted,
    /// They are orphaned, as clients of the first versions of these kinds expect.
    Orphaned,
    /// The kind owns nothing: policies have no effect.
    None,
}

const SPEC: &[&str] = &["/spec"];
const WEBHOOKS: &[&str] = &["/webhooks"];
/// All metadata that a user sets.
pub(super) const METADATA: &[&str] =
    &["generateName", "labels", "annotations", "finalizers", "ownerReferences", "deletionTimestamp"];

const fn row(group: &'static str, kind: &'static str) -> Row {
    Row {
        group,
        kind,
        first_generation: 0,
        counted: &[],
        unconditional: true,
        created_on_update: false,
        returned: false,
        dependents: Dependents::Deleted,
        kept_by_status: &[],
    }
}

impl Row {
    /// Generation 1 at creation, incremented by changes of `fields`.
    const fn counts(self, fields: &'static [&'static str]) -> Self {
        Self { first_generation: 1, counted: fields, ..self }
    }

    /// No generation at creation, incremented by changes of `fields`.
    const fn counts_later(self, fields: &'static [&'static str]) -> Self {
        Self { counted: fields, ..self }
    }

    const fn conditional(self) -> Self {
        Self { unconditional: false, ..self }
    }

    const fn created_on_update(self) -> Self {
        Self { created_on_update: true, ..self }
    }

    const fn returned(self) -> Self {
        Self { returned: true, ..self }
    }

    const fn dependents(self, dependents: Dependents) -> Self {
        Self { dependents, ..self }
    }

    const fn status_keeps(self, metadata: &'static [&'static str]) -> Self {
        Self { kept_by_status: metadata, ..self }
    }
}

const ADMISSION: &str = "admissionregistration.k8s.io";
const FLOW_CONTROL: &str = "flowcontrol.apiserver.k8s.io";
const NETWORKING: &str = "networking.k8s.io";
const RBAC: &str = "rbac.authorization.k8s.io";
const RESOURCE: &str = "resource.k8s.io";
const STORAGE: &str = "storage.k8s.io";

/// The row of all custom kinds. Their generation does not depend on a list of fields, see `bump_generation`.
static CUSTOM: Row = row("", "").counts(&[]).conditional().status_keeps(METADATA);

static ROWS: &[Row] = &[
    row("", "ConfigMap"),
    row("", "Endpoints").created_on_update(),
    row("", "Event").created_on_update().dependents(Dependents::None),
    row("", "LimitRange").created_on_update(),
    row("", "Namespace").returned(),
    row("", "Node"),
    row("", "PersistentVolume").returned(),
    row("", "PersistentVolumeClaim").returned(),
    row("", "Pod").counts(SPEC).returned().status_keeps(&["ownerReferences"]),
    row("", "PodTemplate").counts(&["/template"]).returned(),
    row("", "ReplicationController").counts(SPEC).dependents(Dependents::Orphaned),
    row("", "ResourceQuota").returned(),
    row("", "Secret"),
    row("", "Service").created_on_update().returned(),
    row("", "ServiceAccount").returned(),
    row("apiregistration.k8s.io", "APIService").conditional().status_keeps(METADATA),
    row("apps", "ControllerRevision"),
    row("apps", "DaemonSet").counts(SPEC),
    // Annotations count because they are copied to the replica sets.
    row("apps", "Deployment").counts(&["/spec", "/metadata/annotations"]).status_keeps(&["labels"]),
    row("apps", "ReplicaSet").counts(SPEC),
    row("apps", "StatefulSet").counts(SPEC),
    row("events.k8s.io", "Event").created_on_update().dependents(Dependents::None),
    row("autoscaling", "HorizontalPodAutoscaler").counts(SPEC),
    row("batch", "CronJob").counts(SPEC),
    row("batch", "Job").counts(SPEC).dependents(Dependents::Orphaned),
    row("certificates.k8s.io", "CertificateSigningRequest"),
    row("certificates.k8s.io", "ClusterTrustBundle").conditional(),
    row("certificates.k8s.io", "PodCertificateRequest").conditional().status_keeps(METADATA),
    row("storagemigration.k8s.io", "StorageVersionMigration").conditional().status_keeps(METADATA),
    row(NETWORKING, "IngressClass").counts(SPEC),
    row(NETWORKING, "Ingress").counts(SPEC),
    row(NETWORKING, "IPAddress"),
    row(NETWORKING, "NetworkPolicy").counts(SPEC),
    row(NETWORKING, "ServiceCIDR").status_keeps(METADATA),
    row("policy", "PodDisruptionBudget").counts(SPEC).conditional(),
    row(RBAC, "ClusterRoleBinding").created_on_update(),
    row(RBAC, "ClusterRole").created_on_update(),
    row(RBAC, "RoleBinding").created_on_update(),
    row(RBAC, "Role").created_on_update(),
    row(STORAGE, "CSIDriver").counts_later(SPEC).conditional().returned(),
    row(STORAGE, "CSINode").conditional().returned().status_keeps(METADATA),
    row(STORAGE, "CSIStorageCapacity").conditional(),
    row(STORAGE, "StorageClass").returned(),
    row(STORAGE, "VolumeAttachment").conditional().returned().status_keeps(METADATA),
    row(STORAGE, "VolumeAttributesClass").returned(),
    row(ADMISSION, "MutatingAdmissionPolicy").counts(SPEC).conditional(),
    row(ADMISSION, "MutatingAdmissionPolicyBinding").counts(SPEC).conditional(),
    row(ADMISSION, "MutatingWebhookConfiguration").counts(WEBHOOKS).conditional(),
    row(ADMISSION, "ValidatingAdmissionPolicy").counts(SPEC).conditional().status_keeps(METADATA),
    row(ADMISSION, "ValidatingAdmissionPolicyBinding").counts(SPEC).conditional(),
    row(ADMISSION, "ValidatingWebhookConfiguration").counts(WEBHOOKS).conditional(),
    row("apiextensions.k8s.io", "CustomResourceDefinition").counts(SPEC).conditional(),
    // The value of a PriorityClass is immutable, so the generation stays 1.
    row("scheduling.k8s.io", "PriorityClass").counts(&[]),
    row("scheduling.k8s.io", "PodGroup").status_keeps(METADATA),
    row("scheduling.k8s.io", "Workload"),
    row("coordination.k8s.io", "Lease").conditional().created_on_update(),
    row("node.k8s.io", "RuntimeClass").conditional().created_on_update(),
    row("discovery.k8s.io", "EndpointSlice").counts(&["/endpoints", "/ports", "/addressType", "/metadata/labels"]),
    row(FLOW_CONTROL, "FlowSchema").counts(SPEC).status_keeps(METADATA),
    row(FLOW_CONTROL, "PriorityLevelConfiguration").counts(SPEC).status_keeps(METADATA),
    row(RESOURCE, "DeviceClass").counts(SPEC).returned(),
    row(RESOURCE, "DeviceTaintRule").counts(SPEC).conditional().returned().status_keeps(METADATA),
    row(RESOURCE, "ResourceClaim").returned().status_keeps(METADATA),
    row(RESOURCE, "ResourceClaimTemplate").returned(),
    row(RESOURCE, "ResourceSlice").counts(SPEC).returned(),
];

static DEFAULT: Row = row("", "");

pub(super) fn of(kind: &Kind) -> &'static Row {
    if kind.rules().is_some() {
        return &CUSTOM;
    }
    ROWS.iter().find(|row| kind.is(row.group, row.kind)).unwrap_or(&DEFAULT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::KINDS;

    #[test]
    fn every_stored_kind_has_one_row_and_every_row_a_kind() {
        let is_of = |row: &Row, kind: &Kind| (row.group, row.kind) == (kind.group(), kind.kind());
        for kind in KINDS.iter().filter(|kind| kind.is_stored()) {
            assert_eq!(ROWS.iter().filter(|row| is_of(row, kind)).count(), 1, "{kind}");
        }
        for row in ROWS {
            assert!(KINDS.iter().any(|kind| kind.is_stored() && is_of(row, kind)), "{}/{}", row.group, row.kind);
        }
    }
}
