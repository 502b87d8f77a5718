//! One scheduling cycle: takes a pod and a snapshot, and returns a node or the reasons why none fits. Pure.
//!
//! Flow: PreFilter → Filter (the nominated node first, then a sample of nodes starting where the last cycle ended) →
//! PostFilter if none fits, otherwise PreScore → Score → the best node, with ties broken at random.

pub mod gang;
mod rating;
mod verdict;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use self::rating::Rating;
pub use self::verdict::{Verdict, evaluate};
#[doc(hidden)]
pub use crate::compat::cycle::*;
use crate::framework::{Advice, Attempt, CycleState, EXTENDER, Filters, Preemption, Profile, Rejection};
use crate::limits;
use crate::state::{NodeInfo, PodInfo, Snapshot};

/// The rejection reason for a feasible node that was not in the sample sent to the extenders.
pub const NOT_SHOWN: &str = "node(s) were not shown to the extenders";

/// A sentence that explains why this node was chosen. A successful cycle leaves it in its [`CycleState`].
#[derive(Clone, Debug)]
pub struct Decision(pub String);

/// Where a pod goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub node: String,
    /// The number of nodes evaluated, and how many of them are feasible.
    pub evaluated: usize,
    pub feasible: usize,
}

/// The reasons why no node fits (upstream's `FitError`). It displays as kube-scheduler's message.
#[derive(Clone, Debug, Default)]
pub struct Misfit {
    pub nodes: usize,
    /// Nodes per reason.
    pub reasons: BTreeMap<String, usize>,
    /// Plugins that rejected a node, or all of them.
    pub rejected_by: BTreeSet<&'static str>,
    /// The rejection by PreFilter, if any.
    pub outright: Option<String>,
    /// PostFilter's message, if it found no preemption.
    pub attempt: Option<String>,
    /// The preemption that would make the pod fit.
    pub preemption: Option<Preemption>,
    /// Preemption cannot help on any node, so the pod's nomination must be cleared.
    pub hopeless: bool,
}

impl fmt::Display for Misfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.nodes == 0 {
            return f.write_str("no nodes available to schedule pods");
        }
        write!(f, "0/{} nodes are available", self.nodes)?;
        let mut parts: Vec<String> = self.reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
        parts.sort();
        if let Some(outright) = &self.outright {
            write!(f, ": {outright}.")?;
        } else {
            write!(f, ": {}.", parts.join(", "))?;
        }
        match &self.attempt {
            Some(attempt) => write!(f, " {attempt}"),
            None => Ok(()),
        }
    }
}

/// The state that persists between scheduling cycles.
#[derive(Debug, Default)]
pub struct Cycle {
    /// `percentageOfNodesToScore`; `None` adapts it to the size of the cluster.
    percentage: Option<usize>,
    /// Where the next search begins, so that all nodes get their turn.
    start: usize,
}

impl Cycle {
    pub fn new(percentage: Option<u8>) -> Self {
        let percentage =
            percentage.map(|percentage| usize::from(percentage.min(100))).filter(|percentage| *percentage > 0);
        Self { percentage, start: 0 }
    }

    /// Finds a node for `pod`.
    ///
    /// # Errors
    /// [`Misfit`] if no node of the snapshot can run it.
    pub fn schedule(
        &mut self,
        profile: &Profile,
        snapshot: &Snapshot,
        pod: &PodInfo,
        state: &mut CycleState,
    ) -> Result<Placement, Box<Misfit>> {
        self.schedule_advised(profile, snapshot, pod, state, None)
    }

    /// As [`schedule`](Self::schedule), among the nodes that extenders have agreed to.
    ///
    /// # Errors
    /// [`Misfit`] if none of them can run the pod.
    pub fn schedule_advised(
        &mut self,
        profile: &Profile,
        snapshot: &Snapshot,
        pod: &PodInfo,
        state: &mut CycleState,
        advice: Option<&Advice>,
    ) -> Result<Placement, Box<Misfit>> {
        let nodes = snapshot.nodes.len();
        let mut misfit = Misfit { nodes, ..Misfit::default() };
        if nodes == 0 {
            return Err(Box::new(misfit));
        }
        let found = match self.find(profile, snapshot, pod, state, advice) {
            Ok(found) => found,
            Err((plugin, rejection)) => {
                misfit.rejected_by.insert(plugin);
                misfit.outright = Some(rejection.reasons.join(", "));
                run_post_filters(profile, snapshot, pod, state, &[], &mut misfit);
                return Err(Box::new(misfit));
            }
        };
        let feasible = &found.feasible;
        let (best, why) = match feasible.len() {
            0 => {
                misfit.reasons = found.reasons.into_iter().map(|(reason, count)| (reason.into(), count)).collect();
                misfit.rejected_by = found.rejected_by.into_iter().collect();
                run_post_filters(profile, snapshot, pod, state, &found.crowded, &mut misfit);
                return Err(Box::new(misfit));
            }
            1 if found.is_nominated => (0, "room was made there".to_owned()),
            1 => (0, "the only node that fits".to_owned()),
            _ => {
                let mut rating = Rating::of(profile, snapshot, pod, state, feasible);
                if let Some(Advice(advice)) = advice {
                    let points = |node: &Arc<NodeInfo>| advice.get(&node.name)?.as_ref().ok().copied();
                    rating.add(EXTENDER, feasible.iter().map(|node| points(node).unwrap_or(0)).collect());
                }
                rating.choose(feasible)
            }
        };
        state.put(found.decision(why, nodes));
        Ok(Placement { node: feasible[best].name.clone(), evaluated: found.evaluated, feasible: feasible.len() })
    }

