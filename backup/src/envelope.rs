//! Internal. Hands a secret to another process over a channel that anyone may read, now or later.
//!
//! An envelope is the sender's X25519 public key, and then the secret, encrypted under the agreed key. Both private
//! keys exist only in memory, and are used once. The channel must authenticate both sides.

use std::io::{self, Read, Write};

use ring::agreement::{self, EphemeralPrivateKey, PublicKey, UnparsedPublicKey, X25519};
use ring::rand::SystemRandom;

use crate::Secret;
use crate::seal::{Opener, Sealer};

const PUBLIC_KEY_BYTES: usize = 32;

/// A key pair for one envelope.
pub struct KeyPair {
    private: EphemeralPrivateKey,
    public: PublicKey,
}

impl KeyPair {
    pub fn generate() -> io::Result<Self> {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).map_err(io::Error::other)?;
        let public = private.compute_public_key().map_err(io::Error::other)?;
        Ok(Self { private, public })
    }

    /// In hex.
    pub fn public_key(&self) -> String {
        hex::encode(&self.public)
    }

    /// Opens an envelope that [`seal`] has made for this key pair.
    pub fn open(self, envelope: &str) -> io::Result<Secret> {
        let envelope = hex::decode(envelope).map_err(io::Error::other)?;
        let (sender, sealed) = envelope.split_at_checked(PUBLIC_KEY_BYTES).ok_or(io::ErrorKind::UnexpectedEof)?;
        let parties = [sender, self.public.as_ref()].concat();

        let mut text = String::new();
        Opener::new(sealed, &self.agree(sender, &parties)?)?.read_to_string(&mut text)?;
        text.parse().map_err(io::Error::other)
    }

    /// `parties` are the public keys of sender and recipient, to which the result is bound.
    fn agree(self, other: &[u8], parties: &[u8]) -> io::Result<Secret> {
        let derive = |shared: &[u8]| Secret::derive(&[b"envelope", shared, parties].concat());
        let agreed = agreement::agree_ephemeral(self.private, &UnparsedPublicKey::new(&X25519, other), derive);
        agreed.map_err(|_| io::Error::other("the public key is invalid"))
    }
}

/// Returns an envelope, in hex, for the owner of the public key `recipient`.
pub fn seal(secret: &Secret, recipient: &str) -> io::Result<String> {
    let recipient = hex::decode(recipient).map_err(io::Error::other)?;
    let sender = KeyPair::generate()?;
    let header = sender.public.as_ref().to_vec();
    let key = sender.agree(&recipient, &[&header[..], &recipient].concat())?;

    let mut sealer = Sealer::new(header, &key)?;
    sealer.write_all(secret.expose().as_bytes())?;
    sealer.finish().map(hex::encode)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_pair() -> KeyPair {
        KeyPair::generate().expect("a key pair")
    }

    #[test]
    fn only_the_recipient_opens_an_envelope() {
        let secret = Secret::random().expect("a secret");
        let recipient = key_pair();
        let envelope = seal(&secret, &recipient.public_key()).expect("sealed");

        assert!(key_pair().open(&envelope).is_err());
        assert_eq!(recipient.open(&envelope).expect("opened"), secret);
    }

    #[test]
    fn malformed_and_low_order_keys_are_refused() {
        for text in ["", "xy", "00", &"00".repeat(PUBLIC_KEY_BYTES)] {
            assert!(seal(&Secret::derive(b"a"), text).is_err(), "{text}");
            assert!(key_pair().open(text).is_err(), "{text}");
        }
    }
}
