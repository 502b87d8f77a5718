"""The objects that both servers hold before each case, by path.

No node or pod has an address, so neither server can connect anywhere on behalf of a request.
"""

import base64
import functools
import subprocess
from typing import Any

from common import output

Object = dict[str, Any]
# Marks the objects that are compared, among those that a server creates by itself.
LABEL = "fixture"
RBAC = "rbac.authorization.k8s.io"
CLIENT_SIGNER = "kubernetes.io/kube-apiserver-client"
KINDS = {
    "v1": "Namespace Node Pod Secret ConfigMap ServiceAccount Service Endpoints PersistentVolume PersistentVolumeClaim ResourceQuota",
    "apiextensions.k8s.io/v1": "CustomResourceDefinition",
    "apps/v1": "Deployment",
    "batch/v1": "Job",
    "certificates.k8s.io/v1": "CertificateSigningRequest",
    "coordination.k8s.io/v1": "Lease",
    "example.com/v1": "Widget Gadget",
    "networking.k8s.io/v1": "Ingress",
    "policy/v1": "PodDisruptionBudget",
    f"{RBAC}/v1": "Role RoleBinding ClusterRole ClusterRoleBinding",
    "resource.k8s.io/v1": "ResourceSlice ResourceClaim",
    "storage.k8s.io/v1": "CSINode VolumeAttachment",
}
FIXTURES: dict[str, Object] = {}


def make(kind: str, key: str, **fields: Any) -> Object:
    """`key` is NAME or NAMESPACE/NAME."""
    namespace, _, name = key.rpartition("/")
    version = next(version for version, kinds in KINDS.items() if kind in kinds.split())
    metadata = {"name": name, "namespace": namespace or None, "labels": {LABEL: "true"}}
    return merged(merged({"apiVersion": version, "kind": kind}, {"metadata": metadata}), fields)


def merged(base: Any, patch: Any) -> Any:
    """Applies a JSON merge patch."""
    if not isinstance(patch, dict):
        return patch
    base = base if isinstance(base, dict) else {}
    result = base | {key: merged(base.get(key), value) for key, value in patch.items()}
    return {key: value for key, value in result.items() if value is not None}


def root_of(document: Object) -> str:
    return "/api/v1" if document["apiVersion"] == "v1" else f"/apis/{document['apiVersion']}"


def path_of(document: Object) -> str:
    kind, metadata = document["kind"].lower(), document["metadata"]
    plural = {"endpoints": "endpoints", "ingress": "ingresses"}.get(kind, kind + "s")
    scope = f"/namespaces/{metadata['namespace']}" if "namespace" in metadata else ""
    return f"{root_of(document)}{scope}/{plural}/{metadata['name']}"


def collection_of(path: str) -> str:
    return path.rpartition("/")[0]


def add(kind: str, key: str, **fields: Any) -> str:
    document = make(kind, key, **fields)
    FIXTURES[path_of(document)] = document
    return path_of(document)


def rule(verbs: str, group: str, resources: str, *names: str) -> Object:
    return {"verbs": verbs.split(), "apiGroups": [group], "resources": resources.split()} | ({"resourceNames": list(names)} if names else {})


def grant(role: str, user: str = "somebody", kind: str = "ClusterRole") -> Object:
    """The fields of a binding."""
    return {"roleRef": {"apiGroup": RBAC, "kind": kind, "name": role}, "subjects": [{"apiGroup": RBAC, "kind": "User", "name": user}]}


def pod_spec(**fields: Any) -> Object:
    return {"containers": [{"name": "c", "image": "image"}], "automountServiceAccountToken": False, **fields}


@functools.cache
def csr_spec(subject: str, signer: str) -> Object:
    command = "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /dev/null -subj"
    pem = output(*command.split(), subject, stderr=subprocess.DEVNULL)
    return {"request": base64.b64encode(pem.encode()).decode(), "signerName": signer, "usages": ["digital signature", "client auth"]}


def add_definition(kind: str, scope: str) -> str:
    plural = kind.lower() + "s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    subresources = {"status": {}, "scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema, "subresources": subresources}
    spec = {"group": "example.com", "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": [version]}
    return add("CustomResourceDefinition", f"{plural}.example.com", spec=spec)


