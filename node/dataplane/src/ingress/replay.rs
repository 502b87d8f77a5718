//! Copies of the requests that may be sent again although a pod may have read them.
//!
//! Invariant: only idempotent requests are copied (RFC 9110, section 9.2.2), and their bodies take bounded memory
//! for a bounded time.

use std::error::Error;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Request};
use http_body::Body;
use http_body_util::BodyExt;
use pintle_base::clock;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::body::RequestBody;
use crate::limits;

/// One permit for each byte of a copied body.
static MEMORY: Semaphore = Semaphore::const_new(limits::INGRESS_REPLAY_MEMORY);

pub struct Replay {
    head: Parts,
    data: Bytes,
    trailers: Option<HeaderMap>,
    _memory: SemaphorePermit<'static>,
}

impl Replay {
    /// Returns the request, and a copy if it is idempotent and has a small body of known length. Reads that body.
    ///
    /// # Errors
    /// The client did not send the body that it announced, or paused for too long.
    pub async fn of(
        request: Request<RequestBody>,
    ) -> Result<(Request<RequestBody>, Option<Self>), Box<dyn Error + Send + Sync>> {
        let Some(memory) = reserve(&request) else { return Ok((request, None)) };
        let (head, mut body) = request.into_parts();

        // Copied, because a frame of one byte can keep a whole read buffer alive.
        let mut data = Vec::with_capacity(memory.num_permits());
        let mut trailers = None;
        while let Some(frame) = clock::timeout(limits::INGRESS_REPLAY_PAUSE, body.frame()).await? {
            match frame?.into_data() {
                Ok(chunk) => data.extend_from_slice(&chunk),
                Err(frame) => trailers = frame.into_trailers().ok(),
            }
        }
        // An HTTP/2 stream can be reset without an error.
        if data.len() != memory.num_permits() {
            return Err("the request body does not have its announced length".into());
        }

        let replay = Self { head, data: data.into(), trailers, _memory: memory };
        Ok((replay.request(), Some(replay)))
    }

    pub fn request(&self) -> Request<RequestBody> {
        Request::from_parts(self.head.clone(), RequestBody::buffered(self.data.clone(), self.trailers.clone()))
    }
}

fn reserve(request: &Request<RequestBody>) -> Option<SemaphorePermit<'static>> {
    let length = u32::try_from(request.body().size_hint().exact()?).ok()?;
    if !request.method().is_idempotent() || length > limits::INGRESS_REPLAY_BYTES {
        return None;
    }
    MEMORY.try_acquire_many(length).ok()
}
