//! Guards a connection below its protocol: the first bytes, which distinguish HTTP/1 from HTTP/2, must arrive in time,
//! HTTP/2 clients must not flood, and no client may monopolize its thread.
//!
//! The server library waits for the first bytes without a deadline; the timeouts of both protocols begin after them.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use futures::FutureExt;
use futures::future::BoxFuture;
use pintle_base::clock;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::flood::Flood;
use crate::call_memory::Account;
use crate::limits;

/// First bytes of an HTTP/2 client. Methods of HTTP/1 share only the beginning.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A stream whose reads fail if the protocol is not known in time, or if the client floods.
pub(super) struct Opening<S> {
    stream: S,
    protocol: Protocol,
    pace: Pace,
    /// Delays the next read.
    pause: Option<BoxFuture<'static, ()>>,
    account: Option<Arc<Account>>,
}

/// Read pacing, shared between a connection and its stream: how much may be read in one turn, and whether the client is
/// throttled.
#[derive(Clone, Default)]
pub(super) struct Pace(Arc<Reading>);

#[derive(Default)]
struct Reading {
    /// Number of bytes that may still be read in this turn.
    left: AtomicUsize,
    /// Number of undecodable requests, less the number of good ones.
    unreadable: AtomicU32,
}

impl Pace {
    /// Begins a turn of the connection's task.
    pub fn begin(&self) {
        self.0.left.store(limits::READ_IN_A_TURN, Ordering::Relaxed);
    }

    /// Lifts the limit: after an upgrade nobody begins turns, and the stream is read as data arrives.
    pub fn end(&self) {
        self.0.left.store(usize::MAX, Ordering::Relaxed);
    }

    /// Records a completed request. A client that mostly sends undecodable requests is throttled.
    pub fn record_request(&self, readable: bool) {
        let unreadable = &self.0.unreadable;
        let count = unreadable.load(Ordering::Relaxed);
        let after = if readable { count.saturating_sub(1) } else { (count + 1).min(2 * limits::UNREADABLE) };
        if after != count {
            unreadable.store(after, Ordering::Relaxed);
        }
    }

    fn is_throttled(&self) -> bool {
        self.0.unreadable.load(Ordering::Relaxed) > limits::UNREADABLE
    }
}

enum Protocol {
    /// The protocol is not known yet: the number of bytes received, and the deadline.
    Undetected(usize, BoxFuture<'static, ()>),
    Http1,
    Http2(Flood),
}

impl<S> Opening<S> {
    /// Wraps `stream`. The caller must call [`Pace::begin`] at the start of each turn of the connection.
    pub fn new(stream: S, pace: Pace) -> Self {
        let protocol = Protocol::Undetected(0, clock::sleep(limits::HEADERS).boxed());
        Self { stream, protocol, pace, pause: None, account: None }
    }

    /// Reports the request bodies that arrive over HTTP/2, whose buffers no call can see.
    pub fn counting_in(self, account: Arc<Account>) -> Self {
        Self { account: Some(account), ..self }
    }

    fn on_read(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        if let Protocol::Undetected(read, _) = &mut self.protocol {
            let rest = &PREFACE[*read..];
            let (begun, after) = bytes.split_at(rest.len().min(bytes.len()));
            *read += begun.len();
            if !rest.starts_with(begun) {
                self.protocol = Protocol::Http1;
            } else if *read == PREFACE.len() {
                bytes = after;
                self.protocol = Protocol::Http2(Flood::new());
            }
        }
        let Protocol::Http2(flood) = &mut self.protocol else { return Ok(()) };
        if !flood.received(bytes) {
            tracing::debug!("a client that floods its connection is cut off");
            return Err(io::Error::other("too many pings"));
        }
        if let Some(account) = &self.account {
            account.received(flood.take_data_bytes());
        }
        Ok(())
    }

