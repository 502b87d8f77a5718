//! Reset fields: the fields that a write to a kind or subresource ignores, and therefore does not take ownership of.
//!
//! Follows `GetResetFields` of upstream's strategies.

use super::versions::Reset;
use crate::kinds::Kind;

const STATUS: &[&[&str]] = &[&["status"]];
const SPEC: &[&[&str]] = &[&["spec"]];
const SPEC_AND_METADATA: &[&[&str]] = &[&["spec"], &["metadata"]];

/// Exceptions to the rule that a write to the object ignores `status`, and a write to the status ignores `spec`.
const EXCEPTIONS: &[(&str, &str, &str, Reset)] = &[
    ("", "Namespace", "finalize", Reset::These(STATUS)),
    (
        "",
        "Pod",
        "status",
        Reset::These(&[&["spec"], &["metadata", "deletionTimestamp"], &["metadata", "ownerReferences"]]),
    ),
    ("", "Pod", "ephemeralcontainers", Reset::AllBut(&[&["spec", "ephemeralContainers"]])),
    (
        "",
        "Pod",
        "resize",
        Reset::AllBut(&[
            &["spec", "resources"],
            &["spec", "containers", "*", "resources"],
            &["spec", "containers", "*", "resizePolicy"],
            &["spec", "initContainers", "*", "resources"],
            &["spec", "initContainers", "*", "resizePolicy"],
        ]),
    ),
    ("admissionregistration.k8s.io", "ValidatingAdmissionPolicy", "status", Reset::These(SPEC_AND_METADATA)),
    ("apiregistration.k8s.io", "APIService", "status", Reset::These(SPEC_AND_METADATA)),
    ("apps", "Deployment", "status", Reset::These(&[&["spec"], &["metadata", "labels"]])),
    ("certificates.k8s.io", "CertificateSigningRequest", "", Reset::These(&[&["spec"], &["status"]])),
    (
        "certificates.k8s.io",
        "CertificateSigningRequest",
        "status",
        Reset::These(&[&["spec"], &["status", "conditions"]]),
    ),
    (
        "certificates.k8s.io",
        "CertificateSigningRequest",
        "approval",
        Reset::These(&[&["spec"], &["status", "certificate"]]),
    ),
    ("certificates.k8s.io", "PodCertificateRequest", "status", Reset::These(SPEC_AND_METADATA)),
    ("flowcontrol.apiserver.k8s.io", "FlowSchema", "status", Reset::These(SPEC_AND_METADATA)),
    ("flowcontrol.apiserver.k8s.io", "PriorityLevelConfiguration", "status", Reset::These(SPEC_AND_METADATA)),
    ("networking.k8s.io", "ServiceCIDR", "status", Reset::These(SPEC_AND_METADATA)),
    ("resource.k8s.io", "DeviceTaintRule", "status", Reset::These(SPEC_AND_METADATA)),
    ("resource.k8s.io", "ResourceClaim", "status", Reset::These(SPEC_AND_METADATA)),
    ("scheduling.k8s.io", "PodGroup", "status", Reset::These(SPEC_AND_METADATA)),
    ("storage.k8s.io", "CSINode", "status", Reset::These(SPEC_AND_METADATA)),
    ("storage.k8s.io", "VolumeAttachment", "status", Reset::These(SPEC_AND_METADATA)),
    ("storagemigration.k8s.io", "StorageVersionMigration", "status", Reset::These(SPEC_AND_METADATA)),
];

/// The reset fields of a write to `subresource` (empty for the object itself) of `kind`.
pub fn of(kind: &Kind, subresource: &str) -> Reset {
    let exception = EXCEPTIONS.iter().find(|(group, name, sub, _)| kind.is(group, name) && *sub == subresource);
    match (exception, subresource) {
        (Some((_, _, _, reset)), _) => *reset,
        (None, "") if kind.has_status() => Reset::These(STATUS),
        (None, "status") if kind.rules().is_some() => Reset::These(SPEC_AND_METADATA),
        (None, "status") => Reset::These(SPEC),
        _ => Reset::These(&[]),
    }
}
