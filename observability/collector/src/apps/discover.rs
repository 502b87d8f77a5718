//! Finds the endpoints that the `prometheus.io` annotations of pods and Services name. Pure.
//!
//! The jobs and labels are those of the configuration that Prometheus's Helm chart ships, which dashboards of
//! applications expect.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use pintle_client::pod_view::PodView;

use crate::limits;
use crate::names::{Labels, POD_JOB, SERVICE_JOB};

pub(super) struct Endpoint {
    pub pod: Arc<PodView>,
    /// The labels of its series, which also identify it.
    pub labels: Labels,
    /// The error says what is wrong with the annotations.
    pub url: Result<Url, String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Url {
    pub scheme: &'static str,
    pub address: SocketAddr,
    pub path: String,
}

impl std::fmt::Display for Url {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}://{}{}", self.scheme, self.address, self.path)
    }
}

/// Returns the endpoints among the pods and Services of one namespace.
pub(super) fn endpoints(pods: &[Arc<PodView>], services: &[Arc<Service>]) -> Vec<Endpoint> {
    let running = || pods.iter().filter_map(|pod| Some((pod, address(pod)?)));
    let of_pods = running().filter(|(pod, _)| is_scraped(&pod.metadata)).flat_map(|(pod, ip)| {
        let declared = container_ports(pod).map(|port| port.container_port).collect();
        of(pod, ip, &pod.metadata, declared, &[("job", POD_JOB)])
    });
    let of_services = services.iter().filter(|service| is_scraped(&service.metadata)).flat_map(|service| {
        running().filter(|(pod, _)| selects(service, pod)).flat_map(|(pod, ip)| {
            let labels = [("job", SERVICE_JOB), ("service", service.metadata.name.as_deref().unwrap_or_default())];
            of(pod, ip, &service.metadata, target_ports(service, pod), &labels)
        })
    });
    of_pods.chain(of_services).take(limits::NAMESPACE_TARGETS + 1).collect()
}

/// Gives an error to the one endpoint that [`endpoints`] returns beyond the limit.
pub(super) fn refuse_surplus(endpoints: &mut [Endpoint]) {
    if let Some(surplus) = endpoints.get_mut(limits::NAMESPACE_TARGETS) {
        surplus.url = Err(format!("only {} endpoints of a namespace are scraped", limits::NAMESPACE_TARGETS));
    }
}

fn annotation<'a>(meta: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    meta.annotations.as_ref()?.get(name).map(String::as_str)
}

fn is_scraped(meta: &ObjectMeta) -> bool {
    annotation(meta, "prometheus.io/scrape") == Some("true")
}

fn address(pod: &PodView) -> Option<IpAddr> {
    let status = pod.status.as_ref().filter(|status| status.phase.as_deref() == Some("Running"))?;
    status.pod_ip.as_ref()?.parse().ok()
}

fn selects(service: &Service, pod: &PodView) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).filter(|labels| !labels.is_empty());
    selector.is_some_and(|selector| selector.iter().all(|(key, value)| pod.labels().get(key) == Some(value)))
}

fn is_tcp(protocol: &Option<String>) -> bool {
    protocol.as_deref().is_none_or(|name| name == "TCP")
}

fn container_ports(pod: &PodView) -> impl Iterator<Item = &ContainerPort> {
    let containers = pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter()));
    containers.flat_map(|container| container.ports.iter().flatten()).filter(|port| is_tcp(&port.protocol))
}

fn named_port(pod: &PodView, name: &str) -> Option<i32> {
    container_ports(pod).find(|port| port.name.as_deref() == Some(name)).map(|port| port.container_port)
}

fn target_ports(service: &Service, pod: &PodView) -> Vec<i32> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()).filter(|port| is_tcp(&port.protocol));
    let targets = ports.filter_map(|port| match &port.target_port {
        Some(IntOrString::String(name)) => named_port(pod, name),
        Some(IntOrString::Int(number)) => Some(*number),
        None => Some(port.port),
    });
    targets.collect()
}

/// The endpoints of one pod. `annotated` is the pod or its Service, and `declared` the ports if no annotation names one.
fn of(
    pod: &Arc<PodView>,
    ip: IpAddr,
    annotated: &ObjectMeta,
    declared: Vec<i32>,
    own: &[(&str, &str)],
) -> Vec<Endpoint> {
    let ports: Vec<Result<i32, String>> = match annotation(annotated, "prometheus.io/port") {
        Some(port) => {
            let number = port.parse().ok().or_else(|| named_port(pod, port));
            vec![number.ok_or_else(|| format!("prometheus.io/port is {port:.40}, not a port of the pod"))]
        }
        None if declared.is_empty() => {
            vec![Err("no TCP port is declared; add the annotation prometheus.io/port".into())]
        }
        None => declared.into_iter().map(Ok).collect(),
    };
    let endpoint = |port: Result<i32, String>| {
        let url = port.and_then(|port| url(ip, port, annotated));
        let instance = url.as_ref().map_or_else(|_| ip.to_string(), |url| url.address.to_string());
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).unwrap_or_default();
        let mut labels = copied(annotated.labels.as_ref());
        labels.extend(own.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
        let place = [("namespace", pod.namespace().unwrap_or_default()), ("pod", pod.name_any()), ("node", node)];
        labels.extend(place.into_iter().chain([("instance", instance)]).map(|(name, value)| (name.to_owned(), value)));
        Endpoint { pod: Arc::clone(pod), labels, url }
    };
    ports.into_iter().map(endpoint).collect()
}

