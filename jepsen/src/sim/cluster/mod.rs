//! Whole members of a store in one thread: Raft, state, watches, leases and the etcd port, on a simulated network and
//! simulated disks.
//!
//! Always holds: a crash preserves what was synced of the log and the state, and a crashed member refuses connections.

mod bit_rot;
mod operator;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_raft::simulated::{self, Dice, Disk, Net};
use pintle_raft::{Options, Peer, Peering};
use pintle_store::{EngineOptions, Store, StoreOptions, etcd};
use tokio_util::sync::CancellationToken;
use tonic::transport::Endpoint;
use tower::Service;

use super::api;
use super::leaders::Acting;
use crate::objects::{Api, Unanswered};
use crate::session::WHOLE;
use crate::wire::Client;

const CLUSTER: u64 = 0x51;
/// Small, so that short runs have snapshots and members that need one.
const SNAPSHOT_ENTRIES: u64 = 400;
const ENTRIES_KEPT: u64 = 100;
/// A start reads the newest file of the log whole, and there are many starts.
const LOG_FILE_BYTES: u64 = 1 << 20;
/// Buffer size of a connection, in each direction.
const PIPE: usize = 256 << 10;
/// Attempts to open the state, which another thread may still be closing.
const OPENING: u32 = 200;

pub(super) struct Cluster {
    pub net: Arc<Net>,
    members: Vec<Member>,
    /// The initial members, as they were at the start.
    peers: Vec<Peer>,
    /// Counts the restores.
    history: u32,
    seed: u64,
    /// Members have the Kubernetes API.
    serves_api: bool,
    engine: EngineOptions,
    /// Failures that the injected faults do not explain.
    pub troubles: Arc<Mutex<Vec<String>>>,
}

struct Member {
    raft: Options,
    disk: Arc<Disk>,
    running: Arc<Mutex<Option<Running>>>,
    starts: u64,
    /// The restore that its data descends from.
    history: u32,
    /// The simulated controller; `None` before the workload starts.
    acting: Option<Acting>,
    /// The id under which it is being added, so that a repeated request names the same one.
    next_id: Option<u64>,
}

struct Running {
    raft: simulated::Running,
    store: Store,
    api: Option<Api>,
    /// Everything that ends with the process.
    group: Group,
    alive: CancellationToken,
}

/// What further components of a member need. They must drop the store when `group` stops.
#[cfg(feature = "sim-nodes")]
pub(super) struct Process {
    pub store: Store,
    pub group: Group,
    pub alive: CancellationToken,
}

impl Cluster {
    pub fn new(members: usize, seed: u64, dir: &Path, serves_api: bool) -> Result<Self> {
        let peer = |id: u64| Peer {
            id,
            name: format!("m{}", id - 1),
            peer_addr: format!("192.0.2.1:{id}"),
            ..Peer::default()
        };
        let peers: Vec<Peer> = (1..=members as u64).map(peer).collect();
        let member = |own: &Peer| {
            let (dir, listen) = (dir.join(&own.name), vec![own.peer_addr.parse()?]);
            let mut raft = Options::new(own.id, CLUSTER, dir.join("raft"), listen, peers.clone(), Peering::Plain);
            (raft.snapshot_entries, raft.entries_kept) = (SNAPSHOT_ENTRIES, ENTRIES_KEPT);
            raft.log_file_bytes = LOG_FILE_BYTES;
            let (disk, running) = (Arc::default(), Arc::default());
            Ok(Member { raft, disk, running, starts: 0, history: 0, acting: None, next_id: None })
        };
        let members = peers.iter().map(member).collect::<Result<_>>()?;
        let (net, engine, troubles) = (Net::new(seed), engine(), Arc::default());
        Ok(Self { net, members, peers, history: 0, seed, serves_api, engine, troubles })
    }

    /// Gives the members the timing and buffer sizes of a server, instead of small ones that provoke rare events.
    #[cfg(feature = "sim-nodes")]
    pub fn with_server_defaults(mut self) -> Self {
        for Member { raft, .. } in &mut self.members {
            let Options { id, cluster_id, data_dir, listen, peers, .. } = raft.clone();
            *raft = Options::new(id, cluster_id, data_dir, listen, peers, Peering::Plain);
        }
        self.use_server_timing();
        Self { engine: EngineOptions { simulated: true, ..EngineOptions::default() }, ..self }
    }

