"""The resources that a server stores, with their schemas."""

from dataclasses import dataclass
from typing import Any

from mutations import Schema, Schemas
from rest import Client

Object = dict[str, Any]


@dataclass(frozen=True)
class Resource:
    api_version: str
    kind: str
    plural: str
    is_namespaced: bool
    has_status: bool

    def collection(self, namespace: str = "") -> str:
        scope = f"/namespaces/{namespace}" if namespace and self.is_namespaced else ""
        return f"{root(self.api_version)}{scope}/{self.plural}"


class Catalog:
    def __init__(self, client: Client) -> None:
        self.client = client
        self.schemas = Schemas()
        self.resources: dict[tuple[str, str], Resource] = {}
        self.schema: dict[Resource, Schema] = {}
        self.discover("v1")
        for group in client.get("/apis")["groups"]:
            for version in group["versions"]:
                self.discover(version["groupVersion"])

    def find(self, document: Object) -> Resource | None:
        """None until the server serves the object's kind."""
        key = document["apiVersion"], document["kind"]
        if self.resources.get(key) not in self.schema:
            self.discover(document["apiVersion"])
        return self.resources.get(key) if self.resources.get(key) in self.schema else None

    def discover(self, api_version: str) -> None:
        listed = {entry["name"]: entry for entry in self.client.get(root(api_version)).get("resources", [])}
        named = self.client.get("/openapi/v3" + root(api_version)).get("components", {}).get("schemas", {})
        self.schemas.named.update(named)
        by_kind = {
            gvk["kind"]: schema
            for schema in named.values()
            for gvk in schema.get("x-kubernetes-group-version-kind", [])
            if f"{gvk['group']}/{gvk['version']}".lstrip("/") == api_version
        }
        for name, entry in listed.items():
            if {"create", "list"} <= set(entry["verbs"]):
                resource = Resource(api_version, entry["kind"], name, entry["namespaced"], f"{name}/status" in listed)
                self.resources[api_version, resource.kind] = resource
                if resource.kind in by_kind:
                    self.schema[resource] = by_kind[resource.kind]


def root(api_version: str) -> str:
    return "/api/v1" if api_version == "v1" else f"/apis/{api_version}"
