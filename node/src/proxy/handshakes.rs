//! Deletes the conntrack entries of unanswered SYNs to endpoints that have left the rules.
//!
//! A pod may be gone before its endpoint is removed. Each attempt to connect to it leaves an entry for two minutes, and
//! a later connection that gets the same source port follows that entry and times out.
//!
//! Endpoints are removed often, and a large table is slow to list, so changes of the rules do not wait for this.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use pintle_api::family::Family;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_dataplane::reachability::Unreachable;
use tokio::sync::watch;

use super::model::{Back, Front, Model, Protocol};
use crate::limits::{PROXY_VERIFY_MAX, PROXY_VERIFY_SHARE};
use crate::network::conntrack::{Conntrack, Flow};
use crate::network::limits::{CONNTRACK_HANDSHAKE_DELAY, CONNTRACK_REMOVED_PORTS, CONNTRACK_RETRY};
use crate::network::local_addresses;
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
    /// The frontends that wait for a sweep after their removal. Something else may serve their addresses now, as the
    /// agent does for DNS.
    removed: BTreeSet<Front>,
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

        let removed: BTreeSet<Front> =
            self.routes.keys().filter(|front| !routes.contains_key(front)).copied().collect();
        if !removed.is_empty() {
            self.request_sweep_with(removed);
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

    fn request_sweep_with(&mut self, removed: BTreeSet<Front>) {
        let room = CONNTRACK_REMOVED_PORTS.saturating_sub(self.removed.len());
        self.removed.extend(removed.into_iter().take(room));
        self.request_sweep(Due::AfterPause);
    }
}

#[derive(Debug, thiserror::Error)]
enum SweepError {
    #[error(transparent)]
    Conntrack(#[from] ProgramError),
    #[error("cannot list the node's addresses")]
    Addresses(#[from] std::io::Error),
}

/// Whether `flow` was translated to an endpoint that its frontend no longer has. `local` has the node's addresses.
fn is_stale(flow: &Flow, routes: &Routes, removed: &BTreeSet<Front>, local: &BTreeSet<IpAddr>) -> bool {
    let destination = Back { address: flow.to, port: flow.port };
    if flow.reply_source == destination {
        return false;
    }

    let mut fronts = vec![Front::Address(flow.to, Protocol::Tcp, flow.port)];
    if local.contains(&flow.to) && !flow.to.is_loopback() {
        fronts.push(Front::Node(Protocol::Tcp, flow.port));
    }
    match fronts.iter().find_map(|front| routes.get(front)) {
        Some(backs) => !backs.contains(&flow.reply_source),
        None => fronts.iter().any(|front| removed.contains(front)),
    }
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
                tracing::warn!(error = %Chain(error), "cannot delete stale conntrack entries of TCP endpoints");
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

/// A sweep that fails stays due, unless `conntrack` is not installed.
async fn sweep(conntrack: &Conntrack, family: Family, endpoints: &watch::Sender<Endpoints>) -> Result<(), SweepError> {
    let mut removed = BTreeSet::new();
    endpoints.send_modify(|endpoints| {
        endpoints.due = Due::Never;
        removed.append(&mut endpoints.removed);
    });

    let result = delete_stale(conntrack, family, endpoints, &removed).await;
    match &result {
        Ok(()) => (),
        Err(SweepError::Conntrack(error)) if error.is_missing() => (),
        Err(_) => endpoints.send_modify(|endpoints| endpoints.request_sweep_with(removed)),
    }
    result
}

async fn delete_stale(
    conntrack: &Conntrack,
    family: Family,
    endpoints: &watch::Sender<Endpoints>,
    removed: &BTreeSet<Front>,
) -> Result<(), SweepError> {
    let before = Arc::clone(&endpoints.borrow().routes);
    clock::sleep(CONNTRACK_HANDSHAKE_DELAY).await;
    let mut flows = conntrack.list_handshakes(family).await?;
    let local = local_addresses()?.into_iter().map(|(_, address)| address).collect();

    // An endpoint may have come back, and one that was removed in the meantime has not had its delay.
    let after = Arc::clone(&endpoints.borrow().routes);
    flows.retain(|flow| is_stale(flow, &before, removed, &local) && is_stale(flow, &after, removed, &local));
    Ok(conntrack.forget_handshakes(family, &flows).await?)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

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
            sh("ip link add eth9 up type bridge && ip address add 192.0.2.1/32 dev eth9").await;
            let cases = [
                ("removed endpoint", "10.96.0.5 --dport 80 -r 10.244.0.1 --reply-port-src 80", false),
                ("changed target port", "10.96.0.5 --dport 80 -r 10.244.0.2 --reply-port-src 81", false),
                ("removed from a node port", "192.0.2.1 --dport 30080 -r 10.244.0.2 --reply-port-src 80", false),
                ("removed frontend", "10.96.0.10 --dport 53 -r 10.244.0.1 --reply-port-src 80", false),
                ("another proxy", "10.96.0.6 --dport 30080 -r 10.244.0.2 --reply-port-src 80", true),
                ("loopback", "127.0.0.1 --dport 30080 -r 10.244.0.2 --reply-port-src 80", true),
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
            let dns = Model::from([(Front::Address(IpAddr::from([10, 96, 0, 10]), Protocol::Tcp, 53), route(&[1]))]);
            let endpoints = watch::Sender::new(Endpoints::default());
            endpoints.send_modify(|endpoints| endpoints.update(&dns, &Unreachable::default()));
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
