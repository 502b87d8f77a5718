//! Opens a member's store and starts Raft under it, with errors that say how to recover.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use pintle_base::task::Group;
use pintle_common::exit::Exit;
use pintle_raft as raft;
use pintle_store::{Store, StoreMachine, StoreOptions};

/// How an operator recovers from damage that the member cannot repair.
pub(crate) const ADVICE: &str = "nothing is served from damaged data. Keep the data directory, which may hold \
    backups. A server of a Kubernetes cluster: if the other servers have a quorum, move the directory away and start \
    it; otherwise run `pintle restore DATA-DIR` on an intact server, or restore a backup if none is intact. A member \
    of a store without Kubernetes: if the others have a quorum, have them remove it, move the directory away and add \
    it again; otherwise start one intact member with --force-new-cluster, or restore a snapshot if none is intact. \
    `pintle store verify --data-dir DIR` checks a member, and docs/operate/corruption.md has the steps";

/// The error of a member that cannot start on its files.
#[derive(Debug)]
pub(crate) struct Damaged(pub String);

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {ADVICE}", self.0)
    }
}

impl std::error::Error for Damaged {}

/// The error of a member that was removed or is refused. Starting it again cannot help before an operator acts.
#[derive(Debug)]
pub struct Permanent {
    pub exit: Exit,
    pub message: String,
}

impl fmt::Display for Permanent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Permanent {}

/// Returns the error context for an address that cannot be bound.
pub fn taken(address: SocketAddr) -> String {
    format!("listen on {address}: is another server running? `ss -ltnp` shows who has the port")
}

/// Opens the store in `dir`.
pub fn open(dir: &Path, options: StoreOptions) -> Result<(Store, StoreMachine)> {
    Store::open(dir, options).map_err(|error| match error.is_damage() {
        true => damaged(error.into(), "open the store"),
        false => anyhow::Error::new(error).context("open the store"),
    })
}

/// Converts a Raft start error, adding recovery advice if data is corrupt.
pub fn refused(error: raft::StartError) -> anyhow::Error {
    match error.is_damage() {
        true => damaged(error.into(), "start raft"),
        false => anyhow::Error::new(error).context("start raft"),
    }
}

/// Builds the error for corrupt data: the failed operation, the cause and how to recover.
fn damaged(error: anyhow::Error, tried: &str) -> anyhow::Error {
    Damaged(format!("{tried}: {error:#}")).into()
}

/// Starts Raft under `store`.
pub async fn start(
    store: &Store,
    machine: StoreMachine,
    mut options: raft::Options,
    group: &Group,
) -> Result<raft::Handle> {
    options.registry = store.registry().clone();
    store.fit_to_disk(&mut options);

    let handle = match raft::start(options, machine, group).await {
        Ok(handle) => handle,
        Err(raft::StartError::Listen { addr, source }) => return Err(source).with_context(|| taken(addr)),
        // Raft replays the log while it starts, which reads the state.
        Err(error) => return Err(store.damage().map_or_else(|| refused(error), |damage| Damaged(damage).into())),
    };
    store.attach(handle.clone(), group);
    if handle.status().joining {
        store.rejoin(group);
    }
    Ok(handle)
}
