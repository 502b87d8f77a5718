//! Deletes an object with a uid precondition, so that an object recreated under the same name is never hit.

use std::fmt::Debug;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::{DeleteParams, Preconditions};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;

use super::error::{is_conflict, is_not_found};

/// The outcome of a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deleted {
    /// It is gone, or was before.
    Gone,
    /// It is marked; a grace period or a finalizer holds it.
    Marked,
    /// Another object has its name by now, and was left alone. That object's own events trigger any reconcile.
    Replaced,
}

/// Deletes the object that `meta` describes, with the options `how` and a uid precondition.
///
/// # Errors
/// The API's error, except for NotFound and Conflict, which are outcomes.
pub async fn delete_same<K>(stored: &Api<K>, meta: &ObjectMeta, how: DeleteParams) -> Result<Deleted, kube::Error>
where
    K: kube::Resource + Clone + DeserializeOwned + Debug,
{
    let same = Preconditions { uid: meta.uid.clone(), resource_version: None };
    let how = DeleteParams { preconditions: Some(same), ..how };
    match stored.delete(meta.name.as_deref().unwrap_or_default(), &how).await {
        Ok(response) => {
            let held = response.left().is_some_and(|object| object.meta().deletion_timestamp.is_some());
            Ok(if held { Deleted::Marked } else { Deleted::Gone })
        }
        Err(error) if is_not_found(&error) => Ok(Deleted::Gone),
        Err(error) if is_conflict(&error) => Ok(Deleted::Replaced),
        Err(error) => Err(error),
    }
}

/// Escapes a part of a URL that is built by hand. Not for the names that `Api` takes, which it escapes itself.
pub(crate) fn path_segment(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b':');
    utf8_percent_encode(name, ESCAPED).to_string()
}
