//! JWT signatures by `ring`, which the rest of the binary uses too. The library's own providers would each add a second
//! crypto implementation.

use jsonwebtoken::crypto::{CryptoProvider, JwkUtils, JwtSigner, JwtVerifier};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey};
use ring::rand::SystemRandom;
use ring::signature::{self as ring_signature, EcdsaKeyPair, Ed25519KeyPair, RsaKeyPair, VerificationAlgorithm};
use ring::{hmac, rand};
use signature::{Error, Signer, Verifier};

/// To be installed before the first token is made or read.
pub(super) static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |algorithm, key| {
        Ok(Box::new(Signing { algorithm: *algorithm, key: SigningKey::of(*algorithm, key)? }))
    },
    verifier_factory: |algorithm, key| {
        Ok(Box::new(Verifying { algorithm: *algorithm, key: VerifyingKey::of(*algorithm, key)? }))
    },
    jwk_utils: JwkUtils::new_unimplemented(),
};

struct Signing {
    algorithm: Algorithm,
    key: SigningKey,
}

enum SigningKey {
    Hmac(hmac::Key),
    Rsa(Box<RsaKeyPair>, &'static dyn ring_signature::RsaEncoding),
    Ec(EcdsaKeyPair),
    Ed(Ed25519KeyPair),
}

struct Verifying {
    algorithm: Algorithm,
    key: VerifyingKey,
}

enum VerifyingKey {
    Hmac(hmac::Key),
    Public(&'static dyn VerificationAlgorithm, Vec<u8>),
}

fn hmac_algorithm(algorithm: Algorithm) -> Option<hmac::Algorithm> {
    Some(match algorithm {
        Algorithm::HS256 => hmac::HMAC_SHA256,
        Algorithm::HS384 => hmac::HMAC_SHA384,
        Algorithm::HS512 => hmac::HMAC_SHA512,
        _ => return None,
    })
}

impl SigningKey {
    fn of(algorithm: Algorithm, key: &EncodingKey) -> Result<Self> {
        if let Some(algorithm) = hmac_algorithm(algorithm) {
            return Ok(Self::Hmac(hmac::Key::new(algorithm, key.try_get_hmac_secret()?)));
        }
        let rsa = |padding: &'static dyn ring_signature::RsaEncoding| match RsaKeyPair::from_der(key.inner()) {
            Ok(pair) => Ok(Self::Rsa(Box::new(pair), padding)),
            Err(error) => Err(ErrorKind::InvalidRsaKey(error.to_string()).into()),
        };
        let ec = |curve| match EcdsaKeyPair::from_pkcs8(curve, key.inner(), &SystemRandom::new()) {
            Ok(pair) => Ok(Self::Ec(pair)),
            Err(_) => Err(ErrorKind::InvalidEcdsaKey.into()),
        };
        match algorithm {
            Algorithm::RS256 => rsa(&ring_signature::RSA_PKCS1_SHA256),
            Algorithm::RS384 => rsa(&ring_signature::RSA_PKCS1_SHA384),
            Algorithm::RS512 => rsa(&ring_signature::RSA_PKCS1_SHA512),
            Algorithm::PS256 => rsa(&ring_signature::RSA_PSS_SHA256),
            Algorithm::PS384 => rsa(&ring_signature::RSA_PSS_SHA384),
            Algorithm::PS512 => rsa(&ring_signature::RSA_PSS_SHA512),
            Algorithm::ES256 => ec(&ring_signature::ECDSA_P256_SHA256_FIXED_SIGNING),
            Algorithm::ES384 => ec(&ring_signature::ECDSA_P384_SHA384_FIXED_SIGNING),
            // Files made by openssl hold the private half alone.
            Algorithm::EdDSA => match Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.inner()) {
                Ok(pair) => Ok(Self::Ed(pair)),
                Err(_) => Err(ErrorKind::InvalidEddsaKey.into()),
            },
            _ => Err(ErrorKind::InvalidAlgorithm.into()),
        }
    }
}

