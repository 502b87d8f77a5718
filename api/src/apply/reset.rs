//! Which fields a write of a kind or of one of its subresources does not set, so that nobody owns them by it.
//!
//! Rule: `GetResetFields` of the kinds' strategies in upstream.

use super::versions::Reset;
use crate::kinds::Kind;

const STATUS: &[&[&str]] = &[&["status"]];
const SPEC: &[&[&str]] = &[&["spec"]];
const SPEC_AND_METADATA: &[&[&str]] = &[&["spec"], &["metadata"]];

/// What differs from the rule that the object does not set the status, nor the status the specification.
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
    ("flowcontrol.apiserver.k8s.io", "FlowSchema", "status", Reset::These(SPEC_AND_METADATA)),
    ("flowcontrol.apiserver.k8s.io", "PriorityLevelConfiguration", "status", Reset::These(SPEC_AND_METADATA)),
    ("networking.k8s.io", "ServiceCIDR", "status", Reset::These(SPEC_AND_METADATA)),
    ("resource.k8s.io", "ResourceClaim", "status", Reset::These(SPEC_AND_METADATA)),
    ("scheduling.k8s.io", "PodGroup", "status", Reset::These(SPEC_AND_METADATA)),
    ("storage.k8s.io", "VolumeAttachment", "status", Reset::These(SPEC_AND_METADATA)),
];

/// What a write of `subresource` (empty for the object itself) of `kind` does not set.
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
