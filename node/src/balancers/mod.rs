//! Announces LoadBalancer addresses on the nodes' network, each from one node (layer 2 mode, as in MetalLB).
//!
//! Flow: Services, Nodes and [`ping`] → [`plan`] (this node's addresses) → a dedicated interface, whose addresses the
//! kernel serves on every network → an announcement to the [`neighbours`]. The service proxy forwards the traffic, in
//! the same way on every node.
//!
//! Invariants: failover needs no server, so it works while all servers are down; other ports of the address stay
//! closed.

mod neighbours;
mod ping;
mod plan;

pub use neighbours::advertise;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use pintle_api::family::Family;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::supervise;
use pintle_client::SharedReflector;
use pintle_dataplane::isolation::Isolation;
use pintle_netlink::address::{self, Lifetime};
use pintle_netlink::link;
use tokio::sync::watch;

use crate::network::names::{BALANCERS_INTERFACE, BALANCERS_TABLE};
use crate::network::{ChangeError, netlink_family};
use crate::{limits, nft};
use plan::Candidate;

/// The interface that has the addresses. Its kind does not matter: packets never leave through it.
pub(crate) const INTERFACE: &str = BALANCERS_INTERFACE;
const TABLE: &str = BALANCERS_TABLE;

/// The caches from which address ownership is computed.
pub struct Views {
    pub services: SharedReflector<Service>,
    pub slices: SharedReflector<EndpointSlice>,
    /// All nodes.
    pub nodes: SharedReflector<Node>,
}

/// Announces the addresses that the node `own` holds, on the networks of its `addresses`. Runs until dropped.
pub async fn run(views: Views, own: String, addresses: Vec<IpAddr>) {
    tokio::join!(
        pintle_dataplane::settled(&views.services),
        pintle_dataplane::settled(&views.slices),
        pintle_dataplane::settled(&views.nodes)
    );
    supervise("agent", "balancers", || announce(&views, &own, &addresses)).await;
}

async fn announce(views: &Views, own: &str, addresses: &[IpAddr]) {
    let mut isolation = Isolation::new("balancers");
    let (targets, pinged) = watch::channel(BTreeSet::new());
    let (dead, mut deaths) = watch::channel(BTreeSet::new());
    let announcing = async {
        let mut changes = (views.services.changes(), views.slices.changes(), views.nodes.changes());
        // The addresses on the interface; `None` if unknown.
        let mut held: Option<BTreeSet<IpAddr>> = None;
        let mut verify = clock::ticker(limits::ROUTES_VERIFY);
        loop {
            let ranks = rank(views, &mut isolation);
            let watched = plan::watched(&ranks, own);
            targets.send_if_modified(|targets| {
                *targets != watched && {
                    *targets = watched;
                    true
                }
            });
            let wanted = plan::held(&ranks, own, &deaths.borrow_and_update());
            if held.as_ref() != Some(&wanted) {
                match bring_all(&wanted, addresses).await {
                    Ok(()) => held = Some(wanted),
                    Err(error) => {
                        tracing::warn!(error = %Chain(&error), "addresses of load balancers not announced, will retry");
                        held = None;
                        clock::sleep(Duration::from_secs(1)).await;
                        continue;
                    }
                }
            }
            tokio::select! {
                () = changes.0.changed() => (),
                () = changes.1.changed() => (),
                () = changes.2.changed() => (),
                true = async { deaths.changed().await.is_ok() } => (),
                _ = verify.tick(), if held.iter().flatten().next().is_some() => {
                    // An interface that has been down has lost its IPv6 neighbour proxy entries.
                    if held.iter().flatten().any(IpAddr::is_ipv6) || !is_closed(Family::V4).await {
                        held = None;
                    }
                }
            }
        }
    };
    let pinging = async {
        if let Err(error) =
            ping::run(addresses.first().copied().map(Family::of).unwrap_or_default(), pinged, &dead).await
        {
            tracing::error!(%error, "cannot ping other nodes: load balancer addresses will not fail over");
        }
        std::future::pending::<()>().await;
    };
    tokio::join!(announcing, pinging);
}

fn rank(views: &Views, isolation: &mut Isolation) -> plan::Ranks {
    let nodes = views.nodes.list();
    let services = views.services.list();
    let slices = views.slices.list();
    isolation.build(|filter| {
        let candidates: Vec<Candidate> = filter.admit(&nodes).iter().filter_map(|node| Candidate::of(node)).collect();
        let services = filter.admit(&services);
        plan::ranks(services.iter().map(|service| &**service), &filter.admit(&slices), &candidates)
    })
}

