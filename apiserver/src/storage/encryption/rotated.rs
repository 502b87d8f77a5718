//! Keys that `pintle rotate encryption-key` has made. They are layered over the `EncryptionConfiguration`, which
//! belongs to the operator and is never rewritten.
//!
//! Invariant: every rule can read every rotated key, so no edit of the file loses data that one of them encrypted.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pintle_base::rng;
use serde::{Deserialize, Serialize};

use super::{ANY_SECRET, How, Provider, Rules, SECRETBOX, ciphers};

/// All rotated keys of a cluster. Old ones stay, to read backups. Holds secrets, so it has no `Debug`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct RotatedKeys {
    /// Oldest first.
    pub keys: Vec<RotatedKey>,
    /// The name of the key that encrypts.
    pub active: Option<String>,
    /// Fingerprints of the file's keys that the active key replaces. A key that is put first in the file later takes
    /// precedence.
    pub replaces: Vec<String>,
}

/// A key for `secretbox`, whose random nonces are long enough for any number of writes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RotatedKey {
    pub name: String,
    /// In base64.
    secret: String,
}

#[derive(Debug, thiserror::Error)]
#[error("encryption key {0:?} is missing, or is not 32 bytes in base64")]
#[non_exhaustive]
pub struct InvalidKey(String);

impl RotatedKey {
    /// `secret` must come from the system's random generator.
    pub fn new(secret: [u8; 32]) -> Self {
        Self { name: format!("rotated-{:08x}", rng::below(1 << 32)), secret: STANDARD.encode(secret) }
    }

    fn provider(&self) -> Result<Arc<Provider>, InvalidKey> {
        let secret = STANDARD.decode(&self.secret).unwrap_or_default();
        let provider = Provider::cipher(SECRETBOX, &self.name, &secret, ciphers::secretbox);
        provider.map(Arc::new).ok_or_else(|| InvalidKey(self.name.clone()))
    }
}

/// [`RotatedKeys`], ready for use.
#[derive(Default)]
pub(super) struct Layer {
    active: Option<Arc<Provider>>,
    inactive: Vec<Arc<Provider>>,
    replaces: Vec<String>,
}

impl Layer {
    pub(super) fn new(rotated: &RotatedKeys) -> Result<Self, InvalidKey> {
        let mut layer = Self { replaces: rotated.replaces.clone(), ..Self::default() };
        for key in rotated.keys.iter().rev() {
            match rotated.active.as_ref() == Some(&key.name) {
                true => layer.active = Some(key.provider()?),
                false => layer.inactive.push(key.provider()?),
            }
        }
        match (&rotated.active, &layer.active) {
            (Some(name), None) => Err(InvalidKey(name.clone())),
            _ => Ok(layer),
        }
    }

    /// The rules in force. Secrets are encrypted unless `file` has a rule for them that says otherwise.
    pub(super) fn over(&self, file: &Rules) -> Rules {
        let mut rules = file.clone();
        if self.active.is_none() && self.inactive.is_empty() {
            return rules;
        }
        for providers in rules.providers.values_mut().flat_map(|resources| resources.values_mut()) {
            let is_replaced = providers.first().is_some_and(|first| self.replaces.contains(&first.fingerprint));
            self.extend(providers, is_replaced);
        }
        if file.of(ANY_SECRET).is_none() {
            let mut providers = vec![Arc::new(Provider::identity())];
            self.extend(&mut providers, true);
            rules.providers.entry("".into()).or_default().insert("secrets".into(), providers);
        }
        rules
    }

    fn extend(&self, providers: &mut Vec<Arc<Provider>>, encrypts: bool) {
        if let Some(active) = &self.active {
            providers.insert(if encrypts { 0 } else { providers.len() }, Arc::clone(active));
        }
        providers.extend(self.inactive.iter().cloned());
    }
}

/// The fingerprints of the keys that `file` encrypts with. `None` if a rotated key would encrypt nothing.
pub(super) fn replaceable(file: &Rules) -> Option<Vec<String>> {
    let writers = file.providers.values().flat_map(|resources| resources.values()).filter_map(|all| all.first());
    let local = writers.filter(|provider| matches!(provider.how, How::Cipher(_)));
    let fingerprints: Vec<String> = local.map(|provider| provider.fingerprint.clone()).collect();
    (!fingerprints.is_empty() || file.of(ANY_SECRET).is_none()).then_some(fingerprints)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::Encryption;
    use super::super::tests::{cipher, encryption};
    use super::*;

    const CONFIG_MAP: &[u8] = b"/registry/configmaps/a/c";
    const PLAIN: Bytes = Bytes::from_static(b"{}");

    fn rotated(encryption: &Encryption, is_active: bool) -> RotatedKeys {
        let key = RotatedKey { name: "new".to_owned(), ..RotatedKey::new([7; 32]) };
        let replaces = encryption.replaceable_keys().expect("a local key");
        RotatedKeys { active: is_active.then(|| key.name.clone()), keys: vec![key], replaces }
    }

    fn written(encryption: &Encryption, key: &[u8]) -> Bytes {
        encryption.encrypt(key, PLAIN).expect("encrypted")
    }

    #[tokio::test]
    async fn new_key_is_readable_by_all_servers_before_it_encrypts() {
        let one = || encryption("[secrets]", &[cipher("aesgcm", &["one"])]);
        for (ahead, behind) in [(one(), one()), (Encryption::default(), Encryption::default())] {
            let old = written(&ahead, ANY_SECRET);
            ahead.set_rotated_keys(&rotated(&ahead, true)).expect("valid");
            behind.set_rotated_keys(&rotated(&behind, false)).expect("valid");
            let new = ahead.reencrypt(ANY_SECRET, &old).await.expect("readable").expect("stale");
            assert!(new.starts_with(b"k8s:enc:secretbox:v1:new:"));
            assert_eq!(ahead.reencrypt(ANY_SECRET, &new).await, Ok(None));
            assert_eq!(behind.decrypt(ANY_SECRET, &new).await, Ok(PLAIN));
            assert_eq!(written(&behind, ANY_SECRET)[..2], old[..2]);
            assert_eq!(written(&ahead, CONFIG_MAP), PLAIN);
        }
    }

    #[tokio::test]
    async fn key_added_to_file_later_encrypts() {
        let before = encryption("[secrets]", &[cipher("aesgcm", &["one"])]);
        let keys = rotated(&before, true);
        before.set_rotated_keys(&keys).expect("valid");
        let after = encryption("[secrets]", &[cipher("aescbc", &["two"])]);
        after.set_rotated_keys(&keys).expect("valid");
        assert!(written(&after, ANY_SECRET).starts_with(b"k8s:enc:aescbc:v1:two:"));
        assert_eq!(after.decrypt(ANY_SECRET, &written(&before, ANY_SECRET)).await, Ok(PLAIN));
    }

    #[test]
    fn unusable_keys_and_files_without_local_key_are_rejected() {
        assert_eq!(encryption("[secrets]", &["identity: {}".to_owned()]).replaceable_keys(), None);
        let (encryption, good) = (Encryption::default(), rotated(&Encryption::default(), true));
        let short = RotatedKey { secret: "c2hvcnQ=".to_owned(), ..good.keys[0].clone() };
        for keys in [Vec::new(), vec![short]] {
            assert!(encryption.set_rotated_keys(&RotatedKeys { keys, ..good.clone() }).is_err());
        }
    }
}
