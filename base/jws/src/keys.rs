//! Signing and verifying keys, and their form as JSON Web Keys (RFC 7517).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    ED25519, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde_json::{Value, json};

use crate::algorithm::{Algorithm, Scheme};

/// The first byte of an uncompressed curve point, which x and y follow.
const UNCOMPRESSED: u8 = 4;

/// A private key is malformed, or does not suit its algorithm.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct KeyRejected(ring::error::KeyRejected);

/// A private key or shared secret, bound to one algorithm.
pub struct SigningKey {
    algorithm: Algorithm,
    secret: Secret,
}

enum Secret {
    Hmac(hmac::Key),
    Rsa(Box<RsaKeyPair>, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl SigningKey {
    /// Reads a private key in PKCS #8, an RSA key in PKCS #1, or the bytes of an HMAC secret.
    pub fn new(algorithm: Algorithm, key: &[u8]) -> Result<Self, KeyRejected> {
        let secret = match algorithm.scheme {
            Scheme::Hmac(hash) => Ok(Secret::Hmac(hmac::Key::new(*hash, key))),
            Scheme::Rsa(padding, _) => RsaKeyPair::from_pkcs8(key)
                .or_else(|rejected| RsaKeyPair::from_der(key).map_err(|_| rejected))
                .map(|pair| Secret::Rsa(Box::new(pair), padding)),
            Scheme::Ecdsa(curve, ..) => EcdsaKeyPair::from_pkcs8(curve, key, &SystemRandom::new()).map(Secret::Ecdsa),
            // The files that openssl writes lack the public half.
            Scheme::Ed25519 => Ed25519KeyPair::from_pkcs8_maybe_unchecked(key).map(Secret::Ed25519),
        };
        Ok(Self { algorithm, secret: secret.map_err(KeyRejected)? })
    }

    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// The public half: an RSAPublicKey or a curve point. Empty for an HMAC secret.
    pub fn public_key(&self) -> &[u8] {
        match &self.secret {
            Secret::Hmac(_) => &[],
            Secret::Rsa(pair, _) => pair.public_key().as_ref(),
            Secret::Ecdsa(pair) => pair.public_key().as_ref(),
            Secret::Ed25519(pair) => pair.public_key().as_ref(),
        }
    }

    /// Returns the signature, or `None` if the system's random generator fails.
    pub fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        Some(match &self.secret {
            Secret::Hmac(key) => hmac::sign(key, message).as_ref().to_vec(),
            Secret::Rsa(pair, padding) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(*padding, &random, message, &mut signature).ok()?;
                signature
            }
            Secret::Ecdsa(pair) => pair.sign(&random, message).ok()?.as_ref().to_vec(),
            Secret::Ed25519(pair) => pair.sign(message).as_ref().to_vec(),
        })
    }
}

/// A public key or shared secret.
#[derive(Clone, PartialEq, Eq)]
pub struct VerifyingKey(Material);

#[derive(Clone, PartialEq, Eq)]
enum Material {
    Hmac(Vec<u8>),
    /// An RSAPublicKey in DER.
    RsaDer(Vec<u8>),
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    Ecdsa {
        curve: String,
        point: Vec<u8>,
    },
    Ed25519(Vec<u8>),
}

impl VerifyingKey {
    /// Takes a key of the algorithm's type: an RSAPublicKey, a curve point, or the bytes of an HMAC secret.
    pub fn new(algorithm: Algorithm, key: &[u8]) -> Self {
        Self(match algorithm.scheme {
            Scheme::Hmac(_) => Material::Hmac(key.to_vec()),
            Scheme::Rsa(..) => Material::RsaDer(key.to_vec()),
            Scheme::Ecdsa(.., curve) => Material::Ecdsa { curve: curve.to_owned(), point: key.to_vec() },
            Scheme::Ed25519 => Material::Ed25519(key.to_vec()),
        })
    }

    /// Takes the numbers of an RSA key in big endian.
    pub fn rsa(modulus: &[u8], exponent: &[u8]) -> Self {
        let trimmed = |number: &[u8]| number.iter().copied().skip_while(|byte| *byte == 0).collect();
        Self(Material::Rsa { modulus: trimmed(modulus), exponent: trimmed(exponent) })
    }

