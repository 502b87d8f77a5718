//! DynamicResources (DRA): allocates devices that a pod's node can reach to the pod's ResourceClaims.
//!
//! Flow: PreFilter reads the claims → Filter searches each node's devices → Score prefers the earlier entries of
//! `firstAvailable` → Reserve searches the chosen node again and withholds the devices from other pods → PreBind writes
//! them into the claims.
//!
//! Invariants: Reserve searches and allocates under one lock, so no device is allocated twice. A pod is bound only when
//! each of its claims is stored as allocated and reserved for it.

mod allocation;
mod capacity;
mod inventory;
mod limits;
mod requirements;
mod search;
mod selector;
mod steps;
mod tracker;
mod write;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Namespace, NodeSelector, Pod, PodResourceClaim, PodResourceClaimStatus};
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim, ResourceSlice};
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::object::controller_of;
use pintle_client::{Key, ObjectEvent, SharedReflector};
use pintle_rules::pod_view::PodView;
use pintle_rules::promoted::DeviceTaintRule;
use serde_json::Value;

use self::allocation::{Readiness, allocation, allocation_of, consumers_of, readiness};
use self::inventory::{Flaw, Inventory, results};
use self::requirements::Requirements;
use self::search::{Picks, search};
use self::steps::{Steps, Stop};
use self::tracker::{ClaimTracker, Entry};
use self::write::Held;
use crate::framework::{
    Attempt, BindError, Change, ClusterEvent, CycleState, Filter, Plugin, Points, PostFilter, PreBind, PreFilter,
    Profile, Rejection, Reserve, Score, Sources, Waker, arguments,
};
use crate::state::{NodeId, NodeInfo, NodeQuery, PodInfo, Snapshot};

const NAME: &str = "DynamicResources";
const IN_USE: &str = "resourceclaim in use";
const NO_DEVICES: &str = "cannot allocate all claims";
const TIMED_OUT: &str = "timed out trying to allocate devices";

pub struct DynamicResources {
    tracker: Arc<Mutex<ClaimTracker>>,
    classes: SharedReflector<DeviceClass>,
    namespaces: SharedReflector<Namespace>,
    waker: Waker,
    filter_timeout: Duration,
    binding_timeout: Duration,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Arguments {
    filter_timeout: Option<String>,
    binding_timeout: Option<String>,
}

/// Cycle state: the pod's ResourceClaims. Copies of the state share it, and with it the step budget.
struct Claims {
    allocated: Vec<Allocated>,
    wants: Requirements,
    findings: Mutex<Findings>,
}

/// A claim with an allocation, stored or in flight.
struct Allocated {
    claim: Arc<ResourceClaim>,
    nodes: Option<NodeSelector>,
    query: Option<NodeQuery>,
    /// Its binding conditions failed or timed out, so it is unusable on every node.
    has_failed: bool,
    score: i64,
}

/// The results of Filter.
struct Findings {
    steps: Steps,
    /// By node id, for the nodes that have the devices.
    scores: Vec<Option<i64>>,
    /// Indices of the allocated claims that ruled out a node.
    obstacles: BTreeSet<usize>,
    /// The one of them that PostFilter chose to release.
    given_up: Option<usize>,
    /// An error in a claim. It ends the cycle for all nodes.
    failure: Option<Rejection>,
    is_spent: bool,
}

/// The claims that the pod holds after Reserve.
#[derive(Clone)]
struct Reserved {
    held: Arc<[Held]>,
    _alive: Arc<()>,
}

impl DynamicResources {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If an argument is invalid.
    pub fn build(args: &Value, sources: &Sources) -> Result<Points, String> {
        let args: Arguments = arguments(args)?;
        let filter_timeout =
            duration(args.filter_timeout.as_deref().unwrap_or("10s"), Duration::ZERO, "zero or positive");
        let binding_timeout =
            duration(args.binding_timeout.as_deref().unwrap_or("10m"), Duration::from_secs(1), "at least 1 second");
        let (namespaces, waker) = (sources.of::<Namespace>(), sources.waker());
        namespaces.on_event(move |event| {
            if allows_administration(event.object()) {
                waker.wake(ClusterEvent::DEVICES);
            }
        });
        let plugin = Arc::new(Self {
            namespaces,
            filter_timeout: filter_timeout.map_err(|why| format!("filterTimeout: {why}"))?,
            binding_timeout: binding_timeout.map_err(|why| format!("bindingTimeout: {why}"))?,
            tracker: sources.shared(|| follow(sources)),
            classes: sources.of(),
            waker: sources.waker(),
        });
        Ok(Points {
            pre_filter: Some(plugin.clone()),
            filter: Some(plugin.clone()),
            post_filter: Some(plugin.clone()),
            score: Some(plugin.clone()),
            reserve: Some(plugin.clone()),
            pre_bind: Some(plugin),
            ..Points::default()
        })
    }

