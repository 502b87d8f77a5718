//! Gives `jsonwebtoken` the signatures of `pintle_jws`. The library's own providers would each add a second crypto
//! implementation to the binary.

use jsonwebtoken::crypto::{CryptoProvider, JwkUtils, JwtSigner, JwtVerifier};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey};
use pintle_jws::{SigningKey, VerifyingKey};
use signature::{Error, Signer, Verifier};

/// To be installed before the first token is made or read.
pub(super) static PROVIDER: CryptoProvider =
    CryptoProvider { signer_factory: signer, verifier_factory: verifier, jwk_utils: JwkUtils::new_unimplemented() };

struct Signing(Algorithm, SigningKey);

struct Verifying(Algorithm, pintle_jws::Algorithm, VerifyingKey);

fn translate(algorithm: Algorithm) -> Result<pintle_jws::Algorithm> {
    let name = serde_json::to_value(algorithm)?;
    name.as_str().and_then(pintle_jws::Algorithm::named).ok_or_else(|| ErrorKind::InvalidAlgorithm.into())
}

fn signer(algorithm: &Algorithm, key: &EncodingKey) -> Result<Box<dyn JwtSigner>> {
    let key = SigningKey::new(translate(*algorithm)?, key.inner()).map_err(|rejected| match algorithm {
        Algorithm::ES256 | Algorithm::ES384 => ErrorKind::InvalidEcdsaKey,
        Algorithm::EdDSA => ErrorKind::InvalidEddsaKey,
        _ => ErrorKind::InvalidRsaKey(rejected.to_string()),
    })?;
    Ok(Box::new(Signing(*algorithm, key)))
}

fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>> {
    let translated = translate(*algorithm)?;
    // Keys come only from files, which give bytes and never a modulus and an exponent.
    Ok(Box::new(Verifying(*algorithm, translated, VerifyingKey::new(translated, key.as_bytes()))))
}

impl Signer<Vec<u8>> for Signing {
    fn try_sign(&self, message: &[u8]) -> std::result::Result<Vec<u8>, Error> {
        self.1.sign(message).ok_or_else(Error::new)
    }
}

impl JwtSigner for Signing {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl Verifier<Vec<u8>> for Verifying {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> std::result::Result<(), Error> {
        let Self(_, algorithm, key) = self;
        key.verifies(*algorithm, message, signature).then_some(()).ok_or_else(Error::new)
    }
}

impl JwtVerifier for Verifying {
    fn algorithm(&self) -> Algorithm {
        self.0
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
    fn every_signing_method_round_trips_and_rejects_forged_tokens() {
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
