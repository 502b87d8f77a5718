//! Certificate checks beyond the CA's signature: revocation lists, and allowed common names or hosts. They run in the
//! handshake, before anything is served.
//!
//! As in etcd, a listed serial number counts whoever issued the certificate, the presented chain is checked too, and an
//! expired list still applies.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail};
use pintle_base::text;
use rustls::{CertificateError, Error};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use super::files::Allowed;
use crate::pem;

/// Serial numbers without leading zeros.
#[derive(Debug, Default)]
pub struct Revoked(BTreeSet<Vec<u8>>);

impl Revoked {
    /// Reads lists in PEM, or one in DER.
    pub fn read(bytes: &[u8]) -> Result<Self> {
        let mut lists: Vec<Vec<u8>> = Vec::new();
        if bytes.first() == Some(&0x30) {
            lists.push(bytes.to_vec());
        } else {
            let text = text::decode(bytes.to_vec())?;
            for list in CertificateRevocationListDer::pem_slice_iter(text.as_bytes()) {
                lists.push(list.context("parse PEM")?.as_ref().to_vec());
            }
        }
        if lists.is_empty() {
            bail!("no revocation list in it");
        }
        let mut serials = BTreeSet::new();
        for list in &lists {
            let (_, list) = CertificateRevocationList::from_der(list).context("parse a revocation list")?;
            serials.extend(list.iter_revoked_certificates().map(|one| bare(one.raw_serial())));
        }
        Ok(Self(serials))
    }
}

fn bare(serial: &[u8]) -> Vec<u8> {
    serial.iter().copied().skip_while(|byte| *byte == 0).collect()
}

#[derive(Debug)]
pub struct Rules {
    pub allowed: Allowed,
    pub revoked: Revoked,
    pub is_peer: bool,
}

impl Rules {
    pub fn check(&self, leaf: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Result<(), Error> {
        if !self.revoked.0.is_empty() {
            for certificate in std::iter::once(leaf).chain(others) {
                let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
                    return Err(CertificateError::BadEncoding.into());
                };
                if self.revoked.0.contains(&bare(parsed.raw_serial())) {
                    return Err(CertificateError::Revoked.into());
                }
            }
        }
        let allowed = match &self.allowed {
            Allowed::All => true,
            Allowed::CommonNames(names) => {
                let found = pem::common_names(leaf);
                let is_allowed = |name: Option<&String>| name.is_some_and(|name| names.contains(name));
                // Earlier releases compared the first name, and an upgrade must not split their clusters.
                is_allowed(found.last()) || (self.is_peer && is_allowed(found.first()))
            }
            Allowed::Hosts(hosts) => hosts.iter().any(|host| pintle_raft::is_certificate_for_host(leaf, host)),
        };
        if !allowed {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_hostname_matches_a_wildcard_before_a_single_label() {
        let made = rcgen::generate_simple_self_signed(["*.etcd".to_owned()]).unwrap();
        for (host, is_allowed) in [("etcd-0.etcd", true), ("etcd-0.other", false)] {
            let allowed = Allowed::Hosts(vec![host.to_owned()]);
            let rules = Rules { allowed, revoked: Revoked::default(), is_peer: true };
            assert_eq!(rules.check(made.cert.der(), &[]).is_ok(), is_allowed, "{host}");
        }
    }

    #[test]
    fn first_of_several_common_names_is_allowed_only_for_peers() {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "first");
        params.distinguished_name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), "last");
        let certificate =
            params.self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap();
        for (name, is_peer, is_allowed) in [("first", true, true), ("first", false, false), ("last", false, true)] {
            let allowed = Allowed::CommonNames(vec![name.to_owned()]);
            let rules = Rules { allowed, revoked: Revoked::default(), is_peer };
            assert_eq!(rules.check(certificate.der(), &[]).is_ok(), is_allowed, "{name} {is_peer}");
        }
    }
}
