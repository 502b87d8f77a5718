"""The test cases: requests that are derived from the samples, the corpus and the reference's own schemas."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from libraries import yaml
from rest import APPLY_PATCH, JSON_PATCH, MERGE_PATCH, PROTOBUF, Client, Request
from mutations import ABSENT, FieldPath, Schema, Schemas, changed, merge_patch
from recording import Case
from unusual import ACCEPTS, DRY, REQUESTS

Object = dict[str, Any]
NAMESPACE = "sample"
TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
# Pod specs are validated by the same rules everywhere, so only these fields are changed in the samples' templates.
TEMPLATE_FIELDS = {"restartPolicy", "activeDeadlineSeconds", "image", "sample", "ephemeralContainers"}


class Generator:
    def __init__(self, reference: Client) -> None:
        self.reference = reference
        self.schemas = Schemas()
        self.resources: dict[str, list[Object]] = {}
        self.kinds: dict[tuple[str, str], Schema] = {}

    def cases(self, corpus: Path | None) -> Iterator[Case]:
        """Each case must have been sent to the reference before the next is taken: a CRD adds to its discovery."""
        own = samples()
        yield from self.setup(own)
        yield from self.listings(own)
        yield from unusual_requests()
        for sample in filter(is_stored, own):
            yield from self.whole(sample)
            yield from self.protobuf(sample)
        for sample in own:
            yield from self.sample_changes(sample)
        seen: set[tuple[str, FieldPath, str]] = set()
        for manifest in self.manifests(corpus) if corpus else ():
            for case in (*self.whole(manifest), *self.manifest_changes(manifest, seen)):
                case.is_from_corpus = True
                yield case

    def collection(self, document: Object) -> str:
        """The path of an object's collection; empty if the reference does not serve its kind."""
        version = document["apiVersion"]
        root = "/api/v1" if version == "v1" else f"/apis/{version}"
        if not self.resources.get(version):
            self.resources[version] = self.reference.get(root).get("resources", [])
        for resource in self.resources[version]:
            if resource["kind"] == document["kind"] and "/" not in resource["name"]:
                namespace = document["metadata"].get("namespace", NAMESPACE)
                return root + (f"/namespaces/{namespace}" if resource["namespaced"] else "") + "/" + resource["name"]
        return ""

    def schema(self, document: Object) -> Schema:
        version = document["apiVersion"]
        if (version, document["kind"]) not in self.kinds:
            root = "/api/v1" if version == "v1" else f"/apis/{version}"
            named = self.reference.get("/openapi/v3" + root)["components"]["schemas"]
            self.schemas.named.update(named)
            for schema in named.values():
                for gvk in schema.get("x-kubernetes-group-version-kind", []):
                    self.kinds[f"{gvk['group']}/{gvk['version']}".lstrip("/"), gvk["kind"]] = schema
        return self.kinds[version, document["kind"]]

    def setup(self, own: list[Object]) -> Iterator[Case]:
        namespaces = [("/api/v1/namespaces", name) for name in (NAMESPACE, "sample-limits")]
        for path, name in (*namespaces, (f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts", "default")):
            yield Case(f"setup {name}", Request("POST", path, {"metadata": {"name": name}}), "code", is_setup=True)
        for sample in filter(is_stored, own):
            yield Case(f"{title(sample)}: store", Request("POST", self.collection(sample), without_status(sample)), "object", is_setup=True)
            if sample["kind"] == "CustomResourceDefinition":
                root = f"/apis/{sample['spec']['group']}/v1"
                for path in (root, "/openapi/v3" + root):
                    yield Case(f"setup {path}", Request("GET", path), "code", is_setup=True)

    def listings(self, own: list[Object]) -> Iterator[Case]:
        for version in sorted({sample["apiVersion"] for sample in own} | {"authentication.k8s.io/v1"}):
            root = "/api/v1" if version == "v1" else f"/apis/{version}"
            yield Case(f"listing resources of {version}", Request("GET", root), "resources")
            yield Case(f"listing OpenAPI of {version}", Request("GET", "/openapi/v3" + root), "openapi")
        for plural in ("clusterroles", "roles", "clusterrolebindings", "rolebindings"):
            yield Case(f"listing {plural}", Request("GET", f"/apis/rbac.authorization.k8s.io/v1/{plural}"), "rbac")
        for sample in filter(is_stored, own):
            path = f"{self.collection(sample)}/{sample['metadata']['name']}"
            yield Case(f"{title(sample)}: table", Request("GET", path, accept=TABLE), "columns")

    def whole(self, document: Object) -> Iterator[Case]:
        """Creates an object as it is, and applies it."""
        new = renamed(without_status(document))
        collection = self.collection(new)
        path = f"{collection}/{new['metadata']['name']}"
        if self.reference.send(Request("GET", path)).code == 404:
            yield Case(f"{title(document)}: create", Request("POST", collection + DRY, new), "object")
            yield Case(f"{title(document)}: apply", Request("PATCH", f"{path}{DRY}&fieldManager=applier", new, APPLY_PATCH), "object")

    def protobuf(self, sample: Object) -> Iterator[Case]:
        """Asks for an object as protobuf, and sends the reference's encoding back."""
        encode = Request("POST", self.collection(sample) + DRY, renamed(without_status(sample)), accept=PROTOBUF)
        encoded = self.reference.send(encode)
        yield Case(f"{title(sample)}: protobuf response", encode, "protobuf")
        if encoded.ok:
            yield Case(f"{title(sample)}: protobuf request", Request("POST", encode.path, encoded.body["protobuf"], PROTOBUF), "object")

    def sample_changes(self, sample: Object) -> Iterator[Case]:
        stored = f"{self.collection(sample)}/{sample['metadata']['name']}"
        for path, value in self.changes(sample):
            if is_in_template(path) and path[-1] not in TEMPLATE_FIELDS:
                continue
            new, change = changed(sample, path, value), describe(path, value)
            if path[0] == "status":
                if len(path) > 1:
                    # Replaces the whole status, because only pintle has controllers that write to it.
                    patch = [{"op": "add", "path": "/status", "value": new["status"]}]
                    yield Case(f"{title(sample)}: status {change}", Request("PATCH", f"{stored}/status{DRY}", patch, JSON_PATCH), "status")
                continue
            yield self.create(sample, path, value)
            if is_stored(sample) and path[0] != "metadata" and (sample["kind"] != "Pod" or len(path) < 3):
                yield Case(f"{title(sample)}: update {change}", Request("PATCH", stored + DRY, merge_patch(sample, new), MERGE_PATCH), "update")

    def manifest_changes(self, manifest: Object, seen: set[tuple[str, FieldPath, str]]) -> Iterator[Case]:
        """Like the changes of samples, but only creations, and each for only one manifest."""
        if manifest["kind"] == "CustomResourceDefinition":
            return
        for path, value in self.changes(manifest):
            key = ("template" if is_in_template(path) else manifest["kind"], tuple(step for step in path if isinstance(step, str)), repr(value))
            if path[0] != "status" and key not in seen:
                seen.add(key)
                yield self.create(manifest, path, value)

    def changes(self, document: Object) -> Iterator[tuple[FieldPath, Any]]:
        for path, value in self.schemas.changes(document, self.schema(document)):
            # Apart from names and finalizers, the rules for metadata are the same for all kinds.
            if path[0] != "metadata" or document["kind"] in ("ConfigMap", "Thing", "Pod") or path[1:2] in (("name",), ("finalizers",)):
                yield path, value

    def create(self, document: Object, path: FieldPath, value: Any) -> Case:
        new = without_status(changed(renamed(document), path, value))
        return Case(f"{title(document)}: create {describe(path, value)}", Request("POST", self.collection(document) + DRY, new), "object")

    def manifests(self, corpus: Path) -> Iterator[Object]:
        for file in sorted(corpus.rglob("*.y*ml")):
            for text in re.split(r"(?m)^---.*$", file.read_text()):
                try:
                    # Through JSON, which turns YAML's dates into strings.
                    document = json.loads(json.dumps(yaml.load(text, LOADER), default=str))
                except yaml.YAMLError:
                    # Some sets contain templates.
                    continue
                if isinstance(document, dict) and {"apiVersion", "kind"} <= document.keys() and "name" in (document.get("metadata") or {}):
                    document["metadata"].pop("namespace", None)
                    if self.collection(document):
                        yield document


def samples() -> list[Object]:
    # Through JSON, so that objects do not share what YAML's anchors refer to.
    objects: list[Object] = json.loads(json.dumps(yaml.load(Path(__file__).with_name("samples.yaml").read_text(), LOADER)["objects"]))
    for sample in objects:
        sample.setdefault("metadata", {}).setdefault("name", "sample")
    return objects


def unusual_requests() -> Iterator[Case]:
    for method, short, *rest in REQUESTS:
        path = short.replace("~", f"/api/v1/namespaces/{NAMESPACE}").replace("^", f"/apis/apps/v1/namespaces/{NAMESPACE}")
        view = "update" if method in ("POST", "PUT", "PATCH") or path.endswith("/scale") else "code"
        yield Case(f"request {method} {short[:120]} {json.dumps(rest) if rest else ''}".strip(), Request(method, path, *rest), view)
    for accept in ACCEPTS:
        for path in (f"/api/v1/namespaces/{NAMESPACE}/configmaps/sample", f"/apis/sample.example.com/v1/namespaces/{NAMESPACE}/things"):
            yield Case(f"request GET {path} as {accept}", Request("GET", path, accept=accept), "code")


def title(document: Object) -> str:
    return f"{document['kind']} {document['metadata']['name']}".strip()


def describe(path: FieldPath, value: Any) -> str:
    where = "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in path)[1:]
    return where + (" removed" if value is ABSENT else " = " + json.dumps(value)[:60])


def is_stored(document: Object) -> bool:
    return not document["kind"].endswith("Review")


def is_in_template(path: FieldPath) -> bool:
    return any(path[at : at + 2] == ("template", "spec") for at in range(len(path) - 2))


def without_status(document: Object) -> Object:
    return {key: value for key, value in document.items() if key != "status"}


def renamed(document: Object) -> Object:
    """Gives a sample another name, so that it can be created beside the stored one."""
    name = document["metadata"]["name"]
    if document["kind"] == "IPAddress":
        return changed(document, ("metadata", "name"), "203.0.113.8")
    return changed(document, ("metadata", "name"), "new") if name.startswith("sample") else document
