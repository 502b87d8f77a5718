//! Keeps this node's [`Assignment`] up to date. Runs in the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use pintle_api::family::Family;
use pintle_base::clock::{self, Instant};
use pintle_base::task::supervise;
use pintle_client::{Key, SharedReflector};
use pintle_dataplane::isolation::Isolation;
use tokio::sync::watch;

use super::heartbeat::Fitness;
use super::plan::{self, Assignment, Candidate};
use super::publish;
use crate::network::names::PROXY_TABLE;
use crate::network::{firewall, kernel};
use crate::readiness::Readiness;
use crate::shutdown::Stage;
use crate::{limits, nft};

/// The caches from which address ownership is computed.
pub struct Views {
    pub services: SharedReflector<Service>,
    pub slices: SharedReflector<EndpointSlice>,
    /// All nodes.
    pub nodes: SharedReflector<Node>,
}

/// Publishes the assignment of the node `own`, which has `addresses`. Runs until dropped.
pub(crate) async fn assign(
    views: Views,
    own: String,
    addresses: Vec<IpAddr>,
    readiness: Readiness,
    stage: watch::Receiver<Stage>,
    out: watch::Sender<Option<Assignment>>,
) {
    tokio::join!(
        pintle_dataplane::settled(&views.services),
        pintle_dataplane::settled(&views.slices),
        pintle_dataplane::settled(&views.nodes)
    );
    supervise("agent", "balancers", || follow(&views, &own, &addresses, &readiness, stage.clone(), &out)).await;
}

/// The component under which the service proxy reports that it cannot load its rules.
pub(crate) fn proxy_component(family: Family) -> &'static str {
    family.choose("service proxy", "service proxy for IPv6")
}

async fn follow(
    views: &Views,
    own: &str,
    addresses: &[IpAddr],
    readiness: &Readiness,
    mut stage: watch::Receiver<Stage>,
    out: &watch::Sender<Option<Assignment>>,
) {
    let mut isolation = Isolation::new("balancers");
    let mut changes = (views.services.changes(), views.slices.changes(), views.nodes.changes());
    let mut problems = readiness.changes();
    let mut starting = readiness.starting();
    let mut tables = ProxyTables::default();
    let had_problem = views.nodes.get(&Key::cluster(own)).is_some_and(|node| reports_problem(&node));
    loop {
        let has_started = starting.borrow_and_update().is_empty();
        // Until the first check, the previous agent's problem may be the firewall. A healthy node keeps its addresses.
        let may_be_blocked = had_problem && starting.borrow().contains(firewall::COMPONENT);
        let is_confirmed =
            has_started && views.services.is_ready() && views.slices.is_ready() && views.nodes.is_ready();
        let mut assignment =
            Assignment { node_ips: addresses.to_vec(), is_confirmed, ..compute(views, own, &mut isolation) };

        let families: BTreeSet<Family> = assignment.addresses.keys().copied().map(Family::of).collect();
        let is_complete = tables.check(&families).await;
        for (address, candidacy) in &mut assignment.addresses {
            let family = Family::of(*address);
            if !tables.trusted_until.contains_key(&family) {
                candidacy.fitness = Fitness::Unable;
            } else if *stage.borrow() != Stage::Up {
                candidacy.fitness = candidacy.fitness.min(Fitness::Leaving);
            } else if may_be_blocked || may_not_forward(&problems.borrow(), family) {
                candidacy.fitness = candidacy.fitness.min(Fitness::Stale);
            }
        }
        publish(out, Some(assignment));

        let pause = if is_complete { limits::ROUTES_VERIFY } else { limits::ADDRESS_RETRY };
        tokio::select! {
            () = changes.0.changed() => (),
            () = changes.1.changed() => (),
            () = changes.2.changed() => (),
            Ok(()) = problems.changed() => (),
            Ok(()) = starting.changed() => (),
            Ok(()) = stage.changed() => (),
            () = clock::sleep(pause), if !families.is_empty() => (),
        }
        // Collects a burst of changes, as the service proxy does.
        clock::sleep(limits::PROXY_SETTLE).await;
    }
}

fn reports_problem(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "False")
}

/// Whether a reason for which the node is NotReady also affects the traffic that passes through it.
fn may_not_forward(problems: &BTreeMap<&'static str, String>, family: Family) -> bool {
    let components = [proxy_component(family), firewall::COMPONENT, kernel::COMPONENT];
    components.into_iter().any(|component| problems.contains_key(component))
}

fn compute(views: &Views, own: &str, isolation: &mut Isolation) -> Assignment {
    let nodes = views.nodes.list();
    let services = views.services.list();
    let slices = views.slices.list();
    isolation.build(|filter| {
        let candidates: Vec<Candidate> = filter.admit(&nodes).iter().filter_map(|node| Candidate::of(node)).collect();
        let services = filter.admit(&services);
        plan::assignment(own, services.iter().map(|service| &**service), &filter.admit(&slices), &candidates)
    })
}

/// The service proxy's tables that are in the kernel. A table is loaded atomically, and outlives its agent.
#[derive(Default)]
struct ProxyTables {
    trusted_until: BTreeMap<Family, Instant>,
}

