//! Starts a member: verifies the data directory ([`crate::storage`]), starts the threads and wires them together.
//! Stopping takes bounded time, even if something hangs.
//!
//! Raft has its own runtime (core, transport), log writer and apply thread, so that neither requests nor RocksDB's
//! background work delay it.
//!
//! This module also configures openraft.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use pintle_base::clock;
use pintle_base::priority::set_niceness;
use pintle_base::task::Group;
use tokio::net::TcpListener;
use tokio::runtime;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::apply::Raft;
use crate::core::Record;
use crate::describe::is_admitted;
use crate::fatal::{FatalCell, StopReason};
use crate::handle::Handle;
use crate::leading;
use crate::log::LogStore;
use crate::machine::{Peer, StateMachine};
use crate::metrics::{LogMetrics, PeerMetrics};
use crate::node::{Node, Setup};
use crate::options::{Founding, Options, Peering, StartError};
use crate::propose::Proposals;
use crate::read::Reads;
use crate::server;
use crate::storage::{self, Opened, Storage};
use crate::timing::Timing;
use crate::transport::network::NetworkFactory;
use crate::transport::{Links, Me, over_tcp};
use crate::{
    apply, bootstrap, election, entries, heartbeat, history_guard, limits, log, members, peer_monitor, propose, read,
    stall, succession,
};

/// Starts a member. It runs until [`Handle::shutdown`], or until `group` stops, which shuts it down.
///
/// Returns before there is a leader: watch [`Handle::status_watch`].
pub async fn start(options: Options, machine: impl StateMachine, group: &Group) -> Result<Handle, StartError> {
    start_with(options, Founding::Majority, machine, group).await
}

/// Internal. [`start`], with another rule for founding a cluster.
#[doc(hidden)]
pub async fn start_with(
    options: Options,
    founding: Founding,
    machine: impl StateMachine,
    group: &Group,
) -> Result<Handle, StartError> {
    let options = crate::repair::with_roster(options);
    let (ready, started) = oneshot::channel();
    let closed = watch::Sender::new(false);
    let when_closed = closed.subscribe();
    let callers = runtime::Handle::current();
    let spawned = thread::Builder::new().name("raft-main".to_owned()).spawn(move || {
        main(options, founding, Box::new(machine), callers, ready, when_closed);
        closed.send_replace(true);
    });
    spawned.map_err(|source| StartError::Io { what: "raft's thread".to_owned(), source })?;
    let handle = started.await.map_err(|_| StartError::Core("raft's thread has ended".to_owned()))??;
    let (token, stopping) = (group.token(), handle.clone());
    group.spawn("raft", async move {
        tokio::select! {
            () = token.cancelled() => stopping.shutdown().await,
            () = stopping.closed() => (),
        }
    });
    Ok(handle)
}

/// The thread that owns everything.
fn main(
    options: Options,
    founding: Founding,
    machine: Box<dyn StateMachine>,
    callers: runtime::Handle,
    ready: oneshot::Sender<Result<Handle, StartError>>,
    closed: watch::Receiver<bool>,
) {
    let runtime = runtime::Builder::new_multi_thread()
        .worker_threads(limits::RUNTIME_THREADS)
        .max_blocking_threads(limits::BLOCKING_THREADS)
        .thread_name("raft")
        .on_thread_start(|| set_niceness(limits::NICENESS))
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(source) => {
            let _ = ready.send(Err(StartError::Io { what: "raft's runtime".to_owned(), source }));
            return;
        }
    };
    let assembled = runtime.block_on(async {
        // On a worker, so that what openraft spawns starts on the workers, too.
        tokio::spawn(assemble(options, founding, machine, callers, closed)).await
    });
    let threads = match assembled {
        Ok(Ok(member)) => {
            let Member { handle, threads } = member;
            let (node, halt) = (Arc::clone(&handle.node), handle.halt.clone());
            if ready.send(Ok(handle)).is_err() {
                halt.cancel();
            }
            runtime.block_on(async {
                halt.cancelled().await;
                tear_down(&node, &threads).await;
            });
            Some(threads)
        }
        Ok(Err((error, threads))) => {
            let _ = ready.send(Err(error));
            threads
        }
        Err(error) => {
            let _ = ready.send(Err(StartError::Core(error.to_string())));
            None
        }
    };
    runtime.shutdown_timeout(limits::RUNTIME_STOP);
    if let Some(threads) = threads {
        threads.stop();
    }
}

/// Threads beside the runtime.
struct Threads {
    writer: log::Writer,
    apply: Option<apply::ApplyThread>,
}

impl Threads {
    /// Stops the threads, or abandons them after a timeout, so that a hung disk or state machine cannot block shutdown.
    fn stop(self) {
        if let Some(apply) = self.apply {
            apply.join(limits::THREAD_STOP);
        }
        self.writer.stop(limits::THREAD_STOP);
    }
}

