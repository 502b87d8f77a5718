//! Webhook token authentication: sends a TokenReview to an external server and caches the result.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::auth::authn::{RefusedToken, TokenUser, authenticated};
use crate::types::UserInfo;
use crate::webhook::{Client, Target};

/// Timeout of a call, during which the client waits.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Size of the result cache. Upstream's value.
const CACHE_SIZE: usize = 4096;

pub(super) struct Webhook {
    pub client: Client,
    pub target: Target,
    /// `v1` or `v1beta1`.
    pub version: String,
    pub ttl: Duration,
    /// Cached results with their expiry, by a hash of token and audiences.
    pub cache: Mutex<HashMap<[u8; 32], (Option<TokenUser>, Instant)>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    authenticated: bool,
    user: User,
    audiences: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct User {
    username: String,
    uid: String,
    groups: Vec<String>,
    extra: std::collections::BTreeMap<String, Vec<String>>,
}

impl Webhook {
    /// Authenticates a token for the requested audiences. If the webhook returns none, this API server's `own` are
    /// assumed.
    pub async fn identify(&self, token: &str, audiences: &[String], own: &[String]) -> Result<TokenUser, RefusedToken> {
        let mut hash = Sha256::new_with_prefix(token);
        audiences.iter().for_each(|audience| hash.update([&b"\0"[..], audience.as_bytes()].concat()));
        let id: [u8; 32] = hash.finalize().into();
        let known = self.cache.lock().get(&id).filter(|(_, until)| *until > clock::now()).map(|(user, _)| user.clone());
        if let Some(known) = known {
            return known.ok_or(RefusedToken::Unknown);
        }
        let found = self.ask(token, audiences, own).await?;
        self.remember(id, found.clone());
        found.ok_or(RefusedToken::Unknown)
    }

    async fn ask(&self, token: &str, requested: &[String], own: &[String]) -> Result<Option<TokenUser>, RefusedToken> {
        let review = json!({
            "kind": "TokenReview",
            "apiVersion": format!("authentication.k8s.io/{}", self.version),
            "metadata": {},
            "spec": {"token": token, "audiences": requested},
            "status": {"user": {}},
        });
        let failed = |why: String| RefusedToken::External { who: "the authentication webhook".into(), why };
        let mut response = self.client.call_with_retries(&self.target, &review, TIMEOUT).await.map_err(|error| {
            tracing::error!(%error, "the authentication webhook failed");
            failed(error.to_string())
        })?;
        let mut status = response.get_mut("status").map(Value::take).unwrap_or_default();
        crate::config_file::drop_nulls(&mut status);
        let status: Status =
            serde_json::from_value(status).map_err(|_| failed("its response is not a TokenReview".into()))?;
        let named = if status.audiences.is_empty() { own } else { &status.audiences };
        let audiences: Vec<String> = requested.iter().filter(|audience| named.contains(audience)).cloned().collect();
        if !status.authenticated || audiences.is_empty() {
            return Ok(None);
        }
        let User { username: name, uid, groups, extra } = status.user;
        Ok(Some(TokenUser { user: authenticated(UserInfo { name, uid, groups, extra }), audiences }))
    }

    fn remember(&self, id: [u8; 32], found: Option<TokenUser>) {
        let now = clock::now();
        let mut cache = self.cache.lock();
        if cache.len() >= CACHE_SIZE {
            cache.retain(|_, (_, until)| *until > now);
        }
        if cache.len() < CACHE_SIZE && !self.ttl.is_zero() {
            cache.insert(id, (found, now + self.ttl));
        }
    }
}
