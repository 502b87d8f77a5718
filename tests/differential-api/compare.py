"""Compares two responses to the same request. Pure.

A response is first reduced to an `Outcome`: what a client may rely on, without the values that no two clusters share.
"""

import base64
import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from rest import USER_AGENT, Response

Facts = dict[str, Any]
VOLATILE_PATH = re.compile(
    r"metadata\.(uid|resourceVersion|creationTimestamp|deletionTimestamp|managedFields)\b|[tT]ransitionTime$|lastUpdateTime$|timeAdded$"
    r"|^details\.uid$|^status\.(token|expirationTimestamp|reason)$|^spec\.(username|groups|extra)\b"
)
UID = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
VOLATILE_TEXT = re.compile(rf"{UID}|(?<=kube-api-access-)\w{{5}}|\b10\.96\.\d+\.\d+|X509SHA256=\w+")
# Only pintle runs controllers, which write these.
WRITTEN_BY_CONTROLLERS = re.compile(r"^status\b|^metadata\.(annotations|finalizers|labels|generation)\b|^spec\.taints|f:taints")
# The reference picks ports just above its range for dry runs.
NODE_PORTS = range(30000, 32800)


@dataclass
class Outcome:
    code: int
    # Of a rejection: its text, which is shown but not compared, and the fields that it names.
    message: str
    fields: list[str]
    warnings: list[str]
    # Of an accepted request: values by path.
    facts: Facts

    @property
    def ok(self) -> bool:
        return 200 <= self.code < 300


@dataclass(frozen=True)
class Difference:
    # accepted (but invalid), rejected (but valid), code, field, warning or value
    category: str
    text: str


def outcome(response: Response, view: str) -> Outcome:
    body = response.body
    if response.ok:
        return Outcome(response.code, "", [], sorted(VOLATILE_TEXT.sub("*", text) for text in response.warnings), VIEWS[view](body))
    fields = [cause.get("field", "") for cause in (body.get("details") or {}).get("causes") or []]
    return Outcome(response.code, str(body.get("message", ""))[:400], fields[:20], [], {})


def differences(expected: Outcome, actual: Outcome, view: str) -> Iterator[Difference]:
    theirs, ours = (f"{one.code} {one.message}".strip() for one in (expected, actual))
    if actual.ok and not expected.ok:
        yield Difference("accepted", f"reference: {theirs}")
    elif expected.ok and not actual.ok:
        yield Difference("rejected", f"pintle: {ours}")
    elif expected.code != actual.code:
        yield Difference("code", f"reference: {theirs} | pintle: {ours}")
    elif not expected.ok:
        # One mistake often causes further errors. The first is the one that users read.
        if expected.fields and expected.fields[0] not in actual.fields[:20]:
            yield Difference("field", f"reference: {theirs} | pintle: {ours}")
    else:
        for who, one, other in (("reference", expected, actual), ("pintle", actual, expected)):
            yield from (Difference("warning", f"only {who}: {text}") for text in one.warnings if text not in other.warnings)
        # pintle has additional resources, roles and columns.
        paths = expected.facts.keys() if view in LISTINGS else expected.facts.keys() | actual.facts.keys()
        for path in sorted(paths):
            values = [json.dumps(one.facts[path])[:200] if path in one.facts else "absent" for one in (expected, actual)]
            if expected.facts.get(path, ...) != actual.facts.get(path, ...):
                yield Difference("value", f"{path}: reference {values[0]}, pintle {values[1]}")


def leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict) and value:
        for key, child in value.items():
            yield from leaves(child, f"{path}.{key}" if path else key)
    elif isinstance(value, list) and value:
        for index, child in enumerate(value):
            yield from leaves(child, f"{path}[{index}]")
    else:
        yield path, value


def without_nulls(value: Any) -> Any:
    """Go writes a list without elements as `null`, as `[]` or not at all, and clients read all three alike."""
    if isinstance(value, dict):
        return {key: without_nulls(child) for key, child in value.items() if child not in (None, [])}
    return [without_nulls(child) for child in value] if isinstance(value, list) else value


