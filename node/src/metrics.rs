//! The agent's own metrics, under the names of the kubelet's, in the process's Prometheus registry.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use pintle_base::clock;
use pintle_base::task::Outage;
use prometheus::{
    Gauge, Histogram, HistogramTimer, HistogramVec, IntCounter, IntCounterVec, TextEncoder, register_gauge,
    register_histogram, register_histogram_vec, register_int_counter, register_int_counter_vec,
};

/// Few, because each is a series per operation and node.
const BUCKETS: [f64; 7] = [0.005, 0.025, 0.1, 0.5, 2.5, 15.0, 120.0];
const OPERATION: &[&str] = &["operation_type"];

struct Series {
    runtime_calls: IntCounterVec,
    runtime_errors: IntCounterVec,
    runtime_durations: HistogramVec,
    pod_starts: Histogram,
    pod_syncs: HistogramVec,
    relists: Histogram,
    relist_intervals: Histogram,
    cgroups: HistogramVec,
    storage: HistogramVec,
    evictions: IntCounter,
    failing_tasks: Gauge,
    certificate_ttl: Gauge,
    renewal_errors: IntCounter,
}

static SERIES: LazyLock<Series> = LazyLock::new(|| register().expect("the names are valid and unique"));
/// The expiry of the node's client certificate, in Unix seconds.
static CERTIFICATE_END: AtomicU64 = AtomicU64::new(0);

fn register() -> prometheus::Result<Series> {
    let histogram = |name, help| register_histogram!(name, help, BUCKETS.into());
    let histograms = |name, help, labels| register_histogram_vec!(name, help, labels, BUCKETS.into());
    let counters = |name, help| register_int_counter_vec!(name, help, OPERATION);
    Ok(Series {
        runtime_calls: counters("kubelet_runtime_operations_total", "Calls to the container runtime.")?,
        runtime_errors: counters("kubelet_runtime_operations_errors_total", "Failed calls to the container runtime.")?,
        runtime_durations: histograms("kubelet_runtime_operations_duration_seconds", "Time of a call.", OPERATION)?,
        pod_starts: histogram("kubelet_pod_start_duration_seconds", "Time from a pod's arrival until it runs.")?,
        pod_syncs: histograms("kubelet_pod_worker_duration_seconds", "Time to sync a pod.", OPERATION)?,
        relists: histogram("kubelet_pleg_relist_duration_seconds", "Time to list the runtime's containers.")?,
        relist_intervals: histogram("kubelet_pleg_relist_interval_seconds", "Time between two such lists.")?,
        cgroups: histograms("kubelet_cgroup_manager_duration_seconds", "Time to change a pod's cgroup.", OPERATION)?,
        storage: histograms(
            "storage_operation_duration_seconds",
            "Time to mount a pod's volumes.",
            &["operation_name"],
        )?,
        evictions: register_int_counter!("kubelet_evictions", "Pods evicted for lack of resources.")?,
        failing_tasks: register_gauge!("pintle_agent_failing_tasks", "Tasks that have not recovered from a panic.")?,
        certificate_ttl: register_gauge!(
            "kubelet_certificate_manager_client_ttl_seconds",
            "Time until the node's client certificate expires."
        )?,
        renewal_errors: register_int_counter!(
            "kubelet_certificate_manager_client_expiration_renew_errors",
            "Failed renewals of that certificate."
        )?,
    })
}

/// Returns all metrics of this process in the Prometheus text format.
pub(crate) fn text() -> String {
    SERIES.certificate_ttl.set(match CERTIFICATE_END.load(Relaxed) {
        0 => f64::INFINITY,
        end => end as f64 - clock::unix_seconds() as f64,
    });
    SERIES.failing_tasks.set(Outage::all().len() as f64);
    TextEncoder::new().encode_to_string(&prometheus::gather()).unwrap_or_default()
}

pub(crate) fn runtime_called(call: &str, took: Duration, has_failed: bool) {
    SERIES.runtime_calls.with_label_values(&[call]).inc();
    SERIES.runtime_errors.with_label_values(&[call]).inc_by(has_failed.into());
    SERIES.runtime_durations.with_label_values(&[call]).observe(took.as_secs_f64());
}

pub(crate) fn pod_started(took: Duration) {
    SERIES.pod_starts.observe(took.as_secs_f64());
}

/// Like the other timers, this one records its time when it is dropped.
pub(crate) fn time_pod_sync() -> HistogramTimer {
    SERIES.pod_syncs.with_label_values(&["sync"]).start_timer()
}

pub(crate) fn time_relist(since_last: Duration) -> HistogramTimer {
    SERIES.relist_intervals.observe(since_last.as_secs_f64());
    SERIES.relists.start_timer()
}

pub(crate) fn time_cgroup(operation: &str) -> HistogramTimer {
    SERIES.cgroups.with_label_values(&[operation]).start_timer()
}

pub(crate) fn time_mount() -> HistogramTimer {
    SERIES.storage.with_label_values(&["volume_mount"]).start_timer()
}

pub(crate) fn pod_evicted() {
    SERIES.evictions.inc();
}

pub(crate) fn certificate_ends(end: SystemTime) {
    CERTIFICATE_END.store(end.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs(), Relaxed);
}

pub(crate) fn renewal_failed() {
    SERIES.renewal_errors.inc();
}
