//! The Gateway API for test clusters, with minimal CRDs instead of the published ones.

use serde_json::json;

use crate::Cluster;

/// Installs the CRDs, and waits for the GatewayClass `pintle`.
pub fn install(cluster: &Cluster) {
    let file = cluster.file("definitions.json", crds().as_bytes());
    cluster.kubectl(&["apply", "-f", file.to_str().expect("path")]).ok();
    cluster.until("a class", 30, || {
        let class =
            cluster.kubectl(&["get", "gatewayclass", "pintle", "-o", "jsonpath={.status.conditions[0].status}"]);
        (class.stdout == "True").then_some(())
    });
}

/// The Gateway API's CRDs, without their schemas.
fn crds() -> String {
    let kinds = [
        ("GatewayClass", "gatewayclasses", "v1", "Cluster"),
        ("Gateway", "gateways", "v1", "Namespaced"),
        ("HTTPRoute", "httproutes", "v1", "Namespaced"),
        ("ReferenceGrant", "referencegrants", "v1beta1", "Namespaced"),
    ];
    let define = |(kind, plural, version, scope): (&str, &str, &str, &str)| {
        let (group, singular) = ("gateway.networking.k8s.io", kind.to_lowercase());
        // As in the published CRDs, the status has a default until a controller has processed the object.
        let status =
            json!({ "type": "object", "default": { "conditions": [] }, "x-kubernetes-preserve-unknown-fields": true });
        let schema = json!({ "openAPIV3Schema": {
            "type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": { "status": status } } });
        let version = json!({ "name": version, "served": true, "storage": true, "schema": schema, "subresources": { "status": {} } });
        // CRDs in a `k8s.io` group need this annotation.
        let approved = json!({ "api-approved.kubernetes.io": "https://github.com/kubernetes-sigs/gateway-api" });
        json!({ "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.{group}"), "annotations": approved },
            "spec": { "group": group, "scope": scope, "versions": [version],
                "names": { "kind": kind, "plural": plural, "singular": singular } } })
    };
    json!({ "apiVersion": "v1", "kind": "List", "items": kinds.map(define) }).to_string()
}
