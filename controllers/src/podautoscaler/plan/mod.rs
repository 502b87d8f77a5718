//! Decides how an HPA scales its target, and builds its status and Events. Pure.
//!
//! Flow: the target's scale → [`course`] → metrics, only if needed → [`plan`] → a new replica count, or none.

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerSpec,
    HorizontalPodAutoscalerStatus, MetricSpec, MetricStatus, MetricTarget, ResourceMetricSource,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pintle_base::clock::Instant;

use super::metric::{Offer, Refusal};
use super::pace::{Bounds, History};

const ABLE: &str = "AbleToScale";
pub const ACTIVE: &str = "ScalingActive";
const LIMITED: &str = "ScalingLimited";
/// Tells a target that the HPA scaled to zero from one that a user paused that way.
const SCALED_TO_ZERO: &str = "ScaledToZero";

const BELOW_MINIMUM: &str = "Current number of replicas below Spec.MinReplicas";

/// The API's default CPU target for an HPA without metrics. It is needed for HPAs that were stored before the API
/// applied it.
const DEFAULT_UTILIZATION: i32 = 80;

/// An event to be recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    pub warning: bool,
    pub reason: &'static str,
    pub message: String,
}

/// An HPA's next status and Events.
#[derive(Clone, Debug)]
pub struct Report {
    pub status: HorizontalPodAutoscalerStatus,
    pub notes: Vec<Note>,
    generation: Option<i64>,
    now: Timestamp,
}

impl Report {
    pub fn new(autoscaler: &HorizontalPodAutoscaler, now: Timestamp) -> Self {
        let status = autoscaler.status.clone().unwrap_or_default();
        Self { status, notes: Vec::new(), generation: autoscaler.metadata.generation, now }
    }

    /// Like [`course`], except that a target which this HPA scaled to zero is scaled up again.
    pub(super) fn course(&self, spec: &HorizontalPodAutoscalerSpec, replicas: i32) -> Course {
        let mut conditions = self.status.conditions.iter().flatten();
        match course(spec, replicas) {
            Course::Rest if conditions.any(|one| one.type_ == SCALED_TO_ZERO && one.status == "True") => {
                match least(spec) {
                    0 => Course::Metrics,
                    least => Course::Bound(least, BELOW_MINIMUM),
                }
            }
            other => other,
        }
    }

    pub fn condition(&mut self, kind: &str, holds: bool, reason: &str, message: impl Into<String>) {
        let status = if holds { "True" } else { "False" };
        let conditions = self.status.conditions.get_or_insert_default();
        let known = conditions.iter().position(|condition| condition.type_ == kind).unwrap_or_else(|| {
            let new = HorizontalPodAutoscalerCondition { type_: kind.to_owned(), ..Default::default() };
            conditions.push(new);
            conditions.len() - 1
        });
        let condition = &mut conditions[known];
        if condition.status != status {
            condition.status = status.to_owned();
            condition.last_transition_time = Some(Time(self.now));
        }
        condition.reason = Some(reason.to_owned());
        condition.message = Some(message.into());
    }

    pub fn warn(&mut self, reason: &'static str, message: impl Into<String>) {
        self.notes.push(Note { warning: true, reason, message: message.into() });
    }

    /// The workload has `current` replicas and should have `desired`; `None` leaves that as it was.
    fn replicas(&mut self, current: i32, desired: Option<i32>, metrics: Vec<MetricStatus>) {
        self.status.observed_generation = self.generation;
        self.status.current_replicas = Some(current);
        self.status.desired_replicas = desired.unwrap_or(self.status.desired_replicas);
        self.status.current_metrics = Some(metrics).filter(|metrics| !metrics.is_empty());
    }

    pub fn has_scale(&mut self) {
        let message = "the HPA controller was able to get the target's current scale";
        self.condition(ABLE, true, "SucceededGetScale", message);
    }

    /// The scale of the workload could not be read.
    pub fn no_scale(&mut self, why: &str) {
        let message = format!("the HPA controller was unable to get the target's current scale: {why}");
        self.warn("FailedGetScale", why);
        self.condition(ABLE, false, "FailedGetScale", message);
    }

    /// The workload was scaled as planned.
    pub fn scaled(&mut self, resize: &Resize) {
        let Resize { to, reason } = resize;
        let message = format!("the HPA controller was able to update the target scale to {to}");
        self.condition(ABLE, true, "SucceededRescale", message);
        let message = format!("New size: {to}; reason: {reason}");
        self.notes.push(Note { warning: false, reason: "SuccessfulRescale", message });
        self.set_scaled_to_zero(*to == 0);
        self.status.desired_replicas = *to;
        self.status.last_scale_time = Some(Time(self.now));
    }

    fn not_at_zero(&mut self) {
        if self.status.conditions.iter().flatten().any(|condition| condition.type_ == SCALED_TO_ZERO) {
            self.set_scaled_to_zero(false);
        }
    }

    pub fn set_scaled_to_zero(&mut self, is_zero: bool) {
        if is_zero {
            self.condition(SCALED_TO_ZERO, true, "ScaledToZero", "the HPA controller scaled the workload to zero");
        } else {
            let message = "the HPA controller did not scale the workload to zero";
            self.condition(SCALED_TO_ZERO, false, "NotScaledToZero", message);
        }
    }

    /// The workload could not be scaled.
    pub fn not_scaled(&mut self, resize: &Resize, why: &str) {
        let Resize { to, reason } = resize;
        self.warn("FailedRescale", format!("New size: {to}; reason: {reason}; error: {why}"));
        let message = format!("the HPA controller was unable to update the target scale: {why}");
        self.condition(ABLE, false, "FailedUpdateScale", message);
        // A write that timed out may have been applied. Without the condition, the workload would then stay at zero.
        if *to == 0 {
            self.set_scaled_to_zero(true);
        }
    }
}

