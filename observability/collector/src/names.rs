//! The path, label values and media types that several modules of the collector share.

use std::collections::BTreeMap;

/// Labels or annotations by name.
pub(crate) type Labels = BTreeMap<String, String>;

/// The namespace whose conditions are the cluster's alerts, and whose rules see all series.
pub(crate) const HOME: &str = "kube-system";

/// The prefix of the collector's paths, including those that servers request from each other.
pub(crate) const RECORDS: &str = "/pintle/v1/records";

/// The values of the label `job`.
pub(crate) const PODS: &str = "pods";
/// Lines of a pod that is not known to have run on the node that sent them.
pub(crate) const UNVERIFIED: &str = "unverified";
pub(crate) const AUDIT: &str = "audit";
pub(crate) const SERVER_JOB: &str = "apiserver";
pub(crate) const STATE_JOB: &str = "kube-state-metrics";
pub(crate) const CHANGES: &str = "changes";
pub(crate) const POD_JOB: &str = "kubernetes-pods";
pub(crate) const SERVICE_JOB: &str = "kubernetes-service-endpoints";
pub(crate) const BUILT_IN_JOBS: [&str; 4] = [SERVER_JOB, STATE_JOB, "kubelet", "node-exporter"];
/// Also the name of the Events' cursor.
pub(crate) const EVENTS: &str = "events";

/// The label with the UID of a stream's namespace, and its value for streams that only cluster-wide readers see.
pub(crate) const NAMESPACE_UID: &str = "namespace_uid";
pub(crate) const UNKNOWN_UID: &str = "unknown";

pub(crate) const JSON: &str = "application/json";
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