fn url(ip: IpAddr, port: i32, annotated: &ObjectMeta) -> Result<Url, String> {
    let port = u16::try_from(port).ok().filter(|port| *port > 0).ok_or(format!("{port} is not a port number"))?;
    let scheme = match annotation(annotated, "prometheus.io/scheme") {
        None | Some("http") => "http",
        Some("https") => "https",
        Some(other) => return Err(format!("prometheus.io/scheme is {other:.40}; write http or https")),
    };
    let path = annotation(annotated, "prometheus.io/path").unwrap_or("/metrics").trim_start_matches('/');
    if path.len() > limits::SCRAPE_PATH_BYTES || !path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
        return Err("prometheus.io/path is not a URL path".to_owned());
    }
    Ok(Url { scheme, address: SocketAddr::new(ip, port), path: format!("/{path}") })
}

/// The object's own labels, with names that Prometheus accepts.
fn copied(labels: Option<&BTreeMap<String, String>>) -> Labels {
    let renamed = labels
        .into_iter()
        .flatten()
        .map(|(name, value)| (name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_"), value.clone()));
    let usable = renamed.filter(|(name, _)| name.starts_with(|first: char| first.is_ascii_alphabetic()));
    usable.filter(|(name, _)| !["le", "quantile"].contains(&name.as_str())).take(limits::COPIED_LABELS).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn found(pod: Value, service: Value) -> Vec<String> {
        let ports =
            json!([{"containerPort": 80}, {"containerPort": 9, "name": "m"}, {"containerPort": 53, "protocol": "UDP"}]);
        let labels = json!({"app.kubernetes.io/name": "web", "namespace": "forged"});
        let pod = json!({"metadata": {"namespace": "a", "name": "p", "labels": labels, "annotations": pod},
            "spec": {"containers": [{"name": "c", "ports": ports}]}, "status": {"phase": "Running", "podIP": "fd00::1"}});
        let service = json!({"metadata": {"name": "s", "annotations": service},
            "spec": {"selector": {"app.kubernetes.io/name": "web"}, "ports": [{"port": 1, "targetPort": "m"}]}});
        let (pod, service) =
            (serde_json::from_value(pod).expect("a pod"), serde_json::from_value(service).expect("a Service"));
        let line = |one: Endpoint| {
            assert_eq!(one.labels["namespace"], "a");
            format!("{} {}", one.labels["job"], one.url.map_or_else(|why| why, |url| url.to_string()))
        };
        endpoints(&[Arc::new(pod)], &[Arc::new(service)]).into_iter().map(line).collect()
    }

    #[test]
    fn annotations_choose_the_endpoints() {
        let scraped =
            |key: &str, value: &str| json!({"prometheus.io/scrape": "true", format!("prometheus.io/{key}"): value});
        assert_eq!(found(json!({"prometheus.io/scrape": "false"}), json!({})), [""; 0]);
        assert_eq!(
            found(scraped("path", "x?y=1"), json!({})),
            ["kubernetes-pods http://[fd00::1]:80/x?y=1", "kubernetes-pods http://[fd00::1]:9/x?y=1"]
        );
        assert_eq!(
            found(scraped("port", "7"), scraped("scheme", "https")),
            ["kubernetes-pods http://[fd00::1]:7/metrics", "kubernetes-service-endpoints https://[fd00::1]:9/metrics"]
        );
        for (key, value, words) in [
            ("port", "web", "not a port of"),
            ("port", "70000", "not a port number"),
            ("scheme", "ftp", "write http"),
            ("path", "a b", "not a URL path"),
        ] {
            assert!(found(json!({}), scraped(key, value))[0].contains(words), "{key}: {value}");
        }
    }

    #[test]
    fn paths_and_copied_labels_stop_exactly_at_their_limits() {
        let most = limits::SCRAPE_PATH_BYTES;
        for size in most - 1..=most + 1 {
            let annotations = json!({"prometheus.io/scrape": "true", "prometheus.io/path": "x".repeat(size)});
            assert_eq!(found(annotations, json!({}))[0].contains("http://"), size <= most, "{size}");
        }

        let most = limits::COPIED_LABELS;
        for size in most - 1..=most + 1 {
            let labels = (0..size).map(|index| (format!("l{index}"), "x".to_owned())).collect();
            assert_eq!(copied(Some(&labels)).len(), size.min(most));
        }
    }

    #[test]
    fn targets_stop_exactly_at_their_limit() {
        let most = limits::NAMESPACE_TARGETS;
        for size in most - 1..=most + 2 {
            let ports: Vec<_> = (1..=size).map(|port| json!({"containerPort": port})).collect();
            let pod = json!({"metadata": {"name": "p", "annotations": {"prometheus.io/scrape": "true"}},
                "spec": {"containers": [{"name": "c", "ports": ports}]}, "status": {"phase": "Running", "podIP": "fd00::1"}});
            let mut found = endpoints(&[Arc::new(serde_json::from_value(pod).expect("a pod"))], &[]);
            refuse_surplus(&mut found);

            let scraped = found.iter().filter(|endpoint| endpoint.url.is_ok()).count();
            assert_eq!((scraped, found.len() - scraped), (size.min(most), usize::from(size > most)));
        }
    }
}
