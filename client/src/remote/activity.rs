//! A stream wrapper that records the time of the last read, since any byte shows that the server is alive. The stream
//! can be cut, which fails everything that waits on it. Nothing else would end the task in which the HTTP/2 library
//! drives it.
//!
//! HTTP/2 pings make sure that a live server sends something. The timeout adapts while the connection lasts (see
//! [`super::timeouts`]), unlike the library's own, which is fixed at the start.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::task::AtomicWaker;
use pintle_base::clock::{self, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The time of the last read from a stream. Cheap to clone; clones share their state.
#[derive(Clone)]
pub(super) struct Activity {
    began: Instant,
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    /// Milliseconds since `began`.
    millis: AtomicU64,
    cut: AtomicBool,
    reader: AtomicWaker,
}

impl Activity {
    pub fn now() -> Self {
        Self { began: clock::now(), inner: Arc::default() }
    }

    pub fn last(&self) -> Instant {
        self.began + Duration::from_millis(self.inner.millis.load(Ordering::Relaxed))
    }

    /// Cuts the stream: pending and later reads and writes fail with a timeout.
    pub fn cut(&self) {
        self.inner.cut.store(true, Ordering::Release);
        self.inner.reader.wake();
    }

    fn check(&self) -> io::Result<()> {
        match self.inner.cut.load(Ordering::Acquire) {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(()),
        }
    }

    fn note(&self) {
        let millis = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.inner.millis.store(millis, Ordering::Relaxed);
    }
}

pub(super) struct Monitored<S> {
    pub stream: S,
    pub activity: Activity,
}

impl<S: AsyncRead + Unpin> AsyncRead for Monitored<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.activity.inner.reader.register(cx.waker());
        self.activity.check()?;
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        if buf.filled().len() > before {
            self.activity.note();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Monitored<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.activity.check()?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.activity.check()?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.activity.check()?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
