"""The kinds that scenarios use, their paths, and parts of manifests."""

import re
import time
from typing import Any

Object = dict[str, Any]


def kinds(by_version: dict[str, str]) -> dict[str, str]:
    return {kind: version for version, names in by_version.items() for kind in names.split()}


NAMESPACED = kinds({
    "v1": "Pod Service Endpoints ConfigMap Secret ServiceAccount PersistentVolumeClaim ResourceQuota ReplicationController",
    "apps/v1": "Deployment ReplicaSet StatefulSet DaemonSet ControllerRevision",
    "autoscaling/v2": "HorizontalPodAutoscaler",
    "batch/v1": "Job CronJob",
    "discovery.k8s.io/v1": "EndpointSlice",
    "policy/v1": "PodDisruptionBudget",
    "resource.k8s.io/v1": "ResourceClaim ResourceClaimTemplate",
})
COMPARED = NAMESPACED | kinds({
    "v1": "Namespace Node PersistentVolume",
    "certificates.k8s.io/v1": "CertificateSigningRequest",
    "networking.k8s.io/v1": "ServiceCIDR",
    "rbac.authorization.k8s.io/v1": "ClusterRole",
    "storage.k8s.io/v1": "VolumeAttachment VolumeAttributesClass",
    "storagemigration.k8s.io/v1": "StorageVersionMigration",
})
API_VERSIONS = COMPARED | kinds({
    "admissionregistration.k8s.io/v1": "ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding",
    "apiextensions.k8s.io/v1": "CustomResourceDefinition",
    "resource.k8s.io/v1": "DeviceTaintRule ResourceSlice",
    "storage.k8s.io/v1": "StorageClass CSINode",
})

APP = {"app": "a"}
CLAIM: Object = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
DRIVER = "csi.example.com"
# A finalizer that no controller removes.
HOLD = "example.com/hold"
# Assigns an object to a scenario if neither its namespace nor its name can.
SCENARIO_LABEL = "example.com/scenario"
# Runs the pods that ask for no other node.
SHARED_NODE = "shared"


def url(kind: str, namespace: str = "", name: str = "") -> str:
    version = API_VERSIONS[kind]
    plural = "endpoints" if kind == "Endpoints" else re.sub("y$", "ie", re.sub("s$", "se", kind.lower())) + "s"
    scope = f"/namespaces/{namespace}" if namespace and kind in NAMESPACED else ""
    return f"/{'api' if version == 'v1' else 'apis'}/{version}{scope}/{plural}/{name}".rstrip("/")


def stamp(ago: float = 0, fraction: str = "") -> str:
    return time.strftime(f"%Y-%m-%dT%H:%M:%S{fraction}Z", time.gmtime(time.time() - ago))


def name_of(item: Object) -> str:
    return item["metadata"]["name"]


def is_terminating(item: Object) -> bool:
    return "deletionTimestamp" in item["metadata"]


def is_ready(pod: Object) -> bool:
    return pod["status"]["containerStatuses"][0]["ready"]


def image_of(item: Object) -> str:
    """Returns the image of a pod, a workload or a ControllerRevision."""
    spec = item.get("data", item)["spec"]
    pod = spec["template"]["spec"] if "template" in spec else spec
    return pod["containers"][0]["image"]


def template(image: str, **spec: Any) -> Object:
    base = {"schedulerName": "harness", "automountServiceAccountToken": False, "containers": [{"name": "c", "image": image}]}
    return {"metadata": {"labels": APP}, "spec": base | spec}


def owned_by(*owners: Object, blocks: bool = True) -> Object:
    def reference(owner: Object) -> Object:
        identity = {"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name_of(owner), "uid": owner["metadata"]["uid"]}
        return identity | {"blockOwnerDeletion": blocks}

    return {"ownerReferences": [reference(owner) for owner in owners]}


def yearly_schedule() -> str:
    """Returns a schedule whose last and next runs are months away."""
    return f"0 0 1 {(time.gmtime().tm_mon + 5) % 12 + 1} *"
