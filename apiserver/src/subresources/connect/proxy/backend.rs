//! Resolves the `[SCHEME:]NAME[:PORT]` of a pod, Service or node to a backend address behind an agent.
//!
//! Invariant: a user's request goes only to an address of a pod or of the node itself, never to one that a Service or
//! its endpoints merely list.

use pintle_api::status::Status;
use pintle_base::rng;
use pintle_proto::node_v1::{Connect, Open, open};
use serde_json::Value;

use crate::storage::lister::{
    GroupResource, Lister, NODES, PODS, SERVICES, get_or_fresh, items, namespace_of, text, uid_of,
};
use crate::subresources::connect::kubelet;

const SLICES: GroupResource = GroupResource("discovery.k8s.io", "endpointslices");

/// The scheme, name and port in the request path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProxyId<'a> {
    pub is_tls: bool,
    pub name: &'a str,
    /// A number or a name; empty if none was given.
    port: &'a str,
}

impl<'a> ProxyId<'a> {
    pub fn read(id: &'a str) -> Option<Self> {
        let parts: Vec<&str> = id.split(':').collect();
        let (scheme, name, port) = match parts.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme, name, port] => (*scheme, *name, *port),
            _ => return None,
        };
        let known = matches!(scheme, "" | "http" | "https") && !name.is_empty();
        known.then_some(Self { is_tls: scheme == "https", name, port })
    }
}

/// An address, and the node through which it is reached.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Backend {
    pub node: String,
    pub open: Open,
    pub is_tls: bool,
    /// `address:port`, as it would stand in a URL.
    pub authority: String,
}

impl Backend {
    fn new(node: &str, pod: Option<&Value>, address: &str, port: u16, is_tls: bool) -> Self {
        let authority = if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") };
        let field = |pointer| pod.map(|pod| text(pod, pointer).to_owned()).unwrap_or_default();
        let open = Open {
            namespace: field("/metadata/namespace"),
            pod: field("/metadata/name"),
            pod_uid: pod.map(|pod| uid_of(pod).to_owned()).unwrap_or_default(),
            kind: Some(open::Kind::Connect(Connect { address: address.to_owned(), port: port.into() })),
            ..Open::default()
        };
        Self { node: node.to_owned(), open, is_tls, authority }
    }
}

/// Resolves the backend of a request. Among a Service's endpoints, those on `preferred` nodes come first.
///
/// # Errors
/// As upstream: 400 for an invalid or forbidden target, 404 if it does not exist, 503 for a Service without endpoints.
pub(super) async fn find(
    lister: &dyn Lister,
    resource: &str,
    namespace: &str,
    id: &str,
    preferred: impl Fn(&str) -> bool,
) -> Result<Backend, Status> {
    let kind = resource.trim_end_matches('s');
    let proxy_id = ProxyId::read(id).ok_or_else(|| Status::bad_request(format!("invalid {kind} request {id:?}")))?;
    match resource {
        "pods" => {
            // The client may have seen the pod's address at a server whose cache is ahead of this one.
            let pod =
                match lister.get(PODS, namespace, proxy_id.name).filter(|pod| !text(pod, "/status/podIP").is_empty()) {
                    Some(pod) => Some(pod),
                    None => lister.fresh(PODS, namespace, proxy_id.name).await,
                };
            of_pod(&*pod.ok_or_else(|| Status::not_found("", "pods", proxy_id.name))?, proxy_id)
        }
        "services" => {
            let service = get_or_fresh(lister, SERVICES, namespace, proxy_id.name).await;
            of_service(
                lister,
                &*service.ok_or_else(|| Status::not_found("", "services", proxy_id.name))?,
                proxy_id,
                id,
                preferred,
            )
        }
        _ => {
            let node = get_or_fresh(lister, NODES, "", proxy_id.name).await;
            of_node(&*node.ok_or_else(|| Status::not_found("", "nodes", proxy_id.name))?, proxy_id)
        }
    }
}