    fn on_write(&mut self, bytes: &[u8]) {
        if let Protocol::Http2(flood) = &mut self.protocol {
            flood.sent(bytes);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Opening<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(pause) = &mut this.pause {
            ready!(pause.poll_unpin(context));
            this.pause = None;
        }
        let left = this.pace.0.left.load(Ordering::Relaxed);
        if left == 0 {
            // HTTP/2 consumes everything available before it yields, which may be thousands of requests. This read
            // returns early and wakes the task again.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        match Pin::new(&mut this.stream).poll_read(context, buffer)? {
            Poll::Ready(()) => {
                let received = &buffer.filled()[before..];
                this.pace.0.left.store(left.saturating_sub(received.len()), Ordering::Relaxed);
                if this.pace.is_throttled() {
                    this.pause = Some(clock::sleep(limits::UNREADABLE_PAUSE).boxed());
                }
                // A read either fails or returns data, never both.
                Poll::Ready(this.on_read(received).inspect_err(|_| buffer.set_filled(before)))
            }
            Poll::Pending => match &mut this.protocol {
                Protocol::Undetected(_, deadline) => {
                    deadline.poll_unpin(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
                }
                Protocol::Http1 | Protocol::Http2(_) => Poll::Pending,
            },
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Opening<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(context, bytes);
        if let Poll::Ready(Ok(written)) = written {
            this.on_write(&bytes[..written]);
        }
        written
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(context, slices);
        if let Poll::Ready(Ok(mut left)) = written {
            for slice in slices {
                let of_it = left.min(slice.len());
                this.on_write(&slice[..of_it]);
                left -= of_it;
            }
        }
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::poll_fn;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    fn opening() -> (Opening<DuplexStream>, DuplexStream, Pace) {
        let (ours, theirs) = duplex(1 << 20);
        let pace = Pace::default();
        pace.begin();
        (Opening::new(ours, pace.clone()), theirs, pace)
    }

    /// Number of bytes that can be read at once.
    async fn read_now(opening: &mut Opening<DuplexStream>) -> usize {
        let mut bytes = [0; 1024];
        let mut all = 0;
        poll_fn(|context| {
            loop {
                let mut buffer = ReadBuf::new(&mut bytes);
                match Pin::new(&mut *opening).poll_read(context, &mut buffer) {
                    Poll::Ready(Ok(())) => all += buffer.filled().len(),
                    Poll::Ready(Err(error)) => panic!("{error}"),
                    Poll::Pending => return Poll::Ready(()),
                }
            }
        })
        .await;
        all
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_read_in_turns_until_pacing_ends() {
        let (mut opening, mut client, pace) = opening();
        client.write_all(&vec![b'x'; 10 * limits::READ_IN_A_TURN]).await.unwrap();
        assert_eq!(read_now(&mut opening).await, limits::READ_IN_A_TURN);
        assert_eq!(read_now(&mut opening).await, 0);
        pace.begin();
        assert_eq!(read_now(&mut opening).await, limits::READ_IN_A_TURN);
        pace.end();
        assert_eq!(read_now(&mut opening).await, 8 * limits::READ_IN_A_TURN);
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_throttled_while_it_sends_malformed_requests() {
        let (mut opening, mut client, pace) = opening();
        (0..=limits::UNREADABLE).for_each(|_| pace.record_request(false));
        client.write_all(&[b'x'; 3000]).await.unwrap();
        assert_eq!(read_now(&mut opening).await, 1024, "one read");
        clock::sleep(limits::UNREADABLE_PAUSE).await;
        assert_eq!(read_now(&mut opening).await, 1024);
        (0..1_000_000).for_each(|_| pace.record_request(false));
        (0..2 * limits::UNREADABLE).for_each(|_| pace.record_request(true));
        clock::sleep(limits::UNREADABLE_PAUSE).await;
        pace.begin();
        client.write_all(&[b'x'; 3000 - 952]).await.unwrap();
        assert_eq!(read_now(&mut opening).await, 3000, "in one go");
    }

    #[tokio::test(start_paused = true)]
    async fn throttling_begins_exactly_above_the_limit_of_malformed_requests() {
        let most = limits::UNREADABLE;
        for malformed in most - 1..=most + 1 {
            let (mut opening, mut client, pace) = opening();
            (0..malformed).for_each(|_| pace.record_request(false));

            client.write_all(&[b'x'; 3000]).await.unwrap();
            let is_throttled = read_now(&mut opening).await < 3000;
            assert_eq!(is_throttled, malformed > most, "{malformed}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn flood_detection_applies_only_to_http2() {
        let ping = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
        let flood = ping.repeat(2 * limits::CONTROL_FRAMES as usize);
        for (first, taken) in [(PREFACE, false), (&b"POST / HTTP/1.1\r\n"[..], true), (b"PRI * HTTP/1.1\r\n", true)] {
            let (mut opening, mut client, pace) = opening();
            pace.end();
            client.write_all(first).await.unwrap();
            client.write_all(&flood).await.unwrap();
            drop(client);
            let read = opening.read_to_end(&mut Vec::new()).await;
            assert_eq!(read.is_ok(), taken, "{:?}", String::from_utf8_lossy(first));
        }
    }
}
