//! Verifies the signatures of certificates and handshakes, also with certificates that rustls cannot parse.

use std::sync::LazyLock;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use x509_parser::asn1_rs::{Any, ParseResult};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::nist_p521::P521;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// ring's algorithms, and those of P-521.
pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    const ADDED: &[Algorithm] = &[&P521::Sha256, &P521::Sha384, &P521::Sha512];
    const WITH_SHA512: &[Algorithm] = &[&P521::Sha512];

    let standard = pintle_wire::tls::crypto_provider().signature_verification_algorithms;
    let mut mapping: Vec<(SignatureScheme, &'static [Algorithm])> = Vec::new();
    for (scheme, algorithms) in standard.mapping {
        // In TLS 1.2 a scheme does not fix the curve. TLS 1.3 uses only the first algorithm of each.
        let mut algorithms: Vec<Algorithm> = algorithms.to_vec();
        match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => algorithms.push(&P521::Sha256),
            SignatureScheme::ECDSA_NISTP384_SHA384 => algorithms.push(&P521::Sha384),
            _ => (),
        }
        let algorithms: &'static [Algorithm] = algorithms.leak();
        mapping.push((*scheme, algorithms));
    }
    // Last, so that a TLS 1.2 party with a smaller curve prefers a digest that ring can verify.
    mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, WITH_SHA512));
    let all: Vec<Algorithm> = [standard.all, ADDED].concat();
    WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() }
});

pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding),
    }
}

/// Checks that the key of `issuer` has signed `certificate`.
pub(super) fn verify_certificate(
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> Result<(), CertificateError> {
    if certificate.signature_algorithm != certificate.tbs_certificate.signature {
        return Err(CertificateError::BadEncoding);
    }
    let id = field(certificate.as_raw(), 1).ok_or(CertificateError::BadEncoding)?;
    let mut candidates: Vec<Algorithm> = ALGORITHMS.all.to_vec();
    candidates.retain(|algorithm| *algorithm.signature_alg_id() == *id);
    verify(&candidates, issuer, certificate.tbs_certificate.as_ref(), &certificate.signature_value.data)
}

pub(super) fn verify_tls12(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if ParsedCertificate::try_from(leaf).is_ok() {
        return crypto::verify_tls12_signature(message, leaf, signed, &ALGORITHMS);
    }
    let offered = ALGORITHMS.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, candidates) = offered.ok_or(CertificateError::BadSignature)?;
    verify(candidates, &parse(leaf)?, message, signed.signature())?;
    Ok(HandshakeSignatureValid::assertion())
}

pub(super) fn verify_tls13(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if ParsedCertificate::try_from(leaf).is_ok() {
        return crypto::verify_tls13_signature(message, leaf, signed, &ALGORITHMS);
    }
    let leaf = parse(leaf)?;
    let key = SubjectPublicKeyInfoDer::from(leaf.public_key().raw);
    crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &ALGORITHMS)
}

/// Verifies with the one of `candidates` that is for the signer's type of key.
fn verify(
    candidates: &[Algorithm],
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let key = signer.public_key();
    let id = field(key.raw, 0).ok_or(CertificateError::BadEncoding)?;
    let algorithm = candidates.iter().find(|algorithm| *algorithm.public_key_alg_id() == *id);
    let algorithm = algorithm.ok_or(CertificateError::BadSignature)?;
    let verified = algorithm.verify_signature(&key.subject_public_key.data, message, signature);
    verified.map_err(|_| CertificateError::BadSignature)
}

/// The contents of a field of a DER sequence. rustls identifies algorithms by those bytes.
fn field(sequence: &[u8], index: usize) -> Option<&[u8]> {
    let (mut rest, _) = split_element(sequence)?;
    for _ in 0..index {
        (_, rest) = split_element(rest)?;
    }
    split_element(rest).map(|(contents, _)| contents)
}

/// The contents of the first DER element, and the bytes after it.
fn split_element(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let parsed: ParseResult<'_, Any<'_>> = Any::from_der(der);
    parsed.ok().map(|(rest, element)| (element.data, rest))
}
