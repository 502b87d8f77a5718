//! Runs a command that decrypts backups into temporary files, and removes those however it ends.

use anyhow::{Context, Result};
use pintle_cluster::data_dir::Scratch;
use pintle_common::signals;
use tokio::signal::unix::{SignalKind, signal};

/// Exits the process at a signal. Afterwards a closed pipe ends the process silently, so the caller prints then.
pub(crate) async fn run_in<T>(scratch: Scratch, work: impl AsyncFnOnce(&Scratch) -> Result<T>) -> Result<T> {
    let mut interrupt = signal(SignalKind::interrupt()).context("listen for SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("listen for SIGTERM")?;
    let hangup = hangup()?;

    let ended = tokio::select! {
        result = work(&scratch) => Ok(result),
        _ = interrupt.recv() => Err(130),
        _ = terminate.recv() => Err(143),
        () = hangup => Err(129),
    };
    drop(scratch);
    signals::exit_on_closed_output();
    ended.unwrap_or_else(|code| pintle_base::process::exit(code))
}

/// Completes at SIGHUP, unless that is ignored, as under `nohup`.
fn hangup() -> Result<impl Future<Output = ()>> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // SIGHUP is the signal 1, and so the lowest bit.
    let is_ignored = ignored.is_some_and(|mask| mask & 1 != 0);

    let listener = if is_ignored { None } else { Some(signal(SignalKind::hangup()).context("listen for SIGHUP")?) };
    Ok(async move {
        match listener {
            Some(mut listener) => listener.recv().await.unwrap_or_default(),
            None => std::future::pending().await,
        }
    })
}
