//! The objects besides roles that every cluster has, as values.

use pintle_api::codec::{self, Encoding};
use pintle_api::ingress;
use serde_json::{Value, json};

use crate::auth::authn::proxied::SERVER_NAME;
use crate::config::Config;

pub(super) const NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];

/// Name, value and description of the built-in priority classes.
const PRIORITIES: [(&str, i64, &str); 2] = [
    (
        "system-node-critical",
        2_000_001_000,
        "Used for system critical pods that must not be moved from their current node.",
    ),
    (
        "system-cluster-critical",
        2_000_000_000,
        "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
    ),
];

pub(super) fn namespace(name: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } })
}

pub(super) fn priority_classes() -> Vec<Value> {
    let class = |(name, value, description): (&str, i64, &str)| {
        json!({
            "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": { "name": name },
            "value": value, "description": description, "globalDefault": false,
            "preemptionPolicy": "PreemptLowerPriority",
        })
    };
    PRIORITIES.into_iter().map(class).collect()
}

/// The default StorageClass, unless a user makes another one the default. It provisions directories on the node of a
/// PVC's first pod.
pub(super) fn storage_class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": { "name": "local", "annotations": { "storageclass.kubernetes.io/is-default-class": "true" } },
        "provisioner": "pintle.io/local", "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    })
}

/// The IngressClass that the agents serve. It is the default only if it is the cluster's `first` class, because
/// existing controllers may already serve Ingresses without a class.
pub(super) fn ingress_class(first: bool) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": { "name": "pintle", "annotations": {
            "ingressclass.kubernetes.io/is-default-class": first.to_string(),
            ingress::hosts::OWNERSHIP: "Strict",
            ingress::class_options::POLICY_MODE: "Enforce",
            ingress::class_options::AUTH_URL_POLICY: "Enforce",
        } },
        "spec": { "controller": ingress::CONTROLLER },
    })
}

/// The Service `default/kubernetes`, through which pods reach the API.
pub(super) fn kubernetes_service(config: &Config) -> Value {
    let ip = config.kubernetes_service_ip.to_string();
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": "kubernetes", "namespace": "default",
            "labels": { "component": "apiserver", "provider": "kubernetes" },
        },
        "spec": {
            "type": "ClusterIP", "clusterIP": ip, "clusterIPs": [ip], "sessionAffinity": "None",
            "ipFamilies": [pintle_api::family::Family::of(config.kubernetes_service_ip).name()], "ipFamilyPolicy": "SingleStack",
            "ports": [{
                "name": "https", "protocol": "TCP", "port": 443, "targetPort": config.advertise.port(),
            }],
        },
    })
}

/// The default ServiceCIDR.
pub(super) fn service_range(config: &Config) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": { "name": "kubernetes" },
        "spec": { "cidrs": pintle_api::family::parts(&config.service_cidr).collect::<Vec<_>>() },
    })
}

/// The ConfigMaps `cluster-info`, for joining nodes, and `extension-apiserver-authentication`, for aggregated API
/// servers.
/// `endpoint` is the address that joining nodes use; without one it is this server's.
pub(super) fn config_maps(config: &Config, ca_pem: &str, endpoint: Option<String>) -> Vec<Value> {
    let server = (config.peers)().into_iter().find(|peer| peer.id == config.server_id);
    let address = endpoint.or(server.map(|peer| peer.api_addr)).unwrap_or_else(|| config.advertise.to_string());
    let kubeconfig = json!({
        "apiVersion": "v1", "kind": "Config", "preferences": {}, "contexts": [], "users": [], "current-context": "",
        "clusters": [{ "name": "", "cluster": {
            "server": format!("https://{address}"),
            "certificate-authority-data": base64_of(ca_pem),
        } }],
    });
    vec![
        json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "name": "cluster-info", "namespace": "kube-public" },
            "data": { "kubeconfig": kubeconfig.to_string() },
        }),
        json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "name": "extension-apiserver-authentication", "namespace": "kube-system" },
            "data": extension_authentication(config, ca_pem),
        }),
    ]
}

/// The `controlPlaneEndpoint` in the ConfigMap `kubeadm-config`, with its port. A kubelet knows only the address that
/// it joined with, so that must be the one that outlives a server.
pub(super) fn control_plane_endpoint(kubeadm_config: &Value) -> Option<String> {
    let text = kubeadm_config["data"]["ClusterConfiguration"].as_str()?;
    let configuration = codec::parse(Encoding::Yaml, text.as_bytes()).ok()?;
    let url = url::Url::parse(&format!("tcp://{}", configuration["controlPlaneEndpoint"].as_str()?)).ok()?;
    Some(format!("{}:{}", url.host_str()?, url.port().unwrap_or(6443)))
}

/// Tells aggregated API servers how to authenticate requests: by client certificate, or by request headers from one of
/// our servers. Both use the same CA, so the servers are listed by name.
fn extension_authentication(config: &Config, ca_pem: &str) -> Value {
    let mut servers: Vec<String> = (config.peers)().iter().map(|peer| format!("{SERVER_NAME}{}", peer.name)).collect();
    if servers.is_empty() {
        servers.push(format!("{SERVER_NAME}{}", config.server_name)); // an empty list would allow any name
    }
    servers.sort();
    json!({
        "client-ca-file": ca_pem,
        "requestheader-client-ca-file": ca_pem,
        "requestheader-allowed-names": json!(servers).to_string(),
        "requestheader-username-headers": r#"["X-Remote-User"]"#,
        "requestheader-uid-headers": r#"["X-Remote-Uid"]"#,
        "requestheader-group-headers": r#"["X-Remote-Group"]"#,
        "requestheader-extra-headers-prefix": r#"["X-Remote-Extra-"]"#,
    })
}

fn base64_of(text: &str) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(text)
}
