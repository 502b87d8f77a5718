//! The Ingress routing table: maps host and path to a backend. No I/O.
//!
//! Precedence: the most specific host that has a rule for the path, then the longest path; the older Ingress wins a
//! conflict. An Ingress with access restrictions keeps its hosts and paths, and their requests are denied.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend};
use pintle_api::ingress::Restrictions;
use pintle_client::{Key, ingresses};

use super::backends::{Backend, Backends};
use super::challenges::Challenges;
use super::denied::{self, DeniedPath};
use super::paths::{below, plain};

/// The destination of a request.
#[derive(Clone, Debug)]
pub enum Route {
    Backend(Arc<Backend>),
    /// Its Ingress asks for access control that pintle does not enforce.
    Denied,
}

#[derive(Debug)]
struct Rule {
    path: String,
    is_exact: bool,
    namespace: String,
    route: Route,
    /// Replaces `path` in matching if the route is denied.
    denied: Option<DeniedPath>,
}

impl Rule {
    fn holds(&self, path: &str) -> bool {
        match &self.denied {
            Some(denied) => denied.matches(path),
            None if self.is_exact => self.path == path,
            None => below(path, &self.path).is_some(),
        }
    }
}

/// The rules of one host.
#[derive(Debug, Default)]
struct VirtualHost {
    rules: Vec<Rule>,
    /// For paths without a rule.
    default: Option<Route>,
    /// A restricted Ingress names this host, so its requests never fall through to a broader one.
    is_restricted: bool,
    /// A restriction covers the whole host.
    is_denied: bool,
}

impl VirtualHost {
    /// The older rule keeps its path, unless the newer one restricts it within the same namespace: a canary Ingress
    /// relies on the annotations of the main one.
    fn add(&mut self, rule: Rule) {
        match self.rules.iter_mut().find(|old| (old.is_exact, &old.path) == (rule.is_exact, &rule.path)) {
            None => self.rules.push(rule),
            Some(old) if rule.denied.is_some() && old.denied.is_none() && old.namespace == rule.namespace => {
                *old = rule
            }
            Some(_) => (),
        }
    }
}

#[derive(Debug, Default)]
pub struct Table {
    /// ACME challenges, which take precedence over all rules, also at Gateways.
    pub challenges: Challenges,
    /// By lower-case host. A leading dot is a wildcard for one label, and the empty host matches all.
    sites: BTreeMap<String, VirtualHost>,
    /// The default backend, for requests that match no rule.
    default: Option<Route>,
    has_restrictions: bool,
}

