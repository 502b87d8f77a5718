//! Graceful deletion: decides whether an object is removed at once, after a grace period, or is already being deleted.

use jiff::Timestamp;
use serde_json::Value;

use crate::kinds::Kind;
use crate::meta::{Meta, MetaMut, format_time, grace_end};
use crate::tree;

/// The action to take on an object whose deletion was requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// The object has a deletion timestamp and no grace period: remove it, or store it if it has finalizers.
    Now,
    /// The object has a deletion timestamp and a grace period: store it, and its node terminates it.
    Graceful,
    /// Deletion is under way and this request does not shorten it: leave the object unchanged.
    Pending,
}

/// Marks `object` as being deleted. `requested` is `gracePeriodSeconds` of the request.
pub fn begin_deletion(kind: &Kind, object: &mut Value, requested: Option<i64>, now: Timestamp) -> Deletion {
    if !is_graceful(kind) {
        if !Meta::of(object).is_deleting() {
            mark(object, now, 0);
        }
        return Deletion::Now;
    }
    let period = grace(object, requested);
    if Meta::of(object).is_deleting() {
        return shorten(object, requested, period, now);
    }
    mark(object, now, period);
    if period == 0 { Deletion::Now } else { Deletion::Graceful }
}

/// Only pods are deleted gracefully.
fn is_graceful(kind: &Kind) -> bool {
    (kind.group(), kind.kind()) == ("", "Pod")
}

/// The grace period of a pod: the requested one, else that of its spec. Zero if it is unscheduled or has terminated.
fn grace(pod: &Value, requested: Option<i64>) -> i64 {
    let ended = matches!(tree::text(pod, "/status/phase"), "Succeeded" | "Failed");
    if ended || tree::text(pod, "/spec/nodeName").is_empty() {
        return 0;
    }
    let period = requested.or_else(|| tree::int(pod, "/spec/terminationGracePeriodSeconds")).unwrap_or(0);
    if period < 0 { 1 } else { period }
}

fn mark(object: &mut Value, now: Timestamp, period: i64) {
    let generation = Meta::of(object).generation();
    MetaMut::of(object).set_deletion(now, period);
    if generation > 0 {
        MetaMut::of(object).set_generation(generation.saturating_add(1));
    }
}

/// A deletion that is under way can only become shorter.
fn shorten(object: &mut Value, requested: Option<i64>, mut period: i64, now: Timestamp) -> Deletion {
    let meta = Meta::of(object);
    let Some(current) = meta.deletion_grace_seconds() else { return Deletion::Now };
    if current == 0 {
        return Deletion::Now;
    }
    // A request without a grace period changes nothing, unless the pod has terminated meanwhile.
    if requested.is_none() && period != 0 || period >= current {
        return Deletion::Pending;
    }
    let due = meta.deletion_timestamp().map(|due| {
        // Version 0.1.0 did not limit the period, so its start may seem to lie ahead.
        let start = grace_end(due, -current).min(now);
        grace_end(start, period)
    });
    // Never move the deadline into the past, so that the node still gets to terminate the pod.
    let due = due.map(|due| due.max(now));
    if due == Some(now) && period != 0 {
        period = 1;
    }
    if let (Some(due), Some(metadata)) = (due, object.get_mut("metadata")) {
        tree::set(metadata, "deletionTimestamp", format_time(due));
        tree::set(metadata, "deletionGracePeriodSeconds", period);
    }
    if period == 0 { Deletion::Now } else { Deletion::Graceful }
}