    /// Returns the nodes to send to the extenders: a sample of those that pass the filters.
    pub fn shortlist(&mut self, profile: &Profile, snapshot: &Snapshot, pod: &PodInfo) -> Vec<String> {
        let found = self.find(profile, snapshot, pod, &mut CycleState::default(), None);
        found.into_iter().flat_map(|found| found.feasible).map(|node| node.name.clone()).collect()
    }

    /// The number of feasible nodes at which the search stops.
    fn wanted(&self, percentage: Option<u8>, nodes: usize) -> usize {
        if nodes < limits::MIN_FEASIBLE_NODES {
            return nodes;
        }
        let adaptive = || 50usize.saturating_sub(nodes / 125).max(limits::MIN_PERCENTAGE);
        let given = percentage.map(usize::from).or(self.percentage).filter(|percentage| *percentage > 0);
        (nodes * given.unwrap_or_else(adaptive) / 100).clamp(limits::MIN_FEASIBLE_NODES, nodes)
    }

    /// Looks for fitting nodes until there are enough.
    fn find(
        &mut self,
        profile: &Profile,
        snapshot: &Snapshot,
        pod: &PodInfo,
        state: &mut CycleState,
        advice: Option<&Advice>,
    ) -> Result<Found, (&'static str, Rejection)> {
        let only = pre_filter(profile, snapshot, pod, state)?;
        let search = Search { filters: profile.filters(state, pod), snapshot, pod, state, advice };
        let nominated = snapshot.nominations.get(&pod.uid).map(|nomination| &nomination.node);
        let nominated = nominated.filter(|node| only.as_ref().is_none_or(|only| only.names.contains(*node)));
        if let Some(at) = nominated.and_then(|node| snapshot.index_of(node)) {
            let found = search.run([at].into_iter(), 1);
            if !found.feasible.is_empty() {
                return Ok(Found { is_nominated: true, ..found });
            }
        }
        let count = snapshot.nodes.len();
        let Some(only) = only else {
            let start = self.start % count.max(1);
            let found = search.run((start..count).chain(0..start), self.wanted(profile.percentage, count));
            self.start = start + found.evaluated;
            return Ok(found);
        };
        let named: Vec<usize> = only.names.iter().filter_map(|name| snapshot.index_of(name)).collect();
        let mut found = search.run(named.iter().copied(), self.wanted(profile.percentage, named.len()));
        if named.len() < count {
            found.evaluated += count - named.len();
            found.reasons.insert(only.reason().into(), count - named.len());
            found.rejected_by.extend(only.plugins);
        }
        Ok(found)
    }
}

struct Search<'a> {
    filters: Filters<'a>,
    snapshot: &'a Snapshot,
    pod: &'a PodInfo,
    state: &'a CycleState,
    advice: Option<&'a Advice>,
}

impl Search<'_> {
    /// Filters the nodes at `indices` until `wanted` of them are feasible.
    fn run(&self, indices: impl Iterator<Item = usize>, wanted: usize) -> Found {
        let mut found = Found::default();
        for at in indices {
            found.evaluated += 1;
            let node = &self.snapshot.nodes[at];
            let Err((plugin, rejection)) = self.fits(node) else {
                found.feasible.push(Arc::clone(node));
                if found.feasible.len() >= wanted {
                    break;
                }
                continue;
            };
            if !rejection.unresolvable {
                found.crowded.push(at);
            }
            if !found.rejected_by.contains(&plugin) {
                found.rejected_by.push(plugin);
            }
            rejection.reasons.into_iter().for_each(|reason| *found.reasons.entry(reason).or_insert(0) += 1);
        }
        found
    }

    fn fits(&self, node: &NodeInfo) -> Result<(), (&'static str, Rejection)> {
        let nominated = || self.snapshot.nominations.before(self.pod, &node.name);
        self.filters.fits_quickly(self.state, self.pod, node, nominated)?;
        match self.advice.map(|advice| advice.0.get(&node.name)) {
            None | Some(Some(Ok(_))) => Ok(()),
            Some(Some(Err(rejection))) => Err((EXTENDER, rejection.clone())),
            Some(None) => Err((EXTENDER, Rejection::unresolvable(NOT_SHOWN))),
        }
    }
}

