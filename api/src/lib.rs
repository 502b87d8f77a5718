//! The Kubernetes object model of v1.37: kinds, schemas, codecs, discovery and OpenAPI documents, selectors,
//! quantities, patches, defaulting, validation, warnings, quotas, Pod Security, tables, and Status responses.
//!
//! Objects are `serde_json::Value` trees. A body enters through [`codec`], which only produces trees whose known fields
//! have the types of their [`schema`]. Later code may rely on that, but still must not panic on any input. Layer 1:
//! pure functions over values (signatures of [`tokens`] are salted); no I/O, no clock, no tasks. Imports `base` only.

pub mod amounts;
pub mod apply;
pub mod codec;
mod compat;
pub mod cron;
pub mod defaults;
pub mod discovery;
pub mod family;
pub mod flow_control;
pub mod ingress;
pub mod kinds;
pub mod limits;
pub mod meta;
pub mod names;
pub mod node_agent;
pub mod node_labels;
pub mod openapi;
pub mod patch;
pub mod pattern;
pub mod pod_security;
pub mod quantity;
pub mod quota;
pub mod schema;
pub mod selector;
pub mod status;
pub mod strategy;
pub mod table;
pub mod tokens;
pub mod tree;
pub mod url;
pub mod validate;
pub mod warnings;

/// The minor version of Kubernetes that pintle implements.
pub const KUBERNETES_MINOR: &str = "37";
/// The same as a release. pintle does not follow patch releases.
pub const KUBERNETES_VERSION: &str = "v1.37.0";
