//! Internal. The fencing protocol between agents and the leader (ADR 71). Pure, so that the simulator runs both sides.
//!
//! Invariant: when an armed [`Record`] has kept one version for its `wait_seconds`, only exempt pods run on its node.
//!
//! Times are readings of the caller's own monotonic clock. Those of different machines are never compared.

mod exemption;
mod holder;

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use exemption::{Exemption, exemption, is_static, unknown_choice};
pub use holder::{Holder, Intent, Ledger, PodList};

/// The namespace of the Leases that hold the records. Each has the name of its node.
pub const NAMESPACE: &str = "pintle-fencing";
/// Annotation of a Node: its agent is to arm. The value identifies the cluster's history.
pub const REQUEST: &str = "pintle.io/fencing-history";
/// The Node condition that says whether the node is armed, or why not.
pub const CONDITION: &str = "FencingArmed";
const RECORD: &str = "pintle.io/fencing-record";
const FINALIZER: &str = "pintle.io/fencing";

/// Several renewals in a row may fail within a [`LEASE`].
pub const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// How long protected pods may run after a renewal was sent. Covers an election and a change of server.
pub const LEASE: Duration = Duration::from_secs(10);
/// The timeout requested from the watchdog. A crashed agent must be back within it.
pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(7);
/// How long after a renewal the watchdog is fed. It then fires 4 s after the [`LEASE`], which is the time to stop pods.
const FEEDING: Duration = Duration::from_secs(7);
/// How much of the time before its term a leader counts: a [`RENEW_INTERVAL`] and an election. After a longer outage,
/// agents need the rest of the wait to come back.
const BEFORE_TERM: Duration = Duration::from_secs(5);

/// How long the leader must wait for a node whose watchdog has this timeout.
fn wait_seconds(watchdog: Duration) -> u64 {
    // Twice, because the kernel feeds the watchdog when a hung agent is killed.
    let latest_reset = (FEEDING + 2 * watchdog).as_secs();
    // For the drift of both clocks, and for the reset itself.
    latest_reset + latest_reset.div_ceil(24) + 1
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    #[default]
    Disarmed,
    Armed,
    /// Set by the leader, and left only by the agent.
    Fenced,
}

/// What a node has promised, and what the leader has made of it. Every write is a compare-and-swap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Record {
    pub state: State,
    /// Makes each of the agent's writes a change. The API server commits no others.
    pub sequence: u64,
    /// The value of [`REQUEST`] under which the node armed.
    pub history: String,
    pub wait_seconds: u64,
    /// The UIDs of the pods that the node does not stop.
    pub exempt: BTreeSet<String>,
    /// The UIDs of the pods that the leader has yet to delete. They never run again.
    pub releasing: BTreeSet<String>,
    /// Why the node is disarmed.
    pub reason: String,
}

impl Record {
    /// A Lease without a readable record promises nothing.
    pub fn of(lease: &Lease) -> Self {
        let text = crate::claims::annotation(&lease.metadata, RECORD).unwrap_or("{}");
        serde_json::from_str(text)
            .unwrap_or_else(|error| Self { reason: format!("its record is unreadable: {error}"), ..Self::default() })
    }

    /// Returns a merge patch that stores this record if the Lease is still `stored`. An update could also create one.
    pub fn patch(&self, stored: &ObjectMeta) -> Value {
        let mut finalizers = stored.finalizers.clone().unwrap_or_default();
        finalizers.retain(|name| name != FINALIZER);
        if !self.releasing.is_empty() {
            finalizers.push(FINALIZER.to_owned());
        }
        json!({"metadata": {
            "uid": stored.uid,
            "resourceVersion": stored.resource_version,
            "finalizers": finalizers,
            "annotations": {RECORD: json!(self).to_string()},
        }})
    }

    /// Returns the fenced record, which releases those of `pods` that the node has promised to stop.
    #[must_use]
    pub fn fenced(&self, pods: impl IntoIterator<Item = String>) -> Self {
        let mut next = Self { state: State::Fenced, ..self.clone() };
        next.releasing.extend(pods.into_iter().filter(|uid| !self.exempt.contains(uid) && !is_static(uid)));
        next
    }
}

/// A server's wait for one node. Followers count too: a renewal was sent before any server saw it.
#[derive(Clone, Debug, Default)]
pub struct Countdown {
    /// The record's version, and when this server first saw it.
    seen: Option<(u64, Duration)>,
}

impl Countdown {
    /// Returns how long the record has had this version.
    pub fn observe(&mut self, version: u64, now: Duration) -> Duration {
        self.seen.take_if(|(seen, _)| *seen != version);
        let (_, since) = *self.seen.get_or_insert((version, now));
        now.saturating_sub(since)
    }

    /// To be called when this server becomes the leader.
    pub fn begin_term(&mut self, now: Duration) {
        if let Some((_, since)) = &mut self.seen {
            *since = now.saturating_sub(BEFORE_TERM).max(*since);
        }
    }

    /// Whether the fence has been due for long. What kept the leader from writing it, such as a full store, has
    /// probably kept the agent from renewing.
    pub fn is_overdue(&self, record: &Record, now: Duration) -> bool {
        let limit = Duration::from_secs(record.wait_seconds).saturating_add(LEASE);
        self.seen.is_some_and(|(_, since)| now.saturating_sub(since) >= limit)
    }

    /// Returns the time until `version` may be fenced, or `None` if it promises nothing in this `history`.
    pub fn remaining(&mut self, record: &Record, version: u64, history: &str, now: Duration) -> Option<Duration> {
        let age = self.observe(version, now);
        let is_promise = record.state == State::Armed && record.history == history && record.wait_seconds > 0;
        is_promise.then(|| Duration::from_secs(record.wait_seconds).saturating_sub(age))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn countdown_restarts_with_each_version_and_ignores_other_histories() {
        let wait_seconds = wait_seconds(WATCHDOG_TIMEOUT);
        let record = Record { state: State::Armed, history: "h".into(), wait_seconds, ..Record::default() };
        let mut countdown = Countdown::default();
        let mut remaining = |version: u64, history: &str, now: u64| {
            countdown.remaining(&record, version, history, Duration::from_secs(now)).map(|left| left.as_secs())
        };

        assert_eq!(remaining(1, "h", 100), Some(23));
        assert_eq!(remaining(1, "h", 122), Some(1));
        assert_eq!(remaining(2, "h", 123), Some(23));
        assert_eq!(remaining(2, "h", 200), Some(0));
        assert_eq!(remaining(2, "restored", 200), None);
    }

    #[test]
    fn fenced_record_spares_exempt_pods_and_has_a_finalizer() {
        let armed = Record { exempt: ["u-1".to_owned()].into(), ..Record::default() };
        let fenced = armed.fenced(["u-1".to_owned(), "u-2".to_owned()]);
        let lease: Lease = serde_json::from_value(fenced.patch(&ObjectMeta::default())).expect("a Lease");

        assert_eq!(Record::of(&lease).releasing, BTreeSet::from(["u-2".to_owned()]));
        assert_eq!(lease.metadata.finalizers, Some(vec![FINALIZER.to_owned()]));
    }
}
