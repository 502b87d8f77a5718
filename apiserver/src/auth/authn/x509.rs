//! Client certificate authentication: the common name is the user, and the organizations are the groups.
//!
//! The chain is verified once per connection. Connections are long-lived, so the validity period is checked on every
//! request.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use pintle_base::clock;
use prometheus::{Histogram, register_histogram};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::authenticated;
use crate::auth::authn::certificate_policy::{CertificatePolicy, issued_at};
use crate::auth::authz::node::NODES_GROUP;
use crate::limits;
use crate::types::{PeerCerts, SERVERS, UserInfo};

pub(super) const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error("not an X.509 certificate")]
    Malformed,
    #[error("certificate is not of this cluster's authority, or not valid now")]
    Untrusted,
    #[error("certificate of {0:?} is outside its validity period")]
    Validity(String),
    #[error("certificate of {0:?} was revoked")]
    Revoked(String),
    /// Good only for requesting a new certificate.
    #[error("certificate of {:?} has expired", .0.name)]
    Renewable(Box<UserInfo>),
}

/// The identity in a connection's certificate, parsed once. It is in the extensions of the connection's requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionIdentity {
    subject: Arc<OnceLock<Option<Result<Subject, CertificateError>>>>,
    policy: Arc<ArcSwap<CertificatePolicy>>,
}

impl ConnectionIdentity {
    pub(crate) fn new(policy: Arc<ArcSwap<CertificatePolicy>>) -> Self {
        Self { subject: Arc::default(), policy }
    }

    /// Whether the cluster's CA issued the certificate to a node. It may be expired or revoked, so this grants nothing.
    pub(crate) fn is_node(&self, certs: &PeerCerts) -> bool {
        matches!(self.subject.get_or_init(|| subject(certs)), Some(Ok(subject)) if subject.user.in_group(NODES_GROUP))
    }
}

#[derive(Clone, Debug)]
struct Subject {
    user: UserInfo,
    /// A revocation of any of them applies, because earlier releases took the first for the user.
    common_names: Vec<String>,
    valid: RangeInclusive<i64>,
    /// Milliseconds since 1970.
    issued: u64,
}

impl Subject {
    fn at(&self, now: i64, policy: &CertificatePolicy) -> Result<UserInfo, CertificateError> {
        if self.common_names.iter().any(|name| policy.is_revoked(name, self.issued)) {
            return Err(CertificateError::Revoked(self.user.name.clone()));
        }
        if self.valid.contains(&now) {
            return Ok(self.user.clone());
        }
        let may_renew = now.unsigned_abs().saturating_mul(1000) < policy.renew_expired_until;
        match may_renew && now > *self.valid.end() && self.user.in_group(NODES_GROUP) {
            true => Err(CertificateError::Renewable(Box::new(self.user.clone()))),
            false => Err(CertificateError::Validity(self.user.name.clone())),
        }
    }
}

/// Like [`identity`] at the current time, with the connection's cached subject and revocation policy.
pub(crate) fn of_request(
    certs: &PeerCerts,
    extensions: &http::Extensions,
) -> Option<Result<UserInfo, CertificateError>> {
    let now = clock::unix_seconds();
    let Some(known) = extensions.get::<ConnectionIdentity>() else { return identity(certs, now) };
    let subject = known.subject.get_or_init(|| subject(certs)).as_ref()?;
    Some(subject.as_ref().map_err(Clone::clone).and_then(|subject| subject.at(now, &known.policy.load())))
}

/// `None` if the certificate names no user.
fn identity(certs: &PeerCerts, now: i64) -> Option<Result<UserInfo, CertificateError>> {
    Some(subject(certs)?.and_then(|subject| subject.at(now, &CertificatePolicy::default())))
}

fn subject(certs: &PeerCerts) -> Option<Result<Subject, CertificateError>> {
    let der = certs.chain.first()?;
    if !certs.trusted {
        return Some(Err(CertificateError::Untrusted));
    }
    let Ok((_, certificate)) = X509Certificate::from_der(der.as_ref()) else {
        return Some(Err(CertificateError::Malformed));
    };
    let named = certificate.subject();
    // Go takes the last of several names, so that is the one which kubectl shows to the approver of a request.
    let name = named.iter_common_name().last().and_then(|cn| cn.as_str().ok()).filter(|cn| !cn.is_empty())?.to_owned();
    let validity = certificate.validity();
    let valid = validity.not_before.timestamp()..=validity.not_after.timestamp();
    let groups = named.iter_organization().filter_map(|o| o.as_str().ok()).map(str::to_owned).collect();
    let digest = ring::digest::digest(&ring::digest::SHA256, der.as_ref());
    let id = format!("X509SHA256={}", hex::encode(digest.as_ref()));
    let extra = [(CREDENTIAL_ID.to_owned(), vec![id])].into();
    Some(Ok(Subject {
        user: authenticated(UserInfo { name, uid: String::new(), groups, extra }),
        common_names: named.iter_common_name().filter_map(|cn| cn.as_str().ok()).map(str::to_owned).collect(),
        valid,
        issued: issued_at(&certificate),
    }))
}

/// Returns true if the connection's certificate is a server's. No header can change that.
pub(crate) fn is_of_server(extensions: &http::Extensions) -> bool {
    let peer = extensions.get().and_then(|certs| of_request(certs, extensions));
    matches!(peer, Some(Ok(peer)) if peer.in_group(SERVERS))
}

