//! An issuer's JWKS, found through OIDC discovery and fetched again when no known key verifies a token.
//!
//! Whatever tokens arrive, the issuer is queried at most once per [`PAUSE`], and no wait exceeds [`TIMEOUT`].

use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use pintle_base::clock::{self, Instant};
use serde_json::Value;
use tokio::sync::Mutex;

use super::config::Issuer;
use super::jws::{Key, Token};
use crate::webhook::Client;

/// Time for both documents together.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between fetches, including failed ones. Upstream's value.
const PAUSE: Duration = Duration::from_secs(10);
/// Refresh interval, so that withdrawn keys are dropped even if no token triggers a fetch.
const REFRESH: Duration = Duration::from_secs(3600);
const DISCOVERY: &str = "/.well-known/openid-configuration";

pub(super) struct Keys {
    issuer: String,
    /// URL of the discovery document.
    url: String,
    /// The issuer's CA bundle in PEM. If empty, the system's CAs are used.
    bundle: Vec<u8>,
    client: Client,
    known: ArcSwap<Vec<Key>>,
    /// The time of the last fetch. The lock is held during a fetch.
    last_fetch: Arc<Mutex<Option<Instant>>>,
}

impl Keys {
    pub fn new(issuer: &Issuer, client: Client) -> Self {
        Self {
            issuer: issuer.url.clone(),
            url: discovery_url(issuer),
            bundle: issuer.certificate_authority.clone().into_bytes(),
            client,
            known: ArcSwap::default(),
            last_fetch: Arc::default(),
        }
    }

    /// Whether these are the keys of `issuer`, fetched as it says.
    pub fn are_of(&self, issuer: &Issuer) -> bool {
        self.issuer == issuer.url
            && self.url == discovery_url(issuer)
            && self.bundle == issuer.certificate_authority.as_bytes()
    }

    /// Refreshes the keys until they are dropped.
    pub async fn run(keys: Weak<Self>) {
        while let Some(held) = keys.upgrade() {
            let result = held.refresh().await;
            if let Err(why) = &result {
                tracing::error!(issuer = held.issuer, why, "fetching the keys of an OIDC issuer failed");
            }
            drop(held);
            clock::sleep(if result.is_ok() { REFRESH } else { PAUSE }).await;
        }
    }

    /// # Errors
    /// If no key of the issuer has signed the token.
    pub async fn check(self: &Arc<Self>, token: &Token<'_>) -> Result<(), String> {
        if token.is_signed_by(&self.known.load()) {
            return Ok(());
        }
        self.refresh().await?;
        match token.is_signed_by(&self.known.load()) {
            true => Ok(()),
            false => Err("failed to verify signature: no key of the issuer fits".into()),
        }
    }

    /// Fetches the keys, unless that was tried a moment ago.
    async fn refresh(self: &Arc<Self>) -> Result<(), String> {
        let late = |_| format!("the issuer did not respond within {TIMEOUT:?}");
        let mut last_fetch = clock::timeout(TIMEOUT, Arc::clone(&self.last_fetch).lock_owned()).await.map_err(late)?;
        if last_fetch.is_some_and(|at| at.elapsed() < PAUSE) {
            return Ok(());
        }
        *last_fetch = Some(clock::now());
        // In its own task: otherwise a client that gives up would cancel each fetch, and keep new keys out.
        let this = Arc::clone(self);
        let fetch = tokio::spawn(async move {
            let _fetching = last_fetch;
            this.known.store(clock::timeout(TIMEOUT, this.fetch()).await.map_err(late)??.into());
            Ok(())
        });
        fetch.await.map_err(|error| error.to_string())?
    }

    async fn fetch(&self) -> Result<Vec<Key>, String> {
        let about = self.read(&self.url).await?;
        let named = about["issuer"].as_str().unwrap_or("");
        if named != self.issuer {
            return Err(format!(
                "issuer did not match the issuer returned by provider, expected {:?} got {named:?}",
                self.issuer
            ));
        }
        let url = about["jwks_uri"].as_str().filter(|url| !url.is_empty()).ok_or("provider did not return JWKS URL")?;
        Ok(Key::all_of(&self.read(url).await?))
    }

    async fn read(&self, url: &str) -> Result<Value, String> {
        self.client.get(url, &self.bundle, TIMEOUT).await.map_err(|error| error.to_string())
    }
}

fn discovery_url(issuer: &Issuer) -> String {
    match issuer.discovery_url.as_str() {
        "" => format!("{}{DISCOVERY}", issuer.url.trim_end_matches('/')),
        url => url.to_owned(),
    }
}
