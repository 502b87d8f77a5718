//! A pod as the scheduler sees it: read once, compared often.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Affinity, ObjectReference, Pod, PodAffinityTerm, PodSpec, Toleration, TopologySpreadConstraint,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use pintle_client::object::reference;
use pintle_client::{Key, LabelQuery};
use pintle_rules::claims::claims_of;
use pintle_rules::placement::{HostPort, NodeQuery, host_ports};
use pintle_rules::pod_view::PodView;

use super::resources::{Resources, requests};

/// A term of pod (anti-)affinity.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AffinityTerm {
    pub selector: LabelQuery,
    pub namespaces: Vec<String>,
    /// `None` if namespaces are selected by name only.
    pub namespace_selector: Option<LabelQuery>,
    pub topology_key: String,
}

#[derive(Clone, Debug)]
pub struct WeightedTerm {
    pub weight: i64,
    pub term: AffinityTerm,
}

/// One topology spread constraint.
#[derive(Clone, Debug)]
pub struct SpreadConstraint {
    pub max_skew: i64,
    pub topology_key: String,
    pub required: bool,
    pub selector: LabelQuery,
    pub min_domains: usize,
    /// Nodes that the pod's node affinity excludes do not count.
    pub honor_affinity: bool,
    /// Nodes with taints the pod does not tolerate do not count.
    pub honor_taints: bool,
}

impl SpreadConstraint {
    pub fn new(given: &TopologySpreadConstraint, selector: LabelQuery) -> Self {
        Self {
            max_skew: i64::from(given.max_skew),
            topology_key: given.topology_key.clone(),
            required: given.when_unsatisfiable == "DoNotSchedule",
            selector,
            min_domains: given.min_domains.and_then(|count| usize::try_from(count).ok()).unwrap_or(1),
            honor_affinity: given.node_affinity_policy.as_deref() != Some("Ignore"),
            honor_taints: given.node_taints_policy.as_deref() == Some("Honor"),
        }
    }
}

/// A pod with the precomputed fields that plugins read.
#[derive(Clone, Debug)]
pub struct PodInfo {
    /// In the running scheduler, a bound pod has only what it has in common with its replicas here.
    pub pod: Arc<Pod>,
    pub key: Key,
    pub uid: String,
    pub priority: i32,
    /// Its start time. A pod that has not started counts as the youngest.
    pub started: Timestamp,
    pub requests: Resources,
    /// CPU (millicores) and memory for scoring, with a default for containers without requests.
    pub estimate: (i64, i64),
    pub ports: Vec<HostPort>,
    /// The images of its containers and volumes, named as nodes list them.
    pub images: Vec<String>,
    /// Its PVCs, including ephemeral ones.
    pub claims: Vec<Key>,
    pub tolerations: Vec<Toleration>,
    /// `nodeSelector`, all of which must be on the node.
    pub node_labels: BTreeMap<String, String>,
    pub node_affinity: Option<NodeQuery>,
    pub preferred_nodes: Vec<(i64, NodeQuery)>,
    pub affinity: Vec<AffinityTerm>,
    pub anti_affinity: Vec<AffinityTerm>,
    /// Positive weights attract, negative ones repel.
    pub preferred_pods: Vec<WeightedTerm>,
    pub spread: Vec<SpreadConstraint>,
}

impl PodInfo {
    pub fn new(pod: Arc<Pod>) -> Self {
        let default = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&default);
        let affinity = spec.affinity.clone().unwrap_or_default();
        let node = affinity.node_affinity.clone().unwrap_or_default();
        let preferred = node.preferred_during_scheduling_ignored_during_execution.unwrap_or_default();
        let required = node.required_during_scheduling_ignored_during_execution;
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let (attract, avoid, preferred_pods) = pod_terms(&affinity, &namespace, &pod);
        let (requests, estimate) = requests(&pod);
        Self {
            key: Key::of(&pod.metadata),
            uid: pod.metadata.uid.clone().unwrap_or_default(),
            priority: spec.priority.unwrap_or(0),
            started: pod
                .status
                .as_ref()
                .and_then(|status| status.start_time.as_ref())
                .map_or(Timestamp::MAX, |time| time.0),
            claims: claims_of(&pod).into_keys().collect(),
            requests,
            estimate,
            ports: host_ports(spec),
            images: images(spec),
            tolerations: spec.tolerations.clone().unwrap_or_default(),
            node_labels: spec.node_selector.clone().unwrap_or_default(),
            node_affinity: required.map(|required| NodeQuery::compile(&required.node_selector_terms)),
            preferred_nodes: preferred
                .iter()
                .map(|one| (i64::from(one.weight), NodeQuery::compile(std::slice::from_ref(&one.preference))))
                .collect(),
            affinity: attract,
            anti_affinity: avoid,
            preferred_pods,
            spread: spread_constraints(spec, &pod),
            pod,
        }
    }

    /// For a pod that is to be placed.
    pub(crate) fn of(view: &PodView) -> Self {
        Self::new(Arc::new(view.to_partial_pod()))
    }

    /// A copy of [`pod`](Self::pod) that has its identity, also if the pod is [bound](super::BoundPods).
    pub(crate) fn identified(&self) -> Pod {
        let mut pod = Pod::clone(&self.pod);
        pod.metadata.namespace = Some(self.key.namespace.clone());
        pod.metadata.name = Some(self.key.name.clone());
        pod.metadata.uid = Some(self.uid.clone());
        pod
    }

    pub(crate) fn reference(&self) -> ObjectReference {
        reference(&self.identified())
    }

    pub fn spec(&self) -> Option<&PodSpec> {
        self.pod.spec.as_ref()
    }

    pub fn labels(&self) -> Option<&BTreeMap<String, String>> {
        self.pod.metadata.labels.as_ref()
    }

    /// The node the pod is bound to.
    pub fn node(&self) -> Option<&str> {
        self.spec()?.node_name.as_deref().filter(|node| !node.is_empty())
    }

    /// The profile that is to place it.
    pub fn scheduler_name(&self) -> &str {
        self.spec().and_then(|spec| spec.scheduler_name.as_deref()).unwrap_or("default-scheduler")
    }

    /// Its PodGroup.
    pub fn group(&self) -> Option<Key> {
        Some(Key::new(&self.key.namespace, self.spec()?.scheduling_group.as_ref()?.pod_group_name.as_deref()?))
    }

    pub fn is_terminating(&self) -> bool {
        self.pod.metadata.deletion_timestamp.is_some()
    }

    pub fn has_pod_affinity(&self) -> bool {
        !(self.affinity.is_empty() && self.anti_affinity.is_empty() && self.preferred_pods.is_empty())
    }
}

