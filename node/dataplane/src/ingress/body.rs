//! The bodies that the proxy streams, with their limits and timeouts.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant, Sleep};
use tokio::sync::watch;

use super::access_log::Entry;

type Polled = Poll<Option<Result<Frame<Bytes>, Box<dyn Error + Send + Sync>>>>;

pub type ProxyResponse = Response<ResponseBody>;

/// An extension of a pod's HTTP/2 response. Its connection takes no other request until this is dropped.
pub type ConnectionGuard = Arc<dyn Send + Sync>;

/// Builds a response of the proxy itself. These are public, so they name no Services or pods.
pub fn own(status: StatusCode, text: impl Into<Bytes>) -> ProxyResponse {
    let text = Some(text.into()).filter(|text| !text.is_empty());
    let mut response = Response::new(ResponseBody {
        source: Source::Own(text),
        timeout: None,
        log: None,
        _connection: None,
        _request: None,
    });
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

/// A client's request body on its way to a pod. The default is empty.
#[derive(Default)]
pub struct RequestBody {
    source: Option<Incoming>,
    /// The content of a body without a source.
    data: Bytes,
    trailers: Option<Box<HeaderMap>>,
    /// The bytes that may still follow.
    allowance: Option<u64>,
    /// Changes with each frame, to `true` if the body is too large. Dropped at the end of the body.
    progress: Option<watch::Sender<bool>>,
}

impl RequestBody {
    pub fn new(source: Incoming) -> Self {
        Self { source: Some(source), ..Self::default() }
    }

    pub fn buffered(data: Bytes, trailers: Option<HeaderMap>) -> Self {
        Self { data, trailers: trailers.map(Box::new), ..Self::default() }
    }

    fn next_buffered(&mut self) -> Option<Frame<Bytes>> {
        if self.data.is_empty() {
            return self.trailers.take().map(|trailers| Frame::trailers(*trailers));
        }
        Some(Frame::data(std::mem::take(&mut self.data)))
    }

    /// Limits the body's size, and returns a receiver of its progress.
    pub fn supervise(&mut self, limit: Option<u64>) -> watch::Receiver<bool> {
        let (sender, receiver) = watch::channel(false);
        (self.allowance, self.progress) = (limit, (!self.is_end_stream()).then_some(sender));
        receiver
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Some(source) = &mut self.source else { return Poll::Ready(self.next_buffered().map(Ok)) };
        let frame = ready!(Pin::new(source).poll_frame(context)).transpose()?;
        let length = frame.as_ref().and_then(Frame::data_ref).map_or(0, |data| data.len() as u64);
        let is_too_large = self.allowance.is_some_and(|allowance| length > allowance);
        if let Some(progress) = &self.progress {
            progress.send_replace(is_too_large);
        }
        if is_too_large {
            return Poll::Ready(Some(Err("the request body is too large".into())));
        }
        self.allowance = self.allowance.map(|allowance| allowance - length);
        if frame.is_none() || self.is_end_stream() {
            self.progress = None;
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.source.as_ref().map_or(self.data.is_empty() && self.trailers.is_none(), Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.source.as_ref().map_or(SizeHint::with_exact(self.data.len() as u64), Incoming::size_hint)
    }
}

/// A response body on its way to the client. A timeout ends it with an error, so that it cannot look complete.
pub struct ResponseBody {
    source: Source,
    timeout: Option<Timeout>,
    log: Option<Box<Entry>>,
    _connection: Option<ConnectionGuard>,
    _request: Option<RequestGuard>,
}

enum Source {
    Pod(Incoming),
    Own(Option<Bytes>),
}

enum Timeout {
    Deadline(Pin<Box<Sleep>>),
    /// The timer runs only while the pod is waited for, so that a slow client does not count against it.
    Pause(Duration, Option<Pin<Box<Sleep>>>),
}

impl ResponseBody {
    /// `pause` is the longest wait for the next frame.
    pub fn new(source: Incoming, connection: Option<ConnectionGuard>, pause: Option<Duration>) -> Self {
        Self {
            source: Source::Pod(source),
            timeout: pause.map(|pause| Timeout::Pause(pause, None)),
            log: None,
            _connection: connection,
            _request: None,
        }
    }

    pub fn ending_at(self, deadline: Instant) -> Self {
        let is_streamed = matches!(self.source, Source::Pod(_));
        Self { timeout: is_streamed.then(|| Timeout::Deadline(Box::pin(clock::sleep_until(deadline)))), ..self }
    }

    /// Logs the request when the body has been sent or dropped.
    pub fn logging(self, entry: Box<Entry>) -> Self {
        Self { log: Some(entry), ..self }
    }

    /// Keeps the request active until the body has been sent or dropped.
    pub fn holding(self, request: RequestGuard) -> Self {
        Self { _request: Some(request), ..self }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let this = self.get_mut();
        let polled = match &mut this.source {
            Source::Own(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Source::Pod(body) => Pin::new(body).poll_frame(context),
        };
        let timer = match (&mut this.timeout, &polled) {
            (None, _) | (_, Poll::Ready(None)) => None,
            (Some(Timeout::Deadline(timer)), _) => Some(timer),
            (Some(Timeout::Pause(pause, timer)), Poll::Pending) => {
                Some(timer.get_or_insert_with(|| Box::pin(clock::sleep(*pause))))
            }
            (Some(Timeout::Pause(_, timer)), Poll::Ready(_)) => {
                *timer = None;
                None
            }
        };
        if timer.is_some_and(|timer| timer.as_mut().poll(context).is_ready()) {
            return Poll::Ready(Some(Err("the response timed out".into())));
        }
        if let (Some(entry), Poll::Ready(Some(Ok(frame)))) = (&this.log, &polled) {
            entry.add_bytes(frame.data_ref().map_or(0, Bytes::len));
        }
        polled.map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Pod(body) => body.is_end_stream(),
            Source::Own(text) => text.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Pod(body) => body.size_hint(),
            Source::Own(text) => SizeHint::with_exact(text.as_ref().map_or(0, |text| text.len() as u64)),
        }
    }
}

/// The number of active requests of a client connection, and when the last one ended.
pub struct Activity(Arc<Mutex<(usize, Instant)>>);

/// An active request, which ends on drop.
pub struct RequestGuard(Arc<Mutex<(usize, Instant)>>);

impl Activity {
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new((0, clock::now()))))
    }

    pub fn begin(&self) -> RequestGuard {
        self.0.lock().0 += 1;
        RequestGuard(Arc::clone(&self.0))
    }

    /// Resolves once no request has been active for `time`.
    pub async fn idle_for(&self, time: Duration) {
        loop {
            let (active, ended) = *self.0.lock();
            let earliest = if active == 0 { ended } else { clock::now() } + time;
            if earliest <= clock::now() {
                return;
            }
            clock::sleep_until(earliest).await;
        }
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        *state = (state.0 - 1, clock::now());
    }
}
