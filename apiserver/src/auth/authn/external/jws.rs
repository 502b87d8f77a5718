//! Parses the JWTs of external issuers and verifies their signatures against the issuer's JWKS.
//!
//! A token can select only an algorithm that matches the type of the key.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512,
    RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde::Deserialize;
use serde_json::Value;

enum Algorithm {
    Rsa(&'static RsaParameters),
    /// With the name of the curve.
    Ec(&'static dyn VerificationAlgorithm, &'static str),
}

/// Upstream's algorithms, except ES512, which ring lacks.
static ALGORITHMS: [(&str, Algorithm); 8] = [
    ("RS256", Algorithm::Rsa(&RSA_PKCS1_2048_8192_SHA256)),
    ("RS384", Algorithm::Rsa(&RSA_PKCS1_2048_8192_SHA384)),
    ("RS512", Algorithm::Rsa(&RSA_PKCS1_2048_8192_SHA512)),
    ("PS256", Algorithm::Rsa(&RSA_PSS_2048_8192_SHA256)),
    ("PS384", Algorithm::Rsa(&RSA_PSS_2048_8192_SHA384)),
    ("PS512", Algorithm::Rsa(&RSA_PSS_2048_8192_SHA512)),
    ("ES256", Algorithm::Ec(&ECDSA_P256_SHA256_FIXED, "P-256")),
    ("ES384", Algorithm::Ec(&ECDSA_P384_SHA384_FIXED, "P-384")),
];

/// The names of all algorithms that are known.
pub(super) fn algorithms() -> Vec<String> {
    ALGORITHMS.iter().map(|(name, _)| (*name).to_owned()).collect()
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    kid: String,
}

/// A parsed token that has not been verified.
pub(super) struct Token<'a> {
    signed: &'a [u8],
    signature: Vec<u8>,
    header: Header,
    pub claims: Value,
}

impl<'a> Token<'a> {
    /// Returns `None` if `token` is not a compact JWS.
    pub fn read(token: &'a str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();
        Some(Self {
            signed: signed.as_bytes(),
            signature: decode(signature)?,
            header: serde_json::from_slice(&decode(header)?).ok()?,
            claims: serde_json::from_slice(&decode(claims)?).ok().filter(Value::is_object)?,
        })
    }

    pub fn issuer(&self) -> &str {
        match self.claims["iss"].as_str() {
            // As Google's old tokens have it.
            Some("accounts.google.com") => "https://accounts.google.com",
            issuer => issuer.unwrap_or(""),
        }
    }

    pub fn algorithm(&self) -> &str {
        &self.header.alg
    }

    /// True if one of `keys` has signed it.
    pub fn is_signed_by(&self, keys: &[Key]) -> bool {
        let Some((_, algorithm)) = ALGORITHMS.iter().find(|(name, _)| *name == self.header.alg) else { return false };
        let named = |key: &&Key| self.header.kid.is_empty() || key.id == self.header.kid;
        keys.iter().filter(named).any(|key| key.verifies(algorithm, self.signed, &self.signature))
    }
}

/// A published key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    id: String,
    public: Public,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Public {
    /// Modulus and exponent.
    Rsa(Vec<u8>, Vec<u8>),
    /// Curve and uncompressed point.
    Ec(String, Vec<u8>),
}

impl Key {
    fn verifies(&self, algorithm: &Algorithm, signed: &[u8], signature: &[u8]) -> bool {
        match (algorithm, &self.public) {
            (Algorithm::Rsa(parameters), Public::Rsa(n, e)) => {
                RsaPublicKeyComponents { n, e }.verify(parameters, signed, signature).is_ok()
            }
            (Algorithm::Ec(algorithm, curve), Public::Ec(own, point)) if curve == own => {
                UnparsedPublicKey::new(*algorithm, point).verify(signed, signature).is_ok()
            }
            _ => false,
        }
    }

    /// The usable keys of a JSON Web Key Set.
    pub fn all_of(set: &Value) -> Vec<Self> {
        set["keys"].as_array().into_iter().flatten().filter_map(Self::of).collect()
    }

    fn of(jwk: &Value) -> Option<Self> {
        let text = |name: &str| jwk[name].as_str().unwrap_or("");
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(text(name).trim_end_matches('=')).ok();
        let trimmed = |bytes: Vec<u8>| bytes.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>();
        if !matches!(text("use"), "" | "sig") {
            return None;
        }
        let public = match text("kty") {
            "RSA" => Public::Rsa(trimmed(bytes("n")?), trimmed(bytes("e")?)),
            "EC" => Public::Ec(text("crv").to_owned(), [vec![4], bytes("x")?, bytes("y")?].concat()),
            _ => return None,
        };
        Some(Self { id: text("kid").to_owned(), public })
    }
}