/// Syncs and announces each family separately: a failure in one must not leave moved addresses of the other
/// unannounced.
async fn bring_all(wanted: &BTreeSet<IpAddr>, nodes: &[IpAddr]) -> Result<(), ChangeError> {
    let (mut new, mut outcome) = (Vec::new(), Ok(()));
    for node in nodes {
        let wanted = wanted.iter().copied().filter(|address| Family::of(*address) == Family::of(*node)).collect();
        outcome = outcome.and(bring(&wanted, *node).await.map(|brought| new.extend(brought)));
    }
    // Announcements run concurrently, because arping waits for a reply that never comes.
    futures::stream::iter(new)
        .for_each_concurrent(limits::ANNOUNCEMENTS, |(interface, address)| neighbours::announce(interface, address))
        .await;
    outcome
}

/// Sets the interface's addresses in the family of `node` to exactly `wanted`. Returns the new ones, each with the
/// interface to announce it on.
async fn bring(wanted: &BTreeSet<IpAddr>, node: IpAddr) -> Result<Vec<(String, IpAddr)>, ChangeError> {
    let family = Family::of(node);
    let present = match address::list_global(INTERFACE, netlink_family(family)).await {
        Ok(addresses) => Some(BTreeSet::from_iter(addresses)),
        Err(error) if error.is_missing_interface() => None,
        Err(error) => return Err(error.into()),
    };
    if wanted.is_empty() && present.is_none() {
        return Ok(Vec::new());
    }
    if present.is_none() {
        link::add_bridge(INTERFACE).await?;
        link::set_up(INTERFACE).await?;
    }
    let present = present.unwrap_or_default();
    // Load the filter first, so that a new address is never open.
    nft::load(closed(family, wanted)).await?;
    let outer = address::interface_of(node).await?.map(|interface| interface.name);
    if let Some(outer) = outer.as_ref().filter(|_| family == Family::V6) {
        neighbours::set_proxy_ndp(outer, wanted, &present).await?;
    }
    for address in present.difference(wanted) {
        address::delete(INTERFACE, *address).await?;
        tracing::info!(%address, "released a load balancer address");
    }
    // An IPv6 address is in use at once, and is never the source of this machine's own connections.
    let options = address::Options { nodad: true, lifetime: family.choose(Lifetime::Preferred, Lifetime::Deprecated) };
    for address in wanted.difference(&present) {
        address::add(INTERFACE, *address, options).await?;
        tracing::info!(%address, "acquired a load balancer address");
    }
    Ok(wanted.difference(&present).filter_map(|address| Some((outer.clone()?, *address))).collect())
}

/// Renders the rules that drop everything but ICMP to the host at these addresses.
fn closed(family: Family, held: &BTreeSet<IpAddr>) -> String {
    let table = nft::Table(family, TABLE);
    if held.is_empty() {
        return table.removed();
    }
    let (ip, icmp) = (nft::header(family), family.choose("icmp", "icmpv6"));
    let held: Vec<String> = held.iter().map(ToString::to_string).collect();
    let mut text = table.emptied();
    text += &format!("add set {table} held {{ type {} ; }}\n", nft::address_type(family));
    text += &format!("add element {table} held {{ {} }}\n", held.join(", "));
    // Runs after the service proxy has rejected traffic to Services without endpoints.
    text += &format!("add chain {table} input {{ type filter hook input priority filter + 10 ; }}\n");
    // The machine's own connections to such an address may have it as their source too, so replies must pass.
    let unsolicited = "ct state { new, invalid, untracked }";
    text + &format!("add rule {table} input {ip} daddr @held meta l4proto != {icmp} {unsolicited} drop\n")
}

