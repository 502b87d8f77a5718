//! A server names its history, and the status leaves out the servers of another one.
//!
//! Member ids and certificates repeat in a restored or newly founded cluster, so a server that responds at a member's
//! address need not be that member. Servers ask each other on the store's client port, which witnesses have too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use futures::future::join_all;
use http::header::CONTENT_TYPE;
use pintle_base::clock;
use pintle_common::https::Https;
use pintle_node::history::{History, PATH};
use pintle_raft as raft;
use serde::{Deserialize, Serialize};

use crate::limits;
use crate::member::Permanent;
use crate::membership::record;
use crate::parts::Parts;
use crate::settings::Settings;
use crate::shared::Shared;
use crate::view::View;

/// Part of the text with which Raft refuses a member of another history, also in earlier releases.
const RAFT_REFUSAL: &str = "another history";

/// Returns `None` until this server has data. Before that, its Raft history id is tentative.
pub fn own(view: &View, raft: &raft::Handle) -> Option<History> {
    if view.cluster_id == 0 {
        return None;
    }

    Some(History {
        id: raft.history_id(),
        cluster: view.cluster_id,
        revision: view.revision,
        parent: view.branch.as_ref().map(|branch| branch.parent),
        is_rehearsal: view.is_rehearsal(),
    })
}

/// A server's response on the store's client port. Its JSON crosses versions.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    history: Option<History>,
    /// Whether it has a [`record`] of its membership.
    is_recorded: bool,
}

/// The route for [`probe`].
pub fn routes(settings: &Settings, shared: &Arc<Shared>, raft: &raft::Handle) -> Router {
    let record = record::path(&settings.pki_dir, &settings.me.name);
    let shared = Arc::clone(shared);
    let raft = raft.clone();

    let serve = move || async move {
        let history = own(&shared.view(), &raft);
        let is_recorded = raft.status().joining || tokio::fs::try_exists(&record).await.unwrap_or(false);
        ([(CONTENT_TYPE, "application/json")], serde_json::json!(Report { history, is_recorded }).to_string())
    };
    Router::new().route(PATH, get(serve))
}

/// The outcome of a request for a [`Report`].
#[derive(Debug)]
pub(crate) enum Probe {
    Reported(Report),
    /// The server runs a release that does not name its history.
    Unsupported,
    Failed,
}

/// Whether the server at a member's address belongs to the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Member,
    /// What it is instead.
    Foreign(String),
    Unknown,
}

impl Probe {
    fn history(&self) -> Option<History> {
        match self {
            Self::Reported(report) => report.history,
            Self::Unsupported | Self::Failed => None,
        }
    }

    /// `raft_problem` is the reason why this server's Raft cannot reach the member, if there is one.
    pub(crate) fn standing(&self, own: Option<&History>, raft_problem: Option<&str>) -> Standing {
        match (self, self.history(), own) {
            (Self::Failed, ..) => Standing::Unknown,
            (Self::Unsupported, ..) if raft_problem.is_some_and(|problem| problem.contains(RAFT_REFUSAL)) => {
                Standing::Foreign("another history of the cluster".to_owned())
            }
            (_, Some(other), Some(own)) if other.id != own.id => Standing::Foreign(other.describe(own)),
            _ => Standing::Member,
        }
    }

    /// Whether the server would not notice the loss of its data.
    pub(crate) fn lacks_record(&self) -> bool {
        matches!(self, Self::Reported(Report { history: Some(_), is_recorded: false }))
    }
}

/// Asks the server with this client address.
pub(crate) async fn probe(https: &Https, address: &str, timeout: Duration) -> Probe {
    match clock::timeout(timeout, https.get_at(address, PATH)).await {
        Ok(Ok((200, body))) => serde_json::from_slice(&body).map_or(Probe::Failed, Probe::Reported),
        Ok(Ok((400..500, _))) => Probe::Unsupported,
        Ok(Ok(_) | Err(_)) | Err(_) => Probe::Failed,
    }
}

