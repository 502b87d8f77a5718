//! Keeps the agent's list of servers current, from the endpoints of the Service `kubernetes`. These are part of the
//! checkpoint, so an agent also restarts after all its configured servers were replaced. Leaves a server that has no
//! quorum.
//!
//! Invariant: configured addresses stay in the list. A server of another history cannot change it ([`super::history`]).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use pintle_base::backoff::Backoff;
use pintle_base::clock::{self, Instant};
use pintle_client::remote::Endpoint;
use pintle_client::{Connection, SharedReflector};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::join;
use crate::options::NodeOptions;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before an unreachable server is probed again.
const PROBE_RETRY: Duration = Duration::from_secs(30);
/// Debounce, because other Services' slices change often in a large cluster.
const SETTLE: Duration = Duration::from_millis(250);
/// Longer than a server waits for its store before it fails the check.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff between two failovers. If no server has a quorum, thousands of agents must not keep reconnecting.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// How long an agent waits for the second starting server in a row, or for the first after an outage.
const STARTING_PATIENCE: Duration = Duration::from_secs(120);
/// An agent that has no connection for this long has tried every server.
const OUTAGE: Duration = Duration::from_secs(20);

/// Runs for ever.
pub(super) async fn follow(slices: SharedReflector<EndpointSlice>, options: Arc<NodeOptions>, connection: Connection) {
    let Ok(configured) = join::endpoints(&options.servers) else { return };
    let mut changes = slices.changes();
    let (mut listed, mut learned) = (BTreeSet::new(), BTreeSet::new());
    let mut next_probe = clock::now();
    loop {
        let mut current = addresses(&slices.in_namespace("default"));
        let is_listed = !current.is_empty();
        current.retain(|address| !configured.contains(&Endpoint::from(*address)));
        if is_listed && (current != listed || (current != learned && clock::now() >= next_probe)) {
            // A node behind a load balancer may reach no server directly; trying them would slow down every failover.
            let reachable = reachable(&current, &learned).await;
            if reachable != learned {
                tracing::info!(servers = ?reachable, "servers changed, beside the configured ones");
                let all = configured.iter().cloned().chain(reachable.iter().copied().map(Endpoint::from));
                connection.set_endpoints(all.collect()).await;
            }
            (listed, learned, next_probe) = (current, reachable, clock::now() + PROBE_RETRY);
        }
        tokio::select! {
            () = changes.changed() => clock::sleep(SETTLE).await,
            () = clock::sleep(PROBE_RETRY), if listed != learned => (),
        }
    }
}

/// Why a server is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unready {
    /// Its store works, but it is filling its watch cache.
    Starting,
    Other,
}

impl Unready {
    /// `report` is the body of a failed `/readyz`.
    fn of(report: &str) -> Self {
        let has = |start: &str| report.lines().any(|line| line.starts_with(start));
        if has("[+]etcd-readiness ok") && has("[-]informer-sync ") { Self::Starting } else { Self::Other }
    }
}

/// Decides when to leave a server that is not ready. Pure.
struct Failovers {
    /// Why and when the last server was left.
    last: Option<(Unready, Instant)>,
    backoff: Backoff,
}

impl Failovers {
    fn new() -> Self {
        Self { last: None, backoff: Backoff::new(FIRST_PAUSE, LONGEST_PAUSE) }
    }

    /// Records that there has been no connection `since` then.
    fn disconnected(&mut self, since: Instant, now: Instant) {
        // All servers are down, so the next one will be starting, and so will the others.
        if now - since > OUTAGE {
            self.last = Some((Unready::Starting, now));
        }
    }

    /// Returns true if the agent is to leave its server, and records that.
    fn leave(&mut self, why: Unready, now: Instant) -> bool {
        // If the last server was starting too, probably all are. Moving on would only slow them down with handshakes.
        let was_starting = self.last.is_some_and(|(why, at)| why == Unready::Starting && now - at <= STARTING_PATIENCE);
        if why == Unready::Starting && was_starting {
            return false;
        }
        if self.last.replace((why, now)).is_none_or(|(_, at)| now - at > LONGEST_PAUSE * 2) {
            self.backoff.reset();
        }
        true
    }
}