    fn claims(&self, pod: &PodInfo) -> Result<Claims, String> {
        if references(pod).len() > limits::POD_DEVICES {
            return Err(format!("the pod has more than {} resource claims", limits::POD_DEVICES));
        }
        let mut tracker = self.tracker.lock();
        tracker.sweep(clock::now());
        let (mut allocated, mut open, mut names) = (Vec::new(), Vec::new(), BTreeSet::new());
        for reference in references(pod) {
            let Some(entry) = entry_of(&tracker, pod, reference)? else { continue };
            if !names.insert(&entry.claim().metadata.name) {
                continue;
            }
            if !entry.can_reserve_for(&pod.uid) {
                return Err(IN_USE.to_owned());
            }
            match Allocated::of(entry, self.binding_timeout) {
                Some(claim) => allocated.push(claim),
                None => open.push(Arc::clone(entry.claim())),
            }
        }
        let findings = Findings {
            steps: Steps::new(self.filter_timeout),
            scores: Vec::new(),
            obstacles: BTreeSet::new(),
            given_up: None,
            failure: None,
            is_spent: false,
        };
        let wants = Requirements::read(open, &self.classes, &mut tracker.selector_cache)?;
        Ok(Claims { allocated, wants, findings: Mutex::new(findings) })
    }
}

impl Allocated {
    fn of(entry: &Entry, binding_timeout: Duration) -> Option<Self> {
        let (claim, allocation) = (entry.claim(), entry.allocation()?);
        let given = &results(allocation)[..results(allocation).len().min(limits::CLAIM_DEVICES)];
        let requests = claim.spec.devices.iter().flat_map(|devices| devices.requests.iter().flatten());
        let scores = requests.filter_map(|request| {
            let chosen =
                given.iter().find_map(|result| result.request.strip_prefix(&request.name)?.strip_prefix('/'))?;
            request.first_available.iter().flatten().position(|one| one.name == chosen).map(score_of)
        });
        Some(Self {
            claim: Arc::clone(claim),
            nodes: allocation.node_selector.clone(),
            query: allocation.node_selector.as_ref().map(|nodes| NodeQuery::compile(&nodes.node_selector_terms)),
            has_failed: readiness(claim, binding_timeout) == Readiness::Failed,
            score: scores.sum(),
        })
    }
}

impl Findings {
    /// Searches the current inventory for devices on `node` that satisfy `wants`.
    fn find(&mut self, inventory: &mut Inventory, wants: &Requirements, node: &NodeInfo) -> Result<Picks, Rejection> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        inventory.refresh_view(node);
        let view = inventory.view(node.id);
        match search(inventory, view, wants, &mut self.steps) {
            Ok(Some(picks)) => Ok(picks),
            Ok(None) if view.iter().any(|group| inventory.groups[*group].flaw == Some(Flaw::Invalid)) => {
                Err(Rejection::unresolvable("invalid resource pools were encountered"))
            }
            Ok(None) => Err(Rejection::unresolvable(NO_DEVICES)),
            Err(Stop::Spent) => {
                self.is_spent = true;
                Err(Rejection::unresolvable(TIMED_OUT))
            }
            Err(Stop::Failed(why)) => Err(self.failure.insert(rejection(why)).clone()),
        }
    }
}

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        NAME
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::DEVICES | ClusterEvent::NODE_ADDED | ClusterEvent::NODE_LABELS | ClusterEvent::POD_GONE
    }

    /// A pod whose binding failed releases devices without any claim event, so `POD_GONE` can help. It does not help a
    /// pod that already has its devices: two pods that wait for binding conditions would wake each other forever.
    fn is_helped(&self, pod: &PodInfo, change: &Change<'_>) -> bool {
        let lacks_devices = |tracker: &ClaimTracker| {
            let mut entries = references(pod).iter().filter_map(|one| entry_of(tracker, pod, one).ok().flatten());
            entries.any(|entry| allocation_of(entry.claim()).is_none())
        };
        // Use `try_lock`, so that the queue never waits for a search.
        change.event != ClusterEvent::POD_GONE
            || (change.pod.is_none_or(|gone| gone.uid != pod.uid && !references(gone).is_empty())
                && self.tracker.try_lock().is_none_or(|tracker| lacks_devices(&tracker)))
    }
}

