//! A scheduler's verdicts on a case, in the format that upstream's half writes, and their comparison. Pure.
//!
//! A plugin that does not score a pod equals one that gives 0 points, and the order of reasons is ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use pintle_scheduler::cycle::{Cycle, evaluate};
use pintle_scheduler::framework::{self, CycleState, Profile};
use pintle_scheduler::state::{PodInfo, Snapshot};
use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
pub struct Verdicts {
    /// The rejection by PreFilter, if any.
    pub outright: Option<Rejection>,
    /// By node.
    pub rejected: BTreeMap<String, Rejection>,
    /// By node that fits and by plugin, with weights.
    pub points: BTreeMap<String, BTreeMap<String, i64>>,
    pub preemption: Option<Preemption>,
}

#[derive(Debug, Deserialize)]
pub struct Rejection {
    /// Empty when upstream's framework rejects on behalf of PreFilter plugins that list nodes. The reason then names
    /// them.
    pub plugin: String,
    pub reasons: BTreeSet<String>,
    unresolvable: bool,
}

#[derive(Debug, PartialEq, Deserialize)]
pub struct Preemption {
    node: String,
    victims: BTreeSet<String>,
    pub violations: usize,
}

/// The first difference for each extension point and plugin.
pub type Differences = BTreeMap<String, String>;

impl Verdicts {
    /// Computes the verdicts of pintle's plugins.
    pub fn of(profile: &Profile, snapshot: &Snapshot, pod: &PodInfo) -> Self {
        let mut found = Self::default();
        let verdicts = evaluate(profile, snapshot, pod).map_err(|why| found.outright = Some(Rejection::new(why)));
        for verdict in verdicts.unwrap_or_default() {
            let node = verdict.node.name.clone();
            match verdict.outcome {
                Ok(points) => {
                    found.points.insert(node, points.into_iter().map(|(by, points)| (by.to_owned(), points)).collect());
                }
                Err(why) => drop(found.rejected.insert(node, Rejection::new(why))),
            }
        }
        let misfit = Cycle::default().schedule(profile, snapshot, pod, &mut CycleState::default()).err();
        found.preemption = misfit.and_then(|misfit| misfit.preemption).map(|way| Preemption {
            victims: way.victims.iter().map(|victim| victim.key.name.to_string()).collect(),
            node: way.node,
            violations: way.violations,
        });
        found
    }

    /// Where `ours` differs from these, which are upstream's. Points and victims are compared only if the same nodes
    /// fit.
    pub fn differences(&self, ours: &Self) -> Differences {
        let mut found = Differences::new();
        let mut note = |about: String, location: &str, theirs: &dyn Debug, ours: &dyn Debug| {
            found.entry(about).or_insert_with(|| format!("{location}: upstream {theirs:?}, pintle {ours:?}"));
        };
        if let Some(plugin) = Rejection::disputed(self.outright.as_ref(), ours.outright.as_ref()) {
            note(format!("PreFilter {plugin}"), "the pod", &self.outright, &ours.outright);
            return found;
        }
        for node in self.rejected.keys().chain(ours.rejected.keys()) {
            let (theirs, ours) = (self.rejected.get(node), ours.rejected.get(node));
            if let Some(plugin) = Rejection::disputed(theirs, ours) {
                note(format!("Filter {plugin}"), node, &theirs, &ours);
            }
        }
        if !self.points.keys().eq(ours.points.keys()) {
            if self.rejected.keys().eq(ours.rejected.keys()) {
                note("nodes".to_owned(), "those that fit", &self.points.keys(), &ours.points.keys());
            }
            return found;
        }
        for ((node, theirs), ours) in self.points.iter().zip(ours.points.values()) {
            for plugin in theirs.keys().chain(ours.keys()) {
                let [theirs, ours] = [theirs, ours].map(|points| points.get(plugin).copied().unwrap_or(0));
                if theirs != ours {
                    note(format!("Score {plugin}"), node, &theirs, &ours);
                }
            }
        }
        if self.preemption != ours.preemption {
            note("PostFilter".to_owned(), "the pod", &self.preemption, &ours.preemption);
        }
        found
    }
}

impl Rejection {
    fn new((plugin, why): (&str, framework::Rejection)) -> Self {
        let reasons = why.reasons.into_iter().map(String::from).collect();
        Self { plugin: plugin.to_owned(), reasons, unresolvable: why.unresolvable }
    }

    /// The plugin that the two disagree about, if they do.
    fn disputed<'a>(theirs: Option<&'a Self>, ours: Option<&'a Self>) -> Option<&'a str> {
        let is_same = theirs.zip(ours).is_some_and(|(theirs, ours)| {
            (theirs.plugin.is_empty() || theirs.plugin == ours.plugin)
                && (&theirs.reasons, theirs.unresolvable) == (&ours.reasons, ours.unresolvable)
        });
        theirs.or(ours).filter(|_| !is_same).map(|rejection| rejection.plugin.as_str())
    }
}
