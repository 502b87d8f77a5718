//! Service account tokens: issued by `serviceaccounts/token`, checked during authentication, and verifiable by others
//! through OIDC discovery.
//!
//! Tokens issued here are bound (KEP-1205) to an audience, an expiry and objects. Tokens in Secrets ([`legacy`]) are
//! made by a controller with the same key and only checked here. [`jwt`] handles signatures, [`Issuer`] the JWT claims
//! and [`request`] the subresource. `authn` checks that the bound objects still exist.

pub(crate) mod discovery;
pub(crate) mod request;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use pintle_api::tokens::jwt::{self, JwtError, Keys};
use pintle_api::tokens::legacy;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub use pintle_api::tokens::jwt::KeyError;
pub(crate) use pintle_api::tokens::{account_of, account_user};

use crate::limits;
use crate::types::ServiceAccountConfig;

/// Clock skew between servers that is tolerated for a token's `nbf`.
const CLOCK_SKEW_SECONDS: i64 = 60;

/// The lifetime that a pod's default token asks for. The odd number tells it from a lifetime that a user chose.
pub(crate) const POD_TOKEN_SECONDS: i64 = 3607;

/// A named object with its uid, as tokens carry it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectRef {
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
}

/// The private claims of Kubernetes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KubernetesClaims {
    pub namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<ObjectRef>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<ObjectRef>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<ObjectRef>,
    pub serviceaccount: ObjectRef,
    /// The requested expiry of a token whose lifetime was extended. Later uses are counted and audited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnafter: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claims {
    #[serde(deserialize_with = "one_or_many")]
    pub aud: Vec<String>,
    pub exp: i64,
    #[serde(default)]
    pub iat: i64,
    pub iss: String,
    #[serde(default)]
    pub jti: String,
    #[serde(rename = "kubernetes.io")]
    pub kubernetes: KubernetesClaims,
    #[serde(default)]
    pub nbf: i64,
    pub sub: String,
}

/// RFC 7519 lets a single audience stand alone.
fn one_or_many<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Audience {
        One(String),
        Many(Vec<String>),
    }
    Ok(match Audience::deserialize(deserializer)? {
        Audience::One(one) => vec![one],
        Audience::Many(many) => many,
    })
}

/// The reason why a token of this issuer was rejected. It is only logged; the client gets 401.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenError {
    #[error("token rejected: {0}")]
    Jwt(#[from] JwtError),
    #[error("token is of another issuer")]
    Issuer,
    #[error("token has expired")]
    Expired,
    #[error("token is not valid yet")]
    NotYet,
    #[error("token audiences {have:?} are not among {want:?}")]
    Audience { have: Vec<String>, want: Vec<String> },
    #[error("token subject does not name its service account")]
    Subject,
}

/// The kinds of tokens of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Bound,
    Legacy,
}

/// A cache of the JWT claims of verified tokens. Clients send the same token with every request, and checking its
/// signature costs as much as reading the request. Expiry and bound objects are still checked every time.
#[derive(Default)]
struct Verified {
    /// By the SHA-256 of the token.
    recent: HashMap<[u8; 32], Arc<Claims>>,
    /// The previous generation. Tokens that are not used again are evicted with it.
    earlier: HashMap<[u8; 32], Arc<Claims>>,
}

impl Verified {
    fn get(&mut self, token: &[u8; 32]) -> Option<Arc<Claims>> {
        if let Some(found) = self.recent.get(token) {
            return Some(Arc::clone(found));
        }
        let found = self.earlier.remove(token)?;
        self.put(*token, Arc::clone(&found));
        Some(found)
    }

    fn put(&mut self, token: [u8; 32], claims: Arc<Claims>) {
        if self.recent.len() >= limits::TOKENS_REMEMBERED {
            self.earlier = std::mem::take(&mut self.recent);
        }
        self.recent.insert(token, claims);
    }
}

/// Replaced as one, so that the tokens of a retired key are forgotten with it.
struct KeySet {
    keys: Keys,
    verified: Mutex<Verified>,
}