/// The number of replicas to set, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resize {
    pub to: i32,
    pub reason: String,
}

/// The input that determines the replica count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Course {
    /// None: the workload was scaled to zero, which disables scaling.
    Rest,
    /// The HPA's minimum or maximum.
    Bound(i32, &'static str),
    Metrics,
}

fn least(spec: &HorizontalPodAutoscalerSpec) -> i32 {
    spec.min_replicas.unwrap_or(1)
}

pub fn course(spec: &HorizontalPodAutoscalerSpec, replicas: i32) -> Course {
    match replicas {
        0 => Course::Rest,
        _ if replicas > spec.max_replicas => {
            Course::Bound(spec.max_replicas, "Current number of replicas above Spec.MaxReplicas")
        }
        _ if replicas < least(spec) => Course::Bound(least(spec), BELOW_MINIMUM),
        _ => Course::Metrics,
    }
}

/// The metrics of an autoscaler.
pub fn metrics(spec: &HorizontalPodAutoscalerSpec) -> Vec<MetricSpec> {
    let metrics = spec.metrics.clone().unwrap_or_default();
    if !metrics.is_empty() {
        return metrics;
    }
    let target = MetricTarget {
        type_: "Utilization".to_owned(),
        average_utilization: Some(DEFAULT_UTILIZATION),
        ..MetricTarget::default()
    };
    let cpu = ResourceMetricSource { name: "cpu".to_owned(), target };
    vec![MetricSpec { type_: "Resource".to_owned(), resource: Some(cpu), ..MetricSpec::default() }]
}

/// The result of each metric, or the reason why none can be read. Computed only for [`Course::Metrics`].
pub type MetricResults = Result<Vec<Result<Offer, Refusal>>, String>;

/// Decides whether to resize a workload that has this many `replicas`.
pub fn plan(
    spec: &HorizontalPodAutoscalerSpec,
    replicas: i32,
    evaluated: MetricResults,
    history: &mut History,
    now: Instant,
    report: &mut Report,
) -> Option<Resize> {
    if replicas > 0 {
        report.not_at_zero();
    }
    match report.course(spec, replicas) {
        Course::Rest => {
            let message = "scaling is disabled since the replica count of the target is zero";
            report.condition(ACTIVE, false, "ScalingDisabled", message);
            report.replicas(0, Some(0), Vec::new());
            None
        }
        Course::Bound(to, reason) => {
            report.replicas(replicas, None, Vec::new());
            Some(Resize { to, reason: reason.to_owned() })
        }
        Course::Metrics => {
            let mut statuses = Vec::new();
            let best = evaluated.and_then(|evaluated| choose(evaluated, replicas, &mut statuses, report));
            let (wanted, metric) = match best {
                Ok(best) => best,
                Err(why) => {
                    report.replicas(replicas, None, statuses);
                    report.warn("FailedComputeMetricsReplicas", why);
                    return None;
                }
            };
            let bounds = Bounds { current: replicas, min: least(spec), max: spec.max_replicas };
            let paced = history.pace(wanted, bounds, spec.behavior.as_ref(), now);
            report.condition(ABLE, true, paced.able.0, paced.able.1);
            report.condition(LIMITED, paced.limited, paced.limit.0, paced.limit.1);
            if paced.replicas == replicas {
                report.replicas(replicas, Some(replicas), statuses);
                return None;
            }
            report.replicas(replicas, None, statuses);
            let reason = match wanted {
                _ if wanted > replicas => format!("{metric} above target"),
                _ if wanted < replicas => "All metrics below target".to_owned(),
                _ => String::new(),
            };
            Some(Resize { to: paced.replicas, reason })
        }
    }
}

/// Returns the highest replica count that a metric proposes, and the metric's name. A failed metric only prevents
/// scaling down; the others may still scale up.
fn choose(
    evaluated: Vec<Result<Offer, Refusal>>,
    replicas: i32,
    statuses: &mut Vec<MetricStatus>,
    report: &mut Report,
) -> Result<(i32, String), String> {
    let (all, mut silent) = (evaluated.len(), 0);
    let (mut best, mut first) = (None::<(i32, String)>, None);
    for one in evaluated {
        match one {
            Ok(offer) => {
                statuses.push(offer.status);
                if best.as_ref().is_none_or(|(most, _)| offer.replicas > *most) {
                    best = Some((offer.replicas, offer.metric));
                }
            }
            Err(refusal) => {
                // Statuses correspond to metrics by index, so keep a placeholder.
                statuses.push(MetricStatus::default());
                report.warn(refusal.reason, refusal.message.clone());
                silent += 1;
                first.get_or_insert(refusal);
            }
        }
    }
    let best = best.filter(|(most, _)| first.is_none() || *most >= replicas);
    match (best, first) {
        (Some((most, metric)), _) => {
            let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
            report.condition(ACTIVE, true, "ValidMetricFound", message);
            Ok((most, metric))
        }
        (None, Some(refusal)) => {
            let message = format!("the HPA was unable to compute the replica count: {}", refusal.message);
            report.condition(ACTIVE, false, refusal.reason, message);
            Err(format!("invalid metrics ({silent} invalid out of {all}), first error is: {}", refusal.summary))
        }
        (None, None) => Err("no metrics".to_owned()),
    }
}

#[cfg(test)]
mod tests;
