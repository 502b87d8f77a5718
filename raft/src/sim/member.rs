//! A simulated member whose state machine is a ledger that shows the world what it applies.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::world::World;
use crate::fatal::FatalCell;
use crate::ledger::Ledger;
use crate::log::Shared;
use crate::machine::{Peer, StateMachine};
use crate::node::Node;
use crate::options::{Options, Peering};
use crate::propose::Proposals;
use crate::read::Reads;
use crate::simulated::{self, Dice, Disk, Net};
use crate::status::Role;
use crate::{Applied, Committed, Watched};

pub(super) struct Member {
    pub options: Options,
    world: Arc<World>,
    net: Arc<Net>,
    pub disk: Arc<Disk>,
    running: Mutex<Option<Running>>,
    seed: u64,
}

#[derive(Clone)]
pub(super) struct Running {
    pub node: Arc<Node>,
    pub proposals: Proposals,
    pub reads: Reads,
    pub ledger: Ledger,
    pub log: Weak<Shared>,
    pub member: simulated::Running,
}

impl Member {
    pub fn new(peer: &Peer, peers: &[Peer], dir: PathBuf, world: &Arc<World>, net: &Arc<Net>, seed: u64) -> Self {
        let listen = peer.peer_addr.parse().expect("address");
        let mut options = Options::new(peer.id, 0x51, dir, vec![listen], peers.to_vec(), Peering::Plain);
        options.snapshot_entries = 60;
        options.entries_kept = 20;
        // Each start reads whole segments, and small ones also roll over during a run.
        options.log_file_bytes = 64 << 10;
        let seed = seed ^ peer.id.wrapping_mul(0x5851_f42d_4c95_7f2d);
        let (world, net) = (Arc::clone(world), Arc::clone(net));
        Self { options, world, net, disk: Arc::default(), running: Mutex::new(None), seed }
    }

    pub fn id(&self) -> u64 {
        self.options.id
    }

    pub fn running(&self) -> Option<Running> {
        self.running.lock().clone()
    }

    pub async fn start(&self) {
        let ledger = Ledger::open(&self.options.data_dir.join("state"));
        let machine = Witnessed { ledger: ledger.clone(), id: self.id(), world: Arc::clone(&self.world) };
        let dice = Dice::new(self.seed, self.world.next_number());
        let member = match simulated::start(&self.options, Box::new(machine), &self.net, &self.disk, dice).await {
            Ok(member) => member,
            Err(error) => return self.world.violated(format!("member {} does not start: {error}", self.id())),
        };
        let (handle, log) = (member.handle.clone(), member.log.clone());
        let fatal = handle.node.fatal.clone();
        tokio::spawn(watch(self.id(), Arc::clone(&self.world), Arc::clone(&handle.node), fatal));
        let running =
            Running { node: handle.node, proposals: handle.proposals, reads: handle.reads, ledger, log, member };
        *self.running.lock() = Some(running);
    }

    /// Ends it at this moment. Returns when its files are closed.
    pub async fn crash(&self) {
        let Some(Running { member, .. }) = self.running.lock().take() else { return };
        if !member.crash().await {
            self.world.violated(format!("member {} crashed and something still holds its log", self.id()));
        }
    }

    /// Its disk is gone. Only while it does not run.
    pub fn wipe(&self) {
        std::fs::remove_dir_all(&self.options.data_dir).expect("wipe");
    }
}

/// Records what a member says of itself while it runs.
async fn watch(id: u64, world: Arc<World>, node: Arc<Node>, fatal: FatalCell) {
    let (mut status, stop) = (node.watch(), node.stop.clone());
    drop(node);
    loop {
        {
            let status = status.borrow_and_update();
            if status.role == Role::Leader {
                world.leads(id, status.term);
            }
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            reason = fatal.wait() => return world.violated(format!("member {id} has stopped: {reason}")),
            changed = status.changed() => if changed.is_err() { return },
        }
    }
}

/// A ledger that shows the world what it applies.
struct Witnessed {
    ledger: Ledger,
    id: u64,
    world: Arc<World>,
}

impl StateMachine for Witnessed {
    fn applied(&self) -> std::io::Result<Applied> {
        self.ledger.applied()
    }

    fn apply(&mut self, entry: Committed) -> std::io::Result<Vec<bytes::Bytes>> {
        self.world.applied(self.id, &entry);
        self.ledger.apply(entry)
    }

    /// Everywhere but at the first.
    fn watched(&self) -> Option<Watched> {
        let watched = self.id != 1;
        Some(Arc::new(move || watched))
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.ledger.flush()
    }

    fn checkpoint(&mut self, dir: &std::path::Path) -> std::io::Result<()> {
        self.ledger.checkpoint(dir)
    }

    fn install(&mut self, dir: &std::path::Path) -> std::io::Result<()> {
        self.ledger.install(dir)
    }
}
