//! The labels that a node may set on itself (NodeRestriction). The API server rejects others, and an agent refuses to
//! start with them.

/// Labels in the Kubernetes domains that a node may set on itself.
const OWN_LABELS: &[&str] = &[
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "node.kubernetes.io/instance-type",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];
const OWN_LABEL_DOMAINS: &[&str] = &["kubelet.kubernetes.io", "node.kubernetes.io"];
/// Administrators use labels of this domain to isolate workloads; no node may change them.
const RESTRICTED_DOMAIN: &str = "node-restriction.kubernetes.io";

/// Whether a node may set the label `key` on its own object. Labels that could attract pods are reserved for
/// administrators.
pub fn may_set(key: &str) -> bool {
    let domain = key.split_once('/').map_or("", |(domain, _)| domain);
    let below = |parent: &str| domain == parent || domain.ends_with(&format!(".{parent}"));
    if below(RESTRICTED_DOMAIN) {
        return false;
    }
    !(below("kubernetes.io") || below("k8s.io"))
        || OWN_LABELS.contains(&key)
        || OWN_LABEL_DOMAINS.iter().any(|parent| below(parent))
}
