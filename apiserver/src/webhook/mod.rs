//! The HTTP client for admission webhooks, conversion webhooks and aggregated API servers ([`crate::aggregation`]).
//!
//! [`Client`] posts JSON to the target of a `clientConfig` ([`target`]). [`server`] pools the connections to one
//! target, and [`trust`] verifies its certificate. The same client calls the targets in the server's configuration
//! files ([`kubeconfig`]).
//!
//! Invariants: a target from an API object is called only over HTTPS, and verified against its CA bundle. Such webhooks
//! get no credentials, and aggregated API servers get only this server's certificate. Redirects are not followed.
//! Responses are limited in size and time, and a hanging server delays only the requests that need it.

mod client;
pub(crate) mod kubeconfig;
mod limits;
mod receiver;
mod refusal;
mod server;
mod target;
#[cfg(test)]
pub(crate) mod tests;
mod trust;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

pub use client::{CallError, Client};
pub use receiver::Receiver;
pub(crate) use server::{BufferedRequest, BufferedResponse, dial_tcp};
pub(crate) use target::Target;

use crate::types::UserInfo;

/// A bidirectional byte stream.
pub(crate) trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Connection for T {}

/// Connects to in-cluster Services, because servers cannot dial pods directly.
pub(crate) trait Services: Send + Sync {
    /// Connects to a ready endpoint behind a port of a Service. The error says why there is none. The connection counts
    /// towards the streams of `user`.
    fn connect<'a>(
        &'a self,
        user: &'a UserInfo,
        namespace: &'a str,
        name: &'a str,
        port: u16,
    ) -> BoxFuture<'a, Result<Box<dyn Connection>, String>>;
}
