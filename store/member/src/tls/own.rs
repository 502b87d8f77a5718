//! Self-signed certificates for `--auto-tls` and `--peer-auto-tls`. They protect against eavesdropping, but keep out
//! nobody who can reach the port.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use pintle_base::{clock, durable};
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose};

use super::load;
use crate::data_dir;

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// Tolerates clients whose clocks run behind.
const BACKDATE: Duration = Duration::from_secs(3600);

/// Returns the certificate and key in `directory`, where etcd keeps them, and creates them if no valid pair exists.
pub fn load_or_create(directory: &Path, hosts: &[String], years: u32) -> Result<(PathBuf, PathBuf)> {
    let (certificate, key) = (directory.join("cert.pem"), directory.join("key.pem"));
    if certificate.exists() && key.exists() {
        match load::pair(&certificate, &key) {
            Ok(chain) if chain.first().is_some_and(load::is_valid_now) => return Ok((certificate, key)),
            Ok(_) => tracing::warn!(file = %certificate.display(), "the certificate made before has expired"),
            Err(error) => tracing::warn!(error = format!("{error:#}"), "the certificate made before cannot be used"),
        }
    }
    data_dir::private_directory(directory)?;
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context("make a key")?;
    let signed = sign(hosts, years, &pair).context("make a certificate")?;
    for (path, content) in [(&key, pair.serialize_pem()), (&certificate, signed.pem())] {
        durable::replace_private(path, content.as_bytes()).with_context(|| format!("write {}", path.display()))?;
    }
    tracing::warn!(file = %certificate.display(), years, "made a certificate: clients cannot know that it is this member's");
    Ok((certificate, key))
}

fn sign(hosts: &[String], years: u32, key: &KeyPair) -> Result<rcgen::Certificate, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];

    let now = clock::wall();
    params.not_before = (now - BACKDATE).into();
    params.not_after = (now + YEAR * years).into();
    params.self_signed(key)
}
