//! DefaultPreemption: when no node fits, finds the node with the least important victims.
//!
//! Flow: check that the pod is eligible → dry run on a sample of the nodes where preemption might help → choose the
//! best candidate, in upstream's order (see the tables in the tests). Pure: the driver deletes the victims.
//!
//! Invariants: victims have a lower priority, or a Precedence plugin lets the pod outrank them. They are as few and as
//! unimportant as possible, and PDBs are violated only if there is no alternative.

use std::borrow::Cow;
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use pintle_base::rng;
use pintle_client::LabelQuery;
use serde::Deserialize;
use serde_json::Value;

use crate::cycle::Misfit;
use crate::framework::{
    Attempt, CycleState, Filters, Plugin, Points, PostFilter, Preemption, Profile, Reasons, Sources, arguments,
};
use crate::limits;
use crate::state::{Map, NodeInfo, PodInfo, Snapshot};

/// The condition set on victims, and its reason for preemption by the scheduler.
pub const DISRUPTION_TARGET: &str = "DisruptionTarget";
pub const PREEMPTED: &str = "PreemptionByScheduler";

/// A PDB, reduced to what preemption needs.
#[derive(Clone, Debug)]
pub struct Budget {
    pub selector: LabelQuery,
    pub allowed: i64,
    /// Names of pods whose disruption is counted already.
    pub disrupted: BTreeSet<String>,
}

/// Looks up the PDBs of a namespace.
#[derive(Clone)]
pub struct Budgets {
    of: Arc<dyn Fn(&str) -> Vec<Budget> + Send + Sync>,
    /// False if no namespace has any.
    exist: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl Budgets {
    pub fn new(of: impl Fn(&str) -> Vec<Budget> + Send + Sync + 'static) -> Self {
        Self { of: Arc::new(of), exist: Arc::new(|| true) }
    }

    /// Every pod may be disrupted.
    pub fn none() -> Self {
        Self::new(|_| Vec::new())
    }

    fn of(sources: &Sources) -> Self {
        let budgets = sources.of::<PodDisruptionBudget>();
        let all = budgets.clone();
        let of =
            move |namespace: &str| budgets.in_namespace(namespace).iter().filter_map(|budget| read(budget)).collect();
        Self { exist: Arc::new(move || !all.is_empty()), ..Self::new(of) }
    }
}

/// Converts a PDB. One without a status allows no disruption.
fn read(budget: &PodDisruptionBudget) -> Option<Budget> {
    let selector = LabelQuery::compile(budget.spec.as_ref()?.selector.as_ref()).ok()?;
    let status = budget.status.as_ref();
    let disrupted = status.into_iter().flat_map(|status| status.disrupted_pods.iter().flatten());
    Some(Budget {
        selector,
        allowed: status.and_then(|status| status.disruptions_allowed).map_or(0, i64::from),
        disrupted: disrupted.map(|(name, _)| name.clone()).collect(),
    })
}

pub struct DefaultPreemption {
    budgets: Budgets,
    sample: Sample,
}

/// The plugin's `args`: how many candidates are enough.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Sample {
    min_candidate_nodes_percentage: usize,
    min_candidate_nodes_absolute: usize,
}

impl Default for Sample {
    fn default() -> Self {
        Self {
            min_candidate_nodes_percentage: limits::PREEMPTION_PERCENTAGE,
            min_candidate_nodes_absolute: limits::MIN_PREEMPTION_NODES,
        }
    }
}

impl DefaultPreemption {
    pub fn new(budgets: Budgets) -> Self {
        Self { budgets, sample: Sample::default() }
    }

    /// Builds the plugin.
    ///
    /// # Errors
    /// If `args` is invalid.
    pub fn build(args: &Value, sources: &Sources) -> Result<Points, String> {
        let sample: Sample = arguments(args)?;
        let wrong = match (sample.min_candidate_nodes_percentage, sample.min_candidate_nodes_absolute) {
            (101.., _) => "not in valid range [0, 100]",
            (0, 0) => "cannot be zero at the same time as minCandidateNodesAbsolute",
            _ => {
                let plugin = Arc::new(Self { budgets: Budgets::of(sources), sample });
                return Ok(Points { post_filter: Some(plugin), ..Points::default() });
            }
        };
        Err(format!("minCandidateNodesPercentage: Invalid value: {wrong}"))
    }
}

impl Plugin for DefaultPreemption {
    fn name(&self) -> &'static str {
        "DefaultPreemption"
    }
}

