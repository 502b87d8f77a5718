//! The JSON gateway: every gRPC call as `POST /v3/...` with JSON, for clients without gRPC.
//!
//! Generic: the protocol's descriptors turn JSON into the request message, which then goes through the same router as
//! any gRPC request, so no call can behave differently here. Names and numbers follow the JSON mapping of protocol
//! buffers, with the field names of the protocol files. A stream is one JSON object per line; a websocket carries both
//! directions.

mod frames;
mod table;
mod untrusted;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message as Frame, WebSocket, WebSocketUpgrade};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use bytes::{Bytes, BytesMut};
use futures::future::ready;
use futures::stream::SplitSink;
use futures::{FutureExt, SinkExt, Stream, StreamExt, stream};
use pintle_base::clock;
use prost::Message;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use tower::ServiceExt;

use self::frames::{Responses, frame};
use super::pieces::hold_until_sent;
use super::responses::{Client, Reserved};
use crate::auth::Peer;
use crate::limits;

/// `None` if the compiled-in descriptors cannot be decoded, which the tests rule out.
static PROTOCOL: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(pintle_proto::ETCD_DESCRIPTORS).ok());

/// One call of the gateway.
#[derive(Clone)]
struct Call {
    method: MethodDescriptor,
    /// Maximum bytes of a request's JSON, or of one object in a stream.
    limit: usize,
    grpc: Router,
}

/// Routes of all calls, which `grpc` serves. JSON may be larger than `request_bytes`, above all because of base64.
pub(super) fn routes(grpc: &Router, request_bytes: usize) -> Router {
    let limit = limits::gateway_bytes(request_bytes);
    let mut router = Router::new();
    for (path, service, name) in table::CALLS {
        let Some(method) = find(service, name) else {
            tracing::error!(service, name, "the protocol has no such call, its path is not served");
            continue;
        };
        let call = Call { method, limit, grpc: grpc.clone() };
        for version in ["v3", "v3beta"] {
            let call = call.clone();
            let serve = move |upgrade, request| serve(call.clone(), upgrade, request);
            router = router.route(&format!("/{version}/{path}"), any(serve));
        }
    }
    router.route("/v3/{*path}", any(unknown)).route("/v3beta/{*path}", any(unknown))
}

fn find(service: &str, name: &str) -> Option<MethodDescriptor> {
    let service = PROTOCOL.as_ref()?.get_service_by_name(service)?;
    service.methods().find(|method| method.name() == name)
}