/// Where this server's own calls to a Service go.
pub(super) enum Destination {
    Endpoint(Box<Backend>),
    /// The host of a Service of type ExternalName. Only calls that an administrator configured go there, over TLS.
    External(String),
}

/// Finds the destination behind a port of a Service, for a call of this server's own.
///
/// # Errors
/// As [`find`].
pub(super) async fn of_port(
    lister: &dyn Lister,
    namespace: &str,
    name: &str,
    port: u16,
) -> Result<Destination, Status> {
    let service = get_or_fresh(lister, SERVICES, namespace, name).await;
    let service = service.ok_or_else(|| Status::not_found("", "services", name))?;
    if text(&service, "/spec/type") == "ExternalName" {
        return Ok(Destination::External(text(&service, "/spec/externalName").to_owned()));
    }
    let port = port.to_string();
    let backend = of_service(lister, &service, ProxyId { is_tls: true, name, port: &port }, name, |_| true)?;
    Ok(Destination::Endpoint(Box::new(backend)))
}

fn of_pod(pod: &Value, proxy_id: ProxyId<'_>) -> Result<Backend, Status> {
    let node = text(pod, "/spec/nodeName");
    if node.is_empty() {
        return Err(Status::bad_request(format!("pod {} does not have a host assigned", proxy_id.name)));
    }
    let address = text(pod, "/status/podIP");
    check(address)?;
    let mut ports = items(pod, "/spec/containers").flat_map(|container| items(container, "/ports"));
    let number = |port: &Value| port["containerPort"].as_u64().and_then(|port| u16::try_from(port).ok());
    let port = match proxy_id.port {
        "" => ports.next().and_then(number).or(Some(if proxy_id.is_tls { 443 } else { 80 })),
        port => port.parse().ok().or_else(|| ports.find(|one| text(one, "/name") == port).and_then(number)),
    };
    let port = port.filter(|port| *port > 0);
    let port =
        port.ok_or_else(|| Status::bad_request(format!("pod {} has no port {:?}", proxy_id.name, proxy_id.port)))?;
    Ok(Backend::new(node, Some(pod), address, port, proxy_id.is_tls))
}

fn of_service(
    lister: &dyn Lister,
    service: &Value,
    proxy_id: ProxyId<'_>,
    id: &str,
    preferred: impl Fn(&str) -> bool,
) -> Result<Backend, Status> {
    let name = match proxy_id.port.parse::<i64>() {
        Err(_) => proxy_id.port,
        Ok(number) => {
            let found = items(service, "/spec/ports").find(|port| port["port"].as_i64() == Some(number));
            let none = || {
                Status::service_unavailable(format!("no service port {number} found for service {:?}", proxy_id.name))
            };
            text(found.ok_or_else(none)?, "/name")
        }
    };
    let namespace = namespace_of(service);
    let mut slices = lister.list(SLICES, Some(namespace));
    slices.retain(|slice| slice["metadata"]["labels"]["kubernetes.io/service-name"] == proxy_id.name);
    let mut ready = Vec::new();
    for slice in &slices {
        let port = items(slice, "/ports").find(|port| text(port, "/name") == name);
        let port = port.and_then(|port| port["port"].as_u64()).and_then(|port| u16::try_from(port).ok());
        let Some(port) = port.filter(|port| *port > 0) else { continue };
        let endpoints = items(slice, "/endpoints").filter(|one| one["conditions"]["ready"] != false);
        ready.extend(endpoints.map(|endpoint| (endpoint, port)));
    }
    rng::shuffle(&mut ready);
    let mut backends = ready.into_iter().filter_map(|(endpoint, port)| {
        let (address, target) = (text(endpoint, "/addresses/0"), &endpoint["targetRef"]);
        if target["kind"] != "Pod" || text(target, "/namespace") != namespace {
            return None;
        }
        let pod = lister.get(PODS, namespace, text(target, "/name"))?;
        let own = items(&pod, "/status/podIPs").any(|ip| text(ip, "/ip") == address);
        let node = text(&pod, "/spec/nodeName");
        (own && !node.is_empty() && check(address).is_ok())
            .then(|| Backend::new(node, Some(&*pod), address, port, proxy_id.is_tls))
    });
    let first = backends.next();
    let first =
        first.ok_or_else(|| Status::service_unavailable(format!("no endpoints available for service {id:?}")))?;
    Ok(if preferred(&first.node) { first } else { backends.find(|backend| preferred(&backend.node)).unwrap_or(first) })
}

