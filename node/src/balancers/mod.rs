//! Announces LoadBalancer addresses on the nodes' network, each from one node that can serve it (ADR 70).
//!
//! Flow: Services and Nodes → `assigner` and `plan`, in the agent → `holder`, in the dataplane process → an `election`
//! in each network `segment` → `rules`, then `leases`, then announcements. The service proxy forwards the traffic.
//!
//! Invariants: failover needs no server (I10); other ports of the address stay closed.

mod assigner;
mod conflicts;
mod election;
mod heartbeat;
mod holder;
mod leases;
mod plan;
mod rules;
mod segment;

use std::io;
use std::net::{IpAddr, Ipv6Addr};

use tokio::sync::watch;

pub use self::assigner::Views;
pub(crate) use self::assigner::{assign, proxy_component};
pub(crate) use self::conflicts::report_conflicts;
pub(crate) use self::holder::{Conditions, Report, hold};
pub(crate) use self::plan::{Assignment, is_served_by_agents};
use crate::network::names::BALANCERS_INTERFACE;
use crate::readiness::Readiness;
use crate::shutdown::Stage;

/// The interface that has the addresses. Some are on the interface of their network too; see [`leases`].
pub(crate) const INTERFACE: &str = BALANCERS_INTERFACE;

/// Announces the addresses that the node `own` holds, without a dataplane process. Runs until dropped.
pub async fn run(views: Views, own: String, addresses: Vec<IpAddr>) {
    let (out, assignment) = watch::channel(None::<Assignment>);
    let conditions = watch::Sender::new(Conditions { ingress_listens: true, has_agent: true, ..Conditions::default() });
    tokio::join!(
        assign(views, own, addresses, Readiness::default(), watch::channel(Stage::Up).1, out),
        hold(assignment, conditions.subscribe(), watch::Sender::new(Report::default())),
    );
}

/// Sends an unsolicited neighbour advertisement for `address`.
pub fn advertise(interface: &str, address: Ipv6Addr) -> io::Result<()> {
    pintle_netlink::floating::advertise(interface, address)
}

/// Wakes the receivers only if the value is new.
fn publish<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| {
        let is_new = *current != value;
        *current = value;
        is_new
    });
}
