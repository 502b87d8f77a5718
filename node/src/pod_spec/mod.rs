//! Reads a Pod object for the modules that need its contents: containers, resources and QoS class, environment,
//! downward API and sysctls. Pure, and independent of the pod workers in [`crate::pods`].

pub mod downward;
pub mod env;
pub(crate) mod env_file;
pub(crate) mod expanded_size;
#[cfg(test)]
pub(crate) mod extreme_pods;
pub mod members;
pub mod resources;
pub mod sysctls;

use k8s_openapi::api::core::v1::Pod;

/// Whether the pod has a terminal phase in the API.
pub fn is_over(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}
