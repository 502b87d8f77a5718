//! Runs TLS handshakes on their own threads.
//!
//! A handshake costs up to some milliseconds of CPU, before anyone is authenticated. In the queue of the request threads,
//! a burst of them would delay the requests of all open connections. With separate threads the kernel shares the CPU, so
//! that neither starves the other.

use std::io;
use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio_util::task::AbortOnDropHandle;

/// The CPUs belong to the process, so its servers share the threads: one for every two CPUs.
static RUNTIME: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let threads = std::thread::available_parallelism().map_or(1, |cpus| cpus.get().div_ceil(2));
    let built = Builder::new_multi_thread().worker_threads(threads).thread_name("tls-handshake").build();
    built.inspect_err(|error| tracing::warn!(%error, "TLS handshakes will run on the request threads")).ok()
});

/// Runs `handshake`, until the returned future is dropped. Its socket stays registered with the caller's runtime.
pub(super) async fn run<T: Send + 'static>(
    handshake: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    // A single-threaded runtime, as in simulation, must not depend on other threads.
    let is_threaded = Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
    match is_threaded.then(|| RUNTIME.as_ref()).flatten() {
        Some(runtime) => {
            let joined = AbortOnDropHandle::new(runtime.spawn(handshake)).await;
            joined.inspect_err(|error| tracing::error!(%error, "the task of a TLS handshake failed"))?
        }
        None => handshake.await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn handshake_does_not_block_single_request_thread() {
        let ((began, has_begun), (request_ran, waits)) = (oneshot::channel(), mpsc::channel());
        let handshake =
            async move { Ok(began.send(()).is_ok() && waits.recv_timeout(Duration::from_secs(60)).is_ok()) };
        let connection = tokio::spawn(run(handshake));
        has_begun.await.expect("the handshake begins");
        tokio::spawn(async move { request_ran.send(()) });
        assert!(connection.await.expect("the task ends").expect("the handshake ends"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn cancelled_handshake_releases_socket() {
        let (socket, is_released) = oneshot::channel::<()>();
        let silent = async move {
            std::future::pending::<()>().await;
            Ok(socket)
        };
        assert!(run(silent).now_or_never().is_none());
        let released = pintle_base::clock::timeout(Duration::from_secs(60), is_released).await;
        assert!(matches!(released, Ok(Err(_))));
    }
}
