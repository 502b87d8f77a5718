//! The HTTP conventions of the Kubernetes API: request paths, content negotiation, compression and response bodies.

pub(crate) mod compress;
pub mod negotiate;
pub mod request;
pub(crate) mod response_body;
