//! Issues certificates for approved CSRs. Subject, key and subjectAltNames come from the request, everything else from
//! the signer.
//!
//! Invariants: no certificate is a CA, outlives the cluster CA, or is for a key that the requester has not proven to
//! hold.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use pintle_base::clock;
use rcgen::{
    CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    SerialNumber, SigningKey,
};
use sha2::{Digest, Sha256};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::public_key::PublicKey;

use super::Authority;
use super::plan::{self, names_extension};

/// Lifetime of a certificate whose CSR has no `expirationSeconds`.
const LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);
const LIFETIME_MIN: Duration = Duration::from_secs(600);
/// Tolerates clocks that run behind ours.
const BACKDATE: Duration = Duration::from_secs(300);
/// From this lifetime on, it includes the backdating. Upstream's value.
const LONG_LIFETIME: Duration = Duration::from_secs(8 * 3600);
const UNSUPPORTED: &str = "unsupported key or signature algorithm; use Ed25519, or SHA-256 with RSA, P-256 or P-384";
/// The sizes of RSA keys whose signatures the library verifies. It reports any other size as a wrong signature.
const RSA_BITS: RangeInclusive<usize> = 2048..=8192;
const UNSUPPORTED_SIZE: &str = "unsupported RSA key size; use 2048 to 8192 bits";
/// The length of a key identifier (RFC 7093).
const KEY_ID_BYTES: usize = 20;
const SUBJECT_ALT_NAME: [u64; 4] = [2, 5, 29, 17];
const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;

/// Signs an approved CSR and returns the certificate as PEM.
///
/// # Errors
/// The reason why it cannot be signed. A retry would not help.
pub(super) fn sign(authority: &Authority, request: &CertificateSigningRequest) -> Result<String, String> {
    plan::with(&request.spec.request.0, |csr| {
        csr.verify_signature().map_err(|error| match error {
            X509Error::SignatureUnsupportedAlgorithm => UNSUPPORTED.to_owned(),
            _ if has_unsupported_size(csr) => UNSUPPORTED_SIZE.to_owned(),
            _ => "the request is not signed with the key it is for".to_owned(),
        })?;
        let der = certificate(authority, request, csr)?;
        let text = STANDARD.encode(der);
        let lines: Vec<&str> = (0..text.len()).step_by(64).map(|at| &text[at..text.len().min(at + 64)]).collect();
        Ok(format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n")))
    })
}

fn has_unsupported_size(csr: &X509CertificationRequest<'_>) -> bool {
    let key = csr.certification_request_info.subject_pki.parsed();
    matches!(key, Ok(PublicKey::RSA(rsa)) if !RSA_BITS.contains(&rsa.key_size()))
}

fn certificate(
    authority: &Authority,
    request: &CertificateSigningRequest,
    csr: &X509CertificationRequest<'_>,
) -> Result<Vec<u8>, String> {
    let said = |error: rcgen::Error| error.to_string();
    let key = KeyPair::from_pem(&authority.key).map_err(said)?;
    let issuer = Issuer::from_ca_cert_pem(&authority.certificate, &key).map_err(said)?;
    let draft = params(authority, request, csr)?.signed_by(&key, &issuer).map_err(said)?;
    complete(draft.der(), csr, &key).ok_or_else(|| "the certificate cannot be put together".to_owned())
}

fn params(
    authority: &Authority,
    request: &CertificateSigningRequest,
    csr: &X509CertificationRequest<'_>,
) -> Result<CertificateParams, String> {
    let mut params = CertificateParams::default();
    for usage in request.spec.usages.iter().flatten() {
        match usage.as_str() {
            "digital signature" => params.key_usages.push(KeyUsagePurpose::DigitalSignature),
            "key encipherment" => params.key_usages.push(KeyUsagePurpose::KeyEncipherment),
            "client auth" => params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth),
            "server auth" => params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth),
            other => return Err(format!("usage {other:?} is not signed")),
        }
    }
    if let Some(names) = names_extension(csr) {
        params.custom_extensions.push(CustomExtension::from_oid_content(&SUBJECT_ALT_NAME, names.value.to_vec()));
    }
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    // By default it would identify the draft's key, which is the CA's, and make the certificate look self-signed.
    let key_digest = Sha256::digest(csr.certification_request_info.subject_pki.raw);
    params.key_identifier_method = KeyIdMethod::PreSpecified(key_digest[..KEY_ID_BYTES].to_vec());
    let wished = request.spec.expiration_seconds.and_then(|seconds| u64::try_from(seconds).ok());
    let lifetime = wished.map_or(LIFETIME, Duration::from_secs).clamp(LIFETIME_MIN, LIFETIME);
    let (now, end) = (clock::wall(), end_of(authority)?);
    if end <= now {
        return Err("the cluster's authority has expired".to_owned());
    }
    params.not_before = (now - BACKDATE).into();
    let remaining = if lifetime < LONG_LIFETIME { lifetime } else { lifetime.saturating_sub(BACKDATE) };
    params.not_after = (now + remaining).min(end).into();
    params.serial_number = Some(serial_number(request));
    Ok(params)
}

