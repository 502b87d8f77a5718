//! Lets the owner of a connection decide which servers it uses, by their response to one request.
//!
//! Invariant: that request is the first on each connection, and no other is sent before the owner has admitted the
//! server. A check beside the connection would race with the watches, which resume at once.

use bytes::Bytes;
use futures::future::BoxFuture;
use http::StatusCode;

use super::Endpoint;

/// Internal. A server's response to a `GET` of [`Gate::path`].
#[derive(Clone, Debug)]
pub struct GateResponse {
    pub status: StatusCode,
    /// Cut off after a few kilobytes.
    pub body: Bytes,
}

/// Internal. Admits or refuses the servers of a connection.
pub trait Gate: Send + Sync {
    fn path(&self) -> &'static str;

    /// Returns the reason why the server must not be used. Several servers may be checked before one is chosen.
    ///
    /// # Errors
    /// The reason, for a log. The server is tried again like one that is down.
    fn check(&self, endpoint: &Endpoint, response: &GateResponse) -> Result<(), String>;

    /// Called with the response of the server that was chosen. Requests wait until this returns.
    fn enter<'a>(&'a self, response: &'a GateResponse) -> BoxFuture<'a, ()>;
}