impl VerifyingKey {
    fn of(algorithm: Algorithm, key: &DecodingKey) -> Result<Self> {
        if let Some(algorithm) = hmac_algorithm(algorithm) {
            return Ok(Self::Hmac(hmac::Key::new(algorithm, key.try_get_hmac_secret()?)));
        }
        let by: &'static dyn VerificationAlgorithm = match algorithm {
            Algorithm::RS256 => &ring_signature::RSA_PKCS1_2048_8192_SHA256,
            Algorithm::RS384 => &ring_signature::RSA_PKCS1_2048_8192_SHA384,
            Algorithm::RS512 => &ring_signature::RSA_PKCS1_2048_8192_SHA512,
            Algorithm::PS256 => &ring_signature::RSA_PSS_2048_8192_SHA256,
            Algorithm::PS384 => &ring_signature::RSA_PSS_2048_8192_SHA384,
            Algorithm::PS512 => &ring_signature::RSA_PSS_2048_8192_SHA512,
            Algorithm::ES256 => &ring_signature::ECDSA_P256_SHA256_FIXED,
            Algorithm::ES384 => &ring_signature::ECDSA_P384_SHA384_FIXED,
            Algorithm::EdDSA => &ring_signature::ED25519,
            _ => return Err(ErrorKind::InvalidAlgorithm.into()),
        };
        // Keys are read from PEM files alone, which give bytes and never single numbers.
        Ok(Self::Public(by, key.as_bytes().to_vec()))
    }
}

impl Signer<Vec<u8>> for Signing {
    fn try_sign(&self, message: &[u8]) -> std::result::Result<Vec<u8>, Error> {
        let random: &dyn rand::SecureRandom = &SystemRandom::new();
        Ok(match &self.key {
            SigningKey::Hmac(key) => hmac::sign(key, message).as_ref().to_vec(),
            SigningKey::Rsa(pair, padding) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(*padding, random, message, &mut signature).map_err(|_| Error::new())?;
                signature
            }
            SigningKey::Ec(pair) => pair.sign(random, message).map_err(|_| Error::new())?.as_ref().to_vec(),
            SigningKey::Ed(pair) => pair.sign(message).as_ref().to_vec(),
        })
    }
}

impl JwtSigner for Signing {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for Verifying {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> std::result::Result<(), Error> {
        match &self.key {
            VerifyingKey::Hmac(key) => hmac::verify(key, message, signature),
            VerifyingKey::Public(by, key) => {
                ring_signature::UnparsedPublicKey::new(*by, key).verify(message, signature)
            }
        }
        .map_err(|_| Error::new())
    }
}

impl JwtVerifier for Verifying {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::Command;

    use super::super::{Jwt, JwtOptions};

    fn openssl(arguments: &str) {
        let done = Command::new("openssl").args(arguments.split_whitespace()).output().expect("openssl runs");
        assert!(done.status.success(), "{arguments}: {}", String::from_utf8_lossy(&done.stderr));
    }

    #[test]
    fn tokens_of_every_method_are_made_and_read_and_forged_ones_refused() {
        let directory = tempfile::tempdir().expect("tempdir");
        let at = |name: &str| directory.path().join(name).display().to_string();
        for (family, kind) in [
            ("RS", "RSA -pkeyopt rsa_keygen_bits:2048"),
            ("ES256", "EC -pkeyopt ec_paramgen_curve:P-256"),
            ("ES384", "EC -pkeyopt ec_paramgen_curve:P-384"),
            ("EdDSA", "ED25519"),
        ] {
            let (key, public) = (at(family), at(&format!("{family}.pub")));
            openssl(&format!("genpkey -algorithm {kind} -out {key}"));
            openssl(&format!("pkey -in {key} -pubout -out {public}"));
        }
        std::fs::write(at("HS"), "a secret that is long enough for all of them").expect("write");
        for (method, family) in [
            ("RS256", "RS"),
            ("RS384", "RS"),
            ("RS512", "RS"),
            ("PS256", "RS"),
            ("PS384", "RS"),
            ("PS512", "RS"),
            ("ES256", "ES256"),
            ("ES384", "ES384"),
            ("EdDSA", "EdDSA"),
            ("HS256", "HS"),
            ("HS384", "HS"),
            ("HS512", "HS"),
        ] {
            let (key, public) = (at(family), at(&format!("{family}.pub")));
            let options = JwtOptions::read(method, Some(Path::new(&public)), Some(Path::new(&key)), None);
            let jwt = Jwt::new(&options.expect(method));
            let token = jwt.mint("ann", 7).expect(method);
            let caller = jwt.caller(&token).expect(method);
            assert_eq!((caller.name.as_str(), caller.auth_revision), ("ann", 7), "{method}");
            let (message, signature) = token.rsplit_once('.').expect("three parts");
            let other = if signature.starts_with('A') { 'B' } else { 'A' };
            assert!(jwt.caller(&format!("{message}.{other}{}", &signature[1..])).is_none(), "{method}");
        }
    }
}
