//! Runs file system calls on tokio's blocking pool. Any of them can hang on a dead mount or a stalled disk, and on an
//! async thread that would stop unrelated pods and the node's heartbeat. `scripts/lint filesystem` enforces this.
//!
//! Dropping the future does not stop its work. A caller that times out must not start the same work again
//! while it hangs, or it uses up the pool.

use std::panic::resume_unwind;

/// Returns the result of `work`. A panic in it continues in the caller, as after a direct call.
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // Only a runtime that shuts down cancels the work, and it drops the caller too.
        Err(_) => std::future::pending().await,
    }
}
