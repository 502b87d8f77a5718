//! JWTs as compact JWS with ES256 or RS256: signing, verification, and the public keys as JWKs.
//!
//! The caller checks the claims, including expiry. Signatures take their randomness from the system's generator.
//! Invariants: the key decides the algorithm, so a token cannot choose how it is verified; only configured keys verify.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair, RSA_PKCS1_SHA256, RsaKeyPair};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{PrivatePkcs8KeyDer, SubjectPublicKeyInfoDer};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use super::key::to_pkcs8;
use super::key::{PublicKey, p256_spki, rsa_spki};

/// Longest token that is parsed. A bound token is about 1 KiB; long names and many audiences stay below 8 KiB.
pub const TOKEN_MAX: usize = 16 * 1024;

/// Why a signing key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("the service account key is not a PEM block of type PRIVATE KEY (PKCS #8)")]
    Pem,
    #[error("the service account key is neither a P-256 key nor an RSA key of 2048 to 4096 bits: {0}")]
    Rejected(String),
    #[error("a service account public key is not a PEM block of type PUBLIC KEY with a P-256 or RSA key")]
    Public,
    #[error("signing failed")]
    Sign,
}

/// Why a token was not accepted. Never carries any part of the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    #[error("not a compact JWS")]
    Malformed,
    #[error("signed with another algorithm than its key's")]
    Algorithm,
    #[error("signed by an unknown key or altered")]
    Signature,
}

#[derive(Serialize, Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    kid: String,
}

/// One public key that verifies tokens. The id is the hash of the public key, so that every server computes the same.
#[derive(Clone)]
pub struct VerifyKey {
    pub kid: String,
    key: PublicKey,
}

impl VerifyKey {
    fn from_spki(spki: &[u8]) -> Result<Self, KeyError> {
        let kid = URL_SAFE_NO_PAD.encode(ring::digest::digest(&ring::digest::SHA256, spki));
        Ok(Self { kid, key: PublicKey::from_spki(spki).ok_or(KeyError::Public)? })
    }

    /// The key in the form of RFC 7517, for `/openid/v1/jwks`.
    pub fn jwk(&self) -> Value {
        self.key.jwk(&self.kid)
    }
}

enum Signer {
    P256(EcdsaKeyPair),
    Rsa(RsaKeyPair),
}

impl Signer {
    fn from_pkcs8(der: &[u8], random: &SystemRandom) -> Result<Self, KeyError> {
        let p256 = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der, random).map(Self::P256);
        p256.or_else(|_| RsaKeyPair::from_pkcs8(der).map(Self::Rsa)).map_err(|why| KeyError::Rejected(why.to_string()))
    }

    fn spki(&self) -> Vec<u8> {
        match self {
            Self::P256(key) => p256_spki(key.public_key().as_ref()),
            Self::Rsa(key) => rsa_spki(key.public_key().as_ref()),
        }
    }

    fn sign(&self, message: &[u8], random: &SystemRandom) -> Option<Vec<u8>> {
        match self {
            Self::P256(key) => key.sign(random, message).ok().map(|signature| signature.as_ref().to_vec()),
            Self::Rsa(key) => {
                let mut signature = vec![0; key.public().modulus_len()];
                key.sign(&RSA_PKCS1_SHA256, random, message, &mut signature).ok().map(|()| signature)
            }
        }
    }
}

/// The private key tokens are signed with, and all public keys that are accepted.
pub struct Keys {
    signer: Signer,
    /// The header of the tokens that it signs.
    header: Header,
    verifiers: BTreeMap<String, VerifyKey>,
    random: SystemRandom,
}

impl Keys {
    /// Takes the signing key (PKCS #8 PEM) and further public keys (SPKI PEM) that are still accepted.
    ///
    /// The signing key's own public half is always accepted.
    pub fn from_pem(signing: &str, public: &[String]) -> Result<Self, KeyError> {
        let random = SystemRandom::new();
        let der = PrivatePkcs8KeyDer::from_pem_slice(signing.as_bytes()).map_err(|_| KeyError::Pem)?;
        let signer = Signer::from_pkcs8(der.secret_pkcs8_der(), &random)?;
        let own = VerifyKey::from_spki(&signer.spki())?;
        let header = Header { alg: own.key.algorithm().to_owned(), kid: own.kid.clone() };
        let mut verifiers = BTreeMap::from([(own.kid.clone(), own)]);
        for pem in public {
            let der = SubjectPublicKeyInfoDer::from_pem_slice(pem.as_bytes()).map_err(|_| KeyError::Public)?;
            let key = VerifyKey::from_spki(&der)?;
            verifiers.insert(key.kid.clone(), key);
        }
        Ok(Self { signer, header, verifiers, random })
    }

