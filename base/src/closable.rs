//! Internal. A stream that can be closed from outside, as when its client's credential is revoked.
//!
//! An HTTP server hands an upgraded stream to other tasks, so ending the server's future does not end the connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::task::AbortOnDropHandle;

/// Reads and writes fail with [`io::ErrorKind::ConnectionAborted`] once it is closed.
pub struct Closable<S> {
    state: Arc<Mutex<State<S>>>,
    _closer: AbortOnDropHandle<()>,
}

struct State<S> {
    stream: Option<S>,
    /// By [`Direction`], because two tasks may wait.
    wakers: [Option<Waker>; 2],
}

#[derive(Clone, Copy)]
enum Direction {
    Read,
    Write,
}

impl<S: Send + 'static> Closable<S> {
    /// Drops `stream` when `condition` resolves, even if nobody is reading or writing.
    pub fn new(stream: S, condition: impl Future<Output = ()> + Send + 'static) -> Self {
        let state = Arc::new(Mutex::new(State { stream: Some(stream), wakers: [None, None] }));
        let weak = Arc::downgrade(&state);
        let closer = tokio::spawn(async move {
            condition.await;

            let Some(state) = weak.upgrade() else { return };
            let closed = std::mem::replace(&mut *state.lock(), State { stream: None, wakers: [None, None] });
            closed.wakers.into_iter().flatten().for_each(Waker::wake);
        });
        Self { state, _closer: AbortOnDropHandle::new(closer) }
    }
}

impl<S: Unpin> Closable<S> {
    fn poll<T>(
        &self,
        direction: Direction,
        cx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut state = self.state.lock();
        let Some(stream) = &mut state.stream else { return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())) };

        let polled = operation(Pin::new(stream), cx);
        if polled.is_pending() {
            state.wakers[direction as usize].get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
        }
        polled
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Closable<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll(Direction::Read, cx, |stream, cx| stream.poll_read(cx, buf))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Closable<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll(Direction::Write, cx, |stream, cx| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(Direction::Write, cx, |stream, cx| stream.poll_write_vectored(cx, parts))
    }

    fn is_write_vectored(&self) -> bool {
        self.state.lock().stream.as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(Direction::Write, cx, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(Direction::Write, cx, AsyncWrite::poll_shutdown)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};

    use super::*;
    use crate::clock;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn closing_fails_a_blocked_reader_and_a_blocked_writer() {
        let (near, _far) = duplex(1);
        let (mut reader, mut writer) = split(Closable::new(near, clock::sleep(SECOND)));
        let reading = tokio::spawn(async move { reader.read_u8().await.map(drop) });
        let writing = tokio::spawn(async move { writer.write_all(b"ab").await });

        for task in [reading, writing] {
            let result = clock::timeout(SECOND * 2, task).await.expect("woken").expect("no panic");
            assert_eq!(result.map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionAborted));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn peer_sees_the_close_of_a_stream_that_nobody_polls() {
        let (near, mut far) = duplex(1);
        let _idle = Closable::new(near, clock::sleep(SECOND));
        let read = clock::timeout(SECOND * 2, far.read(&mut [0])).await.expect("closed");
        assert_eq!(read.ok(), Some(0));
    }
}
