//! Public keys of service account tokens, and the DER forms of keys. P-256 is what pintle generates; kubeadm and k3s use RSA.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey};
use rustls_pki_types::PrivateKeyDer;
use serde_json::{Value, json};

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const SEQUENCE: u8 = 0x30;

/// Contents of the AlgorithmIdentifiers (RFC 5480, RFC 8017).
const P256: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00";
/// Bytes of an uncompressed P-256 point: 0x04, x, y.
const POINT_BYTES: usize = 65;

#[derive(Clone)]
pub(super) enum PublicKey {
    P256(Vec<u8>),
    /// Big endian, without leading zeros.
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
}

impl PublicKey {
    /// Reads a SubjectPublicKeyInfo.
    pub(super) fn from_spki(spki: &[u8]) -> Option<Self> {
        let (algorithm, rest) = split(SEQUENCE, split(SEQUENCE, spki)?.0)?;
        let key = split(BIT_STRING, rest)?.0.strip_prefix(&[0])?;
        match algorithm {
            P256 if key.len() == POINT_BYTES => Some(Self::P256(key.to_vec())),
            RSA => {
                let (n, rest) = split(INTEGER, split(SEQUENCE, key)?.0)?;
                let unsigned = |integer: &[u8]| integer.strip_prefix(&[0]).unwrap_or(integer).to_vec();
                Some(Self::Rsa(RsaPublicKeyComponents { n: unsigned(n), e: unsigned(split(INTEGER, rest)?.0) }))
            }
            _ => None,
        }
    }

    /// The JWS `alg` of its signatures.
    pub(super) fn algorithm(&self) -> &'static str {
        match self {
            Self::P256(_) => "ES256",
            Self::Rsa(_) => "RS256",
        }
    }

    pub(super) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::P256(point) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(message, signature).is_ok()
            }
            Self::Rsa(key) => key.verify(&RSA_PKCS1_2048_8192_SHA256, message, signature).is_ok(),
        }
    }

    /// RFC 7517.
    pub(super) fn jwk(&self, kid: &str) -> Value {
        let (text, alg) = (|bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes), self.algorithm());
        match self {
            Self::P256(point) => {
                let (x, y) = point[1..].split_at(32);
                json!({"use": "sig", "kty": "EC", "kid": kid, "crv": "P-256", "alg": alg, "x": text(x), "y": text(y)})
            }
            Self::Rsa(key) => {
                json!({"use": "sig", "kty": "RSA", "kid": kid, "alg": alg, "n": text(&key.n), "e": text(&key.e)})
            }
        }
    }
}

/// The SubjectPublicKeyInfo of a P-256 point.
pub(super) fn p256_spki(point: &[u8]) -> Vec<u8> {
    spki(P256, point)
}

/// The SubjectPublicKeyInfo of an RSAPublicKey.
pub(super) fn rsa_spki(key: &[u8]) -> Vec<u8> {
    spki(RSA, key)
}

fn spki(algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    element(SEQUENCE, &[element(SEQUENCE, algorithm), element(BIT_STRING, &[&[0], key].concat())].concat())
}

/// The key in PKCS #8, which is all that `ring` reads. kubeadm writes PKCS #1, and k3s SEC 1 with P-256.
pub fn to_pkcs8(key: &PrivateKeyDer<'_>) -> Vec<u8> {
    let algorithm = match key {
        PrivateKeyDer::Pkcs1(_) => RSA,
        PrivateKeyDer::Sec1(_) => P256,
        _ => return key.secret_der().to_vec(),
    };
    let fields = [element(INTEGER, &[0]), element(SEQUENCE, algorithm), element(OCTET_STRING, key.secret_der())];
    element(SEQUENCE, &fields.concat())
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let digits = &length[content.len().leading_zeros() as usize / 8..];
    match content.len() {
        short @ ..0x80 => [&[tag, short as u8], content].concat(),
        _ => [&[tag, 0x80 | digits.len() as u8], digits, content].concat(),
    }
}

/// The content of the first DER element, which must have `tag`, and what follows it.
fn split(tag: u8, der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = match der.strip_prefix(&[tag])? {
        [short @ 0..=0x7f, rest @ ..] => (usize::from(*short), rest),
        [0x81, length, rest @ ..] => (usize::from(*length), rest),
        [0x82, high, low, rest @ ..] => (usize::from(u16::from_be_bytes([*high, *low])), rest),
        _ => return None,
    };
    rest.split_at_checked(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_of_every_length_form_round_trip_and_cut_ones_are_refused() {
        for length in [0, 0x7f, 0x80, 0xff, 0x100, 5000] {
            let (content, der) = (vec![7; length], element(OCTET_STRING, &vec![7; length]));
            assert_eq!(split(OCTET_STRING, &der), Some((&content[..], &[][..])), "{length}");
            assert_eq!(split(OCTET_STRING, &der[..der.len() - 1]), None, "{length}");
        }
    }
}
