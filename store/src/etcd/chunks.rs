//! Sends streams of messages that are encoded before tonic sees them. The stream takes the place of the empty one that
//! the call returned.
//!
//! One event for thousands of watchers is thousands of small messages, and tonic's own stream would cost more than each
//! message itself.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::HeaderMap;
use bytes::{BufMut, Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::BoxStream;
use http_body::Frame;
use parking_lot::Mutex;
use prost::Message;
use tonic::{Code, Status};

/// Length of the prefix of a message.
pub(super) const HEAD: usize = 5;

/// The prefix of a gRPC message of `length` bytes: a flag for "not compressed", and the length.
pub(super) fn head(length: usize) -> [u8; HEAD] {
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    [0, a, b, c, d]
}

/// One or more whole messages with their prefixes.
type Chunk = Result<Bytes, Status>;

/// Buffer of messages to send.
#[derive(Default)]
pub(super) struct Messages(BytesMut);

impl Messages {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes all messages.
    pub fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.0).freeze() // an idle stream holds no memory
    }

    /// Appends `message`; `more` writes further fields at its end.
    pub fn push(&mut self, message: &impl Message, more: impl FnOnce(&mut BytesMut)) {
        let begin = self.0.len();
        self.0.put_slice(&head(0));
        message.encode_raw(&mut self.0); // the buffer grows, so encoding cannot fail
        more(&mut self.0);
        let head = head(self.0.len() - begin - HEAD);
        self.0[begin..begin + HEAD].copy_from_slice(&head);
    }
}

/// The stream of a call, in the extensions of its response. The first one to take it sends it.
#[derive(Clone)]
pub(super) struct Chunks(Arc<Mutex<Option<BoxStream<'static, Chunk>>>>);

impl Chunks {
    pub fn new(chunks: BoxStream<'static, Chunk>) -> Self {
        Self(Arc::new(Mutex::new(Some(chunks))))
    }

    pub fn into_body(self) -> Body {
        let chunks = self.0.lock().take();
        Body::new(Sending { chunks })
    }
}

/// The gRPC body that sends the stream.
struct Sending {
    /// `None` once the trailers were sent.
    chunks: Option<BoxStream<'static, Chunk>>,
}

impl http_body::Body for Sending {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(chunks) = &mut self.chunks else { return Poll::Ready(None) };
        let frame = match ready!(chunks.poll_next_unpin(context)) {
            Some(Ok(chunk)) => Frame::data(chunk),
            Some(Err(status)) => self.end(&status),
            None => self.end(&Status::new(Code::Ok, "")),
        };
        Poll::Ready(Some(Ok(frame)))
    }
}

impl Sending {
    fn end(&mut self, status: &Status) -> Frame<Bytes> {
        self.chunks = None;
        let mut trailers = HeaderMap::new();
        if status.add_header(&mut trailers).is_err() {
            tracing::error!(code = ?status.code(), "cannot encode the gRPC status as trailers");
            trailers.clear();
        }
        Frame::trailers(trailers)
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::BodyExt;
    use pintle_proto::etcdserverpb::ResponseHeader;
    use prost::encoding::int64;

    use super::*;

    #[test]
    fn messages_are_concatenated_with_length_prefixes() {
        let mut messages = Messages::default();
        assert!(messages.is_empty());
        let header = ResponseHeader { cluster_id: 300, ..ResponseHeader::default() };
        messages.push(&header, |_| ());
        messages.push(&header, |out| int64::encode(3, &7, out));
        assert_eq!(messages.take(), &b"\0\0\0\0\x03\x08\xac\x02\0\0\0\0\x05\x08\xac\x02\x18\x07"[..]);
        assert!(messages.is_empty());
    }

    async fn sent(chunks: Vec<Chunk>) -> (Vec<Bytes>, HeaderMap) {
        let mut body = Chunks::new(stream::iter(chunks).boxed()).into_body();
        let (mut data, mut trailers) = (Vec::new(), HeaderMap::new());
        while let Some(frame) = body.frame().await {
            match frame.unwrap().into_data() {
                Ok(bytes) => data.push(bytes),
                Err(frame) => trailers = frame.into_trailers().unwrap(),
            }
        }
        (data, trailers)
    }

    #[tokio::test]
    async fn grpc_status_trailer_follows_messages() {
        let (data, trailers) = sent(vec![Ok(Bytes::from_static(b"a")), Ok(Bytes::from_static(b"b"))]).await;
        assert_eq!((data.len(), trailers["grpc-status"].as_bytes()), (2, &b"0"[..]));
        let (data, trailers) = sent(vec![Ok(Bytes::from_static(b"a")), Err(Status::unavailable("no leader"))]).await;
        assert_eq!((data.len(), trailers["grpc-status"].as_bytes()), (1, &b"14"[..]));
        assert_eq!(trailers["grpc-message"], "no%20leader");
    }
}
