//! Quota admission: computes the usage of a write and checks it against the quotas of its namespace.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::Value;

use super::{PODS, PVCS, RESOURCE_CLAIMS, Resource, SERVICES, name_of, pods, scopes};
use crate::amounts::Amounts;

/// A write of one object. `old` is set for updates.
pub struct Change<'a> {
    pub resource: Resource<'a>,
    pub subresource: &'a str,
    pub new: &'a Value,
    pub old: Option<&'a Value>,
}

impl Change<'_> {
    /// Whether this type of write can increase usage.
    pub fn is_charged(&self) -> bool {
        if self.resource.is_exempt() {
            return false;
        }
        match (self.resource, self.subresource, self.old) {
            (_, "", None) => true,
            (PODS, "", Some(old)) => pods::is_terminating(old) != pods::is_terminating(self.new),
            (PODS, "resize", Some(_)) => true,
            (SERVICES | PVCS | RESOURCE_CLAIMS, "", Some(_)) | (PVCS, "status", Some(_)) => true,
            _ => false,
        }
    }
}

/// Charges a change to `quotas`, which are all quotas of its namespace. Returns the index and new usage of each quota
/// whose usage grows.
///
/// # Errors
/// Upstream's message about a missing value or an exceeded quota.
pub fn charge(quotas: &[&Value], change: &Change<'_>, now: Timestamp) -> Result<Vec<(usize, Amounts)>, String> {
    if !change.is_charged() {
        return Ok(Vec::new());
    }
    let mut matching = Vec::new();
    for (at, quota) in quotas.iter().enumerate() {
        let hard = Amounts::at(quota, "/status/hard");
        let limits: BTreeSet<&str> = hard.names().filter(|name| change.resource.is_limited_by(name)).collect();
        if limits.is_empty() || !scopes::all_match(quota, change.resource, change.new) {
            continue;
        }
        if change.resource == PODS {
            pods::demand(change.new, &limits).map_err(|why| format!("failed quota: {}: {why}", name_of(quota)))?;
        }
        let used = Amounts::at(quota, "/status/used");
        if limits.iter().any(|name| used.get(name).is_none()) {
            let limits = limits.into_iter().collect::<Vec<_>>().join(",");
            return Err(format!("status unknown for quota: {}, resources: {limits}", name_of(quota)));
        }
        matching.push((at, hard, used));
    }
    if matching.is_empty() {
        return Ok(Vec::new());
    }
    let usage = change.resource.usage(change.new, now);
    let negative: Vec<&str> = usage.iter().filter(|(_, amount)| amount.is_negative()).map(|(name, _)| name).collect();
    if !negative.is_empty() {
        return Err(format!("quota usage is negative for resource(s): {}", negative.join(",")));
    }
    let before = change.old.map(|old| (old, change.resource.usage(old, now)));
    let mut charged = Vec::new();
    for (at, hard, mut used) in matching {
        // If the old object was outside the quota's scopes, the whole usage is new.
        let counted = before.as_ref().filter(|(old, _)| scopes::all_match(quotas[at], change.resource, old));
        let more = usage.above(&counted.map(|(_, usage)| usage.clone()).unwrap_or_default());
        let more = more.only(|name| hard.get(name).is_some());
        if more.is_empty() {
            continue;
        }
        let had = used.clone();
        used.add(&more);
        // A status update reports facts, so it is counted but never rejected.
        let exceeds = |name: &str| more.get(name).is_some() && used.get(name) > hard.get(name);
        if change.subresource != "status" && hard.names().any(exceeds) {
            let (more, had, hard) = (more.only(exceeds), had.only(exceeds), hard.only(exceeds));
            let name = name_of(quotas[at]);
            return Err(format!("exceeded quota: {name}, requested: {more}, used: {had}, limited: {hard}"));
        }
        charged.push((at, used));
    }
    Ok(charged)
}
