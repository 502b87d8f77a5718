//! Kubernetes rules that the scheduler, the controllers and the agents must evaluate in the same way; the counterpart
//! of `k8s.io/component-helpers`.
//!
//! - [`placement`] covers node selectors, node affinity, taints and tolerations, host ports.
//! - [`claims`] covers the matching of PVCs to PersistentVolumes.
//! - [`policies`] covers NetworkPolicies.
//! - [`gateways`] covers the Gateway API types, and the configuration that agents serve.
//! - [`device_taints`] covers the taints of DRA devices.
//! - [`promoted`] has the kinds that are newer than our version of `k8s-openapi`.
//! - [`selector`] covers label selectors.
//!
//! These are pure functions over the typed objects of `k8s-openapi`. They are not part of `pintle-api`, because the API
//! server does not use them and would wait for their compilation.

pub mod claims;
mod compat;
pub mod device_taints;
#[doc(hidden)]
pub mod fencing;
pub mod gateways;
#[doc(hidden)]
pub mod ingress_status;
mod object;
pub mod placement;
#[doc(hidden)]
pub mod pod_view;
pub mod policies;
pub mod promoted;
#[doc(hidden)]
pub mod proxy_policies;
pub mod selector;
#[doc(hidden)]
pub mod withdrawal;

pub use object::{Key, controller_of};
pub use selector::LabelQuery;
