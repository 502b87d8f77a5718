//! SIGTERM and SIGINT stop a process's task group; a second one ends the process at once. SIGPIPE ends a command whose
//! output is closed.

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::sys::signal::{SigHandler, Signal};
use pintle_base::task::Group;
use tokio::signal::unix::{SignalKind, signal};

pub use crate::compat::restore_sigpipe;

/// Internal. Makes a command exit silently when its output closes (`pintle status | head -1`).
///
/// SIGPIPE's default action would do that too, but also when a server closes its connection.
/// Not for servers and agents, which must survive a broken log pipe.
#[doc(hidden)]
pub fn exit_on_closed_output() {
    // SAFETY: the handler calls only async-signal-safe functions.
    #[allow(unsafe_code)]
    let installed = unsafe { nix::sys::signal::signal(Signal::SIGPIPE, SigHandler::Handler(on_sigpipe)) };
    if let Err(error) = installed {
        tracing::debug!(%error, "SIGPIPE stays ignored");
    }
}

/// If this returns, the write that caused the signal fails with EPIPE.
#[allow(unsafe_code)]
extern "C" fn on_sigpipe(signal: libc::c_int) {
    let mut outputs = [libc::STDOUT_FILENO, libc::STDERR_FILENO].map(|fd| libc::pollfd { fd, events: 0, revents: 0 });
    // The interrupted code may be about to read errno.
    let errno = Errno::last_raw();
    // SAFETY: the array has two elements.
    unsafe { libc::poll(outputs.as_mut_ptr(), 2, 0) };
    Errno::set_raw(errno);

    if outputs.iter().any(|output| output.revents & (libc::POLLERR | libc::POLLHUP) != 0) {
        // SAFETY: the default action has no handler that could run.
        unsafe {
            libc::signal(signal, libc::SIG_DFL);
            libc::raise(signal);
        }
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