/// Whether the member `name` is a server of another history. It is probed only if it has refused this server's Raft.
pub async fn is_foreign(parts: &Parts, name: &str) -> bool {
    let Some(peer) = parts.raft.members().into_iter().map(|member| member.peer).find(|peer| peer.name == name) else {
        return false;
    };
    let problems = parts.raft.peer_problems();
    let refusal = problems.iter().find(|(id, problem)| *id == peer.id && problem.contains(RAFT_REFUSAL));
    let (Some((_, refusal)), Ok(https)) = (refusal, parts.identity.https()) else { return false };

    let probed = probe(&https, &peer.client_addr, limits::HEALTH_REPORT_TIMEOUT).await;
    let own = own(&parts.shared.view(), &parts.raft);
    matches!(probed.standing(own.as_ref(), Some(refusal)), Standing::Foreign(_))
}

/// Tells a server to join if Raft has stopped it because its peers belong to another history. Raft's own message has
/// the steps for a standalone store.
pub fn with_join_advice(mut error: anyhow::Error) -> anyhow::Error {
    if let Some(permanent) = error.downcast_mut::<Permanent>()
        && permanent.message.contains(RAFT_REFUSAL)
    {
        let cause = permanent.message.split(';').next().unwrap_or_default();
        permanent.message = format!(
            "{cause}; if theirs is the right one, join it with `pintle install --join ADDRESS --token TOKEN`, with a \
             token from `pintle token create --server` there"
        );
    }
    error
}

/// Asks `servers`, each a name and a client address, and describes those whose history is not that of the server
/// `reference`. If that one does not respond, the first that does takes its place.
pub async fn foreign(https: &Https, servers: &[(String, String)], reference: &str) -> BTreeMap<String, String> {
    let probes = servers.iter().map(|(_, address)| probe(https, address, limits::HEALTH_REPORT_TIMEOUT));
    let probes: Vec<(&String, Probe)> = servers.iter().map(|(name, _)| name).zip(join_all(probes).await).collect();

    let preferred = probes.iter().filter(|(name, _)| *name == reference);
    let own = preferred.chain(&probes).find_map(|(_, probe)| probe.history());

    let mut foreign = BTreeMap::new();
    for (name, probe) in probes {
        if let Standing::Foreign(what) = probe.standing(own.as_ref(), None) {
            foreign.insert(name.clone(), what);
        }
    }
    foreign
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: History = History { id: 1, cluster: 7, revision: 50, parent: None, is_rehearsal: false };

    fn reported(history: Option<History>) -> Probe {
        Probe::Reported(Report { history, is_recorded: true })
    }

    #[test]
    fn only_a_server_of_the_own_history_is_a_member() {
        let standing = |probe: Probe, problem| probe.standing(Some(&OWN), problem);
        let is_foreign = |standing, want| matches!(standing, Standing::Foreign(what) if what.starts_with(want));
        let refusal = Some("PermissionDenied: this member belongs to another history of the cluster");
        let restored = History { id: 2, revision: 1 << 30, ..OWN };

        assert_eq!(standing(reported(Some(OWN)), refusal), Standing::Member, "Raft's view may be old");
        assert_eq!(standing(reported(None), None), Standing::Member, "it is joining");
        assert_eq!(standing(Probe::Unsupported, Some("timeout")), Standing::Member);
        assert_eq!(standing(Probe::Failed, None), Standing::Unknown);
        assert!(is_foreign(standing(reported(Some(restored)), None), "a later restore"));
        assert!(is_foreign(standing(Probe::Unsupported, refusal), "another history"));
    }

    #[test]
    fn server_that_a_restore_has_left_behind_is_told_to_join() {
        let advice = |message: &str| {
            let exit = pintle_common::exit::Exit::Failure;
            with_join_advice(Permanent { exit, message: message.to_owned() }.into()).to_string()
        };
        let text = advice("others belong to another history; move the directory");
        assert!(text.starts_with("others belong to another history; ") && text.contains("--join"), "{text}");
        assert!(!text.contains("move the directory"), "{text}");
        assert_eq!(advice("it was removed; uninstall it"), "it was removed; uninstall it");
    }
}
