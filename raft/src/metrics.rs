//! Metrics of the log and of the traffic between members, under etcd's names, so that its dashboards and alerts work.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pintle_base::clock::{self, Instant};
use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    exponential_buckets,
};

/// Registers a collector, replacing the one that an earlier member in the same process left behind.
fn replace<T: Collector + Clone + 'static>(registry: &Registry, collector: T) -> prometheus::Result<T> {
    let _ = registry.unregister(Box::new(collector.clone())); // mostly there is none
    registry.register(Box::new(collector.clone()))?;
    Ok(collector)
}

/// Makes and registers collectors of one member.
struct Registrar<'a>(&'a Registry);

impl Registrar<'_> {
    fn counter(&self, name: &str, help: &str) -> prometheus::Result<IntCounter> {
        replace(self.0, IntCounter::new(name, help)?)
    }

    fn counters(&self, name: &str, help: &str, labels: &[&str]) -> prometheus::Result<IntCounterVec> {
        replace(self.0, IntCounterVec::new(Opts::new(name, help), labels)?)
    }

    fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> prometheus::Result<IntGaugeVec> {
        replace(self.0, IntGaugeVec::new(Opts::new(name, help), labels)?)
    }

    /// Its buckets begin with `first` seconds and double `count` times.
    fn histogram(&self, name: &str, help: &str, (first, count): (f64, usize)) -> prometheus::Result<Histogram> {
        let options = HistogramOpts::new(name, help).buckets(exponential_buckets(first, 2.0, count)?);
        replace(self.0, Histogram::with_opts(options)?)
    }

    fn histograms(
        &self,
        name: &str,
        help: &str,
        label: &str,
        (first, count): (f64, usize),
    ) -> prometheus::Result<HistogramVec> {
        let options = HistogramOpts::new(name, help).buckets(exponential_buckets(first, 2.0, count)?);
        replace(self.0, HistogramVec::new(options, &[label])?)
    }
}

/// Buckets for disk latencies: from a millisecond to eight seconds.
const DISK: (f64, usize) = (0.001, 14);

/// Metrics of the log's writes to disk.
#[derive(Clone)]
pub(crate) struct LogMetrics {
    written: Histogram,
    synced: Histogram,
    bytes: IntGauge,
}

impl LogMetrics {
    /// Registers the metrics in `registry`, which belongs to one member.
    pub fn new(registry: &Registry) -> prometheus::Result<Self> {
        let registrar = Registrar(registry);
        // A gauge, because it is one in etcd.
        let bytes = IntGauge::new("etcd_disk_wal_write_bytes_total", "Bytes written to the log.")?;
        let written = "The latency distributions of writes to the log, before they are synced.";
        let synced = "The latency distributions of syncs of the log: what was written is on stable storage then.";
        Ok(Self {
            written: registrar.histogram("etcd_disk_wal_write_duration_seconds", written, DISK)?,
            synced: registrar.histogram("etcd_disk_wal_fsync_duration_seconds", synced, DISK)?,
            bytes: replace(registry, bytes)?,
        })
    }

    /// Records a synced write of `bytes`.
    pub fn wrote(&self, bytes: usize, took: Took) {
        self.bytes.add(i64::try_from(bytes).unwrap_or(i64::MAX));
        self.written.observe(took.writing.as_secs_f64());
        self.synced.observe(took.syncing.as_secs_f64());
    }
}

/// Durations of the parts of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Took {
    pub writing: Duration,
    pub syncing: Duration,
}

/// Metrics of snapshots that are created, sent and received.
#[derive(Clone)]
pub(crate) struct SnapshotMetrics {
    made: Histogram,
    kept: Histogram,
    received: Histogram,
    sending: Transfers,
    receiving: Transfers,
}

/// Snapshots in one direction, by the member at the other end.
#[derive(Clone)]
struct Transfers {
    inflight: IntGaugeVec,
    succeeded: IntCounterVec,
    failed: IntCounterVec,
    took: HistogramVec,
}

