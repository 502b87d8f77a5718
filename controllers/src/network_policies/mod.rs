//! Publishes the addresses of the pods that NetworkPolicies select to the agents, in EndpointSlices in the policy's
//! namespace.
//!
//! Flow: events of policies, pods and namespaces → [`plan`] → slices. [`pintle_rules::policies`] has the rules that
//! agents share.
//!
//! Invariant: an address is published only for policies that select its pod, and agents see nothing more of the pod.

pub mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use parking_lot::RwLock;
use pintle_client::{Key, ObjectEvent, SharedReflector};

use self::plan::Named;
use crate::endpointslice::{self, Slices};
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError};

pub struct NetworkPolicies {
    policies: SharedReflector<NetworkPolicy>,
    pods: SharedReflector<Pod>,
    namespaces: SharedReflector<Namespace>,
    slices: Slices,
    /// The peers of each policy that selects pods.
    named: Arc<RwLock<BTreeMap<Key, Vec<Named>>>>,
}

impl NetworkPolicies {
    pub fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        let this = Self {
            policies: reflectors.of(),
            pods: reflectors.of(),
            namespaces: reflectors.of(),
            slices: Slices::new(context, plan::MANAGER),
            named: Arc::default(),
        };
        let named = Arc::clone(&this.named);
        this.policies.on_event(move |event| {
            let (policy, mut named) = (event.object(), named.write());
            let peers = if event.is_deleted() { Vec::new() } else { plan::named(policy) };
            match peers.is_empty() {
                true => named.remove(&Key::of(&policy.metadata)),
                false => named.insert(Key::of(&policy.metadata), peers),
            };
        });
        this
    }
}

/// Looks up a namespace's labels.
fn labels(namespaces: &SharedReflector<Namespace>, name: &str) -> Option<BTreeMap<String, String>> {
    namespaces.get(&Key::cluster(name))?.metadata.labels.clone()
}

impl Controller for NetworkPolicies {
    const NAME: &'static str = "network-policy";

    fn watch(&self, intake: &Intake) {
        self.slices.watch(intake);
        intake.every(&self.policies);
        let (named, namespaces, to) = (Arc::clone(&self.named), self.namespaces.clone(), intake.clone());
        self.pods.on_event(move |event| {
            let named = named.read();
            if named.is_empty() {
                return;
            }
            let states = match event {
                ObjectEvent::Updated { old, new } if !plan::concerns(old, new) => return,
                ObjectEvent::Updated { old, new } => vec![old, new],
                ObjectEvent::Added(pod) | ObjectEvent::Deleted(pod) => vec![pod],
            };
            let around = labels(&namespaces, event.object().metadata.namespace.as_deref().unwrap_or_default());
            for (key, peers) in &*named {
                let names =
                    |pod: &Arc<Pod>| peers.iter().any(|peer| peer.selects(&key.namespace, pod, around.as_ref()));
                if states.iter().any(|pod| names(pod)) {
                    // Batch the changes, so that a rollout costs a few scans of all pods instead of one per pod.
                    to.add_after(key.clone(), limits::POLICY_PAUSE);
                }
            }
        });
        let (named, to) = (Arc::clone(&self.named), intake.clone());
        self.namespaces.on_event(move |event| {
            let same = matches!(event, ObjectEvent::Updated { old, new } if old.metadata.labels == new.metadata.labels);
            if !same {
                let named = named.read();
                let wide = named.iter().filter(|(_, peers)| peers.iter().any(Named::looks_at_namespaces));
                wide.for_each(|(key, _)| to.add_after(key.clone(), limits::POLICY_PAUSE));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.policies.keys()
    }

    fn begin(&self) {
        self.slices.begin();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        // The garbage collector deletes the slices of a deleted policy, which is their owner.
        let Some(policy) = self.policies.get(key).filter(|policy| policy.metadata.deletion_timestamp.is_none()) else {
            return Ok(Outcome::Done);
        };
        let Some(old) = self.slices.of(key).await else { return Ok(Outcome::After(endpointslice::UNCERTAIN)) };
        let named = plan::named(&policy);
        let pods = match named.iter().any(Named::looks_at_namespaces) {
            true => self.pods.list(),
            false if named.is_empty() => Vec::new(),
            false => self.pods.in_namespace(&key.namespace),
        };
        let mut around: BTreeMap<&str, Option<BTreeMap<String, String>>> = BTreeMap::new();
        for pod in &pods {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            around.entry(namespace).or_insert_with(|| labels(&self.namespaces, namespace));
        }
        let plan = plan::plan(&policy, &named, pods.iter().map(Arc::as_ref), &around, &old);
        self.slices.execute(key, plan, lead).await
    }
}
