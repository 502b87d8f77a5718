//! Code shared by every process that runs a store member, with or without Kubernetes: the data directory lock,
//! listeners and shutdown.
//!
//! Invariant: after a Raft failure there is no graceful shutdown; the next start recovers from what is on disk.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::join_all;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use pintle_base::task::Group;
use pintle_cluster::member::{Permanent, taken};
pub use pintle_cluster::member::{open, refused, start};
use pintle_cluster::membership::removal;
use pintle_common::exit::{self, Exit};
use pintle_common::pki;
use pintle_raft as raft;
use pintle_store::{Store, etcd};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;

use crate::systemd_notify;

/// The time that in-flight requests get to finish at shutdown, after the leadership transfer has had `HAND_OVER`. The
/// rest of the shutdown depends only on the disk.
const DRAIN: Duration = Duration::from_secs(4);
const HAND_OVER: Duration = Duration::from_secs(2);

/// Names the exit code of a member that was removed or is refused, so that a service manager does not start it again.
/// It is not the default, because etcd exits with 0 when it is removed.
const NO_RESTART_CODE: &str = "PINTLE_NO_RESTART_EXIT_CODE";

/// The lock file in a data directory.
pub const LOCK: &str = "lock";

/// Locks the data directory until the process exits, so that no second server writes to it.
pub fn claim(directory: &Path) -> Result<Flock<File>> {
    pki::private_directory(directory)?;
    lock(directory)
}

/// Like [`claim`], for a directory that exists and whose mode stays as it is.
pub(crate) fn lock(directory: &Path) -> Result<Flock<File>> {
    let path = directory.join(LOCK);
    let file = File::create(&path).with_context(|| format!("open {}", path.display()))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, error)| match error {
        Errno::EWOULDBLOCK => anyhow::anyhow!(
            "data directory {} is in use by another server; `fuser {}` shows which",
            directory.display(),
            path.display()
        ),
        error => anyhow::Error::new(error).context(format!("lock {}", path.display())),
    })
}

/// File descriptors for the databases, the peers and everything else that is not a client connection.
const OWN_FILES: u64 = 2048;

/// Raises the soft limit on open files to the hard limit. Service managers set a low one, with which idle client
/// connections could keep the databases from opening their files.
pub fn raise_file_limit() -> Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).context("get the limit on open files")?;
    if soft < hard {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard).context("allow more open files")?;
    }
    let wanted = pintle_store::limits::CONNECTIONS as u64 + OWN_FILES;
    if hard < wanted {
        tracing::warn!(
            limit = hard,
            wanted,
            "the limit on open files is low, and many clients may exhaust it (ulimit -Hn)"
        );
    }
    Ok(())
}

/// Listens with a backlog for thousands of simultaneous clients. With the usual 128, the rest would wait for seconds.
pub fn listen(address: SocketAddr) -> Result<TcpListener> {
    let listen = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(4096)
    };
    listen().with_context(|| taken(address))
}

/// Runs a listener for etcd's clients in a task of its own.
pub fn spawn_listener(serving: impl Future<Output = Result<(), etcd::ServeError>> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(async move {
        if let Err(error) = serving.await {
            tracing::error!(error = %pintle_base::error::Chain(&error), "the etcd listener failed");
        }
    })
}

/// The exit code for `error`, which has ended any command.
pub fn exit_code(error: &anyhow::Error) -> i32 {
    match error.downcast_ref::<Permanent>() {
        Some(permanent) => no_restart_code().map_or(permanent.exit as i32, i32::from),
        None => exit::code(error),
    }
}

fn no_restart_code() -> Option<u8> {
    std::env::var(NO_RESTART_CODE).ok()?.parse().ok()
}

/// Waits for the stop request, then shuts down gracefully: transfers leadership, drains requests and syncs to disk.
///
/// # Errors
/// Raft failed, the state could not be read, or a task panicked. The in-memory state cannot be trusted then, so the
/// graceful shutdown is skipped.
pub async fn run_to_end(
    store: &Store,
    handle: &raft::Handle,
    data_dir: &Path,
    server: &Group,
    consensus: &Group,
    fronts: Vec<JoinHandle<()>>,
) -> Result<()> {
    server.spawn_until_stopped("service-manager", systemd_notify::ready(handle.clone()));
    if std::env::var_os(NO_RESTART_CODE).is_some() && no_restart_code().is_none() {
        tracing::warn!("{NO_RESTART_CODE} is not a number from 0 to 255, and has no effect");
    }
    let removed = removal::watch(handle, data_dir, server);
    let failure = tokio::select! {
        () = server.stopping() => server.panicked(),
        reason = handle.stop_reason() => match reason {
            raft::StopReason::Refused(advice) => {
                return Err(Permanent { exit: Exit::Failure, message: format!("server ends: {advice}") }.into());
            }
            reason => Some(reason.to_string()),
        },
        reason = store.failed() => Some(format!("read the state: {reason}")),
    };
    if let Some(reason) = failure {
        bail!("server ends: {reason}");
    }
    systemd_notify::stopping();
    hand_over(handle).await;
    drain(server, fronts).await;
    // If this member leads again, it took over from another that is stopping, so there may be no successor left.
    handle.stop_at_once().await;
    consensus.stop(DRAIN).await.context("stop consensus")?;
    tracing::info!("server stopped");

    if removed.is_cancelled() && no_restart_code().is_some() {
        let message = "this member was removed from its cluster; uninstall it, or join it again".to_owned();
        return Err(Permanent { exit: Exit::Conflict, message }.into());
    }
    Ok(())
}

/// Drains the requests on all ports concurrently, with the same deadline.
async fn drain(server: &Group, fronts: Vec<JoinHandle<()>>) {
    let (requests, clients) = tokio::join!(server.stop(DRAIN), tokio::time::timeout(DRAIN, join_all(fronts)));
    if let Err(error) = requests {
        tracing::warn!(%error, "some requests were cut off");
    }
    if clients.is_err() {
        tracing::warn!("some etcd clients were cut off");
    }
}

async fn hand_over(handle: &raft::Handle) {
    let status = handle.status();
    let alone = status.peers.iter().filter(|peer| peer.voter).count() < 2;
    if status.role == raft::Role::Leader
        && !alone
        && tokio::time::timeout(HAND_OVER, handle.transfer_leader(None)).await.is_err()
    {
        tracing::warn!("leadership was not handed over in time");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_that_do_not_go_hold_the_process_once() {
        let server = Group::new("test");
        server.spawn("stubborn", std::future::pending());
        let fronts = (0..3).map(|_| tokio::spawn(std::future::pending())).collect();
        let begun = tokio::time::Instant::now();
        drain(&server, fronts).await;
        assert!(begun.elapsed() < DRAIN * 2);
    }
}
