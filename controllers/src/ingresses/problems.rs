//! Finds what keeps an Ingress from working as written, as far as the objects show it without a proxy. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend};
use pintle_api::ingress::auth_urls::{ALLOWED_NAMESPACES, AuthUrlPolicy};
use pintle_api::ingress::secrets::Purpose;
use pintle_api::ingress::settings::{AuthServer, Settings};
use pintle_api::ingress::{Annotations, hosts};
use pintle_client::{Key, ingresses};
use pintle_rules::ingress_status::{Route, backend_problem, reason};

use crate::limits;

/// The reason and message of a Warning Event.
pub type Problem = (&'static str, String);

/// The objects that an Ingress depends on.
pub struct Lookup<'a> {
    pub service: &'a dyn Fn(&Key) -> Option<Arc<Service>>,
    pub secret: &'a dyn Fn(&Key) -> Option<Arc<Secret>>,
    /// The served Ingresses with a rule for a host, which is empty for rules without one.
    pub with_host: &'a dyn Fn(&str) -> Vec<Arc<Ingress>>,
    /// Whether namespaces own their hosts.
    pub has_owners: bool,
    pub auth_urls: AuthUrlPolicy,
}

/// Returns one problem for each reason that applies.
pub fn of(ingress: &Ingress, annotations: &Annotations, lookup: &Lookup<'_>) -> Vec<Problem> {
    if let Some(restrictions) = &annotations.restrictions {
        return vec![("AccessControlNotEnforced", restrictions.to_string())];
    }
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    let found = [
        ("AnnotationIgnored", annotations.ignored.clone()),
        ("InvalidBackend", backends(ingress).filter_map(|one| check_backend(namespace, one, lookup)).collect()),
        ("InvalidCertificate", certificates(ingress, lookup)),
        ("InvalidAuthentication", authentication(namespace, &annotations.settings, lookup)),
        ("HostConflict", if lookup.has_owners { conflicts(ingress, lookup) } else { Vec::new() }),
        (
            "CanaryWithoutMain",
            if annotations.settings.canary.is_some() { lone_canaries(ingress, lookup) } else { Vec::new() },
        ),
    ];
    let found = found.into_iter().filter(|(_, messages)| !messages.is_empty());
    found
        .map(|(reason, messages)| (reason, summary(messages)))
        .chain(auth_url_permission(namespace, &annotations.settings, lookup))
        .collect()
}

/// The hosts of the rules. A rule without a host has the empty one.
pub fn rule_hosts(ingress: &Ingress) -> BTreeSet<String> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    rules.map(|rule| rule.host.clone().unwrap_or_default()).collect()
}

/// The Services that an Ingress sends requests to.
pub fn services(ingress: &Ingress) -> BTreeSet<Key> {
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    let of_rules =
        backends(ingress).filter_map(|backend| Some(Key::new(namespace, backend.service.as_ref()?.name.as_str())));
    of_rules.chain(auth_service(&ingresses::annotations_without_patterns(ingress).settings)).collect()
}

fn auth_service(settings: &Settings) -> Option<Key> {
    let AuthServer::Service { namespace, name, .. } = &settings.external_auth.as_ref()?.server else { return None };
    Some(Key::new(namespace.as_str(), name.as_str()))
}

fn auth_url_permission(namespace: &str, settings: &Settings, lookup: &Lookup<'_>) -> Option<Problem> {
    let server = &settings.external_auth.as_ref()?.server;
    let service = auth_service(settings).and_then(|key| (lookup.service)(&key));
    let allowed = service.as_ref().and_then(|service| service.metadata.annotations.as_ref()?.get(ALLOWED_NAMESPACES));

    let policy = &lookup.auth_urls;
    let missing = policy.check(namespace, server, allowed.map(String::as_str)).err()?;
    let reason = if policy.is_enforced { reason::AUTH_URL_NOT_PERMITTED } else { reason::AUTH_URL_NEEDS_PERMISSION };
    Some((reason, policy.describe(&missing)))
}

/// Joins the messages for one Event.
pub fn summary(messages: Vec<String>) -> String {
    let distinct: BTreeSet<String> = messages.into_iter().collect();
    let more = distinct.len().saturating_sub(limits::INGRESS_EVENT_ITEMS);
    let named = distinct.into_iter().take(limits::INGRESS_EVENT_ITEMS);
    named.chain((more > 0).then(|| format!("and {more} more"))).collect::<Vec<_>>().join("; ")
}

