//! The metrics of a member, under the names that etcd's dashboards and alerts use. Served as `/metrics`.
//!
//! Counters and histograms are updated where something happens ([`tables`], [`calls`], [`applying`]). [`readings`] are
//! taken when the metrics are requested.

mod applying;
mod calls;
mod readings;
mod slow;
mod tables;

use std::error::Error as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use prometheus::core::Collector;
use prometheus::{
    Encoder, GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry, TextEncoder,
    exponential_buckets, process_collector::ProcessCollector,
};
use tonic::{Code, Status};

pub(crate) use self::applying::Applying;
pub(crate) use self::calls::{Call, Calls, code_name};
use self::readings::{Collectors, number};
pub(crate) use self::readings::{Readings, WriteStalls};
use self::slow::Slow;
pub(crate) use self::tables::Counters;
use crate::error::StoreError;

/// Settings that stay the same while the member runs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Settings {
    pub version: &'static str,
    pub cluster_version: &'static str,
    pub member_id: u64,
    /// Applied entries and requests that take longer are logged.
    pub slow_apply: Duration,
    pub slow_request: Duration,
}

pub(crate) struct Metrics {
    registry: Registry,
    pub counters: Counters,
    pub calls: Calls,
    pub slow_requests: Slow,
    slow_applies: Slow,
    applied: HistogramVec,
    /// Times of failed and of successful range reads.
    ranges: [Histogram; 2],
    alarms: GaugeVec,
    peers: GaugeVec,
    checks: GaugeVec,
    checked: IntCounterVec,
    not_promoted: IntCounterVec,
    broken_streams: IntCounterVec,
    collectors: Collectors,
    /// Locked while rendering: two concurrent scrapes must not clear each other's alarms.
    rendering: Mutex<()>,
    /// The newest reading that [`Counters::write_stalls`] includes.
    counted_stalls: Mutex<WriteStalls>,
    pub pending: AtomicU64,
    pub watch_streams: AtomicU64,
}

impl Metrics {
    pub fn new(settings: &Settings) -> prometheus::Result<Self> {
        let Settings { version, cluster_version, member_id, slow_apply, slow_request } = *settings;
        let registry = Registry::new();
        let counters = |name: &str, help: &str, labels: &[&str]| {
            registered(&registry, IntCounterVec::new(Opts::new(name, help), labels)?)
        };
        let gauges = |name: &str, help: &str, labels: &[&str]| {
            registered(&registry, GaugeVec::new(Opts::new(name, help), labels)?)
        };
        let histograms = |name: &str, help: &str, labels: &[&str]| {
            let options = HistogramOpts::new(name, help).buckets(exponential_buckets(0.0001, 2.0, 20)?);
            registered(&registry, HistogramVec::new(options, labels)?)
        };
        gauges("etcd_server_version", "The version that is served.", &["server_version"])?
            .with_label_values(&[version])
            .set(1.0);
        gauges("etcd_cluster_version", "The cluster version.", &["cluster_version"])?
            .with_label_values(&[cluster_version.rsplit_once('.').map_or(cluster_version, |(minor, _)| minor)])
            .set(1.0);
        gauges("etcd_server_id", "This member's id.", &["server_id"])?
            .with_label_values(&[&format!("{:x}", member_id)])
            .set(1.0);
        registry.register(Box::new(ProcessCollector::for_self()))?;
        let check = ["type", "name"];
        let ranges = histograms("etcd_server_range_duration_seconds", "Time that reading a range took.", &["success"])?;
        Ok(Self {
            counters: Counters::new(&registry)?,
            calls: Calls::new(&registry)?,
            slow_requests: Slow::new(slow_request),
            slow_applies: Slow::new(slow_apply),
            applied: histograms(
                "etcd_server_apply_duration_seconds",
                "Time that planning a command of the log took, before it is written.",
                &["version", "op", "success"],
            )?,
            ranges: ["false", "true"].map(|success| ranges.with_label_values(&[success])),
            peers: gauges("etcd_network_known_peers", "The members that this one knows.", &["Local", "Remote"])?,
            alarms: gauges("etcd_debugging_server_alarms", "Alarms.", &["server_id", "alarm_type"])?,
            checks: gauges("etcd_server_healthcheck", "Whether a check succeeded last.", &check)?,
            checked: counters(
                "etcd_server_healthchecks_total",
                "Health checks by result.",
                &["type", "name", "status"],
            )?,
            not_promoted: counters("etcd_server_learner_promote_failures", "Failed learner promotions.", &["Reason"])?,
            broken_streams: counters(
                "etcd_network_server_stream_failures_total",
                "Streams of clients that broke.",
                &["Type", "API"],
            )?,
            collectors: Collectors::new(&registry)?,
            rendering: Mutex::new(()),
            counted_stalls: Mutex::default(),
            pending: AtomicU64::new(0),
            watch_streams: AtomicU64::new(0),
            registry,
        })
    }