struct Member {
    handle: Handle,
    threads: Threads,
}

async fn tear_down(node: &Node, threads: &Threads) {
    node.fatal.report(StopReason::Shutdown);
    node.stop.cancel();
    match clock::timeout(limits::CORE_STOP, node.raft.shutdown()).await {
        Ok(Ok(())) => (),
        Ok(Err(_)) => tracing::warn!("raft's core had ended before"),
        Err(_) => tracing::error!(limit = ?limits::CORE_STOP, "raft's core does not stop, it is abandoned"),
    }
    let Some(apply) = &threads.apply else { return };
    match clock::timeout(limits::FLUSH_STOP, apply.flush_and_stop()).await {
        Ok(Ok(())) => (),
        Ok(Err(error)) => tracing::warn!(%error, "the state machine was not flushed, the log will be replayed"),
        Err(_) => tracing::warn!(limit = ?limits::FLUSH_STOP, "the state machine was not flushed in time"),
    }
}

#[expect(clippy::result_large_err, reason = "runs once for each start of a member")]
async fn assemble(
    options: Options,
    founding: Founding,
    machine: Box<dyn StateMachine>,
    callers: runtime::Handle,
    closed: watch::Receiver<bool>,
) -> Result<Member, (StartError, Option<Threads>)> {
    let fatal = FatalCell::new();
    let unregistered = |error: prometheus::Error| StartError::Options(error.to_string());
    let prepared = async {
        let name = own_name(&options)?;
        let storage = storage::open(&options, machine, &fatal)?;
        let me = Me::new(&options, name, storage.opened.tag);
        let mut listeners = Vec::new();
        for &addr in &options.listen {
            listeners.push(TcpListener::bind(addr).await.map_err(|source| StartError::Listen { addr, source })?);
        }
        let metrics = PeerMetrics::new(&options.registry, options.id).map_err(unregistered)?;
        Ok((storage, listeners, Links::new(me, over_tcp(&options.peering, &options.peers), metrics)))
    };
    let (Storage { writer, applier, tasks, opened }, listeners, links) =
        prepared.await.map_err(|error| (error, None))?;
    let thread = |source| StartError::Io { what: "raft's threads".to_owned(), source };
    let metrics = LogMetrics::new(&options.registry).map_err(|error| (unregistered(error), None))?;
    let writer = writer.with_metrics(metrics).with_callbacks_on(tokio::runtime::Handle::current());
    let writer = log::Writer::start(writer).map_err(|source| (thread(source), None))?;
    let apply = match apply::ApplyThread::start(applier, tasks) {
        Ok(apply) => apply,
        Err(source) => return Err((thread(source), Some(Threads { writer, apply: None }))),
    };
    let threads = Threads { writer, apply: Some(apply) };
    let (node, proposals, reads) = match compose(&options, founding, opened, links, callers, fatal).await {
        Ok(composed) => composed,
        Err(error) => return Err((error, Some(threads))),
    };
    spawn_server(&node, listeners, &options.peering);
    let halt = CancellationToken::new();
    let runtime = runtime::Handle::current();
    Ok(Member { handle: Handle { node, proposals, reads, runtime, halt, closed }, threads })
}

/// Starts openraft on the opened storage, and the tasks around it. The log writer and the apply worker must be running.
pub(crate) async fn compose(
    options: &Options,
    founding: Founding,
    opened: Opened,
    links: Links,
    callers: runtime::Handle,
    fatal: FatalCell,
) -> Result<(Arc<Node>, Proposals, Reads), StartError> {
    let Opened { identity, tag: _, log, snapshots, machine, has_log } = opened;
    let applying = machine.applying();
    snapshots.set_metrics(&links.metrics.snapshots);
    let links = Arc::new(links);
    let config = Arc::new(config(options)?);
    let mut store = LogStore(Arc::clone(&log));
    storage::drop_overruled(&mut store, &snapshots).await?;
    let raft = Raft::new(options.id, config, NetworkFactory(Arc::clone(&links)), store, machine)
        .await
        .map_err(|error| StartError::Core(error.to_string()))?;
    let given = by_id(&options.peers);
    let founders = if options.join { BTreeMap::new() } else { given.clone() };
    let data_dir = options.data_dir.clone();
    let timing = Timing::new(options.heartbeat, options.election_min, options.election_max);
    let founded_alone = !has_log && founders.len() == 1;
    let setup = Setup { data_dir, identity, founded_alone, founders, given, timing, callers };
    let (leading, parts, read_requests) = leading::channels();
    log.follow_applied(applying.watch());
    let node = Arc::new(Node::new(raft, links, &log, applying, snapshots, setup, leading, fatal));
    let (proposals, batcher) = propose::channel();
    let (reads, rounds) = read::channel();
    tokio::spawn(Arc::clone(&node).run_status());
    tokio::spawn(Arc::clone(&node).run_snapshots());
    tokio::spawn(batcher.run(Arc::clone(&node)));
    tokio::spawn(rounds.run(Arc::clone(&node)));
    tokio::spawn(read::confirm(read_requests, Arc::clone(&node)));
    tokio::spawn(entries::run(parts, Arc::clone(&node)));
    tokio::spawn(succession::run(Arc::clone(&node)));
    tokio::spawn(stall::run(Arc::clone(&node)));
    tokio::spawn(heartbeat::run(Arc::clone(&node)));
    tokio::spawn(election::run(Arc::clone(&node)));
    tokio::spawn(peer_monitor::run(Arc::clone(&node)));
    tokio::spawn(members::finish_interrupted_changes(Arc::clone(&node)));
    tokio::spawn(history_guard::run(Arc::clone(&node)));
    let founder_wait = bootstrap::founder_wait(options);
    tokio::spawn(bootstrap::run(Arc::clone(&node), has_log, founding, options.election_max, founder_wait));
    Ok((node, proposals, reads))
}

