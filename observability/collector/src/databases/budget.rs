//! The budgets of series that applications and rules have in each namespace. Pure.
//!
//! Invariant: a scrape or rule is admitted whole or not at all, so a query never sums an arbitrary part of it.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use pintle_metrics::series::Millis;

use crate::limits;
use crate::protocol::Scope;

#[derive(Default)]
pub(super) struct Budgets {
    accounts: HashMap<Account, Usage>,
    /// The active series of all namespaces.
    total: usize,
}

/// Whose budget a series counts against.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Account {
    Namespace(String),
    /// The rules of a scope that sees the whole cluster. They are outside the total, so that no tenant can stop them.
    ClusterRules(String),
}

impl Account {
    pub fn of_rules(scope: &Scope) -> Self {
        if scope.sees_all { Self::ClusterRules(scope.name.clone()) } else { Self::Namespace(scope.name.clone()) }
    }

    fn share_of_total(&self, series: usize) -> usize {
        if matches!(self, Self::Namespace(_)) { series } else { 0 }
    }
}

#[derive(Default)]
struct Usage {
    /// The active series of each target, and their sum.
    targets: HashMap<String, usize>,
    active: usize,
    /// All series since `window`. An ended series still takes memory and disk, so ever new labels are limited too.
    seen: HashSet<u64>,
    window: Millis,
}

/// Identifies a series among those of one target.
pub(super) fn fingerprint(target: &str, labels: &impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((target, labels))
}

impl Budgets {
    /// Replaces the series of `target`. If they do not fit, the target has none.
    pub fn admit(
        &mut self,
        account: &Account,
        target: &str,
        series: &[u64],
        at: Millis,
        budget: usize,
    ) -> Result<(), String> {
        self.release(account, target);
        if series.is_empty() {
            return Ok(());
        }
        let (usage, count) = (self.accounts.entry(account.clone()).or_default(), series.len());
        if at.abs_diff(usage.window) > limits::CHURN_WINDOW.as_millis() as u64 {
            (usage.seen, usage.window) = (HashSet::new(), at);
        }
        let new = series.iter().filter(|series| !usage.seen.contains(series)).count();
        if usage.active + count > budget {
            let (owner, remedy) = match account {
                Account::Namespace(_) => ("namespace", ", or raise `records: namespace-series` on the servers"),
                Account::ClusterRules(_) => ("cluster", ""),
            };
            return Err(format!(
                "its series exceed the {owner}'s budget of {budget}, of which others use {}; remove labels that have \
                 many values{remedy}",
                usage.active
            ));
        }
        if new > 0 && usage.seen.len() + new > limits::CHURN_BUDGETS * budget {
            return Err(format!(
                "the namespace has created more than {} series within {} minutes; remove labels whose values keep changing",
                limits::CHURN_BUDGETS * budget,
                limits::CHURN_WINDOW.as_secs() / 60
            ));
        }
        if self.total + account.share_of_total(count) > limits::APPLICATION_SERIES {
            return Err(format!(
                "all namespaces together have reached the limit of {} series",
                limits::APPLICATION_SERIES
            ));
        }
        usage.seen.extend(series);
        usage.targets.insert(target.to_owned(), count);
        (usage.active, self.total) = (usage.active + count, self.total + account.share_of_total(count));
        Ok(())
    }

    pub fn release(&mut self, account: &Account, target: &str) {
        let Some(usage) = self.accounts.get_mut(account) else { return };
        let count = usage.targets.remove(target).unwrap_or(0);
        (usage.active, self.total) = (usage.active - count, self.total - account.share_of_total(count));
    }

    /// Forgets the accounts that have had no series for a whole window.
    pub fn expire(&mut self, now: Millis) {
        let window = limits::CHURN_WINDOW.as_millis() as u64;
        self.accounts.retain(|_, usage| usage.active > 0 || now.abs_diff(usage.window) <= window);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_that_exceeds_its_budget_affects_no_other() {
        let mut budgets = Budgets::default();
        let mut admit = |namespace: &str, target, series: std::ops::Range<u64>, at| {
            budgets
                .admit(&Account::Namespace(namespace.to_owned()), target, &series.collect::<Vec<_>>(), at, 10)
                .err()
                .unwrap_or_default()
        };
        assert_eq!(admit("a", "x", 0..6, 0), "");
        assert!(admit("a", "y", 10..15, 0).contains("budget of 10, of which others use 6"));
        assert_eq!([admit("b", "z", 0..10, 0), admit("a", "x", 0..5, 0), admit("a", "y", 10..15, 0)], ["", "", ""]);
        let churn: Vec<String> = (1..20).map(|round| admit("b", "z", 10 * round..10 * round + 10, 0)).collect();
        assert_eq!(churn.iter().take_while(|error| error.is_empty()).count(), limits::CHURN_BUDGETS - 1);
        assert_eq!([admit("b", "z", 0..10, 0), admit("b", "z", 900..910, 3_600_000)], ["", ""]);
    }

    #[test]
    fn applications_cannot_use_up_the_series_of_cluster_rules() {
        let (mut budgets, most) = (Budgets::default(), limits::APPLICATION_SERIES);
        let namespace = |name: &str| Account::Namespace(name.to_owned());
        let all: Vec<u64> = (0..most as u64).collect();
        assert_eq!(budgets.admit(&namespace("kube-system"), "pod", &all, 0, most), Ok(()));
        assert!(budgets.admit(&namespace("b"), "pod", &[1], 0, 10).is_err_and(|error| error.contains("together")));
        let rules = Account::ClusterRules("kube-system".to_owned());
        assert_eq!(budgets.admit(&rules, "rule", &[1], 0, 10), Ok(()));
        budgets.release(&rules, "rule");
        assert_eq!(budgets.total, most);
    }

    #[test]
    fn series_and_churn_stop_exactly_at_their_limits() {
        let account = Account::Namespace("a".to_owned());
        let budget = limits::NAMESPACE_SERIES;
        for (most, budget, per_scrape, refusal) in [
            (budget, budget, usize::MAX, "budget of"),
            (limits::CHURN_BUDGETS * budget, budget, budget, "keep changing"),
            (limits::APPLICATION_SERIES, 2 * limits::APPLICATION_SERIES, usize::MAX, "together"),
        ] {
            let admit = |size: usize| {
                let mut budgets = Budgets::default();
                let series: Vec<u64> = (0..size as u64).collect();
                series.chunks(per_scrape).try_for_each(|scrape| budgets.admit(&account, "pod", scrape, 0, budget))
            };
            assert_eq!([most - 1, most].map(admit), [Ok(()), Ok(())]);
            assert!(admit(most + 1).is_err_and(|error| error.contains(refusal)), "{refusal}");
        }
    }

    #[test]
    fn series_of_cluster_rules_stop_exactly_at_their_limit() {
        let account = Account::ClusterRules("kube-system".to_owned());
        let most = limits::CLUSTER_RULE_SERIES;
        for size in most - 1..=most + 1 {
            let series: Vec<u64> = (0..size as u64).collect();
            let admitted = Budgets::default().admit(&account, "rule", &series, 0, most);
            assert_eq!(
                admitted.map_err(|error| error.contains("cluster's budget")),
                if size <= most { Ok(()) } else { Err(true) }
            );
        }
    }
}
