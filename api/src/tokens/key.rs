//! The DER forms of service account keys. pintle generates P-256 keys; kubeadm and k3s use RSA.

use pintle_jws::{Algorithm, SigningKey, VerifyingKey};
use rustls_pki_types::PrivateKeyDer;

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const SEQUENCE: u8 = 0x30;

/// Contents of the AlgorithmIdentifiers (RFC 5480, RFC 8017).
const P256: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00";
/// Bytes of an uncompressed P-256 point: 0x04, x, y.
const POINT_BYTES: usize = 65;

/// Reads a SubjectPublicKeyInfo. Returns the key, and the only algorithm that it is used with.
pub(super) fn from_spki(spki: &[u8]) -> Option<(Algorithm, VerifyingKey)> {
    let (algorithm, rest) = split(SEQUENCE, split(SEQUENCE, spki)?.0)?;
    let key = split(BIT_STRING, rest)?.0.strip_prefix(&[0])?;
    match algorithm {
        P256 if key.len() == POINT_BYTES => Some((Algorithm::ES256, VerifyingKey::new(Algorithm::ES256, key))),
        RSA => {
            let (modulus, rest) = split(INTEGER, split(SEQUENCE, key)?.0)?;
            Some((Algorithm::RS256, VerifyingKey::rsa(modulus, split(INTEGER, rest)?.0)))
        }
        _ => None,
    }
}

/// The SubjectPublicKeyInfo of a P-256 or RSA key.
pub(super) fn to_spki(key: &SigningKey) -> Vec<u8> {
    let algorithm = if key.algorithm().name() == Algorithm::ES256.name() { P256 } else { RSA };
    let key = key.public_key();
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
