//! Replaces the process of a damaged member by a new one, which repairs it. The process ID stays, so this needs no
//! service manager.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use pintle_cluster::repair::Restart;

/// Carries the [`Restart`]. Unlike a file, it cannot outlive data that an operator replaces.
const VARIABLE: &str = "_PINTLE_RESTART";

/// Why the previous process has replaced itself by this one, if it has. Call it before starting a child process.
pub fn inherited() -> Option<Restart> {
    let restart = serde_json::from_str(&std::env::var(VARIABLE).ok()?).ok()?;
    // The children that the previous process has killed would remain as zombies.
    while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|status| status != WaitStatus::StillAlive) {}
    Some(restart)
}

/// Executes this program again if `error` asks for it. Returns otherwise, or if that fails.
pub fn if_requested(error: &anyhow::Error) {
    let Some(restart) = error.downcast_ref::<Restart>() else { return };
    // The path gives the process its name. The link also works after an upgrade has replaced the file.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(path.unwrap_or_else(|| PathBuf::from("/proc/self/exe")));
    let mut args = std::env::args_os();
    command.arg0(args.next().unwrap_or_default()).args(args);

    let error = command.env(VARIABLE, serde_json::json!(restart).to_string()).exec();
    tracing::error!(%error, "cannot restart for a repair");
}
