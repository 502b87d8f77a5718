//! The algorithms of RFC 7518 and RFC 8037 that `ring` implements. It lacks ES512.

use ring::hmac;
use ring::signature::{
    self as ring_signature, EcdsaSigningAlgorithm, RsaEncoding, RsaParameters, VerificationAlgorithm,
};

/// A value of the `alg` header.
#[derive(Clone, Copy)]
pub struct Algorithm {
    name: &'static str,
    pub(crate) scheme: Scheme,
}

#[derive(Clone, Copy)]
pub(crate) enum Scheme {
    Hmac(&'static hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, &'static RsaParameters),
    /// With the name of the curve in a JWK.
    Ecdsa(&'static EcdsaSigningAlgorithm, &'static dyn VerificationAlgorithm, &'static str),
    Ed25519,
}

impl Algorithm {
    pub const RS256: Self = Self {
        name: "RS256",
        scheme: Scheme::Rsa(&ring_signature::RSA_PKCS1_SHA256, &ring_signature::RSA_PKCS1_2048_8192_SHA256),
    };
    pub const ES256: Self = Self {
        name: "ES256",
        scheme: Scheme::Ecdsa(
            &ring_signature::ECDSA_P256_SHA256_FIXED_SIGNING,
            &ring_signature::ECDSA_P256_SHA256_FIXED,
            "P-256",
        ),
    };

    /// Returns `None` for an unknown name, and for `none`.
    pub fn named(name: &str) -> Option<Self> {
        use ring_signature::*;
        let (name, scheme) = match name {
            "RS256" => return Some(Self::RS256),
            "ES256" => return Some(Self::ES256),
            "RS384" => ("RS384", Scheme::Rsa(&RSA_PKCS1_SHA384, &RSA_PKCS1_2048_8192_SHA384)),
            "RS512" => ("RS512", Scheme::Rsa(&RSA_PKCS1_SHA512, &RSA_PKCS1_2048_8192_SHA512)),
            "PS256" => ("PS256", Scheme::Rsa(&RSA_PSS_SHA256, &RSA_PSS_2048_8192_SHA256)),
            "PS384" => ("PS384", Scheme::Rsa(&RSA_PSS_SHA384, &RSA_PSS_2048_8192_SHA384)),
            "PS512" => ("PS512", Scheme::Rsa(&RSA_PSS_SHA512, &RSA_PSS_2048_8192_SHA512)),
            "ES384" => ("ES384", Scheme::Ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING, &ECDSA_P384_SHA384_FIXED, "P-384")),
            "HS256" => ("HS256", Scheme::Hmac(&hmac::HMAC_SHA256)),
            "HS384" => ("HS384", Scheme::Hmac(&hmac::HMAC_SHA384)),
            "HS512" => ("HS512", Scheme::Hmac(&hmac::HMAC_SHA512)),
            "EdDSA" => ("EdDSA", Scheme::Ed25519),
            _ => return None,
        };
        Some(Self { name, scheme })
    }

    pub fn name(self) -> &'static str {
        self.name
    }
}
