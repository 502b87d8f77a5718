//! The objects that `kubeadm init` leaves for `kubeadm join`. They are created on request, because they let anonymous
//! clients read `cluster-info`.
//!
//! Invariant: an existing object is never changed. It may be an imported cluster's, or an administrator's.

use anyhow::{Context, Result};
use http::Method;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_apiserver::skew::GIT_VERSION;
use pintle_cluster::errors::internal;
use pintle_common::pki;
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::Routes;
use crate::networks;
use crate::server::ServerConfig;

const RBAC: &str = "rbac.authorization.k8s.io";
const JOINING: &str = "system:bootstrappers";

impl Routes {
    /// Returns the arguments of `kubeadm join`, without the token.
    pub(super) async fn prepare_kubeadm(&self, user: &UserInfo) -> Result<Vec<String>, Status> {
        let endpoint = self.config.public_api().map_err(internal)?;
        for (collection, object) in objects(&self.config, &endpoint).map_err(internal)? {
            match self.coordinator.call(user, Method::POST, &collection, &object).await {
                Err(status) if status.code != 409 => return Err(status),
                _ => (),
            }
        }
        let hashes = key_hashes(&self.parts().identity.authority().certificate).map_err(internal)?;
        let pins = hashes.into_iter().flat_map(|hash| ["--discovery-token-ca-cert-hash".to_owned(), hash]);
        Ok([endpoint].into_iter().chain(pins).collect())
    }
}

/// kubeadm pins the CA's public key. During a rotation there are two.
fn key_hashes(ca_pem: &str) -> Result<Vec<String>> {
    let hash = |der: &[u8]| {
        let (_, certificate) = X509Certificate::from_der(der).context("parse the CA certificate")?;
        Ok(format!("sha256:{}", hex::encode(ring::digest::digest(&ring::digest::SHA256, certificate.public_key().raw))))
    };
    pki::certificates(ca_pem)?.iter().map(|certificate| hash(certificate)).collect()
}

/// Each object, with the path of its collection.
fn objects(config: &ServerConfig, endpoint: &str) -> Result<Vec<(String, Value)>> {
    let cluster = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration",
        "kubernetesVersion": GIT_VERSION.split('+').next(), "controlPlaneEndpoint": endpoint,
        "networking": {
            "dnsDomain": config.cluster_domain, "podSubnet": config.cluster_cidr, "serviceSubnet": config.service_cidr,
        },
    });
    let kubelet = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": {"enabled": false}, "webhook": {"enabled": true},
            "x509": {"clientCAFile": "/etc/kubernetes/pki/ca.crt"},
        },
        "authorization": {"mode": "Webhook"},
        "cgroupDriver": "systemd",
        "clusterDNS": [networks::service_address(&config.service_cidr, networks::CLUSTER_DNS)?],
        "clusterDomain": config.cluster_domain,
        "rotateCertificates": true,
        // Servers refuse the self-signed certificate that a kubelet has otherwise.
        "serverTLSBootstrap": true,
    });
    let config_map = |name: &str, key: &str, document: Value| {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name},
            "data": {key: format!("{document:#}\n")}});
        ("/api/v1/namespaces/kube-system/configmaps".to_owned(), object)
    };
    let mut objects = vec![
        config_map("kubeadm-config", "ClusterConfiguration", cluster),
        config_map("kubelet-config", "kubelet", kubelet),
    ];
    let may_get = |resource: &str, names: &[&str]| json!({"apiGroups": [""], "resources": [resource], "resourceNames": names, "verbs": ["get"]});
    let configuration = may_get("configmaps", &["kubeadm-config", "kubelet-config", "kube-proxy"]);
    objects.extend(grant(Some("kube-system"), configuration, &[JOINING, "system:nodes"]));
    objects.extend(grant(Some("kube-public"), may_get("configmaps", &["cluster-info"]), &["system:unauthenticated"]));
    objects.extend(grant(None, may_get("nodes", &[]), &[JOINING]));
    Ok(objects)
}

/// A role with one rule, and its binding to `groups`.
fn grant(namespace: Option<&str>, rule: Value, groups: &[&str]) -> [(String, Value); 2] {
    const NAME: &str = "pintle:kubeadm-join";
    let (scope, kind) =
        namespace.map_or((String::new(), "ClusterRole"), |name| (format!("/namespaces/{name}"), "Role"));
    let subjects: Vec<Value> =
        groups.iter().map(|group| json!({"apiGroup": RBAC, "kind": "Group", "name": group})).collect();
    let binding = json!({"roleRef": {"apiGroup": RBAC, "kind": kind, "name": NAME}, "subjects": subjects});
    [(kind.to_owned(), json!({"rules": [rule]})), (format!("{kind}Binding"), binding)].map(|(kind, mut object)| {
        let collection = format!("/apis/{RBAC}/v1{scope}/{}s", kind.to_lowercase());
        object["apiVersion"] = format!("{RBAC}/v1").into();
        (object["kind"], object["metadata"]) = (kind.into(), json!({"name": NAME}));
        (collection, object)
    })
}