impl PreFilter for DynamicResources {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        _: &Snapshot,
    ) -> Result<Option<BTreeSet<String>>, Rejection> {
        if !references(pod).is_empty() {
            let claims = self.claims(pod).map_err(rejection)?;
            let mut choices = claims.wants.requests.iter().flat_map(|request| &request.choices);
            let namespace = self.namespaces.get(&Key::cluster(&pod.key.namespace));
            if choices.any(|choice| choice.is_admin) && !namespace.is_some_and(|one| allows_administration(&one)) {
                let reason =
                    format!("resourceclaim with adminAccess needs the label {ADMIN_ACCESS}=true on its namespace");
                return Err(Rejection::unresolvable(reason));
            }
            state.put(Arc::new(claims));
        }
        Ok(None)
    }
}

/// Without this namespace label, anybody who may create a claim could access the devices of others.
const ADMIN_ACCESS: &str = "resource.kubernetes.io/admin-access";

fn allows_administration(namespace: &Namespace) -> bool {
    namespace.metadata.labels.as_ref().and_then(|labels| labels.get(ADMIN_ACCESS)).is_some_and(|value| value == "true")
}

impl Filter for DynamicResources {
    fn filters(&self, state: &CycleState, _pod: &PodInfo) -> bool {
        state.get::<Arc<Claims>>().is_some()
    }

    fn filter(&self, state: &CycleState, _pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(claims) = state.get::<Arc<Claims>>() else { return Ok(()) };
        let mut findings = claims.findings.lock();
        let mut is_barred = false;
        for (at, one) in claims.allocated.iter().enumerate() {
            if one.has_failed || one.query.as_ref().is_some_and(|query| !query.matches(&node.name, &node.labels)) {
                findings.obstacles.insert(at);
                is_barred = true;
            }
        }
        if is_barred {
            return Err(Rejection::unresolvable("resourceclaim not available on the node"));
        }
        if claims.wants.claims.is_empty() {
            return Ok(());
        }
        let mut picks = findings.find(&mut self.tracker.lock().inventory, &claims.wants, node)?;
        picks.dedup_by_key(|pick| pick.request);
        let listed = picks.iter().filter(|pick| claims.wants.requests[pick.request].is_list);
        let id = node.id as usize;
        if findings.scores.len() <= id {
            findings.scores.resize(id + 1, None);
        }
        findings.scores[id] = Some(listed.map(|pick| score_of(pick.choice)).sum());
        Ok(())
    }
}

