//! Publishes the addresses of the pods that NetworkPolicies select to the agents, in EndpointSlices in the policy's
//! namespace.
//!
//! Flow: events of policies, pods and namespaces → `namespace` (limits, shared peers) → [`plan`] → slices.
//! [`pintle_rules::policies`] has the rules that agents share. The work queue's keys are namespaces.
//!
//! Invariant: an address is published only for policies that select its pod, and agents see nothing more of the pod.

mod namespace;
pub mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{IngressClass, NetworkPolicy};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::{Mutex, RwLock};
use pintle_base::clock::{self, Instant};
use pintle_client::object::{controller_of, reference};
use pintle_client::{Key, ObjectEvent, Recorder, SharedReflector};
use pintle_rules::pod_view::PodView;
use pintle_rules::proxy_policies::Identity;

use self::namespace::{Planned, Stored};
use self::plan::Named;
use crate::endpointslice::plan::{MANAGED_BY, Plan};
use crate::endpointslice::{self, Slices};
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError};

pub struct NetworkPolicies {
    policies: SharedReflector<NetworkPolicy>,
    pods: SharedReflector<PodView>,
    namespaces: SharedReflector<Namespace>,
    classes: SharedReflector<IngressClass>,
    all_slices: SharedReflector<EndpointSlice>,
    slices: Slices,
    recorder: Recorder,
    /// For each namespace that exceeds a limit, the problems by policy, and when they were last reported.
    reported: Mutex<BTreeMap<String, (BTreeMap<Key, String>, Instant)>>,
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
            classes: reflectors.of(),
            all_slices: reflectors.of(),
            slices: Slices::new(context, plan::MANAGER),
            recorder: context.recorder("network-policy-controller"),
            reported: Mutex::default(),
            named: Arc::default(),
        };
        let named = Arc::clone(&this.named);
        this.policies.on_event(move |event| {
            let (policy, mut named) = (event.object(), named.write());
            let peers = if event.is_deleted() { Vec::new() } else { plan::named(policy) };
            match peers.is_empty() || peers.len() > limits::POLICY_PEERS {
                true => named.remove(&Key::of(&policy.metadata)),
                false => named.insert(Key::of(&policy.metadata), peers),
            };
        });
        this
    }

    /// Plans the policies of a namespace against the cached pods.
    fn plan<'a>(&self, name: &str, stored: Vec<Stored<'a>>) -> Vec<Planned<'a>> {
        let pods = match stored.iter().flat_map(|one| &one.named).any(Named::looks_at_namespaces) {
            true => self.pods.list(),
            false => self.pods.in_namespace(name),
        };
        let pods: Vec<&PodView> = pods.iter().map(Arc::as_ref).collect();
        let mut around: BTreeMap<&str, Option<BTreeMap<String, String>>> = BTreeMap::new();
        for pod in &pods {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            around.entry(namespace).or_insert_with(|| labels(&self.namespaces, namespace));
        }
        let proxy = Identity::all(&self.classes.list(), &|name| labels(&self.namespaces, name));
        namespace::plan(name, stored, &pods, &around, &proxy, namespace::LIMITS)
    }

    /// The names of the slices that belong to none of `policies`. No limit would count them, and a finalizer or an
    /// orphaning deletion keeps them from the garbage collector.
    fn strays(&self, name: &str, policies: &[Arc<NetworkPolicy>]) -> Vec<String> {
        let names: BTreeSet<&String> = policies.iter().filter_map(|policy| policy.metadata.name.as_ref()).collect();
        let mut slices = self.all_slices.in_namespace(name);
        slices.retain(|slice| {
            is_ours(slice)
                && slice.metadata.deletion_timestamp.is_none()
                && controller_of(&slice.metadata).is_none_or(|owner| !names.contains(&owner.name))
        });
        slices.iter().filter_map(|slice| slice.metadata.name.clone()).collect()
    }

    /// Records an Event for each policy with a new problem, and repeats those that last.
    fn report(&self, name: &str, planned: &[Planned<'_>]) -> Outcome {
        let mut reported = self.reported.lock();
        let last = reported.remove(name).filter(|(_, at)| at.elapsed() < limits::EVENT_REFRESH);
        let (known, at) = last.unwrap_or_else(|| (BTreeMap::new(), clock::now()));
        let mut problems = BTreeMap::new();
        for one in planned {
            let (key, Some(problem)) = (Key::of(&one.policy.metadata), &one.problem) else { continue };
            if known.get(&key) != Some(problem) {
                self.recorder.warning(reference(one.policy), "PolicyLimitExceeded", problem.clone());
            }
            problems.insert(key, problem.clone());
        }
        if problems.is_empty() {
            return Outcome::Done;
        }
        reported.insert(name.to_owned(), (problems, at));
        Outcome::After(limits::EVENT_REFRESH.saturating_sub(at.elapsed()))
    }
}

