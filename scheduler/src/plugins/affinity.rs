//! Node selectors and node affinity: the pod's own, and that which a profile adds for all its pods.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm};
use pintle_api::names::{label_value, qualified_name};
use serde_json::Value;

use super::stretch;
use crate::field::Field;
use crate::framework::{
    Change, ClusterEvent, CycleState, Filter, Plugin, Points, PreFilter, Rejection, Score, Sources,
};
use crate::state::{NodeInfo, NodeQuery, PodInfo, Snapshot};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// The NodeAffinity plugin. Its fields are the profile's `addedAffinity`.
#[derive(Default)]
pub struct NodeAffinity {
    required: Option<NodeQuery>,
    preferred: Vec<(i64, NodeQuery)>,
}

impl NodeAffinity {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If `args` is invalid.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        let added = Field::arguments(args, &["addedAffinity"])?.get("addedAffinity").only(&[REQUIRED, PREFERRED])?;
        let required = added.get(REQUIRED).only(&["nodeSelectorTerms"])?;
        let terms = required.get("nodeSelectorTerms").items()?.into_iter().map(read_term);
        let terms = terms.collect::<Result<Vec<_>, _>>()?;
        let mut plugin = Self { required: required.is_given().then(|| NodeQuery::compile(&terms)), ..Self::default() };
        for item in added.get(PREFERRED).items()? {
            let item = item.only(&["weight", "preference"])?;
            let weight = item.get("weight").integer()?.unwrap_or(0);
            if weight < 0 {
                return Err(item.get("weight").invalid("must not be negative"));
            }
            plugin.preferred.push((weight, NodeQuery::compile(&[read_term(item.get("preference"))?])));
        }
        let plugin = Arc::new(plugin);
        Ok(Points {
            pre_filter: Some(plugin.clone()),
            filter: Some(plugin.clone()),
            score: Some(plugin),
            ..Points::default()
        })
    }

    fn allows(&self, node: &NodeInfo) -> bool {
        self.required.as_ref().is_none_or(|query| query.matches(&node.name, &node.labels))
    }
}

impl Plugin for NodeAffinity {
    fn name(&self) -> &'static str {
        "NodeAffinity"
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::NODE_ADDED | ClusterEvent::NODE_LABELS
    }

    fn is_helped(&self, pod: &PodInfo, change: &Change<'_>) -> bool {
        change.node.is_none_or(|node| self.allows(node) && admits(pod, node))
    }
}

/// True if `node` is among those the pod asks for.
pub(super) fn admits(pod: &PodInfo, node: &NodeInfo) -> bool {
    pod.node_labels.iter().all(|(key, value)| node.labels.get(key) == Some(value))
        && pod.node_affinity.as_ref().is_none_or(|query| query.matches(&node.name, &node.labels))
}

impl PreFilter for NodeAffinity {
    /// A pod that names its nodes, as those of daemon sets do, is not compared with all the others.
    fn pre_filter(
        &self,
        _: &mut CycleState,
        pod: &PodInfo,
        _: &Snapshot,
    ) -> Result<Option<BTreeSet<String>>, Rejection> {
        match named_nodes(pod) {
            Some(names) if names.is_empty() => Err(Rejection::unresolvable("pod affinity terms conflict")),
            names => Ok(names),
        }
    }
}

/// The only nodes that can match, if every term of the pod names some.
fn named_nodes(pod: &PodInfo) -> Option<BTreeSet<String>> {
    let affinity = pod.spec()?.affinity.as_ref()?.node_affinity.as_ref()?;
    let terms = &affinity.required_during_scheduling_ignored_during_execution.as_ref()?.node_selector_terms;
    let mut names = BTreeSet::new();
    for term in terms {
        let lists = term.match_fields.iter().flatten().filter(|one| one.key == "metadata.name" && one.operator == "In");
        let sets = lists.map(|one| one.values.iter().flatten().collect::<BTreeSet<_>>());
        names.extend(sets.reduce(|a, b| &a & &b)?.into_iter().cloned());
    }
    (!terms.is_empty()).then_some(names)
}

