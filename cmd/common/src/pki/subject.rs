//! Reads the common names of a certificate as Go does.

use rustls_pki_types::CertificateDer;
use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509Certificate};

/// Internal. The subject's common names, in their order. Empty if any cannot be read, so that no other takes its place.
#[doc(hidden)]
pub fn common_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    let names: Option<Vec<String>> = parsed.subject().iter_common_name().map(decode).collect();
    names.unwrap_or_default()
}

/// Older configurations of OpenSSL use a T61String or a BMPString for a name with `_`, `*` or `@`.
fn decode(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.as_slice();
    match attribute.attr_value().tag() {
        Tag::TeletexString => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let units: Option<Vec<u16>> =
                bytes.chunks(2).map(|pair| <[u8; 2]>::try_from(pair).ok().map(u16::from_be_bytes)).collect();
            String::from_utf16(&units?).ok()
        }
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}
