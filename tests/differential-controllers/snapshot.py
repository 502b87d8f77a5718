"""Reduces objects to what both control planes must agree on, and lists the differences."""

import collections
import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

from objects import Object, image_of, is_terminating

# The descriptions of objects by `Kind/name`. Objects with generated names share a key.
Snapshot = dict[str, list[Object]]

NOISE = re.compile(r"message|uid|resourceVersion|observedGeneration|.*Time|.*Timestamp|timeAdded|ip")
ANNOTATIONS = re.compile(r"deployment|pv\.|batch.*/job-|volume\.|resource\.")
PROGRESSING = "status.conditions.Progressing"
SPEC_FIELDS = ("replicas", "volumeName", "claimRef", "taints", "nodeName")


def take(items: Iterable[Object], known: set[str]) -> Snapshot:
    """`known` has the uids of the previous snapshot, which tell a replaced object from one that stayed."""
    items = list(items)
    aliases = {item["metadata"]["name"]: alias(item) for item in items if "generateName" in item["metadata"]}
    snapshot = collections.defaultdict(list)
    for item in items:
        fields = describe(item) | {"new": item["metadata"]["uid"] not in known}
        snapshot[f"{item['kind']}/{alias(item)}"].append(clean(fields, aliases))
    return dict(snapshot)


def alias(item: Object) -> str:
    """Returns a name without random suffixes, hashes or times."""
    meta = item["metadata"]
    match item["kind"]:
        case "Pod" if "generateName" in meta:
            return item["spec"].get("hostname") or f"({image_of(item)})"
        case "ReplicaSet" | "ControllerRevision":
            return f"({image_of(item)})"
        case "Job":
            return re.sub(r"-\d{8}$", "", meta["name"])
        case "EndpointSlice" | "ResourceClaim":
            return meta["name"].rpartition("-")[0] + "-"
    return meta.get("generateName", meta["name"])[:50]


def describe(item: Object) -> Object:
    meta = item["metadata"]
    status = item.get("status", {})
    common = {
        "terminating": is_terminating(item),
        "finalizers": meta.get("finalizers"),
        "owners": [describe_owner(owner) for owner in meta.get("ownerReferences", [])],
        "labels": list(meta.get("labels", {})),
        "annotations": {key: value for key, value in meta.get("annotations", {}).items() if ANNOTATIONS.match(key)},
        "spec": {key: item.get("spec", {}).get(key) for key in SPEC_FIELDS},
        "status": status,
    }
    return common | fields_of_kind(item, status)


def describe_owner(owner: Object) -> str:
    return " ".join([owner["kind"], *(flag for flag in ("controller", "blockOwnerDeletion") if owner.get(flag))])


def fields_of_kind(item: Object, status: Object) -> Object:
    match item["kind"]:
        case "Pod":
            return fields_of_pod(item, status)
        case "ControllerRevision":
            return {"revision": item["revision"]}
        case "CronJob":
            return {"status": {"active": len(status.get("active", [])), "succeeded": "lastSuccessfulTime" in status}}
        case "Job":
            return {"started": "startTime" in status, "completed": "completionTime" in status}
        case "Node":
            return {"podCIDR": "podCIDR" in item["spec"], "status": {key: status.get(key) for key in ("conditions", "volumesAttached")}}
        case "EndpointSlice":
            return {"ports": item.get("ports"), "endpoints": [one | {"addresses": len(one["addresses"])} for one in item.get("endpoints") or []]}
        case "Endpoints":
            return {"subsets": item.get("subsets")}
        case "ConfigMap" | "Secret":
            return {"data": list(item.get("data", {}))}
        case "ClusterRole":
            return {"rules": item.get("rules")}
        case "CertificateSigningRequest":
            return {"status": status | {"certificate": "certificate" in status}}
    return {}


def fields_of_pod(pod: Object, status: Object) -> Object:
    conditions = {one["type"]: one for one in status.get("conditions", [])}
    fields = {
        "image": image_of(pod),
        "tolerations": len(pod["spec"].get("tolerations", [])),
        "status": {
            "phase": status["phase"],
            "ready": conditions.get("Ready", {}).get("status"),
            "disruption": conditions.get("DisruptionTarget", {}).get("reason"),
            "claims": [one["name"] for one in status.get("resourceClaimStatuses", [])],
        },
    }
    if "affinity" in pod["spec"]:
        # The rollout of a DaemonSet takes the nodes in any order.
        fields["spec"] = {}
    return fields


def clean(value: Any, aliases: dict[str, str]) -> Any:
    """Drops noise and zero values, sorts lists, and turns conditions into a map."""
    if isinstance(value, dict):
        members = {key: clean(one, aliases) for key, one in value.items() if not NOISE.fullmatch(key)}
        return {key: one for key, one in members.items() if one}
    if isinstance(value, list):
        if all(isinstance(one, dict) and {"type", "status"} <= one.keys() for one in value):
            return {one["type"]: f"{one['status']} {one.get('reason', '')}".strip() for one in value}
        return sorted((clean(one, aliases) for one in value), key=text)
    return aliases.get(value, value)


def text(value: Any) -> str:
    return json.dumps(value, sort_keys=True)


def differences(recorded: Snapshot, found: Snapshot) -> Iterator[str]:
    for key in sorted(recorded.keys() | found.keys()):
        expected = [certain_fields(key, flatten(one)) for one in recorded.get(key, [])]
        actual = [certain_fields(key, flatten(one)) for one in found.get(key, [])]
        missing = without(expected, actual)
        extra = without(actual, expected)
        for left, right in zip(missing, extra):
            for path in sorted(left.keys() | right.keys()):
                if left.get(path) != right.get(path):
                    yield f"{key} {path}: recorded {text(left.get(path))}, found {text(right.get(path))}"
        yield from (f"{key} is missing: {text(one)}" for one in missing[len(extra):])
        yield from (f"{key} is extra: {text(one)}" for one in extra[len(missing):])


def certain_fields(key: str, fields: Object) -> Object:
    """Drops what depends on a race upstream."""
    uncertain = []
    match key.partition("/")[0]:
        case "Job" if fields.get("status.conditions.SuccessCriteriaMet") == "True SuccessPolicy":
            # The remaining pods are deleted, and count as failed if a sync sees that before they lose their finalizer.
            uncertain = ["status.failed", "status.failedIndexes"]
        case "Deployment" if fields.get(PROGRESSING) in ("True NewReplicaSetCreated", "True FoundNewReplicaSet"):
            # These reasons stay if no later sync sees progress.
            return fields | {PROGRESSING: "True ReplicaSetUpdated"}
    return {path: value for path, value in fields.items() if path not in uncertain}


def without(items: list[Object], others: list[Object]) -> list[Object]:
    rest = list(items)
    for other in others:
        if other in rest:
            rest.remove(other)
    return sorted(rest, key=text)


def flatten(value: Any, path: str = "") -> Object:
    if not isinstance(value, dict):
        return {path.removeprefix("."): value}
    return {at: leaf for key, one in value.items() for at, leaf in flatten(one, f"{path}.{key}").items()}