impl Table {
    /// Builds the table from `served`, which is sorted oldest first.
    pub fn build<F>(served: &[Arc<Ingress>], backends: &mut Backends<'_, F>) -> Self
    where
        F: Fn(&Key) -> Option<Arc<Service>>,
    {
        let mut get = |namespace: &str, named: &IngressBackend| {
            let Some(service) = &named.service else { return Arc::default() };
            let (name, number) = service.port.as_ref().map(|port| (port.name.clone(), port.number)).unwrap_or_default();
            let port = number.map_or_else(|| name.unwrap_or_default(), |number| number.to_string());
            backends.get(Key::new(namespace, service.name.as_str()), port)
        };
        let mut table = Self::default();
        for ingress in served {
            let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
            let Some(spec) = &ingress.spec else { continue };
            let restrictions = ingresses::restrictions(ingress);
            let is_restricted = restrictions.is_some();
            table.has_restrictions |= is_restricted;
            let mut route = |named| if is_restricted { Route::Denied } else { Route::Backend(get(namespace, named)) };
            let default = spec.default_backend.as_ref().map(&mut route);
            for rule in spec.rules.iter().flatten() {
                let host = rule.host.as_deref().unwrap_or_default();
                let site = table.sites.entry(site(host)).or_default();
                site.is_restricted |= is_restricted && !host.is_empty();
                site.is_denied |= restrictions.as_ref().is_some_and(Restrictions::covers_hosts);
                for path in rule.http.iter().flat_map(|http| &http.paths) {
                    let is_exact = path.path_type == "Exact";
                    let text = path.path.as_deref().unwrap_or_default();
                    site.add(Rule {
                        path: if is_exact { text } else { text.trim_end_matches('/') }.to_owned(),
                        is_exact,
                        namespace: namespace.to_owned(),
                        route: route(&path.backend),
                        denied: is_restricted.then(|| DeniedPath::new(&path.path_type, text)),
                    });
                }
                site.default = site.default.take().or_else(|| default.clone());
            }
            table.default = table.default.take().or(default);
        }
        for site in table.sites.values_mut() {
            site.rules.sort_by_key(|rule| Reverse((rule.path.len(), rule.is_exact)));
        }
        table
    }

    /// Returns the route of a request. `host` is in lower case and has no port.
    pub fn find(&self, host: &str, path: &str) -> Option<&Route> {
        let decoded = self.has_restrictions.then(|| denied::decoded(path)).flatten();
        match decoded.and_then(|decoded| self.lookup(host, &decoded)) {
            Some(Route::Denied) => Some(&Route::Denied),
            _ => self.lookup(host, &plain(path)),
        }
    }

    fn lookup(&self, host: &str, path: &str) -> Option<&Route> {
        let wild = host.find('.').map(|dot| &host[dot..]);
        let mut default = None;
        for site in [Some(host), wild, Some("")].into_iter().flatten().filter_map(|name| self.sites.get(name)) {
            if site.is_denied {
                return Some(&Route::Denied);
            }
            if let Some(rule) = site.rules.iter().find(|rule| rule.holds(path)) {
                return Some(&rule.route);
            }
            default = default.or(site.default.as_ref());
            if site.is_restricted {
                return default.or(Some(&Route::Denied));
            }
        }
        default.or(self.default.as_ref())
    }
}

/// Returns the table key for a host.
fn site(host: &str) -> String {
    host.strip_prefix('*').unwrap_or(host).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use k8s_openapi::api::discovery::v1::EndpointSlice;
    use serde_json::{Value, json};

    use super::*;
    use crate::endpoints::Slices;

    fn path(kind: &str, path: &str, service: &str) -> Value {
        let backend = json!({ "service": { "name": service, "port": { "number": 80 } } });
        json!({ "pathType": kind, "path": path, "backend": backend })
    }

    fn ingress(spec: Value) -> Arc<Ingress> {
        Arc::new(serde_json::from_value(json!({ "metadata": { "namespace": "ns" }, "spec": spec })).expect("ingress"))
    }

    /// Each Service has one pod, at port 8000 and its number.
    fn table(served: &[Arc<Ingress>]) -> Table {
        let slices: Vec<Arc<EndpointSlice>> = (0..10)
            .map(|number| {
                let slice = json!({ "addressType": "IPv4",
                    "metadata": { "namespace": "ns", "labels": { "kubernetes.io/service-name": format!("s{number}") } },
                    "ports": [{ "name": "", "port": 8000 + number }], "endpoints": [{ "addresses": ["10.0.0.1"] }] });
                Arc::new(serde_json::from_value(slice).expect("slice"))
            })
            .collect();
        let find = |key: &Key| {
            let service =
                json!({ "metadata": { "namespace": "ns", "name": key.name }, "spec": { "ports": [{ "port": 80 }] } });
            Some(Arc::new(serde_json::from_value(service).expect("service")))
        };
        Table::build(served, &mut Backends::new(find, &Slices::of(&slices), ("w1", "")))
    }

    const DENIED: Option<u16> = Some(403);

    /// The number of the selected Service, or [`DENIED`].
    fn answers(table: &Table, host: &str, path: &str) -> Option<u16> {
        let Route::Backend(backend) = table.find(host, path)? else { return DENIED };
        backend.in_turn(IpAddr::from([192, 0, 2, 1])).next().map(|address| address.port() - 8000)
    }

    #[test]
    fn the_longest_path_of_the_most_precise_host_decides() {
        let table = table(&[ingress(json!({ "rules": [
            { "host": "a.example.com", "http": { "paths": [path("Prefix", "/", "s0"), path("Prefix", "/foo/", "s1"), path("Exact", "/foo", "s2")] } },
            { "host": "*.Example.com", "http": { "paths": [path("ImplementationSpecific", "/only", "s3")] } },
            { "http": { "paths": [path("Exact", "/all", "s4"), path("Prefix", "/aaa/bbb", "s5")] } },
        ] }))]);
        for (host, path, service) in [
            ("a.example.com", "/", Some(0)),
            ("a.example.com", "/foo", Some(2)),
            ("a.example.com", "/foo/", Some(1)),
            ("a.example.com", "/foo/bar", Some(1)),
            ("a.example.com", "/foobar", Some(0)),
            ("b.example.com", "/only/this", Some(3)),
            ("b.example.com", "/all", Some(4)),
            ("b.example.com", "/all/", None),
            ("b.b.example.com", "/only", None),
            ("example.com", "/only", None),
            ("", "/aaa/bbb/ccc", Some(5)),
            ("", "/aaa/bbbccc", None),
            ("a.example.com", "/foo/../secret", Some(0)),
            ("a.example.com", "/x/%2e%2E/%66oo/a", Some(1)),
        ] {
            assert_eq!(answers(&table, host, path), service, "{host}{path}");
        }
    }

    #[test]
    fn the_older_ingress_keeps_what_it_has() {
        let of = |service: &str, default: &str| {
            let default = json!({ "service": { "name": default, "port": { "number": 80 } } });
            let rule = json!({ "host": "a", "http": { "paths": [path("Prefix", "/p", service)] } });
            ingress(json!({ "rules": [rule], "defaultBackend": default }))
        };
        let table = table(&[of("s1", "s2"), of("s3", "s4")]);
        assert_eq!(["/p", "/q"].map(|path| answers(&table, "a", path)), [Some(1), Some(2)]);
        assert_eq!(answers(&table, "b", "/p"), Some(2));
    }

    fn restricted(annotation: &str, spec: Value) -> Arc<Ingress> {
        let mut ingress = Arc::unwrap_or_clone(ingress(spec));
        let annotation = format!("nginx.ingress.kubernetes.io/{annotation}");
        ingress.metadata.annotations = Some([(annotation, "x".to_owned())].into());
        Arc::new(ingress)
    }

    fn rules(host: &str, paths: &[Value]) -> Value {
        json!({ "rules": [{ "host": host, "http": { "paths": paths } }] })
    }

    #[test]
    fn restricted_paths_do_not_fall_through_to_a_broader_rule() {
        let open = [path("Prefix", "/", "s0"), path("Prefix", "/admin/Public", "s1"), path("Prefix", "/same", "s2")];
        let closed = [
            path("Prefix", "/admin", "s0"),
            path("Prefix", "/same", "s0"),
            path("Exact", "/metrics", "s0"),
            path("ImplementationSpecific", "/debug", "s0"),
            path("ImplementationSpecific", "/api(/|$)(.*)", "s0"),
        ];
        let table = table(&[ingress(rules("a", &open)), restricted("auth-url", rules("a", &closed))]);
        for path in ["/admin", "/admin/x", "/ADMIN", "//admin", "/admin%2Fx", "/x/../%61dmin", "/x%2F..%2Fadmin"] {
            assert_eq!(answers(&table, "a", path), DENIED, "{path}");
        }
        for path in ["/same", "/metrics", "/debugger", "/api", "/api/users"] {
            assert_eq!(answers(&table, "a", path), DENIED, "{path}");
        }
        for (path, service) in [("/", 0), ("/administrator", 0), ("/a%2Fb//c", 0), ("/admin/Public/a%20b", 1)] {
            assert_eq!(answers(&table, "a", path), Some(service), "{path}");
        }
    }

    #[test]
    fn restricted_hosts_do_not_fall_through_to_a_broader_host_or_default() {
        let backend = json!({ "service": { "name": "s0", "port": { "number": 80 } } });
        let all = [path("Prefix", "/", "s1")];
        let table = table(&[
            ingress(json!({ "defaultBackend": backend })),
            ingress(rules("*.x", &all)),
            ingress(rules("mtls.x", &all)),
            restricted("auth-type", rules("a.x", &[path("Prefix", "/admin", "s1")])),
            restricted("auth-type", json!({ "rules": [{ "host": "b.x" }], "defaultBackend": backend })),
            restricted("auth-tls-secret", rules("mtls.x", &[path("Prefix", "/admin", "s1")])),
            restricted("whitelist-source-range", rules("", &[path("Prefix", "/private", "s0")])),
        ]);
        for (host, path) in [("a.x", "/admin"), ("a.x", "/"), ("b.x", "/"), ("mtls.x", "/"), ("other", "/private")] {
            assert_eq!(answers(&table, host, path), DENIED, "{host}{path}");
        }
        assert_eq!([answers(&table, "c.x", "/"), answers(&table, "other", "/")], [Some(1), Some(0)]);
    }

    #[test]
    fn a_restricted_ingress_does_not_take_a_path_from_another_namespace() {
        let all = rules("a", &[path("Prefix", "/", "s1")]);
        let mut foreign = Arc::unwrap_or_clone(restricted("auth-url", all.clone()));
        foreign.metadata.namespace = Some("other".to_owned());
        assert_eq!(answers(&table(&[ingress(all), Arc::new(foreign)]), "a", "/"), Some(1));
    }
}
