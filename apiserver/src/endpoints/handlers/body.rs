//! Receives and decodes request bodies, within limits on size, time and memory, and with the requested field
//! validation.

use bytes::{Bytes, BytesMut};
use http_body::Body as _;
use http_body_util::{BodyExt, Collected, Limited};
use pintle_api::codec::{self, FieldValidation};
use pintle_api::kinds::Kind;
use pintle_api::status::Status;
use pintle_base::clock;
use serde_json::Value;

use crate::auth::audit;
use crate::endpoints::call::Call;
use crate::endpoints::flow_control::{self, Share};
use crate::limits;
use crate::protocol::negotiate;
use crate::protocol::request::Query;
use crate::types::Body;

/// Reads a request body into memory and charges its size to `share`. An oversized body is drained for a while, because
/// many clients read the response only after sending everything.
///
/// # Errors
/// 413 above [`limits::BODY_BYTES`], 400 if the client aborted, 504 after [`limits::BODY_DEADLINE`], 429 if the user's
/// bodies exceed their budget.
pub(super) async fn receive(body: Body, share: &mut Share) -> Result<Bytes, Status> {
    let received = clock::timeout(limits::BODY_DEADLINE, receive_all(body, share)).await;
    received.unwrap_or_else(|_| Err(Status::timeout("the request body did not arrive in time", 0)))
}

async fn receive_all(mut body: Body, share: &mut Share) -> Result<Bytes, Status> {
    let (mut kept, mut seen) = (BytesMut::new(), 0);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| Status::bad_request("the request body could not be read"))?;
        let Ok(data) = frame.into_data() else { continue };
        seen += data.len();
        if seen <= limits::BODY_BYTES {
            if !share.raise(seen.next_multiple_of(limits::BODY_COST)) {
                return Err(flow_control::too_many());
            }
            if kept.is_empty() && body.is_end_stream() {
                return Ok(data); // most come in one piece
            }
            kept.extend_from_slice(&data);
        } else if seen > limits::BODY_DRAIN_BYTES {
            break;
        }
    }
    if seen > limits::BODY_BYTES { Err(Status::too_large(limits::BODY_BYTES)) } else { Ok(kept.freeze()) }
}

/// Returns the body that [`receive`] has buffered.
///
/// # Errors
/// 413 if the body was not buffered and exceeds the size limit.
pub async fn read(call: &Call) -> Result<Bytes, Status> {
    let body = Limited::new(call.take_body(), limits::BODY_BYTES).collect().await;
    body.map(Collected::to_bytes).map_err(|_| Status::too_large(limits::BODY_BYTES))
}

/// # Errors
/// 400 for an unsupported `fieldValidation`.
pub fn validation(query: &Query) -> Result<FieldValidation, Status> {
    let word = query.text("fieldValidation");
    FieldValidation::parse(word).ok_or_else(|| {
        Status::bad_request(format!(
            "fieldValidation: Unsupported value: {word:?}: supported values: \"Ignore\", \"Strict\", \"Warn\""
        ))
    })
}

/// An object of `kind` and the decoder's warnings.
///
/// # Errors
/// 415, 413, 400 as the codec says.
pub async fn object(call: &Call, kind: &Kind) -> Result<(Value, Vec<String>), Status> {
    let validation = validation(&call.query)?;
    let content_type = negotiate::content_type(call.headers());
    let bytes = read(call).await?;
    let decoded = codec::decode(kind, Some(&content_type), &bytes, validation)?;
    audit::requested(&decoded.object);
    Ok((decoded.object, decoded.warnings))
}
