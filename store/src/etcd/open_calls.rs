//! Charges each HTTP request of a client port to its connection's [`Account`], for as long as any part of it is in memory.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, Request, Response, Version};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::Either;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pintle_base::clock;
use tonic::Status;
use tower::{BoxError, ServiceExt};

use super::frames::{Tally, bytes_of};
use super::front::PortService;
use super::gateway;
use super::responses::Reserved;
use crate::call_memory::{Account, Charge, Unsent};
use crate::error::StoreError;
use crate::limits;

/// Serves `request`, or refuses it if its connection holds too much memory.
pub(super) fn serve(
    account: &Arc<Account>,
    service: PortService,
    request: Request<Incoming>,
) -> impl Future<Output = Response<ResponseBody>> + Send + use<> {
    let is_refused = account.is_full();
    let call = Arc::new(account.charge(limits::CALL_COST + head_bytes(&request)));
    // Other routes buffer the whole body, whatever its type. Only the name of a gRPC service has a dot.
    let service_name = request.uri().path().split('/').nth(1).unwrap_or_default();
    let is_grpc = is_grpc(request.headers()) && service_name.contains('.');
    let version = request.version();

    let response = if is_refused {
        if version == Version::HTTP_2 {
            discard(request.into_body(), account);
        }
        Either::Left(futures::future::ok::<_, Infallible>(refusal(is_grpc)))
    } else {
        let buffer = if is_grpc { Buffer::Messages(Tally::default()) } else { Buffer::Whole(service.json_bytes()) };
        let request = request
            .map(|body| Body::new(RequestBody { body: Some(body), call: Arc::clone(&call), buffer, charged: 0 }));
        Either::Right(service.oneshot(request))
    };
    response.map(move |Ok(response): Result<Response<Body>, Infallible>| charged(response, call, version))
}

fn head_bytes<B>(request: &Request<B>) -> usize {
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let headers = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + limits::HEADER_COST);
    target + headers.sum::<usize>()
}

pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

fn refusal(is_grpc: bool) -> Response<Body> {
    let status = Status::from(StoreError::Overloaded);
    if is_grpc { status.into_http() } else { gateway::refusal(&status) }
}

/// Reads and drops what the client of a refused call has already sent. Dropping the body would reset the stream, and
/// HTTP/2 closes a connection that sends a thousand frames to such streams.
fn discard(mut body: Incoming, account: &Arc<Account>) {
    if http_body::Body::is_end_stream(&body) {
        return;
    }

    let charge = account.charge(limits::CALL_COST);
    let read_all = async move {
        while let Some(Ok(frame)) = body.frame().await {
            charge.account().consumed(frame.data_ref().map_or(0, Bytes::len));
        }
    };
    tokio::spawn(clock::timeout(limits::REFUSED_BODY_WAIT, read_all));
}

fn charged(mut response: Response<Body>, call: Arc<Charge>, version: Version) -> Response<ResponseBody> {
    // HTTP/2 queues a response without a body and ends the call, even if the client reads nothing. So the charge stays
    // with a header, and with this one because HPACK never keeps it in its table.
    if version == Version::HTTP_2 && http_body::Body::is_end_stream(response.body()) {
        let length = response.headers().get(CONTENT_LENGTH).map_or(&b"0"[..], HeaderValue::as_bytes);
        let length = UnsentData::new(Bytes::copy_from_slice(length), &call, 0);
        if let Ok(length) = HeaderValue::from_maybe_shared(Bytes::from_owner(length)) {
            response.headers_mut().insert(CONTENT_LENGTH, length);
        }
    }

    let is_reserved = response.extensions().get::<Reserved>().is_some();
    response.map(|body| ResponseBody { body, call, is_reserved })
}

/// A request's body, whose buffers last as long as the call.
struct RequestBody {
    /// `None` once the call is refused.
    body: Option<Incoming>,
    call: Arc<Charge>,
    buffer: Buffer,
    charged: usize,
}

/// How a service buffers its requests.
enum Buffer {
    /// gRPC holds one message at a time.
    Messages(Tally),
    /// Up to this many bytes. A stream of JSON objects is held one at a time too, but their ends are not known here.
    Whole(usize),
}

impl RequestBody {
    fn on_data(&mut self, data: &Bytes) -> Result<(), Status> {
        self.call.account().consumed(data.len());
        let buffered = match &mut self.buffer {
            Buffer::Messages(messages) => {
                messages.count(data);
                messages.longest()
            }
            Buffer::Whole(most) => (self.charged + data.len()).min(*most),
        };
        if buffered <= self.charged {
            return Ok(());
        }

        // A burst of large requests is admitted while they are still small. Refusing some saves their connection.
        let is_large_message = matches!(self.buffer, Buffer::Messages(_)) && buffered >= limits::SMALL_RESPONSE_BYTES;
        if is_large_message && self.call.account().is_full() {
            return Err(StoreError::Overloaded.into());
        }
        self.call.add(buffered - self.charged);
        self.charged = buffered;
        Ok(())
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let Some(frame) = ready!(Pin::new(body).poll_frame(cx)?) else { return Poll::Ready(None) };
        if let Some(data) = frame.data_ref()
            && let Err(refusal) = self.on_data(data)
        {
            if let Some(rest) = self.body.take() {
                discard(rest, self.call.account());
            }
            return Poll::Ready(Some(Err(refusal.into())));
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Incoming::size_hint).unwrap_or_default()
    }
}

/// A response's body. The connection takes a frame however little its client reads, so each frame holds the charge.
pub(super) struct ResponseBody {
    body: Body,
    call: Arc<Charge>,
    /// Large responses count in the budgets of [`super::responses`].
    is_reserved: bool,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)?) else { return Poll::Ready(None) };
        let bytes = if self.is_reserved { 0 } else { bytes_of(&frame) };
        let frame = frame.map_data(|data| Bytes::from_owner(UnsentData::new(data, &self.call, bytes)));
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A part of a response, until the connection has sent it.
struct UnsentData {
    data: Bytes,
    _own: Unsent,
    _call: Arc<Charge>,
}

impl UnsentData {
    fn new(data: Bytes, call: &Arc<Charge>, bytes: usize) -> Self {
        Self { data, _own: call.account().unsent(bytes), _call: Arc::clone(call) }
    }
}

impl AsRef<[u8]> for UnsentData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}
