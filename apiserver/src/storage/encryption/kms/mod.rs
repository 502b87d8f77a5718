//! Envelope encryption with a KMS v2 plugin: a local process that wraps data encryption keys (DEKs) with a key that
//! never leaves it.
//!
//! The server encrypts with one DEK until the plugin reports a new key ID. Unwrapped DEKs are cached, so reads call the
//! plugin once per DEK, not per value.
//!
//! Invariants: a DEK encrypts only if the plugin has confirmed its key within [`limits::DEK_VALIDITY`]. An unresponsive
//! plugin delays a request by at most one call.

mod envelope;
#[cfg(test)]
pub(super) mod tests;
mod wire;

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::rng;
use prost::Message;
use sha2::{Digest, Sha256};
use tonic::Code;

use super::ciphers;
use super::config::Kms;
use super::limits;
use envelope::{DataKey, Envelope, SEED, SEED_BYTES, check_key_id};
use wire::{DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, Service, StatusRequest, StatusResponse};

pub(super) struct Plugin {
    name: String,
    service: Service,
    writing: ArcSwapOption<Writing>,
    /// Cached DEKs by fingerprint, with their expiry.
    keys: Mutex<HashMap<[u8; 32], (Unwrapped, Instant)>>,
    /// The last failure, and the end of the backoff that it caused.
    silent: Mutex<Option<(String, Instant)>>,
    health: Mutex<Result<(), String>>,
}

type Unwrapped = Result<Arc<DataKey>, String>;

/// The DEK that encrypts new values.
#[derive(Clone)]
struct Writing {
    key: Arc<DataKey>,
    /// The envelope template, without data.
    envelope: Envelope,
    until: Instant,
}

impl Plugin {
    pub fn new(config: &Kms) -> Self {
        Self {
            name: config.name.clone(),
            service: Service::new(&config.endpoint, config.timeout()),
            writing: ArcSwapOption::empty(),
            keys: Mutex::default(),
            silent: Mutex::default(),
            health: Mutex::new(Err("not asked yet".into())),
        }
    }

    pub fn health(&self) -> Result<(), String> {
        self.health.lock().clone()
    }

    /// Polls the plugin's status until the plugin is dropped.
    pub async fn supervise(plugin: Weak<Self>) {
        loop {
            let Some(held) = plugin.upgrade() else { return };
            let pause = if held.health().is_ok() { limits::STATUS_EVERY } else { limits::STATUS_AGAIN };
            drop(held);
            clock::sleep(pause).await;
            let Some(held) = plugin.upgrade() else { return };
            if let Err(why) = held.renew().await {
                tracing::error!(plugin = held.name, why, "KMS plugin is unhealthy");
            }
        }
    }

    /// Checks the plugin's status, and generates a new DEK if its key ID has changed.
    pub async fn renew(&self) -> Result<(), String> {
        let result = self.check_status().await;
        (*self.health.lock()).clone_from(&result);
        result
    }

    async fn check_status(&self) -> Result<(), String> {
        // Count from before the call: the confirmation cannot be older than that.
        let until = clock::now() + limits::DEK_VALIDITY;
        let said: StatusResponse = self.service.call(wire::STATUS, StatusRequest {}).await.map_err(|error| {
            format!(
                "failed to perform status section of the healthz check for KMS Provider {}, error: {error}",
                self.name
            )
        })?;
        let unhealthy = |why: String| format!("kmsv2 Provider {} is not healthy, error: {why}", self.name);
        if said.healthz != "ok" {
            return Err(unhealthy(format!("got unexpected healthz status: {}", said.healthz)));
        }
        if !matches!(said.version.as_str(), "v2" | "v2beta1") {
            return Err(unhealthy(format!("expected KMSv2 API version v2, got {}", said.version)));
        }
        check_key_id(&said.key_id).map_err(unhealthy)?;
        let current = self.writing.load_full().filter(|writing| writing.envelope.key_id == said.key_id);
        let writing = match current {
            Some(writing) => Writing { until, ..(*writing).clone() },
            None => self.new_key(&said.key_id, until).await.map_err(unhealthy)?,
        };
        self.writing.store(Some(Arc::new(writing)));
        Ok(())
    }

