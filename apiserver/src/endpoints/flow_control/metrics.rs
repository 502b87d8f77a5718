//! APF metrics, under the names that upstream's dashboards read.

use std::sync::Arc;

use prometheus::core::Collector;
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, IntGauge, IntGaugeVec, Opts};

use super::levels::Limits;

const FLOW: [&str; 2] = ["priority_level", "flow_schema"];

/// Counts a request as running until dropped.
pub struct Running(IntGauge);

impl Running {
    pub fn of(gauge: IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Cheap to clone; clones share the metrics.
#[derive(Clone)]
pub struct Flows {
    seats: IntGaugeVec,
    dispatched: IntCounterVec,
    rejected: IntCounterVec,
    executing: IntGaugeVec,
    waiting: IntGaugeVec,
    waited: HistogramVec,
}

impl Default for Flows {
    fn default() -> Self {
        let options = |name: &str, help: &str| Opts::new(format!("apiserver_flowcontrol_{name}"), help);
        let gauges = |name, help, labels: &[&str]| IntGaugeVec::new(options(name, help), labels);
        let counters = |name, help, labels: &[&str]| IntCounterVec::new(options(name, help), labels);
        let valid = "names and labels are valid";
        let waited = HistogramOpts::new(
            "apiserver_flowcontrol_request_wait_duration_seconds",
            "Time that requests waited for a seat.",
        );
        let buckets = vec![0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0];
        Self {
            seats: gauges("nominal_limit_seats", "Seats of each priority level.", &FLOW[..1]).expect(valid),
            dispatched: counters("dispatched_requests_total", "Requests that got a seat.", &FLOW).expect(valid),
            rejected: counters(
                "rejected_requests_total",
                "Requests rejected with 429, by reason.",
                &["priority_level", "flow_schema", "reason"],
            )
            .expect(valid),
            executing: gauges("current_executing_requests", "Requests that have a seat.", &FLOW).expect(valid),
            waiting: gauges("current_inqueue_requests", "Requests that wait for a seat.", &FLOW).expect(valid),
            waited: HistogramVec::new(waited.buckets(buckets), &["priority_level", "flow_schema", "execute"])
                .expect(valid),
        }
    }
}

impl Flows {
    pub fn collectors(&self) -> [Box<dyn Collector>; 6] {
        [
            Box::new(self.seats.clone()),
            Box::new(self.dispatched.clone()),
            Box::new(self.rejected.clone()),
            Box::new(self.executing.clone()),
            Box::new(self.waiting.clone()),
            Box::new(self.waited.clone()),
        ]
    }

    pub(super) fn configured(&self, levels: &[(Arc<str>, Limits)]) {
        self.seats.reset();
        for (name, limits) in levels {
            let seats = i64::try_from(limits.nominal).unwrap_or(i64::MAX);
            self.seats.with_label_values(&[&**name]).set(seats);
        }
    }

    /// Counts a request as waiting until dropped.
    pub(super) fn waiting(&self, level: &str, schema: &str) -> Running {
        Running::of(self.waiting.with_label_values(&[level, schema]))
    }

    pub(super) fn waited(&self, level: &str, schema: &str, seconds: f64, seated: bool) {
        let seated = if seated { "true" } else { "false" };
        self.waited.with_label_values(&[level, schema, seated]).observe(seconds);
    }

    pub(super) fn seated(&self, level: &str, schema: &str) -> Running {
        self.dispatched.with_label_values(&[level, schema]).inc();
        Running::of(self.executing.with_label_values(&[level, schema]))
    }

    pub(super) fn refused(&self, level: &str, schema: &str, reason: &str) {
        self.rejected.with_label_values(&[level, schema, reason]).inc();
    }
}
