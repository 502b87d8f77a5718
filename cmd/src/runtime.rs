//! Builds the Tokio runtime of a command.

use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::runtime::{Builder, Handle};

/// The number of task polls between two checks for I/O events.
const EVENT_INTERVAL: u32 = 8;
/// The number of task polls between two checks of Tokio's global queue. That queue holds the tasks that Raft has woken
/// and those that overflowed a thread's local queue of 256. By default a busy thread gives them a tenth of its time or
/// less, which stalls some connections for many seconds.
const SHARED_QUEUE_INTERVAL: u32 = 2;
/// The longest time for which one blocked thread can stop the sockets and timers of an idle server.
const WORKER_WAKEUP_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn block_on(command: impl Future<Output = Result<()>>) -> Result<()> {
    block_on_runtime(Builder::new_multi_thread(), command)
}

/// As [`block_on`], with a runtime that stays responsive if one of its threads is blocked.
pub(crate) fn block_on_server(server: impl Future<Output = Result<()>>) -> Result<()> {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    block_on_runtime(server_runtime(cpus), with_worker_wakeups(Box::pin(server)))
}

/// A server needs a second thread to report a controller's endless loop, and to serve the API meanwhile.
fn server_runtime(cpus: usize) -> Builder {
    let mut runtime = Builder::new_multi_thread();
    if cpus == 1 {
        runtime.worker_threads(2);
    }
    runtime
}

/// Runs `command`, and wakes an idle worker thread periodically. Only one idle worker of Tokio polls sockets and timers.
/// If that one enters an endless loop, the others sleep until a thread outside the runtime wakes them.
async fn with_worker_wakeups(command: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = Handle::current();
    let (_running, ended) = mpsc::channel::<()>();
    let wake = move || {
        while ended.recv_timeout(WORKER_WAKEUP_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
            runtime.spawn(async {});
        }
    };
    std::thread::Builder::new().name("worker-wakeups".to_owned()).spawn(wake).context("start a thread")?;
    command.await
}

fn block_on_runtime(mut runtime: Builder, command: impl Future<Output = Result<()>>) -> Result<()> {
    // With Tokio's default event interval of 61, busy connections with long polls delayed all others by a tenth of a
    // second each time.
    runtime.event_interval(EVENT_INTERVAL).global_queue_interval(SHARED_QUEUE_INTERVAL);
    let runtime = runtime.enable_all().build().context("start the runtime")?;
    let result = runtime.block_on(command);
    // A blocked thread (a DNS lookup, a read) must not delay the exit.
    runtime.shutdown_timeout(Duration::from_millis(500));
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_while_a_worker_thread_is_blocked() {
        let command = async {
            let (unblock, unblocked) = mpsc::channel::<()>();
            let blocked = tokio::spawn(async move {
                // The worker that polls the timers runs the rest.
                tokio::time::sleep(Duration::from_millis(50)).await;
                unblocked.recv_timeout(Duration::from_secs(60))
            });
            tokio::time::sleep(Duration::from_millis(200)).await;
            unblock.send(())?;
            blocked.await??;
            anyhow::Ok(())
        };
        block_on_runtime(server_runtime(1), with_worker_wakeups(command)).expect("unblocked");
    }

    #[test]
    fn server_with_one_cpu_has_a_second_thread() {
        assert_eq!(server_runtime(1).build().expect("a runtime").metrics().num_workers(), 2);
    }
}
