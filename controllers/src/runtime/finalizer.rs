//! Adds and removes finalizers.
//!
//! Invariant: a finalizer is changed only on the version of the object that was evaluated.

use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_client::reflector::Reflected;
use serde_json::json;

use super::error::{ReconcileError, api, is_not_found};

/// Adds `finalizer` to `object`.
pub(crate) async fn add_finalizer<K: Reflected>(
    stored: Api<K>,
    object: &K,
    finalizer: &str,
) -> Result<(), ReconcileError> {
    let before = object.meta().finalizers.iter().flatten().map(String::as_str);
    write(stored, object, before.chain([finalizer]).collect()).await
}

/// Removes `finalizer` from `object`.
pub(crate) async fn remove_finalizer<K: Reflected>(
    stored: Api<K>,
    object: &K,
    finalizer: &str,
) -> Result<(), ReconcileError> {
    let before = object.meta().finalizers.iter().flatten().map(String::as_str);
    write(stored, object, before.filter(|name| *name != finalizer).collect()).await
}

async fn write<K: Reflected>(stored: Api<K>, object: &K, finalizers: Vec<&str>) -> Result<(), ReconcileError> {
    let meta = object.meta();
    let metadata = json!({"finalizers": finalizers, "resourceVersion": meta.resource_version, "uid": meta.uid});
    let name = meta.name.as_deref().unwrap_or_default();
    let patch = Patch::Merge(json!({ "metadata": metadata }));
    match stored.patch(name, &PatchParams::default(), &patch).await {
        Err(error) if !is_not_found(&error) => Err(api(format!("change the finalizers of {name}"))(error)),
        _ => Ok(()),
    }
}