impl PostFilter for DynamicResources {
    fn post_filter(&self, _: &Profile, state: &CycleState, pod: &PodInfo, _: &Snapshot, _: &[usize]) -> Attempt {
        let Some(claims) = state.get::<Arc<Claims>>() else {
            return Attempt::Declined("no new claims to deallocate".to_owned());
        };
        let mut findings = claims.findings.lock();
        let stored =
            || findings.obstacles.iter().copied().filter(|at| allocation_of(&claims.allocated[*at].claim).is_some());
        let consumers = |at: &usize| consumers_of(&claims.allocated[*at].claim).iter();
        let unused = stored().find(|at| consumers(at).all(|one| one.uid == pod.uid));
        // Otherwise, pods that wait with reservations on one claim would keep each other from deallocating it.
        findings.given_up = unused.or_else(|| stored().find(|at| consumers(at).any(|one| one.uid == pod.uid)));
        Attempt::Declined(
            if unused.is_some() { "deallocation of ResourceClaim completed" } else { "still not schedulable" }
                .to_owned(),
        )
    }

    fn follow_up<'a>(&'a self, client: &'a kube::Client, state: &'a CycleState, pod: &'a PodInfo) -> BoxFuture<'a, ()> {
        async move {
            let Some(claims) = state.get::<Arc<Claims>>() else { return };
            let (given_up, can_go_on) = {
                let findings = claims.findings.lock();
                (findings.given_up, findings.is_spent && findings.steps.has_learned && findings.failure.is_none())
            };
            // New selectors need several cycles to cover the devices of a large cluster, and no cluster event would
            // requeue the pod.
            if can_go_on {
                self.waker.wake(ClusterEvent::DEVICES);
            }
            let Some(claim) = given_up.map(|at| &claims.allocated[at].claim) else { return };
            match write::give_up(client, &self.tracker, claim, &pod.uid).await {
                Ok(()) => (),
                Err(kube::Error::Api(status)) if status.code == 409 => self.waker.wake(ClusterEvent::DEVICES),
                Err(error) => {
                    tracing::warn!(error = %Chain(&error), claim = %Key::of(&claim.metadata), "claim not deallocated")
                }
            }
        }
        .boxed()
    }
}

impl Score for DynamicResources {
    fn scores(&self, state: &CycleState, _pod: &PodInfo) -> bool {
        state.get::<Arc<Claims>>().is_some_and(|claims| claims.wants.requests.iter().any(|request| request.is_list))
    }

    fn score(&self, state: &CycleState, _pod: &PodInfo, node: &NodeInfo, _: &Snapshot) -> i64 {
        let Some(claims) = state.get::<Arc<Claims>>() else { return 0 };
        let found = claims.findings.lock().scores.get(node.id as usize).copied().flatten().unwrap_or(0);
        found + claims.allocated.iter().map(|one| one.score).sum::<i64>()
    }

    fn normalize(&self, _: &CycleState, _: &[Arc<NodeInfo>], scores: &mut [i64]) {
        super::stretch(scores, false);
    }
}

