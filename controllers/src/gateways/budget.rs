//! Charges Gateways and routes to what Ingresses have left of their namespaces' budgets (ADR 81). Pure.
//!
//! Agents get a Gateway's routes without their namespaces, so what does not fit is left out here.

use std::collections::BTreeSet;

use pintle_api::ingress::budget::{Budgets, SECRET_COST, cost};
use pintle_rules::gateways::Route;
use pintle_rules::ingress_status::reason;

use super::listeners::GatewayState;
use super::references::Problem;

/// Charges the oldest first. A Gateway that does not fit has no accepted listener.
pub(super) fn charge_gateways(states: &mut [GatewayState<'_>], budgets: &mut Budgets) {
    let mut by_age: Vec<_> = states.iter_mut().collect();
    by_age.sort_by_cached_key(|state| {
        (state.gateway.metadata.creation_timestamp.as_ref().map(|time| time.0), state.key.clone())
    });

    for state in by_age {
        let listeners = &state.listener_states;
        let secrets: BTreeSet<_> = listeners.iter().flat_map(|one| one.certificates.iter().flatten()).collect();
        let bytes = listeners.iter().map(|one| one.host.len()).sum();
        let total = cost(1 + listeners.len(), bytes) + secrets.len() * SECRET_COST;

        let Err(message) = budgets.charge(&state.key.namespace, total) else { continue };
        for listener in &mut state.listener_states {
            listener.accepted = Err((reason::OVER_BUDGET, message.clone()));
            listener.certificates = None;
        }
    }
}

/// Charges a route for one of its parents, whose listeners take it with the hosts in `attached`.
pub(super) fn charge_route(
    namespace: &str,
    route: &Route,
    attached: &[(usize, Vec<String>)],
    budgets: &mut Budgets,
) -> Result<(), Problem> {
    let mut items = 0;
    for rule in &route.rules {
        items += 1 + rule.matches.len() + rule.filters.len();
        items += rule.backend_refs.iter().map(|backend| 1 + backend.filters.len()).sum::<usize>();
    }
    let bytes = serde_json::to_vec(route).map_or(0, |json| json.len());
    let of_hosts: usize = attached.iter().flat_map(|(_, hosts)| hosts).map(|host| cost(1, host.len())).sum();
    budgets.charge(namespace, cost(items, bytes) + of_hosts).map_err(|message| (reason::OVER_BUDGET, message))
}
