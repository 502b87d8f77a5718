//! The keys of service account tokens: signing and verifying JWTs with ES256 or RS256, and the JWKS.
//!
//! The caller checks the claims, including expiry. Signatures take their randomness from the system's generator.
//! Invariants: the key decides the algorithm, so a token cannot choose how it is verified; only configured keys verify.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pintle_jws::{Algorithm, SigningKey, Token, VerifyingKey};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{PrivatePkcs8KeyDer, SubjectPublicKeyInfoDer};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use super::key::to_pkcs8;
use super::key::{from_spki, to_spki};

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

/// One public key that verifies tokens. The id is the hash of the public key, so that every server computes the same.
#[derive(Clone)]
pub struct VerifyKey {
    pub kid: String,
    algorithm: Algorithm,
    key: VerifyingKey,
}

impl VerifyKey {
    fn from_spki(spki: &[u8]) -> Result<Self, KeyError> {
        let kid = URL_SAFE_NO_PAD.encode(ring::digest::digest(&ring::digest::SHA256, spki));
        let (algorithm, key) = from_spki(spki).ok_or(KeyError::Public)?;
        Ok(Self { kid, algorithm, key })
    }

    /// The key in the form of RFC 7517, for `/openid/v1/jwks`.
    pub fn jwk(&self) -> Value {
        self.key.to_jwk(self.algorithm, &self.kid).unwrap_or_default()
    }
}

/// The private key tokens are signed with, and all public keys that are accepted.
pub struct Keys {
    signer: SigningKey,
    /// The id of the signing key.
    kid: String,
    verifiers: BTreeMap<String, VerifyKey>,
}

impl Keys {
    /// Takes the signing key (PKCS #8 PEM) and further public keys (SPKI PEM) that are still accepted.
    ///
    /// The signing key's own public half is always accepted.
    pub fn from_pem(signing: &str, public: &[String]) -> Result<Self, KeyError> {
        let der = PrivatePkcs8KeyDer::from_pem_slice(signing.as_bytes()).map_err(|_| KeyError::Pem)?;
        let with = |algorithm| SigningKey::new(algorithm, der.secret_pkcs8_der());
        let signer = with(Algorithm::ES256).or_else(|_| with(Algorithm::RS256));
        let signer = signer.map_err(|why| KeyError::Rejected(why.to_string()))?;
        let own = VerifyKey::from_spki(&to_spki(&signer))?;
        let kid = own.kid.clone();
        let mut verifiers = BTreeMap::from([(own.kid.clone(), own)]);
        for pem in public {
            let der = SubjectPublicKeyInfoDer::from_pem_slice(pem.as_bytes()).map_err(|_| KeyError::Public)?;
            let key = VerifyKey::from_spki(&der)?;
            verifiers.insert(key.kid.clone(), key);
        }
        Ok(Self { signer, kid, verifiers })
    }

    /// The algorithms of all keys, each once.
    pub fn algorithms(&self) -> BTreeSet<&'static str> {
        self.verifiers.values().map(|verifier| verifier.algorithm.name()).collect()
    }

    /// Signs `claims` and returns the compact form.
    pub fn sign(&self, claims: &impl Serialize) -> Result<String, KeyError> {
        pintle_jws::sign(&self.signer, &self.kid, claims).ok_or(KeyError::Sign)
    }

    /// Checks the signature and returns the claims. Says nothing about time, issuer or audience.
    pub fn verify<C: for<'de> Deserialize<'de>>(&self, token: &str) -> Result<C, JwtError> {
        let token = parse(token).ok_or(JwtError::Malformed)?;
        let header = token.header();
        // Tokens in Secrets never expire, and those from before Kubernetes 1.16 name no key.
        let named = self.verifiers.values().filter(|verifier| header.kid.is_empty() || verifier.kid == header.kid);
        let mut keys = named.filter(|verifier| verifier.algorithm.name() == header.alg).peekable();
        if keys.peek().is_none() && self.verifiers.contains_key(&header.kid) {
            return Err(JwtError::Algorithm);
        }
        if !keys.any(|verifier| token.is_signed_by(&verifier.key)) {
            return Err(JwtError::Signature);
        }
        token.claims().ok_or(JwtError::Malformed)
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
    parse(token)?.claims::<Issuer>().map(|issuer| issuer.iss)
}

fn parse(token: &str) -> Option<Token<'_>> {
    if token.len() > TOKEN_MAX { None } else { Token::parse(token) }
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};

    use super::*;

    /// A fresh P-256 key as PEM.
    fn fresh_pem() -> String {
        let der = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new()).expect("key");
        pem("PRIVATE KEY", der.as_ref())
    }

    /// The public half of `keys` as PEM.
    fn public_pem(keys: &Keys) -> String {
        pem("PUBLIC KEY", &to_spki(&keys.signer))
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
            let header = json!({"alg": alg, "kid": keys.kid});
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