impl Reserve for DynamicResources {
    fn reserve(&self, state: &mut CycleState, pod: &PodInfo, node: &str) -> Result<(), Rejection> {
        let Some(claims) = state.get::<Arc<Claims>>().cloned() else { return Ok(()) };
        let (mut findings, wants) = (claims.findings.lock(), &claims.wants);
        let mut tracker = self.tracker.lock();
        let evaluated = claims.allocated.iter().map(|one| (&one.claim, Some(&one.nodes)));
        for (claim, nodes) in evaluated.chain(wants.claims.iter().map(|claim| (claim, None))) {
            let entry = tracker.same(claim).filter(|entry| entry.allocation().map(|now| &now.node_selector) == nodes);
            match entry {
                None => return Err(rejection(format!("claim {} changed in the meantime", Key::of(&claim.metadata)))),
                Some(entry) if !entry.can_reserve_for(&pod.uid) => return Err(Rejection::unresolvable(IN_USE)),
                Some(_) => (),
            }
        }
        let mut new = Vec::new();
        if !wants.claims.is_empty() {
            let mut fitting = (0..).zip(&findings.scores).filter(|(_, score)| score.is_some());
            let info = fitting.find_map(|(id, _): (NodeId, _)| tracker.inventory.recall(id, node));
            let info = info.ok_or_else(|| Rejection::unresolvable("claim allocation not found for node"))?;
            findings.steps = Steps::new(self.filter_timeout);
            let picks = findings.find(&mut tracker.inventory, wants, &info)?;
            let made = (0..wants.claims.len()).map(|claim| allocation(&tracker.inventory, wants, claim, &picks, node));
            new = made.collect::<Result<_, _>>().map_err(rejection)?;
        }
        let (alive, mut held) = (Arc::new(()), Vec::new());
        for one in &claims.allocated {
            held.push(Held { claim: Arc::clone(&one.claim), nodes: one.nodes.clone() });
            tracker.hold(&one.claim, &pod.uid, &alive, None);
        }
        for (claim, allocation) in wants.claims.iter().zip(new) {
            held.push(Held { claim: Arc::clone(claim), nodes: allocation.node_selector.clone() });
            tracker.hold(claim, &pod.uid, &alive, Some(allocation));
        }
        state.put(Reserved { held: held.into(), _alive: alive });
        Ok(())
    }

    fn unreserve(&self, state: &CycleState, pod: &PodInfo, _node: &str) {
        let Some(reserved) = state.get::<Reserved>() else { return };
        let mut tracker = self.tracker.lock();
        reserved.held.iter().for_each(|held| tracker.release(&held.claim, &pod.uid));
    }
}

impl PreBind for DynamicResources {
    fn pre_bind<'a>(
        &'a self,
        client: &'a kube::Client,
        state: &'a CycleState,
        pod: &'a PodInfo,
        node: &'a str,
    ) -> BoxFuture<'a, Result<(), BindError>> {
        async move {
            let Some(reserved) = state.get::<Reserved>() else { return Ok(()) };
            let mut worst = Readiness::Ready;
            for held in reserved.held.iter() {
                let claim = write::reserve(client, &self.tracker, held, pod, node).await?;
                worst = worst.max(readiness(&claim, self.binding_timeout));
            }
            match worst {
                Readiness::Ready => Ok(()),
                // The claims keep the devices, and the driver's status update requeues the pod.
                Readiness::Pending => Err(BindError::Unready {
                    plugin: NAME,
                    reasons: format!("waiting for binding conditions for device on node {node}"),
                }),
                Readiness::Failed => {
                    Err(BindError::Refused { plugin: NAME, reasons: "device binding failed".to_owned() })
                }
            }
        }
        .boxed()
    }
}

