//! Rolls a package through the servers, and then the nodes: `pintle upgrade apply`.
//!
//! Flow: the command uploads the package to one server ([`packages`]), and then asks any server for one
//! [`plan::step`] after another. Each step replaces the stored rollout only if that is unchanged. Machines read their
//! orders from it, fetch the package from the servers, and report ([`machine`]).
//!
//! Invariant: a machine acts only on an order from a linearizable read of the store. The callers authorize.

pub mod limits;
pub mod machine;
mod observe;
pub mod packages;
pub mod plan;
#[cfg(test)]
mod simulation;
mod stored;
#[cfg(test)]
mod tests;
pub mod wire;

use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use http::Method;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_apiserver::types::MASTERS;
use pintle_base::{clock, rng};
use pintle_common::admin_api;
use pintle_common::admin_client::segment;
use pintle_common::https::Https;
use pintle_common::pki::Subject;
use serde_json::json;

use self::packages::{Held, Packages};
use self::plan::{Begin, Cluster};
use self::stored::Stored;
use self::wire::{Begun, Order, Poll, Progress, Report, Request, Rollout};
use crate::blocking::blocking;
use crate::coordinator::Coordinator;
use crate::errors::{conflict, internal, not_found};
use crate::parts::Parts;

impl Coordinator {
    /// Begins the requested rollout, or finds it running. Asks for the package only if nothing else is in the way.
    pub async fn begin_rollout(&self, user: &UserInfo, request: Request) -> Result<Begun, Status> {
        let parts = &self.parts;
        let stored = Stored::current(parts).await?;
        let (cluster, departed) = observe::cluster(self).await?;
        let now = clock::unix_seconds();
        let begin = plan::begin(&request, stored.rollout.as_ref(), &cluster, now)?;

        let packages = Packages::new(&parts.settings.data_dir);
        let build = request.build.clone();
        let held = blocking(move || packages.find(&build)).await;
        if let Held::Partial(bytes) = held.map_err(|error| refused_here(parts, &error))? {
            return Ok(Begun::Upload(bytes));
        }
        if let (Begin::Join, Some(running)) = (begin, &stored.rollout) {
            return Ok(Begun::Rollout(running.id.clone()));
        }

        for machine in departed {
            stored::delete_report(parts, &machine).await?;
        }
        let rollout = Rollout {
            id: rng::uuid(),
            history: parts.raft.history_id(),
            user: user.name.clone(),
            build: request.build,
            options: request.options,
            driven_at: now,
            ..Rollout::default()
        };
        if !stored.replace(parts, &rollout).await? {
            return Err(try_again());
        }
        let Rollout { user, build, .. } = &rollout;
        tracing::info!(user, version = build.version, sha256 = build.digest, "an upgrade begins");
        Ok(Begun::Rollout(rollout.id))
    }

    pub async fn step_rollout(&self, id: &str, poll: Poll) -> Result<Progress, Status> {
        let parts = &self.parts;
        let stored = Stored::current(parts).await?;
        let rollout = match &stored.rollout {
            Some(rollout) if rollout.id == id => rollout,
            Some(Rollout { user, build, .. }) => {
                return Err(conflict(format!("{user} has replaced this upgrade by one to {}", build.version)));
            }
            None => return Err(conflict("the cluster does not know this upgrade; was it restored?".to_owned())),
        };

        let (cluster, _) = observe::cluster(self).await?;
        let has_advanced = poll.mark != plan::mark(rollout, &cluster);
        let stalled = Duration::from_secs(if has_advanced { 0 } else { poll.stalled_seconds });
        let mut step = plan::step(rollout, &cluster, stalled);

        let now = clock::unix_seconds();
        let has_changed = step.rollout != *rollout;
        if has_changed || (rollout.is_active() && now.abs_diff(rollout.driven_at) >= limits::DRIVEN_INTERVAL_SECONDS) {
            step.rollout.driven_at = now;
            if !stored.replace(parts, &step.rollout).await? {
                return Err(try_again());
            }
        }
        if has_changed {
            tracing::info!(stage = ?step.rollout.stage, turn = ?step.rollout.turn, "the upgrade advances");
        }

        self.trigger_nodes(&step.rollout, &cluster).await?;
        Ok(plan::progress(step, &cluster))
    }

    async fn trigger_nodes(&self, rollout: &Rollout, cluster: &Cluster) -> Result<(), Status> {
        let annotate = async |name: String, value: String| {
            let path = format!("/api/v1/nodes/{}", segment(&name));
            let patch = json!({"metadata": {"annotations": {wire::TRIGGER: value}}});
            match self.call(&UserInfo::internal(), Method::PATCH, &path, &patch).await {
                Err(status) if status.code != 404 => {
                    Err(Status { message: format!("annotate node {name}: {}", status.message), ..status })
                }
                _ => Ok(()),
            }
        };
        let mut annotations = Vec::new();
        for (node, value) in plan::triggers(rollout, cluster) {
            annotations.push(annotate(node.name.clone(), value));
        }
        try_join_all(annotations).await.map(drop)
    }

