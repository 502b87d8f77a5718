//! The groups of the TLS key exchange.
//!
//! A rustls server picks P-384 whenever a client lists it, unless both support a post-quantum group. That curve is
//! slow, and costs another round trip if the client's first message has no key for it. Go and browsers send a key for
//! `X25519MLKEM768`, which ring lacks. This module joins that group's two halves, ML-KEM and X25519, as
//! draft-ietf-tls-ecdhe-mlkem specifies: in both key shares and in the secret, the ML-KEM part comes first.

use ml_kem::kem::{Decapsulate, Encapsulate, Kem, KeyExport, TryKeyInit};
use ml_kem::{DecapsulationKey, EncapsulationKey, MlKem768};
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

/// A client's first message has keys for the first two.
pub(super) static GROUPS: [&dyn SupportedKxGroup; 4] = [&X25519MlKem768, X25519, SECP256R1, SECP384R1];

/// An ML-KEM key makes a client's first message larger than a TCP segment. Some firewalls that filter by server name
/// drop such connections, so clients of webhooks, S3 and the like offer only these.
pub(super) static CURVES: [&dyn SupportedKxGroup; 3] = [X25519, SECP256R1, SECP384R1];

const X25519_KEY_BYTES: usize = 32;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

#[derive(Debug)]
struct X25519MlKem768;

impl SupportedKxGroup for X25519MlKem768 {
    /// The client's first step.
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let x25519 = X25519.start()?;
        let (decapsulation_key, encapsulation_key) = MlKem768::generate_keypair();
        let share = [encapsulation_key.to_bytes().as_slice(), x25519.pub_key()].concat();
        Ok(Box::new(ClientExchange { decapsulation_key, x25519, share }))
    }

    /// The server's only step.
    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (encapsulation_key, x25519_key) = split_share(client_share)?;
        let encapsulation_key =
            EncapsulationKey::<MlKem768>::new_from_slice(encapsulation_key).map_err(|_| INVALID_SHARE)?;

        let x25519 = X25519.start_and_complete(x25519_key)?;
        let (ciphertext, ml_kem_secret) = encapsulation_key.encapsulate();
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [ciphertext.as_slice(), &x25519.pub_key].concat(),
            secret: join_secrets(&ml_kem_secret, &x25519.secret),
        })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

/// A client that waits for the server's key share.
struct ClientExchange {
    decapsulation_key: DecapsulationKey<MlKem768>,
    x25519: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl ActiveKeyExchange for ClientExchange {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, x25519_key) = split_share(server_share)?;
        let ml_kem_secret = self.decapsulation_key.decapsulate_slice(ciphertext).map_err(|_| INVALID_SHARE)?;
        let x25519_secret = self.x25519.complete(x25519_key)?;
        Ok(join_secrets(&ml_kem_secret, &x25519_secret))
    }

    /// Also offers the X25519 key alone, so that a server without ML-KEM need not ask for one.
    fn hybrid_component(&self) -> Option<(NamedGroup, &[u8])> {
        Some((NamedGroup::X25519, self.x25519.pub_key()))
    }

    fn complete_hybrid_component(self: Box<Self>, x25519_key: &[u8]) -> Result<SharedSecret, Error> {
        self.x25519.complete(x25519_key)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

/// Returns a key share's ML-KEM part, whose length is not yet checked, and its X25519 key.
fn split_share(share: &[u8]) -> Result<(&[u8], &[u8; X25519_KEY_BYTES]), Error> {
    share.split_last_chunk().ok_or(INVALID_SHARE)
}

fn join_secrets(ml_kem: &[u8], x25519: &SharedSecret) -> SharedSecret {
    SharedSecret::from([ml_kem, x25519.secret_bytes()].concat())
}

#[cfg(test)]
mod tests;