impl PostFilter for DefaultPreemption {
    fn post_filter(
        &self,
        profile: &Profile,
        state: &CycleState,
        pod: &PodInfo,
        snapshot: &Snapshot,
        candidates: &[usize],
    ) -> Attempt {
        if let Err(reason) = may_preempt(pod, snapshot, candidates) {
            return Attempt::Declined(format!("preemption: {reason}"));
        }
        let enough = candidates.len() * self.sample.min_candidate_nodes_percentage / 100;
        let filters = profile.filters(state, pod);
        let budgets = Some(&self.budgets).filter(|budgets| (budgets.exist)());
        let mut search = Search { profile, filters, state, pod, snapshot, budgets, known: Map::default() };
        let (mut found, misfit) = search.run(candidates, enough.max(self.sample.min_candidate_nodes_absolute));
        let has_choice = profile.extender.as_ref().is_some_and(|extender| extender.judges_preemption(pod));
        found.sort_by_key(|candidate| candidate.cost);
        let mut ways =
            found.into_iter().take(if has_choice { limits::PREEMPTION_WAYS } else { 1 }).map(|one| Preemption {
                displaced: snapshot.nominations.after(pod, &one.node.name),
                node: one.node.name.clone(),
                victims: one.victims.into_iter().cloned().collect(),
                violations: one.violations,
                others: Vec::new(),
            });
        match ways.next() {
            None => Attempt::Failed(format!("preemption: {misfit}")),
            Some(best) => Attempt::Found(Preemption { others: ways.collect(), ..best }),
        }
    }
}

/// Checks that the pod is eligible to preempt.
///
/// # Errors
/// The reason why it may not preempt, or not yet.
fn may_preempt(pod: &PodInfo, snapshot: &Snapshot, candidates: &[usize]) -> Result<(), &'static str> {
    if pod.spec().and_then(|spec| spec.preemption_policy.as_deref()) == Some("Never") {
        return Err("not eligible due to preemptionPolicy=Never.");
    }
    let Some(nomination) = snapshot.nominations.get(&pod.uid) else { return Ok(()) };
    let Some(at) = snapshot.index_of(&nomination.node) else { return Ok(()) };
    // If preemption can no longer help on the nominated node, look for another one.
    let going = |other: &PodInfo| {
        nomination.victims.contains(&other.uid) || (other.priority < pod.priority && is_preempted(other))
    };
    if candidates.contains(&at) && snapshot.nodes[at].pods.iter().any(|other| going(other)) {
        return Err("not eligible due to a terminating pod on the nominated node.");
    }
    Ok(())
}

/// True if the pod is terminating because a scheduler preempted it.
fn is_preempted(pod: &PodInfo) -> bool {
    let conditions = pod.pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    pod.is_terminating()
        && conditions.into_iter().any(|condition| {
            condition.type_ == DISRUPTION_TARGET
                && condition.status == "True"
                && condition.reason.as_deref() == Some(PREEMPTED)
        })
}

/// A node on which the pod would fit without `victims`.
struct Candidate<'a> {
    node: &'a NodeInfo,
    /// The most important first.
    victims: Vec<&'a Arc<PodInfo>>,
    /// The number of victims whose eviction violates a PDB.
    violations: usize,
    /// The cost of this candidate, compared lexicographically. Lower is better.
    cost: (usize, i64, i64, usize, Reverse<Timestamp>),
}

impl<'a> Candidate<'a> {
    fn new(node: &'a NodeInfo, mut victims: Vec<&'a Arc<PodInfo>>, violations: usize) -> Self {
        victims.sort_unstable_by(importance);
        let highest = victims.first().map_or(i64::MIN, |first| i64::from(first.priority));
        // Shifted, so that more victims weigh more also when their priorities are negative.
        let weight = |victim: &&Arc<PodInfo>| i64::from(victim.priority) + i64::from(i32::MAX) + 1;
        let sum = victims.iter().map(weight).fold(0, i64::saturating_add);
        let earliest = victims.first().map_or(Timestamp::MAX, |first| first.started);
        Self { node, cost: (violations, highest, sum, victims.len(), Reverse(earliest)), victims, violations }
    }
}

struct Search<'a> {
    profile: &'a Profile,
    filters: Filters<'a>,
    state: &'a CycleState,
    pod: &'a PodInfo,
    snapshot: &'a Snapshot,
    budgets: Option<&'a Budgets>,
    /// The budgets of the namespaces met so far.
    known: Map<&'a str, Vec<Budget>>,
}

impl<'a> Search<'a> {
    /// Finds about `enough` candidates among the nodes at `indices`, and the reasons why the others do not qualify.
    fn run(&mut self, indices: &[usize], enough: usize) -> (Vec<Candidate<'a>>, Misfit) {
        let nodes = self.snapshot.nodes.len();
        let mut reasons: BTreeMap<Cow<'static, str>, usize> = BTreeMap::new();
        if nodes > indices.len() {
            reasons.insert("Preemption is not helpful for scheduling".into(), nodes - indices.len());
        }
        let start = usize::try_from(rng::below(indices.len() as u64)).unwrap_or(0);
        let (mut found, mut within_budgets) = (Vec::new(), false);
        for at in indices[start..].iter().chain(&indices[..start]) {
            match self.dry_run(&self.snapshot.nodes[*at]) {
                Ok(candidate) => {
                    within_budgets |= candidate.violations == 0;
                    found.push(candidate);
                }
                Err(why) => why.into_iter().for_each(|reason| *reasons.entry(reason).or_insert(0) += 1),
            }
            // Violating a PDB is the last resort, so search every node before accepting it.
            if found.len() >= enough && within_budgets {
                break;
            }
        }
        let reasons = reasons.into_iter().map(|(reason, count)| (reason.into(), count)).collect();
        (found, Misfit { nodes, reasons, ..Misfit::default() })
    }