static REMAINING_LIFETIMES: LazyLock<Histogram> = LazyLock::new(|| {
    let (name, help) =
        ("apiserver_client_certificate_expiration_seconds", "Remaining lifetime of client certificates.");
    let buckets = [1.0, 6.0, 24.0, 48.0, 168.0, 720.0, 2160.0, 8760.0].map(|hours| hours * 3600.0);
    register_histogram!(name, help, buckets.into()).expect("the name is valid and unique")
});

/// Tracks client certificates that are in use and expire soon, by user. They exist only in users' kubeconfigs, so
/// requests are the only way to learn of them.
#[derive(Default)]
pub struct Expiring(RwLock<BTreeMap<String, LastUse>>);

/// A certificate's expiry and last use, in Unix seconds.
struct LastUse {
    ends: i64,
    at: i64,
}

impl Expiring {
    /// Notes the certificate of a request that was authenticated.
    pub(crate) fn note(&self, extensions: &http::Extensions) {
        if let Some(Some(Ok(subject))) = extensions.get::<ConnectionIdentity>().and_then(|known| known.subject.get()) {
            let now = clock::unix_seconds();
            REMAINING_LIFETIMES.observe(subject.valid.end().saturating_sub(now) as f64);
            self.note_at(&subject.user.name, &subject.valid, now);
        }
    }

    fn note_at(&self, user: &str, valid: &RangeInclusive<i64>, now: i64) {
        let (ends, life) = (*valid.end(), valid.end().saturating_sub(*valid.start()));
        // Ignore short-lived certificates, which are renewed automatically and late.
        if life >= limits::CERTIFICATE_LONG_LIFE && ends - now < (life / 10).min(limits::CERTIFICATE_NOTICE) {
            let mut known = self.0.write();
            if known.len() < limits::CERTIFICATES_EXPIRING || known.contains_key(user) {
                known.insert(user.to_owned(), LastUse { ends, at: now });
            }
        } else if self.0.read().contains_key(user) {
            self.0.write().remove(user);
        }
    }

    /// Users, and when their certificates end.
    pub(crate) fn at(&self, now: i64) -> Vec<(String, i64)> {
        let mut known = self.0.write();
        known.retain(|_, seen| now - seen.at < limits::CERTIFICATE_IN_USE);
        known.iter().map(|(user, seen)| (user.clone(), seen.ends)).collect()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn expiring_certificate_is_tracked_until_replaced_or_unused() {
        const DAY: i64 = 86_400;
        let (expiring, year) = (super::Expiring::default(), 0..=365 * DAY);
        expiring.note_at("early", &year, 300 * DAY);
        expiring.note_at("short", &(349 * DAY..=350 * DAY + 60), 350 * DAY);
        expiring.note_at("ann", &year, 350 * DAY);
        expiring.note_at("bob", &year, 350 * DAY);
        expiring.note_at("bob", &(350 * DAY..=715 * DAY), 350 * DAY);
        assert_eq!(expiring.at(351 * DAY), [("ann".to_owned(), 365 * DAY)]);
        assert_eq!(expiring.at(358 * DAY), []);
    }

    use super::*;

    /// Self-signed; chain checks are TLS's. CN=system:node:n1, O=system:nodes, O=extra, valid 2024-01-01 to 2034-01-01.
    fn certificate(cn: &str) -> PeerCerts {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, cn);
        params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:nodes");
        params.not_before = rcgen::date_time_ymd(2024, 1, 1);
        params.not_after = rcgen::date_time_ymd(2034, 1, 1);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
        let certificate = params.self_signed(&key).expect("certificate");
        PeerCerts { chain: [certificate.der().clone()].into(), trusted: true }
    }

    #[test]
    fn name_and_groups_come_from_subject() {
        let user = identity(&certificate("system:node:n1"), 1_750_000_000).expect("named").expect("valid");
        assert_eq!(user.name, "system:node:n1");
        assert_eq!(user.groups, ["system:nodes", "system:authenticated"]);
    }

    #[test]
    fn last_common_name_is_the_user_and_each_can_be_revoked() {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "first");
        params.distinguished_name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), "last");
        let signed = params
            .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key"))
            .expect("certificate");
        let certs = PeerCerts { chain: [signed.der().clone()].into(), trusted: true };
        let found = subject(&certs).expect("named").expect("readable");
        assert_eq!(found.user.name, "last");

        for name in ["first", "last"] {
            let revoked = [(name.to_owned(), u64::MAX)].into();
            let policy = CertificatePolicy { revoked, ..CertificatePolicy::default() };
            assert_eq!(found.at(1_750_000_000, &policy), Err(CertificateError::Revoked("last".into())));
        }
    }

    #[test]
    fn expired_certificate_is_rejected_on_open_connection() {
        let gone = identity(&certificate("ann"), 2_100_000_000).expect("named");
        assert_eq!(gone, Err(CertificateError::Validity("ann".into())));
    }

    #[test]
    fn certificate_of_foreign_ca_is_rejected_regardless_of_subject() {
        let foreign = PeerCerts { trusted: false, ..certificate("ann") };
        assert_eq!(identity(&foreign, 1_750_000_000), Some(Err(CertificateError::Untrusted)));
    }

    #[test]
    fn nameless_and_malformed_certificates_do_not_authenticate() {
        assert!(identity(&certificate(""), 1_750_000_000).is_none());
        assert!(identity(&PeerCerts { chain: [].into(), trusted: true }, 0).is_none());
        let broken = PeerCerts { chain: [vec![0x30, 0x03, 0x02].into()].into(), trusted: true };
        assert_eq!(identity(&broken, 0), Some(Err(CertificateError::Malformed)));
    }
}
