//! Decides which certificates are wanted and which must be ordered now. Pure.
//!
//! Invariants (ADR 45): Ingresses share an address, so an Ingress gets a key for a host only if its namespace has the
//! oldest Ingress or Gateway with that host, or that namespace shares it. A Gateway must prove its hosts at its own
//! address, with an account that no other namespace uses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pintle_api::ingress::hosts::{SHARED_WITH, shares_with};
use pintle_api::names;
use pintle_client::object::reference;
use pintle_client::{Key, ingresses};
use pintle_rules::gateways::api::Gateway;
use x509_parser::extensions::GeneralName;

use crate::{gateways, limits};

/// Annotation by which an Ingress or Gateway requests its certificates. Many charts already set it.
const WANTED: &str = "kubernetes.io/tls-acme";
/// Annotation on the Secrets that this controller creates. It holds the ACME directory URL.
pub const ISSUER: &str = "pintle.io/acme-directory";

/// The parts of an Ingress or Gateway that certificates depend on.
#[derive(Clone)]
pub struct Site<'a> {
    meta: &'a ObjectMeta,
    pub owner: ObjectReference,
    service: Key,
    hosts: Vec<&'a String>,
    /// Names of Secrets of its own namespace, each with the hosts that it is for.
    certificates: Vec<(&'a String, &'a [String])>,
}

impl<'a> Site<'a> {
    pub fn of_ingress(ingress: &'a Ingress) -> Self {
        let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let certificates: Vec<_> =
            tls.filter_map(|tls| Some((tls.secret_name.as_ref()?, tls.hosts.as_deref().unwrap_or_default()))).collect();
        let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        let hosts = rules
            .filter_map(|rule| rule.host.as_ref())
            .chain(certificates.iter().flat_map(|(_, hosts)| *hosts))
            .collect();
        Self { meta: &ingress.metadata, owner: reference(ingress), service: ingresses::service(), hosts, certificates }
    }

    /// The site as the owner of its hosts only.
    pub fn without_certificates(&self) -> Self {
        Self { certificates: Vec::new(), ..self.clone() }
    }

    pub fn of_gateway(gateway: &'a Gateway) -> Self {
        let (meta, listeners) = (&gateway.metadata, &gateway.spec.listeners);
        let certificates = listeners.iter().filter(|listener| listener.protocol == "HTTPS").flat_map(|listener| {
            // A ReferenceGrant allows reading a Secret of another namespace, not making one there.
            let own = listener
                .tls
                .certificate_refs
                .iter()
                .filter(|one| one.namespace.is_none() || one.namespace == meta.namespace);
            own.map(|one| (&one.name, listener.hostname.as_slice()))
        });
        let hosts = listeners.iter().filter_map(|listener| listener.hostname.as_ref()).collect();
        Self {
            meta,
            owner: reference(gateway),
            service: gateways::service_of(&Key::of(meta)),
            hosts,
            certificates: certificates.collect(),
        }
    }
}

/// A certificate that is to be in a Secret.
#[derive(Debug)]
pub struct WantedCertificate {
    pub secret: Key,
    /// Sorted, without duplicates.
    pub hosts: Vec<String>,
    /// The oldest object that asks for it, which gets the events.
    pub owner: ObjectReference,
    /// The Services by which the authority reaches the agents, each with the hosts that may be proven there.
    pub services: BTreeMap<Key, BTreeSet<String>>,
    /// One of the hosts of its Ingresses that belongs to another namespace.
    foreign: Option<String>,
}

impl WantedCertificate {
    /// The namespace whose account orders it; `None` for the account of all Ingresses. An authority does not validate a
    /// host again that the account has proven lately, so a shared account would give a Gateway the hosts of others.
    pub fn account(&self) -> Option<&str> {
        self.services.keys().any(|service| *service != ingresses::service()).then_some(self.secret.namespace.as_str())
    }
}

/// The namespace that a host belongs to.
#[derive(Clone)]
struct Owner<'a> {
    namespace: &'a str,
    /// The values of [`SHARED_WITH`] on its objects that name the host.
    shared_with: Vec<&'a str>,
}

impl Owner<'_> {
    fn allows(&self, namespace: &str) -> bool {
        self.namespace == namespace || self.shared_with.iter().any(|list| shares_with(Some(list), namespace))
    }
}

