//! Tells a namespace from earlier ones with its name (ADR 82). Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pintle_client::object::resource_version;
use pintle_logs::batch::Nanos;
use pintle_metrics::series::Millis;
use serde::{Deserialize, Serialize};

use crate::limits;

/// One namespace, from its creation to its deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NamespaceId {
    pub uid: String,
    /// Its `creationTimestamp`, in Unix seconds.
    pub created: i64,
}

impl NamespaceId {
    pub fn of(namespace: &ObjectMeta) -> Self {
        Self { uid: namespace.uid.clone().unwrap_or_default(), created: created(namespace) }
    }

    /// The time from which samples are its own.
    pub fn samples_since(&self) -> Millis {
        self.created.saturating_mul(1000).saturating_add(limits::NAMESPACE_MARGIN.as_millis() as Millis)
    }

    /// The time from which lines without a UID are its own. A `creationTimestamp` is rounded down.
    pub fn lines_since(&self) -> Nanos {
        self.created.saturating_add(1).saturating_mul(1_000_000_000)
    }
}

/// Whether `object` was written after the last write of `namespace`. Then it is not of an earlier namespace, whatever
/// the clocks say.
pub(crate) fn is_written_after(object: &ObjectMeta, namespace: &ObjectMeta) -> bool {
    resource_version(object) > resource_version(namespace)
}

/// An object's `creationTimestamp`, in Unix seconds.
pub(crate) fn created(object: &ObjectMeta) -> i64 {
    object.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second())
}
