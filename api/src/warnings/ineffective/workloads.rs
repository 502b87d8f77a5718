//! Fields without effect: workloads, autoscalers, disruption budgets, quotas and scheduling.

use super::{Row, row};

const NO_ELECTION: &str = "has no effect: coordinated leader election is not implemented";
const NO_LISTS: &str = "is not supported: selectors fail on a device that has a list attribute";

pub(super) static ROWS: &[Row] = &[
    row("coordination.v1.LeaseSpec", "strategy", NO_ELECTION),
    row("coordination.v1.LeaseSpec", "preferredHolder", NO_ELECTION),
    row("core.v1.Toleration", "operator", "Lt and Gt have no effect: the toleration matches no taint")
        .when(|operator| matches!(operator.as_str(), Some("Lt" | "Gt"))),
    row(
        "core.v1.TypedObjectReference",
        "namespace",
        "has no effect unless the provisioner supports data sources in other namespaces",
    ),
    row(
        "resource.v1.Device",
        "nodeAllocatableResourceMappings",
        "has no effect: an allocated device does not count against the node's allocatable resources",
    ),
    row("resource.v1.DeviceAttribute", "ints", NO_LISTS),
    row("resource.v1.DeviceAttribute", "bools", NO_LISTS),
    row("resource.v1.DeviceAttribute", "strings", NO_LISTS),
    row("resource.v1.DeviceAttribute", "versions", NO_LISTS),
    row(
        "resource.v1.DeviceClassSpec",
        "extendedResourceName",
        "has no effect: a pod that requests this extended resource gets no device of the class",
    ),
];
