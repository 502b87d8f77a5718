//! Protocol code that several components share: TLS certificate verification, the HTTP/1.1 client, HTTP proxies,
//! and SPDY frames.
//!
//! Every verifier of the workspace that differs from rustls's own is in [`tls`], so that one module has to be audited.

pub mod http1;
#[doc(hidden)]
pub mod proxy;
#[doc(hidden)]
pub mod serial;
pub mod spdy;
pub mod tls;
