//! IngressHostOwnership: rejects an Ingress that adds a host of another namespace (ADR 45).
//!
//! All Ingresses share one address, so a rule for a foreign host would take its requests, cookies and certificate.
//!
//! Invariant: only added hosts are checked, so a stored Ingress can always be updated and deleted.

use std::collections::{BTreeMap, BTreeSet};

use pintle_api::ingress::hosts::{self, Ownership};
use pintle_api::meta::Meta;
use pintle_api::status::Status;
use serde_json::Value;

use super::{Chain, forbidden};
use crate::auth::authz::node::is_own_ingress;
use crate::storage::lister::{INGRESS_CLASSES, INGRESSES, Lister, items, namespace_of, text};
use crate::types::Review;

/// With more new hosts than this, searching each Ingress's JSON for them is slower than decoding it.
const SEARCHED_HOSTS: usize = 16;

pub(super) async fn check(chain: &Chain, review: &Review<'_>) -> Result<Vec<String>, Status> {
    let lister = &*chain.lister;
    let stored = review.old.as_deref().map(|old| served_hosts(lister, old)).unwrap_or_default();
    let added: BTreeSet<&str> = served_hosts(lister, &review.object).difference(&stored).copied().collect();
    if added.is_empty() || ownership(lister) == Ownership::Off {
        return Ok(Vec::new());
    }
    // Another server may have acknowledged the owner's Ingress a moment ago.
    lister.catch_up(None).await;
    let others = match added.len() <= SEARCHED_HOSTS {
        true => lister.mentioning(INGRESSES, &added.iter().flat_map(|host| search_texts(host)).collect::<Vec<_>>()),
        false => lister.list(INGRESSES, None),
    };
    let mut claims = Claims::default();
    for other in &others {
        let shared_with = Meta::of(other).annotation(hosts::SHARED_WITH);
        let is_open = namespace_of(other) == review.namespace || hosts::shares_with(shared_with, review.namespace);
        served_hosts(lister, other).into_iter().for_each(|host| claims.add(host, is_open));
    }
    match claims.first_conflict(&added) {
        None => Ok(Vec::new()),
        Some((host, owned)) => {
            let conflict =
                if host == owned { format!("host {host}") } else { format!("host {host} overlaps with a host that") };
            let (annotation, namespace) = (hosts::SHARED_WITH, review.namespace);
            let why = format!(
                "{conflict} belongs to another namespace; its Ingress can share it with the annotation {annotation}={namespace}"
            );
            Err(forbidden(review, &why))
        }
    }
}

/// Rejects a misspelt ownership policy, which the agents would read as `Strict`.
pub(super) fn check_class(_: &Chain, review: &Review<'_>) -> Result<(), Status> {
    let policy = |class| Meta::of(class).annotation(hosts::OWNERSHIP);
    let Some(value) = policy(&review.object).filter(|value| review.old.as_deref().and_then(policy) != Some(value))
    else {
        return Ok(());
    };
    let why = match Ownership::VALUES.contains(&value) {
        true if review.name == hosts::CLASS => return Ok(()),
        true => format!("applies to the whole cluster, and is read from the IngressClass {}", hosts::CLASS),
        false => format!("must be one of {}", Ownership::VALUES.join(", ")),
    };
    Err(forbidden(review, &format!("the annotation {} {why}", hosts::OWNERSHIP)))
}

fn ownership(lister: &dyn Lister) -> Ownership {
    let class = lister.get(INGRESS_CLASSES, "", hosts::CLASS);
    Ownership::of(class.as_deref().and_then(|class| Meta::of(class).annotation(hosts::OWNERSHIP)))
}

/// The hosts of the rules and certificates of an Ingress, if the agents serve it.
fn served_hosts<'a>(lister: &dyn Lister, ingress: &'a Value) -> BTreeSet<&'a str> {
    if !is_own_ingress(lister, ingress) {
        return BTreeSet::new();
    }
    let of_tls = items(ingress, "/spec/tls").flat_map(|tls| items(tls, "/hosts")).filter_map(Value::as_str);
    items(ingress, "/spec/rules")
        .map(|rule| text(rule, "/host"))
        .chain(of_tls)
        .filter(|host| !host.is_empty())
        .collect()
}

/// Texts of which the JSON of every Ingress that overlaps with `host` contains one.
fn search_texts(host: &str) -> impl Iterator<Item = String> {
    [host.trim_start_matches('*').to_owned()].into_iter().chain(hosts::wildcard_of(host))
}

/// The hosts of stored Ingresses, and whether one of those that name a host lets the writer use it.
#[derive(Default)]
struct Claims<'a>(BTreeMap<&'a str, bool>);

impl<'a> Claims<'a> {
    fn add(&mut self, host: &'a str, is_open: bool) {
        *self.0.entry(host).or_default() |= is_open;
    }