impl ProxyTables {
    /// Returns whether each of `families` has its table.
    async fn check(&mut self, families: &BTreeSet<Family>) -> bool {
        let began = clock::now();
        self.trusted_until.retain(|_, until| *until > began);
        let missing: Vec<Family> =
            families.iter().copied().filter(|family| !self.trusted_until.contains_key(family)).collect();
        for family in missing {
            if nft::is_intact(nft::Table(family, PROXY_TABLE), &nft::Shape::default()).await {
                // Listing a large table is slow.
                let pause = (began.elapsed() * limits::PROXY_VERIFY_SHARE).max(limits::ROUTES_VERIFY);
                self.trusted_until.insert(family, began + pause);
            }
        }
        families.iter().all(|family| self.trusted_until.contains_key(family))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::nft::testing::{alone, sh};

    fn views() -> Views {
        let service = |name: &str, ip: &str| {
            let announced = json!({ "type": pintle_client::balancers::ANNOUNCED, "status": "True",
                "reason": "", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z" });
            let service = json!({ "metadata": { "name": name, "generateName": name, "namespace": "ns" },
                "status": { "conditions": [announced], "loadBalancer": { "ingress": [{ "ip": ip }] } } });
            serde_json::from_value(service).expect("service")
        };
        let services = SharedReflector::detached();
        services.replace(vec![service("panic", "198.51.100.1"), service("web", "198.51.100.2")]);
        let node = json!({ "metadata": { "name": "w1" }, "status": {
                "addresses": [{ "type": "InternalIP", "address": "192.0.2.1" }],
                "conditions": [{ "type": "Ready", "status": "True" }] } });
        let views = Views { services, slices: SharedReflector::detached(), nodes: SharedReflector::detached() };
        views.slices.replace(Vec::new());
        views.nodes.replace(vec![serde_json::from_value(node).expect("node")]);
        views
    }

    #[test]
    fn service_that_causes_panic_loses_only_its_own_address() {
        let assignment = compute(&views(), "w1", &mut Isolation::new("balancers"));
        assert_eq!(Vec::from_iter(assignment.addresses.into_keys()), [IpAddr::from([198, 51, 100, 2])]);
    }

    #[test]
    fn assignment_is_confirmed_only_after_the_network_has_started() {
        alone(|| async {
            let (out, mut assigned) = watch::channel(None::<Assignment>);
            let readiness = Readiness::default();
            readiness.mark_starting(firewall::COMPONENT);
            let is_confirmed = |now: &Option<Assignment>| now.as_ref().is_some_and(|now| now.is_confirmed);
            let story = async {
                assigned.changed().await.expect("running");
                assert!(!is_confirmed(&assigned.borrow().clone()));
                readiness.mark_started(firewall::COMPONENT);
                assigned.wait_for(is_confirmed).await.expect("running");
            };
            let stage = watch::channel(Stage::Up).1;
            tokio::select! {
                () = assign(views(), "w1".to_owned(), Vec::new(), readiness.clone(), stage, out) => panic!("ended"),
                () = story => (),
            }
        });
    }

    #[test]
    fn node_is_fit_only_while_it_forwards_to_services() {
        alone(|| async {
            let (out, mut assigned) = watch::channel(None::<Assignment>);
            let readiness = Readiness::default();
            let (shutdown, stage) = watch::channel(Stage::Up);
            let mut becomes = async |fitness: Fitness| {
                let has_it = |now: &Assignment| now.addresses.values().any(|one| one.fitness == fitness);
                assigned.wait_for(|now| now.as_ref().is_some_and(has_it)).await.expect("running");
            };
            let story = async {
                becomes(Fitness::Unable).await;
                sh(&format!("nft add table ip {PROXY_TABLE}")).await;
                becomes(Fitness::Fit).await;
                for component in [proxy_component(Family::V4), firewall::COMPONENT, kernel::COMPONENT] {
                    readiness.fail(component, "broken");
                    becomes(Fitness::Stale).await;
                    readiness.clear(component);
                    becomes(Fitness::Fit).await;
                }
                shutdown.send_replace(Stage::Asked);
                becomes(Fitness::Leaving).await;
            };
            tokio::select! {
                () = assign(views(), "w1".to_owned(), Vec::new(), readiness.clone(), stage, out) => panic!("ended"),
                () = story => (),
            }
        });
    }

    #[test]
    fn node_that_was_not_ready_is_stale_until_its_firewall_is_checked() {
        alone(|| async {
            sh(&format!("nft add table ip {PROXY_TABLE}")).await;
            for (ready, first) in [("True", Fitness::Fit), ("False", Fitness::Stale)] {
                let views = views();
                let mut node = Node::clone(&views.nodes.get(&Key::cluster("w1")).expect("a Node"));
                node.status.get_or_insert_default().conditions.get_or_insert_default()[0].status = ready.to_owned();
                views.nodes.apply(node);
                let readiness = Readiness::default();
                readiness.mark_starting(firewall::COMPONENT);

                let (out, mut assigned) = watch::channel(None::<Assignment>);
                let fitness = |now: &Option<Assignment>| now.as_ref()?.addresses.values().map(|one| one.fitness).max();
                let story = async {
                    assigned.changed().await.expect("running");
                    assert_eq!(fitness(&assigned.borrow().clone()), Some(first));
                    readiness.mark_started(firewall::COMPONENT);
                    assigned.wait_for(|now| fitness(now) == Some(Fitness::Fit)).await.expect("running");
                };
                let stage = watch::channel(Stage::Up).1;
                tokio::select! {
                    () = assign(views, "w1".to_owned(), Vec::new(), readiness.clone(), stage, out) => panic!("ended"),
                    () = story => (),
                }
            }
        });
    }
}
