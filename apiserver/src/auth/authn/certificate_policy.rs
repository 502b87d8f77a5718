//! The administrator's policy for client certificates: revocations, and renewal after expiry.

use std::collections::BTreeMap;

use pintle_wire::serial;
use x509_parser::prelude::X509Certificate;

/// Times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificatePolicy {
    /// By user: certificates and tokens issued up to this time are refused.
    pub revoked: BTreeMap<String, u64>,
    /// Until this time, a node may renew its certificate although it has expired.
    pub renew_expired_until: u64,
}

impl CertificatePolicy {
    pub(crate) fn is_revoked(&self, user: &str, issued: u64) -> bool {
        self.revoked.get(user).is_some_and(|until| issued <= *until)
    }
}

/// A serial number that records the time of issue.
pub fn serial_number(issued_millis: u64, random: [u8; 10]) -> Vec<u8> {
    serial::encode(issued_millis, random)
}

/// When the certificate was issued, by its serial number or else by `notBefore`.
pub(crate) fn issued_at(certificate: &X509Certificate<'_>) -> u64 {
    match serial::issued_millis(certificate.raw_serial()) {
        Some(millis) => millis,
        None => u64::try_from(certificate.validity().not_before.timestamp()).unwrap_or(0).saturating_mul(1000),
    }
}
