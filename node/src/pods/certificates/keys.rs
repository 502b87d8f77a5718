//! Generates the key of a pod certificate, and the empty PKCS#10 request that proves its possession.

use p521::ecdsa::signature::Signer;
use p521::elliptic_curve::Generate;
use p521::elliptic_curve::common::getrandom::SysRng;
use p521::pkcs8::der::asn1::{AnyRef, BitStringRef, ObjectIdentifier};
use p521::pkcs8::der::{Encode, Tag, TagNumber};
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
    const ECDSA_WITH_SHA512: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.4.3.4");

    let key = p521::SecretKey::try_generate()?;
    let version = 0u8.to_der()?;
    let subject = sequence(&[])?;
    let public = key.public_key().to_public_key_der()?;
    let attributes = AnyRef::new(TagNumber(0).context_specific(true), &[])?.to_der()?;
    let info = sequence(&[&version, &subject, public.as_bytes(), &attributes])?;

    let algorithm = sequence(&[&ECDSA_WITH_SHA512.to_der()?])?;
    let signature: p521::ecdsa::Signature = p521::ecdsa::SigningKey::from(&key).try_sign(&info)?;
    let signature = BitStringRef::from_bytes(signature.to_der().as_bytes())?.to_der()?;
    let stub = sequence(&[&info, &algorithm, &signature])?;
    Ok(Key { private: to_pem("PRIVATE KEY", key.to_pkcs8_der()?.as_bytes().to_vec()), stub })
}

fn sequence(encoded_fields: &[&[u8]]) -> Result<Vec<u8>, Error> {
    Ok(AnyRef::new(Tag::Sequence, &encoded_fields.concat())?.to_der()?)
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