    /// Gives the members the election timeouts of a server, which are shorter than a store's.
    pub fn use_server_timing(&mut self) {
        for Member { raft, .. } in &mut self.members {
            [raft.heartbeat, raft.election_min, raft.election_max] = [100, 160, 320].map(Duration::from_millis);
        }
    }

    /// Keeps all running members from applying entries for `time`.
    pub fn stall_apply(&self, time: Duration) {
        for member in &self.members {
            if let Some(running) = member.running.lock().as_ref() {
                running.raft.stall_apply(time);
            }
        }
    }

    /// The process that runs at a member.
    #[cfg(feature = "sim-nodes")]
    pub fn process(&self, member: usize) -> Option<Process> {
        let running = self.members[member].running.lock();
        let Running { store, group, alive, .. } = running.as_ref()?;
        Some(Process { store: store.clone(), group: group.clone(), alive: alive.clone() })
    }

    pub fn count(&self) -> usize {
        self.members.len()
    }

    /// The id by which the network knows a member.
    pub fn id(&self, member: usize) -> u64 {
        self.members[member].raft.id
    }

    pub fn disk(&self, member: usize) -> &Disk {
        &self.members[member].disk
    }

    pub fn is_down(&self, member: usize) -> bool {
        self.members[member].running.lock().is_none()
    }

    /// Starts the simulated controller on every member.
    pub fn act(&mut self, acting: &Acting) {
        for (at, member) in self.members.iter_mut().enumerate() {
            member.acting = Some(acting.clone());
            if let Some(running) = member.running.lock().as_ref() {
                acting.begin(at, member.history, &running.store, &running.group);
            }
        }
    }

    /// A client of a member. It reaches whichever process runs there when it connects.
    pub fn client(&self, member: usize) -> Client {
        let running = Arc::clone(&self.members[member].running);
        let connect = tower::service_fn(move |_| {
            let connected = connect(&running);
            async move { connected.map(TokioIo::new) }
        });
        Client::over(Endpoint::from_static("http://member.simulated").connect_with_connector_lazy(connect))
    }

    /// The Kubernetes API of whatever process runs there when a request comes.
    pub fn api(&self, member: usize) -> Api {
        let running = Arc::clone(&self.members[member].running);
        Api::new(tower::service_fn(move |request| {
            let api = running.lock().as_ref().and_then(|running| running.api.clone());
            async move {
                match api {
                    Some(mut api) => api.call(request).await,
                    None => Err(Unanswered::NotSent("nobody listens".to_owned())),
                }
            }
        }))
    }