fn backends(ingress: &Ingress) -> impl Iterator<Item = &IngressBackend> {
    let default = ingress.spec.iter().flat_map(|spec| &spec.default_backend);
    ingresses::paths(ingress).map(|(_, path)| &path.backend).chain(default)
}

fn check_backend(namespace: &str, backend: &IngressBackend, lookup: &Lookup<'_>) -> Option<String> {
    let route = Route::new("", "", backend);
    check_service(&Key::new(namespace, route.service.as_str()), &route.port, lookup)
}

/// `port` is a name or a number.
fn check_service(key: &Key, port: &str, lookup: &Lookup<'_>) -> Option<String> {
    backend_problem(&key.name, port, (lookup.service)(key).as_deref())
}

fn certificates(ingress: &Ingress, lookup: &Lookup<'_>) -> Vec<String> {
    let check = |key: Key| {
        let problem = check_secret(&key, Purpose::Certificate, &["tls.crt", "tls.key"], lookup)?;
        Some(format!("{problem}, so its hosts get an untrusted certificate"))
    };
    ingresses::secrets(ingress).into_iter().filter_map(check).collect()
}

fn authentication(namespace: &str, settings: &Settings, lookup: &Lookup<'_>) -> Vec<String> {
    let basic = settings.basic_auth.as_ref().and_then(|auth| {
        let key = Key::new(namespace, auth.secret.as_str());
        let problem = check_secret(&key, Purpose::Users, if auth.is_map { &[] } else { &["auth"] }, lookup)?;
        Some(format!("auth-secret: {problem}, so nobody can log in"))
    });
    let external = match settings.external_auth.as_ref().map(|auth| &auth.server) {
        // Only in its own namespace: an Event must not tell a tenant which Services others have.
        Some(AuthServer::Service { namespace: of, name, origin }) if of == namespace => {
            check_service(&Key::new(namespace, name.as_str()), &origin.port.to_string(), lookup)
        }
        _ => None,
    };
    basic.into_iter().chain(external.map(|problem| format!("auth-url: {problem}, so requests get 500"))).collect()
}

fn check_secret(key: &Key, purpose: Purpose, parts: &[&str], lookup: &Lookup<'_>) -> Option<String> {
    let Some(secret) = (lookup.secret)(key) else { return Some(format!("Secret {} does not exist", key.name)) };
    let has =
        |part: &str| secret.data.as_ref().and_then(|data| data.get(part)).is_some_and(|value| !value.0.is_empty());
    if let Some(part) = parts.iter().find(|part| !has(part)) {
        return Some(format!("Secret {} has no key {part}", key.name));
    }

    let data = secret.data.iter().flatten().map(|(key, value)| (key.as_str(), value.0.as_slice()));
    let problem = purpose.check(secret.type_.as_deref().unwrap_or_default(), data).err()?;
    Some(format!("Secret {} {problem}", key.name))
}

/// Hosts that another namespace uses without anybody sharing them: from before ownership, or claimed at the same time.
fn conflicts(ingress: &Ingress, lookup: &Lookup<'_>) -> Vec<String> {
    let is_disputed = |host: &String| {
        let all = (lookup.with_host)(host);
        let lists: Vec<&str> = all.iter().filter_map(|one| ingresses::annotation(one, hosts::SHARED_WITH)).collect();
        let is_invited = |namespace: &str| lists.iter().any(|list| hosts::shares_with(Some(list), namespace));
        let namespaces: BTreeSet<&str> = all.iter().filter_map(|one| one.metadata.namespace.as_deref()).collect();
        namespaces.into_iter().filter(|namespace| !is_invited(namespace)).count() > 1
    };
    let message = |host| {
        format!(
            "another namespace has rules for host {host} too; if that is intended, add the annotation {}",
            hosts::SHARED_WITH
        )
    };
    rule_hosts(ingress).into_iter().filter(|host| !host.is_empty() && is_disputed(host)).map(message).collect()
}

