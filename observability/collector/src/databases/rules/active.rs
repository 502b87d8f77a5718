//! The alerts of one rule: pending until their `for` has passed, then firing. Pure.

use std::collections::BTreeMap;

use pintle_metrics::series::Millis;

use super::file::Rule;
use crate::names::Labels;
use crate::protocol::ActiveAlert;

#[derive(Default)]
pub(super) struct Active {
    /// Each alert by its labels, with the last time at which the expression returned it.
    alerts: BTreeMap<Labels, (ActiveAlert, Millis)>,
}

impl Active {
    /// Takes the result of an evaluation at `at`. The `since` of each alert counts only if the alert is new.
    pub fn update(&mut self, rule: &Rule, found: Vec<ActiveAlert>, at: Millis) {
        let mut before = std::mem::take(&mut self.alerts);
        for mut alert in found {
            alert.since = before.remove(&alert.labels).map_or(alert.since, |(known, _)| known.since);
            alert.is_firing = at - alert.since >= rule.hold.0;
            self.alerts.insert(alert.labels.clone(), (alert, at));
        }
        before.retain(|_, (alert, seen)| alert.is_firing && at - *seen < rule.keep_firing_for.0);
        self.alerts.extend(before);
    }

    pub fn retain(&mut self, keep: impl Fn(&ActiveAlert) -> bool) {
        self.alerts.retain(|_, (alert, _)| keep(alert));
    }

    pub fn alerts(&self) -> impl Iterator<Item = &ActiveAlert> {
        self.alerts.values().map(|(alert, _)| alert)
    }
}
