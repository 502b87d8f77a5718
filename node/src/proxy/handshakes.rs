//! Deletes the conntrack entries of unanswered SYNs to endpoints that have left the rules.
//!
//! A pod may be gone before its endpoint is removed. Each attempt to connect to it leaves an entry for two minutes, and
//! a later connection that gets the same source port follows that entry and times out.
//!
//! Endpoints are removed often, and a large table is slow to list, so changes of the rules do not wait for this.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pintle_api::family::Family;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_dataplane::reachability::Unreachable;
use tokio::sync::watch;

use super::model::{Back, Front, Model, Protocol};
use crate::limits::{PROXY_VERIFY_MAX, PROXY_VERIFY_SHARE};
use crate::network::conntrack::{Conntrack, Flow};
use crate::network::limits::{CONNTRACK_HANDSHAKE_DELAY, CONNTRACK_RETRY};
use crate::program::ProgramError;

/// The endpoints of each TCP frontend.
type Routes = BTreeMap<Front, BTreeSet<Back>>;

/// When the next sweep is needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    #[default]
    Never,
    AfterPause,
    Now,
}

/// The TCP endpoints of the loaded rules.
#[derive(Default)]
pub(super) struct Endpoints {
    routes: Arc<Routes>,
    /// The endpoints that a frontend kept while they were unreachable, for lack of others, and still has. They collect
    /// many entries. A path that recovers removes none, because its node may have rebooted and lost the pod.
    last_resorts: BTreeSet<(Front, Back)>,
    due: Due,
}

impl Endpoints {
    pub fn update(&mut self, loaded: &Model, unreachable: &Unreachable) {
        let mut routes = Routes::new();
        let mut last_resorts = BTreeSet::new();
        for (front, route) in loaded.iter().filter(|(_, route)| route.protocol == Protocol::Tcp) {
            let backs: BTreeSet<Back> = route.backs.iter().chain(route.inside.iter().flatten()).copied().collect();
            for back in &backs {
                if unreachable.contains(back.address) || self.last_resorts.contains(&(*front, *back)) {
                    last_resorts.insert((*front, *back));
                }
            }
            // A new frontend may have entries from an earlier agent, or from an earlier Service with its address.
            if self.routes.get(front).is_none_or(|before| !before.is_subset(&backs)) {
                self.request_sweep(Due::AfterPause);
            }
            routes.insert(*front, backs);
        }

        if !self.last_resorts.is_subset(&last_resorts) {
            self.request_sweep(Due::Now);
        }
        self.routes = Arc::new(routes);
        self.last_resorts = last_resorts;
    }

    fn request_sweep(&mut self, due: Due) {
        self.due = self.due.max(due);
    }
}

/// Whether `flow` was translated to an endpoint that its frontend no longer has.
fn is_stale(flow: &Flow, routes: &Routes) -> bool {
    let by_address = routes.get(&Front::Address(flow.to, Protocol::Tcp, flow.port));
    let Some(backs) = by_address.or(routes.get(&Front::Node(Protocol::Tcp, flow.port))) else { return false };
    let destination = Back { address: flow.to, port: flow.port };
    flow.reply_source != destination && !backs.contains(&flow.reply_source)
}

/// Runs until dropped.
pub(super) async fn run(family: Family, endpoints: watch::Sender<Endpoints>) {
    let conntrack = Conntrack::default();
    let mut changes = endpoints.subscribe();
    let mut is_failing = false;
    while changes.wait_for(|endpoints| endpoints.due != Due::Never).await.is_ok() {
        let began = clock::now();
        let result = sweep(&conntrack, family, &endpoints).await;
        let busy = began.elapsed().saturating_sub(CONNTRACK_HANDSHAKE_DELAY);
        let mut pause = (busy * PROXY_VERIFY_SHARE).min(PROXY_VERIFY_MAX);
        if let Err(error) = &result {
            if !is_failing {
                tracing::warn!(error = %Chain(error), "a few new connections may go to removed endpoints, will retry");
            }
            pause = pause.max(CONNTRACK_RETRY);
        }
        is_failing = result.is_err();

        tokio::select! {
            () = clock::sleep(pause) => (),
            _ = changes.wait_for(|endpoints| endpoints.due == Due::Now) => (),
        }
    }
}

