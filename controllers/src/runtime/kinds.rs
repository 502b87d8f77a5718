//! API discovery through the aggregated discovery endpoint, which does not wait for aggregated servers and reports the
//! groups that it could not reach.

use std::collections::{BTreeMap, HashSet};

use kube::core::GroupVersion;
use kube::core::discovery::v2::{APIGroupDiscovery, APIResourceDiscovery};
use kube::discovery::{ApiCapabilities, ApiResource, Scope};

/// The resources of the API, each in the version its group prefers.
#[derive(Clone, Debug, Default)]
pub struct Kinds {
    pub resources: Vec<(ApiResource, ApiCapabilities)>,
    /// Group versions whose discovery failed, with the reason.
    pub failed: BTreeMap<String, String>,
    /// Names that are not a valid group version.
    pub malformed: Vec<String>,
}

impl Kinds {
    /// Discovers the resources of all groups.
    ///
    /// # Errors
    /// If the groups themselves cannot be listed.
    pub async fn discover(client: &kube::Client) -> Result<Self, kube::Error> {
        let mut groups = client.list_core_api_versions_aggregated().await?.items;
        groups.extend(client.list_api_groups_aggregated().await?.items);
        Ok(Self::of(groups))
    }

    fn of(groups: Vec<APIGroupDiscovery>) -> Self {
        let (mut kinds, mut seen) = (Self::default(), HashSet::new());
        for group in groups {
            let name = group.metadata.and_then(|metadata| metadata.name).unwrap_or_default();
            // The preferred one first: a resource is taken in the first version that has it.
            for version in group.versions {
                let group_version = GroupVersion::gv(&name, version.version.as_deref().unwrap_or_default());
                let text = group_version.api_version();
                if group_version.version.is_empty() || group_version.version.contains('/') || name.contains('/') {
                    kinds.malformed.push(text);
                } else if version.freshness.as_deref() == Some("Stale") {
                    let why = format!("stale GroupVersion discovery: {text}");
                    kinds.failed.insert(text, why);
                } else {
                    let found = version.resources.into_iter().map(|resource| read(&group_version, resource));
                    let new = found.filter(|(found, _)| seen.insert((found.group.clone(), found.plural.clone())));
                    kinds.resources.extend(new);
                }
            }
        }
        kinds
    }
}

fn read(group_version: &GroupVersion, resource: APIResourceDiscovery) -> (ApiResource, ApiCapabilities) {
    let api = ApiResource {
        group: group_version.group.clone(),
        version: group_version.version.clone(),
        api_version: group_version.api_version(),
        kind: resource.response_kind.and_then(|response| response.kind).unwrap_or_default(),
        plural: resource.resource.unwrap_or_default(),
    };
    let scope = if resource.scope.as_deref() == Some("Namespaced") { Scope::Namespaced } else { Scope::Cluster };
    (api, ApiCapabilities { scope, subresources: Vec::new(), operations: resource.verbs })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::client::Body;
    use serde_json::{Value, json};

    #[tokio::test]
    async fn failed_discovery_of_one_group_hides_no_other() {
        let version = |name: &str, freshness: &str, plurals: &[&str]| {
            let resource = |name: &&str| json!({"resource": name, "responseKind": {"kind": name}, "scope": "Namespaced", "verbs": []});
            let resources: Vec<Value> = plurals.iter().map(resource).collect();
            json!({"version": name, "freshness": freshness, "resources": resources})
        };
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let group = |name: &str, versions: &[Value]| json!({"metadata": {"name": name}, "versions": versions});
            let items = match request.uri().path() {
                "/api" => json!([{"metadata": {}, "versions": [version("v1", "Current", &["pods"])]}]),
                _ => json!([
                    group("dead", &[version("v1", "Stale", &["ghosts"])]),
                    group(
                        "apps",
                        &[version("v1", "Current", &["sets"]), version("v1beta1", "Current", &["sets", "olds"])]
                    ),
                    group("a", &[version("b/c", "Current", &["odds"])]),
                ]),
            };
            let body = json!({"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "items": items});
            async move { Ok::<_, tower::BoxError>(http::Response::new(body.to_string())) }
        });
        let client = pintle_client::Clients::in_process(service).unfenced();
        let kinds = Kinds::discover(&client).await.expect("groups");
        let found = kinds.resources.iter().map(|(found, _)| format!("{}/{}", found.api_version, found.plural));
        assert_eq!(found.collect::<Vec<_>>(), ["v1/pods", "apps/v1/sets", "apps/v1beta1/olds"]);
        assert_eq!(kinds.failed["dead/v1"], "stale GroupVersion discovery: dead/v1");
        assert_eq!(kinds.malformed, ["a/b/c"]);
    }
}
