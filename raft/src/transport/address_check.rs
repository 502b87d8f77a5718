//! Compares the certificate of a connecting peer with its address, so that not everyone with a certificate of the same
//! CA can act as a member (docs/internals/adr/0064).

use std::net::IpAddr;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::extensions::GeneralName;

use super::resolve::Resolver;
use crate::limits;

/// Internal. What a member with [`crate::Peering::Trusting`] does about a certificate that is for another host.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AddressCheck {
    #[default]
    Skip,
    Warn,
    /// Refuses it once all other members confirm that it is not theirs, and warns otherwise. Only for a member that
    /// dials with its server certificate, which is valid for its peer URL.
    EnforceIfConfirmed,
    Enforce,
}

/// A setting of the process, because [`crate::Options`] is released and cannot get another field.
static INSTALLED: Mutex<AddressCheck> = Mutex::new(AddressCheck::Skip);

impl AddressCheck {
    /// Applies to the members that this process starts afterwards.
    pub fn install(self) {
        *INSTALLED.lock() = self;
    }

    pub(crate) fn installed() -> Self {
        *INSTALLED.lock()
    }
}

/// What the check needs to know about the cluster.
pub(crate) trait Members: Send + Sync {
    /// The current peer addresses, each in the format of [`crate::Peer::peer_addr`].
    fn addresses(&self) -> Vec<String>;

    /// Confirms that every member's certificate passes [`verify`]. The error says which may not.
    fn confirm_certificates(&self) -> BoxFuture<'_, Result<(), String>>;
}

/// Accepts a certificate that is for `from`, or that names no host, as etcd does. Also accepts one for the peer address
/// of a member, which may connect through NAT or from another interface. The error is the reason for the log.
pub(super) async fn verify(
    leaf: &CertificateDer<'_>,
    from: IpAddr,
    members: &[String],
    resolver: &Resolver,
) -> Result<(), String> {
    let Some(Hosts { ips, names }) = hosts(leaf) else {
        return Err("the names in the certificate cannot be read".to_owned());
    };
    if (ips.is_empty() && names.is_empty()) || ips.contains(&from) || is_for_member(leaf, members) {
        return Ok(());
    }

    let mut lookups = FuturesUnordered::new();
    for name in &names {
        if !name.starts_with('*') && lookups.len() < limits::CERTIFICATE_LOOKUPS {
            lookups.push(resolver.confirms(name, from));
        }
    }
    while let Some(is_confirmed) = lookups.next().await {
        if is_confirmed {
            return Ok(());
        }
    }
    Err(format!(
        "the certificate is for the addresses {ips:?} and the names {names:?}, and neither for {from} nor for a \
         member's peer URL; if this is a member, reissue its certificate or set --peer-skip-client-san-verification"
    ))
}

/// The host of a `host:port`, without the brackets of an IPv6 address.
pub(super) fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

#[derive(Default)]
struct Hosts {
    ips: Vec<IpAddr>,
    names: Vec<String>,
}

/// Reads the subject alternative names. Returns `None` if any is malformed.
fn hosts(leaf: &CertificateDer<'_>) -> Option<Hosts> {
    let (_, certificate) = x509_parser::parse_x509_certificate(leaf).ok()?;
    let mut hosts = Hosts::default();
    let Some(extension) = certificate.subject_alternative_name().ok()? else { return Some(hosts) };
    for name in &extension.value.general_names {
        match name {
            GeneralName::DNSName(name) => hosts.names.push((*name).to_owned()),
            GeneralName::IPAddress(octets) => hosts.ips.push(match <[u8; 4]>::try_from(*octets) {
                Ok(octets) => IpAddr::from(octets),
                Err(_) => IpAddr::from(<[u8; 16]>::try_from(*octets).ok()?).to_canonical(),
            }),
            GeneralName::Invalid(..) => return None,
            _ => (),
        }
    }
    Some(hosts)
}

fn is_for_member(leaf: &CertificateDer<'_>, members: &[String]) -> bool {
    let mut addresses = members.iter().flat_map(|addresses| addresses.split(','));
    addresses.any(|address| is_certificate_for_host(leaf, host(address)))
}

/// Internal. Whether a subject alternative name matches `host` for rustls or for Go. Only Go accepts a wildcard before a
/// single label, such as `*.etcd` for the pods of a StatefulSet.
#[doc(hidden)]
pub fn is_certificate_for_host(leaf: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(name) = ServerName::try_from(host) else { return false };
    if ParsedCertificate::try_from(leaf).is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok()) {
        return true;
    }

    let Some(Hosts { ips, names }) = hosts(leaf) else { return false };
    match host.parse::<IpAddr>() {
        Ok(ip) => ips.contains(&ip),
        Err(_) => names.iter().any(|pattern| matches_dns_name(pattern, host.trim_end_matches('.'))),
    }
}

/// A wildcard stands for exactly the first label.
fn matches_dns_name(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(parent) => name.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent)),
        None => pattern.eq_ignore_ascii_case(name),
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::SocketAddr;

    use super::*;

    async fn accepts(names: &[&str]) -> bool {
        let from = IpAddr::from([127, 0, 0, 9]);
        let resolver = Resolver::new(move |name| match name {
            "sender.test:0" => Ok(vec![SocketAddr::new(from, 0)]),
            "other.test:0" => Ok(vec![SocketAddr::from(([127, 0, 0, 8], 0))]),
            _ => Err(io::Error::other("no such name")),
        });
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = rcgen::CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        let members = ["127.0.0.2:2380,[::1]:2380".to_owned(), "m1.store.test:2380".to_owned()];
        verify(certificate.der(), from, &members, &resolver).await.is_ok()
    }

    #[tokio::test]
    async fn certificate_must_be_for_its_sender_or_for_a_member() {
        for name in ["127.0.0.9", "sender.test", "127.0.0.2", "::1", "m1.store.test", "*.store.test"] {
            assert!(accepts(&["127.0.0.8", name]).await, "{name}");
        }
        for name in ["127.0.0.8", "other.test", "unknown.test", "*.other.test"] {
            assert!(!accepts(&[name]).await, "{name}");
        }
        assert!(accepts(&[]).await);
    }
}