impl Filter for NodeAffinity {
    fn filters(&self, _: &CycleState, pod: &PodInfo) -> bool {
        self.required.is_some() || pod.node_affinity.is_some() || !pod.node_labels.is_empty()
    }

    fn filter(&self, _: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        if !self.allows(node) {
            return Err(Rejection::unresolvable("node(s) didn't match scheduler-enforced node affinity"));
        }
        if !admits(pod, node) {
            return Err(Rejection::unresolvable("node(s) didn't match Pod's node affinity/selector"));
        }
        Ok(())
    }
}

impl Score for NodeAffinity {
    fn scores(&self, _: &CycleState, pod: &PodInfo) -> bool {
        !(self.preferred.is_empty() && pod.preferred_nodes.is_empty())
    }

    fn score(&self, _: &CycleState, pod: &PodInfo, node: &NodeInfo, _: &Snapshot) -> i64 {
        let wishes = self.preferred.iter().chain(&pod.preferred_nodes);
        wishes.filter(|(_, query)| query.matches(&node.name, &node.labels)).map(|(weight, _)| weight).sum()
    }

    fn normalize(&self, _: &CycleState, _: &[Arc<NodeInfo>], scores: &mut [i64]) {
        stretch(scores, false);
    }
}

/// The values that an operator accepts.
#[derive(Clone, Copy)]
enum Takes {
    Labels,
    Nothing,
    Number,
    Name,
}

/// A term of `addedAffinity`, which no API server has checked.
fn read_term(term: Field<'_>) -> Result<NodeSelectorTerm, String> {
    const ON_LABELS: [(&str, Takes); 6] = [
        ("In", Takes::Labels),
        ("NotIn", Takes::Labels),
        ("Exists", Takes::Nothing),
        ("DoesNotExist", Takes::Nothing),
        ("Gt", Takes::Number),
        ("Lt", Takes::Number),
    ];
    const ON_FIELDS: [(&str, Takes); 2] = [("In", Takes::Name), ("NotIn", Takes::Name)];
    let term = term.only(&["matchExpressions", "matchFields"])?;
    let read = |name, operators: &[(&str, Takes)]| -> Result<Vec<_>, String> {
        term.get(name).items()?.into_iter().map(|item| read_requirement(item, operators)).collect()
    };
    Ok(NodeSelectorTerm {
        match_expressions: Some(read("matchExpressions", &ON_LABELS)?),
        match_fields: Some(read("matchFields", &ON_FIELDS)?),
    })
}

fn read_requirement(item: Field<'_>, operators: &[(&str, Takes)]) -> Result<NodeSelectorRequirement, String> {
    let item = item.only(&["key", "operator", "values"])?;
    let (operator, list) = (item.get("operator"), item.get("values"));
    let takes = operator.one_of(operators)?;
    let read = |value: &Field<'_>| match takes {
        Takes::Name => value.text().map(str::to_owned),
        _ => value.checked(label_value).map(str::to_owned),
    };
    let values = list.items()?.iter().map(read).collect::<Result<Vec<_>, _>>()?;
    let why = match (takes, &values[..]) {
        (Takes::Labels, []) => "for 'in', 'notin' operators, values set can't be empty",
        (Takes::Nothing, [_, ..]) => "values set must be empty for exists and does not exist",
        (Takes::Number, [] | [_, _, ..]) => "for 'Gt', 'Lt' operators, exactly one value is required",
        (Takes::Number, [one]) if one.parse::<i64>().is_err() => {
            "for 'Gt', 'Lt' operators, the value must be an integer"
        }
        (Takes::Name, [] | [_, _, ..]) => "must have one element",
        _ => {
            let key = item.get("key").checked(qualified_name)?.to_owned();
            return Ok(NodeSelectorRequirement { key, operator: operator.text()?.to_owned(), values: Some(values) });
        }
    };
    Err(list.invalid(why))
}