/// A server that is cut off from the others, or was removed, still responds to pings, and the node would become
/// NotReady on it. `is_late` is notified when the node's Lease is not renewed in time. A server that is only slow is
/// not left.
pub(super) async fn leave_without_quorum(connection: Connection, is_late: Arc<Notify>) {
    let (client, mut server) = (connection.kube_client(), connection.current());
    let (mut failovers, mut unchanged_since) = (Failovers::new(), clock::now());
    loop {
        is_late.notified().await;
        if server.has_changed().unwrap_or(true) {
            unchanged_since = clock::now();
        }
        let Some(endpoint) = server.borrow_and_update().clone() else {
            failovers.disconnected(unchanged_since, clock::now());
            continue;
        };
        let Ok(Some(why)) = clock::timeout(READY_TIMEOUT, check_readiness(&client)).await else { continue };
        if server.has_changed().unwrap_or(true) {
            continue;
        }
        if failovers.leave(why, clock::now()) {
            tracing::warn!(%endpoint, ?why, "the server is not ready, and may have no quorum; trying another one");
            connection.leave_server().await;
        }
        clock::sleep(failovers.backoff.next_delay()).await;
    }
}

/// Returns `None` unless the server reports that it is not ready.
async fn check_readiness(client: &kube::Client) -> Option<Unready> {
    let mut request = http::Request::new(kube::client::Body::empty());
    *request.uri_mut() = http::Uri::from_static(crate::readiness::API_READY_PATH);
    let response = client.send(request).await.ok()?;
    if response.status() != http::StatusCode::INTERNAL_SERVER_ERROR {
        return None;
    }
    let report = response.into_body().collect_bytes().await.unwrap_or_default();
    Some(Unready::of(&String::from_utf8_lossy(&report)))
}

/// Returns the addresses of `listed` that are `known` or accept a connection.
async fn reachable(listed: &BTreeSet<SocketAddr>, known: &BTreeSet<SocketAddr>) -> BTreeSet<SocketAddr> {
    let probe = async |address: &SocketAddr| {
        let accepts = async || matches!(clock::timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)));
        (known.contains(address) || accepts().await).then_some(*address)
    };
    join_all(listed.iter().map(probe)).await.into_iter().flatten().collect()
}

/// The addresses in those `slices` of the default namespace that belong to the Service `kubernetes`.
pub(super) fn addresses(slices: &[Arc<EndpointSlice>]) -> BTreeSet<SocketAddr> {
    let mut found = BTreeSet::new();
    for slice in slices {
        let service = slice.metadata.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/service-name"));
        let port = slice.ports.iter().flatten().find_map(|port| u16::try_from(port.port?).ok());
        let (Some("kubernetes"), Some(port)) = (service.map(String::as_str), port) else { continue };
        let ips = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
        found.extend(ips.filter_map(|ip| Some(SocketAddr::new(ip.parse().ok()?, port))));
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_agent_leaves_one_starting_server_but_waits_for_the_next() {
        let report =
            |store| format!("[+]ping ok\n{store}\n[-]informer-sync failed: reason withheld\nreadyz check failed\n");
        let starting = Unready::of(&report("[+]etcd-readiness ok"));
        let cut_off = Unready::of(&report("[-]etcd-readiness failed: reason withheld"));
        assert_eq!([starting, cut_off, Unready::of("")], [Unready::Starting, Unready::Other, Unready::Other]);
        let (mut failovers, began) = (Failovers::new(), clock::now());
        let steps = [(starting, 0), (starting, 10), (starting, 121), (cut_off, 122), (cut_off, 123), (starting, 124)];
        let leaves = steps.map(|(why, second)| failovers.leave(why, began + Duration::from_secs(second)));
        assert_eq!(leaves, [true, false, true, true, true, true]);
    }

    #[test]
    fn after_an_outage_an_agent_waits_at_the_first_starting_server() {
        let leaves = |down: Duration, why| {
            let (mut failovers, began) = (Failovers::new(), clock::now());
            failovers.disconnected(began, began + down);
            failovers.leave(why, began + down + Duration::from_secs(30))
        };
        assert!(!leaves(OUTAGE * 15, Unready::Starting));
        assert!(leaves(OUTAGE * 15, Unready::Other));
        assert!(leaves(OUTAGE / 2, Unready::Starting));
    }

    #[test]
    fn only_endpoints_of_the_kubernetes_service_are_servers() {
        let slice = |service: &str, ip: &str, port: u16| {
            let slice = json!({
                "metadata": {"labels": {"kubernetes.io/service-name": service}}, "addressType": "IPv4",
                "endpoints": [{"addresses": [ip]}], "ports": [{"port": port}],
            });
            Arc::new(serde_json::from_value(slice).expect("a slice"))
        };
        let slices =
            [slice("kubernetes", "10.0.0.1", 6443), slice("kubernetes", "fd00::2", 7443), slice("web", "10.0.0.3", 80)];
        let found: Vec<String> = addresses(&slices).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["10.0.0.1:6443", "[fd00::2]:7443"]);
    }
}
