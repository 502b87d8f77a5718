//! Ingresses with their annotations read and their paths compiled. The routing table is rebuilt whenever an endpoint
//! changes, so this is done once for each version of an Ingress.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use pintle_api::ingress::settings::Settings;
use pintle_api::ingress::{Annotations, hosts};
use pintle_client::{Key, ingresses};

use crate::metrics::IngressMetrics;

#[derive(Debug)]
pub struct CompiledIngress {
    pub key: Key,
    pub object: Arc<Ingress>,
    pub annotations: Annotations,
    pub metrics: Arc<IngressMetrics>,
}

impl CompiledIngress {
    pub fn new(object: Arc<Ingress>) -> Self {
        let key = Key::of(&object.metadata);
        Self { metrics: IngressMetrics::of(&key), annotations: ingresses::annotations(&object), key, object }
    }

    pub fn settings(&self) -> &Settings {
        &self.annotations.settings
    }

    /// Whether it asks for access control that pintle does not enforce, so that all its requests are denied.
    pub fn is_closed(&self) -> bool {
        self.annotations.restrictions.is_some()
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

#[derive(Default)]
pub struct Compiler(BTreeMap<Key, Arc<CompiledIngress>>);

impl Compiler {
    /// Compiles those of `served` that have changed since the last call, and forgets all others.
    pub fn compile(&mut self, served: Vec<Arc<Ingress>>) -> Vec<Arc<CompiledIngress>> {
        let previous = std::mem::take(&mut self.0);
        let compile = |object: Arc<Ingress>| {
            let known = previous.get(&Key::of(&object.metadata)).filter(|known| Arc::ptr_eq(&known.object, &object));
            known.cloned().unwrap_or_else(|| Arc::new(CompiledIngress::new(object)))
        };
        let compiled: Vec<_> = served.into_iter().map(compile).collect();
        self.0.extend(compiled.iter().map(|one| (one.key.clone(), Arc::clone(one))));
        compiled
    }
}