/// The certificate counts as issued when it was requested. Otherwise a client could keep a pending request in reserve,
/// to be signed after its revocation.
fn serial_number(request: &CertificateSigningRequest) -> SerialNumber {
    let created = request.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_millisecond());
    let mut random = [0; 10];
    pintle_base::rng::fill(&mut random);
    SerialNumber::from_slice(&pintle_wire::serial::encode(u64::try_from(created).unwrap_or(0), random))
}

fn end_of(authority: &Authority) -> Result<SystemTime, String> {
    let unreadable = |_| "the authority's certificate cannot be read".to_owned();
    let (_, pem) = x509_parser::pem::parse_x509_pem(authority.certificate.as_bytes()).map_err(|_| unreadable(()))?;
    let certificate = pem.parse_x509().map_err(|_| unreadable(()))?;
    let seconds = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or_default();
    Ok(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
}

/// The draft with the subject and the key of the request, byte by byte, signed again.
///
/// The library that makes the draft keeps one value of each kind in a subject: of several groups it would drop all but
/// one. Subject and key are neighbours in a certificate (RFC 5280, 4.1).
fn complete(draft: &[u8], csr: &X509CertificationRequest<'_>, key: &KeyPair) -> Option<Vec<u8>> {
    let (_, parsed) = X509Certificate::from_der(draft).ok()?;
    let body: &[u8] = parsed.tbs_certificate.as_ref();
    let offset = |part: &[u8]| (part.as_ptr() as usize).checked_sub(body.as_ptr() as usize);
    let (subject, public_key) = (parsed.subject().as_raw(), parsed.public_key().raw);
    let before = body.get(header_length(body)?..offset(subject)?)?;
    let after = body.get(offset(public_key)? + public_key.len()..)?;
    let wanted = &csr.certification_request_info;
    let body_length = body.len();
    let body = element(SEQUENCE, &[before, wanted.subject.as_raw(), wanted.subject_pki.raw, after].concat());
    let algorithm = draft.get(header_length(draft)? + body_length..)?;
    let algorithm = algorithm.get(..header_length(algorithm)? + content_length(algorithm)?)?;
    let signature = [&[0], &key.sign(&body).ok()?[..]].concat();
    Some(element(SEQUENCE, &[&body[..], algorithm, &element(BIT_STRING, &signature)].concat()))
}

/// Bytes of tag and length at the start of a DER element.
fn header_length(element: &[u8]) -> Option<usize> {
    let first = *element.get(1)?;
    Some(if first & 0x80 == 0 { 2 } else { 2 + usize::from(first & 0x7f) })
}

fn content_length(element: &[u8]) -> Option<usize> {
    let first = *element.get(1)?;
    if first & 0x80 == 0 {
        return Some(usize::from(first));
    }
    let digits = element.get(2..header_length(element)?)?;
    digits.iter().try_fold(0_usize, |length, digit| length.checked_mul(256)?.checked_add(usize::from(*digit)))
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut out = vec![tag];
    match u8::try_from(content.len()) {
        Ok(short) if short < 0x80 => out.push(short),
        _ => {
            let digits: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
            out.push(0x80 | u8::try_from(digits.len()).unwrap_or(8));
            out.extend(digits);
        }
    }
    out.extend_from_slice(content);
    out
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, DnType};
    use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_KEY_IDENTIFIER;

    use super::super::plan::testing::request;
    use super::*;

    fn authority() -> Authority {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
        let mut ca = CertificateParams::default();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = ca.self_signed(&key).expect("ca");
        Authority { certificate: certificate.pem(), key: key.serialize_pem() }
    }

    fn key_identifier(certificate: &X509Certificate<'_>) -> Vec<u8> {
        let extension = certificate.get_extension_unique(&OID_X509_EXT_SUBJECT_KEY_IDENTIFIER);
        extension.expect("unique").expect("present").value.to_vec()
    }

    /// Signs a CSR, checks the certificate's other fields, and returns its subject and names.
    fn signed(authority: &Authority, request: &CertificateSigningRequest) -> (String, Vec<String>) {
        let pem = sign(authority, request).expect("signed");
        let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).expect("pem");
        let certificate = block.parse_x509().expect("x509");
        let (_, ca) = x509_parser::pem::parse_x509_pem(authority.certificate.as_bytes()).expect("pem");
        let ca = ca.parse_x509().expect("x509");
        certificate.verify_signature(Some(ca.public_key())).expect("signed by the authority");
        assert!(!certificate.is_ca() && certificate.issuer() == ca.subject());
        assert_ne!(key_identifier(&certificate), key_identifier(&ca));
        assert!(certificate.validity().not_after <= ca.validity().not_after);
        plan::with(&request.spec.request.0, |csr| {
            assert_eq!(certificate.public_key().raw, csr.certification_request_info.subject_pki.raw);
            Ok(())
        })
        .expect("readable");
        let names =
            certificate.subject_alternative_name().expect("valid").map(|found| found.value.general_names.clone());
        (certificate.subject().to_string(), names.iter().flatten().map(|name| format!("{name}")).collect())
    }

    #[test]
    fn certificate_has_requested_subject_key_and_sans() {
        let authority = authority();
        let (subject, names) = signed(&authority, &request("system:node:w1", "system:nodes", &[]));
        assert_eq!((subject.as_str(), names.len()), ("O=system:nodes, CN=system:node:w1", 0));
        let mut serving = request("system:node:w1", "system:nodes", &["w1.example", "10.0.0.1"]);
        serving.spec.usages = Some(vec!["digital signature".into(), "server auth".into()]);
        let (_, names) = signed(&authority, &serving);
        assert!(names.len() == 2 && names[0].contains("w1.example"), "{names:?}");
    }

    #[test]
    fn all_subject_groups_are_kept() {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "app1");
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 10]), "app2");
        params.distinguished_name.push(DnType::CommonName, "ann");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("key");
        let mut wanted = request("ann", "dev", &[]);
        wanted.spec.request.0 = params.serialize_request(&key).expect("csr").pem().expect("pem").into_bytes();
        assert_eq!(signed(&authority(), &wanted).0, "O=app1, O=app2, CN=ann");
    }

    #[test]
    fn csr_without_proof_of_key_possession_is_rejected() {
        let (mine, other) = (request("ann", "dev", &[]), request("ann", "dev", &[]));
        let der = |request: &CertificateSigningRequest| {
            x509_parser::pem::parse_x509_pem(&request.spec.request.0).expect("pem").1.contents
        };
        // The same request with the signature of another.
        let (mine_der, other_der) = (der(&mine), der(&other));
        let mut forged = mine_der.clone();
        let tail = 60.min(other_der.len());
        forged.truncate(mine_der.len() - tail);
        forged.extend_from_slice(&other_der[other_der.len() - tail..]);
        let mut request = mine;
        let text = STANDARD.encode(forged);
        request.spec.request.0 =
            format!("-----BEGIN CERTIFICATE REQUEST-----\n{text}\n-----END CERTIFICATE REQUEST-----\n").into_bytes();
        assert!(sign(&authority(), &request).is_err());
    }

    #[test]
    fn certificate_lifetime_follows_expiration_seconds() {
        assert_eq!(validity_seconds(3600), 3600 + BACKDATE.as_secs());
        assert_eq!(validity_seconds(8 * 3600), 8 * 3600);
    }

    fn validity_seconds(requested: i32) -> u64 {
        let mut request = request("ann", "dev", &[]);
        request.spec.expiration_seconds = Some(requested);
        let pem = sign(&authority(), &request).expect("signed");
        let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).expect("pem");
        let certificate = block.parse_x509().expect("x509");
        let seconds = certificate.validity().not_after.timestamp() - certificate.validity().not_before.timestamp();
        seconds.unsigned_abs()
    }

    #[test]
    fn unsupported_key_is_not_reported_as_forged() {
        let mut p521 = request("ann", "dev", &[]);
        p521.spec.request.0 = P521_REQUEST.as_bytes().to_vec();
        assert_eq!(sign(&authority(), &p521), Err(UNSUPPORTED.to_owned()));
    }

    #[test]
    fn short_rsa_key_is_not_reported_as_forged() {
        let mut short = request("ann", "dev", &[]);
        short.spec.request.0 = RSA_1024_REQUEST.as_bytes().to_vec();
        assert_eq!(sign(&authority(), &short), Err(UNSUPPORTED_SIZE.to_owned()));
    }

    const RSA_1024_REQUEST: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIIBSzCBtQIBADAMMQowCAYDVQQDDAF1MIGfMA0GCSqGSIb3DQEBAQUAA4GNADCB