async fn unknown() -> Response {
    let body = json!({ "code": 5, "message": "Not Found" });
    (StatusCode::NOT_FOUND, [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

async fn serve(
    call: Call,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    request: Request<Body>,
) -> Response {
    let (mut head, body) = request.into_parts();
    let known = ClientInfo { peer: head.extensions.get().copied(), client: head.extensions.get().cloned() };
    if let Ok(upgrade) = upgrade {
        let upgrade = upgrade.max_message_size(call.limit).max_frame_size(call.limit);
        if let Some(token) = browsers_token(&head.headers) {
            head.headers.insert(header::AUTHORIZATION, token);
        }
        return upgrade.protocols([BEARER]).on_upgrade(move |socket| over_websocket(call, head.headers, known, socket));
    }
    if head.method != Method::POST {
        return refusal(&Status::unimplemented("Method Not Allowed"));
    }
    let message = match call.read(body).await {
        Ok(message) => message,
        Err(status) => {
            let mut refusal = refusal(&status);
            refusal.extensions_mut().insert(Unreadable);
            return refusal;
        }
    };
    call.run(&head.headers, known, message).await.unwrap_or_else(|status| refusal(&status))
}

/// Subprotocol by which browsers send a token: they can set no other header of a websocket.
const BEARER: &str = "Bearer";

/// The token that a browser sends as `Bearer, TOKEN`. Unlike etcd this never reads cookies, which browsers also send
/// with cross-site requests.
fn browsers_token(headers: &HeaderMap) -> Option<HeaderValue> {
    let offered = headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let (_, token) = offered.split_once(BEARER)?.1.split_once(',')?;
    HeaderValue::try_from(token.trim()).ok()
}

/// In the extensions of a response: the request could not be decoded.
#[derive(Clone, Copy)]
pub(super) struct Unreadable;

/// The client of a gateway request, passed on to the gRPC service.
struct ClientInfo {
    peer: Option<Peer>,
    client: Option<Client>,
}

impl Call {
    /// Converts a request to a gRPC body. A stream is converted object by object as it arrives.
    async fn read(&self, body: Body) -> Result<Body, Status> {
        if self.method.is_client_streaming() {
            let input = self.method.input();
            let messages = objects(body, self.limit).map(move |object| Ok(frame(&encode(&input, object?)?)));
            return Ok(Body::from_stream(
                messages.map(|message: Result<Bytes, Status>| message.map_err(|status| status.to_string())),
            ));
        }
        let body = to_bytes(body, self.limit).await.map_err(|_| too_large())?;
        let object = if body.trim_ascii().is_empty() { Ok(json!({})) } else { untrusted::parse(&body) };
        Ok(Body::from(frame(&encode(&self.method.input(), object.map_err(|error| invalid(&error))?)?)))
    }

    async fn run(&self, headers: &HeaderMap, known: ClientInfo, message: Body) -> Result<Response, Status> {
        let mut request = self.request(headers, message)?;
        if let Some(peer) = known.peer {
            request.extensions_mut().insert(peer);
        }
        if let Some(client) = known.client {
            request.extensions_mut().insert(client);
        }
        let Ok(response) = self.grpc.clone().oneshot(request).await;
        let reserved = response.extensions().get::<Reserved>().cloned();
        let responses = Responses::of(response)?;
        if self.method.is_server_streaming() {
            return self.lines(responses).await;
        }
        self.single(responses, reserved).await
    }

    fn request(&self, headers: &HeaderMap, body: Body) -> Result<Request<Body>, Status> {
        let path = format!("/{}/{}", self.method.parent_service().full_name(), self.method.name());
        let mut request = Request::post(path).body(body).map_err(|error| Status::internal(error.to_string()))?;
        let to = request.headers_mut();
        to.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        to.insert(header::TE, HeaderValue::from_static("trailers"));
        // This header says that the connection's certificate is not the caller's.
        let accept = headers.get(header::ACCEPT).cloned().unwrap_or_else(|| HeaderValue::from_static("*/*"));
        to.insert("grpcgateway-accept", accept);
        if let Some(token) = headers.get(header::AUTHORIZATION) {
            to.insert(header::AUTHORIZATION, token.clone());
        }
        for (name, value) in headers {
            if let Some(name) = name.as_str().strip_prefix("grpc-metadata-")
                && let Ok(name) = HeaderName::try_from(name)
            {
                to.insert(name, value.clone());
            }
        }
        Ok(request)
    }

    async fn single(&self, mut responses: Responses, reserved: Option<Reserved>) -> Result<Response, Status> {
        let message = responses.next().await?.ok_or_else(|| Status::internal("the call ended without a response"))?;
        responses.next().await?; // reads the final status
        let text = Value::to_string(&decode(&self.method.output(), message)?);
        let mut response =
            (StatusCode::OK, [(header::CONTENT_TYPE, "application/json")], Body::from(text)).into_response();
        if let Some(reserved) = reserved {
            response.extensions_mut().insert(reserved.clone());
            response = response.map(|body| hold_until_sent(body, reserved));
        }
        Ok(response)
    }

    /// Writes a streaming response, one object per line. Waits for the first message, so that a rejected stream gets
    /// the HTTP status of its error.
    async fn lines(&self, mut responses: Responses) -> Result<Response, Status> {
        let output = self.method.output();
        let line = move |message| decode(&output, message).map(|result| format!("{}\n", json!({ "result": result })));
        let Some(first) = responses.next().await? else { return Ok(StatusCode::OK.into_response()) };
        let first = line(first)?;
        let rest = stream::unfold(Some(responses), move |responses| {
            let line = line.clone();
            async move {
                let mut responses = responses?;
                match responses.next().await.and_then(|message| message.map(&line).transpose()) {
                    Ok(Some(line)) => Some((line, Some(responses))),
                    Ok(None) => None,
                    Err(status) => Some((format!("{}\n", stream_error(&status)), None)),
                }
            }
        });
        let body = stream::once(async move { first }).chain(rest).map(Ok::<_, std::convert::Infallible>);
        Ok((StatusCode::OK, [(header::CONTENT_TYPE, "application/json")], Body::from_stream(body)).into_response())
    }
}

/// Serves a call over a websocket. Each text message is a request object; each line of the response becomes a text
/// message.
async fn over_websocket(call: Call, headers: HeaderMap, known: ClientInfo, socket: WebSocket) {
    let client = known.client.clone(); // the upgraded socket replaces the client's connection
    let (sink, requests) = socket.split();
    let Incoming { mut objects, gone, heard } = incoming(requests);
    let mut rest = None;
    // A unary call starts with its first message. The socket then stays open for the response.
    let body = match call.method.is_client_streaming() {
        true => Body::from_stream(objects),
        false => match clock::timeout(limits::KEEP_ALIVE, objects.next()).await {
            Ok(Some(Ok(object))) => {
                rest = Some(objects);
                Body::from(object)
            }
            _ => return,
        },
    };
    // A client that closes its side of a websocket has gone. Without this its watch would notice only at the next
    // event.
    let gone = async move {
        while let Some(rest) = &mut rest
            && rest.next().await.is_some()
        {}
        gone.cancelled().await;
    };
    let stalled = client.map(|client| client.stalled).unwrap_or_default();
    tokio::select! {
        () = respond(&call, &headers, known, body, sink, &heard) => (),
        () = gone => (),
        () = stalled.cancelled() => (),
    }
}

/// Makes the call and sends its response, with pings in between, until the client is silent for too long.
async fn respond(
    call: &Call,
    headers: &HeaderMap,
    known: ClientInfo,
    body: Body,
    mut sink: SplitSink<WebSocket, Frame>,
    heard: &AtomicBool,
) {
    let lines = async {
        let response = match call.read(body).await {
            Ok(message) => call.run(headers, known, message).await,
            Err(status) => Err(status),
        };
        let body = response.unwrap_or_else(|status| refusal(&status)).into_body();
        match call.method.is_server_streaming() {
            true => body.into_data_stream().left_stream(),
            // The response may come in pieces.
            false => stream::once(to_bytes(body, usize::MAX)).right_stream(),
        }
    };
    let mut lines = pin!(lines.flatten_stream());
    let mut ticker = clock::ticker(limits::KEEP_ALIVE);
    ticker.tick().await;
    loop {
        let (is_data, frame) = tokio::select! {
            line = lines.next() => match line {
                Some(Ok(line)) => (true, Frame::Text(String::from_utf8_lossy(line.trim_ascii_end()).into_owned().into())),
                Some(Err(_)) | None => break,
            },
            _ = ticker.tick() => {
                if !heard.swap(false, Ordering::Relaxed) {
                    return; // the client did not respond to the last ping
                }
                (false, Frame::Ping(Bytes::new()))
            }
        };
        // Nothing is received while a send is blocked, so a frame that was sent counts as a heartbeat, too.
        match clock::timeout(limits::KEEP_ALIVE, sink.send(frame)).await {
            Ok(Ok(())) if is_data => heard.store(true, Ordering::Relaxed),
            Ok(Ok(())) => (),
            Ok(Err(_)) | Err(_) => return,
        }
    }
    // The client may be gone already.
    let _ = sink.close().await;
}

/// The receiving side of a websocket.
struct Incoming {
    objects: stream::BoxStream<'static, Result<Bytes, axum::Error>>,
    /// Cancelled when the websocket was closed or lost.
    gone: CancellationToken,
    /// Whether anything arrived since the last check.
    heard: Arc<AtomicBool>,
}

fn incoming(socket: impl Stream<Item = Result<Frame, axum::Error>> + Send + 'static) -> Incoming {
    let (gone, heard) = (CancellationToken::new(), Arc::new(AtomicBool::new(true)));
    let (tells, hears) = (gone.clone(), Arc::clone(&heard));
    let open =
        |frame: &Result<Frame, axum::Error>| ready(matches!(frame, Ok(frame) if !matches!(frame, Frame::Close(_))));
    let end = stream::once(async move {
        tells.cancel();
        None
    });
    let frames = socket.take_while(open).inspect(move |_| hears.store(true, Ordering::Relaxed));
    let objects = frames.map(Some).chain(end).filter_map(async |frame| match frame? {
        Ok(Frame::Text(text)) => Some(Ok(Bytes::from(text))),
        Ok(Frame::Binary(bytes)) => Some(Ok(bytes)),
        Ok(Frame::Ping(_) | Frame::Pong(_) | Frame::Close(_)) => None,
        Err(error) => Some(Err(error)),
    });
    Incoming { objects: objects.boxed(), gone, heard }
}

/// The JSON objects of a body, each as soon as it is complete.
fn objects(body: Body, limit: usize) -> impl Stream<Item = Result<Value, Status>> + Send {
    let parts = Parts {
        body: body.into_data_stream().boxed(),
        buffer: BytesMut::new(),
        scan: Scan::default(),
        over: false,
        failed: false,
        limit,
    };
    stream::unfold(parts, |mut parts| async move {
        if parts.failed {
            return None;
        }
        let object = parts.next().await?;
        parts.failed = object.is_err();
        Some((object, parts))
    })
}

struct Parts {
    body: stream::BoxStream<'static, Result<Bytes, axum::Error>>,
    buffer: BytesMut,
    scan: Scan,
    /// The body has ended.
    over: bool,
    failed: bool,
    /// Maximum bytes of one object.
    limit: usize,
}

/// Progress of the search for the end of an object. Each byte is looked at once, however small the parts are.
#[derive(Default)]
struct Scan {
    at: usize,
    depth: usize,
    string: bool,
    escaped: bool,
}

impl Scan {
    /// Continues through `buffer`. Returns the length of the first value once it is complete, or certainly no object.
    fn end(&mut self, buffer: &[u8]) -> Option<usize> {
        while let Some(byte) = buffer.get(self.at) {
            self.at += 1;
            match (self.string, byte) {
                (true, _) if self.escaped => self.escaped = false,
                (true, b'\\') => self.escaped = true,
                (true, b'"') => self.string = false,
                (true, _) => (),
                (false, b'{' | b'[') => self.depth += 1,
                (false, b'}' | b']') if self.depth > 1 => self.depth -= 1,
                (false, b'"') if self.depth > 0 => self.string = true,
                (false, _) if self.depth > 0 && !matches!(byte, b'}' | b']') => (),
                (false, byte) if byte.is_ascii_whitespace() => (),
                (false, _) => return Some(self.at),
            }
        }
        None
    }
}

impl Parts {
    async fn next(&mut self) -> Option<Result<Value, Status>> {
        loop {
            if let Some(end) = self.scan.end(&self.buffer) {
                self.scan = Scan::default();
                let object = self.buffer.split_to(end);
                return Some(untrusted::parse(&object).map_err(|error| invalid(&error)));
            }
            if self.over {
                // The rest is white space or an incomplete object.
                let rest = untrusted::parse(&self.buffer);
                return rest.err().filter(|_| !self.buffer.trim_ascii().is_empty()).map(|error| Err(invalid(&error)));
            }
            match self.body.next().await {
                Some(Ok(data)) if self.buffer.len() + data.len() > self.limit => {
                    return Some(Err(too_large()));
                }
                Some(Ok(data)) => self.buffer.extend_from_slice(&data),
                Some(Err(error)) => return Some(Err(Status::invalid_argument(error.to_string()))),
                None => self.over = true,
            }
        }
    }
}

fn encode(descriptor: &MessageDescriptor, object: Value) -> Result<Vec<u8>, Status> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let message = DynamicMessage::deserialize_with_options(descriptor.clone(), object, &options);
    Ok(message.map_err(|error| invalid(&error))?.encode_to_vec())
}

fn decode(descriptor: &MessageDescriptor, message: Bytes) -> Result<Value, Status> {
    let failed = |error: &dyn std::error::Error| Status::internal(error.to_string());
    let message = DynamicMessage::decode(descriptor.clone(), message).map_err(|error| failed(&error))?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    message.serialize_with_options(serde_json::value::Serializer, &options).map_err(|error| failed(&error))
}

fn invalid(error: &dyn std::error::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

fn too_large() -> Status {
    Status::resource_exhausted("http: request body too large")
}

pub(super) fn refusal(status: &Status) -> Response {
    let code = i32::from(status.code());
    let body = json!({ "error": status.message(), "code": code, "message": status.message() });
    (http_status(status.code()), [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

fn stream_error(status: &Status) -> Value {
    let http = http_status(status.code());
    let reason = http.canonical_reason().unwrap_or_default();
    json!({ "error": {
        "grpc_code": i32::from(status.code()),
        "http_code": http.as_u16(),
        "message": status.message(),
        "http_status": reason,
    }})
}

/// The HTTP status for a gRPC code, as gRPC gateways map it.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Converts fuzzed input to a message and back: from JSON, or from an encoded message if the highest bit of the first
/// byte is set. Also cuts a stream of objects into parts, which must not change where the objects are found.
#[cfg(any(test, debug_assertions))]
pub(crate) fn fuzz(data: &[u8]) {
    static CALLS: LazyLock<Vec<MethodDescriptor>> =
        LazyLock::new(|| table::CALLS.iter().filter_map(|(_, service, name)| find(service, name)).collect());
    let Some((which, body)) = data.split_first() else { return };
    let method = &CALLS[usize::from(which & 0x7f) % CALLS.len()];
    let input = method.input();
    let message = match which & 0x80 {
        0 => untrusted::parse(body).ok().and_then(|object| encode(&input, object).ok()),
        _ => Some(body.to_vec()),
    };
    if let Some(object) = message.and_then(|message| decode(&input, message.into()).ok()) {
        let again = encode(&input, object.clone()).expect("what was made can be read");
        assert_eq!(decode(&input, again.into()).expect("and made again"), object);
    }
    let (mut whole, mut pieces) = (Scan::default(), Scan::default());
    let found = whole.end(body);
    let cut = usize::from(*which) % (body.len() + 1);
    assert_eq!(pieces.end(&body[..cut]).or_else(|| pieces.end(body)), found);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_maps_to_grpc_method() {
        for (path, service, name) in table::CALLS {
            assert!(find(service, name).is_some(), "{path}");
        }
    }

    #[tokio::test]
    async fn json_objects_are_streamed_and_malformed_one_ends_stream() {
        let body = |parts: &'static [&'static str]| {
            Body::from_stream(stream::iter(parts.iter().map(|part| Ok::<_, std::convert::Infallible>(*part))))
        };
        let read = async |parts| {
            objects(body(parts), limits::REQUEST_BYTES).map(|object| object.map_err(drop)).collect::<Vec<_>>().await
        };
        assert_eq!(read(&["{\"a\"", ":1}{}", "\n{"][..]).await, [Ok(json!({"a": 1})), Ok(json!({})), Err(())]);
        assert_eq!(read(&[][..]).await, []);
        assert_eq!(read(&["x", "{}"][..]).await, [Err(())]);
        assert_eq!(read(&["}"][..]).await, [Err(())]);
        let quoted = json!({"a": ["}", "\\\"{", {}]});
        assert_eq!(
            read(&["{\"a\":[\"", "}\",\"\\", "\\\\\"{\", {}]", "} {\"b\":1} "][..]).await,
            [Ok(quoted), Ok(json!({"b": 1}))]
        );
        assert_eq!(read(&["{}{\"a\""][..]).await, [Ok(json!({})), Err(())], "cut off in the middle");
    }
}