    /// Reads an RSA or EC key for signatures. Never a shared secret: a published one would let anybody sign.
    pub fn from_jwk(jwk: &Value) -> Option<Self> {
        let text = |name: &str| jwk[name].as_str().unwrap_or("");
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(text(name).trim_end_matches('=')).ok();
        match (text("use"), text("kty")) {
            ("" | "sig", "RSA") => Some(Self::rsa(&bytes("n")?, &bytes("e")?)),
            ("" | "sig", "EC") => {
                let point = [vec![UNCOMPRESSED], bytes("x")?, bytes("y")?].concat();
                Some(Self(Material::Ecdsa { curve: text("crv").to_owned(), point }))
            }
            _ => None,
        }
    }

    /// The JWK of an EC key, or of an RSA key that was given by its numbers.
    pub fn to_jwk(&self, algorithm: Algorithm, kid: &str) -> Option<Value> {
        let (text, alg) = (|bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes), algorithm.name());
        match &self.0 {
            Material::Ecdsa { curve, point } => {
                let (x, y) = point.get(1..)?.split_at((point.len() - 1) / 2);
                Some(
                    json!({"use": "sig", "kty": "EC", "kid": kid, "crv": curve, "alg": alg, "x": text(x), "y": text(y)}),
                )
            }
            Material::Rsa { modulus, exponent } => Some(
                json!({"use": "sig", "kty": "RSA", "kid": kid, "alg": alg, "n": text(modulus), "e": text(exponent)}),
            ),
            _ => None,
        }
    }

    /// Whether `signature` is this key's over `message`. False if the algorithm is one for another type of key.
    pub fn verifies(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        let verified = match (algorithm.scheme, &self.0) {
            (Scheme::Hmac(hash), Material::Hmac(key)) => hmac::verify(&hmac::Key::new(*hash, key), message, signature),
            (Scheme::Rsa(_, parameters), Material::RsaDer(key)) => {
                UnparsedPublicKey::new(parameters, key).verify(message, signature)
            }
            (Scheme::Rsa(_, parameters), Material::Rsa { modulus, exponent }) => {
                RsaPublicKeyComponents { n: modulus, e: exponent }.verify(parameters, message, signature)
            }
            (Scheme::Ecdsa(_, ecdsa, expected), Material::Ecdsa { curve, point }) if curve == expected => {
                UnparsedPublicKey::new(ecdsa, point).verify(message, signature)
            }
            (Scheme::Ed25519, Material::Ed25519(key)) => {
                UnparsedPublicKey::new(&ED25519, key).verify(message, signature)
            }
            _ => return false,
        };
        verified.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use ring::signature::ECDSA_P256_SHA256_FIXED_SIGNING;

    use super::*;

    fn p256() -> (SigningKey, VerifyingKey) {
        let der = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new()).expect("a key");
        let signing = SigningKey::new(Algorithm::ES256, der.as_ref()).expect("a P-256 key");
        let verifying = VerifyingKey::new(Algorithm::ES256, signing.public_key());
        (signing, verifying)
    }

    #[test]
    fn a_published_key_verifies_signatures() {
        let (signing, verifying) = p256();
        let published = VerifyingKey::from_jwk(&verifying.to_jwk(Algorithm::ES256, "id").expect("a JWK"));
        let (published, signature) = (published.expect("a key"), signing.sign(b"text").expect("a signature"));
        assert!(published.verifies(Algorithm::ES256, b"text", &signature));
        assert!(!published.verifies(Algorithm::ES256, b"other", &signature));
    }

    #[test]
    fn a_public_key_is_never_an_hmac_secret() {
        let ((signing, verifying), hs256) = (p256(), Algorithm::named("HS256").expect("HS256"));
        let forged = SigningKey::new(hs256, signing.public_key()).expect("a secret").sign(b"text").expect("a MAC");
        assert!(!verifying.verifies(hs256, b"text", &forged));
        assert!(VerifyingKey::from_jwk(&json!({"kty": "oct", "k": "c2VjcmV0"})).is_none());
    }
}
