//! Reads single objects from the API, and distinguishes a missing object from a URL that is not served. Both are a 404.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::ApiResource;
use kube::{Api, ResourceExt};

use super::kinds::Resource;
use super::{Collector, Metadata};
use crate::runtime::{ReconcileError, api, is_not_found, path_segment};

/// The result of looking for an owner. Only `Absent` permits a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Present,
    Absent,
    /// The API does not serve the kind or version that the reference names, so the owner may exist.
    Unresolvable,
    /// The dependent is cluster-scoped and the owner's kind is namespaced, so there is no namespace to look in.
    InvalidScope,
}

impl Collector {
    /// Looks for the `owner` of an object in `namespace`.
    pub(super) async fn find_owner(&self, owner: &OwnerReference, namespace: &str) -> Result<Owner, ReconcileError> {
        let Some(resource) = self.resources.of_owner(owner) else { return Ok(Owner::Unresolvable) };
        if resource.namespaced && namespace.is_empty() {
            return Ok(Owner::InvalidScope);
        }

        let was_deleted = self.graph.lock().was_deleted(&owner.uid);
        let objects = if was_deleted {
            self.objects(&resource, namespace)
        } else {
            self.objects(&in_version_of(owner, &resource), namespace)
        };

        match read(&objects, &owner.name, &owner.uid).await {
            Ok(Some(_)) => Ok(Owner::Present),
            Ok(None) => Ok(Owner::Absent),
            Err(error) if !is_not_found(&error) => Err(api("look for an owner")(error)),
            // A deleted CRD stops being served right after its objects are deleted.
            Err(_) if was_deleted => Ok(Owner::Absent),
            Err(_) => Ok(Owner::Unresolvable),
        }
    }
}

/// The resource in the version that `owner` names. Upstream never collects through a reference to a version that is no
/// longer served, so an imported cluster may rely on such objects.
fn in_version_of(owner: &OwnerReference, resource: &Resource) -> Resource {
    let version = path_segment(owner.api_version.rsplit('/').next().unwrap_or_default());
    let api_version = match resource.api.group.as_str() {
        "" => version.clone(),
        group => format!("{group}/{version}"),
    };
    Resource { api: ApiResource { version, api_version, ..resource.api.clone() }, namespaced: resource.namespaced }
}

/// Reads an object. Returns `None` if it is proven to be gone; any other 404 is an error.
pub(super) async fn read(objects: &Api<Metadata>, name: &str, uid: &str) -> Result<Option<Metadata>, kube::Error> {
    match objects.get(name).await {
        Ok(object) if object.uid().as_deref() == Some(uid) => Ok(Some(object)),
        Ok(_) => Ok(None),
        Err(error) if proves_absence(&error, name) => Ok(None),
        Err(error) => Err(error),
    }
}

/// True for a NotFound that names the object. The 404 of an unserved URL, or of a proxy, names none.
pub(super) fn proves_absence(error: &kube::Error, name: &str) -> bool {
    let kube::Error::Api(status) = error else { return false };
    is_not_found(error) && status.details.as_ref().is_some_and(|details| details.name == name)
}