    /// The line of `pintle status` about a rollout that runs or has stopped. Needs no quorum.
    pub async fn rollout_notice(&self) -> Option<String> {
        let rollout = Stored::cached(&self.parts).await.ok()?.rollout?;
        let view = self.parts.shared.view();
        let servers = view.servers.values().map(|record| record.version.clone());
        let nodes = observe::nodes(self).into_iter().filter_map(|node| node.version);
        plan::notice(&rollout, &servers.chain(nodes).collect::<Vec<_>>(), clock::unix_seconds())
    }
}

/// Stores the `report` of `machine`, if it is about the running rollout, and returns the machine's order.
pub async fn exchange(parts: &Parts, machine: &str, report: Option<Report>) -> Result<Option<Order>, Status> {
    let stored = Stored::current(parts).await?;
    let Some(order) = stored.rollout.and_then(|rollout| plan::order(&rollout, machine)) else { return Ok(None) };
    if let Some(report) = report.filter(|report| report.rollout == order.rollout) {
        stored::put_report(parts, machine, report).await?;
    }
    Ok(Some(order))
}

/// Returns a number other than `known` as soon as this server's order may have changed.
pub async fn next_revision(parts: &Parts, known: Option<i64>) -> Result<i64, Status> {
    stored::next_revision(parts, known).await
}

/// Why this server must not restart now. Its turn may have begun long ago.
pub async fn restart_risk(parts: &Parts) -> Option<String> {
    plan::quorum_risk(&observe::servers(parts).await)
}

/// Fails unless this server has caught up with a leader, and its API, if it has one, is ready.
pub async fn check_ready(parts: &Parts) -> anyhow::Result<()> {
    parts.store.read_barrier().await?;
    let me = &parts.settings.me;
    if me.witness {
        return Ok(());
    }

    let (code, body) = api_client(parts)?.get_at(&me.api, "/readyz").await?;
    let body = String::from_utf8_lossy(&body);
    let failed: Vec<&str> = body.lines().filter(|line| line.starts_with("[-]")).collect();
    anyhow::ensure!(code == 200, "/readyz responds with {code}: {}", failed.join(", "));
    Ok(())
}

/// Refuses a new format while a machine may still go back to a build that lacks it.
pub(super) async fn require_no_trial(parts: &Parts) -> Result<(), Status> {
    let Some(rollout) = Stored::current(parts).await?.rollout else { return Ok(()) };
    if !rollout.is_active() {
        return Ok(());
    }
    let version = rollout.build.version;
    Err(conflict(format!("the upgrade to {version} is not finished; first run `pintle upgrade apply` to its end")))
}

/// Returns the number of bytes that this server has afterwards.
pub async fn store_chunk(parts: &Parts, digest: String, offset: u64, chunk: Bytes) -> Result<u64, Status> {
    let packages = Packages::new(&parts.settings.data_dir);
    blocking(move || packages.append(&digest, offset, &chunk)).await.map_err(|error| refused_here(parts, &error))
}

/// A chunk of a package that this server has.
pub async fn local_chunk(parts: &Parts, digest: &str, offset: u64) -> Result<Bytes, Status> {
    let packages = Packages::new(&parts.settings.data_dir);
    let digest = digest.to_owned();
    let chunk = blocking(move || packages.read(&digest, offset)).await.map_err(internal)?;
    chunk.map(Bytes::from).ok_or_else(|| not_found("this server does not have the package".to_owned()))
}

/// A chunk of a package that any server has.
pub async fn chunk(parts: &Parts, digest: &str, offset: u64) -> Result<Bytes, Status> {
    if let Ok(chunk) = local_chunk(parts, digest, offset).await {
        return Ok(chunk);
    }

    let https = api_client(parts).map_err(internal)?;
    let path = format!("{}{}/{digest}-{offset}", admin_api::ROOT, wire::PACKAGES);
    let unreachable = parts.raft.peer_problems();
    let mut peers: Vec<_> = parts.raft.members().into_iter().map(|member| member.peer).collect();
    peers.retain(|peer| peer.id != parts.settings.me.id && !peer.api_addr.is_empty());
    peers.sort_by_key(|peer| unreachable.iter().any(|(id, _)| *id == peer.id));

    let mut failures = Vec::new();
    for peer in peers {
        let failure = match clock::timeout(limits::REQUEST_TIMEOUT, https.get_at(&peer.api_addr, &path)).await {
            Ok(Ok((200, chunk))) => return Ok(chunk),
            Ok(Ok((code, _))) => format!("HTTP status {code}"),
            Ok(Err(error)) => error.root_cause().to_string(),
            Err(_) => "no response".to_owned(),
        };
        failures.push(format!("{}: {failure}", peer.name));
    }
    Err(not_found(format!("no server provides the package; {}", failures.join(", "))))
}

/// On the API port, a server's own certificate serves only to pass on the requests of users.
fn api_client(parts: &Parts) -> anyhow::Result<Https> {
    let authority = parts.identity.authority();
    let subject = Subject { common_name: "system:pintle:upgrade", organizations: &[MASTERS], names: &[] };
    Https::new(&authority, &authority.issue_for(&subject, Duration::from_secs(3600))?)
}

fn refused_here(parts: &Parts, error: &anyhow::Error) -> Status {
    conflict(format!("server {}: {error:#}", parts.settings.me.name))
}

fn try_again() -> Status {
    Status::service_unavailable("another command has changed the upgrade meanwhile; try again")
}