/// The API of a node's agent, which is reached through its session.
pub(super) fn of_agent(node: &str) -> Backend {
    Backend::new(node, None, "", 0, false)
}

fn of_node(node: &Value, proxy_id: ProxyId<'_>) -> Result<Backend, Status> {
    let address = items(node, "/status/addresses").find(|address| text(address, "/type") == "InternalIP");
    let address = address.map_or("", |address| text(address, "/address"));
    let own = node.pointer("/status/daemonEndpoints/kubeletEndpoint/Port").and_then(Value::as_i64);
    let own = own.filter(|port| *port > 0).unwrap_or(kubelet::DEFAULT_PORT.into());
    if proxy_id.port.is_empty() || proxy_id.port.parse() == Ok(own) {
        return Ok(Backend::new(proxy_id.name, None, address, 0, false));
    }
    check(address)?;
    let port = proxy_id.port.parse().ok().filter(|port| *port > 0);
    let port =
        port.ok_or_else(|| Status::bad_request(format!("node {} has no port {:?}", proxy_id.name, proxy_id.port)))?;
    Ok(Backend::new(proxy_id.name, None, address, port, proxy_id.is_tls))
}

/// Rejects addresses that are not global unicast. Loopback and link-local ones would reach the connecting host, not the
/// pod.
fn check(address: &str) -> Result<(), Status> {
    let global = match address.parse() {
        Ok(std::net::IpAddr::V4(ip)) => {
            !(ip.is_loopback() || ip.is_link_local() || ip.is_multicast() || ip.is_unspecified() || ip.is_broadcast())
        }
        Ok(std::net::IpAddr::V6(ip)) => {
            let mapped = ip.to_ipv4_mapped().is_some();
            !(ip.is_loopback() || ip.is_unicast_link_local() || ip.is_multicast() || ip.is_unspecified() || mapped)
        }
        Err(_) => false,
    };
    if global { Ok(()) } else { Err(Status::bad_request("address not allowed")) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::storage::lister::tests::FakeLister;

    fn cluster() -> Arc<FakeLister> {
        let pod = json!({"metadata": {"name": "web-1", "namespace": "a", "uid": "u1"},
            "spec": {"nodeName": "n1", "containers": [{"name": "c", "ports": [{"containerPort": 8080, "name": "http"}]}]},
            "status": {"podIP": "10.1.0.5", "podIPs": [{"ip": "10.1.0.5"}]}});
        let target = json!({"kind": "Pod", "namespace": "a", "name": "web-1"});
        let slice = |name: &str, endpoints: Value| {
            json!({"metadata": {"name": name, "namespace": "a", "labels": {"kubernetes.io/service-name": name}},
                "ports": [{"name": "main", "port": 8080}], "endpoints": endpoints})
        };
        let service = |name: &str| json!({"metadata": {"name": name, "namespace": "a"}, "spec": {"ports": [{"name": "main", "port": 80}]}});
        let node = json!({"metadata": {"name": "n1"}, "status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.1"}]}});
        let lister = FakeLister::default()
            .with(PODS, pod)
            .with(PODS, json!({"metadata": {"name": "local", "namespace": "a"}, "spec": {"nodeName": "n1"}, "status": {"podIP": "127.0.0.1"}}))
            .with(NODES, node)
            .with(SERVICES, service("web"))
            .with(SERVICES, service("claimed"))
            .with(SERVICES, service("starting"))
            .with(SLICES, slice("web", json!([{"addresses": ["10.1.0.5"], "targetRef": target}])))
            .with(PODS, json!({"metadata": {"name": "web-2", "namespace": "a"}, "spec": {"nodeName": "n2"}, "status": {"podIPs": [{"ip": "10.2.0.5"}]}}))
            .with(SERVICES, service("both"))
            .with(SLICES, slice("both", json!([{"addresses": ["10.1.0.5"], "targetRef": target},
                {"addresses": ["10.2.0.5"], "targetRef": {"kind": "Pod", "namespace": "a", "name": "web-2"}}])))
            // Endpoints made by hand: an address without a pod, and one that is not its pod's.
            .with(SLICES, slice("claimed", json!([{"addresses": ["10.0.0.9"]}, {"addresses": ["10.0.0.9"], "targetRef": target}])))
            .with(SLICES, slice("starting", json!([{"addresses": ["10.1.0.5"], "targetRef": target, "conditions": {"ready": false}}])));
        Arc::new(lister)
    }

    #[tokio::test]
    async fn forwarded_request_stays_on_server_with_endpoint() {
        let lister = cluster();
        for here in ["n1", "n2"].repeat(20) {
            let backend = find(&*lister, "services", "a", "both:80", |node| node == here).await.expect("an endpoint");
            assert_eq!(backend.node, here);
        }
    }

    #[tokio::test]
    async fn external_name_is_resolved_for_webhooks_but_not_for_users() {
        let spec = json!({"type": "ExternalName", "externalName": "hook.example", "ports": [{"port": 443}]});
        let lister =
            FakeLister::default().with(SERVICES, json!({"metadata": {"name": "out", "namespace": "a"}, "spec": spec}));
        let found = of_port(&lister, "a", "out", 443).await;
        assert!(matches!(found, Ok(Destination::External(host)) if host == "hook.example"));
        assert!(find(&lister, "services", "a", "out:443", |_| true).await.is_err());
    }

    #[tokio::test]
    async fn names_resolve_to_pod_and_node_addresses() {
        let lister = cluster();
        for (request, want) in [
            ("pods web-1", "n1 10.1.0.5:8080"),
            ("pods web-1:http", "n1 10.1.0.5:8080"),
            ("pods https:web-1:443", "n1 10.1.0.5:443 tls"),
            ("pods web-1:admin", "400"),
            ("pods web-1:0", "400"),
            ("pods web-1:70000", "400"),
            ("pods ftp:web-1:21", "400"),
            ("pods a:b:c:d", "400"),
            ("pods none", "404"),
            ("pods local", "400"),
            ("services web:80", "n1 10.1.0.5:8080"),
            ("services web:main", "n1 10.1.0.5:8080"),
            ("services https:web:main", "n1 10.1.0.5:8080 tls"),
            ("services web", "503"),
            ("services web:81", "503"),
            ("services claimed:80", "503"),
            ("services starting:80", "503"),
            ("services none", "404"),
            ("nodes n1", "n1 10.0.0.1:0"),
            ("nodes n1:10250", "n1 10.0.0.1:0"),
            ("nodes n1:9100", "n1 10.0.0.1:9100"),
            ("nodes n2", "404"),
        ] {
            let (resource, id) = request.split_once(' ').expect("two words");
            let got = match find(&*lister, resource, "a", id, |_| false).await {
                Ok(backend) => {
                    assert_eq!(backend.open.pod.is_empty(), resource == "nodes");
                    format!("{} {}{}", backend.node, backend.authority, if backend.is_tls { " tls" } else { "" })
                }
                Err(status) => status.code.to_string(),
            };
            assert_eq!(got, want, "{request}");
        }
    }
}
