//! Compares a joining node's pod and Service CIDRs with those of its cluster. With other CIDRs the node would become
//! Ready, and its pods would reach neither Services nor the pods of other nodes.

use std::net::IpAddr;

use anyhow::Result;
use ipnet::IpNet;
use pintle_node::NetworkOptions;
use serde_json::Value;

use super::client::Client;
use crate::networks::cidrs;

/// Compares the CIDRs, using only objects that a node may read. Returns the difference as the beginning of a sentence.
pub(super) async fn mismatch(client: &Client, network: &NetworkOptions) -> Result<Option<String>> {
    let service = client.object("/api/v1/namespaces/default/services/kubernetes").await?.unwrap_or_default();
    let nodes = client.object("/api/v1/nodes?limit=10").await?.unwrap_or_default();
    let pods = pod_mismatch(&network.cluster_cidr, &nodes).filter(|_| network.own);
    Ok(service_mismatch(&network.service_cidr, &service).or(pods))
}

fn service_mismatch(service_cidr: &str, service: &Value) -> Option<String> {
    let address: IpAddr = service["spec"]["clusterIP"].as_str()?.parse().ok()?;
    let is_inside = cidrs(service_cidr).any(|network| network.contains(&address));
    (!is_inside).then(|| format!("the cluster's Service kubernetes has {address}, outside service-cidr {service_cidr}"))
}

/// One node within the network is enough: an administrator may have given others a range by hand.
fn pod_mismatch(cluster_cidr: &str, nodes: &Value) -> Option<String> {
    let ranges = nodes["items"].as_array()?.iter().filter_map(|node| node["spec"]["podCIDR"].as_str()?.parse().ok());
    let ranges: Vec<IpNet> = ranges.collect();
    let first = ranges.first()?;
    let is_inside = ranges.iter().any(|range| cidrs(cluster_cidr).any(|network| network.contains(range)));
    (!is_inside).then(|| format!("the cluster has pods in {first}, outside cluster-cidr {cluster_cidr}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_api_service_must_be_in_the_service_network() {
        let service = json!({"spec": {"clusterIP": "10.43.0.1"}});
        assert_eq!(service_mismatch("10.43.0.0/16,fd00::/108", &service), None);
        assert!(service_mismatch("10.96.0.0/16", &service).is_some_and(|text| text.contains("10.43.0.1")));
        assert_eq!(service_mismatch("10.96.0.0/16", &Value::Null), None, "a new cluster may not have it yet");
    }

    #[test]
    fn some_node_must_be_in_the_pod_network() {
        let node = |range: &str| json!({"spec": {"podCIDR": range}});
        let nodes = json!({"items": [{"spec": {}}, node("192.168.5.0/24"), node("10.42.1.0/24")]});
        assert_eq!(pod_mismatch("10.42.0.0/16", &nodes), None);
        assert!(pod_mismatch("10.244.0.0/16", &nodes).is_some_and(|text| text.contains("192.168.5.0/24")));
        assert_eq!(pod_mismatch("10.244.0.0/16", &json!({"items": []})), None, "the first node");
    }
}