fn lone_canaries(canary: &Ingress, lookup: &Lookup<'_>) -> Vec<String> {
    let identities = |ingress: &Ingress| -> BTreeSet<(String, bool, String)> {
        let paths = ingresses::paths(ingress)
            .map(|(host, path)| (host, path.path_type == "Exact", path.path.as_deref().unwrap_or_default()));
        paths
            .map(|(host, is_exact, path)| {
                (host.to_owned(), is_exact, if is_exact { path } else { path.trim_end_matches('/') }.to_owned())
            })
            .collect()
    };
    let mut mains: Vec<Arc<Ingress>> = rule_hosts(canary).iter().flat_map(|host| (lookup.with_host)(host)).collect();
    mains.retain(|one| one.metadata.namespace == canary.metadata.namespace && !ingresses::is_canary(one));
    mains.sort_by(|one, other| one.metadata.name.cmp(&other.metadata.name));
    mains.dedup_by(|one, other| Arc::ptr_eq(one, other));
    let of_mains = mains.iter().flat_map(|main| identities(main)).collect();
    let message = |(host, _, path): &(String, bool, String)| {
        format!("no other Ingress of this namespace has a rule for {host}{path:.200}")
    };
    let default = canary
        .spec
        .iter()
        .flat_map(|spec| &spec.default_backend)
        .map(|_| "the defaultBackend of a canary is not used".to_owned());
    identities(canary).difference(&of_mains).map(message).chain(default).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn ingress(namespace: &str, annotations: Value, service: &str, port: u16) -> Arc<Ingress> {
        let path = json!({ "path": "/", "pathType": "Prefix", "backend": { "service": { "name": service, "port": { "number": port } } } });
        let ingress = json!({ "metadata": { "namespace": namespace, "annotations": annotations },
            "spec": { "rules": [{ "host": "a.org", "http": { "paths": [path] } }] } });
        Arc::new(serde_json::from_value(ingress).expect("ingress"))
    }

    /// The problems of the first Ingress. The Service `web` has port 80, and the Secret `empty` exists.
    fn problems(all: &[Arc<Ingress>]) -> Vec<String> {
        let service = json!({ "metadata": {}, "spec": { "ports": [{ "port": 80 }] } });
        let lookup = Lookup {
            service: &|key| {
                (key.name == "web").then(|| Arc::new(serde_json::from_value(service.clone()).expect("service")))
            },
            secret: &|key| (key.name == "empty").then(Arc::default),
            with_host: &|_| all.to_vec(),
            has_owners: true,
            auth_urls: AuthUrlPolicy::default(),
        };
        let found = of(&all[0], &ingresses::annotations(&all[0]), &lookup);
        found.into_iter().map(|(reason, message)| format!("{reason}: {message}")).collect()
    }

    #[test]
    fn broken_reference_is_reported() {
        let backend = |service, port| problems(&[ingress("a", json!({}), service, port)]);
        assert_eq!(backend("web", 80), [""; 0]);
        assert_eq!(backend("wbe", 80), ["InvalidBackend: Service wbe does not exist"]);
        assert_eq!(backend("web", 8080), ["InvalidBackend: Service web has no port 8080 (it has 80)"]);
        let auth = json!({ "nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "empty" });
        let mut broken = Arc::unwrap_or_clone(ingress("a", auth, "web", 80));
        broken.spec.as_mut().expect("spec").tls =
            serde_json::from_value(json!([{ "secretName": "cert" }])).expect("TLS");
        let expected = [
            "InvalidCertificate: Secret cert does not exist, so its hosts get an untrusted certificate",
            "InvalidAuthentication: auth-secret: Secret empty has no key auth, so nobody can log in",
        ];
        assert_eq!(problems(&[Arc::new(broken)]), expected);
    }

    #[test]
    fn host_in_two_namespaces_conflicts_until_shared() {
        let with = |shared: &str| {
            problems(&[
                ingress("a", json!({}), "web", 80),
                ingress("b", json!({ hosts::SHARED_WITH: shared }), "web", 80),
            ])
        };
        assert!(
            matches!(&with("c")[..], [one] if one.starts_with("HostConflict: another namespace has rules for host a.org"))
        );
        assert_eq!(with("a"), [""; 0]);
    }

    #[test]
    fn canary_needs_a_main_ingress() {
        let canary = ingress("a", json!({ "nginx.ingress.kubernetes.io/canary": "true" }), "web", 80);
        assert_eq!(
            problems(std::slice::from_ref(&canary)),
            ["CanaryWithoutMain: no other Ingress of this namespace has a rule for a.org"]
        );
        assert_eq!(problems(&[canary, ingress("a", json!({}), "web", 80)]), [""; 0]);
    }
}
