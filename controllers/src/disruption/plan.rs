//! Computes the status of a PDB. Pure.
//!
//! Invariant: a pod whose eviction was granted does not count as healthy until it is seen to terminate, or has stayed
//! for [`limits::DISRUPTION_TIMEOUT`].

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pintle_rules::pod_view::PodView;

use super::Disrupted;
pub use crate::compat::pods::disruption::*;
use crate::limits;
use crate::runtime::pods::since;

const ALLOWED: &str = "DisruptionAllowed";
const SUFFICIENT: &str = "SufficientPods";
const INSUFFICIENT: &str = "InsufficientPods";
const FAILED: &str = "SyncFailed";

/// A PDB's `minAvailable` or `maxUnavailable`.
#[derive(Clone, Debug, PartialEq)]
pub enum Rule {
    MinAvailable(IntOrString),
    MaxUnavailable(IntOrString),
}

/// How many pods there should be, and how many of them must be healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    pub expected: i32,
    pub healthy: i32,
}

impl Rule {
    pub fn of(spec: &PodDisruptionBudgetSpec) -> Option<Self> {
        let unavailable = spec.max_unavailable.clone().map(Self::MaxUnavailable);
        unavailable.or_else(|| spec.min_available.clone().map(Self::MinAvailable))
    }

    /// True if the rule needs the scale of the pods' controllers. Otherwise the existing pods are counted.
    pub fn needs_scale(&self) -> bool {
        !matches!(self, Self::MinAvailable(IntOrString::Int(_)))
    }

    /// Resolves the rule for `expected` pods.
    ///
    /// # Errors
    /// If the PDB's value is neither a number nor a percentage.
    pub fn demand(&self, expected: i32) -> Result<Demand, String> {
        let healthy = match self {
            Self::MinAvailable(least) => share(least, expected)?,
            Self::MaxUnavailable(most) => expected.saturating_sub(share(most, expected)?).max(0),
        };
        Ok(Demand { expected, healthy })
    }
}

/// A number, or a percentage of `whole`, rounded up.
fn share(value: &IntOrString, whole: i32) -> Result<i32, String> {
    match value {
        IntOrString::Int(number) => Ok(*number),
        IntOrString::String(text) => {
            let percent = text.strip_suffix('%').and_then(|number| number.parse::<i64>().ok());
            let percent = percent.ok_or_else(|| {
                format!("invalid value for IntOrString: invalid type: string is not a percentage: {text:?}")
            })?;
            let share = percent.saturating_mul(i64::from(whole)).saturating_add(99).div_euclid(100);
            Ok(i32::try_from(share).unwrap_or(i32::MAX))
        }
    }
}

/// The result of counting a PDB's pods.
#[derive(Debug)]
pub(crate) struct Recount {
    /// The new status, or `None` if it is unchanged.
    pub status: Option<PodDisruptionBudgetStatus>,
    /// Pods that were to be evicted and are still there.
    pub stayed: Vec<Arc<PodView>>,
    /// The delay until the next granted eviction times out.
    pub again: Option<Duration>,
}

pub(crate) fn recount(budget: &PodDisruptionBudget, pods: &[Arc<PodView>], demand: Demand, now: Timestamp) -> Recount {
    let before = budget.status.clone().unwrap_or_default();
    let going = Going::of(&before, pods, now);
    let counts = |pod: &&Arc<PodView>| {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        pod.metadata.deletion_timestamp.is_none() && !going.disrupted.contains_key(name) && pod.is_ready()
    };
    let healthy = i32::try_from(pods.iter().filter(counts).count()).unwrap_or(i32::MAX);
    // While no pods are expected, allow no disruption: the first pods stay protected until they are counted.
    let allowed = if demand.expected > 0 { healthy.saturating_sub(demand.healthy).max(0) } else { 0 };
    let generation = budget.metadata.generation;
    let mut conditions = before.conditions.clone().unwrap_or_default();
    let (state, reason) = if allowed > 0 { ("True", SUFFICIENT) } else { ("False", INSUFFICIENT) };
    if !has_condition(&conditions, state, reason) || before.observed_generation != generation {
        set_condition(&mut conditions, condition(state, reason, "", generation, Time(now)));
    }
    let status = PodDisruptionBudgetStatus {
        conditions: Some(conditions),
        current_healthy: Some(healthy),
        desired_healthy: Some(demand.healthy),
        disrupted_pods: Some(going.disrupted).filter(|pods| !pods.is_empty()),
        disruptions_allowed: Some(allowed),
        expected_pods: Some(demand.expected),
        observed_generation: generation,
    };
    let stored = PodDisruptionBudgetStatus {
        disrupted_pods: before.disrupted_pods.clone().filter(|pods| !pods.is_empty()),
        ..before
    };
    Recount { status: (stored != status).then_some(status), stayed: going.stayed, again: going.again }
}

