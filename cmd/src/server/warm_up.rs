//! The warm-up of a server: it fills its informers once the nodes are admitted, and does not lead meanwhile if another
//! server could run the controllers at once.
//!
//! After a restart, a large cluster's watch cache and informers take many seconds to fill. The server votes meanwhile,
//! and cannot refuse an election: it may be the only member left with the newest entries.
//!
//! Invariant: leadership moves only from a cold server to a warm one, so it cannot bounce between them.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{self, BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use http::{Request, StatusCode};
use kube::client::Body;
use pintle_api::status::Status;
use pintle_apiserver::endpoints::mounts::{Access, Mount};
use pintle_apiserver::protocol::negotiate;
use pintle_apiserver::types::Response;
use pintle_apiserver::{ApiServer, Collector, Local};
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_client::{LeaderGate, Reflectors};
use pintle_raft as raft;
use tower::{Service, ServiceExt};

/// Responds with 200 while this server's caches are filled, and otherwise with 503.
const PATH: &str = "/pintle/v1/warm";
/// The wait before each attempt to hand over. A small cluster's caches fill sooner.
const HANDOVER_DELAY: Duration = Duration::from_millis(300);
/// The longest time for which queued nodes delay the informers, and with them the controllers.
const NODE_ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_BYTES: usize = 1024;

/// Returns `local` for the informers. After a start, its requests wait until the queued nodes are admitted:
/// decoding all pods would otherwise take half of the CPU that they need.
pub(super) fn delay_until_nodes_admitted(
    api: &ApiServer,
    local: Local,
) -> impl Service<Request<Body>, Response = Response, Error = Infallible, Future: Send> + Clone + Send + Sync + use<> {
    let api = api.clone();
    let admitted = async move { api.nodes_admitted(NODE_ADMISSION_TIMEOUT).await }.boxed().shared();
    tower::service_fn(move |request: Request<Body>| {
        let (admitted, local) = (admitted.clone(), local.clone());
        admitted.then(|()| local.oneshot(request))
    })
}

/// `reflectors` must already have the informers of the controllers and the scheduler.
pub(super) fn start(api: &ApiServer, raft: &raft::Handle, reflectors: Reflectors, gate: LeaderGate, group: &Group) {
    let has_informers = Arc::new(AtomicBool::new(false));
    let shown = Arc::clone(&has_informers);
    let server = api.clone();
    let serve = move |_| -> BoxFuture<'static, Response> {
        Box::pin(future::ready(response(shown.load(Ordering::Relaxed) && server.is_cache_ready())))
    };
    api.mount(Mount { path: PATH, access: Access::Authenticated, serve: Arc::new(serve) });
    let (raft, peers) = (raft.clone(), api.collector());
    group.spawn_until_stopped("warm-up", async move {
        hand_over_until(reflectors.ready(), gate, || hand_over(&raft, &peers)).await;
        has_informers.store(true, Ordering::Relaxed);
    });
}

/// Whether the server `name` reports in time that it is warm.
pub(super) async fn is_warm(peers: &Collector, name: &str) -> bool {
    matches!(clock::timeout(PROBE_TIMEOUT, peers.of_server(name, PATH, PROBE_BYTES)).await, Ok(Ok(_)))
}

fn response(is_warm: bool) -> Response {
    match is_warm {
        true => negotiate::bytes_response(StatusCode::OK, "text/plain; charset=utf-8", "ok"),
        false => negotiate::status_response(&Status::service_unavailable("this server is filling its caches")),
    }
}

/// Calls `hand_over` repeatedly while this server leads. Returns when `warm` resolves.
async fn hand_over_until<F: Future>(warm: impl Future<Output = ()>, mut gate: LeaderGate, hand_over: impl Fn() -> F) {
    let attempts = async {
        while gate.leading().await.is_some() {
            clock::sleep(HANDOVER_DELAY).await;
            if gate.current().leading {
                hand_over().await;
            }
        }
        future::pending().await
    };
    tokio::select! {
        biased;
        () = warm => (),
        () = attempts => (),
    }
}

/// Transfers leadership to the first voter that reports that it is warm. Witnesses and older releases never do.
async fn hand_over(raft: &raft::Handle, peers: &Collector) {
    let status = raft.status();
    let probe = |voter: &raft::Peer| {
        let voter = voter.clone();
        async move { is_warm(peers, &voter.name).await.then_some(voter) }
    };
    let probes: FuturesUnordered<_> = status.voters().filter(|voter| voter.id != status.id).map(probe).collect();
    let Some(warm) = probes.filter_map(future::ready).next().await else { return };
    // The request goes to whoever leads, and that may have changed during the probes.
    if raft.status().leader != Some(status.id) {
        return;
    }
    tracing::info!(to = warm.name, "this server leads, but is still filling its caches; transferring leadership");
    if let Err(error) = raft.transfer_leader(Some(warm.id)).await {
        tracing::warn!(%error, "leadership transfer failed; controllers wait for this server's caches");
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use pintle_client::Leadership;
    use tokio::sync::watch;

    use super::*;

    /// Returns the milliseconds at which a server that leads during `leads` tries to hand over.
    async fn attempts(leads: std::ops::Range<u64>, warm_at: u64) -> Vec<u128> {
        let (began, attempts) = (clock::now(), RefCell::new(Vec::new()));
        let at = |millis| clock::sleep_until(began + Duration::from_millis(millis));
        let leadership = watch::Sender::new(Leadership { leading: false, term: 1 });
        let elections = async {
            for (time, leading) in [(leads.start, true), (leads.end, false)] {
                at(time).await;
                leadership.send_replace(Leadership { leading, term: 2 });
            }
        };
        let hand_over = || async { attempts.borrow_mut().push(began.elapsed().as_millis()) };
        tokio::join!(elections, hand_over_until(at(warm_at), LeaderGate::new(leadership.subscribe()), hand_over));
        attempts.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn only_cold_leader_hands_over() {
        assert_eq!(attempts(1000..1700, 9000).await, [1300, 1600], "until it has lost the leadership");
        assert_eq!(attempts(1000..9000, 1700).await, [1300, 1600], "until it is warm");
        assert!(attempts(1000..9000, 1200).await.is_empty(), "a small cluster keeps its leader");
    }
}
