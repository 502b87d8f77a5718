//! Restores a whole cluster as the manual prescribes: on one server, which the others then join.
//!
//! Always holds: the snapshot has every committed write, and the histories' watches have shown them all. So no rule of
//! the checker needs an exception. A `.backup` file cannot promise that: it needs a quorum, so writes follow it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use pintle_base::clock;

use super::{Made, Stage};
use crate::history::{Keys, Outcome, Request, Response};
use crate::load::REQUEST_TIMEOUT;
use crate::mix::after;
use crate::operator::admin::{self, retry};
use crate::operator::{self, Members};
use crate::port::Port;
use crate::wire::Client;

/// How often the servers are isolated in search of a moment at which no watch lags.
const ATTEMPTS: u32 = 8;
/// Time for the watches to resume between two attempts.
const CATCH_UP: Duration = Duration::from_secs(2);
const REPLICA_SETS: &str = "/registry/replicasets/";

impl Stage<'_> {
    pub(super) async fn restore_cluster(&mut self, founder: usize) -> Result<Made> {
        let all: Vec<usize> = (0..self.nodes.count()).collect();
        let others = super::others_of(self.nodes, founder);
        let snapshot = self.snapshot_path()?;
        let data_dir = self.nodes.data_dir(founder)?.to_owned();

        let saved = self.isolate_and_save(&snapshot).await?;
        operator::kill_healthy(self, &all).await?;
        self.isolate_all(false);

        self.whole()?.restore(founder, &snapshot, &data_dir).await?;
        others.iter().try_for_each(|server| self.wipe(*server))?;
        self.start(founder).await?;
        self.serves(founder).await?;
        for server in others {
            self.join(server, founder).await?;
        }

        // Revision 0 means the latest.
        let client = &self.clients[founder];
        let first = retry("read the compact revision", || client.hash_kv(0, REQUEST_TIMEOUT)).await?.compact_revision;
        ensure!(first > saved, "m{founder} still has the history before revision {saved}");

        let evidence = format!("revision {saved} is restored on m{founder}, and revisions continue from {first}");
        Ok(Made { members: all, evidence })
    }

    /// Saves the final state, and returns its revision. The servers stay isolated, so that nothing more is committed.
    async fn isolate_and_save(&mut self, snapshot: &Path) -> Result<i64> {
        let clients = self.clients;
        for _ in 0..ATTEMPTS {
            self.isolate_all(true);
            let revision = retry("save the final state", || operator::save_final_state(clients, snapshot)).await?;
            if retry("compare the watches with the final state", || self.have_watches_caught_up()).await? {
                return Ok(revision);
            }

            self.isolate_all(false);
            admin::leader(clients).await?;
            clock::sleep(CATCH_UP).await;
        }
        bail!("the watches lagged behind the final state in {ATTEMPTS} attempts")
    }

    /// A restore compacts all history, so a change that no watch has shown by then would count as lost.
    async fn have_watches_caught_up(&self) -> Result<bool> {
        let applied = operator::applied(self.clients).await?;
        let revisions: Vec<i64> = applied.iter().map(|(_, revision)| *revision).collect();
        let slowest = revisions.iter().copied().min().context("there is no server")?;
        let newest = revisions.into_iter().zip(self.clients).max_by_key(|(revision, _)| *revision);
        let (last, client) = newest.context("there is no server")?;

        for keys in &self.watched {
            if !is_unchanged(client, &keys.prefix, keys.shown_revision(), last).await? {
                return Ok(false);
            }
        }

        // The check of replica counts needs every version of a ReplicaSet, and its informer may use the slowest server.
        is_unchanged(client, REPLICA_SETS, slowest, last).await
    }
}

/// Reads every revision up to `last`, because a key may have been created and deleted in between.
async fn is_unchanged(client: &Client, prefix: &str, since: i64, last: i64) -> Result<bool> {
    let final_state = read_at(client, prefix, last).await?;
    for revision in since..last {
        if read_at(client, prefix, revision).await? != final_state {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Needs no quorum.
async fn read_at(client: &Client, prefix: &str, revision: i64) -> Result<Response> {
    let keys = Keys { key: prefix.to_owned(), end: Some(after(prefix)) };
    let request = Request::Get { keys, revision, serializable: true };
    match client.ask(&request, REQUEST_TIMEOUT).await {
        Outcome::Done { answer, .. } => Ok(answer),
        Outcome::Refused(why) | Outcome::Unknown(why) => bail!("read {prefix} at revision {revision}: {why}"),
    }
}
