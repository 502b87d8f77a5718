//! Replaces the process by a new one, which repairs a damaged member or reads a changed configuration. The process ID
//! stays, so this needs no service manager.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use pintle_base::task::Group;
use pintle_cluster::repair::Restart;
use tokio::signal::unix::{SignalKind, signal};

/// Carries the [`Restart`]. Unlike a file, it cannot outlive data that an operator replaces.
const VARIABLE: &str = "_PINTLE_RESTART";

static IS_PLANNED: AtomicBool = AtomicBool::new(false);

/// The repair for which the previous process has replaced itself, if any. Call it before starting a child process.
pub fn inherited() -> Option<Restart> {
    reap_children();
    serde_json::from_str(&std::env::var(VARIABLE).ok()?).ok()
}

/// The children that the previous process has killed would remain as zombies. Call it before starting a child process.
pub fn reap_children() {
    while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|status| status != WaitStatus::StillAlive) {}
}

/// Stops `group` gracefully once `event` has happened, and then restarts the process.
pub fn after(event: impl Future<Output = ()> + Send + 'static, group: &Group) -> Result<()> {
    // An agent runs on after SIGTERM while it terminates pods, and must not come back then.
    let mut terminate = signal(SignalKind::terminate()).context("listen for SIGTERM")?;
    let stop = group.token();
    group.spawn_until_stopped("restart", async move {
        tokio::select! {
            _ = terminate.recv() => (),
            () = event => {
                IS_PLANNED.store(true, Ordering::SeqCst);
                stop.cancel();
            }
        }
    });
    Ok(())
}

/// Whether the process is stopping because of [`after`].
pub fn is_planned() -> bool {
    IS_PLANNED.load(Ordering::SeqCst)
}

/// Executes this program again if that is planned, or `error` asks for it. Returns otherwise, or if that fails.
pub fn if_requested(error: Option<&anyhow::Error>) {
    let restart = error.and_then(|error| error.downcast_ref::<Restart>());
    if restart.is_none() && !is_planned() {
        return;
    }
    if let (Some(error), None) = (error, restart) {
        tracing::warn!(error = format!("{error:#}"), "the process did not stop cleanly for its restart");
    }

    // The path gives the process its name. The link also works after an upgrade has replaced the file.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(path.unwrap_or_else(|| PathBuf::from("/proc/self/exe")));
    let mut args = std::env::args_os();
    command.arg0(args.next().unwrap_or_default()).args(args);

    let error = command.env(VARIABLE, serde_json::json!(restart).to_string()).exec();
    tracing::error!(%error, "cannot restart");
}
