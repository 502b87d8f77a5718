//! The scheduler's metrics: upstream's `scheduler_*` series, in the process's Prometheus registry.

use std::sync::LazyLock;
use std::time::Duration;

use jiff::Timestamp;
use pintle_base::clock;
use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, Opts, exponential_buckets,
};

use crate::framework::Profile;
use crate::state::PodInfo;

struct Series {
    attempts: IntCounterVec,
    attempt_durations: HistogramVec,
    algorithm: Histogram,
    /// Like `algorithm`, with finer buckets: nearly all decisions fall into upstream's first bucket.
    decisions: Histogram,
    sli: HistogramVec,
    tries: Histogram,
    pending: IntGaugeVec,
    preemptions: IntCounter,
    victims: Histogram,
}

fn histogram(name: &str, help: &str, (first, factor, count): (f64, f64, usize)) -> HistogramOpts {
    let buckets = exponential_buckets(first, factor, count).expect("growing");
    HistogramOpts::new(format!("scheduler_{name}"), help).buckets(buckets)
}

static SERIES: LazyLock<Series> = LazyLock::new(|| {
    let options = |name: &str, help: &str| Opts::new(format!("scheduler_{name}"), help);
    let one = |options| registered(Histogram::with_opts(options));
    let outcome = &["result", "profile"];
    Series {
        attempts: registered(IntCounterVec::new(
            options("schedule_attempts_total", "Scheduling attempts, by result."),
            outcome,
        )),
        attempt_durations: registered(HistogramVec::new(
            histogram("scheduling_attempt_duration_seconds", "Time of an attempt, with binding.", (0.001, 2.0, 15)),
            outcome,
        )),
        algorithm: one(histogram("scheduling_algorithm_duration_seconds", "Time to choose a node.", (0.001, 2.0, 15))),
        decisions: one(histogram("decision_seconds", "Time to choose a node, with finer buckets.", (1e-5, 1.25, 40))),
        sli: registered(HistogramVec::new(
            histogram(
                "pod_scheduling_sli_duration_seconds",
                "Time from a pod's creation to its binding.",
                (0.01, 2.0, 20),
            ),
            &["attempts"],
        )),
        tries: one(histogram("pod_scheduling_attempts", "Attempts that a bound pod took.", (1.0, 2.0, 5))),
        pending: registered(IntGaugeVec::new(options("pending_pods", "Pods that wait for a node."), &["queue"])),
        preemptions: registered(IntCounter::with_opts(options(
            "preemption_attempts_total",
            "Preemptions that were carried out.",
        ))),
        victims: one(histogram("preemption_victims", "Victims per preemption.", (1.0, 2.0, 7))),
    }
});

/// Registers a collector. Its name and labels are constants in this file, so this cannot fail.
fn registered<T: Collector + Clone + 'static>(made: prometheus::Result<T>) -> T {
    let collector = made.expect("names and labels are valid");
    prometheus::register(Box::new(collector.clone())).expect("every name is there once");
    collector
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Scheduled,
    Unschedulable,
    Error,
}

pub(crate) fn chosen(took: Duration) {
    SERIES.algorithm.observe(took.as_secs_f64());
    SERIES.decisions.observe(took.as_secs_f64());
}

pub(crate) fn attempted(profile: &Profile, outcome: Outcome, took: Duration) {
    let result = match outcome {
        Outcome::Scheduled => "scheduled",
        Outcome::Unschedulable => "unschedulable",
        Outcome::Error => "error",
    };
    SERIES.attempts.with_label_values(&[result, &profile.scheduler_name]).inc();
    SERIES.attempt_durations.with_label_values(&[result, &profile.scheduler_name]).observe(took.as_secs_f64());
}

/// Records that a pod was bound after `attempts` attempts.
pub(crate) fn bound(pod: &PodInfo, attempts: u32) {
    SERIES.tries.observe(attempts.into());
    let now = Timestamp::try_from(clock::wall()).unwrap_or_default();
    let Some(created) = &pod.pod.metadata.creation_timestamp else { return };
    let age = Duration::try_from(now.duration_since(created.0)).unwrap_or_default();
    // As upstream, 15 or more attempts share one label value.
    let attempts = if attempts >= 15 { "15+".to_owned() } else { attempts.to_string() };
    SERIES.sli.with_label_values(&[&attempts]).observe(age.as_secs_f64());
}

pub(crate) fn preempted(victims: usize) {
    SERIES.preemptions.inc();
    SERIES.victims.observe(victims as f64);
}

/// Records the number of pods in each sub-queue, as returned by [`crate::queue::Queue::counts`].
pub(crate) fn pending(counts: [usize; 4]) {
    for (queue, count) in ["active", "backoff", "unschedulable", "gated"].into_iter().zip(counts) {
        SERIES.pending.with_label_values(&[queue]).set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::{Budgets, SpreadDefaults};

    #[test]
    fn dashboards_find_their_series() {
        let profile = Profile::standard("default-scheduler", SpreadDefaults::none(), Budgets::none());
        attempted(&profile, Outcome::Scheduled, Duration::from_millis(3));
        chosen(Duration::from_millis(1));
        pending([2, 0, 0, 0]);
        preempted(3);
        let text = prometheus::TextEncoder::new().encode_to_string(&prometheus::gather()).expect("text");
        for series in [
            r#"scheduler_schedule_attempts_total{profile="default-scheduler",result="scheduled"}"#,
            r#"scheduler_scheduling_attempt_duration_seconds_bucket{profile="default-scheduler",result="scheduled",le="0.004"}"#,
            "scheduler_scheduling_algorithm_duration_seconds_count",
            // Other tests of this process count here too.
            r#"scheduler_pending_pods{queue="active"} "#,
            "scheduler_preemption_victims_sum ",
        ] {
            assert!(text.contains(series), "{series}");
        }
    }
}
