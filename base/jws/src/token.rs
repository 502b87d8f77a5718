//! The compact serialization: header, claims and signature in base64url, joined by dots.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{Algorithm, SigningKey, VerifyingKey};

/// The members of a JOSE header that select the key.
#[derive(Serialize, Deserialize)]
#[non_exhaustive]
pub struct Header {
    pub alg: String,
    /// Empty if the token names no key.
    #[serde(default)]
    pub kid: String,
}

/// A parsed token that has not been verified.
pub struct Token<'a> {
    header: Header,
    claims: &'a str,
    signed: &'a str,
    signature: Vec<u8>,
}

impl<'a> Token<'a> {
    /// Returns `None` if `text` is not a compact JWS.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        Some(Self { header: decode(header)?, claims, signed, signature: URL_SAFE_NO_PAD.decode(signature).ok()? })
    }

    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Decodes the claims. They prove nothing until [`Self::is_signed_by`] is true for a trusted key.
    pub fn claims<C: DeserializeOwned>(&self) -> Option<C> {
        decode(self.claims)
    }

    /// Whether `key` has signed the token, with the algorithm that the header names.
    pub fn is_signed_by(&self, key: &VerifyingKey) -> bool {
        Algorithm::named(&self.header.alg)
            .is_some_and(|algorithm| key.verifies(algorithm, self.signed.as_bytes(), &self.signature))
    }
}

/// Returns a token with `claims`, or `None` if they are not JSON or signing fails.
pub fn sign(key: &SigningKey, kid: &str, claims: &impl Serialize) -> Option<String> {
    let header = Header { alg: key.algorithm().name().to_owned(), kid: kid.to_owned() };
    let signed = format!("{}.{}", encode(&header)?, encode(claims)?);
    let signature = URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes())?);
    Some(format!("{signed}.{signature}"))
}

fn encode(part: &impl Serialize) -> Option<String> {
    serde_json::to_vec(part).ok().map(|json| URL_SAFE_NO_PAD.encode(json))
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}
