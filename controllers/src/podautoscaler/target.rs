//! The scale target of an HPA: any object with a `scale` subresource.

use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::autoscaling::v2::CrossVersionObjectReference;
use kube::Api;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, PostParams};
use kube::error::DiscoveryError;

use crate::limits;
use crate::runtime::{is_conflict, message};

/// An object and its scale, as last read.
pub struct Target {
    objects: Api<DynamicObject>,
    /// Escaped for a URL.
    name: String,
    scale: Scale,
}

impl Target {
    /// Reads the target's scale.
    ///
    /// # Errors
    /// The reason why it cannot be read, worded for conditions.
    pub async fn find(
        client: &kube::Client,
        namespace: &str,
        reference: &CrossVersionObjectReference,
    ) -> Result<Self, String> {
        let resource = resource_of(client, reference).await?;
        let objects: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, &resource);
        let name = reference.name.clone();
        let scale = objects.get_scale(&name).await.map_err(|error| message(&error))?;
        Ok(Self { objects, name, scale })
    }

    /// The desired replicas (`spec.replicas`).
    pub fn wanted(&self) -> i32 {
        self.scale.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(0)
    }

    /// The current replicas (`status.replicas`).
    pub fn current(&self) -> i32 {
        self.scale.status.as_ref().map_or(0, |status| status.replicas)
    }

    /// The selector of its pods, as text.
    pub fn selector(&self) -> &str {
        self.scale.status.as_ref().and_then(|status| status.selector.as_deref()).unwrap_or_default()
    }

    /// Sets the desired replicas, retrying after conflicts.
    ///
    /// # Errors
    /// The message of the failed request.
    pub async fn resize(&mut self, replicas: i32) -> Result<(), String> {
        let mut tries = 1;
        loop {
            self.scale.spec.get_or_insert_default().replicas = Some(replicas);
            match self.objects.replace_scale(&self.name, &PostParams::default(), &self.scale).await {
                Err(error) if is_conflict(&error) && tries < limits::SCALE_TRIES => {
                    tries += 1;
                    self.scale = self.objects.get_scale(&self.name).await.map_err(|error| message(&error))?;
                }
                written => return written.map(drop).map_err(|error| message(&error)),
            }
        }
    }
}

/// The resource of the kind that `reference` names. It counts in every version in which it is served, not only in that
/// one.
pub async fn resource_of(
    client: &kube::Client,
    reference: &CrossVersionObjectReference,
) -> Result<ApiResource, String> {
    let named = reference.api_version.as_deref().unwrap_or_default();
    let (group, version) = match named.split('/').collect::<Vec<_>>()[..] {
        [version] => ("", version),
        [group, version] => (group, version),
        _ => return Err(format!("unexpected GroupVersion string: {named}")),
    };
    let kind = &reference.kind;
    // One request, where the version is right; it nearly always is.
    let exact = GroupVersionKind::gvk(group, version, kind);
    if let Ok((resource, _)) = kube::discovery::pinned_kind(client, &exact).await {
        return Ok(resource);
    }
    let found = match kube::discovery::group(client, group).await {
        Ok(served) => served.resources_by_stability().into_iter().find(|(resource, _)| resource.kind == *kind),
        Err(kube::Error::Discovery(DiscoveryError::MissingApiGroup(_))) => None,
        Err(error) => return Err(message(&error)),
    };
    found.map(|(resource, _)| resource).ok_or_else(|| format!("no matches for kind {kind:?} in group {group:?}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::runtime::fake_api::FakeApi;

    #[tokio::test]
    async fn target_name_stays_one_path_segment() {
        let api = FakeApi::new(|request, _| {
            if request != "GET /apis/apps/v1" {
                return (200, json!({"metadata": {}, "spec": {"replicas": 1}}));
            }
            let resource = json!({"name": "deployments", "singularName": "", "kind": "Deployment", "namespaced": true, "verbs": []});
            (200, json!({"groupVersion": "apps/v1", "resources": [resource]}))
        });
        let reference = CrossVersionObjectReference {
            api_version: Some("apps/v1".to_owned()),
            kind: "Deployment".to_owned(),
            name: "web?dryRun#".to_owned(),
        };

        let mut target = Target::find(&api.lead.client, "ns", &reference).await.expect("found");
        target.resize(2).await.expect("resized");
        assert_eq!(api.take_writes(), ["PUT /apis/apps/v1/namespaces/ns/deployments/web%3FdryRun%23/scale"]);
    }
}