    /// Returns one of `added` and the foreign host that it conflicts with. A claim on the host itself goes before
    /// claims that only overlap with it.
    fn first_conflict<'h>(&self, added: &BTreeSet<&'h str>) -> Option<(&'h str, &'a str)> {
        let closed = self.0.iter().filter(|(_, is_open)| !**is_open);
        let below: BTreeMap<String, &str> =
            closed.filter_map(|(host, _)| Some((hosts::wildcard_of(host)?, *host))).collect();
        added.iter().find_map(|host| {
            let claim =
                self.0.get_key_value(*host).or_else(|| self.0.get_key_value(hosts::wildcard_of(host)?.as_str()));
            let owned = match claim {
                Some((owned, is_open)) => (!is_open).then_some(*owned),
                None => below.get(*host).copied(),
            };
            Some((*host, owned?))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pintle_api::ingress::CONTROLLER;
    use serde_json::json;

    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;

    fn ingress(namespace: &str, hosts: &[&str], shared_with: &str) -> Value {
        let rules: Vec<Value> = hosts.iter().map(|host| json!({"host": host})).collect();
        json!({"metadata": {"namespace": namespace, "name": "web", "annotations": {hosts::SHARED_WITH: shared_with}},
            "spec": {"ingressClassName": "pintle", "rules": rules}})
    }

    fn class(name: &str, policy: &str) -> Value {
        json!({"metadata": {"name": name, "annotations": {hosts::OWNERSHIP: policy}}, "spec": {"controller": CONTROLLER}})
    }

    /// Returns the message if the write is rejected.
    async fn write(policy: &str, stored: &[Value], old: Option<Value>, new: Value) -> Option<String> {
        let lister = FakeLister::default().with(INGRESS_CLASSES, class("pintle", policy));
        let chain = chain(stored.iter().chain(&old).fold(lister, |lister, one| lister.with(INGRESSES, one.clone())));
        let user = UserInfo::internal();
        let mut review = creation(kind("networking.k8s.io", "ingresses"), &new, &user);
        review.old = old.map(Arc::new);
        check(&chain, &review).await.err().map(|status| status.message.to_string())
    }

    #[tokio::test]
    async fn ingress_host_is_limited_to_owner_and_shared_namespaces() {
        let stored = [
            ingress("a", &["a.org", "x.a.org", "*.wild.org"], "c"),
            ingress("d", &["d.wild.org"], ""),
            ingress("e", &["*.open.org"], "*"),
        ];
        for (namespace, host, is_admitted) in [
            ("a", "a.org", true),
            ("c", "a.org", true),
            ("b", "a.org", false),
            ("b", "*.a.org", false),
            ("b", "y.a.org", true),
            ("b", "b.wild.org", false),
            ("b", "x.b.wild.org", true),
            ("b", "b.open.org", true),
            ("b", "", true),
            ("c", "c.wild.org", true),
            ("c", "d.wild.org", false),
            ("d", "d.wild.org", true),
        ] {
            let message = write("Strict", &stored, None, ingress(namespace, &[host], "*")).await;
            assert_eq!(message.is_none(), is_admitted, "{namespace} {host}: {message:?}");
        }
        assert_eq!(write("Off", &stored, None, ingress("b", &["a.org"], "")).await, None);
    }

    #[tokio::test]
    async fn updating_older_ingress_keeps_host_owner() {
        let (stored, old) = ([ingress("a", &["a.org"], "")], ingress("b", &["b.org"], ""));
        let message = write("Admission", &stored, Some(old.clone()), ingress("b", &["b.org", "a.org"], "")).await;
        assert!(
            message.is_some_and(
                |text| text.contains("host a.org belongs to another namespace") && text.ends_with("with=b")
            )
        );
        let mut with_certificate = old.clone();
        with_certificate["spec"]["tls"] = json!([{"hosts": ["a.org"]}]);
        assert!(write("Admission", &stored, Some(old), with_certificate).await.is_some());
        let mut of_other_class = ingress("b", &["a.org"], "");
        of_other_class["spec"]["ingressClassName"] = "nginx".into();
        assert_eq!(write("Admission", &stored, None, of_other_class.clone()).await, None);
        assert!(write("Admission", &stored, Some(of_other_class), ingress("b", &["a.org"], "")).await.is_some());
    }

    #[tokio::test]
    async fn host_already_used_by_two_namespaces_stays_usable() {
        let (stored, old) = ([ingress("a", &["a.org"], "")], ingress("b", &["a.org"], ""));
        assert_eq!(write("Admission", &stored, Some(old), ingress("b", &["a.org", "b.org"], "")).await, None);
    }

    #[test]
    fn ineffective_host_policy_is_rejected() {
        let (chain, user) = (chain(FakeLister::default()), UserInfo::internal());
        let is_admitted = |(name, policy)| {
            check_class(&chain, &creation(kind("networking.k8s.io", "ingressclasses"), &class(name, policy), &user))
                .is_ok()
        };
        assert_eq!([("pintle", "Off"), ("pintle", "off"), ("nginx", "Off")].map(is_admitted), [true, false, false]);
    }
}