    /// The registry, to which other parts of the process add their metrics.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// The metrics of the apply thread.
    pub fn applying(&self) -> Applying {
        Applying::new(self.applied.clone())
    }

    /// Records that a lease was granted.
    pub fn granted(&self, ttl_seconds: i64) {
        self.counters.leases_granted.inc();
        self.counters.lease_ttls.observe(number(ttl_seconds.unsigned_abs()));
    }

    /// Records that an applied entry was written.
    pub fn wrote(&self, began: Instant) {
        let took = began.elapsed();
        self.counters.committed.observe(took.as_secs_f64());
        let log = |limit, untold| tracing::warn!(?took, ?limit, untold, "apply request took too long");
        if self.slow_applies.observe(took, log) {
            self.counters.slow_applies.inc();
        }
    }

    /// Records the end of a range read.
    pub fn read(&self, began: Instant, succeeded: bool) {
        self.ranges[usize::from(succeeded)].observe(began.elapsed().as_secs_f64());
    }

    /// Records a check of `/livez` or `/readyz`.
    pub fn checked(&self, of: &str, name: &str, succeeded: bool) {
        self.checks.with_label_values(&[of, name]).set(f64::from(u8::from(succeeded)));
        self.checked.with_label_values(&[of, name, if succeeded { "success" } else { "error" }]).inc();
    }

    /// Records a failed promotion of a learner.
    pub fn not_promoted(&self, reason: &StoreError) {
        // Other reasons may hold any text, which must not become a label.
        let reason = match reason {
            StoreError::LearnerNotReady | StoreError::NotLearner | StoreError::MemberNotFound => reason.to_string(),
            _ => "others".to_owned(),
        };
        self.not_promoted.with_label_values(&[&reason]).inc();
    }

    /// Records a stream of requests that failed. A client that went away is no failure.
    pub fn stream_broke(&self, api: &str, status: &Status) {
        if !is_client_gone(status) {
            self.broken_streams.with_label_values(&["receive", api]).inc();
        }
    }

    /// The metrics in Prometheus' text format.
    pub fn render(&self, now: &Readings) -> String {
        let _alone = self.rendering.lock();
        self.collectors.set(now);
        if let Some(stalls) = now.write_stalls {
            self.count_stalls(stalls);
        }
        self.alarms.reset();
        for alarm in &now.alarms {
            let kind = pintle_proto::etcdserverpb::AlarmType::try_from(alarm.kind).unwrap_or_default();
            self.alarms.with_label_values(&[&format!("{:x}", alarm.member), kind.as_str_name()]).set(1.0);
        }
        self.peers.reset();
        for peer in &now.members {
            self.peers.with_label_values(&[&format!("{:x}", now.member_id), &format!("{peer:x}")]).set(1.0);
        }
        let mut text = Vec::new();
        if let Err(error) = TextEncoder::new().encode(&self.registry.gather(), &mut text) {
            tracing::warn!(%error, "failed to encode metrics");
        }
        String::from_utf8(text).unwrap_or_default()
    }

    /// Adds the stalls since the last reading. The readings of concurrent scrapes may arrive out of order.
    fn count_stalls(&self, now: WriteStalls) {
        let mut counted = self.counted_stalls.lock();
        if (now.generation, now.count) > (counted.generation, counted.count) {
            let before = if now.generation == counted.generation { counted.count } else { 0 };
            self.counters.write_stalls.inc_by(now.count - before);
            *counted = now;
        }
    }
}

fn is_client_gone(status: &Status) -> bool {
    if matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable | Code::Unknown) {
        return true;
    }

    // Some clients and proxies close a stream by resetting it with NO_ERROR, whose code is `Internal`.
    let causes = std::iter::successors(status.source(), |&error| error.source());
    let mut resets = causes.filter_map(|error| error.downcast_ref::<h2::Error>());
    resets.any(|reset| reset.reason() == Some(h2::Reason::NO_ERROR))
}

fn registered<T: Collector + Clone + 'static>(registry: &Registry, collector: T) -> prometheus::Result<T> {
    registry.register(Box::new(collector.clone()))?;
    Ok(collector)
}

/// Counts one proposal or stream for as long as it lives.
pub(crate) struct InFlight<'a>(&'a AtomicU64);

impl<'a> InFlight<'a> {
    pub fn new(counter: &'a AtomicU64) -> Self {
        counter.fetch_add(1, Ordering::Relaxed);
        Self(counter)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The start of a measured write.
pub(crate) fn begin() -> Instant {
    clock::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_reset_is_a_failure_only_if_it_names_an_error() {
        let reset = |reason| Status::from_error(Box::new(h2::Error::from(reason)));
        assert!(is_client_gone(&reset(h2::Reason::NO_ERROR)));
        assert!(is_client_gone(&reset(h2::Reason::CANCEL)));
        assert!(!is_client_gone(&reset(h2::Reason::PROTOCOL_ERROR)));
    }
}
