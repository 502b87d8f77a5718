//! SIGTERM and SIGINT stop a process's task group; a second one ends the process at once.

use anyhow::{Context, Result};
use nix::sys::signal::{SigHandler, Signal};
use pintle_base::task::Group;
use tokio::signal::unix::{SignalKind, signal};

/// Restores the default SIGPIPE action, so that a command exits silently when its pipe closes
/// (`pintle status | head -1`).
///
/// Not for servers and agents, which must survive a broken log pipe.
pub fn restore_sigpipe() {
    // SAFETY: the default action has no handler that could run.
    #[allow(unsafe_code)]
    let restored = unsafe { nix::sys::signal::signal(Signal::SIGPIPE, SigHandler::SigDfl) };
    if let Err(error) = restored {
        tracing::debug!(%error, "SIGPIPE stays ignored");
    }
}

pub fn stop_on_signal(group: &Group) -> Result<()> {
    stop_after(group, std::future::ready(()))
}

/// Like [`stop_on_signal`], but runs `prepare` before the group stops.
pub fn stop_after(group: &Group, prepare: impl Future<Output = ()> + Send + 'static) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate()).context("listen for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("listen for SIGINT")?;
    let token = group.token();
    tokio::spawn(async move {
        let mut signal = async || {
            tokio::select! {
                _ = terminate.recv() => 143,
                _ = interrupt.recv() => 130,
            }
        };
        let mut code = signal().await;
        if !token.is_cancelled() {
            tracing::info!("stopping");
            let interrupted = tokio::select! {
                () = prepare => None,
                code = signal() => Some(code),
            };
            token.cancel();
            code = match interrupted {
                Some(code) => code,
                None => signal().await,
            };
        }
        pintle_base::process::exit(code);
    });
    Ok(())
}
