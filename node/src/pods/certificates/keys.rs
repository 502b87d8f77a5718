//! Generates the key of a pod certificate, and the empty PKCS#10 request that proves its possession.

use p521::ecdsa::signature::Signer;
use p521::elliptic_curve::Generate;
use p521::elliptic_curve::common::getrandom::SysRng;
use p521::pkcs8::{EncodePrivateKey, EncodePublicKey};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};

type Error = Box<dyn std::error::Error + Send + Sync>;

pub(super) struct Key {
    /// PKCS#8, as PEM.
    pub private: String,
    /// As DER.
    pub stub: Vec<u8>,
}

/// An RSA key takes seconds of CPU.
pub(super) fn generate(key_type: &str) -> Result<Key, Error> {
    let rsa = |bits| -> Result<KeyPair, Error> {
        let key = rsa::PrivateKey::new(&mut SysRng, bits)?;
        Ok(KeyPair::try_from(key.to_pkcs8_der()?.as_bytes())?)
    };
    let pair = match key_type {
        "ED25519" => KeyPair::generate_for(&rcgen::PKCS_ED25519)?,
        "ECDSAP256" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        "ECDSAP384" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?,
        "ECDSAP521" => return p521(),
        "RSA3072" => rsa(3072)?,
        "RSA4096" => rsa(4096)?,
        other => return Err(format!("unknown key type {other:?}").into()),
    };
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let stub = params.serialize_request(&pair)?.der().to_vec();
    Ok(Key { private: to_pem("PRIVATE KEY", pair.serialize_der()), stub })
}

/// rcgen has no P-521 with ring, so the request is assembled here (RFC 2986, section 4).
fn p521() -> Result<Key, Error> {
    const SEQUENCE: u8 = 0x30;
    const BIT_STRING: u8 = 0x03;
    const VERSION_AND_EMPTY_SUBJECT: &[u8] = &[0x02, 0x01, 0x00, SEQUENCE, 0x00];
    const NO_ATTRIBUTES: &[u8] = &[0xa0, 0x00];
    const ECDSA_WITH_SHA512: &[u8] = &[SEQUENCE, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x04];
    let key = p521::SecretKey::try_generate()?;
    let public = key.public_key().to_public_key_der()?;
    let info = element(SEQUENCE, &[VERSION_AND_EMPTY_SUBJECT, public.as_bytes(), NO_ATTRIBUTES]);
    let signature: p521::ecdsa::Signature = p521::ecdsa::SigningKey::from(&key).try_sign(&info)?;
    let bits = element(BIT_STRING, &[&[0], signature.to_der().as_bytes()]);
    let stub = element(SEQUENCE, &[&info, ECDSA_WITH_SHA512, &bits]);
    Ok(Key { private: to_pem("PRIVATE KEY", key.to_pkcs8_der()?.as_bytes().to_vec()), stub })
}

/// A DER element of less than 64 KiB.
fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let head = match content.len().to_be_bytes() {
        [.., 0, length @ ..0x80] => vec![tag, length],
        [.., 0, length] => vec![tag, 0x81, length],
        [.., high, low] => vec![tag, 0x82, high, low],
    };
    [head, content].concat()
}

pub(super) fn to_pem(tag: &str, der: Vec<u8>) -> String {
    pem::encode_config(&pem::Pem::new(tag, der), pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use pintle_api::{kinds, validate};
    use serde_json::json;

    use super::*;

    #[test]
    fn the_api_accepts_the_request_of_each_algorithm() {
        let kind = kinds::by_gvk("certificates.k8s.io", "v1", "PodCertificateRequest").expect("served");
        for key_type in ["ED25519", "ECDSAP256", "ECDSAP384", "ECDSAP521", "RSA3072"] {
            let key = generate(key_type).expect(key_type);
            let spec = json!({"signerName": "a.io/x", "podName": "p", "podUID": "1", "nodeName": "n", "nodeUID": "2",
                "serviceAccountName": "s", "serviceAccountUID": "3", "stubPKCS10Request": ByteString(key.stub)});
            let errors = validate::create(kind, &json!({"metadata": {"namespace": "ns", "name": "r"}, "spec": spec}));
            assert!(errors.is_empty(), "{key_type}: {errors:?}");
            assert!(key.private.starts_with("-----BEGIN PRIVATE KEY-----\n"), "{key_type}");
        }
    }
}
