//! How pods without constraints of their own are spread: among which pods, and by which constraints.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{ReplicationController, Service, TopologySpreadConstraint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use pintle_client::object::controller_of;
use pintle_client::{Key, LabelQuery};
use serde::Deserialize;

use super::HOST;
use crate::framework::Sources;
use crate::state::{PodInfo, SpreadConstraint};

/// Derives a pod's default spread selector from its Services and controller.
#[derive(Clone)]
pub struct SpreadDefaults(pub(super) Arc<dyn Fn(&PodInfo) -> Option<LabelQuery> + Send + Sync>);

impl SpreadDefaults {
    pub fn new(of: impl Fn(&PodInfo) -> Option<LabelQuery> + Send + Sync + 'static) -> Self {
        Self(Arc::new(of))
    }

    /// Pods without constraints are not spread.
    pub fn none() -> Self {
        Self::new(|_| None)
    }

    pub(super) fn of(sources: &Sources) -> Self {
        let (services, controllers) = (sources.of::<Service>(), sources.of::<ReplicationController>());
        let (replica_sets, stateful_sets) = (sources.of::<ReplicaSet>(), sources.of::<StatefulSet>());
        let of_owner = move |pod: &PodInfo| {
            let owner = controller_of(&pod.pod.metadata)?;
            let key = Key::new(&pod.key.namespace, &owner.name);
            match owner.kind.as_str() {
                "ReplicaSet" => Some(replica_sets.get(&key)?.spec.as_ref()?.selector.clone()),
                "StatefulSet" => Some(stateful_sets.get(&key)?.spec.as_ref()?.selector.clone()),
                "ReplicationController" => {
                    let match_labels = controllers.get(&key)?.spec.as_ref()?.selector.clone();
                    Some(LabelSelector { match_labels, match_expressions: None })
                }
                _ => None,
            }
        };
        Self::new(move |pod| {
            let label = |key: &String| pod.labels()?.get(key);
            let mut query = LabelQuery::everything();
            for service in services.in_namespace(&pod.key.namespace) {
                let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
                let chosen = selector.filter(|all| all.iter().all(|(key, value)| label(key) == Some(value)));
                for (key, value) in chosen.into_iter().flatten() {
                    query = query.and(key, std::slice::from_ref(value), true);
                }
            }
            if let Some(own) = of_owner(pod) {
                query = query.with(&LabelQuery::compile(Some(&own)).ok()?);
            }
            (!query.is_everything()).then_some(query)
        })
    }
}

/// The plugin's `args`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Arguments {
    default_constraints: Vec<TopologySpreadConstraint>,
    pub defaulting_type: Defaulting,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq, Eq)]
pub(super) enum Defaulting {
    #[default]
    System,
    List,
}

/// Upstream's system default constraints: preferred, over hosts and zones.
pub(super) fn system() -> Vec<SpreadConstraint> {
    let constraint = |(max_skew, key): (i32, &str)| {
        let given = TopologySpreadConstraint { max_skew, topology_key: key.to_owned(), ..Default::default() };
        SpreadConstraint::new(&given, LabelQuery::nothing())
    };
    [(3, HOST), (5, "topology.kubernetes.io/zone")].map(constraint).into()
}

impl Arguments {
    /// The default constraints, without their selector.
    pub fn constraints(&self) -> Result<Vec<SpreadConstraint>, String> {
        let given = &self.default_constraints;
        if self.defaulting_type == Defaulting::System {
            let wrong = "defaultingType: Invalid value: \"System\": when .defaultConstraints are not empty";
            return if given.is_empty() { Ok(system()) } else { Err(wrong.to_owned()) };
        }
        let read = |(at, one): (usize, &TopologySpreadConstraint)| {
            let is_same = |other: &TopologySpreadConstraint| {
                (&other.topology_key, &other.when_unsatisfiable) == (&one.topology_key, &one.when_unsatisfiable)
            };
            let faults = [
                (one.max_skew <= 0, ".maxSkew: Invalid value: not in valid range (0, inf)"),
                (one.topology_key.is_empty(), ".topologyKey: Required value: can not be empty"),
                (
                    !["DoNotSchedule", "ScheduleAnyway"].contains(&one.when_unsatisfiable.as_str()),
                    ".whenUnsatisfiable: Unsupported value: supported values: \"DoNotSchedule\", \"ScheduleAnyway\"",
                ),
                (one.label_selector.is_some(), ".labelSelector: Forbidden: selectors are deduced for each pod"),
                (given[..at].iter().any(is_same), ": Duplicate value"),
            ];
            match faults.iter().find(|(holds, _)| *holds) {
                Some((_, fault)) => Err(format!("defaultConstraints[{at}]{fault}")),
                None => Ok(SpreadConstraint::new(one, LabelQuery::nothing())),
            }
        };
        given.iter().enumerate().map(read).collect()
    }
}
