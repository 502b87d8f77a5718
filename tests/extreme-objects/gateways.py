"""The Gateway API: CRDs for the fields of the sample objects, and requests to the generated routes."""

import contextlib
import http.client
from collections.abc import Iterator
from typing import Any

from catalog import Object
from mutations import Schema
from rest import MERGE_PATCH, Client, Request

GROUP = "gateway.networking.k8s.io"
PLURALS = {"GatewayClass": "gatewayclasses", "Gateway": "gateways", "HTTPRoute": "httproutes", "ReferenceGrant": "referencegrants"}
# By FIELD or PARENT.FIELD.
CONSTRAINTS: dict[str, Schema] = {
    # Decoding relies on these, which the published CRDs have too.
    "port": {"minimum": 1, "maximum": 65535},
    "weight": {"minimum": 0, "maximum": 1_000_000},
    "statusCode": {"enum": [301, 302, 303, 307, 308]},
    "observedGeneration": {"format": "int64"},
    "lastTransitionTime": {"format": "date-time"},
    "conditions": {"required": ["type", "status", "reason", "message", "lastTransitionTime"]},
    # Without these, hardly any generated route would reach an agent.
    "spec.listeners": {"required": ["name", "port", "protocol"]},
    "protocol": {"enum": ["HTTP", "HTTPS", "TCP"]},
    "filters.type": {"enum": ["RequestHeaderModifier", "ResponseHeaderModifier", "RequestRedirect", "URLRewrite"]},
    "path.type": {"enum": ["Exact", "PathPrefix", "ReplaceFullPath", "ReplacePrefixMatch"]},
}
# A request for each rule of the sample route, and its status. The backend has no pods.
PATHS = {"/rewrite/a?a=a": 503, "/redirect/a": 301, "/exact": 302}


def crds(samples: list[Object]) -> Iterator[Object]:
    for kind, plural in PLURALS.items():
        sample = next(one for one in samples if one["kind"] == kind)
        version = {
            "name": sample["apiVersion"].split("/")[1],
            "served": True,
            "storage": True,
            "schema": {"openAPIV3Schema": schema_of([{key: sample[key] for key in ("spec", "status") if key in sample}])},
            "subresources": {"status": {}} if "status" in sample else {},
        }
        scope = "Cluster" if kind == "GatewayClass" else "Namespaced"
        yield {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{GROUP}", "annotations": {"api-approved.kubernetes.io": "unapproved, for tests"}},
            "spec": {"group": GROUP, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": [version]},
        }


def schema_of(values: list[Any], parent: str = "", name: str = "") -> Schema:
    """The schema of the field `name`, with every member that one of its `values` has."""
    schema: Schema
    if isinstance(values[0], list):
        return {"type": "array", "items": schema_of([item for value in values for item in value], parent, name)}
    if isinstance(values[0], dict):
        keys = sorted({key for value in values for key in value})
        schema = {"type": "object", "properties": {key: schema_of([value[key] for value in values if key in value], name, key) for key in keys}}
    else:
        schema = {"type": "integer", "format": "int32"} if isinstance(values[0], int) else {"type": "string"}
    return {**schema, **CONSTRAINTS.get(name, {}), **CONSTRAINTS.get(f"{parent}.{name}", {})}


def services(client: Client, namespaces: list[str]) -> Iterator[str]:
    """The paths of the Services through which agents get the Gateways of these namespaces."""
    collection = "/api/v1/namespaces/kube-system/services"
    for service in client.get(collection)["items"]:
        if service["metadata"].get("annotations", {}).get("pintle.io/gateway", "").split("/")[0] in namespaces:
            yield f"{collection}/{service['metadata']['name']}"


def request_routes(client: Client, namespaces: list[str]) -> set[int]:
    """Sends requests to each port of these namespaces' Gateways on the node w1. Returns the statuses of the responses."""
    node = next(one["address"] for one in client.get("/api/v1/nodes/w1")["status"]["addresses"] if one["type"] == "InternalIP")
    statuses = set()
    for service in services(client, namespaces):
        # Of the Gateways with the same port, only one gets the node's address.
        patched = client.send(Request("PATCH", service, {"spec": {"allocateLoadBalancerNodePorts": True}}, MERGE_PATCH))
        for port in patched.body["spec"]["ports"] if patched.ok else ():
            for path in PATHS:
                # The agent may not have opened the port yet.
                with contextlib.suppress(OSError), contextlib.closing(http.client.HTTPConnection(node, port["nodePort"], timeout=5)) as connection:
                    connection.request("GET", path, headers={"Host": "a.example.com", "a": "a"})
                    statuses.add(connection.getresponse().status)
    return statuses
