//! Login tokens.
//!
//! `simple` tokens are signed with a key that is replicated with the users: every member accepts them at once, and they
//! survive restarts. They end when they were not used for their time to live, when the user's password changes, and
//! when authentication is switched off. `jwt` tokens are signed with the operator's keys and end at the time that they
//! state.

use std::collections::HashMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_proto::store_v1::{AuthFailure, Caller};
use ring::hmac;
use ring::rand::SecureRandom;

use super::jwt::{Jwt, JwtOptions};
use super::state::AuthState;
use crate::error::{AuthError, StoreError};
use crate::limits;

/// The kind of login tokens.
#[derive(Clone, Debug)]
pub enum TokenOptions {
    /// Tokens that the members sign. `unused` is how long one lives without being used.
    Simple {
        unused: Duration,
    },
    Jwt(JwtOptions),
}

impl Default for TokenOptions {
    fn default() -> Self {
        Self::Simple { unused: limits::TOKEN_TTL }
    }
}

pub(crate) enum Tokens {
    Simple(Simple),
    Jwt(Box<Jwt>),
}

impl Tokens {
    pub fn new(options: &TokenOptions) -> Self {
        match options {
            TokenOptions::Simple { unused } => Self::Simple(Simple { unused: *unused, used: Mutex::default() }),
            TokenOptions::Jwt(options) => Self::Jwt(Box::new(Jwt::new(options))),
        }
    }

    /// Creates a token for a user who has just logged in.
    pub fn mint(&self, state: &AuthState, name: &str, credential_revision: u64) -> Result<String, StoreError> {
        match self {
            // The first `auth enable` makes the key.
            Self::Simple(_) if state.token_key.is_empty() => Err(StoreError::NoLeader),
            Self::Simple(simple) => Ok(simple.mint(state, name, credential_revision)),
            Self::Jwt(jwt) => jwt.mint(name, state.revision),
        }
    }

    /// The signature to replicate with a login, for tokens of the `simple` kind. Their own timestamp is not enough:
    /// members' clocks may differ and jump.
    pub fn signature(&self, token: &str) -> Option<Bytes> {
        match self {
            Self::Simple(_) => URL_SAFE_NO_PAD.decode(token.split_once('.')?.0).ok().map(Bytes::from),
            Self::Jwt(_) => None,
        }
    }

    /// Records that tokens with these signatures were issued now.
    pub fn issued(&self, signatures: &[Bytes]) {
        let Self::Simple(simple) = self else { return };
        for signature in signatures.iter().filter_map(|signature| signature[..].try_into().ok()) {
            simple.note(&mut simple.used.lock(), signature, clock::now());
        }
    }

    /// The user of a valid token.
    pub fn caller(&self, state: &AuthState, token: &str) -> Result<Caller, AuthError> {
        let caller = match self {
            Self::Simple(simple) => simple.caller(state, token),
            Self::Jwt(jwt) => jwt.caller(token),
        };
        caller.ok_or(AuthError(AuthFailure::InvalidToken))
    }
}

/// Creates a signing key.
pub(crate) fn new_key() -> Result<Vec<u8>, StoreError> {
    let mut key = vec![0; 32];
    let filled = ring::rand::SystemRandom::new().fill(&mut key);
    filled.map_err(|_| StoreError::storage(std::io::Error::other("the system gives no random numbers")))?;
    Ok(key)
}

pub(crate) struct Simple {
    unused: Duration,
    /// When each token was issued or last used on this member, by its signature.
    used: Mutex<HashMap<[u8; SIGNATURE], Instant>>,
}

const SIGNATURE: usize = 32;
/// Bytes of the time of issue and of the password's revision.
const FIXED: usize = 16;

impl Simple {
    fn mint(&self, state: &AuthState, name: &str, credential_revision: u64) -> String {
        let mut body = Vec::with_capacity(FIXED + name.len());
        body.put_u64(clock::unix_millis());
        body.put_u64(credential_revision);
        body.put_slice(name.as_bytes());
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &state.token_key), &body);
        format!("{}.{}", URL_SAFE_NO_PAD.encode(signature), URL_SAFE_NO_PAD.encode(body))
    }

    fn caller(&self, state: &AuthState, token: &str) -> Option<Caller> {
        if token.len() > limits::TOKEN_BYTES || state.token_key.is_empty() {
            return None;
        }
        let (signature, body) = token.split_once('.')?;
        let signature: [u8; SIGNATURE] = URL_SAFE_NO_PAD.decode(signature).ok()?.try_into().ok()?;
        let body = URL_SAFE_NO_PAD.decode(body).ok()?;
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, &state.token_key), &body, &signature).ok()?;
        let mut rest = body.get(..FIXED)?;
        let (issued, credential_revision) = (rest.get_u64(), rest.get_u64());
        let name = String::from_utf8(body[FIXED..].to_vec()).ok()?;
        let current = state.user(&name).is_some_and(|user| user.credential_revision == credential_revision);
        if !current || !self.is_in_use(signature, issued) {
            return None;
        }
        Some(Caller { name, auth_revision: 0, credential_revision })
    }

    /// Whether a token has not expired; if so, records its use. The TTL runs from its last use on this member, or from
    /// its issue. For tokens unknown here, because the member restarted or tracks too many, the age comes from the wall
    /// clock.
    fn is_in_use(&self, signature: [u8; SIGNATURE], issued: u64) -> bool {
        let now = clock::now();
        let mut used = self.used.lock();
        let alive = match used.get(&signature) {
            Some(last) => now.duration_since(*last) <= self.unused,
            None => Duration::from_millis(clock::unix_millis().abs_diff(issued)) <= self.unused,
        };
        if alive {
            self.note(&mut used, signature, now);
        }
        alive
    }

    fn note(&self, used: &mut HashMap<[u8; SIGNATURE], Instant>, signature: [u8; SIGNATURE], now: Instant) {
        if used.len() >= limits::TOKENS && !used.contains_key(&signature) {
            used.retain(|_, last| now.duration_since(*last) <= self.unused);
        }
        // Beyond the bound a token lives as long as its timestamp says, and is not prolonged by its use.
        if used.len() < limits::TOKENS || used.contains_key(&signature) {
            used.insert(signature, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn token_ttl_uses_monotonic_clock() {
        const HOUR: u64 = 3_600_000;
        let unused = Duration::from_secs(60);
        let simple = Simple { unused, used: Mutex::default() };
        let now = clock::unix_millis();
        assert!(simple.is_in_use([1; SIGNATURE], now));
        // The token was issued by a member whose clock is an hour off.
        for issued in [now - HOUR, now + HOUR] {
            assert!(!simple.is_in_use([2; SIGNATURE], issued));
        }
        let tokens = Tokens::Simple(simple);
        tokens.issued(&[Bytes::from_static(&[2; SIGNATURE]), Bytes::from_static(b"none")]);
        let Tokens::Simple(simple) = &tokens else { unreachable!() };
        assert!(simple.is_in_use([2; SIGNATURE], now - HOUR));
        clock::sleep(unused * 2).await;
        // An expired token stays expired, even if the clock is set back.
        assert!(!simple.is_in_use([2; SIGNATURE], clock::unix_millis()));
    }
}
