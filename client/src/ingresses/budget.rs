//! Internal. Charges Ingresses to the budgets of their namespaces. Agents and controllers get the same result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use pintle_api::ingress::budget::{self, Budgets};
use pintle_api::ingress::class_options::NAMESPACE_BUDGET;
use pintle_base::task::catch;

use crate::object::Key;
use crate::reflector::SharedReflector;

/// The result of charging all Ingresses.
pub struct Charged {
    /// What is left goes to Gateways and routes.
    pub budgets: Budgets,
    /// The Ingresses that do not fit, each with the message for its status.
    pub over_budget: BTreeMap<Key, String>,
}

/// Remembers the cost of each version of an Ingress.
#[derive(Default)]
pub struct CostCache(BTreeMap<Key, (Arc<Ingress>, usize)>);

impl CostCache {
    /// Charges the oldest first, so that a new Ingress displaces none.
    pub fn charge(&mut self, served: &[Arc<Ingress>], classes: &SharedReflector<IngressClass>) -> Charged {
        self.update(served);
        let mut by_age: Vec<_> = self.0.iter().collect();
        // The stable sort leaves ties in the order of their names.
        by_age.sort_by_key(|(_, (ingress, _))| ingress.metadata.creation_timestamp.as_ref().map(|time| time.0));

        let configured = super::class_options(classes).remove(NAMESPACE_BUDGET).unwrap_or_default();
        let mut budgets = Budgets::parse(&configured).unwrap_or_default();
        let mut over_budget = BTreeMap::new();
        let mut charged_secrets = BTreeSet::new();
        for (key, (ingress, cost)) in by_age {
            let mut secrets = super::secrets(ingress);
            secrets.extend(super::auth_secret(ingress));
            secrets.retain(|secret| !charged_secrets.contains(secret));

            match budgets.charge(&key.namespace, cost + secrets.len() * budget::SECRET_COST) {
                Ok(()) => charged_secrets.extend(secrets),
                Err(message) => drop(over_budget.insert(key.clone(), message)),
            }
        }
        Charged { budgets, over_budget }
    }

    fn update(&mut self, served: &[Arc<Ingress>]) {
        let known = std::mem::take(&mut self.0);
        for ingress in served {
            let key = Key::of(&ingress.metadata);
            let cost = match known.get(&key) {
                Some((version, cost)) if Arc::ptr_eq(version, ingress) => *cost,
                // Compiling it panics too, which closes and reports this Ingress alone (I16).
                _ => catch(|| cost(ingress)).unwrap_or(0),
            };
            self.0.insert(key, (Arc::clone(ingress), cost));
        }
    }
}

/// The cost of an Ingress without its Secrets.
fn cost(ingress: &Ingress) -> usize {
    let settings = super::annotations_without_patterns(ingress).settings;
    let of_paths =
        super::paths(ingress).map(|(_, path)| budget::path_cost(&settings, path.path.as_deref().unwrap_or_default()));

    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    // Each TLS entry without hosts applies to those of all rules.
    let implied_hosts =
        tls.clone().filter(|tls| tls.hosts.as_ref().is_none_or(Vec::is_empty)).count() * rules.clone().count();
    let rule_hosts = rules.map(|rule| rule.host.as_deref().unwrap_or_default());
    let tls_hosts = tls.flat_map(|tls| tls.hosts.iter().flatten()).map(String::as_str);
    let of_hosts = rule_hosts.chain(tls_hosts).map(|host| budget::cost(1, host.len()));

    // Other annotations are not parsed. Above all, the status must not change the cost.
    let annotations = ingress.metadata.annotations.iter().flatten();
    let parsed = annotations.filter(|(key, _)| key.starts_with("nginx.ingress.kubernetes.io/"));
    budget::cost(1 + implied_hosts, parsed.map(|(_, value)| value.len()).sum())
        + of_paths.chain(of_hosts).sum::<usize>()
}