    async fn new_key(&self, expected: &str, until: Instant) -> Result<Writing, String> {
        let mut seed = [0; SEED_BYTES];
        ciphers::fill(&mut seed)?;
        let request = EncryptRequest { plaintext: Bytes::copy_from_slice(&seed), uid: rng::uuid() };
        let response: EncryptResponse = self
            .service
            .call(wire::ENCRYPT, request)
            .await
            .map_err(|error| format!("failed to encrypt DEK, error: {error}"))?;
        if response.key_id != expected {
            return Err("failed to rotate DEK: the plugin wrapped it with another key than it names as its own".into());
        }
        let envelope = Envelope {
            data: Bytes::new(),
            key_id: response.key_id,
            wrapped: response.ciphertext,
            annotations: response.annotations,
            source: SEED,
        };
        envelope.check()?;
        let key = Arc::new(DataKey::new(SEED, &seed)?);
        self.cache_key(envelope.fingerprint(), Ok(Arc::clone(&key)));
        tracing::info!(plugin = self.name, "new data key");
        Ok(Writing { key, envelope, until })
    }

    pub fn seal(&self, plain: &[u8], store_key: &[u8]) -> Result<Vec<u8>, String> {
        let writing = self.writing.load_full().ok_or_else(|| match self.health() {
            Err(why) => why,
            Ok(()) => format!("KMS provider {} has wrapped no data key yet", self.name),
        })?;
        if writing.until < clock::now() {
            let hash = hex::encode(Sha256::digest(writing.envelope.key_id.as_bytes()));
            let why = self.health().err().unwrap_or_default();
            return Err(format!("encryptedDEKSource with keyID hash \"sha256:{hash}\" expired: {why}"));
        }
        let data = writing.key.seal(plain, store_key)?.into();
        Ok(Envelope { data, ..writing.envelope.clone() }.encode_to_vec())
    }

    /// Decrypts a value. Also returns whether it would now be encrypted with another key.
    pub async fn open(&self, sealed: &Bytes, store_key: &[u8]) -> Result<(Vec<u8>, bool), String> {
        let mut envelope = Envelope::read(sealed)?;
        let data = std::mem::take(&mut envelope.data);
        let id = envelope.fingerprint();
        let known = self.keys.lock().get(&id).filter(|(_, until)| *until > clock::now()).map(|(key, _)| key.clone());
        let key = match known {
            Some(key) => key?,
            None => {
                let key = self.unwrap(&envelope).await;
                self.cache_key(id, key.clone());
                key?
            }
        };
        let writing = self.writing.load();
        let stale = writing
            .as_ref()
            .is_some_and(|now| now.envelope.key_id != envelope.key_id || now.envelope.source != envelope.source);
        Ok((key.open(&data, store_key)?, stale))
    }

    async fn unwrap(&self, envelope: &Envelope) -> Unwrapped {
        if let Some((why, until)) = &*self.silent.lock()
            && *until > clock::now()
        {
            return Err(why.clone());
        }
        let request = DecryptRequest {
            ciphertext: envelope.wrapped.clone(),
            uid: rng::uuid(),
            key_id: envelope.key_id.clone(),
            annotations: envelope.annotations.clone(),
        };
        match self.service.call::<_, DecryptResponse>(wire::DECRYPT, request).await {
            Ok(response) => DataKey::new(envelope.source, &response.plaintext).map(Arc::new),
            Err(error) => {
                let why = format!("failed to decrypt DEK, error: {error}");
                if matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded) {
                    *self.silent.lock() = Some((why.clone(), clock::now() + limits::PAUSE));
                }
                Err(why)
            }
        }
    }

    fn cache_key(&self, id: [u8; 32], key: Unwrapped) {
        let now = clock::now();
        let until = now + if key.is_ok() { limits::DEK_CACHE_TTL } else { limits::PAUSE };
        let mut keys = self.keys.lock();
        if keys.len() >= limits::DEK_CACHE_SIZE {
            keys.retain(|_, (_, until)| *until > now);
        }
        if keys.len() < limits::DEK_CACHE_SIZE {
            keys.insert(id, (key, until));
        }
    }
}
