//! JSON Web Signatures (RFC 7515), the format of every JWT: service account tokens, OIDC tokens and the store's tokens.
//!
//! This crate parses, signs and verifies. Its callers choose the keys and check the claims.
//! Invariant: a key verifies only with the algorithms of its type, so a token cannot choose how it is verified.

mod algorithm;
mod keys;
mod token;

pub use algorithm::Algorithm;
pub use keys::{KeyRejected, SigningKey, VerifyingKey};
pub use token::{Header, Token, sign};