    /// Starts a member where its directory left off.
    pub async fn start(&mut self, member: usize) -> Result<()> {
        let (seed, troubles) = (self.seed, Arc::clone(&self.troubles));
        let net = Arc::clone(&self.net);
        let current = self.current_peers();
        let one = &mut self.members[member];
        if one.raft.join {
            // A real member asks the others for their ids.
            one.raft.peers = current;
        }
        one.starts += 1;
        let id = one.raft.id;
        let dir = one.raft.data_dir.with_file_name("state");
        let (store, machine) =
            open(&dir, id, self.engine.clone()).await.with_context(|| format!("m{member} does not start"))?;
        one.raft.registry = store.registry().clone();
        let dice = Dice::new(seed ^ id.wrapping_mul(0x5851_f42d_4c95_7f2d), one.starts);
        let raft = simulated::start(&one.raft, Box::new(machine), &net, &one.disk, dice).await;
        let raft = raft.with_context(|| format!("m{member} does not start"))?;
        let group = Group::new("member");
        store.attach(raft.handle.clone(), &group);
        let handle = raft.handle.clone();
        let (failed, stop) = (store.clone(), group.token());
        group.spawn_until_stopped("fatal", async move {
            let reason = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                reason = handle.stop_reason() => reason.to_string(),
                reason = failed.failed() => reason,
            };
            troubles.lock().push(format!("m{member} ended by itself: {reason}"));
        });
        if let Some(acting) = &one.acting {
            acting.begin(member, one.history, &store, &group);
        }
        let alive = CancellationToken::new();
        let api = self.serves_api.then(|| api::serve(&store, &group, &alive)).flatten();
        *one.running.lock() = Some(Running { raft, store, api, group, alive });
        Ok(())
    }

    /// Ends a member at this moment.
    pub async fn crash(&self, member: usize) {
        let running = self.members[member].running.lock().take();
        let Some(Running { raft, store, api, group, alive }) = running else { return };
        alive.cancel();
        group.token().cancel();
        let closed = store.closed();
        drop((store, api));
        let (crashed, _) = tokio::join!(raft.crash(), group.stop(WHOLE));
        if !crashed || clock::timeout(WHOLE, closed).await.is_err() {
            self.troubles.lock().push(format!("m{member} crashed and something still holds its files"));
        }
    }

    /// Its disk is gone. Only while it does not run.
    pub fn wipe(&self, member: usize) -> Result<()> {
        std::fs::remove_dir_all(self.dir(member)?).context("wipe a disk")
    }

    /// A stopped member loses its disk. Once the initial members have changed, it is told to join.
    pub fn lose_disk(&mut self, member: usize) -> Result<()> {
        self.members[member].raft.join |= self.members[member].raft.peers != self.current_peers();
        self.wipe(member)
    }

    fn current_peers(&self) -> Vec<Peer> {
        self.peers.iter().enumerate().map(|(member, peer)| Peer { id: self.id(member), ..peer.clone() }).collect()
    }

    fn dir(&self, member: usize) -> Result<&Path> {
        self.members[member].raft.data_dir.parent().context("a directory")
    }

    /// The member that calls itself the leader of the newest term.
    pub fn leader(&self) -> Option<usize> {
        let status = |member: &Member| member.running.lock().as_ref().map(|running| running.raft.handle.status());
        let said = self.members.iter().map(status).enumerate();
        let leaders = said.filter_map(|(at, status)| Some((at, status.filter(pintle_raft::Status::is_leader)?)));
        leaders.max_by_key(|(_, status)| status.term).map(|(at, _)| at)
    }

    /// The index of the last entry in a member's log; `None` while it is down.
    #[cfg(test)]
    pub fn last_log(&self, member: usize) -> Option<u64> {
        self.members[member].running.lock().as_ref().map(|running| running.raft.handle.status().last_log)
    }

    /// Transfers leadership to another member.
    pub async fn move_leader(&self) -> Result<()> {
        let leader = self.leader().context("no member leads")?;
        self.raft(leader).context("the leader is down")?.transfer_leader(None).await.context("hand over")
    }

    fn raft(&self, member: usize) -> Option<pintle_raft::Handle> {
        self.members[member].running.lock().as_ref().map(|running| running.raft.handle.clone())
    }

    /// Waits until all members follow one leader and vote.
    pub async fn is_whole(&self) -> Result<()> {
        let deadline = clock::now() + WHOLE;
        loop {
            let status = |member: &Member| member.running.lock().as_ref().map(|running| running.raft.handle.status());
            let said: Vec<_> = self.members.iter().map(status).collect();
            let all = said.iter().all(|status| {
                let known = status.as_ref().filter(|status| !status.joining && status.leader.is_some());
                known.is_some_and(|known| said[0].as_ref().is_some_and(|first| first.leader == known.leader))
            });
            if all {
                return Ok(());
            }
            if clock::now() >= deadline {
                let said: Vec<String> = said.iter().map(|status| format!("{status:?}")).collect();
                bail!("the members do not work together again after {WHOLE:?}: {}", said.join("; "));
            }
            clock::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn engine() -> EngineOptions {
    EngineOptions {
        simulated: true,
        block_cache_bytes: 1 << 20,
        write_buffer_bytes: 1 << 20,
        ..EngineOptions::default()
    }
}

/// Opens the state, whose last user may just be closing it.
async fn open(dir: &Path, id: u64, engine: EngineOptions) -> Result<(Store, pintle_store::StoreMachine)> {
    let options =
        StoreOptions { cluster_id: CLUSTER, member_id: id, engine, scheme: "http", ..StoreOptions::default() };
    let mut tried = 0;
    loop {
        match Store::open(dir, options.clone()) {
            Ok(opened) => return Ok(opened),
            Err(error) if tried >= OPENING || error.is_damage() => return Err(error.into()),
            Err(_) => tried += 1,
        }
        tokio::task::spawn_blocking(|| std::thread::sleep(Duration::from_millis(5))).await?;
    }
}

/// A connection to the process that runs now.
fn connect(running: &Mutex<Option<Running>>) -> io::Result<tokio::io::DuplexStream> {
    let running = running.lock();
    let Some(Running { store, alive, .. }) = running.as_ref() else {
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "nobody listens"));
    };
    let (ours, theirs) = tokio::io::duplex(PIPE);
    let (front, alive) = (etcd::grpc_router(store), alive.clone());
    tokio::spawn(async move {
        alive.run_until_cancelled(etcd::serve_connection(front, theirs, CancellationToken::new())).await;
    });
    Ok(ours)
}
