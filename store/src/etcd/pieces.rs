//! Sends responses that are encoded before tonic sees them, in pieces or as a stream. They replace the empty responses
//! that their calls returned.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response};
use bytes::Bytes;
use http_body::Frame;
use tonic::Status;

use super::chunks::{Chunks, head};
use crate::limits;
use crate::mvcc::pieces::Pieces;

/// Largest message, as in etcd.
const MESSAGE_BYTES: usize = i32::MAX as usize;

/// Replaces the body of a response by the encoded response in its extensions, if there is one.
pub(super) fn unpacked(mut response: Response<Body>) -> Response<Body> {
    if let Some(chunks) = response.extensions_mut().remove::<Chunks>() {
        return response.map(|_| chunks.into_body());
    }
    let Some(pieces) = response.extensions_mut().remove::<Pieces>() else { return response };
    if pieces.bytes() > MESSAGE_BYTES {
        let text = format!("grpc: trying to send message larger than max ({} vs. {MESSAGE_BYTES})", pieces.bytes());
        return Status::resource_exhausted(text).into_http();
    }
    response.map(|_| Body::new(Message { pieces, next: Next::Head }))
}

/// A gRPC body with one message.
struct Message {
    pieces: Pieces,
    next: Next,
}

enum Next {
    Head,
    Piece(usize),
    Over,
}

impl http_body::Body for Message {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = match self.next {
            Next::Head => {
                self.next = Next::Piece(0);
                Frame::data(Bytes::copy_from_slice(&head(self.pieces.bytes())))
            }
            Next::Piece(at) => match self.pieces.get(at) {
                Some(piece) => {
                    self.next = Next::Piece(at + 1);
                    Frame::data(piece)
                }
                None => {
                    self.next = Next::Over;
                    let mut trailers = HeaderMap::new();
                    trailers.insert("grpc-status", HeaderValue::from_static("0"));
                    Frame::trailers(trailers)
                }
            },
            Next::Over => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.next, Next::Over)
    }
}

/// Splits large frames. A connection takes a whole frame at once, however little its client reads, so the body of a
/// single frame would end, and release its memory reservation, while all of it is still unsent.
pub(super) fn split_frames(body: Body) -> Body {
    Body::new(SplitFrames { body, rest: Bytes::new() })
}

struct SplitFrames {
    body: Body,
    rest: Bytes,
}

impl http_body::Body for SplitFrames {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)?) else { return Poll::Ready(None) };
            match frame.data_ref() {
                // The pieces of a range may be a little larger than their nominal size.
                Some(data) if data.len() > 2 * limits::PIECE_BYTES => self.rest = data.clone(),
                _ => return Poll::Ready(Some(Ok(frame))),
            }
        }

        // A slice would keep the whole frame in memory.
        let length = self.rest.len().min(limits::PIECE_BYTES);
        let piece = Bytes::copy_from_slice(&self.rest.split_to(length));
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}
