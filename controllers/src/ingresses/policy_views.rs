//! Checks the backends of Ingresses and Gateways against the cached NetworkPolicies.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{IngressClass, NetworkPolicy};
use pintle_client::addresses::families;
use pintle_client::{Key, SharedReflector};
use pintle_rules::ingress_status::{Problem, Route};
use pintle_rules::pod_view::PodView;
use pintle_rules::proxy_policies::{self, Identity};

use super::policies::Policies;
use crate::endpointslice::plan::SERVICE_NAME;
use crate::limits;
use crate::runtime::Context;

pub(super) struct PolicyViews {
    policies: SharedReflector<NetworkPolicy>,
    classes: SharedReflector<IngressClass>,
    services: SharedReflector<Service>,
    slices: SharedReflector<EndpointSlice>,
    pods: SharedReflector<PodView>,
    namespaces: SharedReflector<Namespace>,
}

impl PolicyViews {
    pub fn new(context: &Context) -> Self {
        let all = &context.reflectors;
        Self {
            policies: all.of(),
            classes: all.of(),
            services: all.of(),
            slices: all.of(),
            pods: all.of(),
            namespaces: all.of(),
        }
    }

    /// Adds the policies that block the proxies of `nodes`. They come first, because they explain a failed connection.
    pub fn add_problems<'r>(
        &self,
        namespace: &str,
        nodes: &[Arc<Node>],
        routes: impl IntoIterator<Item = &'r mut Route>,
    ) {
        let policies = self.policies.in_namespace(namespace);
        if policies.is_empty() {
            return;
        }

        let classes = self.classes.list();
        let nodes =
            nodes.iter().filter_map(|node| Some((node.metadata.name.clone()?, proxy_policies::addresses(node))));
        let policies = Policies {
            policies,
            identities: Identity::all(&classes, &|name| {
                self.namespaces.get(&Key::cluster(name))?.metadata.labels.clone()
            }),
            nodes: nodes.collect(),
            is_enforced_locally: proxy_policies::is_enforced_locally(&classes),
        };

        let mut by_backend: BTreeMap<(String, String), Option<Problem>> = BTreeMap::new();
        for route in routes {
            let problem = by_backend.entry((route.service.clone(), route.port.clone())).or_insert_with(|| {
                let pods = self.backend_pods(namespace, route).unwrap_or_default();
                let found = pods.iter().filter_map(|(pod, target)| policies.problem(&route.service, pod, *target));
                found.min_by_key(|problem| (!problem.failing, problem.message.clone()))
            });
            if let Some(problem) = problem {
                route.problems.insert(0, problem.clone());
            }
        }
    }

    /// The first pods of a route's backend, each with the address to which the proxy connects.
    fn backend_pods(&self, namespace: &str, route: &Route) -> Option<Vec<(Arc<PodView>, SocketAddr)>> {
        let service = self.services.get(&Key::new(namespace, route.service.as_str()))?;
        let mut ports = service.spec.as_ref()?.ports.iter().flatten();
        let port = ports.find(|port| port.name.as_ref() == Some(&route.port) || port.port.to_string() == route.port)?;
        let port_name = port.name.as_deref().unwrap_or_default();
        let family = *families(&service).first()?;

        let mut pods = Vec::new();
        for slice in self.slices.in_namespace(namespace) {
            if service_name(&slice) != Some(route.service.as_str()) || slice.address_type != family.name() {
                continue;
            }
            let target =
                slice.ports.iter().flatten().find(|port| port.name.as_deref().unwrap_or_default() == port_name);
            let Some(target) = target.and_then(|port| u16::try_from(port.port?).ok()) else { continue };
            let found = slice.endpoints.iter().flatten().filter_map(|endpoint| {
                let pod = self.pods.get(&Key::new(namespace, endpoint.target_ref.as_ref()?.name.as_deref()?))?;
                Some((pod, SocketAddr::new(endpoint.addresses.first()?.parse().ok()?, target)))
            });
            pods.extend(found.take(limits::INGRESS_POLICY_PODS - pods.len()));
        }
        Some(pods)
    }
}

fn service_name(slice: &EndpointSlice) -> Option<&str> {
    slice.metadata.labels.as_ref()?.get(SERVICE_NAME).map(String::as_str)
}
