//! A body that reports its frames as they pass, for counting.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use http_body::{Frame, SizeHint};
use pin_project_lite::pin_project;

use super::chunks::HEAD;

/// Wraps `body` so that `on_frame` is called with each frame. `on_frame` is dropped with the body: after the last
/// frame, or when the client has gone.
pub(super) fn inspect_frames<F>(body: Body, on_frame: F) -> Body
where
    F: FnMut(&Frame<Bytes>) + Send + 'static,
{
    Body::new(Reported { body, on_frame })
}

/// Counts gRPC messages by the length prefixes in a stream of bytes.
#[derive(Default)]
pub(super) struct Tally {
    /// Number of bytes still to come of the current message.
    left: usize,
    /// Bytes of the next message's prefix received so far.
    head: [u8; HEAD],
    have: usize,
    /// Length of the current message.
    length: usize,
    longest: usize,
}

impl Tally {
    /// Number of messages that begin in `bytes`.
    pub fn count(&mut self, mut bytes: &[u8]) -> u64 {
        let mut messages = 0;
        while !bytes.is_empty() {
            let of_message = self.left.min(bytes.len());
            self.left -= of_message;
            self.longest = self.longest.max(self.length - self.left);
            bytes = &bytes[of_message..];
            let of_head = (HEAD - self.have).min(bytes.len());
            self.head[self.have..self.have + of_head].copy_from_slice(&bytes[..of_head]);
            self.have += of_head;
            bytes = &bytes[of_head..];
            if self.have == HEAD {
                let [_, a, b, c, d] = self.head;
                self.length = u32::from_be_bytes([a, b, c, d]) as usize;
                self.left = self.length;
                self.have = 0;
                messages += 1;
            }
        }
        messages
    }

    /// The most bytes that any message has had so far.
    pub fn longest(&self) -> usize {
        self.longest
    }
}

/// Number of message bytes in a frame.
pub(super) fn bytes_of(frame: &Frame<Bytes>) -> usize {
    frame.data_ref().map_or(0, Bytes::len)
}

pin_project! {
    struct Reported<F> {
        #[pin]
        body: Body,
        on_frame: F,
    }
}

impl<F: FnMut(&Frame<Bytes>)> http_body::Body for Reported<F> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.project();
        let frame = ready!(this.body.poll_frame(context));
        if let Some(Ok(frame)) = &frame {
            (this.on_frame)(frame);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_in_any_fragmentation() {
        let messages =
            b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\x01\x04".iter().copied().chain([7; 0x104]).chain(*b"\0\0\0\0\0");
        let messages: Vec<u8> = messages.collect();
        for cut in 1..=messages.len() {
            let mut tally = Tally::default();
            let counted: u64 = messages.chunks(cut).map(|bytes| tally.count(bytes)).sum();
            assert_eq!(counted, 4, "in pieces of {cut}");
            assert_eq!(tally.longest(), 0x104);
        }
    }
}
