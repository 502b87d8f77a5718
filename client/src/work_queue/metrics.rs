//! client-go's `workqueue_*` metrics for named queues, in the process's Prometheus registry.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::LazyLock;

use pintle_base::clock::{self, Instant};
use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, exponential_buckets,
};

/// The metrics of all queues, labelled by queue name.
struct Series {
    adds: IntCounterVec,
    retries: IntCounterVec,
    depth: IntGaugeVec,
    waited: HistogramVec,
    worked: HistogramVec,
}

static SERIES: LazyLock<Series> = LazyLock::new(|| {
    let options = |name: &str, help: &str| Opts::new(format!("workqueue_{name}"), help);
    let counter = |name: &str, help: &str| registered(IntCounterVec::new(options(name, help), &["name"]));
    let seconds = |name: &str, help: &str| {
        let buckets = exponential_buckets(1e-8, 10.0, 12).expect("growing");
        registered(HistogramVec::new(HistogramOpts::from(options(name, help)).buckets(buckets), &["name"]))
    };
    Series {
        adds: counter("adds_total", "Keys added."),
        retries: counter("retries_total", "Keys requeued with a delay."),
        depth: registered(IntGaugeVec::new(options("depth", "Keys that wait."), &["name"])),
        waited: seconds("queue_duration_seconds", "How long keys wait."),
        worked: seconds("work_duration_seconds", "How long the work on a key takes."),
    }
});

/// Registers a collector. Its name and labels are constants of this file, so this cannot fail.
fn registered<T: Collector + Clone + 'static>(made: prometheus::Result<T>) -> T {
    let collector = made.expect("names and labels are valid");
    prometheus::register(Box::new(collector.clone())).expect("every name is there once");
    collector
}

pub(super) struct Metrics<K> {
    adds: IntCounter,
    retries: IntCounter,
    depth: IntGauge,
    waited: Histogram,
    worked: Histogram,
    /// The time at which each key was queued, and at which its processing began.
    waiting: HashMap<K, Instant>,
    working: HashMap<K, Instant>,
}

impl<K: Clone + Eq + Hash> Metrics<K> {
    pub fn new(name: &str) -> Self {
        let of = &[name];
        Self {
            adds: SERIES.adds.with_label_values(of),
            retries: SERIES.retries.with_label_values(of),
            depth: SERIES.depth.with_label_values(of),
            waited: SERIES.waited.with_label_values(of),
            worked: SERIES.worked.with_label_values(of),
            waiting: HashMap::new(),
            working: HashMap::new(),
        }
    }

    pub fn added(&mut self, key: &K) {
        self.adds.inc();
        if self.waiting.insert(key.clone(), clock::now()).is_none() {
            self.depth.inc();
        }
    }

    pub fn delayed(&self) {
        self.retries.inc();
    }

    pub fn taken(&mut self, key: &K) {
        let now = clock::now();
        if let Some(since) = self.waiting.remove(key) {
            self.depth.dec();
            self.waited.observe(now.saturating_duration_since(since).as_secs_f64());
        }
        self.working.insert(key.clone(), now);
    }

    pub fn done(&mut self, key: &K) {
        if let Some(since) = self.working.remove(key) {
            self.worked.observe(clock::now().saturating_duration_since(since).as_secs_f64());
        }
    }
}

impl<K> Drop for Metrics<K> {
    fn drop(&mut self) {
        // A queue is dropped when its term ends. Its remaining keys no longer count.
        self.depth.sub(i64::try_from(self.waiting.len()).unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use crate::WorkQueue;

    #[tokio::test]
    async fn a_named_queue_tells_what_waits_and_what_was_done() {
        let exposition = || {
            let text = prometheus::TextEncoder::new().encode_to_string(&prometheus::gather()).expect("text");
            let value = |series: &str| {
                let start = format!("workqueue_{series}{{name=\"measured\"}} ");
                text.lines().find_map(|line| line.strip_prefix(&start)).unwrap_or("-").to_owned()
            };
            ["adds_total", "depth", "queue_duration_seconds_count", "work_duration_seconds_count"].map(value)
        };
        let queue = WorkQueue::named("measured");
        ["a", "b", "a"].into_iter().for_each(|key| queue.add(key));
        assert_eq!(exposition(), ["2", "2", "0", "0"]);
        let key = queue.next().await.expect("open");
        queue.done(&key);
        assert_eq!(exposition(), ["2", "1", "1", "1"]);
        drop(queue);
        assert_eq!(exposition(), ["2", "0", "1", "1"]);
    }
}