/// Whether the table of [`closed`] is still there. Without it, every port of the machine is open at the addresses.
async fn is_closed(family: Family) -> bool {
    let shape = nft::Shape { chains: [("input".to_owned(), 1)].into(), ..nft::Shape::default() };
    nft::is_intact(nft::Table(family, TABLE), &shape).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::testing::{alone, eventually, sh};
    use serde_json::{Value, json};

    /// Returns the interface's IPv4 addresses, as `ip` shows them.
    async fn addresses() -> BTreeSet<IpAddr> {
        let text = sh(&format!("ip -json -4 address show dev {INTERFACE}")).await;
        let rows: Vec<Value> = serde_json::from_str(&text).expect("JSON");
        let infos = rows.iter().flat_map(|row| row["addr_info"].as_array().into_iter().flatten());
        infos.filter_map(|info| info["local"].as_str()?.parse().ok()).collect()
    }

    #[test]
    fn the_interface_has_what_falls_to_this_worker() {
        alone(|| async {
            let node = IpAddr::from([192, 0, 2, 1]);
            bring(&BTreeSet::new(), node).await.expect("nothing to do");
            assert!(!sh("ip link").await.contains(INTERFACE), "without addresses there is no interface");
            let [a, b, c] = [1, 2, 3].map(|last| IpAddr::from([198, 51, 100, last]));
            for wanted in [BTreeSet::from([a, b]), BTreeSet::from([b, c]), BTreeSet::new()] {
                bring(&wanted, node).await.expect("brought");
                assert_eq!(addresses().await, wanted);
            }
        });
    }

    #[test]
    fn the_ports_of_an_address_are_closed_again_after_a_flush() {
        alone(|| async {
            let (services, slices, nodes) =
                (SharedReflector::detached(), SharedReflector::detached(), SharedReflector::detached());
            let service = json!({ "metadata": { "name": "web", "namespace": "ns" }, "status": {
                "conditions": [{ "type": pintle_client::balancers::ANNOUNCED, "status": "True",
                    "reason": "", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z" }],
                "loadBalancer": { "ingress": [{ "ip": "198.51.100.1" }] } } });
            let node = json!({ "metadata": { "name": "w1" }, "status": {
                "addresses": [{ "type": "InternalIP", "address": "192.0.2.1" }],
                "conditions": [{ "type": "Ready", "status": "True" }] } });
            services.replace(vec![serde_json::from_value(service).expect("service")]);
            slices.replace(Vec::new());
            nodes.replace(vec![serde_json::from_value(node).expect("node")]);
            let task = run(Views { services, slices, nodes }, "w1".to_owned(), vec![[192, 0, 2, 1].into()]);
            let story = async {
                for _ in 0..3 {
                    eventually(async || sh("nft list ruleset").await.contains("198.51.100.1")).await;
                    sh("nft flush ruleset").await;
                }
            };
            tokio::select! {
                () = task => panic!("the task ended"),
                () = story => (),
            }
        });
    }

    #[test]
    fn a_held_address_accepts_replies_but_no_connections() {
        alone(|| async {
            let held = IpAddr::from([198, 51, 100, 1]);
            sh("ip link set lo up; ip address add 198.51.100.1/32 dev lo").await;
            sh(&format!("echo '{}' | nft -f -", closed(Family::V4, &BTreeSet::from([held])))).await;
            let open = tokio::net::TcpListener::bind("0.0.0.0:80").await.expect("bind");

            let client = tokio::net::TcpSocket::new_v4().expect("socket");
            client.bind((held, 0).into()).expect("bind");
            client.connect(([127, 0, 0, 1], 80).into()).await.expect("the reply arrives");

            let to_held = tokio::net::TcpStream::connect((held, 80));
            assert!(tokio::time::timeout(std::time::Duration::from_millis(200), to_held).await.is_err());
            drop(open);
        });
    }

    #[test]
    fn a_family_that_fails_does_not_hold_up_the_other() {
        alone(|| async {
            let [four, six] = ["198.51.100.1", "ff02::5"].map(|text| text.parse::<IpAddr>().expect("address"));
            let nodes = ["2001:db8::1", "192.0.2.1"].map(|text| text.parse().expect("address"));
            bring_all(&BTreeSet::from([four, six]), &nodes).await.expect_err("no interface takes a multicast address");
            assert_eq!(addresses().await, BTreeSet::from([four]));
        });
    }

    #[test]
    fn a_service_that_causes_a_panic_loses_only_its_own_address() {
        let service = |name: &str, ip: &str| {
            let announced = json!({ "type": pintle_client::balancers::ANNOUNCED, "status": "True",
                "reason": "", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z" });
            let service = json!({ "metadata": { "name": name, "generateName": name, "namespace": "ns" },
                "status": { "conditions": [announced], "loadBalancer": { "ingress": [{ "ip": ip }] } } });
            serde_json::from_value(service).expect("service")
        };
        let services = SharedReflector::detached();
        services.replace(vec![service("panic", "198.51.100.1"), service("web", "198.51.100.2")]);
        let views = Views { services, slices: SharedReflector::detached(), nodes: SharedReflector::detached() };

        let ranks = rank(&views, &mut Isolation::new("balancers"));
        assert_eq!(Vec::from_iter(ranks.into_keys()), [IpAddr::from([198, 51, 100, 2])]);
    }
}