/// Pods whose eviction was granted and that are not seen to go yet.
struct Going {
    disrupted: Disrupted,
    stayed: Vec<Arc<PodView>>,
    again: Option<Duration>,
}

impl Going {
    fn of(status: &PodDisruptionBudgetStatus, pods: &[Arc<PodView>], now: Timestamp) -> Self {
        let mut going = Self { disrupted: Disrupted::new(), stayed: Vec::new(), again: None };
        let Some(noted) = &status.disrupted_pods else { return going };
        for pod in pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()) {
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            let Some(at) = noted.get(name) else { continue };
            let left = limits::DISRUPTION_TIMEOUT.saturating_sub(since(now, at.0));
            if left.is_zero() {
                going.stayed.push(Arc::clone(pod));
            } else {
                going.disrupted.insert(name.to_owned(), at.clone());
                going.again = Some(going.again.map_or(left, |next| next.min(left)));
            }
        }
        going
    }
}

/// The status of a budget whose pods could not be counted: as it was, but nothing is allowed.
pub fn failed(budget: &PodDisruptionBudget, why: &str, now: Time) -> PodDisruptionBudgetStatus {
    let mut status = budget.status.clone().unwrap_or_default();
    status.disruptions_allowed = Some(0);
    let new = condition("False", FAILED, why, status.observed_generation, now);
    set_condition(status.conditions.get_or_insert_default(), new);
    status
}

fn condition(status: &str, reason: &str, message: &str, generation: Option<i64>, now: Time) -> Condition {
    Condition {
        type_: ALLOWED.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        observed_generation: generation,
        last_transition_time: now,
    }
}

fn has_condition(conditions: &[Condition], status: &str, reason: &str) -> bool {
    conditions.iter().any(|old| old.type_ == ALLOWED && old.status == status && old.reason == reason)
}

