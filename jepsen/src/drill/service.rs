//! A web server behind a NodePort Service, to see whether applications' traffic depends on the control plane.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::join_all;
use pintle_base::clock;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::api::{Api, PROBE_TIMEOUT};

const NAME: &str = "web";
const PORT: u16 = 8080;
const REPLICAS: u64 = 2;
/// Number of nodes that get requests.
const NODES: usize = 8;
/// Time for pulling the image and starting the pods.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for the nodes' service proxies to program the Service.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(250);

/// The spec of a pod that the Pod Security level `restricted` admits.
pub(super) fn restricted_pod(image: &str) -> Value {
    json!({
        "automountServiceAccountToken": false,
        "terminationGracePeriodSeconds": 1,
        "securityContext": {"runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{
            "name": "main", "image": image,
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}]})
}

/// Starts the web server, and returns the node ports at which it responds. The error says why there is none.
pub(super) async fn deploy(api: &Api, namespace: &str, image: &str) -> Result<Vec<SocketAddr>> {
    let nodes = node_addresses(&api.get(&format!("/api/v1/nodes?limit={NODES}")).await.context("list the nodes")?);
    if nodes.is_empty() {
        bail!("the cluster has no node with an IP address");
    }
    println!("starting {REPLICAS} pods of {image} behind a Service");
    let deployments = format!("/apis/apps/v1/namespaces/{namespace}/deployments");
    api.create(&deployments, &deployment(image)).await.context("create a Deployment")?;
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": NAME},
        "spec": {"type": "NodePort", "selector": {"app": NAME}, "ports": [{"port": PORT}]}});
    let service = api.create(&format!("/api/v1/namespaces/{namespace}/services"), &service).await;
    let port = service.context("create a Service")?["spec"]["ports"][0]["nodePort"].as_u64();
    let port = port.and_then(|port| u16::try_from(port).ok()).context("the Service got no node port")?;

    let (path, deadline) = (format!("{deployments}/{NAME}"), clock::now() + START_TIMEOUT);
    while !api.get(&path).await.is_ok_and(|deployment| deployment["status"]["availableReplicas"] == REPLICAS) {
        if clock::now() > deadline {
            bail!("pods of {image} are not ready after {START_TIMEOUT:?}; name a BusyBox image with --image");
        }
        clock::sleep(POLL).await;
    }
    reachable(&nodes.into_iter().map(|node| SocketAddr::new(node, port)).collect::<Vec<_>>()).await
}

/// Sends one HTTP request on a new connection. Any HTTP response is a success.
pub(super) async fn request(address: SocketAddr) -> io::Result<()> {
    let exchange = async {
        let (mut stream, mut start) = (TcpStream::connect(address).await?, [0; 5]);
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
        stream.read_exact(&mut start).await?;
        if &start == b"HTTP/" { Ok(()) } else { Err(io::Error::other("the response is not HTTP")) }
    };
    clock::timeout(PROBE_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn reachable(addresses: &[SocketAddr]) -> Result<Vec<SocketAddr>> {
    let deadline = clock::now() + ROUTE_TIMEOUT;
    loop {
        let responses = join_all(addresses.iter().map(|address| request(*address))).await;
        let working: Vec<_> =
            addresses.iter().zip(responses).filter(|(_, sent)| sent.is_ok()).map(|(at, _)| *at).collect();
        match (working.len(), clock::now() > deadline) {
            (0, true) => bail!("this machine reaches none of the node ports {addresses:?}"),
            (count, is_late) if is_late || count == addresses.len() => return Ok(working),
            _ => clock::sleep(POLL).await,
        }
    }
}

fn deployment(image: &str) -> Value {
    let (labels, mut spec) = (json!({"app": NAME}), restricted_pod(image));
    spec["volumes"] = json!([{"name": "empty", "emptyDir": {}}]);
    spec["topologySpreadConstraints"] = json!([{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": labels}}]);
    let container = &mut spec["containers"][0];
    // It serves an empty directory, because the node port may be reachable by others.
    container["command"] = json!(["httpd", "-f", "-p", PORT.to_string(), "-h", "/www"]);
    container["volumeMounts"] = json!([{"name": "empty", "mountPath": "/www"}]);
    container["readinessProbe"] = json!({"tcpSocket": {"port": PORT}, "periodSeconds": 1});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": NAME},
        "spec": {"replicas": REPLICAS, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": spec}}})
}

fn node_addresses(list: &Value) -> Vec<IpAddr> {
    let nodes = list["items"].as_array().into_iter().flatten();
    let addresses = nodes.filter_map(|node| node["status"]["addresses"].as_array()).flatten();
    addresses.filter_map(|address| address["address"].as_str()?.parse().ok()).collect()
}
