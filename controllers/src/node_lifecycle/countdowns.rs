//! Timers of a node that survive a change of leader, such as the toleration periods of its pods.
//!
//! The leader writes the time that it has counted to an annotation of the Node, and its successor continues from that
//! checkpoint. A start time would be simpler, but would count an outage of the control plane, and depend on the
//! servers' wall clocks.
//!
//! Invariant: only time on a leader's [`LivenessClock`] counts. A lost checkpoint makes a timer late, not early.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use pintle_base::clock::Instant;
use pintle_base::liveness::LivenessClock;
use pintle_client::json::Lenient;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::limits;
use crate::runtime::{Lead, ReconcileError, api, is_not_found};

/// One controller's timers, for all nodes.
pub(crate) struct Countdowns {
    annotation: &'static str,
    clock: LivenessClock,
    nodes: Mutex<HashMap<String, NodeTimers>>,
}

/// The state of a node's timers after an update.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub expired: BTreeSet<String>,
    pub cancelled: BTreeSet<String>,
    /// The time until the next update is due.
    pub next: Option<Duration>,
    /// The annotation's new value, if a write is due. Null removes it.
    pub checkpoint: Option<Value>,
}

impl Countdowns {
    pub fn new(annotation: &'static str, clock: LivenessClock) -> Self {
        Self { annotation, clock, nodes: Mutex::default() }
    }

    /// Forgets an earlier term.
    pub fn clear(&self) {
        self.nodes.lock().clear();
    }

    pub fn forget(&self, node: &str) {
        self.nodes.lock().remove(node);
    }

    /// Runs a timer for each id in `wanted`, and cancels the node's other timers. A checkpoint is resumed only if it was
    /// written with the same `cause`.
    pub fn update(&self, node: &Node, cause: &str, wanted: BTreeMap<String, Duration>) -> Progress {
        let now = self.clock.now();
        let name = node.name_any();
        let stored = node.annotations().get(self.annotation);

        let known = self.nodes.lock().remove(&name);
        let mut timers = known.unwrap_or_else(|| NodeTimers::new(resume(&name, stored, cause), now));
        let mut progress = timers.update(cause, wanted, now);
        progress.next = progress.next.map(|next| self.clock.delay(next));

        if timers.running.is_empty() {
            progress.checkpoint = stored.map(|_| Value::Null);
        }
        // An empty entry prevents that an outdated checkpoint is resumed before its removal succeeds.
        if stored.is_some() || !timers.running.is_empty() {
            self.nodes.lock().insert(name, timers);
        }
        progress
    }

    /// Writes the checkpoint, if one is due.
    pub async fn save(&self, node: &Node, progress: &Progress, lead: &Lead) -> Result<(), ReconcileError> {
        let Some(checkpoint) = &progress.checkpoint else { return Ok(()) };
        let annotations = BTreeMap::from([(self.annotation, checkpoint)]);
        let patch = json!({"metadata": {"uid": node.metadata.uid, "annotations": annotations}});

        let nodes: Api<Lenient<Node>> = Api::all(lead.client.clone());
        match nodes.patch(&node.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(error) if !is_not_found(&error) => Err(api(format!("write the annotation {}", self.annotation))(error)),
            _ => Ok(()),
        }
    }
}

#[derive(Deserialize, Serialize)]
struct Checkpoint {
    cause: String,
    /// The fields of each [`Countdown`], in their order.
    seconds: BTreeMap<String, [u64; 4]>,
}

fn resume(node: &str, stored: Option<&String>, cause: &str) -> BTreeMap<String, Countdown> {
    match stored.map(|text| serde_json::from_str::<Checkpoint>(text)) {
        Some(Ok(checkpoint)) if checkpoint.cause == cause => {
            checkpoint.seconds.into_iter().map(|(id, seconds)| (id, Countdown::resume(seconds))).collect()
        }
        Some(Err(error)) => {
            tracing::warn!(node, %error, "checkpoint is not valid, timers start again");
            BTreeMap::new()
        }
        Some(Ok(_)) | None => BTreeMap::new(),
    }
}

struct NodeTimers {
    running: BTreeMap<String, Countdown>,
    /// When this leader began to count.
    started: Instant,
    updated: Instant,
    saved: Instant,
    /// The checkpoint may contain a timer that was cancelled.
    is_outdated: bool,
}

impl NodeTimers {
    fn new(running: BTreeMap<String, Countdown>, now: Instant) -> Self {
        Self { running, started: now, updated: now, saved: now, is_outdated: false }
    }

