//! Why consensus is slow or has no leader, and which components fail, for `pintle status` and the alerts.
//!
//! Each server reports on the store's client port, which witnesses have too, and which admits only administrators and
//! servers. Invariant: a report needs no leader, no disk and no API server.

mod plan;

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures::future::join_all;
use http::header::CONTENT_TYPE;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::task::{Group, Outage};
use pintle_common::admin_api::ClusterStatus;
use pintle_common::https::Https;
use pintle_raft as raft;
use pintle_store::Store;
use serde::{Deserialize, Serialize};

use crate::limits;
pub use plan::Findings;
use plan::{FileHealth, Probe, Report, Sample, Samples};

const PATH: &str = "/pintle/v1/consensus";

/// The response to `GET` on [`pintle_common::admin_api::ROOT`]. Older releases send no findings, and ignore them.
#[derive(Debug, Serialize, Deserialize)]
pub struct CheckedStatus {
    #[serde(flatten)]
    pub cluster: ClusterStatus,
    #[serde(default)]
    pub findings: Findings,
    /// What each server has turned off, by its name.
    #[serde(default)]
    pub disabled: std::collections::BTreeMap<String, Vec<String>>,
    /// The security settings of each server that records them, by its name.
    #[serde(default)]
    pub protections: std::collections::BTreeMap<String, Vec<String>>,
    /// The history of the server that responds, once it has data.
    #[serde(default)]
    pub history: Option<crate::view::History>,
    /// What runs at the address of a member in its place, by the member's name. These count as down.
    #[serde(default)]
    pub foreign: std::collections::BTreeMap<String, String>,
    /// The servers that cannot record their membership outside their data directory.
    #[serde(default)]
    pub unrecorded: Vec<String>,
    /// A sentence about an upgrade that runs or has stopped.
    #[serde(default)]
    pub upgrade: Option<String>,
    /// What the backups can restore.
    #[serde(default)]
    pub restorable: Option<crate::backup::restorable::Restorable>,
    /// When each server last restored the backups as a test, by its name.
    #[serde(default)]
    pub verified: std::collections::BTreeMap<String, jiff::Timestamp>,
    /// The unfinished rotation, also if it is of a kind that [`ClusterStatus`] cannot name.
    #[serde(default)]
    pub rotation: Option<crate::view::RotationKind>,
}

/// Observes this server's Raft. Cheap to clone.
#[derive(Clone)]
pub struct Monitor {
    name: String,
    store: Store,
    raft: raft::Handle,
    samples: Arc<Mutex<Samples>>,
}

impl Monitor {
    /// Takes samples until `group` stops.
    pub fn start(name: &str, store: &Store, raft: &raft::Handle, group: &Group) -> Self {
        let monitor = Self { name: name.to_owned(), store: store.clone(), raft: raft.clone(), samples: Arc::default() };
        group.spawn_until_stopped("consensus-health", monitor.clone().take_samples());
        monitor
    }

    /// The route that [`check`] requests.
    pub fn routes(&self) -> Router {
        Router::new().route(PATH, get(serve_report)).with_state(self.clone())
    }

    pub fn has_slow_syncs(&self) -> bool {
        self.samples.lock().has_slow_syncs()
    }

    pub fn has_frequent_elections(&self) -> bool {
        self.recent_elections() >= limits::FREQUENT_ELECTIONS
    }

    /// Internal. The state of this server's damaged files in a few words, if it has any.
    #[doc(hidden)]
    pub fn damage(&self) -> Option<String> {
        self.files().damage_summary()
    }

    fn files(&self) -> FileHealth {
        let damage = self.raft.damage().borrow().clone();
        FileHealth {
            damage,
            damaged_directories: self.store.damaged_directories(),
            is_short_of_space: self.store.is_short_of_space(),
        }
    }

    fn recent_elections(&self) -> usize {
        self.samples.lock().elections()
    }

    async fn take_samples(self) {
        loop {
            let sample = Sample { term: self.raft.status().term, sync_time: self.raft.sync_time() };
            self.samples.lock().record(sample);
            clock::sleep(limits::HEALTH_SAMPLE_INTERVAL).await;
        }
    }

    async fn report(&self) -> Report {
        // A read outlasts an ordinary election. It also finds a stalled database, which the log's syncs do not show.
        let read = clock::timeout(limits::HEALTH_READ_TIMEOUT, self.raft.read_index()).await;
        let read_failed = !matches!(read, Ok(Ok(_)));

        let status = self.raft.status();
        let named = |(id, cause): (u64, String)| Some((status.peer(id)?.name.clone(), cause));
        Report {
            name: self.name.clone(),
            is_leaderless: read_failed && status.leader.is_none(),
            is_behind: read_failed && status.leader.is_some(),
            sync_millis: u64::try_from(self.raft.sync_time().as_millis()).unwrap_or(u64::MAX),
            recent_elections: self.recent_elections(),
            files: self.files(),
            failing_components: Outage::all()
                .iter()
                .map(|(component, cause)| format!("{component} ({cause})"))
                .collect(),
            unreachable: self.raft.peer_problems().into_iter().filter_map(named).collect(),
        }
    }
}

async fn serve_report(State(monitor): State<Monitor>) -> Response {
    let report = monitor.report().await;
    ([(CONTENT_TYPE, "application/json")], serde_json::json!(report).to_string()).into_response()
}

/// Requests the reports of `voters`, each a name and a client address, and explains them.
pub async fn check(https: &Https, voters: Vec<(String, String)>) -> Findings {
    let probes = voters.into_iter().map(|(name, address)| async move {
        let outcome = probe(https, &name, &address).await;
        (name, outcome)
    });
    let probes = join_all(probes).await;
    plan::findings(&probes.into_iter().collect())
}

/// Like [`Monitor::damage`], for another server. `None` also if it sends no report.
pub(crate) async fn reported_damage(https: &Https, name: &str, address: &str) -> Option<String> {
    let Probe::Reported(report) = probe(https, name, address).await else { return None };
    report.files.damage_summary()
}

async fn probe(https: &Https, name: &str, address: &str) -> Probe {
    match clock::timeout(limits::HEALTH_REPORT_TIMEOUT, https.get_at(address, PATH)).await {
        Ok(Ok((200, body))) => match serde_json::from_slice::<Report>(&body) {
            Ok(report) if report.name == name => Probe::Reported(report),
            Ok(report) => Probe::Failed(format!("server {} has its address {address}", report.name)),
            Err(error) => Probe::Failed(format!("decode the response: {error}")),
        },
        Ok(Ok((404, _))) => Probe::Unsupported,
        Ok(Ok((code, _))) => Probe::Failed(format!("HTTP status {code}")),
        Ok(Err(error)) => Probe::Failed(format!("{error:#}")),
        Err(_) => Probe::Failed(format!("no response from {address} within {:?}", limits::HEALTH_REPORT_TIMEOUT)),
    }
}
