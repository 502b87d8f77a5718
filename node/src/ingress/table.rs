//! Which Service answers a request, and at which addresses its pods are. Pure.
//!
//! Always holds: the most precise host that has a rule for the path decides, and of its rules the one with the longest path; what the rules of
//! two Ingresses both claim is the older one's.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend};
use pintle_client::Key;

use super::backends::{Backend, Backends};
use super::challenges::Challenges;
use super::paths::{below, plain};

#[derive(Debug)]
struct Rule {
    path: String,
    is_exact: bool,
    backend: Arc<Backend>,
}

impl Rule {
    fn holds(&self, path: &str) -> bool {
        match self.is_exact {
            true => self.path == path,
            false => below(path, &self.path).is_some(),
        }
    }
}

/// The rules of one host.
#[derive(Debug, Default)]
struct Site {
    rules: Vec<Rule>,
    /// For paths without a rule.
    default: Option<Arc<Backend>>,
}

#[derive(Debug, Default)]
pub struct Table {
    /// Answered before any rule counts, also at Gateways.
    pub challenges: Challenges,
    /// By host, in small letters; one that begins with a dot is for all hosts with one more part, the empty one for all.
    sites: BTreeMap<String, Site>,
    /// For requests that no rule is about.
    default: Option<Arc<Backend>>,
}

impl Table {
    /// Makes the table of the Ingresses `served`, the oldest first.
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
            let default = spec.default_backend.as_ref().map(|named| get(namespace, named));
            for rule in spec.rules.iter().flatten() {
                let site = table.sites.entry(site(rule.host.as_deref().unwrap_or_default())).or_default();
                for path in rule.http.iter().flat_map(|http| &http.paths) {
                    let is_exact = path.path_type == "Exact";
                    let text = path.path.as_deref().unwrap_or_default();
                    let text = if is_exact { text } else { text.trim_end_matches('/') };
                    if site.rules.iter().all(|rule| (rule.is_exact, rule.path.as_str()) != (is_exact, text)) {
                        let backend = get(namespace, &path.backend);
                        site.rules.push(Rule { path: text.to_owned(), is_exact, backend });
                    }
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

    /// The Service for a request to `host`, in small letters and without a port.
    pub fn find(&self, host: &str, path: &str) -> Option<&Arc<Backend>> {
        let path = &*plain(path);
        let wild = host.find('.').map(|dot| &host[dot..]);
        let sites = || [Some(host), wild, Some("")].into_iter().flatten().filter_map(|name| self.sites.get(name));
        let rule = sites().find_map(|site| site.rules.iter().find(|rule| rule.holds(path)));
        rule.map(|rule| &rule.backend)
            .or_else(|| sites().find_map(|site| site.default.as_ref()))
            .or(self.default.as_ref())
    }
}

/// The name under which the rules for a host are kept.
fn site(host: &str) -> String {
    host.strip_prefix('*').unwrap_or(host).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use k8s_openapi::api::discovery::v1::EndpointSlice;
    use serde_json::{Value, json};

    use super::*;
    use crate::proxy::endpoints::Slices;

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

    /// The number of the Service that answers.
    fn answers(table: &Table, host: &str, path: &str) -> Option<u16> {
        let backend = table.find(host, path)?;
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
}
