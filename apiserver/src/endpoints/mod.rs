//! The HTTP side of the server.
//!
//! [`edge`] accepts connections and passes each request to the handler chain in [`handlers`]. The chain authenticates
//! and authorizes it, applies [`flow_control`], and dispatches it to the resource handlers, [`watch`], [`discovery`],
//! [`health`], [`resource_metrics`], one of the [`mounts`] or an aggregated API server.

pub(crate) mod call;
pub mod discovery;
pub mod edge;
pub(crate) mod encode;
pub(crate) mod flow_control;
pub mod handlers;
pub mod health;
pub(crate) mod metrics;
pub mod mounts;
pub mod resource_metrics;
pub mod watch;
