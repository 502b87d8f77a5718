//! Evaluates the cases that upstream has evaluated, and reports what they cover and where the verdicts differ.
//!
//! Invariants: the coverage counts come from upstream's verdicts, and a run without any case fails.

use std::collections::{BTreeMap, BTreeSet};
use std::io::BufRead;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use pintle_scheduler::config::Configuration;
use pintle_scheduler::framework::Sources;
use pintle_scheduler::state::{Cache, PodInfo, Snapshot};
use serde::Deserialize;
use serde_json::Value;

use crate::verdicts::Verdicts;
use crate::{Failure, objects};

/// Cases that are shown for each kind of difference: one fault is often in hundreds.
const SHOWN: usize = 30;

#[derive(Deserialize)]
struct Case {
    number: usize,
    configuration: Value,
    objects: Vec<Value>,
    pod: Pod,
    verdicts: Verdicts,
}

pub fn run(input: impl BufRead) -> Result<(), Failure> {
    let (mut cases, mut unequal) = (0, 0);
    let mut had = BTreeMap::<String, usize>::new();
    let mut differences = BTreeMap::<String, Vec<String>>::new();
    for line in input.lines() {
        let case: Case = serde_json::from_str(&line?)?;
        traits(&case).into_iter().for_each(|name| *had.entry(name).or_default() += 1);
        let Case { number, configuration, objects, pod, verdicts } = case;
        let found = match ours(&configuration, objects, pod) {
            Ok(ours) => verdicts.differences(&ours),
            Err(error) => [("refused".to_owned(), error.to_string())].into(),
        };
        cases += 1;
        unequal += usize::from(!found.is_empty());
        for (about, what) in found {
            differences.entry(about).or_default().push(format!("case {number}, {what}"));
        }
    }
    println!("cases  in which");
    had.iter().for_each(|(name, count)| println!("{count:5}  {name}"));
    for (about, all) in &differences {
        println!("\n{about}: differs in {} cases", all.len());
        all.iter().take(SHOWN).for_each(|what| println!("  {what}"));
    }
    println!("\n{} of {cases} cases are equal", cases - unequal);
    match (cases, unequal) {
        (0, _) => Err("there was no case".into()),
        (_, 0) => Ok(()),
        _ => Err("the verdicts differ".into()),
    }
}

fn ours(configuration: &Value, objects: Vec<Value>, pod: Pod) -> Result<Verdicts, Failure> {
    let sources = Sources::default();
    let setup = Configuration::parse(&configuration.to_string())?.build(&sources)?;
    objects::apply(&sources, objects)?;
    let profile = setup.profiles.first().ok_or("no profile")?;
    Ok(Verdicts::of(profile, &snapshot(&sources), &PodInfo::new(Arc::new(pod))))
}

fn snapshot(sources: &Sources) -> Snapshot {
    let mut cache = Cache::default();
    for namespace in sources.of::<Namespace>().list() {
        let meta = &namespace.metadata;
        cache.set_namespace(meta.name.as_deref().unwrap_or_default(), meta.labels.clone());
    }
    sources.of::<Node>().list().iter().for_each(|node| cache.set_node(node));
    for pod in sources.of::<Pod>().list() {
        let info = Arc::new(PodInfo::new(Arc::clone(&pod)));
        match pod.status.as_ref().and_then(|status| status.nominated_node_name.as_deref()) {
            Some(node) => cache.show_nomination(&info, None, Some(node)),
            None => drop(cache.set_pod(&info)),
        }
    }
    let mut snapshot = Snapshot::default();
    cache.refresh(&mut snapshot);
    snapshot
}

/// The properties of a case that the coverage report counts.
fn traits(case: &Case) -> BTreeSet<String> {
    let Verdicts { outright, rejected, points, preemption } = &case.verdicts;
    let general = [
        (case.configuration.get("profiles").is_some(), "the configuration is not the default"),
        (points.len() > 1, "several nodes fit"),
        (points.is_empty(), "no node fits"),
        (preemption.is_some(), "victims are chosen"),
        (preemption.as_ref().is_some_and(|way| way.violations > 0), "victims are chosen against a budget"),
    ];
    let mut found: BTreeSet<_> =
        general.iter().filter(|(holds, _)| *holds).map(|(_, name)| (*name).to_owned()).collect();
    for rejection in outright.iter().chain(rejected.values()) {
        let plugin = if rejection.plugin.is_empty() { "PreFilter" } else { &rejection.plugin };
        found.extend(rejection.reasons.iter().map(|reason| format!("{plugin} says: {}", without_names(reason))));
    }
    let first = points.values().next();
    for (plugin, score) in points.values().flatten() {
        if first.and_then(|first| first.get(plugin)) != Some(score) {
            found.insert(format!("{plugin} scores nodes differently"));
        }
    }
    found
}

/// Replaces the quoted object names in a reason.
fn without_names(reason: &str) -> String {
    reason.split('"').step_by(2).collect::<Vec<_>>().join("NAME")
}
