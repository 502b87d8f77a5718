//! Limits the orders of each namespace and of the cluster. Pure.
//!
//! The Ingresses of all namespaces share one ACME account, whose rate limit a single tenant could otherwise use up,
//! for example by deleting its Secret again and again.

use std::collections::VecDeque;

use pintle_base::clock::Instant;

use crate::limits::{ACME_CLUSTER_ORDERS, ACME_NAMESPACE_ORDERS, ACME_WINDOW};

/// The time and namespace of the orders within the window, oldest first.
#[derive(Default)]
pub struct Budget(VecDeque<(Instant, String)>);

impl Budget {
    /// Counts an order of `namespace`.
    ///
    /// # Errors
    /// The limit that it would exceed, worded for the user.
    pub fn spend(&mut self, namespace: &str, now: Instant) -> Result<(), String> {
        self.0.retain(|(at, _)| now - *at < ACME_WINDOW);
        let (whose, limit) = match self.0.iter().filter(|(_, of)| of == namespace).count() {
            own if own >= ACME_NAMESPACE_ORDERS => ("this namespace", ACME_NAMESPACE_ORDERS),
            _ if self.0.len() >= ACME_CLUSTER_ORDERS => ("the cluster", ACME_CLUSTER_ORDERS),
            _ => {
                self.0.push_back((now, namespace.to_owned()));
                return Ok(());
            }
        };
        let hours = ACME_WINDOW.as_secs() / 3600;
        Err(format!("{whose} has reached its limit of {limit} orders in {hours} hours; the order will follow later"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_budget_enforces_namespace_and_account_limits() {
        let (mut budget, now) = (Budget::default(), pintle_base::clock::now());
        let mut granted = |namespace: &str, at| (0..1000).filter(|_| budget.spend(namespace, at).is_ok()).count();
        assert_eq!(
            ["a", "a", "b", "c", "d", "e", "f", "g"].map(|namespace| granted(namespace, now)),
            [50, 0, 50, 50, 50, 50, 30, 0]
        );
        assert_eq!(granted("a", now + ACME_WINDOW), 50);
    }
}
