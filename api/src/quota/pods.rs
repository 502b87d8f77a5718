//! The quota usage of pods: their count, and their containers' requests and limits, until they terminate.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::amounts::{Amounts, Side, count, held};
use crate::meta::Meta;
use crate::tree;

const REQUESTS: &str = "requests.";
const HUGE_PAGES: &str = "hugepages-";
const DEVICE_CLASS: &str = "deviceclass.resource.kubernetes.io/";
/// The fixed quota entries for pods. Others are derived from a resource's name.
const ENTRIES: &[&str] = &[
    "pods",
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];
/// If one of these is limited, each container must specify it. Upstream keeps this for old quotas only.
const DEMANDED: &[&str] = &["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];

pub(super) fn limited_by(name: &str) -> bool {
    let requested = name.strip_prefix(REQUESTS);
    ENTRIES.contains(&name)
        || name.starts_with(HUGE_PAGES)
        || requested.is_some_and(|requested| {
            requested.starts_with(HUGE_PAGES) || requested.starts_with(DEVICE_CLASS) || is_foreign(requested)
        })
}

/// True for resources that are not Kubernetes' own.
fn is_foreign(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/")
}

pub(super) fn usage(pod: &Value, now: Timestamp) -> Amounts {
    match is_counted(pod, now) {
        true => entries(&held(pod, Side::Requests), &held(pod, Side::Limits)),
        false => Amounts::default(),
    }
}

/// Maps requests and limits to quota entries.
fn entries(requests: &Amounts, limits: &Amounts) -> Amounts {
    let mut usage = Amounts::default();
    usage.set("pods", count(1));
    for (name, amount) in requests.iter() {
        if matches!(name, "cpu" | "memory" | "ephemeral-storage") || name.starts_with(HUGE_PAGES) {
            usage.set(name, amount);
            usage.set(format!("{REQUESTS}{name}"), amount);
        } else if name.starts_with(DEVICE_CLASS) || is_foreign(name) && !name.starts_with(REQUESTS) {
            usage.set(format!("{REQUESTS}{name}"), amount);
        }
    }
    for (name, amount) in limits.iter().filter(|(name, _)| matches!(*name, "cpu" | "memory" | "ephemeral-storage")) {
        usage.set(format!("limits.{name}"), amount);
    }
    usage
}

/// False for a pod that has terminated or is past its deletion deadline: a pod on a lost node must not block its
/// replacement.
pub fn is_counted(pod: &Value, now: Timestamp) -> bool {
    let ended = matches!(tree::text(pod, "/status/phase"), "Succeeded" | "Failed");
    !ended && ends_at(pod).is_none_or(|end| now <= end)
}

/// The time at which a terminating pod stops counting, whatever its state.
pub fn ends_at(pod: &Value) -> Option<Timestamp> {
    let meta = Meta::of(pod);
    let grace = SignedDuration::from_secs(meta.deletion_grace_seconds()?);
    meta.deletion_timestamp()?.checked_add(grace).ok()
}

pub(super) fn is_terminating(pod: &Value) -> bool {
    tree::int(pod, "/spec/activeDeadlineSeconds").is_some_and(|seconds| seconds >= 0)
}

/// Checks that every container specifies the resources that a quota on `limits` requires.
pub(super) fn demand(pod: &Value, limits: &BTreeSet<&str>) -> Result<(), String> {
    let whole = |side: &str| {
        tree::entries(pod, &format!("/spec/resources/{side}"))
            .any(|(name, _)| matches!(name, "cpu" | "memory") || name.starts_with(HUGE_PAGES))
    };
    if whole("requests") || whole("limits") {
        return Ok(());
    }
    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for container in ["/spec/containers", "/spec/initContainers"].iter().flat_map(|list| tree::list(pod, list)) {
        let said =
            entries(&Amounts::at(container, "/resources/requests"), &Amounts::at(container, "/resources/limits"));
        for name in DEMANDED.iter().filter(|name| limits.contains(**name) && said.get(name).is_none()) {
            missing.entry(name).or_default().insert(tree::text(container, "/name"));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let names = |names: &BTreeSet<&str>| names.iter().copied().collect::<Vec<_>>().join(",");
    let lacks: Vec<String> = missing.iter().map(|(name, of)| format!("{name} for: {}", names(of))).collect();
    Err(format!("must specify {}", lacks.join("; ")))
}