fn is_ours(slice: &EndpointSlice) -> bool {
    slice.metadata.labels.as_ref().and_then(|all| all.get(MANAGED_BY)).is_some_and(|manager| manager == plan::MANAGER)
}

/// The work queue's key for an object.
fn namespace_key(meta: &ObjectMeta) -> Key {
    Key::cluster(meta.namespace.as_deref().unwrap_or_default())
}

/// Looks up a namespace's labels.
fn labels(namespaces: &SharedReflector<Namespace>, name: &str) -> Option<BTreeMap<String, String>> {
    namespaces.get(&Key::cluster(name))?.metadata.labels.clone()
}

impl Controller for NetworkPolicies {
    const NAME: &'static str = "network-policy";

    fn watch(&self, intake: &Intake) {
        // Only for its expectations: it would enqueue policies.
        self.slices.watch(&Intake::default());
        intake.mapped(&self.all_slices, |slice| is_ours(slice).then(|| namespace_key(&slice.metadata)));
        intake.mapped(&self.policies, |policy| [namespace_key(&policy.metadata)]);
        let policies = self.policies.clone();
        intake.mapped(&self.classes, move |_| {
            policies.list().iter().map(|policy| namespace_key(&policy.metadata)).collect::<BTreeSet<Key>>()
        });
        let (named, namespaces, to) = (Arc::clone(&self.named), self.namespaces.clone(), intake.clone());
        self.pods.on_event(move |event| {
            let named = named.read();
            if named.is_empty() {
                return;
            }
            let states = match event {
                ObjectEvent::Updated { old, new } if !plan::affects_peers(old, new) => return,
                ObjectEvent::Updated { old, new } => vec![old, new],
                ObjectEvent::Added(pod) | ObjectEvent::Deleted(pod) => vec![pod],
            };
            let around = labels(&namespaces, event.object().metadata.namespace.as_deref().unwrap_or_default());
            for (key, peers) in &*named {
                let names =
                    |pod: &Arc<PodView>| peers.iter().any(|peer| peer.matches(&key.namespace, pod, around.as_ref()));
                if states.iter().any(|pod| names(pod)) {
                    // Batch the changes, so that a rollout costs a few scans of all pods instead of one per pod.
                    to.add_after(Key::cluster(key.namespace.as_str()), limits::POLICY_PAUSE);
                }
            }
        });
        let (named, to) = (Arc::clone(&self.named), intake.clone());
        self.namespaces.on_event(move |event| {
            let same = matches!(event, ObjectEvent::Updated { old, new } if old.metadata.labels == new.metadata.labels);
            if !same {
                let named = named.read();
                let wide = named.iter().filter(|(_, peers)| peers.iter().any(Named::looks_at_namespaces));
                wide.for_each(|(key, _)| to.add_after(Key::cluster(key.namespace.as_str()), limits::POLICY_PAUSE));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        let (policies, slices) = (self.policies.list(), self.all_slices.list());
        let of_slices = slices.iter().filter(|slice| is_ours(slice)).map(|slice| &slice.metadata);
        let keys: BTreeSet<Key> =
            policies.iter().map(|policy| &policy.metadata).chain(of_slices).map(namespace_key).collect();
        keys.into_iter().collect()
    }

    fn begin(&self) {
        self.slices.begin();
        self.reported.lock().clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let name = key.name.as_str();
        let mut policies = self.policies.in_namespace(name);
        policies.retain(|policy| policy.metadata.deletion_timestamp.is_none());
        let mut stored = Vec::new();
        for policy in &policies {
            let policy: &NetworkPolicy = policy;
            let key = Key::of(&policy.metadata);
            let Some(slices) = self.slices.of(&key).await else { return Ok(Outcome::After(endpointslice::UNCERTAIN)) };
            stored.push(Stored { policy, named: plan::named(policy), slices });
        }
        let planned = self.plan(name, stored);
        let mut outcome = Ok(self.report(name, &planned));
        // Deletions come last, so that a peer that moves to another policy always has slices.
        let (mut steps, mut delete) = (Vec::new(), self.strays(name, &policies));
        for Planned { policy, writes, .. } in planned {
            let key = Key::of(&policy.metadata);
            steps.push((key.clone(), Plan { create: writes.create, ..Plan::default() }));
            steps.push((key, Plan { update: writes.update, ..Plan::default() }));
            delete.extend(writes.delete);
        }
        steps.push((Key::new(name, ""), Plan { delete, ..Plan::default() }));
        // A failed write must not keep addresses allowed that later steps remove.
        for (key, step) in steps {
            if let Err(error) = self.slices.execute(&key, step, lead).await {
                outcome = Err(error);
            }
        }
        outcome
    }
}