fn images(spec: &PodSpec) -> Vec<String> {
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers).map(|one| one.image.as_ref());
    let volumes = spec.volumes.iter().flatten().map(|volume| volume.image.as_ref()?.reference.as_ref());
    let with_tag = |image: &String| {
        if image.rfind(':') > image.rfind('/') { image.clone() } else { format!("{image}:latest") }
    };
    containers.chain(volumes).flatten().map(with_tag).collect()
}

/// Returns the required affinity terms, the required anti-affinity terms, and the preferred terms of both.
fn pod_terms(
    affinity: &Affinity,
    namespace: &str,
    pod: &Pod,
) -> (Vec<AffinityTerm>, Vec<AffinityTerm>, Vec<WeightedTerm>) {
    let read = |terms: Option<Vec<PodAffinityTerm>>| -> Vec<AffinityTerm> {
        terms.into_iter().flatten().filter_map(|term| affinity_term(&term, namespace, pod)).collect()
    };
    let attract = affinity.pod_affinity.clone().unwrap_or_default();
    let avoid = affinity.pod_anti_affinity.clone().unwrap_or_default();
    let attracted = attract.preferred_during_scheduling_ignored_during_execution.unwrap_or_default();
    let avoided = avoid.preferred_during_scheduling_ignored_during_execution.unwrap_or_default();
    let weighted = attracted.into_iter().map(|one| (1, one)).chain(avoided.into_iter().map(|one| (-1, one)));
    let preferred = weighted.filter_map(|(sign, one)| {
        let term = affinity_term(&one.pod_affinity_term, namespace, pod)?;
        Some(WeightedTerm { weight: sign * i64::from(one.weight), term })
    });
    (
        read(attract.required_during_scheduling_ignored_during_execution),
        read(avoid.required_during_scheduling_ignored_during_execution),
        preferred.collect(),
    )
}

fn affinity_term(term: &PodAffinityTerm, namespace: &str, pod: &Pod) -> Option<AffinityTerm> {
    let mut selector = LabelQuery::compile(term.label_selector.as_ref()).ok()?;
    if let Some(written) = &term.label_selector {
        selector = with_own_labels(selector, written, term.match_label_keys.as_deref(), pod, true);
        selector = with_own_labels(selector, written, term.mismatch_label_keys.as_deref(), pod, false);
    }
    let named = term.namespaces.clone().unwrap_or_default();
    let namespace_selector =
        term.namespace_selector.as_ref().map(|one| LabelQuery::compile(Some(one))).transpose().ok()?;
    let own_only = named.is_empty() && namespace_selector.is_none();
    let namespaces = if own_only { vec![namespace.to_owned()] } else { named };
    Some(AffinityTerm { selector, namespaces, namespace_selector, topology_key: term.topology_key.clone() })
}

/// Adds the pod's own values of `keys` to a selector. The API server does that when it creates a pod, so this is for
/// the pods of earlier releases.
fn with_own_labels(
    selector: LabelQuery,
    written: &LabelSelector,
    keys: Option<&[String]>,
    pod: &Pod,
    within: bool,
) -> LabelQuery {
    let labels = pod.metadata.labels.as_ref();
    let is_merged = |key: &&String| written.match_expressions.iter().flatten().any(|one| one.key == **key);
    let keys = keys.into_iter().flatten().filter(|key| !is_merged(key));
    keys.fold(selector, |selector, key| match labels.and_then(|labels| labels.get(key)) {
        Some(value) => selector.and(key, std::slice::from_ref(value), within),
        None => selector,
    })
}

fn spread_constraints(spec: &PodSpec, pod: &Pod) -> Vec<SpreadConstraint> {
    let constraints = spec.topology_spread_constraints.iter().flatten();
    constraints
        .filter_map(|one| {
            let selector = LabelQuery::compile(one.label_selector.as_ref()).ok()?;
            let written = one.label_selector.clone().unwrap_or_default();
            let selector = with_own_labels(selector, &written, one.match_label_keys.as_deref(), pod, true);
            Some(SpreadConstraint::new(one, selector))
        })
        .collect()
}
