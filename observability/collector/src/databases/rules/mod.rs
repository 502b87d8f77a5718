//! Evaluates the alerting and recording rules of one scope: a namespace, or the whole cluster.
//!
//! Invariants: the rules of a namespace read and write only that namespace's series. Each scope has its own limits of
//! time, series and alerts, so a costly rule fails alone, with an error for its owner.

mod active;
mod evaluation;
mod file;
mod template;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::io;

use parking_lot::Mutex;
use pintle_metrics::series::Millis;
use pintle_metrics::tsdb::Tsdb;

use super::budget::{Account, Budgets};
use crate::limits;
use crate::protocol::{GroupReport, RuleFile, RuleReport, Scope};
use active::Active;
use evaluation::{Evaluation, cpu_time};

/// The state of each scope's rules between evaluations.
#[derive(Default)]
pub(super) struct Rules(Mutex<HashMap<String, HashMap<String, State>>>);

#[derive(Default)]
struct State {
    active: Active,
    /// The outcome of the last evaluation, without its alerts.
    report: RuleReport,
    /// A rule that ran out of time is not evaluated before this, unless its expression changes.
    paused_until: Millis,
}

impl Rules {
    /// Evaluates the groups that are due, rule by rule, and ends the series of rules that are gone.
    pub fn evaluate(
        &self,
        (tsdb, budgets): (&Tsdb, &Mutex<Budgets>),
        scope: &Scope,
        files: &[RuleFile],
        is_cancelled: &dyn Fn() -> bool,
    ) -> io::Result<Vec<GroupReport>> {
        let mut states = self.0.lock().remove(&scope.name).unwrap_or_default();
        let time = if scope.sees_all { limits::CLUSTER_RULES_TIME } else { limits::NAMESPACE_RULES_TIME };
        let mut evaluation = Evaluation {
            tsdb,
            budgets,
            scope,
            is_cancelled,
            deadline: cpu_time() + time,
            alert_bytes: limits::ALERT_BYTES,
        };
        let (mut reports, mut keys) = (Vec::new(), HashSet::new());
        for file in files {
            let parsed = file::parse(&file.text).and_then(|groups| {
                let count = keys.len() + groups.iter().map(|group| group.rules.len().max(1)).sum::<usize>();
                if count > limits::RULES {
                    return Err(format!("a namespace has at most {} rules", limits::RULES));
                }
                Ok(groups)
            });
            let groups = parsed.unwrap_or_else(|error| {
                reports.push(GroupReport { file: file.name.clone(), error: Some(error), ..GroupReport::default() });
                Vec::new()
            });
            for group in &groups {
                let mut rules = Vec::new();
                for rule in &group.rules {
                    // Rules may share a name, as two severities of one alert do.
                    let mut candidates =
                        (0..).map(|twin| format!("rule/{}/{}/{}/{twin}", file.name, group.name, rule.name()));
                    let key = candidates.find(|key| keys.insert(key.clone())).unwrap_or_default();
                    rules.push(evaluation.run(&key, group, rule, states.entry(key.clone()).or_default()));
                }
                let (file, name) = (file.name.clone(), group.name.clone());
                reports.push(GroupReport { file, name, interval: group.interval.0, error: None, rules });
            }
        }
        let gone: Vec<String> = states.extract_if(|key, _| !keys.contains(key)).map(|(key, _)| key).collect();
        if !states.is_empty() {
            self.0.lock().insert(scope.name.clone(), states);
        }
        for key in gone {
            budgets.lock().release(&Account::of_rules(scope), &key);
            tsdb.scrape(&key, scope.at, |_| ())?;
        }
        Ok(reports)
    }
}
