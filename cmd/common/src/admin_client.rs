//! Requests to a cluster whose keys are on this machine, and the errors for the responses of any cluster.

use std::net::SocketAddr;

use anyhow::Result;
use http::Method;
use pintle_apiserver::types::SERVERS;
use pintle_diagnose::Refusal;
use serde_json::Value;

use crate::exit::{self, Exit};
use crate::https::Https;
use crate::output::plain;
use crate::pki::{Authority, Subject};

/// Dials the cluster of `authority` as its administrator.
pub fn administrator(authority: &Authority) -> Result<Https> {
    let leaf =
        authority.issue(&Subject { common_name: "pintle-admin", organizations: &["system:masters"], names: &[] })?;
    Https::new(authority, &leaf)
}

/// Internal. Dials the store's port for the holder of the CA key. With `trusted-ca-file`, that port admits no other group
/// of the cluster than the servers'.
#[doc(hidden)]
pub fn store_probe(authority: &Authority) -> Result<Https> {
    let leaf = authority.issue(&Subject { common_name: "pintle-admin", organizations: &[SERVERS], names: &[] })?;
    Https::new(authority, &leaf)
}

/// Sends one JSON request to `server`. A `GET` has no body. A failure without an HTTP error status has code 0.
pub async fn call(
    https: &Https,
    server: SocketAddr,
    method: Method,
    path: &str,
    body: &Value,
) -> Result<Value, Refusal> {
    let failed = |message: String| Refusal { code: 0, message };
    let body = (method != Method::GET).then(|| body.to_string().into_bytes());
    match https.send(server, method.as_str(), path, body).await.map_err(|error| failed(format!("{error:#}")))? {
        (200..300, body) => serde_json::from_slice(&body).map_err(|error| failed(error.to_string())),
        (code, body) => Err(Refusal::of(code, &body)),
    }
}

/// An error with the exit code that fits the HTTP status.
pub fn refused(refusal: Refusal) -> anyhow::Error {
    let Refusal { code, message } = refusal;
    let message = plain(&message);
    // A server from before these routes responds this way.
    let is_old = message == pintle_api::status::Status::no_such_path().message || code == 405;
    match code {
        404 | 405 if is_old => exit::with(Exit::Usage, "the server does not know this request; upgrade it".to_owned()),
        401 => {
            exit::with(Exit::Usage, "the server refuses these credentials: they are wrong, expired or revoked".into())
        }
        400 | 403 => exit::with(Exit::Usage, message),
        404 => exit::with(Exit::NotFound, message),
        409 => exit::with(Exit::Conflict, message),
        0 | 429 | 503 | 504 => exit::with(Exit::Unhealthy, message),
        _ => exit::with(Exit::Failure, message),
    }
}

/// Percent-encodes `name` as one path segment.
pub fn segment(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}