    /// The algorithms of all keys, each once.
    pub fn algorithms(&self) -> BTreeSet<&'static str> {
        self.verifiers.values().map(|verifier| verifier.key.algorithm()).collect()
    }

    /// Signs `claims` and returns the compact form.
    pub fn sign(&self, claims: &impl Serialize) -> Result<String, KeyError> {
        let header = serde_json::to_vec(&self.header).map_err(|_| KeyError::Sign)?;
        let claims = serde_json::to_vec(claims).map_err(|_| KeyError::Sign)?;
        let mut token = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
        let signature = self.signer.sign(token.as_bytes(), &self.random).ok_or(KeyError::Sign)?;
        token.push('.');
        token.push_str(&URL_SAFE_NO_PAD.encode(signature));
        Ok(token)
    }

    /// Checks the signature and returns the claims. Says nothing about time, issuer or audience.
    pub fn verify<C: for<'de> Deserialize<'de>>(&self, token: &str) -> Result<C, JwtError> {
        if token.len() > TOKEN_MAX {
            return Err(JwtError::Malformed);
        }
        let (signed, signature) = token.rsplit_once('.').ok_or(JwtError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(JwtError::Malformed)?;
        let header: Header = part(header)?;
        let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| JwtError::Malformed)?;
        // Tokens in Secrets never expire, and those from before Kubernetes 1.16 name no key.
        let named = self.verifiers.values().filter(|verifier| header.kid.is_empty() || verifier.kid == header.kid);
        let mut keys = named.map(|verifier| &verifier.key).filter(|key| key.algorithm() == header.alg).peekable();
        if keys.peek().is_none() && self.verifiers.contains_key(&header.kid) {
            return Err(JwtError::Algorithm);
        }
        if !keys.any(|key| key.verifies(signed.as_bytes(), &signature)) {
            return Err(JwtError::Signature);
        }
        part(claims)
    }

    /// All public keys as a JSON Web Key Set.
    pub fn jwks(&self) -> Value {
        json!({ "keys": self.verifiers.values().map(VerifyKey::jwk).collect::<Vec<_>>() })
    }
}

/// Reads the issuer without verifying anything, to decide whose token this is. `None` if it is not a JWT.
pub fn unverified_issuer(token: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Issuer {
        #[serde(default)]
        iss: String,
    }
    if token.len() > TOKEN_MAX {
        return None;
    }
    let mut parts = token.split('.');
    let (_, claims, _) = (parts.next()?, parts.next()?, parts.next()?);
    part::<Issuer>(claims).ok().map(|issuer| issuer.iss)
}

fn part<T: for<'de> Deserialize<'de>>(encoded: &str) -> Result<T, JwtError> {
    let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| JwtError::Malformed)?;
    serde_json::from_slice(&bytes).map_err(|_| JwtError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fresh P-256 key as PEM.
    fn fresh_pem() -> String {
        let der = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new()).expect("key");
        pem("PRIVATE KEY", der.as_ref())
    }

    /// The public half of `keys` as PEM.
    fn public_pem(keys: &Keys) -> String {
        pem("PUBLIC KEY", &keys.signer.spki())
    }

    fn pem(label: &str, der: &[u8]) -> String {
        let body = base64::engine::general_purpose::STANDARD.encode(der);
        let lines: Vec<&str> = body.as_bytes().chunks(64).map(|c| std::str::from_utf8(c).expect("ascii")).collect();
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
    }

    fn keys() -> Keys {
        Keys::from_pem(&fresh_pem(), &[]).expect("keys")
    }

    fn forged(header: Value, token: &str) -> String {
        let rest = token.split_once('.').expect("token").1;
        format!("{}.{rest}", URL_SAFE_NO_PAD.encode(header.to_string()))
    }

    #[test]
    fn a_signed_token_verifies_and_shows_its_issuer() {
        let keys = keys();
        let token = keys.sign(&json!({"iss": "me", "sub": "you"})).expect("sign");
        assert_eq!(keys.verify::<Value>(&token).expect("verify")["sub"], "you");
        assert_eq!(unverified_issuer(&token).as_deref(), Some("me"));
    }

    #[test]
    fn another_key_does_not_verify() {
        let token = keys().sign(&json!({"iss": "me"})).expect("sign");
        assert_eq!(keys().verify::<Value>(&token), Err(JwtError::Signature));
    }

    #[test]
    fn an_old_key_still_verifies_while_keys_rotate() {
        let old = keys();
        let token = old.sign(&json!({"a": 1})).expect("sign");
        let rotated = Keys::from_pem(&fresh_pem(), &[public_pem(&old)]).expect("keys");
        assert!(rotated.verify::<Value>(&token).is_ok());
        assert_eq!(rotated.jwks()["keys"].as_array().map(Vec::len), Some(2));
        assert!(matches!(Keys::from_pem(&fresh_pem(), &["x".into()]), Err(KeyError::Public)));
        assert!(matches!(Keys::from_pem(&public_pem(&old), &[]), Err(KeyError::Pem)));
    }

    #[test]
    fn the_algorithm_cannot_be_chosen_by_the_token() {
        let keys = keys();
        let token = keys.sign(&json!({"iss": "me"})).expect("sign");
        for alg in ["none", "HS256", "RS256", "ES384", ""] {
            let header = json!({"alg": alg, "kid": keys.header.kid});
            assert_eq!(keys.verify::<Value>(&forged(header, &token)), Err(JwtError::Algorithm));
        }
    }

    #[test]
    fn every_flipped_byte_is_noticed() {
        let keys = keys();
        let token = keys.sign(&json!({"iss": "me", "n": 7})).expect("sign");
        for at in 0..token.len() {
            let mut bytes = token.clone().into_bytes();
            bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
            let altered = String::from_utf8(bytes).expect("ascii");
            assert!(keys.verify::<Value>(&altered).is_err(), "byte {at}");
        }
    }

    #[test]
    fn garbage_is_an_error_and_never_a_panic() {
        let keys = keys();
        for token in ["", ".", "..", "...", "a.b.c", "é.é.é", "\0.\0.\0", &"A".repeat(TOKEN_MAX + 1)] {
            assert!(keys.verify::<Value>(token).is_err());
        }
    }
}
