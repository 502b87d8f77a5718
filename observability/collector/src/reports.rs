//! The last outcome of each application's scrape and of each rule, as Prometheus's `targets`, `rules` and `alerts`
//! responses. No I/O.
//!
//! Invariant: a user sees a target or an alert only with the permission for its series, and a rule only with that for
//! its ConfigMap. A tenant sees none that dates from an earlier namespace with the same name.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use pintle_metrics::series::Millis;
use serde_json::{Value, json};

use crate::apps::Targets;
use crate::names::Labels;
use crate::permissions::Permissions;
use crate::protocol::{ActiveAlert, GroupReport, RuleReport};
use crate::rules::BUILT_IN_SCOPE;

/// By namespace. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Reports {
    targets: BTreeMap<String, Arc<Targets>>,
    /// With the time at which their ConfigMaps were read.
    rules: BTreeMap<String, (Millis, Arc<Vec<GroupReport>>)>,
}

impl Reports {
    pub fn set_targets(&mut self, namespace: &str, targets: Arc<Targets>) {
        match targets.is_empty() {
            true => self.targets.remove(namespace),
            false => self.targets.insert(namespace.to_owned(), targets),
        };
    }

    pub fn set_rules(&mut self, scope: &str, at: Millis, groups: Arc<Vec<GroupReport>>) {
        match groups.is_empty() {
            true => self.rules.remove(scope),
            false => self.rules.insert(scope.to_owned(), (at, groups)),
        };
    }

    pub fn alerts(&self) -> impl Iterator<Item = &ActiveAlert> {
        self.rules
            .values()
            .flat_map(|(_, groups)| groups.iter())
            .flat_map(|group| &group.rules)
            .flat_map(|rule| &rule.alerts)
    }

    /// The `data` of the response for `path` below `/api/v1/`, if that is one of the three.
    pub fn respond(&self, path: &str, permissions: &Permissions) -> Option<Value> {
        match path {
            "alerts" => Some(json!({"alerts": visible(self.alerts(), permissions)})),
            "rules" => {
                let readable = self.rules.iter().filter(|(scope, (at, _))| {
                    *scope == BUILT_IN_SCOPE || permissions.rules(scope).is_some_and(|since| since <= *at)
                });
                let groups = readable.flat_map(|(_, (_, groups))| groups.iter()).map(|one| group(one, permissions));
                Some(json!({"groups": groups.collect::<Vec<_>>()}))
            }
            "targets" => {
                let all = self.targets.values().flat_map(|targets| targets.iter());
                let targets = all.filter(|(labels, report)| may_see(labels, report.at, permissions));
                let targets = targets.map(|(labels, report)| {
                    json!({
                        "labels": labels, "discoveredLabels": {}, "scrapePool": labels.get("job"), "scrapeUrl": report.url,
                        "health": if report.error.is_some() { "down" } else { "up" },
                        "lastError": report.error.as_deref().unwrap_or_default(),
                        "lastScrape": time(report.at), "lastScrapeDuration": report.seconds,
                    })
                });
                Some(json!({"activeTargets": targets.collect::<Vec<_>>(), "droppedTargets": []}))
            }
            _ => None,
        }
    }
}

fn may_see(labels: &Labels, at: Millis, permissions: &Permissions) -> bool {
    let label = |name| labels.get(name).map_or("", String::as_str);
    permissions.series(label("job"), label("namespace")).is_some_and(|since| since <= at)
}

fn visible<'a>(alerts: impl Iterator<Item = &'a ActiveAlert>, permissions: &Permissions) -> Vec<Value> {
    let shown = alerts.filter(|alert| may_see(&alert.labels, alert.since, permissions)).map(|alert| {
        json!({"labels": alert.labels, "annotations": alert.annotations, "state": alert.state(), "activeAt": time(alert.since), "value": alert.value})
    });
    shown.collect()
}

/// An invalid file is a group without rules. Its `lastError`, like a rule's `warning`, is an addition to the format.
fn group(group: &GroupReport, permissions: &Permissions) -> Value {
    json!({
        "name": group.name, "file": group.file, "interval": group.interval as f64 / 1000.0,
        "lastError": group.error.as_deref().unwrap_or_default(),
        "rules": group.rules.iter().map(|one| rule(one, permissions)).collect::<Vec<_>>(),
    })
}

fn rule(rule: &RuleReport, permissions: &Permissions) -> Value {
    let mut shown = json!({
        "type": if rule.is_alert { "alerting" } else { "recording" }, "name": rule.name, "query": rule.query, "labels": rule.labels,
        "health": if rule.error.is_some() { "err" } else { "ok" }, "lastError": rule.error.as_deref().unwrap_or_default(),
        "warning": rule.warning.as_deref().unwrap_or_default(), "lastEvaluation": time(rule.at), "evaluationTime": rule.seconds,
    });
    if rule.is_alert {
        let alerts = visible(rule.alerts.iter(), permissions);
        let state = ["firing", "pending"].into_iter().find(|state| alerts.iter().any(|alert| alert["state"] == *state));
        shown["state"] = state.unwrap_or("inactive").into();
        shown["duration"] = (rule.hold as f64 / 1000.0).into();
        shown["annotations"] = json!(rule.annotations);
        shown["alerts"] = alerts.into();
    }
    shown
}

pub(crate) fn time(at: Millis) -> String {
    Timestamp::from_millisecond(at).unwrap_or_default().to_string()
}
