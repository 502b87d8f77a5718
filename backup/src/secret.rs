//! The secret that backups are encrypted with.

use std::fmt;
use std::str::FromStr;

use ring::hmac;

const PREFIX: &str = "pintle-backup-";

/// 256 random bits. Only [`Secret::expose`] shows them.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret([u8; 32]);

#[derive(Debug, thiserror::Error)]
#[error("this is no backup secret: one is {PREFIX} and 64 hexadecimal digits, as `pintle backup secret` prints it")]
#[non_exhaustive]
pub struct InvalidSecret;

impl Secret {
    /// Derives the secret from a private key. The key cannot be computed from it.
    pub fn derive(private_key: &[u8]) -> Self {
        Self(mac(private_key, &[b"pintle backup secret"]))
    }

    /// Returns the secret as text, for an operator to store.
    pub fn expose(&self) -> String {
        format!("{PREFIX}{}", hex::encode(self.0))
    }

    /// A key for one purpose and one file.
    pub(crate) fn subkey(&self, purpose: &[u8], salt: &[u8]) -> [u8; 32] {
        mac(&self.0, &[purpose, salt])
    }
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
        Ok(Self(bytes))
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
