//! Keeps the agent's connection away from servers of another history. [`crate::history`] has the rules.
//!
//! Invariant: a refused server receives no request but the one for its history, so it changes no cache of the agent:
//! no pod, no volume, and no list of servers.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::StatusCode;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_client::remote::Endpoint;
use pintle_client::remote::gate::{Gate, GateResponse};
use tokio::sync::watch;

use crate::history::{self, History, Relation};
use crate::{blocking, checkpoint};

/// How long a new history is written before the server is used anyway. A stalled disk must not cut off the node.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct HistoryGate {
    data_dir: PathBuf,
    state: Mutex<State>,
    /// Counts the restores that this process has followed.
    restores: watch::Sender<u64>,
}

struct State {
    /// `None` until a server names its history.
    known: Option<History>,
    /// Whether `known` is on disk, or on its way there.
    is_saved: bool,
    /// The history for which each server was last refused, so that it is logged once.
    refused: BTreeMap<Endpoint, u64>,
}

impl HistoryGate {
    pub(crate) async fn open(data_dir: PathBuf) -> Arc<Self> {
        let path = data_dir.clone();
        let known = blocking::run(move || checkpoint::history::saved_history(&path)).await;

        let state = State { known, is_saved: known.is_some(), refused: BTreeMap::new() };
        Arc::new(Self { data_dir, state: Mutex::new(state), restores: watch::Sender::default() })
    }

    pub(crate) fn restores(&self) -> watch::Receiver<u64> {
        self.restores.subscribe()
    }

    /// Follows the history of a server that was admitted. Returns what must be saved.
    fn adopt(&self, offered: History) -> Option<History> {
        let mut state = self.state.lock();
        let relation = state.known.map(|known| offered.relation_to(&known));
        if relation == Some(Relation::Successor) {
            tracing::warn!(history = format!("{:016x}", offered.id), "the cluster was restored; following it");
            self.restores.send_modify(|count| *count += 1);
        }
        if relation != Some(Relation::Same) {
            state.known = Some(offered);
            state.is_saved = false;
        }

        let was_saved = std::mem::replace(&mut state.is_saved, true);
        if was_saved { None } else { state.known }
    }

    async fn save(&self, history: History) {
        let data_dir = self.data_dir.clone();
        let saving = blocking::run(move || checkpoint::history::save(&data_dir, &history));
        if let Ok(Err(error)) = clock::timeout(SAVE_TIMEOUT, saving).await {
            tracing::warn!(%error, "the cluster's history is not saved; after a restart, the agent may follow another");
            self.state.lock().is_saved = false;
        }
    }
}

impl Gate for HistoryGate {
    fn path(&self) -> &'static str {
        history::PATH
    }

    fn check(&self, endpoint: &Endpoint, response: &GateResponse) -> Result<(), String> {
        let Some(offered) = decode(response)? else { return Ok(()) };
        let mut state = self.state.lock();
        let Some(reason) = state.known.and_then(|known| offered.refusal(&known, &self.data_dir)) else {
            state.refused.remove(endpoint);
            return Ok(());
        };

        if state.refused.insert(endpoint.clone(), offered.id) != Some(offered.id) {
            tracing::error!(%endpoint, reason, "refused a server of another history; pods go on running");
        }
        Err(reason)
    }

    fn enter<'a>(&'a self, response: &'a GateResponse) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Ok(Some(offered)) = decode(response) else { return };
            if let Some(history) = self.adopt(offered) {
                self.save(history).await;
            }
        })
    }
}

/// Returns `None` for a server of a release that does not name its history, which must stay usable. Such a server
/// denies the path, does not find it, or is still starting.
fn decode(response: &GateResponse) -> Result<Option<History>, String> {
    if response.status.is_client_error() {
        return Ok(None);
    }
    if response.status != StatusCode::OK {
        return Err(format!("it does not name its history: HTTP status {}", response.status));
    }

    match serde_json::from_slice(&response.body) {
        Ok(Some(history)) => Ok(Some(history)),
        Ok(None) => Err("it has no data yet".to_owned()),
        Err(error) => Err(format!("its history cannot be decoded: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join::identity::testing;

    const FOUNDED: History = History { id: 1, cluster: 7, revision: 50, parent: None, is_rehearsal: false };
    const RESTORED: History = History { id: 2, revision: 1_000_000_050, ..FOUNDED };

    fn response(code: u16, body: &str) -> GateResponse {
        GateResponse { status: StatusCode::from_u16(code).expect("a status"), body: body.to_owned().into() }
    }

    fn of(history: History) -> GateResponse {
        response(200, &serde_json::to_string(&history).expect("JSON"))
    }

    /// Does what a connection does, and returns whether the server is used.
    async fn connect(gate: &HistoryGate, response: GateResponse) -> bool {
        let is_admitted = gate.check(&"10.0.0.1".parse().expect("an endpoint"), &response).is_ok();
        if is_admitted {
            gate.enter(&response).await;
        }
        is_admitted
    }

    #[tokio::test]
    async fn history_survives_a_restart_and_a_server_of_a_release() {
        let dir = tempfile::tempdir().expect("directory");
        let gate = HistoryGate::open(dir.path().to_owned()).await;
        assert!(connect(&gate, of(FOUNDED)).await);
        assert!(connect(&gate, of(RESTORED)).await);
        assert!(connect(&gate, of(RESTORED)).await);
        assert_eq!(*gate.restores().borrow(), 1);
        for code in [401, 403, 404, 429] {
            assert!(connect(&gate, response(code, "{}")).await, "{code}");
        }

        let restarted = HistoryGate::open(dir.path().to_owned()).await;
        assert!(!connect(&restarted, of(FOUNDED)).await);
        assert!(connect(&restarted, of(RESTORED)).await);
    }

    #[tokio::test]
    async fn server_that_cannot_name_its_history_is_not_used() {
        let dir = tempfile::tempdir().expect("directory");
        let gate = HistoryGate::open(dir.path().to_owned()).await;
        for (code, body) in [(200, "null"), (200, "{}"), (200, "<html>"), (504, "")] {
            assert!(!connect(&gate, response(code, body)).await, "{code} {body}");
        }
    }

    #[tokio::test]
    async fn joining_again_forgets_the_history_and_a_renewal_does_not() {
        let dir = tempfile::tempdir().expect("directory");
        let store_certificate = || testing::made("system:node:w1", 2100).store(dir.path()).expect("stored");
        store_certificate();
        checkpoint::history::save(dir.path(), &FOUNDED).expect("saved");

        store_certificate();
        assert_eq!(checkpoint::history::saved_history(dir.path()), Some(FOUNDED));

        std::fs::remove_file(dir.path().join("pki/client.pem")).expect("removed");
        store_certificate();
        assert_eq!(checkpoint::history::saved_history(dir.path()), None);
    }
}