impl Transfers {
    fn new(registrar: &Registrar<'_>, direction: &str, label: &str) -> prometheus::Result<Self> {
        let name = |what: &str| format!("etcd_network_snapshot_{direction}_{what}");
        let counters = |what: &str, help: &str| registrar.counters(&name(what), help, &[label]);
        Ok(Self {
            inflight: registrar.gauges(&name("inflights_total"), "Snapshots under way.", &[label])?,
            succeeded: counters("success", "Snapshots that arrived.")?,
            failed: counters("failures", "Snapshots that did not arrive.")?,
            took: registrar.histograms(
                &name("total_duration_seconds"),
                "Time until a snapshot arrived.",
                label,
                (0.1, 10),
            )?,
        })
    }

    fn begin(&self, peer: u64) -> Transfer {
        let peer = format!("{peer:x}");
        self.inflight.with_label_values(&[&peer]).inc();
        Transfer { of: self.clone(), peer, began: clock::now(), arrived: false }
    }
}

/// A snapshot in flight. If it is dropped before it is [`Transfer::done`], it failed.
pub(crate) struct Transfer {
    of: Transfers,
    peer: String,
    began: Instant,
    arrived: bool,
}

impl Transfer {
    pub fn done(mut self) {
        self.arrived = true;
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        let peer = [self.peer.as_str()];
        self.of.inflight.with_label_values(&peer).dec();
        if self.arrived {
            self.of.succeeded.with_label_values(&peer).inc();
            self.of.took.with_label_values(&peer).observe(self.began.elapsed().as_secs_f64());
        } else {
            self.of.failed.with_label_values(&peer).inc();
        }
    }
}

impl SnapshotMetrics {
    fn new(registrar: &Registrar<'_>) -> prometheus::Result<Self> {
        let made = "Time until a snapshot that this member made was on stable storage.";
        let flushed_help = "Time until the last of a snapshot that was received was on stable storage.";
        Ok(Self {
            made: registrar.histogram("etcd_snap_fsync_duration_seconds", made, DISK)?,
            kept: registrar.histogram("etcd_snap_db_fsync_duration_seconds", flushed_help, DISK)?,
            received: registrar.histogram(
                "etcd_snap_db_save_total_duration_seconds",
                "Time it took to receive a snapshot and to have it on stable storage.",
                (0.1, 10),
            )?,
            sending: Transfers::new(registrar, "send", "To")?,
            receiving: Transfers::new(registrar, "receive", "From")?,
        })
    }

    /// Records how long a snapshot of this member took to reach stable storage.
    pub fn made(&self, took: Duration) {
        self.made.observe(took.as_secs_f64());
    }

    /// Records how long a received snapshot took to reach stable storage: from its last byte, and from its first.
    pub fn received(&self, flushed: Duration, took: Duration) {
        self.kept.observe(flushed.as_secs_f64());
        self.received.observe(took.as_secs_f64());
    }

    pub fn sending(&self, to: u64) -> Transfer {
        self.sending.begin(to)
    }

    pub fn receiving(&self, from: u64) -> Transfer {
        self.receiving.begin(from)
    }
}

/// Traffic between this member and each other. Labels are ids in hexadecimal digits, as etcd's.
#[derive(Clone)]
pub(crate) struct PeerMetrics {
    pub snapshots: SnapshotMetrics,
    me: String,
    round_trips: HistogramVec,
    failures: IntCounterVec,
    heartbeat_failures: IntCounter,
    sent: IntCounterVec,
    received: IntCounterVec,
    /// Labelled by this member and the other.
    active: IntGaugeVec,
    lost: IntCounterVec,
}