def add_node(node: str) -> dict[str, str]:
    """Adds a Node, its pod, and one object of each kind that is related to them. Returns their paths by kind."""
    key, modes, size = f"a/{node}", ["ReadWriteOnce"], {"storage": "1Gi"}
    csi: Object = {"driver": "disks.example.com", "volumeHandle": node}
    csi |= {f"{use}SecretRef": {"namespace": "b", "name": f"{node}-{use.lower()}"} for use in ("nodeStage", "controllerPublish")}
    volumes = [
        {"name": "secret", "secret": {"secretName": node}},
        {"name": "map", "configMap": {"name": node}},
        {"name": "claim", "persistentVolumeClaim": {"claimName": node}},
        {"name": "token", "projected": {"sources": [{"serviceAccountToken": {"path": "token", "audience": "vault"}}]}},
    ]
    claims = [{"name": "gpu", "resourceClaimName": node}]
    paths = [
        add("Node", node),
        add("Lease", f"kube-node-lease/{node}"),
        add("CSINode", node, spec={"drivers": []}),
        add("ServiceAccount", key),
        add("Secret", key),
        add("ConfigMap", key),
        add("PersistentVolume", node, spec={"accessModes": modes, "capacity": size, "csi": csi, "claimRef": {"namespace": "a", "name": node}}),
        add("PersistentVolumeClaim", key, spec={"accessModes": modes, "resources": {"requests": size}, "volumeName": node, "storageClassName": ""}),
        add("VolumeAttachment", node, spec={"attacher": csi["driver"], "nodeName": node, "source": {"persistentVolumeName": node}}),
        add("ResourceSlice", node, spec={"driver": "gpu.example.com", "nodeName": node, "pool": {"name": node, "generation": 1, "resourceSliceCount": 1}}),
        add("ResourceClaim", key, spec={"devices": {}}),
        add("Pod", key, spec=pod_spec(nodeName=node, serviceAccountName=node, volumes=volumes, resourceClaims=claims)),
    ]
    return {FIXTURES[path]["kind"]: path for path in paths}


NAMESPACE = add("Namespace", "a")
OTHER_NAMESPACE = add("Namespace", "b")
add("Namespace", "baseline", metadata={"labels": {"pod-security.kubernetes.io/enforce": "baseline"}})
for _namespace in ("a", "b", "baseline"):
    add("ServiceAccount", f"{_namespace}/default")
DEFINITION = add_definition("Widget", "Namespaced")
add_definition("Gadget", "Cluster")
N1 = add_node("n1")
N2 = add_node("n2")
UNSCHEDULED_POD = add("Pod", "a/x", spec=pod_spec())
OTHER_SECRET = add("Secret", "b/x")
SERVICE = add("Service", "a/x", spec={"clusterIP": "None", "ipFamilyPolicy": "SingleStack", "ports": [{"port": 80}]})
ENDPOINTS = add("Endpoints", "a/x")
DEPLOYMENT = add("Deployment", "a/x", spec={"selector": {"matchLabels": {"app": "x"}}, "template": {"metadata": {"labels": {"app": "x"}}, "spec": pod_spec()}})
JOB = add("Job", "a/x", spec={"template": {"spec": pod_spec(restartPolicy="Never")}})
BUDGET = add("PodDisruptionBudget", "a/x", spec={"minAvailable": 1, "selector": {"matchLabels": {"app": "x"}}})
QUOTA = add("ResourceQuota", "a/x", spec={"hard": {"count/cronjobs.batch": "1"}})
INGRESS = add("Ingress", "a/x", spec={"ingressClassName": "other", "defaultBackend": {"service": {"name": "x", "port": {"number": 80}}}})
add("Ingress", "b/x", spec={"ingressClassName": "pintle", "rules": [{"host": "b.example"}], "tls": [{"hosts": ["b.example"], "secretName": "tls"}]})
LEASE = add("Lease", "a/n1")
CSR = add("CertificateSigningRequest", "x", spec=csr_spec("/CN=somebody", CLIENT_SIGNER))
ROLE = add("Role", "a/x", rules=[rule("get", "", "secrets")])
BINDING = add("RoleBinding", "a/x", **grant("x", kind="Role"))
CLUSTER_ROLE = add("ClusterRole", "x", rules=[rule("get", "", "secrets")])
CLUSTER_BINDING = add("ClusterRoleBinding", "x", **grant("cluster-admin"))
AGGREGATED_ROLE = add("ClusterRole", "aggregated", aggregationRule={"clusterRoleSelectors": [{"matchLabels": {"part": "true"}}]})
WIDGET = add("Widget", "a/x", spec={"replicas": 1})
GADGET = add("Gadget", "x", spec={"replicas": 1})