/// Returns the wanted certificates by Secret. Sites that name the same Secret share a certificate.
pub fn wishes(mut sites: Vec<Site<'_>>) -> BTreeMap<Key, WantedCertificate> {
    sites.sort_by_key(|site| {
        (site.meta.creation_timestamp.as_ref().map(|time| time.0), &site.meta.namespace, &site.meta.name)
    });
    let (mut owners, mut wishes) = (BTreeMap::<&str, Owner<'_>>::new(), BTreeMap::new());
    for site in sites {
        let namespace = site.meta.namespace.as_deref().unwrap_or_default();
        let shared_with = site.meta.annotations.as_ref().and_then(|all| all.get(SHARED_WITH));
        for host in &site.hosts {
            let above =
                host.split_once('.').and_then(|(_, domain)| owners.get(format!("*.{domain}").as_str()).cloned());
            let owner = owners.entry(host).or_insert(above.unwrap_or(Owner { namespace, shared_with: Vec::new() }));
            owner.shared_with.extend(shared_with.filter(|_| owner.namespace == namespace).map(String::as_str));
        }
        let wanted = site.meta.annotations.as_ref().and_then(|all| all.get(WANTED));
        if wanted.is_none_or(|wanted| wanted != "true") || site.meta.deletion_timestamp.is_some() {
            continue;
        }
        // The name becomes part of a URL, and a stored Ingress may have an invalid one.
        for (name, hosts) in site.certificates.into_iter().filter(|(name, _)| names::dns_subdomain(name).is_empty()) {
            let wish =
                wishes.entry(Key::new(namespace, name.as_str())).or_insert_with_key(|secret| WantedCertificate {
                    secret: secret.clone(),
                    hosts: Vec::new(),
                    owner: site.owner.clone(),
                    services: BTreeMap::new(),
                    foreign: None,
                });
            wish.hosts.extend_from_slice(hosts);
            wish.services.entry(site.service.clone()).or_default().extend(hosts.iter().cloned());
            if wish.foreign.is_none() && site.service == ingresses::service() {
                wish.foreign = hosts.iter().find(|host| !owners[host.as_str()].allows(namespace)).cloned();
            }
        }
    }
    for wish in wishes.values_mut() {
        wish.hosts.sort();
        wish.hosts.dedup();
    }
    wishes
}

/// Whether a certificate must be ordered at Unix time `now`, given the current Secret.
///
/// # Errors
/// The reason why none can be ordered, worded for the user.
pub fn is_due(wish: &WantedCertificate, secret: Option<&Secret>, directory: &str, now: i64) -> Result<bool, String> {
    let name = &wish.secret.name;
    if let Some(host) = wish.hosts.iter().find(|host| host.starts_with('*')) {
        return Err(format!("{host} cannot be proven over HTTP; name the hosts one by one"));
    }
    if let Some(host) = &wish.foreign {
        return Err(format!("{host} belongs to an older Ingress or Gateway of another namespace"));
    }
    if !(1..=limits::ACME_HOSTS).contains(&wish.hosts.len()) {
        return Err(format!("Secret {name} is for {} hosts; name 1 to {}", wish.hosts.len(), limits::ACME_HOSTS));
    }
    if !pintle_api::names::dns_subdomain(name).is_empty() {
        return Err(format!("{name:?} is no name for a Secret"));
    }
    let Some(secret) = secret else { return Ok(true) };
    let issuer = issuer(secret)
        .ok_or_else(|| format!("Secret {name} was made by somebody else; delete it to have a certificate ordered"))?;
    let chain = secret.data.as_ref().and_then(|data| data.get("tls.crt"));
    Ok(issuer != directory || !chain.is_some_and(|chain| is_fresh(&chain.0, &wish.hosts, now)))
}

/// The pause after a failed order that follows `failures` others. `retry_after` is what the authority asked for.
pub fn retry_pause(failures: usize, retry_after: Option<Duration>) -> Duration {
    let last = limits::ACME_RETRY_MINUTES.len() - 1;
    let minutes = limits::ACME_RETRY_MINUTES[failures.min(last)] << failures.saturating_sub(last).min(16);
    Duration::from_secs(60 * minutes).max(retry_after.unwrap_or_default()).min(limits::ACME_RETRY_MAX)
}

/// Returns the ACME directory that issued the Secret, or `None` if somebody else created it.
pub fn issuer(secret: &Secret) -> Option<&String> {
    secret.metadata.annotations.as_ref()?.get(ISSUER)
}

/// Whether the first certificate of `chain` is for all `hosts`, and has more than a third of its time left.
pub fn is_fresh(chain: &[u8], hosts: &[String], now: i64) -> bool {
    let Ok((_, pem)) = x509_parser::pem::parse_x509_pem(chain) else { return false };
    let Ok(certificate) = pem.parse_x509() else { return false };
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return false };
    let (from, to) = (certificate.validity().not_before.timestamp(), certificate.validity().not_after.timestamp());
    now < to - (to - from) / 3
        && hosts.iter().all(|host| names.value.general_names.contains(&GeneralName::DNSName(host)))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use serde_json::json;

    use super::*;

    const DAY: i64 = 86_400;

    /// Plans Ingresses, each given as a namespace and its hosts, oldest first.
    fn judged(all: &[(&str, &[&str])], secret: Option<&Secret>, now: i64) -> Vec<Result<bool, String>> {
        let ingress = |(age, (namespace, hosts)): (usize, &(&str, &[&str]))| {
            let meta = json!({ "namespace": namespace, "creationTimestamp": format!("2026-01-01T00:00:0{age}Z"), "annotations": { WANTED: "true" } });
            serde_json::from_value(
                json!({ "metadata": meta, "spec": { "tls": [{ "secretName": "s", "hosts": hosts }] } }),
            )
            .expect("ingress")
        };
        let all: Vec<Ingress> = all.iter().enumerate().map(ingress).collect();
        wishes(all.iter().map(Site::of_ingress).collect())
            .values()
            .map(|wish| is_due(wish, secret, "here", now))
            .collect()
    }

    /// For `x.test`, valid in the first 90 days of 1970.
    fn issued(by: Option<&str>) -> Secret {
        let mut wanted = rcgen::CertificateParams::new(["x.test".to_owned()]).expect("names");
        (wanted.not_before, wanted.not_after) = (rcgen::date_time_ymd(1970, 1, 1), rcgen::date_time_ymd(1970, 4, 1));
        let chain = wanted
            .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key"))
            .expect("signed")
            .pem();
        let metadata = ObjectMeta {
            annotations: by.map(|by| [(ISSUER.to_owned(), by.to_owned())].into()),
            ..ObjectMeta::default()
        };
        Secret { metadata, data: Some([("tls.crt".to_owned(), ByteString(chain.into()))].into()), ..Secret::default() }
    }

    #[test]
    fn certificate_is_ordered_when_missing_expiring_or_mismatched() {
        let (one, ours) = (("a", &["x.test"][..]), issued(Some("here")));
        assert_eq!(judged(&[one], None, 0), [Ok(true)]);
        assert_eq!(judged(&[one], Some(&ours), 59 * DAY), [Ok(false)]);
        assert_eq!(judged(&[one], Some(&ours), 61 * DAY), [Ok(true)]);
        assert_eq!(judged(&[one, ("a", &["y.test"])], Some(&ours), 0), [Ok(true)], "two that share the Secret");
        assert_eq!(judged(&[one], Some(&issued(Some("staging"))), 0), [Ok(true)]);
    }

    #[test]
    fn foreign_secrets_and_hosts_are_ignored() {
        let why = |all: &[(&str, &[&str])], secret: Option<&Secret>| {
            judged(all, secret, 99 * DAY).remove(0).expect_err("refused")
        };
        assert!(why(&[("a", &["x.test"])], Some(&issued(None))).contains("made by somebody else"));
        assert!(why(&[("b", &["x.test"]), ("a", &["x.test"])], None).contains("of another namespace"));
        assert!(why(&[("b", &["*.test"]), ("a", &["x.test"])], None).contains("of another namespace"));
        assert_eq!(
            judged(&[("a", &["x.test"]), ("b", &["x.test"])], None, 0)[0],
            Ok(true),
            "a later one takes nothing away"
        );
        assert!(why(&[("a", &["*.test"])], None).contains("one by one"));
        assert!(why(&[("a", &[])], None).contains("for 0 hosts"));
    }

    #[test]
    fn only_host_owner_can_share_the_host() {
        let is_foreign = |of_owner: &str, of_other: &str| {
            let all = [("a", of_owner), ("b", of_other)].map(|(namespace, shared)| {
                let meta = json!({ "namespace": namespace, "annotations": { WANTED: "true", SHARED_WITH: shared } });
                let ingress =
                    json!({ "metadata": meta, "spec": { "tls": [{ "secretName": "s", "hosts": ["x.test"] }] } });
                serde_json::from_value::<Ingress>(ingress).expect("ingress")
            });
            wishes(all.iter().map(Site::of_ingress).collect())[&Key::new("b", "s")].foreign.is_some()
        };
        assert_eq!([is_foreign("b", ""), is_foreign("c", ""), is_foreign("", "*")], [false, true, true]);
    }

    #[test]
    fn gateway_solves_challenges_at_its_address_with_its_namespace_account() {
        let meta = |namespace: &str| json!({ "namespace": namespace, "name": "g", "annotations": { WANTED: "true" } });
        let ingress = |namespace: &str, host: &str| -> Ingress {
            let spec = json!({ "tls": [{ "secretName": "s", "hosts": [host] }] });
            serde_json::from_value(json!({ "metadata": meta(namespace), "spec": spec })).expect("ingress")
        };
        let listener =
            json!({ "protocol": "HTTPS", "hostname": "a.test", "tls": { "certificateRefs": [{ "name": "s" }] } });
        let gateway = json!({ "metadata": meta("b"), "spec": { "listeners": [listener] } });
        let gateway: Gateway = serde_json::from_value(gateway).expect("gateway");
        // The Gateway names the host of `a`, and shares its Secret with an Ingress to get at that address.
        let (of_a, of_b) = (ingress("a", "a.test"), ingress("b", "b.test"));
        let found = wishes(vec![Site::of_ingress(&of_a), Site::of_ingress(&of_b), Site::of_gateway(&gateway)]);
        let (a, b) = (&found[&Key::new("a", "s")], &found[&Key::new("b", "s")]);
        assert_eq!((a.account(), b.account()), (None, Some("b")));
        let only = |host: &str| BTreeSet::from([host.to_owned()]);
        let own = gateways::service_of(&Key::new("b", "g"));
        assert_eq!(b.services, BTreeMap::from([(ingresses::service(), only("b.test")), (own, only("a.test"))]));
        assert_eq!(b.foreign, None, "an Ingress cannot hold up the orders of a Gateway");
    }

    #[test]
    fn retry_backoff_grows_to_one_day_and_honours_the_acme_server() {
        let minutes =
            |failures, asked: u64| retry_pause(failures, Some(Duration::from_secs(60 * asked))).as_secs() / 60;
        assert_eq!(
            [0, 1, 2, 3, 4, 5, 8, 5000].map(|failures| minutes(failures, 0)),
            [1, 5, 20, 60, 120, 240, 1440, 1440]
        );
        assert_eq!([minutes(0, 90), minutes(5, 90), minutes(0, 100_000)], [90, 240, 1440]);
    }

    #[test]
    fn nothing_is_ordered_for_an_invalid_secret_name() {
        let tls = ["?watch=true", "", "web"].map(|name| json!({ "secretName": name, "hosts": ["x.test"] }));
        let ingress =
            json!({ "metadata": { "namespace": "a", "annotations": { WANTED: "true" } }, "spec": { "tls": tls } });
        let ingress: Ingress = serde_json::from_value(ingress).expect("ingress");
        assert_eq!(wishes(vec![Site::of_ingress(&ingress)]).into_keys().collect::<Vec<_>>(), [Key::new("a", "web")]);
    }

    #[test]
    fn hosts_stop_exactly_at_their_limit() {
        let most = limits::ACME_HOSTS;
        let names: Vec<String> = (0..=most).map(|index| format!("h{index}.test")).collect();
        let hosts: Vec<&str> = names.iter().map(String::as_str).collect();

        let outcomes = [most - 1, most, most + 1].map(|size| judged(&[("a", &hosts[..size])], None, 0).remove(0));
        let refusal = format!("Secret s is for {} hosts; name 1 to {most}", most + 1);
        assert_eq!(outcomes, [Ok(true), Ok(true), Err(refusal)]);
    }
}
