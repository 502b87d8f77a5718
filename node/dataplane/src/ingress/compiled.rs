//! Ingresses with their annotations read and their paths compiled. The routing table is rebuilt whenever an endpoint
//! changes, so this is done once for each version of an Ingress.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pintle_api::ingress::settings::Settings;
use pintle_api::ingress::{Annotations, hosts};
use pintle_client::{Key, ingresses};

use super::failures::AuthFailure;
use crate::metrics::IngressMetrics;

#[derive(Debug)]
pub struct CompiledIngress {
    pub key: Key,
    pub object: Arc<Ingress>,
    pub annotations: Annotations,
    pub metrics: Arc<IngressMetrics>,
    pub auth_failure: Arc<AuthFailure>,
    /// Why it does not fit into its namespace's budget. Its paths are then not compiled.
    pub over_budget: Option<String>,
}

impl CompiledIngress {
    pub fn new(object: Arc<Ingress>) -> Self {
        Self::charged(object, None)
    }

    fn charged(object: Arc<Ingress>, over_budget: Option<String>) -> Self {
        #[cfg(test)]
        assert_ne!(object.metadata.generate_name.as_deref(), Some("panic"), "injected by a test");
        let key = Key::of(&object.metadata);
        Self {
            metrics: IngressMetrics::of(&key),
            annotations: if over_budget.is_some() {
                ingresses::annotations_without_patterns(&object)
            } else {
                ingresses::annotations(&object)
            },
            over_budget,
            auth_failure: Arc::default(),
            key,
            object,
        }
    }

    pub fn settings(&self) -> &Settings {
        &self.annotations.settings
    }

    /// Whether it asks for access control that pintle does not enforce, so that all its requests are denied.
    pub fn is_closed(&self) -> bool {
        self.annotations.restrictions.is_some() || (self.over_budget.is_some() && self.settings().restricts_access())
    }

    /// Whether some or all clients are refused. Its requests must then never reach a broader rule.
    pub fn is_guarded(&self) -> bool {
        self.is_closed() || self.settings().restricts_access()
    }

    /// Whether Ingresses of `namespace` may serve its hosts.
    pub fn trusts(&self, namespace: &str) -> bool {
        self.key.namespace == namespace
            || hosts::shares_with(ingresses::annotation(&self.object, hosts::SHARED_WITH), namespace)
    }
}

/// Returns the substitute for an Ingress that causes a panic. Its paths and its access control are unknown, so all
/// requests for its hosts are denied.
pub fn closed(ingress: &Ingress) -> Ingress {
    let mut spec = ingress.spec.clone().unwrap_or_default();
    for rule in spec.rules.iter_mut().flatten() {
        rule.http = None;
    }

    let restriction = ("nginx.ingress.kubernetes.io/server-snippet".to_owned(), "deny all;".to_owned());
    let metadata = ObjectMeta {
        namespace: ingress.metadata.namespace.clone(),
        name: ingress.metadata.name.clone(),
        annotations: Some([restriction].into()),
        ..ObjectMeta::default()
    };
    Ingress { metadata, spec: Some(spec), status: None }
}

#[derive(Default)]
pub struct Compiler(BTreeMap<Key, Arc<CompiledIngress>>);

impl Compiler {
    /// Compiles those of `served` that have changed since the last call, and forgets all others.
    pub fn compile(
        &mut self,
        served: Vec<Arc<Ingress>>,
        over_budget: &BTreeMap<Key, String>,
    ) -> Vec<Arc<CompiledIngress>> {
        let previous = &self.0;
        let compile = |object: Arc<Ingress>| {
            let key = Key::of(&object.metadata);
            let known = previous.get(&key);
            let over_budget = over_budget.get(&key).cloned();
            if let Some(known) =
                known.filter(|known| Arc::ptr_eq(&known.object, &object) && known.over_budget == over_budget)
            {
                return Arc::clone(known);
            }
            let mut compiled = CompiledIngress::charged(object, over_budget);
            // Writing the failure into the status makes a new version too.
            if let Some(known) = known
                && known.settings().external_auth == compiled.settings().external_auth
            {
                compiled.auth_failure = Arc::clone(&known.auth_failure);
            }
            Arc::new(compiled)
        };
        let compiled: Vec<_> = served.into_iter().map(compile).collect();
        self.0 = compiled.iter().map(|one| (one.key.clone(), Arc::clone(one))).collect();
        compiled
    }
}