impl PeerMetrics {
    /// Registers the metrics of member `me` in `registry`.
    pub fn new(registry: &Registry, me: u64) -> prometheus::Result<Self> {
        let registrar = Registrar(registry);
        let pair = ["Local", "Remote"];
        Ok(Self {
            snapshots: SnapshotMetrics::new(&registrar)?,
            me: format!("{me:x}"),
            round_trips: registrar.histograms(
                "etcd_network_peer_round_trip_time_seconds",
                "Round-trip time to a peer, measured every few seconds.",
                "To",
                (0.0001, 16),
            )?,
            failures: registrar.counters(
                "etcd_network_peer_sent_failures_total",
                "Round-trip probes to peers that got no response.",
                &["To"],
            )?,
            heartbeat_failures: registrar
                .counter("etcd_server_heartbeat_send_failures_total", "Heartbeats of this leader that timed out.")?,
            sent: registrar.counters("etcd_network_peer_sent_bytes_total", "Bytes sent to peers.", &["To"])?,
            received: registrar.counters(
                "etcd_network_peer_received_bytes_total",
                "Bytes received from peers.",
                &["From"],
            )?,
            active: registrar.gauges("etcd_network_active_peers", "Whether a peer responds.", &pair)?,
            lost: registrar.counters(
                "etcd_network_disconnected_peers_total",
                "Peers that stopped responding.",
                &pair,
            )?,
        })
    }

    /// Counts the bytes of a connection for `peer` from now on.
    pub fn claim(&self, traffic: &Traffic, peer: u64) {
        traffic.0.get_or_init(|| {
            let label = format!("{peer:x}");
            let [sent, received] = [&self.sent, &self.received].map(|vector| vector.with_label_values(&[&label]));
            Bytes { sent, received }
        });
    }

    pub fn of(&self, peer: u64) -> LinkMetrics {
        let label = format!("{peer:x}");
        LinkMetrics {
            round_trips: self.round_trips.with_label_values(&[&label]),
            failures: self.failures.with_label_values(&[&label]),
            heartbeat_failures: self.heartbeat_failures.clone(),
            active: self.active.with_label_values(&[&self.me, &label]),
            lost: self.lost.with_label_values(&[&self.me, &label]),
        }
    }

    /// Removes the series of a peer that is no longer a member.
    pub fn forget(&self, peer: u64) {
        let _ = self.active.remove_label_values(&[&self.me, &format!("{peer:x}")]); // it may never have been measured
    }
}

/// Metrics of the messages to one peer.
pub(crate) struct LinkMetrics {
    round_trips: Histogram,
    failures: IntCounter,
    heartbeat_failures: IntCounter,
    active: IntGauge,
    lost: IntCounter,
}

impl LinkMetrics {
    /// Records the response to a round-trip probe.
    pub fn record_round_trip(&self, elapsed: Duration) {
        self.round_trips.observe(elapsed.as_secs_f64());
        self.active.set(1);
    }

    /// Records a failed round-trip probe. etcd's alert considers a member down at one failure in 100 seconds, so late
    /// heartbeats must not count here.
    pub fn failed(&self) {
        self.failures.inc();
        if self.active.get() == 1 {
            self.lost.inc();
        }
        self.active.set(0);
    }

    pub fn heartbeat_failed(&self) {
        self.heartbeat_failures.inc();
    }
}

/// Counts the bytes of one connection, once [`PeerMetrics::claim`] has identified its peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traffic(Arc<OnceLock<Bytes>>);

#[derive(Debug)]
struct Bytes {
    sent: IntCounter,
    received: IntCounter,
}

impl Traffic {
    pub fn is_claimed(&self) -> bool {
        self.0.get().is_some()
    }

    pub fn sent(&self, bytes: usize) {
        if let Some(counters) = self.0.get() {
            counters.sent.inc_by(bytes as u64);
        }
    }

    pub fn received(&self, bytes: usize) {
        if let Some(counters) = self.0.get() {
            counters.received.inc_by(bytes as u64);
        }
    }
}
