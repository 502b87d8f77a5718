//! The path, label values and media types that several modules of the collector share.

/// The prefix of the collector's paths, including those that servers request from each other.
pub(crate) const RECORDS: &str = "/pintle/v1/records";

/// The values of the label `job`.
pub(crate) const PODS: &str = "pods";
pub(crate) const AUDIT: &str = "audit";
pub(crate) const SERVER_JOB: &str = "apiserver";
pub(crate) const STATE_JOB: &str = "kube-state-metrics";
/// Also the name of the Events' cursor.
pub(crate) const EVENTS: &str = "events";

pub(crate) const JSON: &str = "application/json";
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