def object_facts(body: Facts) -> Facts:
    body = json.loads(VOLATILE_TEXT.sub("*", json.dumps(body)))
    entries = (body.get("metadata") or {}).pop("managedFields", None) or []
    facts = {path: value for path, value in leaves(without_nulls(body)) if not VOLATILE_PATH.search(path)}
    facts.update((path, "*") for path, value in facts.items() if path.endswith("odePort") and value in NODE_PORTS)
    # Reviews and token requests are not stored, so nobody owns their fields.
    if not body.get("kind", "").endswith(("Review", "TokenRequest")):
        for entry in entries:
            if entry.get("manager") in (USER_AGENT, "applier", "b"):
                owner = "/".join(filter(None, ("owner", entry["manager"], entry["operation"], entry.get("subresource"))))
                facts.update(leaves(entry.get("fieldsV1"), owner))
    return facts


def update_facts(body: Facts) -> Facts:
    return {path: value for path, value in object_facts(body).items() if not WRITTEN_BY_CONTROLLERS.search(path)}


def status_facts(body: Facts) -> Facts:
    # The status keeps what pintle's controllers have observed.
    return {path: value for path, value in object_facts(body).items() if path.startswith("status") and not re.search("observedGeneration|collisionCount", path)}


def resource_facts(body: Facts) -> Facts:
    lists = ("verbs", "shortNames", "categories")
    return {one["name"]: [one["kind"], one["singularName"], one["namespaced"], *(sorted(one.get(key, [])) for key in lists)] for one in body["resources"]}


def openapi_facts(body: Facts) -> Facts:
    facts = {}
    for name, schema in body["components"]["schemas"].items():
        for key, field in schema.get("properties", {}).items():
            kept = {word: value for word, value in field.items() if word == "type" or word.startswith("x-") or (word == "default" and value)}
            facts[f"{name}.{key}"] = {**kept, "required": key in schema.get("required", [])}
    return facts


def rbac_facts(body: Facts) -> Facts:
    facts: Facts = {}
    for item in body["items"]:
        name = "/".join(filter(None, (item["metadata"].get("namespace"), item["metadata"]["name"])))
        # pintle's controllers run inside the server, without service accounts.
        if "system:controller:" in name:
            continue
        facts[name] = item.get("roleRef", {}).get("name", True)
        facts.update((f"{name}: {subject['kind']} {subject['name']}", True) for subject in item.get("subjects") or [])
        for rule in item.get("rules") or []:
            targets = [f"{group}/{resource}" for group in rule.get("apiGroups", []) for resource in rule.get("resources", []) if group != "extensions"]
            for target in targets + rule.get("nonResourceURLs", []):
                facts.update((f"{name}: {verb} {target} {rule.get('resourceNames') or ''}".strip(), True) for verb in rule["verbs"])
    return facts


def column_facts(body: Facts) -> Facts:
    return {"columns": [[column["name"], column["type"], column["priority"]] for column in body["columnDefinitions"]]}


def protobuf_facts(body: Facts) -> Facts:
    """The fields of the encoded object by number, apart from its metadata. Field 2 of the envelope is the object."""
    fields = protobuf_fields(base64.b64decode(body["protobuf"])[len(b"k8s\0") :])
    return {path: value for path, value in leaves(fields) if not re.match(r"2\[0\]\.1\b", path)}


def protobuf_fields(data: bytes) -> Any:
    """Decodes without a schema: bytes that do not parse as a message are a string."""
    text = data.decode(errors="replace")
    if text.isprintable():
        return VOLATILE_TEXT.sub("*", text)
    fields: dict[str, list[Any]] = {}
    rest = iter(data)
    try:
        for first in rest:
            tag = varint(first, rest)
            number = varint(next(rest), rest)
            if tag & 7 == 2:
                value = protobuf_fields(bytes([next(rest) for _ in range(number)]))
            else:
                is_timestamp = 1_600_000_000 < number < 2_000_000_000
                value = "*" if is_timestamp or number in NODE_PORTS else number
            fields.setdefault(str(tag >> 3), []).append(value)
    except StopIteration:
        return text
    return fields


def varint(first: int, rest: Iterator[int]) -> int:
    return first if first < 128 else first - 128 + (varint(next(rest), rest) << 7)


LISTINGS: dict[str, Callable[[Facts], Facts]] = {"resources": resource_facts, "openapi": openapi_facts, "rbac": rbac_facts, "columns": column_facts}
VIEWS: dict[str, Callable[[Facts], Facts]] = {
    "code": lambda body: {},
    "object": object_facts,
    "update": update_facts,
    "status": status_facts,
    "protobuf": protobuf_facts,
    **LISTINGS,
}
