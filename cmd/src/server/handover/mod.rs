//! Moves leadership away from a server whose controllers or scheduler keep failing, although they were restarted.
//!
//! Flow: a watchdog, or the check of the informers → [`Outage`] → [`plan`] → the other servers' reports → Raft.

mod plan;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use http::StatusCode;
use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_apiserver::endpoints::mounts::{Access, Mount};
use pintle_apiserver::protocol::negotiate;
use pintle_apiserver::types::Response;
use pintle_apiserver::{ApiServer, Collector};
use pintle_base::clock;
use pintle_base::task::{Group, Outage};
use pintle_client::{LeaderGate, Reflectors, watchdog};
use pintle_controllers::gateways;
use pintle_diagnose::internal::LEADER_HEALTH_PATH;
use pintle_raft as raft;
use serde::{Deserialize, Serialize};

use super::warm_up;
use plan::{Handover, Leader};

/// Responds with this server's [`Report`]. [`LEADER_HEALTH_PATH`] responds with the leader's.
const PATH: &str = "/pintle/v1/server-health";
/// The components without which a leader does not act.
const COMPONENTS: [&str; 4] = [Outage::CONTROLLERS, Outage::SCHEDULER, Outage::INFORMERS, "apiserver-controllers"];
/// How often a server compares its informers with the API server, which costs a request or two for each kind. A leader
/// takes twice as long to hand over for its informers, so the followers have checked theirs by then.
const INFORMER_CHECK_INTERVAL: Duration = Duration::from_secs(120);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const REPORT_BYTES: usize = 64 << 10;

/// Its JSON crosses versions. Every authenticated user may read it, so it names no objects.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    /// Each failing component, with the cause.
    failing: Vec<String>,
    /// Why the Gateway API cannot be read. Another leader would do no better.
    #[serde(default)]
    gateways: Vec<String>,
    /// The controllers that are turned off, and `scheduler` if that is.
    #[serde(default)]
    disabled: Vec<String>,
    /// Whether the server can be expected to do better than a failing leader.
    can_take_over: bool,
}

struct Server {
    raft: raft::Handle,
    peers: Collector,
    disabled: Vec<String>,
    plan: Mutex<Handover>,
    /// Whether a check of the informers is in progress. It lasts until they have caught up.
    is_catching_up: AtomicBool,
}

pub(super) fn start(
    api: &ApiServer,
    raft: &raft::Handle,
    reflectors: Reflectors,
    gate: LeaderGate,
    disabled: Vec<String>,
    group: &Group,
) {
    let server = Arc::new(Server {
        raft: raft.clone(),
        peers: api.collector(),
        disabled,
        plan: Mutex::default(),
        is_catching_up: AtomicBool::new(false),
    });
    for path in [PATH, LEADER_HEALTH_PATH] {
        let server = Arc::clone(&server);
        let serve = move |_| -> BoxFuture<'static, Response> { Box::pin(Arc::clone(&server).respond(path)) };
        api.mount(Mount { path, access: Access::Authenticated, serve: Arc::new(serve) });
    }
    group.spawn_until_stopped("informer-check", Arc::clone(&server).check_informers(reflectors, gate));
    group.spawn_until_stopped("handover", server.run());
}

impl Server {
    /// Controllers whose informers have stopped look idle, so their watchdogs cannot notice that.
    ///
    /// A follower checks too: with one such informer it would do no better than the leader.
    async fn check_informers(self: Arc<Self>, reflectors: Reflectors, mut gate: LeaderGate) {
        reflectors.ready().await;
        loop {
            clock::sleep(INFORMER_CHECK_INTERVAL).await;
            self.is_catching_up.store(true, Ordering::Relaxed);
            let term = gate.current().term;
            tokio::select! {
                biased;
                // At once on a follower, which reports no outage.
                () = gate.lost(term) => reflectors.catch_up().await,
                () = reflectors.sync_for(Outage::INFORMERS) => (),
            }
            self.is_catching_up.store(false, Ordering::Relaxed);
        }
    }

    async fn run(self: Arc<Self>) {
        loop {
            clock::sleep(plan::CHECK_INTERVAL).await;
            let term = self.raft.status().term;
            let leader = self.judge_leader().await;
            let is_due = self.plan.lock().check(term, leader);
            if is_due {
                self.hand_over(term).await;
            }
        }
    }

    async fn judge_leader(&self) -> Leader {
        if self.raft.status().is_leader() {
            return if self.report().failing.is_empty() { Leader::Works } else { Leader::FailsHere };
        }
        // Other followers have no use for the result.
        let has_handed_over = self.plan.lock().has_handed_over;
        if has_handed_over && self.report_of_leader().await.is_some_and(|report| report.failing.is_empty()) {
            return Leader::Works;
        }
        Leader::Unproven
    }

    async fn hand_over(&self, term: u64) {
        let Some(successor) = self.successor().await else {
            tracing::error!("this leader keeps failing, but no other server would do better; keeping leadership");
            return;
        };
        // The request goes to whoever leads, and that may have changed during the probes.
        if !self.leads_in(term) {
            return;
        }

        let failing = self.report().failing;
        tracing::error!(to = successor.name, ?failing, "this leader keeps failing; transferring leadership");
        let transferred = self.raft.transfer_leader(Some(successor.id)).await;
        if let Err(error) = &transferred {
            tracing::warn!(%error, "leadership transfer failed");
        }
        // A transfer that fails may still have caused an election.
        self.plan.lock().has_handed_over = transferred.is_ok() || !self.leads_in(term);
    }

    fn leads_in(&self, term: u64) -> bool {
        let status = self.raft.status();
        status.is_leader() && status.term == term
    }

    /// Returns a voter that could act at once, and has not failed as leader. Witnesses and older releases send no report.
    async fn successor(&self) -> Option<raft::Peer> {
        let status = self.raft.status();
        let others: Vec<raft::Peer> = status.voters().filter(|voter| voter.id != status.id).cloned().collect();
        for voter in others {
            let Some(report) = self.report_of(&voter.name).await else { continue };
            if report.can_take_over && warm_up::is_warm(&self.peers, &voter.name).await {
                return Some(voter);
            }
        }
        None
    }

    async fn respond(self: Arc<Self>, path: &'static str) -> Response {
        let report = if path == PATH { Some(self.report()) } else { self.report_of_leader().await };
        match report {
            Some(report) => negotiate::json_response(StatusCode::OK, &report),
            None => negotiate::status_response(&Status::service_unavailable("no leader reports its health")),
        }
    }

    fn report(&self) -> Report {
        let outages = Outage::all().into_iter().filter(|(component, _)| COMPONENTS.contains(component));
        let failing: Vec<String> = outages.map(|(component, cause)| format!("{component} ({cause})")).collect();
        let can_take_over = failing.is_empty()
            && Outage::of(watchdog::THREADS).is_empty()
            && !self.plan.lock().has_handed_over
            && !self.is_catching_up.load(Ordering::Relaxed);
        let gateways = Outage::of(gateways::OUTAGE_COMPONENT);
        Report { failing, gateways, disabled: self.disabled.clone(), can_take_over }
    }

    async fn report_of_leader(&self) -> Option<Report> {
        let status = self.raft.status();
        let name = status.peer(status.leader?)?.name.clone();
        self.report_of(&name).await
    }

    async fn report_of(&self, name: &str) -> Option<Report> {
        let body = clock::timeout(REPORT_TIMEOUT, self.peers.of_server(name, PATH, REPORT_BYTES)).await.ok()?.ok()?;
        serde_json::from_slice(&body).ok()
    }
}
