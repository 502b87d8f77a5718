//! The HPA's replica calculator for one metric. Pure.
//!
//! Invariant: a pod without a metric never amplifies a change. It counts as idle when scaling up, and as fully used
//! when scaling down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerSpec;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pintle_api::amounts::{Amounts, Side, asked};
use pintle_api::quantity::Quantity as Amount;
use pintle_rules::pod_view::{ContainerView, PodView};

use crate::limits;
use crate::runtime::pods;

/// By how much usage may differ from its target without any change, unless the autoscaler says otherwise.
const TOLERANCE: f64 = 0.1;
const NO_PODS: &str = "no pods returned by selector while calculating replica count";

/// One pod's value of a metric.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// The value in milli-units.
    pub value: i64,
    pub at: Timestamp,
    /// The period before `at` that the value covers.
    pub window: SignedDuration,
}

/// By name of the pod.
pub type Samples = BTreeMap<String, Sample>;

/// The shares by which usage may fall short of its target, and exceed it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Tolerance {
    pub down: f64,
    pub up: f64,
}

impl Tolerance {
    pub fn of(spec: &HorizontalPodAutoscalerSpec) -> Self {
        let behavior = spec.behavior.as_ref();
        let share = |quantity: Option<&Quantity>| quantity.and_then(amount).map_or(TOLERANCE, |share| share.as_f64());
        Self {
            down: share(behavior.and_then(|both| both.scale_down.as_ref()?.tolerance.as_ref())),
            up: share(behavior.and_then(|both| both.scale_up.as_ref()?.tolerance.as_ref())),
        }
    }

    fn covers(self, ratio: f64) -> bool {
        (1.0 - self.down..=1.0 + self.up).contains(&ratio)
    }
}

/// The scale target and its pods.
#[derive(Clone, Copy, Debug)]
pub struct Workload<'a> {
    /// The desired and the current replicas.
    pub wanted: i32,
    pub current: i32,
    pub pods: &'a [Arc<PodView>],
    pub tolerance: Tolerance,
    pub now: Timestamp,
}

/// The target for the pods' average usage.
#[derive(Clone, Copy, Debug)]
pub enum Goal<'a> {
    /// An absolute value in milli-units.
    Usage(i64),
    /// A percentage of what they request of a resource.
    Utilization { percent: i32, resource: &'a str, container: Option<&'a str> },
}

/// The result of one metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Found {
    pub replicas: i32,
    /// The usage in milli-units, and as a percentage of the requests.
    pub usage: i64,
    pub percent: Option<i32>,
}

pub(super) fn amount(quantity: &Quantity) -> Option<Amount> {
    quantity.0.parse().ok()
}

pub(super) fn milli(quantity: &Quantity) -> i64 {
    amount(quantity).map_or(0, |amount| amount.milli())
}

/// Rounds up to whole pods.
fn whole(pods: f64) -> i32 {
    pods.ceil() as i32 // saturates
}

/// Computes replicas from a per-pod metric. With `cpu`, starting pods do not count, because startup uses more CPU than
/// their work will.
pub fn by_pods(workload: &Workload<'_>, samples: &Samples, goal: Goal<'_>, cpu: bool) -> Result<Found, String> {
    if workload.pods.is_empty() {
        return Err(NO_PODS.to_owned());
    }
    let groups = Groups::of(workload, samples, cpu);
    let counted = samples.iter().map(|(name, sample)| (name.as_str(), sample.value));
    let mut values: Values<'_> =
        counted.filter(|(name, _)| !groups.ignored.contains(name) && !groups.unready.contains(name)).collect();
    if values.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
    }
    let measure = Measure::of(goal, workload.pods)?;
    let seen = measure.take(&values)?;
    let keep = Found { replicas: workload.wanted, usage: seen.usage, percent: seen.percent };
    let unready_count = seen.ratio > 1.0 && !groups.unready.is_empty();
    if !unready_count && groups.missing.is_empty() {
        let replicas = whole(seen.ratio * f64::from(groups.ready));
        return Ok(if workload.tolerance.covers(seen.ratio) { keep } else { Found { replicas, ..keep } });
    }
    for name in &groups.missing {
        if seen.ratio < 1.0 {
            values.insert(name, measure.full(name));
        } else if seen.ratio > 1.0 {
            values.insert(name, 0);
        }
    }
    if unready_count {
        values.extend(groups.unready.iter().map(|name| (*name, 0)));
    }
    let ratio = measure.take(&values)?.ratio;
    let turned = (seen.ratio < 1.0 && ratio > 1.0) || (seen.ratio > 1.0 && ratio < 1.0);
    let replicas = whole(ratio * values.len() as f64);
    let opposed = (ratio < 1.0 && replicas > workload.wanted) || (ratio > 1.0 && replicas < workload.wanted);
    let stays = turned || opposed || workload.tolerance.covers(ratio);
    Ok(if stays { keep } else { Found { replicas, ..keep } })
}

