//! The condition by which the controller tells agents which LoadBalancer addresses the nodes announce.

use k8s_openapi::api::core::v1::Service;

/// Condition type of a Service whose address the nodes announce.
pub const ANNOUNCED: &str = "pintle.io/Announced";

/// True if the nodes announce the address of the Service.
pub fn is_announced(service: &Service) -> bool {
    let conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().any(|condition| condition.type_ == ANNOUNCED && condition.status == "True")
}
