//! Everything that a fault can act on, and the operators' faults on real processes.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use rand::rngs::SmallRng;
use serde_json::Value;

use super::END;
use super::heal::start_until_open;
use crate::links::NetworkConditions;
use crate::nodes::Nodes;
use crate::operator::{Members, admin};
use crate::session::{WHOLE, WatchedKeys};
use crate::shell;
use crate::whole::WholeCluster;
use crate::wire::Client;

pub(crate) struct Stage<'a> {
    pub nodes: &'a mut Nodes,
    pub clients: &'a [Client],
    pub random: &'a mut SmallRng,
    /// The cluster whose servers the members are.
    pub cluster: Option<&'a mut WholeCluster>,
    /// The binary under test, if the members start with an earlier one.
    pub upgrade_to: Option<&'a Path>,
    /// One entry for each history.
    pub watched: Vec<WatchedKeys>,
    /// Violations that the history does not show.
    pub findings: &'a mut Vec<String>,
}

impl Stage<'_> {
    pub(super) fn whole(&mut self) -> Result<&mut WholeCluster> {
        self.cluster.as_deref_mut().context("the members are not the servers of a whole cluster")
    }

    /// Runs `pintle store ...` with a member's binary.
    async fn store_command(&self, member: usize, arguments: &[&str], more: &[String]) -> Result<String> {
        let mut command = shell::store_command(self.nodes.binary(member)?);
        shell::output(command.arg("store").args(arguments).args(more)).await
    }

    /// Saves a member's data under load, and verifies the file.
    pub(super) async fn back_up(&mut self, member: usize) -> Result<String> {
        if let Some(cluster) = &self.cluster {
            return cluster.back_up(member).await;
        }
        let (_, before) = admin::applied(&self.clients[member]).await?;
        let file = [self.snapshot_path()?.display().to_string()];
        self.store_command(member, &["snapshot", "save", "--endpoints", &self.nodes.addresses()[member]], &file)
            .await?;
        let status = self.store_command(member, &["snapshot", "status", "--write-out=json"], &file).await?;
        let revision = serde_json::from_str::<Value>(&status)?["revision"].as_i64().context("it has no revision")?;
        if revision < before {
            self.findings
                .push(format!("a snapshot of m{member} has revision {revision}, after it had served {before}"));
        }
        Ok(format!("a snapshot of revision {revision} is verified"))
    }

    /// A rolling upgrade. The leader goes first, so that an old member leads a new one, and later the reverse.
    pub(super) async fn upgrade(&mut self, leader: usize) -> Result<String> {
        let binary = self.upgrade_to.context("there is no earlier version")?;
        for member in (0..self.nodes.count()).cycle().skip(leader).take(self.nodes.count()) {
            self.nodes.end(member, Signal::SIGTERM, END).await?;
            self.nodes.set_binary(member, binary)?;
            self.nodes.start(member).await?;
            self.nodes.serves(member, WHOLE).await?;
            admin::make_leader(self.clients, member).await?;
        }
        if let Some(cluster) = &self.cluster {
            cluster.upgrade_nodes_and_confirm().await?;
        }
        Ok(format!("all run {}", binary.display()))
    }
}

impl Members for Stage<'_> {
    async fn start(&mut self, member: usize) -> Result<()> {
        self.nodes.start(member).await?;
        if !self.nodes.able.own {
            start_until_open(self.nodes, member).await?;
        }
        Ok(())
    }

    async fn serves(&mut self, member: usize) -> Result<()> {
        self.nodes.serves(member, WHOLE).await
    }

    fn has_exited(&mut self, member: usize) -> Result<bool> {
        Ok(self.nodes.has_ended(member)?.is_some())
    }

    async fn kill(&mut self, member: usize) -> Result<Option<String>> {
        self.nodes.retire(member, END).await
    }

    fn isolate_all(&mut self, is_cut: bool) {
        let (count, conditions) = (self.nodes.count(), NetworkConditions { cut: is_cut, ..Default::default() });
        (0..count * count).for_each(|pair| self.nodes.links.set(pair / count, pair % count, conditions));
    }

    fn wipe(&mut self, member: usize) -> Result<()> {
        self.nodes.wipe(member)
    }

    fn set_founders(&mut self, member: usize, founders: &[usize]) -> Result<()> {
        self.nodes.set_initial_cluster(member, founders, "new")
    }

    async fn restore(&mut self, restored: &[usize], founders: &[usize], snapshot: &Path) -> Result<()> {
        let arguments = ["snapshot", "restore", &snapshot.display().to_string()];
        for member in restored {
            self.set_founders(*member, founders)?;
            self.store_command(*member, &arguments, &self.nodes.restore_flags(*member)?).await?;
        }
        Ok(())
    }

    fn snapshot_path(&self) -> Result<PathBuf> {
        Ok(self.nodes.log(0).context("the members are external")?.with_file_name("snapshot.db"))
    }

    async fn remove(&mut self, member: usize, through: usize) -> Result<()> {
        match &self.cluster {
            Some(cluster) => cluster.remove_server(member, through).await,
            None => admin::remove(&self.clients[through], &self.nodes.peer_url(member)?).await,
        }
    }

    fn peer_url(&self, member: usize) -> Result<String> {
        self.nodes.peer_url(member)
    }

    async fn add_learner(&mut self, member: usize, through: usize) -> Result<()> {
        let url = self.nodes.renew(member)?;
        admin::add_learner(&self.clients[through], &url).await.map(drop)
    }

    async fn join(&mut self, member: usize, through: usize) -> Result<()> {
        if let Some(cluster) = &self.cluster {
            cluster.add_server(member, through).await?;
            self.nodes.start(member).await?;
            return cluster.wait_until_it_votes(member, through).await;
        }
        self.add_learner(member, through).await?;
        self.nodes.start(member).await?;
        admin::promote(&self.clients[through], &self.nodes.peer_url(member)?).await
    }
}