    fn update(&mut self, cause: &str, wanted: BTreeMap<String, Duration>, now: Instant) -> Progress {
        let passed = now.saturating_duration_since(self.updated);
        self.updated = now;

        let mut progress = Progress::default();
        let mut before = std::mem::take(&mut self.running);
        for (id, limit) in wanted {
            let countdown = before.remove(&id).map(|running| running.advance(passed)).unwrap_or_default();
            let countdown = countdown.with_limit(limit);
            if countdown.remaining().is_zero() {
                progress.expired.insert(id.clone());
            }
            if !limit.is_zero() {
                self.running.insert(id, countdown);
            }
        }
        progress.cancelled = before.into_keys().collect();
        self.is_outdated |= !progress.cancelled.is_empty();

        if self.until_checkpoint(now) == Some(Duration::ZERO) {
            let seconds = self.running.iter().map(|(id, countdown)| (id.clone(), countdown.seconds())).collect();
            let checkpoint = Checkpoint { cause: cause.to_owned(), seconds };
            progress.checkpoint = Some(Value::String(json!(checkpoint).to_string()));
            self.saved = now;
            self.is_outdated = false;
        }
        progress.next = self.unexpired().map(Countdown::remaining).chain(self.until_checkpoint(now)).min();
        progress
    }

    fn unexpired(&self) -> impl Iterator<Item = Countdown> {
        self.running.values().copied().filter(|countdown| !countdown.remaining().is_zero())
    }

    /// The interval starts short and doubles, so that short terms make progress and long timers cause few writes.
    fn until_checkpoint(&self, now: Instant) -> Option<Duration> {
        let mut interval = limits::COUNTDOWN_CHECKPOINT;
        if !self.is_outdated {
            let longest = self.unexpired().map(|countdown| countdown.limit).min()? / limits::COUNTDOWN_CHECKPOINTS;
            interval = interval.max(self.saved.saturating_duration_since(self.started).min(longest));
        }
        Some(interval.saturating_sub(now.saturating_duration_since(self.saved)))
    }
}

/// When the limit changes, the new one counts from that moment, so a new taint is never charged with the time of an
/// earlier one. The longest limit bounds the total, so changes cannot extend it forever.
#[derive(Clone, Copy, Debug, Default)]
struct Countdown {
    elapsed: Duration,
    limit: Duration,
    total_elapsed: Duration,
    longest_limit: Duration,
}

impl Countdown {
    fn resume(seconds: [u64; 4]) -> Self {
        let [elapsed, limit, total_elapsed, longest_limit] = seconds.map(Duration::from_secs);
        Self {
            elapsed: elapsed.min(limit.saturating_sub(limits::COUNTDOWN_RESUMED)),
            limit,
            total_elapsed: total_elapsed.min(longest_limit.saturating_sub(limits::COUNTDOWN_RESUMED)),
            longest_limit,
        }
    }

    fn seconds(self) -> [u64; 4] {
        [self.elapsed, self.limit, self.total_elapsed, self.longest_limit].map(|duration| duration.as_secs())
    }

    fn advance(self, passed: Duration) -> Self {
        let elapsed = self.elapsed.saturating_add(passed);
        Self { elapsed, total_elapsed: self.total_elapsed.saturating_add(passed), ..self }
    }

    fn with_limit(self, limit: Duration) -> Self {
        let elapsed = if limit == self.limit { self.elapsed } else { Duration::ZERO };
        Self { elapsed, limit, longest_limit: self.longest_limit.max(limit), ..self }
    }

    fn remaining(self) -> Duration {
        self.limit.saturating_sub(self.elapsed).min(self.longest_limit.saturating_sub(self.total_elapsed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_limit_counts_from_the_change_within_the_longest_limit() {
        // Each step is a time and the limit from then on. Returns the seconds that remain after the last.
        let remaining = |steps: &[(u64, u64)]| {
            let start = pintle_base::clock::now();
            let mut timers = NodeTimers::new(BTreeMap::new(), start);
            for &(second, limit) in steps {
                let wanted = BTreeMap::from([("p".to_owned(), Duration::from_secs(limit))]);
                timers.update("", wanted, start + Duration::from_secs(second));
            }
            timers.running["p"].remaining().as_secs()
        };

        assert_eq!(remaining(&[(0, 300), (100, 300)]), 200);
        assert_eq!(remaining(&[(0, 3600), (1000, 300)]), 300);
        assert_eq!(remaining(&[(0, 3600), (3500, 300)]), 100);
        assert_eq!(remaining(&[(0, 3600), (1000, 300), (1100, 3600)]), 2500);
        assert_eq!(remaining(&[(0, 30), (20, 300)]), 280);
        assert_eq!(remaining(&[(0, 60), (20, 30), (40, 60), (60, 30)]), 0);
        assert_eq!(remaining(&[(0, u64::MAX), (1, u64::MAX)]), u64::MAX - 1);
    }

    #[test]
    fn checkpoint_is_resumed_only_for_its_cause_and_leaves_time_to_reconnect() {
        let remaining = |cause: &str, elapsed: i64| {
            let stored = json!({"cause": cause, "seconds": {"p": [elapsed, 300, elapsed, 300]}}).to_string();
            resume("n", Some(&stored), "taint").get("p").map(|countdown| countdown.remaining())
        };

        assert_eq!(remaining("taint", 100), Some(Duration::from_secs(200)));
        assert_eq!(remaining("taint", i64::MAX), Some(limits::COUNTDOWN_RESUMED));
        assert_eq!(remaining("earlier taint", 100), None);
        assert_eq!(remaining("taint", -1), None);
    }
}
