//! Spreads the agents of a large cluster evenly over the servers, also after failovers have gathered them on one.
//!
//! Each agent ranks the servers by a hash of its node's name and their address (rendezvous hashing), and moves to the
//! first that is ready. That needs no coordination, and a server that comes or goes moves only its own share.
//!
//! Invariants: an agent only moves up in its ranking, so it cannot move back and forth between working servers. It
//! returns less and less often to a server that passes its readiness check and then fails. An armed node never moves.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use pintle_base::clock::{self, Instant};
use pintle_base::rng;
use pintle_client::remote::Endpoint;
use pintle_client::{Connection, SharedReflector};
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use super::servers;
use crate::machine::lease::Pace;
use crate::options::NodeOptions;
use crate::readiness::API_READY_PATH;
use crate::{join, limits};

/// Runs for ever.
pub(super) async fn run(
    slices: SharedReflector<EndpointSlice>,
    options: Arc<NodeOptions>,
    connection: Connection,
    pace: watch::Receiver<Pace>,
) {
    // The agent does not start with invalid addresses.
    let Ok(configured) = join::endpoints(&options.servers) else { return };
    let mut server = connection.current();
    let mut hold_down = HoldDown::default();
    loop {
        let current = server.borrow_and_update().clone();
        match clock::timeout(hold_down.remaining(clock::now()) + random_delay(), server.changed()).await {
            // The delay starts again: after a failover, the servers have enough to do.
            Ok(Ok(())) => {
                hold_down.lost(clock::now());
                continue;
            }
            Ok(Err(_)) => return,
            Err(_) => (),
        }

        // One server carries a small cluster easily, and its short timeouts leave less room for a move.
        let is_large = pace.borrow().renew >= limits::LARGE_CLUSTER_RENEW;
        // A move can cost a renewal of the fencing lease. With slow disks, the lease would end before the next.
        let is_armed = options.fencing.lock().holder.is_armed();
        let Some(current) = current.filter(|_| is_large && !is_armed) else { continue };

        let listed = servers::addresses(&slices.in_namespace("default"));
        let known =
            if listed.is_empty() { configured.clone() } else { listed.into_iter().map(Endpoint::from).collect() };
        let candidates = preferred(&options.node_name, known, &current);
        move_to_first(&connection, &mut server, candidates, &mut hold_down).await;
    }
}

fn random_delay() -> Duration {
    let spread = limits::REBALANCE_LATEST - limits::REBALANCE_EARLIEST;
    limits::REBALANCE_EARLIEST + rng::jitter(spread, 1.0) - spread
}

/// Moves to the first of the `candidates` that is ready, and records that in `hold_down`. `server` has then seen the change.
async fn move_to_first(
    connection: &Connection,
    server: &mut watch::Receiver<Option<Endpoint>>,
    candidates: Vec<Endpoint>,
    hold_down: &mut HoldDown,
) {
    for endpoint in candidates {
        // After a failover, the remaining candidates may be worse than the new server.
        if server.has_changed().unwrap_or(true) {
            break;
        }
        match connection.move_to(endpoint.clone(), API_READY_PATH).await {
            Ok(()) => {
                hold_down.moved(clock::now());
                let is_in_use = server.wait_for(|now| now.as_ref() == Some(&endpoint));
                if clock::timeout(limits::REBALANCE_EARLIEST, is_in_use).await.is_err() {
                    // The new connection was lost before this task saw it.
                    hold_down.lost(clock::now());
                }
                return;
            }
            Err(reason) => tracing::debug!(%endpoint, reason, "cannot move to the preferred server"),
        }
    }
}

/// Delays the next move if the connection was lost soon after the last one. Pure.
#[derive(Default)]
struct HoldDown {
    /// When the live connection was moved to its server.
    moved_at: Option<Instant>,
    /// The last pause, and its end.
    pause: Option<(Duration, Instant)>,
}

impl HoldDown {
    fn moved(&mut self, now: Instant) {
        self.moved_at = Some(now);
    }

    fn lost(&mut self, now: Instant) {
        let Some(moved_at) = self.moved_at.take() else { return };
        if now - moved_at >= limits::REBALANCE_PROVEN {
            self.pause = None;
            return;
        }

        let pause = match self.pause {
            Some((last, _)) => (last * 2).min(limits::REBALANCE_HOLD_DOWN_MAX),
            None => limits::REBALANCE_HOLD_DOWN,
        };
        self.pause = Some((pause, now + pause));
    }