/// Computes replicas from one total value, which should equal `target`.
pub fn by_value(workload: &Workload<'_>, usage: i64, target: i64) -> Result<Found, String> {
    let ratio = usage as f64 / target as f64;
    let found = |replicas| Found { replicas, usage, percent: None };
    if workload.wanted == 0 {
        return Ok(found(whole(ratio)));
    }
    if workload.tolerance.covers(ratio) {
        return Ok(found(workload.wanted));
    }
    if workload.pods.is_empty() {
        return Err(format!("unable to calculate ready pods: {NO_PODS}"));
    }
    let ready = workload.pods.iter().filter(|pod| pod.phase() == "Running" && pod.is_ready()).count();
    Ok(found(whole(ratio * ready as f64)))
}

/// Computes replicas from one total value, of which each pod should have `target`.
pub fn by_average(workload: &Workload<'_>, usage: i64, target: i64) -> Found {
    let (usage, target, current) = (usage as f64, target as f64, f64::from(workload.current));
    let keeps = workload.tolerance.covers(usage / (target * current));
    let replicas = if keeps { workload.current } else { whole(usage / target) };
    Found { replicas, usage: (usage / current.max(1.0)).ceil() as i64, percent: None }
}

/// The pods, grouped by how they count.
#[derive(Debug, Default)]
struct Groups<'a> {
    ready: u32,
    /// Pods that are starting or not ready.
    unready: BTreeSet<&'a str>,
    /// Pods without a metric.
    missing: BTreeSet<&'a str>,
    /// Pods that are terminating or have failed.
    ignored: BTreeSet<&'a str>,
}

impl<'a> Groups<'a> {
    fn of(workload: &Workload<'a>, samples: &Samples, cpu: bool) -> Self {
        let mut groups = Self::default();
        for pod in workload.pods {
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            let phase = pod.phase();
            if pod.metadata.deletion_timestamp.is_some() || phase == "Failed" {
                groups.ignored.insert(name);
            } else if phase == "Pending" {
                groups.unready.insert(name);
            } else if let Some(sample) = samples.get(name) {
                if cpu && !is_settled(pod, sample, workload.now) {
                    groups.unready.insert(name);
                } else {
                    groups.ready += 1;
                }
            } else {
                groups.missing.insert(name);
            }
        }
        groups
    }
}

/// True if `sample` reflects the pod's work and not its startup.
fn is_settled(pod: &PodView, sample: &Sample, now: Timestamp) -> bool {
    let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    let (Some(ready), Some(started)) = (pod.condition("Ready"), started) else { return false };
    let changed = ready.last_transition_time.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0);
    let unready = ready.status == "False";
    if pods::since(now, started.0) < limits::CPU_INITIALIZATION {
        !unready && sample.at.duration_since(changed) >= sample.window
    } else {
        // It was ready once, unless the condition is as old as the pod.
        !unready || pods::since(changed, started.0) >= limits::INITIAL_READINESS
    }
}

/// Usage by pod name, in milli-units.
type Values<'a> = BTreeMap<&'a str, i64>;

/// The target that usage is compared with.
enum Measure<'a> {
    Usage(i64),
    Utilization { percent: i32, requests: Values<'a> },
}

