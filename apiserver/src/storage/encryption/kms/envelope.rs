//! The stored KMS v2 envelope: the value encrypted with a DEK, and the DEK as wrapped by the plugin.

use std::collections::BTreeMap;

use bytes::Bytes;
use pintle_api::names;
use prost::Message;
use ring::hkdf::{HKDF_SHA256, Prk};
use sha2::{Digest, Sha256};

use crate::storage::encryption::ciphers::{self, Cipher, Fault};
use crate::storage::encryption::limits;

/// The DEK source is the AES-GCM key itself.
const KEY: i32 = 0;
/// The DEK source is a seed. Each value's key is derived from it and the value's first bytes.
pub const SEED: i32 = 1;
/// Length of a seed, and of the HKDF info.
pub const SEED_BYTES: usize = 32;

/// `v2.EncryptedObject` of upstream.
#[derive(Clone, PartialEq, Message)]
pub struct Envelope {
    #[prost(bytes = "bytes", tag = "1")]
    pub data: Bytes,
    #[prost(string, tag = "2")]
    pub key_id: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub wrapped: Bytes,
    #[prost(btree_map = "string, bytes", tag = "4")]
    pub annotations: BTreeMap<String, Vec<u8>>,
    #[prost(int32, tag = "5")]
    pub source: i32,
}

impl Envelope {
    pub fn read(value: &Bytes) -> Result<Self, String> {
        let envelope = Self::decode(value.clone()).map_err(|error| error.to_string())?;
        if envelope.data.is_empty() {
            return Err("encrypted data is empty".into());
        }
        envelope.check()?;
        Ok(envelope)
    }

    /// Validates all fields but the data against upstream's limits.
    pub fn check(&self) -> Result<(), String> {
        if !matches!(self.source, KEY | SEED) {
            return Err(format!("unknown encryptedDEKSourceType: {}", self.source));
        }
        let (length, most) = (self.wrapped.len(), limits::WRAPPED_BYTES);
        if length == 0 {
            return Err("failed to validate encrypted DEK source: encrypted DEK source is empty".into());
        }
        if length > most {
            return Err(format!(
                "failed to validate encrypted DEK source: encrypted DEK source is {length} bytes, which exceeds the max size of {most}"
            ));
        }
        check_key_id(&self.key_id).map_err(|why| format!("failed to validate key id: {why}"))?;
        let size: usize = self.annotations.iter().map(|(name, value)| name.len() + value.len()).sum();
        if size > limits::ANNOTATIONS_BYTES {
            return Err(format!("failed to validate annotations: total size of annotations is {size}"));
        }
        match self.annotations.keys().find(|name| !name.contains('.') || !names::dns_subdomain(name).is_empty()) {
            Some(name) => Err(format!("failed to validate annotations: {name:?} is no fully qualified domain name")),
            None => Ok(()),
        }
    }

    /// Tells data keys apart.
    pub fn fingerprint(&self) -> [u8; 32] {
        Sha256::digest(Self { data: Bytes::new(), ..self.clone() }.encode_to_vec()).into()
    }
}

pub fn check_key_id(id: &str) -> Result<(), String> {
    match id.len() {
        0 => Err("keyID is empty".into()),
        length if length > limits::KEY_ID_BYTES => {
            Err(format!("keyID is {length} bytes, which exceeds the max size of {}", limits::KEY_ID_BYTES))
        }
        _ => Ok(()),
    }
}

/// An unwrapped DEK source.
pub enum DataKey {
    Key(Box<dyn Cipher>),
    Seed(Prk),
}

impl DataKey {
    pub fn new(source: i32, key: &[u8]) -> Result<Self, String> {
        let wrong = || format!("invalid seed length {} used for key generation", key.len());
        match source {
            SEED if key.len() >= SEED_BYTES => Ok(Self::Seed(Prk::new_less_safe(HKDF_SHA256, key))),
            SEED => Err(wrong()),
            _ => ciphers::aes_gcm(key).map(Self::Key).ok_or_else(wrong),
        }
    }

    /// Encrypts a value. Only a seed can encrypt.
    pub fn seal(&self, plain: &[u8], store_key: &[u8]) -> Result<Vec<u8>, Fault> {
        let Self::Seed(seed) = self else { return Err("the data key is no seed") };
        let mut out = vec![0; SEED_BYTES];
        ciphers::fill(&mut out)?;
        let sealed = derived(seed, &out)?.seal(plain, store_key)?;
        out.extend_from_slice(&sealed);
        Ok(out)
    }

    pub fn open(&self, sealed: &[u8], store_key: &[u8]) -> Result<Vec<u8>, Fault> {
        match self {
            Self::Key(key) => key.open(sealed, store_key),
            Self::Seed(seed) => {
                let short = "the stored data was shorter than the required size";
                let (info, sealed) = sealed.split_at_checked(SEED_BYTES).ok_or(short)?;
                derived(seed, info)?.open(sealed, store_key)
            }
        }
    }
}

fn derived(seed: &Prk, info: &[u8]) -> Result<Box<dyn Cipher>, Fault> {
    const FAILED: Fault = "failed to derive a key from the seed";
    let mut key = [0; 32];
    seed.expand(&[info], HKDF_SHA256).and_then(|stream| stream.fill(&mut key)).map_err(|_| FAILED)?;
    ciphers::aes_gcm(&key).ok_or(FAILED)
}
