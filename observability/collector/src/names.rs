//! The path and the label values that several modules of the collector share.

/// The prefix of the collector's paths, including those that servers request from each other.
pub(crate) const RECORDS: &str = "/pintle/v1/records";

/// The values of the label `job`.
pub(crate) const PODS: &str = "pods";
pub(crate) const AUDIT: &str = "audit";
pub(crate) const SERVER_JOB: &str = "apiserver";
