//! Alert state: since when each rule has held, and which notifications the webhook has received. It does no I/O, and
//! times are Unix seconds.
//!
//! Invariant: an alert and its resolution are each sent at least once. A server that takes over as the sender repeats
//! the firing alerts.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use super::rules::{Facts, RULES};
use super::webhook::{self, Notice};
use crate::limits;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Alert {
    pub name: &'static str,
    pub severity: &'static str,
    /// Milliseconds since 1970.
    pub since: i64,
    pub message: String,
    pub next: &'static str,
}

impl Alert {
    pub fn notice(&self, is_firing: bool) -> Notice {
        let pairs = |pairs: [(&str, &str); 2]| pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        Notice {
            labels: pairs([("alertname", self.name), ("severity", self.severity)]),
            annotations: pairs([("summary", &self.message), ("description", self.next)]),
            since: self.since,
            fingerprint: self.name.to_owned(),
            is_firing,
        }
    }
}

#[derive(Default)]
pub(super) struct AlertState {
    holds_since: BTreeMap<&'static str, i64>,
    /// The firing alerts, each with the time at which this server sent it; `None` if another server was the sender.
    notified: BTreeMap<&'static str, (Alert, Option<i64>)>,
}

impl AlertState {
    /// Returns the alerts whose rules have held for `after` seconds. `known` gives an alert's start time from the
    /// cluster's conditions, which outlive this process.
    pub fn firing(&mut self, facts: &Facts, after: i64, known: impl Fn(&str) -> Option<i64>) -> Vec<Alert> {
        let mut firing = Vec::new();
        for rule in &RULES {
            let Some(message) = (rule.check)(facts) else {
                self.holds_since.remove(rule.name);
                continue;
            };
            let known = known(rule.name);
            let since = *self.holds_since.entry(rule.name).or_insert(known.unwrap_or_else(|| facts.start_of(rule)));
            if known.is_some() || facts.now - since >= after {
                firing.push(Alert {
                    name: rule.name,
                    severity: rule.severity,
                    since: since * 1000,
                    message,
                    next: rule.next,
                });
            }
        }
        firing
    }

    /// Returns the notification that is due, if any.
    pub fn notification(&self, firing: &[Alert], server: &str, now: i64) -> Option<Value> {
        let is_notified = |alert: &Alert| {
            let notified = self.notified.get(alert.name).filter(|(notified, _)| notified.message == alert.message);
            notified.and_then(|(_, at)| *at).is_some_and(|at| now - at < limits::ALERT_REPEAT.as_secs() as i64)
        };
        let ended = self
            .notified
            .values()
            .map(|(alert, _)| alert)
            .filter(|notified| firing.iter().all(|alert| alert.name != notified.name));
        let all: Vec<(&Alert, bool)> =
            firing.iter().map(|alert| (alert, true)).chain(ended.map(|alert| (alert, false))).collect();
        if all.iter().all(|(alert, fires)| *fires && is_notified(alert)) {
            return None;
        }
        let notices: Vec<Notice> = all.into_iter().map(|(alert, is_firing)| alert.notice(is_firing)).collect();
        Some(webhook::document(&notices, "", server, now * 1000))
    }

    /// Records that `firing` was sent at time `at`, or with `None` that another server sends it.
    pub fn note(&mut self, firing: &[Alert], at: Option<i64>) {
        self.notified = firing.iter().map(|alert| (alert.name, (alert.clone(), at))).collect();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Member;
    use crate::alerts::rules::HealthReport;

    fn facts(now: i64, unready: &[&str]) -> Facts {
        let servers = vec![(Member { name: "s1".into(), is_voter: true }, Some(HealthReport::default()))];
        Facts {
            now,
            servers,
            unready_nodes: unready.iter().map(|name| (*name).to_owned()).collect(),
            ..Facts::default()
        }
    }

    #[test]
    fn an_alert_fires_when_its_rule_has_held_without_a_break_or_fired_before_a_restart() {
        let mut state = AlertState::default();
        let fired = [(0, &["w1"][..]), (20, &[]), (40, &["w1"]), (69, &["w1"]), (70, &["w1"]), (71, &[])]
            .map(|(now, unready)| state.firing(&facts(now, unready), 30, |_| None).len());
        assert_eq!(fired, [0, 0, 0, 0, 1, 0]);
        assert_eq!(AlertState::default().firing(&facts(100, &["w1"]), 30, |_| Some(40))[0].since, 40_000);
    }

    #[test]
    fn broken_path_counts_from_its_failure() {
        let broken = |now| Facts { broken_paths: vec!["w1".into()], paths_broken_since: Some(0), ..facts(now, &[]) };
        let mut state = AlertState::default();
        assert_eq!([20, 30].map(|now| state.firing(&broken(now), 30, |_| None).len()), [0, 1]);
    }

    #[test]
    fn the_webhook_hears_of_begin_change_and_end_and_is_reminded() {
        let mut state = AlertState::default();
        let mut step = |now, unready: &[&str], is_taken: bool| {
            let firing = state.firing(&facts(now, unready), 0, |_| None);
            let notification = state.notification(&firing, "s1", now);
            if notification.is_some() && is_taken {
                state.note(&firing, Some(now));
            }
            notification.map_or(String::new(), |notification| {
                notification["alerts"][0]["status"].as_str().unwrap_or_default().to_owned()
            })
        };
        assert_eq!(
            [step(0, &[], true), step(1, &["w1"], false), step(2, &["w1"], true), step(3, &["w1"], true)],
            ["", "firing", "firing", ""]
        );
        assert_eq!(
            [step(4, &["w2"], true), step(14_403, &["w2"], true), step(14_404, &["w2"], true)],
            ["firing", "", "firing"]
        );
        assert_eq!(
            [step(14_405, &[], false), step(14_406, &[], true), step(14_407, &[], true)],
            ["resolved", "resolved", ""]
        );
    }

    #[test]
    fn a_notification_has_what_its_alerts_have_in_common() {
        let mut state = AlertState::default();
        let firing = state.firing(&facts(0, &["w1"]), 0, |_| None);
        let single = state.notification(&firing, "s1", 0).expect("news");
        assert_eq!(single["commonLabels"], single["alerts"][0]["labels"]);
        assert_eq!(single["commonAnnotations"], single["alerts"][0]["annotations"]);
        let two = [firing[0].clone(), Alert { name: "Other", ..firing[0].clone() }];
        assert_eq!(
            state.notification(&two, "s1", 0).expect("news")["commonLabels"],
            json!({"severity": two[0].severity})
        );
    }

    #[test]
    fn a_server_that_takes_over_tells_what_fires() {
        let mut state = AlertState::default();
        let firing = state.firing(&facts(0, &["<!channel>"]), 0, |_| None);
        state.note(&firing, None);
        let notification = state.notification(&firing, "s2", 1).expect("news");
        assert!(notification["text"].as_str().is_some_and(|text| text.contains("&lt;!channel&gt;")));
    }
}