iQKBgQDf54HnyD8vwBL91Zt0dSBM3lGCB4bBkX9F3dArkwFb64DPyvN/KoDBQ++s
BCkWsOuhRy7gGRxR6dl8vJCozShu7mU0XscU2DabCg5wPmrAJcz5qYMJm5WJvPsk
vuqQ37tDa95p7UM/1JF3F+TlDL/BD0O066h/sKF4NtIKSjx0iQIDAQABoAAwDQYJ
KoZIhvcNAQELBQADgYEAyA4IhPXq+IZezY6qmSInXALBUeuSx4j1vByaDEG+50oA
6qjSSCnDG1UfbPduhewfyfIq96Hx0Z4OOkyCNuN60IamJpM4NDuLo09UGvFelsBs
Yw6bbh4uwkRux7M6GIDbKLUnOwrmefjo50wiblDJHk6FHwDWJoLYN3xGlCKPiB0=
-----END CERTIFICATE REQUEST-----
";

    const P521_REQUEST: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIIBTzCBsQIBADAMMQowCAYDVQQDDAF1MIGbMBAGByqGSM49AgEGBSuBBAAjA4GG
AAQBQiC83d9OavhAi6cFKW1cQUW69Kgjsm2btGFc+gAsshuMkBSwfZtfh69ezWfG
oBF8GGsjxSjenKzbTl2eRywriCsBSjd+3kRp6Xu6Wl+dxqBr8XnRHSwAuxN7o6nU
8NIPBUkh6xFFSf1Olx7WEqRzINHXbsjU5gih7eq5mxroUTLjUiygADAKBggqhkjO
PQQDAgOBjAAwgYgCQgEnhj6R87WC8jwqiNWw2L5eyss6qrpv7UdlLgH/+9z/Ou1d
FUzB6ySb9bqqdRG1zG4rs58Jjedgu4/gf1vXxSe6FgJCAPOo3Qom3tst3357dwro
jGJZZDTXRwoLSWc/8Gxi07yUVqzdXwdFsUC/grDniEs8Tc2XgJjd1Q9VGDwHOYeX
zpZT
-----END CERTIFICATE REQUEST-----
";
}
