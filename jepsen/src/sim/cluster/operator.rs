//! What an operator can do to simulated members.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use pintle_base::rng;
use pintle_harness::operator::{Members, admin};
use pintle_raft::offline::Founding;
use pintle_raft::{LogId, Peer};
use pintle_store::snapshot::{RestoreOptions, restore};

use super::{CLUSTER, Cluster, engine};

impl Cluster {
    /// The position of a member's exit in the troubles.
    fn exit_of(&self, member: usize) -> Option<usize> {
        self.troubles.lock().iter().position(|trouble| trouble.starts_with(&format!("m{member} ended by itself")))
    }

    fn configure(&mut self, member: usize, id: u64, peers: Vec<Peer>, join: bool) {
        let one = &mut self.members[member];
        (one.raft.id, one.raft.peers, one.raft.join, one.history) = (id, peers, join, self.history);
    }
}

impl Members for Cluster {
    async fn start(&mut self, member: usize) -> Result<()> {
        Cluster::start(self, member).await
    }

    async fn serves(&mut self, member: usize) -> Result<()> {
        let client = self.client(member);
        admin::retry("wait for a leader", || async {
            ensure!(client.status(crate::load::REQUEST_TIMEOUT).await?.leader != 0, "m{member} has none");
            Ok(())
        })
        .await
    }

    fn has_exited(&mut self, member: usize) -> Result<bool> {
        Ok(self.exit_of(member).is_some())
    }

    async fn kill(&mut self, member: usize) -> Result<Option<String>> {
        self.crash(member).await;
        Ok(self.exit_of(member).map(|at| self.troubles.lock().remove(at)))
    }

    fn isolate_all(&mut self, is_cut: bool) {
        let ids = || (0..self.count()).map(|member| self.id(member));
        match is_cut {
            true => ids().for_each(|id| self.net.isolate(id, ids())),
            false => self.net.heal(),
        }
    }

    fn wipe(&mut self, member: usize) -> Result<()> {
        Cluster::wipe(self, member)
    }

    fn set_founders(&mut self, member: usize, founders: &[usize]) -> Result<()> {
        let peers = founders.iter().map(|founder| self.peers[*founder].clone()).collect();
        self.configure(member, self.peers[member].id, peers, false);
        Ok(())
    }

    async fn restore(&mut self, restored: &[usize], founders: &[usize], snapshot: &Path) -> Result<()> {
        self.history += 1;
        let (options, at) = (RestoreOptions { engine: engine(), ..Default::default() }, LogId { term: 1, index: 1 });
        for member in restored {
            self.set_founders(*member, founders)?;
            let (node_id, peers) = (self.id(*member), self.members[*member].raft.peers.clone());
            let founding = Founding { cluster_id: CLUSTER, group_id: 0, node_id, peers, at };
            restore(snapshot, self.dir(*member)?, &founding, &options, &mut |_| ())?;
        }
        Ok(())
    }

    fn snapshot_path(&self) -> Result<PathBuf> {
        Ok(self.dir(0)?.with_file_name("snapshot.db"))
    }

    async fn remove(&mut self, member: usize, through: usize) -> Result<()> {
        admin::remove(&self.client(through), &self.peer_url(member)?).await
    }

    fn peer_url(&self, member: usize) -> Result<String> {
        Ok(format!("http://{}", self.peers[member].peer_addr))
    }

    async fn add_learner(&mut self, member: usize, through: usize) -> Result<()> {
        let id = *self.members[member].next_id.get_or_insert_with(|| rng::u64().max(1));
        // With its name, as a server is added: the simulated network checks the sender's name.
        let peer = Peer { id, ..self.peers[member].clone() };
        let raft = self.raft(through).context("the member that adds it is down")?;
        admin::retry("add a learner", || async { Ok(raft.add_learner(peer.clone()).await?) }).await?;

        self.members[member].next_id = None;
        self.configure(member, id, Vec::new(), true);
        Ok(())
    }

    async fn join(&mut self, member: usize, through: usize) -> Result<()> {
        self.add_learner(member, through).await?;
        Cluster::start(self, member).await?;
        admin::promote(&self.client(through), &self.peer_url(member)?).await
    }
}