/// Sets a condition, keeping its transition time if its status is unchanged.
fn set_condition(conditions: &mut Vec<Condition>, mut new: Condition) {
    match conditions.iter_mut().find(|old| old.type_ == new.type_) {
        Some(old) => {
            if old.status == new.status {
                new.last_transition_time.clone_from(&old.last_transition_time);
            }
            *old = new;
        }
        None => conditions.push(new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn budget(spec: Value, status: Value) -> PodDisruptionBudget {
        let metadata = json!({"name": "b", "namespace": "ns", "generation": 3});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status})).expect("budget")
    }

    /// Pods as words: a name, with `-` if it is not ready and `!` if it is being deleted.
    fn pods(text: &str) -> Vec<Arc<PodView>> {
        let pod = |word: &str| {
            let name = word.trim_end_matches(['-', '!']);
            let ready = if word.contains('-') { "False" } else { "True" };
            let mut pod =
                json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            if word.contains('!') {
                pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
            }
            Arc::new(serde_json::from_value(pod).expect("pod"))
        };
        text.split_whitespace().map(pod).collect()
    }

    fn at(text: &str) -> Timestamp {
        format!("2026-01-01T{text}Z").parse().expect("time")
    }

    #[track_caller]
    fn check_demand(spec: Value, expected: i32, healthy: Result<i32, &str>) {
        let spec: PodDisruptionBudgetSpec = serde_json::from_value(spec).expect("spec");
        let demand = Rule::of(&spec).expect("a rule").demand(expected);
        match healthy {
            Ok(healthy) => assert_eq!(demand, Ok(Demand { expected, healthy })),
            Err(part) => assert!(demand.is_err_and(|error| error.contains(part))),
        }
    }

    #[test]
    fn desired_healthy_follows_numbers_and_percentages_rounded_up() {
        check_demand(json!({"minAvailable": 2}), 4, Ok(2));
        check_demand(json!({"minAvailable": "50%"}), 5, Ok(3));
        check_demand(json!({"minAvailable": "0%"}), 5, Ok(0));
        check_demand(json!({"maxUnavailable": 1}), 4, Ok(3));
        check_demand(json!({"maxUnavailable": "30%"}), 4, Ok(2));
        check_demand(json!({"maxUnavailable": 9}), 4, Ok(0));
        check_demand(json!({"maxUnavailable": "x"}), 4, Err("not a percentage"));
    }

    /// `healthy/desired/expected allowed`
    #[track_caller]
    fn check(status: &Value, words: &str, demand: (i32, i32), now: &str, want: &str) -> Recount {
        let (expected, healthy) = demand;
        let found = recount(&budget(json!({}), status.clone()), &pods(words), Demand { expected, healthy }, at(now));
        let shown = found.status.as_ref().map(|status| {
            let noted: Vec<&str> = status.disrupted_pods.iter().flatten().map(|(name, _)| name.as_str()).collect();
            let [healthy, desired, expected, allowed] =
                [status.current_healthy, status.desired_healthy, status.expected_pods, status.disruptions_allowed]
                    .map(|count| count.expect("told"));
            format!("{healthy}/{desired}/{expected} {allowed} {}", noted.join(",")).trim_end().to_owned()
        });
        assert_eq!(shown.as_deref().unwrap_or("same"), want);
        found
    }

    #[test]
    fn healthy_pods_above_desired_allow_disruptions() {
        let none = json!({});
        check(&none, "a b c d", (4, 2), "00:00:00", "4/2/4 2");
        check(&none, "a b- c! d", (4, 2), "00:00:00", "2/2/4 0");
        check(&none, "a", (1, 3), "00:00:00", "1/3/1 0");
        check(&none, "a", (0, 0), "00:00:00", "1/0/0 0");
    }

    #[test]
    fn disrupted_pod_counts_until_deleted_or_timed_out() {
        let noted = json!({"disruptedPods": {"a": "2026-01-01T00:00:00Z", "gone": "2026-01-01T00:00:00Z"}});
        let found = check(&noted, "a b c", (3, 1), "00:00:30", "2/1/3 1 a");
        assert_eq!(found.again, Some(Duration::from_secs(90)));
        check(&noted, "a! b c", (3, 1), "00:00:30", "2/1/3 1");
        let late = check(&noted, "a b c", (3, 1), "00:02:00", "3/1/3 2");
        assert_eq!((late.stayed.len(), late.again), (1, None));
    }

    #[test]
    fn disruption_allowed_condition_is_updated_idempotently() {
        let first = check(&json!({}), "a b", (2, 1), "00:00:00", "2/1/2 1").status.expect("status");
        let summary = |status: &PodDisruptionBudgetStatus| {
            let condition = &status.conditions.as_ref().expect("conditions")[0];
            (condition.status.clone(), condition.reason.clone(), condition.last_transition_time.0)
        };
        assert_eq!(summary(&first), ("True".into(), SUFFICIENT.into(), at("00:00:00")));
        assert_eq!((first.observed_generation, first.conditions.as_ref().map(Vec::len)), (Some(3), Some(1)));
        let stored = serde_json::to_value(&first).expect("json");
        check(&stored, "a b", (2, 1), "00:00:09", "same");
        let less = check(&stored, "a b-", (2, 1), "00:00:09", "1/1/2 0").status.expect("status");
        assert_eq!(summary(&less), ("False".into(), INSUFFICIENT.into(), at("00:00:09")));
    }

    #[test]
    fn failed_count_allows_no_disruptions_and_reports_reason() {
        let status = json!({"disruptionsAllowed": 2, "currentHealthy": 4, "desiredHealthy": 2, "expectedPods": 4});
        let failed = failed(&budget(json!({}), status), "no scale", Time(at("00:00:00")));
        let condition = &failed.conditions.as_ref().expect("conditions")[0];
        assert_eq!((failed.disruptions_allowed, failed.current_healthy), (Some(0), Some(4)));
        assert_eq!((condition.reason.as_str(), condition.message.as_str()), (FAILED, "no scale"));
    }
}