/// Creates a [`ClaimTracker`] that follows the cluster, and wakes the pods that a change may help.
fn follow(sources: &Sources) -> Arc<Mutex<ClaimTracker>> {
    let tracker: Arc<Mutex<ClaimTracker>> = Arc::default();
    let (shared, waker) = (Arc::clone(&tracker), sources.waker());
    sources.of::<ResourceClaim>().on_event(move |event| {
        let helps = shared.lock().observe(event);
        if helps {
            waker.wake(ClusterEvent::DEVICES);
        }
    });
    let (shared, waker) = (Arc::clone(&tracker), sources.waker());
    sources.of::<ResourceSlice>().on_event(move |event| {
        match event {
            ObjectEvent::Added(new) => shared.lock().inventory.add_slice(new),
            ObjectEvent::Deleted(old) => shared.lock().inventory.remove_slice(old),
            ObjectEvent::Updated { old, new } if old.spec == new.spec => return,
            ObjectEvent::Updated { old, new } => {
                let inventory = &mut shared.lock().inventory;
                inventory.remove_slice(old);
                inventory.add_slice(new);
            }
        }
        waker.wake(ClusterEvent::DEVICES);
    });
    let (shared, waker) = (Arc::clone(&tracker), sources.waker());
    sources.of::<DeviceTaintRule>().on_event(move |event| {
        if matches!(event, ObjectEvent::Updated { old, new } if old.spec == new.spec) {
            return;
        }
        let (rule, name) = (event.object(), event.object().metadata.name.as_deref().unwrap_or_default());
        shared.lock().inventory.set_taint_rule(name, (!event.is_deleted()).then_some(rule));
        waker.wake(ClusterEvent::DEVICES);
    });
    let waker = sources.waker();
    sources.of::<DeviceClass>().on_event(move |_| waker.wake(ClusterEvent::DEVICES));
    let waker = sources.waker();
    sources.pods().on_event(move |event| {
        let statuses = |pod: &PodView| pod.status.as_ref()?.resource_claim_statuses.clone();
        if matches!(event, ObjectEvent::Updated { old, new } if statuses(old) != statuses(new)) {
            waker.wake(ClusterEvent::DEVICES);
        }
    });
    tracker
}

fn references(pod: &PodInfo) -> &[PodResourceClaim] {
    pod.spec().and_then(|spec| spec.resource_claims.as_deref()).unwrap_or_default()
}

/// The claims that were made for `pod` from templates.
fn made_for(pod: &Pod) -> &[PodResourceClaimStatus] {
    pod.status.as_ref().and_then(|status| status.resource_claim_statuses.as_deref()).unwrap_or_default()
}

/// The claim that `reference` stands for; `None` if the pod's status says that none is needed.
fn entry_of<'a>(
    tracker: &'a ClaimTracker,
    pod: &PodInfo,
    reference: &PodResourceClaim,
) -> Result<Option<&'a Entry>, String> {
    let name = match (&reference.resource_claim_name, &reference.resource_claim_template_name) {
        (Some(name), _) => name,
        (None, Some(_)) => match made_for(&pod.pod).iter().find(|made| made.name == reference.name) {
            Some(PodResourceClaimStatus { resource_claim_name: Some(name), .. }) => name,
            Some(_) => return Ok(None),
            None => return Err(format!("pod \"{}\": ResourceClaim not created yet", pod.key)),
        },
        (None, None) => {
            let name = &reference.name;
            return Err(format!(
                "pod \"{}\", spec.resourceClaim {name:?}: none of the supported fields are set",
                pod.key
            ));
        }
    };
    let key = Key::new(&pod.key.namespace, name);
    let entry = tracker.get(&key).ok_or_else(|| format!("could not find ResourceClaim \"{key}\""))?;
    let meta = &entry.claim().metadata;
    if meta.deletion_timestamp.is_some() {
        return Err(format!("resourceclaim {name:?} is being deleted"));
    }
    if reference.resource_claim_name.is_none() && controller_of(meta).is_none_or(|owner| owner.uid != pod.uid) {
        return Err(format!("ResourceClaim {key} was not created for Pod {} (Pod is not owner)", pod.key));
    }
    Ok(Some(entry))
}

/// The score for the entry at `index` of a `firstAvailable` list.
fn score_of(index: usize) -> i64 {
    limits::CHOICES.saturating_sub(index) as i64
}

fn duration(text: &str, least: Duration, rule: &str) -> Result<Duration, String> {
    let read = u64::try_from(pintle_api::codec::parse_duration(text)?).ok().map(Duration::from_nanos);
    read.filter(|read| *read >= least).ok_or_else(|| format!("must be {rule}"))
}

/// An unresolvable rejection: removing pods from a node frees no device, so preemption does not help.
fn rejection(why: String) -> Rejection {
    Rejection::unresolvable(shortened(why))
}

fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(limits::REASON_BYTES));
    text
}

#[cfg(test)]
mod tests;