fn spawn_server(node: &Arc<Node>, listeners: Vec<TcpListener>, peering: &Peering) {
    let (node, peering) = (Arc::clone(node), peering.clone());
    tokio::spawn(async move {
        let stop = node.stop.clone();
        let served = server::serve(listeners, &peering, Arc::clone(&node), stop.clone()).await;
        if !stop.is_cancelled() {
            let reason = served.err().map_or_else(|| "it ended".to_owned(), |error| error.to_string());
            node.fatal.report(StopReason::Core(format!("peer server: {reason}")));
        }
    });
}

fn by_id(peers: &[Peer]) -> BTreeMap<u64, Record> {
    peers.iter().map(|peer| (peer.id, peer.clone().into())).collect()
}

/// Checks the peers, and returns this member's name.
pub(crate) fn own_name(options: &Options) -> Result<String, StartError> {
    let peers = by_id(&options.peers);
    // Others may have been added before they had a name.
    let named: Vec<&str> = peers.values().map(|peer| peer.name.as_str()).filter(|name| !name.is_empty()).collect();
    let names: std::collections::BTreeSet<&str> = named.iter().copied().collect();
    let nameless = peers.get(&options.id).is_some_and(|own| own.name.is_empty());
    if peers.len() != options.peers.len() || names.len() != named.len() || peers.contains_key(&0) || nameless {
        return Err(StartError::Options("every member needs an id above 0 and a name of its own".to_owned()));
    }
    if options.join && peers.len() < 2 && !is_admitted(&options.data_dir)? {
        return Err(StartError::Options("a joining member needs the address of at least one voter".to_owned()));
    }
    let own = peers
        .get(&options.id)
        .ok_or_else(|| StartError::Options(format!("member {} is not among the peers", options.id)))?;
    Ok(own.name.clone())
}

fn config(options: &Options) -> Result<openraft::Config, StartError> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = openraft::Config {
        cluster_name: format!("{:x}", options.cluster_id),
        heartbeat_interval: millis(options.heartbeat),
        election_timeout_min: millis(options.election_min),
        election_timeout_max: millis(options.election_max),
        install_snapshot_timeout: millis(limits::SNAPSHOT_INSTALL),
        max_payload_entries: limits::APPEND_ENTRIES,
        // We trigger snapshots ourselves, by size and number of what was applied.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        // We also purge the log ourselves, because we know the entry sizes and which members are catching up.
        max_in_snapshot_log_to_keep: u64::MAX,
        state_machine_channel_size: Some(limits::APPLY_COMMANDS),
        // A lost peer is tried again at once, and soon again.
        backoff: Some("10ms 20ms 40ms ..200ms".to_owned()),
        // `heartbeat` and `election` have the timers.
        enable_heartbeat: false,
        enable_elect: false,
        // After a restart a member is a follower, as the protocol has it: a term's leader is one process.
        enable_leader_restore: Some(false),
        // Followers get an entry while the leader syncs it, not after the next message to the core.
        broadcast_submitted_on_append: Some(true),
        // A member whose disk was wiped starts over. `identity` keeps it from voting meanwhile. A member that lost only
        // a part of its log does not start at all.
        allow_log_reversion: Some(true),
        ..openraft::Config::default()
    };
    let config = config.validate().map_err(|error| StartError::Options(error.to_string()))?;

    // openraft refuses writes once its leader lease of `election_timeout_max` has run out. That must not happen before
    // the longest timeout that this member can choose.
    let lease = limits::ELECTION_TIMEOUT_MAX.max(options.election_max * 2);
    Ok(openraft::Config { election_timeout_max: millis(lease), ..config })
}
