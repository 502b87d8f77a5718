//! Gzip compression of large responses, if the client accepts it. Watches and streams are never compressed, because
//! buffering would delay them.

use std::io::{self, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{Stream, StreamExt, stream};
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, VARY};
use http::{HeaderMap, HeaderValue};
use http_body::Body as _;
use http_body_util::BodyExt;

use crate::limits;
use crate::types::{Body, Response};

/// Response extension that marks a large chunked body whose content is already available.
#[derive(Clone, Copy)]
pub struct InPieces {
    /// Approximate size of the whole body, in bytes.
    pub bytes: usize,
}

/// Compresses `response` if the client accepts gzip and the body is large enough.
pub async fn compress(request: &HeaderMap, response: Response) -> Response {
    let size = response.body().size_hint().exact().and_then(|size| usize::try_from(size).ok());
    let in_pieces = response.extensions().get::<InPieces>().is_some();
    let worth = in_pieces || size.is_some_and(|size| size >= limits::GZIP_FROM);
    if !worth || response.headers().contains_key(CONTENT_ENCODING) || !accepts_gzip(request) {
        return response;
    }
    let (mut parts, mut body) = response.into_parts();
    if in_pieces {
        body = piecewise(body.into_data_stream());
    } else {
        let plain = body.collect().await.map(|collected| collected.to_bytes()).unwrap_or_default();
        body = match plain.len() {
            limits::GZIP_IN_PIECES.. => piecewise(pieces_of(plain)),
            _ => match whole(&plain) {
                Ok(packed) => Body::from(packed),
                Err(_) => return Response::from_parts(parts, Body::from(plain)),
            },
        };
    }
    parts.headers.remove(CONTENT_LENGTH);
    parts.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    parts.headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
    Response::from_parts(parts, body)
}

/// Uses level 1, as upstream does: it gives most of the gain in a third of the time.
fn encoder(capacity: usize) -> GzEncoder<Vec<u8>> {
    GzEncoder::new(Vec::with_capacity(capacity), Compression::fast())
}

fn whole(plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = encoder(plain.len() / 4);
    encoder.write_all(plain)?;
    encoder.finish()
}

fn pieces_of(plain: Bytes) -> impl Stream<Item = Result<Bytes, axum::Error>> + Send + Unpin {
    let firsts = (0..plain.len()).step_by(limits::GZIP_FROM);
    stream::iter(firsts.map(move |first| Ok(plain.slice(first..plain.len().min(first + limits::GZIP_FROM)))))
}

/// Compresses chunk by chunk, and yields to other tasks between chunks.
fn piecewise(pieces: impl Stream<Item = Result<Bytes, axum::Error>> + Send + Unpin + 'static) -> Body {
    Body::from_stream(stream::try_unfold((pieces, Some(encoder(0))), |(mut pieces, encoder)| async move {
        let Some(mut encoder) = encoder else { return io::Result::Ok(None) };
        while let Some(piece) = pieces.next().await {
            tokio::task::yield_now().await;
            encoder.write_all(&piece.map_err(io::Error::other)?)?;
            if !encoder.get_ref().is_empty() {
                return Ok(Some((std::mem::take(encoder.get_mut()), (pieces, Some(encoder)))));
            }
        }
        Ok(Some((encoder.finish()?, (pieces, None))))
    }))
}

pub fn accepts_gzip(request: &HeaderMap) -> bool {
    let values = request.get_all(ACCEPT_ENCODING).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|text| text.split(',')).any(|clause| {
        let mut parts = clause.split(';').map(str::trim);
        parts.next() == Some("gzip") && !parts.any(|part| matches!(part, "q=0" | "q=0.0"))
    })
}