/// A sweep that fails stays due.
async fn sweep(
    conntrack: &Conntrack,
    family: Family,
    endpoints: &watch::Sender<Endpoints>,
) -> Result<(), ProgramError> {
    endpoints.send_modify(|endpoints| endpoints.due = Due::Never);
    let before = Arc::clone(&endpoints.borrow().routes);
    clock::sleep(CONNTRACK_HANDSHAKE_DELAY).await;

    let retry = |_: &ProgramError| endpoints.send_modify(|endpoints| endpoints.request_sweep(Due::AfterPause));
    let mut flows = conntrack.list_handshakes(family).await.inspect_err(retry)?;
    // An endpoint may have come back, and one that was removed in the meantime has not had its delay.
    let after = Arc::clone(&endpoints.borrow().routes);
    flows.retain(|flow| is_stale(flow, &before) && is_stale(flow, &after));
    conntrack.forget_handshakes(family, &flows).await.inspect_err(retry)
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::super::model::PortRoute;
    use super::*;
    use crate::nft::testing::{alone, sh};

    const CLUSTER_IP: Front = Front::Address(IpAddr::V4(Ipv4Addr::new(10, 96, 0, 5)), Protocol::Tcp, 80);
    const NODE_PORT: Front = Front::Node(Protocol::Tcp, 30080);

    fn pod(last: u8) -> IpAddr {
        IpAddr::from([10, 244, 0, last])
    }

    fn route(pods: &[u8]) -> PortRoute {
        PortRoute {
            protocol: Protocol::Tcp,
            backs: pods.iter().map(|last| Back { address: pod(*last), port: 80 }).collect(),
            inside: None,
            affinity: None,
            masquerade: false,
            drop_empty: false,
            sources: Vec::new(),
            serving: Vec::new(),
        }
    }

    #[test]
    fn removal_requests_a_sweep_that_is_urgent_after_an_unreachable_last_endpoint() {
        let mut endpoints = Endpoints::default();
        let mut update = |pods: &[u8], unreachable: &[u8]| {
            let unreachable = Unreachable { addresses: unreachable.iter().copied().map(pod).collect() };
            endpoints.update(&Model::from([(CLUSTER_IP, route(pods))]), &unreachable);
            std::mem::take(&mut endpoints.due)
        };
        assert_eq!(update(&[1], &[]), Due::AfterPause, "the agent's start");
        assert_eq!(update(&[1, 2], &[]), Due::Never);
        assert_eq!(update(&[2], &[]), Due::AfterPause);
        assert_eq!(update(&[2], &[2]), Due::Never);
        assert_eq!(update(&[3], &[2]), Due::Now);
        assert_eq!(update(&[3], &[3]), Due::Never);
        assert_eq!(update(&[3], &[]), Due::Never);
        assert_eq!(update(&[], &[]), Due::Now, "the node has rebooted");
    }

    #[test]
    fn sweep_is_retried_and_deletes_only_stale_handshakes() {
        alone(|| async {
            let cases = [
                ("removed endpoint", "10.96.0.5 --dport 80 -r 10.244.0.1 --reply-port-src 80", false),
                ("changed target port", "10.96.0.5 --dport 80 -r 10.244.0.2 --reply-port-src 81", false),
                ("removed from a node port", "192.0.2.1 --dport 30080 -r 10.244.0.2 --reply-port-src 80", false),
                ("current endpoint", "10.96.0.5 --dport 80 -r 10.244.0.2 --reply-port-src 80", true),
                ("another frontend", "192.0.2.1 --dport 30080 -r 10.244.0.1 --reply-port-src 80", true),
                ("direct connection", "10.244.0.1 --dport 80 -r 10.244.0.1 --reply-port-src 80", true),
                ("host port", "192.0.2.1 --dport 80 -r 10.244.0.1 --reply-port-src 80", true),
                ("remote server", "203.0.113.1 --dport 30080 -r 203.0.113.1 --reply-port-src 30080", true),
            ];
            for (port, (_, flow, _)) in (1000..).zip(cases) {
                let client = format!("-s 192.0.2.9 --sport {port} -q 192.0.2.9 --reply-port-dst {port}");
                sh(&format!("conntrack -I -p tcp --state SYN_SENT -t 600 {client} -d {flow}")).await;
            }
            let model = Model::from([(CLUSTER_IP, route(&[2])), (NODE_PORT, route(&[1]))]);
            let endpoints = watch::Sender::new(Endpoints::default());
            endpoints.send_modify(|endpoints| endpoints.update(&model, &Unreachable::default()));

            let mut failing = Conntrack::default();
            failing.substitute("false");
            assert!(sweep(&failing, Family::V4, &endpoints).await.is_err());
            assert_eq!(endpoints.borrow().due, Due::AfterPause);

            sweep(&Conntrack::default(), Family::V4, &endpoints).await.expect("sweep");
            assert_eq!(endpoints.borrow().due, Due::Never);
            let listing = sh("conntrack -L").await;
            for (port, (name, _, stays)) in (1000..).zip(cases) {
                assert_eq!(listing.contains(&format!("sport={port} ")), stays, "{name}: {listing}");
            }
        });
    }
}