    fn outranks(&self, other: &PodInfo) -> bool {
        let pod = self.pod;
        other.priority < pod.priority
            || (other.priority == pod.priority && self.profile.precedence.iter().any(|rule| rule.outranks(pod, other)))
    }

    /// Selects the victims on `node`.
    ///
    /// # Errors
    /// The reasons why preemption would not help there.
    fn dry_run(&mut self, node: &'a NodeInfo) -> Result<Candidate<'a>, Reasons> {
        let none = || ["No preemption victims found for incoming pod".into()].into();
        let mut lower: Vec<&Arc<PodInfo>> = node.pods.iter().filter(|other| self.outranks(other)).collect();
        if lower.is_empty() {
            return Err(none());
        }
        lower.sort_unstable_by(importance);
        let ordered = self.by_budget(lower);
        let nominated = self.snapshot.nominations.before(self.pod, &node.name);
        let mut trial = Trial { search: self, node: node.clone(), state: self.state.clone(), nominated };
        ordered.iter().for_each(|(victim, _)| trial.take(victim));
        trial.fits()?;
        let (mut victims, mut violations) = (Vec::new(), 0);
        // Reprieve as many pods as possible.
        for (pod, overdraws) in ordered {
            trial.put(pod);
            if trial.fits().is_err() {
                trial.take(pod);
                violations += usize::from(overdraws);
                victims.push(pod);
            }
        }
        // There may be no victims if it was an extender that rejected the node.
        if victims.is_empty() { Err(none()) } else { Ok(Candidate::new(node, victims, violations)) }
    }

    /// Pairs each pod with whether its eviction would violate a PDB. Violating pods come first; the order is otherwise
    /// unchanged.
    fn by_budget(&mut self, pods: Vec<&'a Arc<PodInfo>>) -> Vec<(&'a Arc<PodInfo>, bool)> {
        let Some(Budgets { of, .. }) = self.budgets else { return pods.into_iter().map(|pod| (pod, false)).collect() };
        let mut spent: Map<(&str, usize), i64> = Map::default();
        let mut violates = |pod: &'a Arc<PodInfo>| {
            let namespace = pod.key.namespace.as_str();
            let budgets = self.known.entry(namespace).or_insert_with(|| of(namespace));
            let mut overdraws = false;
            for (at, budget) in budgets.iter().enumerate() {
                let selector = &budget.selector;
                // As upstream, a PDB with an empty selector matches nothing here, and neither does a pod without
                // labels.
                if !selector.is_everything()
                    && pod.labels().is_some_and(|labels| !labels.is_empty())
                    && selector.matches(pod.labels())
                    && !budget.disrupted.contains(&pod.key.name)
                {
                    let spent = spent.entry((namespace, at)).or_insert(0);
                    *spent += 1;
                    overdraws |= *spent > budget.allowed;
                }
            }
            overdraws
        };
        let mut ordered: Vec<_> = pods.into_iter().map(|pod| (pod, violates(pod))).collect();
        ordered.sort_by_key(|(_, overdraws)| !overdraws);
        ordered
    }
}

/// Sorts the most important pod first: by priority, then by earlier start.
fn importance(one: &&Arc<PodInfo>, other: &&Arc<PodInfo>) -> Ordering {
    other.priority.cmp(&one.priority).then(one.started.cmp(&other.started)).then_with(|| one.uid.cmp(&other.uid))
}

/// A copy of a node on which the removal of pods is simulated.
struct Trial<'a> {
    search: &'a Search<'a>,
    node: NodeInfo,
    state: CycleState,
    nominated: Vec<Arc<PodInfo>>,
}

impl Trial<'_> {
    fn take(&mut self, other: &Arc<PodInfo>) {
        self.node.take(other);
        self.search.profile.moved(&mut self.state, self.search.pod, other, &self.node, -1);
    }

    fn put(&mut self, other: &Arc<PodInfo>) {
        self.node.add(Arc::clone(other));
        self.search.profile.moved(&mut self.state, self.search.pod, other, &self.node, 1);
    }

    fn fits(&self) -> Result<(), Reasons> {
        let fits = self.search.filters.fits_quickly(&self.state, self.search.pod, &self.node, || &self.nominated);
        fits.map_err(|(_, rejection)| rejection.reasons)
    }
}
