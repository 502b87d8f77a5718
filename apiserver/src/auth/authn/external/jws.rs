//! Parses the JWTs of external issuers and verifies their signatures against the issuer's JWKS.
//!
//! A token can select only an algorithm that matches the type of the key.

use pintle_api::codec::parse_untrusted;
use pintle_jws::VerifyingKey;
use serde_json::Value;
use serde_json::value::RawValue;

/// Upstream's algorithms, except ES512, which ring lacks.
const ALGORITHMS: [&str; 8] = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384"];

/// The names of all algorithms that are known.
pub(super) fn algorithms() -> Vec<String> {
    ALGORITHMS.map(str::to_owned).to_vec()
}

/// A parsed token that has not been verified.
pub(super) struct Token<'a> {
    jws: pintle_jws::Token<'a>,
    pub claims: Value,
}

impl<'a> Token<'a> {
    /// Returns `None` if `token` is not a compact JWS.
    pub fn read(token: &'a str) -> Option<Self> {
        let jws = pintle_jws::Token::parse(token)?;
        let text: Box<RawValue> = jws.claims()?;
        let claims = parse_untrusted(text.get().as_bytes()).ok().filter(Value::is_object)?;
        Some(Self { claims, jws })
    }

    pub fn issuer(&self) -> &str {
        match self.claims["iss"].as_str() {
            // As Google's old tokens have it.
            Some("accounts.google.com") => "https://accounts.google.com",
            issuer => issuer.unwrap_or(""),
        }
    }

    pub fn algorithm(&self) -> &str {
        &self.jws.header().alg
    }

    /// True if one of `keys` has signed it.
    pub fn is_signed_by(&self, keys: &[Key]) -> bool {
        let kid = &self.jws.header().kid;
        keys.iter().filter(|key| kid.is_empty() || key.id == *kid).any(|key| self.jws.is_signed_by(&key.public))
    }
}

/// A published key.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Key {
    id: String,
    public: VerifyingKey,
}

impl Key {
    /// The usable keys of a JSON Web Key Set.
    pub fn all_of(set: &Value) -> Vec<Self> {
        let key = |jwk: &Value| {
            Some(Self { id: jwk["kid"].as_str().unwrap_or("").to_owned(), public: VerifyingKey::from_jwk(jwk)? })
        };
        set["keys"].as_array().into_iter().flatten().filter_map(key).collect()
    }
}