impl KeySet {
    fn new(signing_key_pem: &str, public_keys_pem: &[String]) -> Result<Arc<Self>, KeyError> {
        Ok(Arc::new(Self { keys: Keys::from_pem(signing_key_pem, public_keys_pem)?, verified: Mutex::default() }))
    }
}

/// Signs and checks the tokens of one cluster.
pub(crate) struct Issuer {
    current: ArcSwap<KeySet>,
    key_generation: AtomicU64,
    /// The `iss` claim and the base of the discovery documents.
    pub issuer: String,
    /// The audiences that this API server accepts.
    pub audiences: Vec<String>,
}

impl Issuer {
    pub fn new(config: &ServiceAccountConfig) -> Result<Self, KeyError> {
        let current = ArcSwap::new(KeySet::new(&config.signing_key_pem, &config.public_keys_pem)?);
        let given = config.audiences.clone();
        let audiences = if given.is_empty() { vec![config.issuer.clone()] } else { given };
        Ok(Self { current, key_generation: AtomicU64::new(0), issuer: config.issuer.clone(), audiences })
    }

    pub fn set_keys(&self, signing_key_pem: &str, public_keys_pem: &[String]) -> Result<(), KeyError> {
        self.current.store(KeySet::new(signing_key_pem, public_keys_pem)?);
        self.key_generation.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Grows after each change of the keys.
    pub fn key_generation(&self) -> u64 {
        self.key_generation.load(Ordering::Acquire)
    }

    pub fn sign(&self, claims: &Claims) -> Result<String, KeyError> {
        self.current.load().keys.sign(claims)
    }

    /// Returns the token's form by its unverified issuer; `None` for other issuers. This proves nothing.
    pub fn form(&self, token: &str) -> Option<Form> {
        match jwt::unverified_issuer(token)? {
            issuer if issuer == self.issuer => Some(Form::Bound),
            issuer if issuer == legacy::ISSUER => Some(Form::Legacy),
            _ => None,
        }
    }

    /// Runs all checks that need no cluster state, and returns the JWT claims with the matching audiences.
    pub fn check(&self, token: &str, audiences: &[String], now: i64) -> Result<(Claims, Vec<String>), TokenError> {
        let claims = self.verify(token)?;
        if claims.iss != self.issuer {
            return Err(TokenError::Issuer);
        }
        if claims.exp <= now {
            return Err(TokenError::Expired);
        }
        if claims.nbf > now.saturating_add(CLOCK_SKEW_SECONDS) {
            return Err(TokenError::NotYet);
        }
        let matched: Vec<String> = claims.aud.iter().filter(|aud| audiences.contains(aud)).cloned().collect();
        if matched.is_empty() {
            return Err(TokenError::Audience { have: claims.aud.clone(), want: audiences.to_vec() });
        }
        if claims.sub != account_user(&claims.kubernetes.namespace, &claims.kubernetes.serviceaccount.name) {
            return Err(TokenError::Subject);
        }
        Ok((Claims::clone(&claims), matched))
    }

    /// Checks only the signature.
    pub fn verify(&self, token: &str) -> Result<Arc<Claims>, TokenError> {
        let digest: [u8; 32] = Sha256::digest(token).into();
        let current = self.current.load();
        if let Some(known) = current.verified.lock().get(&digest) {
            return Ok(known);
        }
        let claims: Arc<Claims> = Arc::new(current.keys.verify(token)?);
        current.verified.lock().put(digest, Arc::clone(&claims));
        Ok(claims)
    }

    /// Like [`check`](Self::check), for a legacy token from a Secret. It has no audience, and is valid only for this
    /// API server.
    pub fn check_legacy(&self, token: &str, audiences: &[String]) -> Result<(legacy::Claims, Vec<String>), TokenError> {
        let claims: legacy::Claims = self.current.load().keys.verify(token)?;
        if claims.iss != legacy::ISSUER {
            return Err(TokenError::Issuer);
        }
        let matched = self.own_among(audiences)?;
        if !claims.names_its_subject() {
            return Err(TokenError::Subject);
        }
        Ok((claims, matched))
    }

    /// Returns this API server's audiences among `audiences`. A token without audiences is valid for these.
    pub fn own_among(&self, audiences: &[String]) -> Result<Vec<String>, TokenError> {
        let matched: Vec<String> = self.audiences.iter().filter(|aud| audiences.contains(aud)).cloned().collect();
        if matched.is_empty() {
            return Err(TokenError::Audience { have: self.audiences.clone(), want: audiences.to_vec() });
        }
        Ok(matched)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const NOW: i64 = 1_800_000_000;

    /// A fresh P-256 key as PEM.
    pub(crate) fn fresh_pem() -> String {
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key").serialize_pem()
    }

    pub(crate) fn issuer() -> Issuer {
        issuer_with(fresh_pem())
    }

    pub(crate) fn issuer_with(signing_key_pem: String) -> Issuer {
        Issuer::new(&ServiceAccountConfig {
            issuer: "https://kubernetes.default.svc.cluster.local".into(),
            audiences: vec!["api".into()],
            signing_key_pem,
            public_keys_pem: Vec::new(),
        })
        .expect("issuer")
    }

    pub(crate) fn claims(issuer: &Issuer) -> Claims {
        Claims {
            aud: vec!["api".into(), "vault".into()],
            exp: NOW + 600,
            iat: NOW,
            iss: issuer.issuer.clone(),
            jti: "id-1".into(),
            kubernetes: KubernetesClaims {
                namespace: "a".into(),
                serviceaccount: ObjectRef { name: "bot".into(), uid: "sa-uid".into() },
                ..KubernetesClaims::default()
            },
            nbf: NOW,
            sub: "system:serviceaccount:a:bot".into(),
        }
    }

    #[track_caller]
    fn check(change: impl FnOnce(&mut Claims), at: i64, want: Result<(), TokenError>) {
        let issuer = issuer();
        let mut claims = claims(&issuer);
        change(&mut claims);
        let token = issuer.sign(&claims).expect("sign");
        assert_eq!(issuer.check(&token, &issuer.audiences, at).map(|_| ()), want);
    }

    #[test]
    fn time_audience_issuer_and_subject_are_checked() {
        check(|_| (), NOW, Ok(()));
        check(|_| (), NOW + 599, Ok(()));
        check(|_| (), NOW + 600, Err(TokenError::Expired));
        check(|_| (), NOW - 59, Ok(()));
        check(|_| (), NOW - 61, Err(TokenError::NotYet));
        check(|claims| claims.iss = "https://other".into(), NOW, Err(TokenError::Issuer));
        check(|claims| claims.sub = "system:serviceaccount:a:root".into(), NOW, Err(TokenError::Subject));
        let want = TokenError::Audience { have: vec!["vault".into()], want: vec!["api".into()] };
        check(|claims| claims.aud = vec!["vault".into()], NOW, Err(want));
    }

    #[test]
    fn cached_token_is_still_checked_for_expiry() {
        let issuer = issuer();
        let token = issuer.sign(&claims(&issuer)).expect("signed");
        let audiences = ["api".to_owned()];
        for _ in 0..2 {
            assert!(issuer.check(&token, &audiences, NOW).is_ok());
        }
        assert_eq!(issuer.check(&token, &audiences, NOW + 601).map(drop), Err(TokenError::Expired));
        let forged = format!("{}A", &token[..token.len() - 1]);
        assert!(forged == token || issuer.check(&forged, &audiences, NOW).is_err());
        let mut verified = Verified::default();
        let slot = |number: usize| {
            let mut slot = [0; 32];
            slot[..8].copy_from_slice(&number.to_be_bytes());
            slot
        };
        for number in 0..10 * limits::TOKENS_REMEMBERED {
            verified.put(slot(number), Arc::default());
            assert!(verified.get(&slot(0)).is_some(), "it is used all the time");
        }
        assert!(verified.recent.len() + verified.earlier.len() <= 2 * limits::TOKENS_REMEMBERED);
        assert!(verified.get(&slot(1)).is_none());
    }

    #[test]
    fn audience_can_be_single_string() {
        let claims: Claims = serde_json::from_value(serde_json::json!({
            "aud": "api", "exp": 1, "iss": "i", "sub": "s",
            "kubernetes.io": {"namespace": "a", "serviceaccount": {"name": "b"}}
        }))
        .expect("claims");
        assert_eq!(claims.aud, ["api"]);
    }
}