    fn remaining(&self, now: Instant) -> Duration {
        self.pause.map_or(Duration::ZERO, |(_, end)| end.saturating_duration_since(now))
    }
}

/// Returns the `servers` that `node` prefers to `current`, the best first.
fn preferred(node: &str, mut servers: Vec<Endpoint>, current: &Endpoint) -> Vec<Endpoint> {
    servers.sort_by_cached_key(|server| Sha256::digest(format!("{node} {server}")).to_vec());

    // Behind a name or a load balancer, the current server is unknown. If agents then tried every server, all would
    // gather on those that they reach directly.
    let better = servers.iter().position(|server| server == current).unwrap_or(1);
    servers.truncate(better);
    servers
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const NODES: usize = 3000;

    fn server(number: usize) -> Endpoint {
        format!("10.0.0.{number}").parse().expect("an endpoint")
    }

    /// Lets each node make its move, and returns how many did.
    fn rebalance(placement: &mut [Endpoint], known: &[Endpoint], ready: &[Endpoint]) -> usize {
        let mut moves = 0;
        for (number, current) in placement.iter_mut().enumerate() {
            let candidates = preferred(&format!("node-{number}"), known.to_vec(), current);
            if let Some(target) = candidates.into_iter().find(|server| ready.contains(server)) {
                *current = target;
                moves += 1;
            }
        }
        moves
    }

    #[track_caller]
    fn assert_even(placement: &[Endpoint], servers: usize) {
        let mut counts: BTreeMap<&Endpoint, usize> = BTreeMap::new();
        for server in placement {
            *counts.entry(server).or_default() += 1;
        }
        let share = NODES / servers;
        assert_eq!(counts.len(), servers);
        assert!(counts.values().all(|count| count.abs_diff(share) < share / 10), "{counts:?}");
    }

    #[test]
    fn agents_spread_evenly_and_then_stay() {
        let servers = [1, 2, 3].map(server);
        let mut placement = vec![server(1); NODES];
        rebalance(&mut placement, &servers, &servers);
        assert_even(&placement, 3);
        assert_eq!(rebalance(&mut placement, &servers, &servers), 0);
    }

    #[test]
    fn server_that_becomes_ready_moves_only_its_own_share() {
        let servers = [1, 2, 3].map(server);
        let mut placement = vec![server(1); NODES];
        rebalance(&mut placement, &servers, &servers[..2]);
        assert_even(&placement, 2);

        let moves = rebalance(&mut placement, &servers, &servers);
        assert_even(&placement, 3);
        assert_eq!(moves, placement.iter().filter(|current| **current == server(3)).count());
    }

    #[test]
    fn agents_behind_a_load_balancer_do_not_gather_on_the_one_reachable_server() {
        let servers = [1, 2, 3].map(server);
        let mut placement = vec![server(100); NODES];
        let moves = rebalance(&mut placement, &servers, &servers[..1]);
        assert!(moves.abs_diff(NODES / 3) < NODES / 30, "{moves}");
    }

    #[test]
    fn flapping_server_is_tried_less_and_less_often_until_it_lasts() {
        let mut hold_down = HoldDown::default();
        let mut now = clock::now();
        hold_down.lost(now);
        assert_eq!(hold_down.remaining(now), Duration::ZERO, "an ordinary failover");

        let mut minutes_after = |lasts: Duration| {
            now += hold_down.remaining(now);
            hold_down.moved(now);
            now += lasts;
            // A failover may take several attempts.
            hold_down.lost(now);
            hold_down.lost(now);
            hold_down.remaining(now).as_secs() / 60
        };
        assert_eq!([Duration::from_secs(60); 7].map(&mut minutes_after), [10, 20, 40, 80, 160, 240, 240]);
        assert_eq!(minutes_after(limits::REBALANCE_PROVEN), 0);
        assert_eq!(minutes_after(Duration::from_secs(60)), 10);
    }

    #[test]
    fn delay_is_within_its_limits() {
        let range = limits::REBALANCE_EARLIEST..=limits::REBALANCE_LATEST;
        assert!((0..1000).all(|_| range.contains(&random_delay())));
    }
}
