//! Internal. Each namespace's budget for what agents build from its Ingresses, Gateways and routes (ADR 81).
//!
//! Invariant: a cost is computed from an object's text, so all nodes agree on it, and nothing is compiled to learn it.

use std::collections::BTreeMap;

use super::class_options::NAMESPACE_BUDGET;
use super::settings::Settings;
use super::{annotations, values};
use crate::limits::{
    INGRESS_BUDGET_BYTES, INGRESS_COST_BYTE, INGRESS_COST_ITEM, INGRESS_COST_PATTERN, INGRESS_COST_PATTERN_BYTE,
    INGRESS_COST_SECRET, INGRESS_PATTERN_BYTES_MAX,
};
use crate::{names, pattern};

/// The cost of naming a Secret.
pub const SECRET_COST: usize = INGRESS_COST_SECRET;

/// The budgets of all namespaces, and how much of each is used.
#[derive(Clone, Debug, Default)]
pub struct Budgets {
    /// By namespace. The empty name stands for all others.
    limits: BTreeMap<String, usize>,
    used: BTreeMap<String, usize>,
}

impl Budgets {
    /// Parses [`NAMESPACE_BUDGET`].
    ///
    /// # Errors
    /// The text completes "the annotation … ".
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut budgets = Self::default();
        for item in values::list(text) {
            let (namespace, size) = item.split_once('=').unwrap_or(("", item));
            let has_valid_name = !item.contains('=') || names::dns_label(namespace).is_empty();
            let quoted = values::shortened(item);
            let (Some(size), true) = (parse_size(size), has_valid_name) else {
                return Err(format!("must list SIZE or NAMESPACE=SIZE, as in 64Mi,shop=256Mi; {quoted:?} is neither"));
            };
            if budgets.limits.insert(namespace.to_owned(), size).is_some() {
                return Err(format!("sets a budget twice; remove {quoted:?} or the earlier item"));
            }
        }
        Ok(budgets)
    }

    /// The whole budget of a namespace, in bytes.
    pub fn limit(&self, namespace: &str) -> usize {
        self.limits.get(namespace).or_else(|| self.limits.get("")).copied().unwrap_or(INGRESS_BUDGET_BYTES)
    }

    /// Charges an object to its namespace.
    ///
    /// # Errors
    /// The message for an object that does not fit. Nothing is charged then.
    pub fn charge(&mut self, namespace: &str, cost: usize) -> Result<(), String> {
        let limit = self.limit(namespace);
        let used = self.used.entry(namespace.to_owned()).or_default();
        if cost > limit - *used {
            return Err(format!(
                "it needs {} KiB, more than is left of its namespace's budget of {} KiB; remove rules or regular \
                 expressions, or have {NAMESPACE_BUDGET} of the IngressClass pintle raised",
                cost.div_ceil(1024),
                limit / 1024
            ));
        }
        *used += cost;
        Ok(())
    }
}

/// The cost of `items` hosts, paths, matches or the like, whose texts have `bytes` in all.
pub fn cost(items: usize, bytes: usize) -> usize {
    items * INGRESS_COST_ITEM + bytes * INGRESS_COST_BYTE
}

/// The cost of a path of an Ingress with these settings.
pub fn path_cost(settings: &Settings, path: &str) -> usize {
    let plain = cost(1, path.len());
    if !annotations::needs_regex(settings, path) {
        return plain;
    }

    // A matcher keeps the positions of all groups for each of its states.
    let groups = path.matches('(').count();
    let classes = pattern::weight(&annotations::anchored(path));
    plain + pattern_size(path) * (2 + groups) / 2 + classes * INGRESS_COST_PATTERN
}

/// The estimated size of a compiled path. Counted repetitions can reach the limit, in both directions of matching.
pub(super) fn pattern_size(path: &str) -> usize {
    let largest = 2 * INGRESS_PATTERN_BYTES_MAX;
    if path.contains('{') {
        largest
    } else {
        largest.min(INGRESS_COST_PATTERN + path.len() * INGRESS_COST_PATTERN_BYTE)
    }
}

/// Requires a unit, because a bare `64` would stop every Ingress.
fn parse_size(text: &str) -> Option<usize> {
    let units = [("Ki", 1 << 10), ("Mi", 1 << 20), ("Gi", 1 << 30)];
    units.into_iter().find_map(|(unit, factor)| text.strip_suffix(unit)?.parse::<usize>().ok()?.checked_mul(factor))
}
