//! Decides whether this server is too busy for its nodes. The leader pauses node failure detection while any server is.

use std::time::Duration;

use pintle_base::clock;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::watch;

use super::limits;

/// Sets `is_overloaded` while nodes are queued, and for a while after this server's tasks have been late. Runs until
/// dropped.
///
/// Lateness counts only if the cluster `is_large`. In a small one, agents leave a slow server within two seconds.
pub(crate) async fn monitor(
    mut has_queue: watch::Receiver<bool>,
    is_large: impl Fn() -> bool,
    is_overloaded: watch::Sender<bool>,
) {
    let (late, mut is_late) = watch::channel(false);
    let combine = async {
        loop {
            let now = *has_queue.borrow_and_update() | *is_late.borrow_and_update();
            is_overloaded.send_if_modified(|old| std::mem::replace(old, now) != now);
            tokio::select! {
                biased;
                Ok(()) = has_queue.changed() => (),
                _ = is_late.changed() => (),
            }
        }
    };
    tokio::join!(combine, monitor_lag(is_large, late));
}

async fn monitor_lag(is_large: impl Fn() -> bool, is_late: watch::Sender<bool>) {
    let mut recovered = clock::now();
    loop {
        if !is_large() {
            clock::sleep(limits::LAG_RECOVERY).await;
        } else if measure_lag().await > limits::LAG_MAX {
            recovered = clock::now() + limits::LAG_RECOVERY;
        }
        let now = clock::now() < recovered;
        is_late.send_if_modified(|old| std::mem::replace(old, now) != now);
    }
}

/// Sleeps for one interval, and returns how long this task then waited for a thread.
async fn measure_lag() -> Duration {
    let due = clock::now() + limits::LAG_CHECK;
    clock::sleep_until(due).await;
    // A timer wakes its task in a thread's own queue, which is bounded. The backlog is in the shared one, through which
    // another thread wakes it. A simulation has no other threads.
    if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        // This fails only at shutdown.
        let _ = tokio::task::spawn_blocking(|| std::thread::sleep(Duration::from_millis(1))).await;
    }
    due.elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn queue_counts_as_overload_and_so_does_stall_in_large_cluster() {
        for is_large in [false, true] {
            let (queue, (sender, is_overloaded)) = (watch::Sender::new(false), watch::channel(false));
            let task = tokio::spawn(monitor(queue.subscribe(), move || is_large, sender));
            let after = async |time| {
                clock::sleep(time).await;
                *is_overloaded.borrow()
            };
            assert!(!after(limits::LAG_CHECK * 5).await);
            for has_queue in [true, false] {
                queue.send_replace(has_queue);
                assert_eq!(after(Duration::from_millis(1)).await, has_queue);
            }
            tokio::time::advance(limits::LAG_CHECK + limits::LAG_MAX * 2).await;
            assert_eq!(after(limits::LAG_RECOVERY - limits::LAG_CHECK).await, is_large);
            assert!(!after(limits::LAG_CHECK * 3).await);
            task.abort();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn lag_includes_wait_in_shared_queue() {
        // Block the worker until all tasks are queued.
        let (release, gate) = std::sync::mpsc::channel::<()>();
        tokio::spawn(async move { gate.recv() });
        let lag = tokio::spawn(measure_lag());
        let (task_time, excess) = (Duration::from_millis(2), Duration::from_secs(1));
        // This is no worker thread, so these tasks enter the shared queue.
        for _ in 0..(limits::LAG_CHECK + excess).as_millis() / task_time.as_millis() {
            tokio::spawn(async move { std::thread::sleep(task_time) });
        }
        drop(release);
        let lag = lag.await.expect("the probe ends");
        assert!(lag > excess / 2, "{lag:?}");
    }
}
