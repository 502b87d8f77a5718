//! The secret that backups are encrypted with.

use std::str::FromStr;
use std::{fmt, io};

use ring::rand::SystemRandom;
use ring::{digest, hmac};

const PREFIX: &str = "pintle-backup-";
pub(crate) const ID_BYTES: usize = 4;

/// 256 random bits. Only [`Secret::expose`] shows them.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    key: [u8; 32],
    /// Further secrets that open files, and never encrypt one.
    fallbacks: Vec<[u8; 32]>,
}

#[derive(Debug, thiserror::Error)]
#[error("this is no backup secret: one is {PREFIX} and 64 hexadecimal digits, as `pintle backup secret` prints it")]
#[non_exhaustive]
pub struct InvalidSecret;

impl Secret {
    /// Derives the secret from a private key. The key cannot be computed from it.
    pub fn derive(private_key: &[u8]) -> Self {
        Self::from_key(mac(private_key, &[b"pintle backup secret"]))
    }

    /// Internal. Generates a secret that depends on no other key.
    #[doc(hidden)]
    pub fn random() -> io::Result<Self> {
        let random = ring::rand::generate(&SystemRandom::new());
        Ok(Self::from_key(random.map_err(|_| io::Error::other("the system gives no random numbers"))?.expose()))
    }

    fn from_key(key: [u8; 32]) -> Self {
        Self { key, fallbacks: Vec::new() }
    }

    /// Internal. Makes this secret open all files that `other` opens.
    #[doc(hidden)]
    pub fn add_fallback(&mut self, other: &Self) {
        for Self { key, .. } in other.candidates() {
            if key != self.key && !self.fallbacks.contains(&key) {
                self.fallbacks.push(key);
            }
        }
    }

    /// Internal. This secret, and then each of its fallbacks.
    #[doc(hidden)]
    pub fn candidates(&self) -> impl Iterator<Item = Self> {
        std::iter::once(&self.key).chain(&self.fallbacks).copied().map(Self::from_key)
    }

    /// Internal. Names the secret without revealing it: how `sha256sum` of its saved file begins.
    #[doc(hidden)]
    pub fn id(&self) -> String {
        hex::encode(self.id_bytes())
    }

    pub(crate) fn id_bytes(&self) -> [u8; ID_BYTES] {
        short_hash(format!("{}\n", self.expose()).as_bytes())
    }

    /// Returns the secret as text, for an operator to store.
    pub fn expose(&self) -> String {
        format!("{PREFIX}{}", hex::encode(self.key))
    }

    /// A key for one purpose and one file.
    pub(crate) fn subkey(&self, purpose: &[u8], salt: &[u8]) -> [u8; 32] {
        mac(&self.key, &[purpose, salt])
    }
}

pub(crate) fn short_hash(bytes: &[u8]) -> [u8; ID_BYTES] {
    let mut hash = [0; ID_BYTES];
    hash.copy_from_slice(&digest::digest(&digest::SHA256, bytes).as_ref()[..ID_BYTES]);
    hash
}

fn mac(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    parts.iter().for_each(|part| context.update(part));
    let mut bytes = [0; 32];
    bytes.copy_from_slice(context.sign().as_ref());
    bytes
}

impl FromStr for Secret {
    type Err = InvalidSecret;

    fn from_str(text: &str) -> Result<Self, InvalidSecret> {
        let digits = text.trim().strip_prefix(PREFIX).ok_or(InvalidSecret)?;
        let mut bytes = [0; 32];
        hex::decode_to_slice(digits, &mut bytes).map_err(|_| InvalidSecret)?;
        Ok(Self::from_key(bytes))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_survives_copying_and_never_shows_in_debug_output() {
        let secret = Secret::derive(b"key");
        let text = secret.expose();
        assert_eq!(format!(" {text}\r\n").parse::<Secret>().expect("parses"), secret);
        assert!(text[..text.len() - 1].parse::<Secret>().is_err());
        assert!(text[PREFIX.len()..].parse::<Secret>().is_err());
        assert_eq!(format!("{secret:?}"), "Secret { .. }");
    }
}