/// The result of a search for feasible nodes.
#[derive(Default)]
struct Found {
    /// Fitting nodes in the order they were found.
    feasible: Vec<Arc<NodeInfo>>,
    /// The only feasible node is the pod's nominated node.
    is_nominated: bool,
    /// Snapshot indices of rejected nodes on which preemption might help.
    crowded: Vec<usize>,
    /// The number of nodes evaluated.
    evaluated: usize,
    /// Nodes per reason.
    reasons: BTreeMap<Cow<'static, str>, usize>,
    rejected_by: Vec<&'static str>,
}

impl Found {
    /// Builds the decision from `why` the node was chosen and the outcome for the rest of the cluster's `nodes`.
    fn decision(&self, mut why: String, nodes: usize) -> Decision {
        let mut reasons: Vec<_> = self.reasons.iter().collect();
        reasons.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        let unseen = (nodes > self.evaluated).then(|| format!("{} not looked at", nodes - self.evaluated));
        for part in unseen.into_iter().chain(reasons.into_iter().map(|(reason, count)| format!("{count} {reason}"))) {
            if why.len() + part.len() > limits::DECISION_BYTES {
                why.push_str("; and more");
                break;
            }
            why.extend(["; ", &part]);
        }
        Decision(why)
    }
}

/// Runs the Reserve plugins. This must happen before the next pod's cycle.
///
/// # Errors
/// The rejection of a plugin. Everything is unreserved then, and also after a panic.
pub fn reserve(profile: &Profile, state: &mut CycleState, pod: &PodInfo, node: &str) -> Result<(), Box<Misfit>> {
    let mut plugins = profile.reserve.iter();
    let run = || plugins.find_map(|plugin| Some((plugin.name(), plugin.reserve(state, pod, node).err()?)));
    let refused = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        unreserve(profile, state, pod, node);
        resume_unwind(panic)
    });

    let Some((plugin, rejection)) = refused else { return Ok(()) };
    unreserve(profile, state, pod, node);
    let reasons = rejection.reasons.into_iter().map(|reason| (reason.into(), 1)).collect();
    Err(Box::new(Misfit { nodes: 1, reasons, rejected_by: [plugin].into(), ..Misfit::default() }))
}

pub fn unreserve(profile: &Profile, state: &CycleState, pod: &PodInfo, node: &str) {
    for_each_despite_panics(profile.reserve.iter().rev(), |plugin| plugin.unreserve(state, pod, node));
}

/// Runs `work` for all items, and only then resumes its first panic.
fn for_each_despite_panics<T>(items: impl IntoIterator<Item = T>, work: impl Fn(T)) {
    let mut result = Ok(());
    for item in items {
        result = result.and(catch_unwind(AssertUnwindSafe(|| work(item))));
    }
    if let Err(panic) = result {
        resume_unwind(panic);
    }
}

/// Runs the PostFilter plugins until one finds a preemption.
fn run_post_filters(
    profile: &Profile,
    snapshot: &Snapshot,
    pod: &PodInfo,
    state: &CycleState,
    crowded: &[usize],
    misfit: &mut Misfit,
) {
    for plugin in &profile.post_filter {
        match plugin.post_filter(profile, state, pod, snapshot, crowded) {
            Attempt::Declined(message) => misfit.attempt = Some(message),
            Attempt::Failed(message) => (misfit.attempt, misfit.hopeless) = (Some(message), true),
            Attempt::Found(preemption) => {
                (misfit.attempt, misfit.hopeless, misfit.preemption) = (None, false, Some(preemption));
                return;
            }
        }
    }
}

/// The nodes to which PreFilter plugins restrict the search (upstream's `PreFilterResult`), and those plugins.
struct Only {
    names: BTreeSet<String>,
    plugins: Vec<&'static str>,
}

impl Only {
    /// The rejection reason for all other nodes.
    fn reason(&self) -> String {
        format!("node(s) didn't satisfy plugin(s) [{}]", self.plugins.join(" "))
    }
}

fn pre_filter(
    profile: &Profile,
    snapshot: &Snapshot,
    pod: &PodInfo,
    state: &mut CycleState,
) -> Result<Option<Only>, (&'static str, Rejection)> {
    let mut only: Option<Only> = None;
    for plugin in &profile.pre_filter {
        let named = plugin.pre_filter(state, pod, snapshot).map_err(|rejection| (plugin.name(), rejection))?;
        match (&mut only, named) {
            (_, None) => (),
            (None, Some(names)) => only = Some(Only { names, plugins: vec![plugin.name()] }),
            (Some(only), Some(names)) => {
                only.names.retain(|name| names.contains(name));
                only.plugins.push(plugin.name());
                only.plugins.sort_unstable();
            }
        }
    }
    Ok(only)
}

#[cfg(test)]
mod tests;