/// The measured usage and its ratio to the target.
struct Measured {
    ratio: f64,
    usage: i64,
    percent: Option<i32>,
}

impl<'a> Measure<'a> {
    fn of(goal: Goal<'_>, pods: &'a [Arc<PodView>]) -> Result<Self, String> {
        Ok(match goal {
            Goal::Usage(target) => Self::Usage(target),
            Goal::Utilization { percent, resource, container } => {
                let requests = pods.iter().map(|pod| {
                    let name = pod.metadata.name.as_deref().unwrap_or_default();
                    Ok((name, request(pod, resource, container)?))
                });
                Self::Utilization { percent, requests: requests.collect::<Result<_, String>>()? }
            }
        })
    }

    fn take(&self, values: &Values<'_>) -> Result<Measured, String> {
        let average = |sum: i64, count: usize| sum / i64::try_from(count.max(1)).unwrap_or(i64::MAX);
        match self {
            Self::Usage(target) => {
                let usage =
                    average(values.values().fold(0, |sum: i64, value| sum.saturating_add(*value)), values.len());
                Ok(Measured { ratio: usage as f64 / *target as f64, usage, percent: None })
            }
            Self::Utilization { percent: target, requests } => {
                let (mut used, mut requested, mut count) = (0i64, 0i64, 0);
                for (value, request) in values.iter().filter_map(|(name, value)| Some((value, requests.get(name)?))) {
                    (used, requested, count) =
                        (used.saturating_add(*value), requested.saturating_add(*request), count + 1);
                }
                if requested == 0 {
                    return Err("no metrics returned matched known pods".to_owned());
                }
                let percent = i32::try_from(used.saturating_mul(100) / requested).unwrap_or(i32::MAX);
                let ratio = f64::from(percent) / f64::from(*target);
                Ok(Measured { ratio, usage: average(used, count), percent: Some(percent) })
            }
        }
    }

    /// The usage assumed for a pod without a metric when scaling down: the target value, or at least 100% of its
    /// request.
    fn full(&self, pod: &str) -> i64 {
        match self {
            Self::Usage(target) => *target,
            Self::Utilization { percent, requests } => {
                requests.get(pod).copied().unwrap_or(0).saturating_mul(i64::from(*percent).max(100)) / 100
            }
        }
    }
}

/// The request for `resource` of `pod`, or of one of its containers, in milli-units.
fn request(pod: &PodView, resource: &str, container: Option<&str>) -> Result<i64, String> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let Some(spec) = pod.spec.as_ref() else { return Ok(0) };
    let as_a_whole = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    let is_for_pods = |resource: &str| matches!(resource, "cpu" | "memory") || resource.starts_with("hugepages-");
    if container.is_none() && as_a_whole.is_some_and(|list| list.keys().any(|resource| is_for_pods(resource))) {
        let pod = serde_json::to_value(pod.to_partial_pod()).unwrap_or_default();
        let mut total = asked(&pod, Side::Requests);
        total.add(&Amounts::at(&pod, "/spec/overhead"));
        let missing = || format!("missing pod-level request for {resource} in Pod {name}");
        return total.get(resource).map(|amount| amount.milli()).ok_or_else(missing);
    }
    let sidecars = spec.init_containers.iter().filter(|container| container.is_sidecar());
    let all = spec.containers.iter().chain(sidecars);
    let mut found = all.filter(|one| container.is_none_or(|name| one.name == name)).peekable();
    if let (Some(container), None) = (container, found.peek()) {
        return Err(format!("container {container} not found in Pod {name}"));
    }
    found.try_fold(0i64, |sum, next| Ok(sum.saturating_add(of_container(next, resource, name)?)))
}

fn of_container(container: &ContainerView, resource: &str, pod: &str) -> Result<i64, String> {
    let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    let missing = || format!("missing request for {resource} in container {} of Pod {pod}", container.name);
    requests.and_then(|list| list.get(resource)).map(milli).ok_or_else(missing)
}

#[cfg(test)]
mod tests;
