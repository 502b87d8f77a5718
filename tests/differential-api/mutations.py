"""Every change of one field of an object, according to its OpenAPI schema. Pure."""

import copy
from collections.abc import Iterator
from typing import Any

Schema = dict[str, Any]
FieldPath = tuple[str | int, ...]
# The value of a field that is removed, or that an object does not have.
ABSENT: Any = object()
# Set by the server, or keywords of JSON Schema on which kube-apiserver drops the connection.
NEVER_CHANGED = {
    *("managedFields", "generateName", "resourceVersion"),
    *("$ref", "$schema", "id", "definitions", "dependencies", "patternProperties", "additionalItems"),
}


class Schemas:
    """The component schemas of OpenAPI v3 documents, by name."""

    def __init__(self) -> None:
        self.named: dict[str, Schema] = {}

    def resolve(self, schema: Schema | None) -> Schema:
        """Follows a reference. The result has the name of the type as `title`."""
        schema = schema or {}
        name = (schema.get("allOf") or [schema])[0].get("$ref", "").rsplit("/", 1)[-1]
        return {**self.named[name], "title": name.rsplit(".", 1)[-1]} if name in self.named else schema

    def values(self, schema: Schema | None, current: Any = ABSENT) -> list[Any]:
        """The values worth trying in a field: empty, out of range, malformed, too long, and each of an enumeration."""
        schema = self.resolve(schema)
        title, kind = schema.get("title"), schema.get("type")
        if title == "Quantity":
            return ["-1", "0", "1500m"]
        if title == "IntOrString":
            return [-1, 0, 70000, "200%", "Not Valid!"]
        if title in ("Time", "MicroTime"):
            return ["2024-01-01T00:00:00.000000Z"]
        if kind == "boolean" or isinstance(current, bool):
            return [True, False]
        if kind in ("integer", "number") or isinstance(current, (int, float)):
            return [-1, 0, 2, 2_000_000_000]
        if kind == "string" or isinstance(current, str):
            return ["", "Not Valid!", "../x", *schema.get("enum", ["other", "a" * 300])]
        if isinstance(current, list):
            return [[], current + current[:1]]
        if kind == "array":
            return [[]] + [[value] for value in self.values(schema.get("items"))[:4]]
        if isinstance(schema.get("additionalProperties"), dict):
            entries = current if isinstance(current, dict) else {}
            values = self.values(schema["additionalProperties"])[:2]
            return [{}] + [{**entries, key: value} for key in ("Not Valid!", "memory") for value in values]
        return [{}]

    def changes(self, value: Any, schema: Schema | None, path: FieldPath = ()) -> Iterator[tuple[FieldPath, Any]]:
        """Yields the path and the new value of each change."""
        schema = self.resolve(schema)
        if isinstance(value, list):
            for index, item in enumerate(value):
                yield from self.changes(item, schema.get("items"), (*path, index))
                if isinstance(item, (str, int)):
                    yield from (((*path, index), new) for new in self.values(schema.get("items"), item) if new != item)
        if not isinstance(value, dict):
            return
        properties = schema.get("properties", {})
        for key in sorted(value.keys() | properties.keys()):
            here = (*path, key)
            if key in NEVER_CHANGED or here in (("apiVersion",), ("kind",), ("metadata", "namespace")):
                continue
            inner = properties.get(key) or schema.get("additionalProperties")
            inner = inner if isinstance(inner, dict) else {}
            current = value.get(key, ABSENT)
            if current is not ABSENT:
                yield here, ABSENT
                yield from self.changes(current, inner, here)
            yield from ((here, new) for new in self.values(inner, current) if new != current)


def changed(document: dict[str, Any], path: FieldPath, value: Any) -> dict[str, Any]:
    """Returns a copy with one field set or removed. Unchanged parts are shared."""
    root = copy.copy(document)
    parent: Any = root
    for step in path[:-1]:
        parent[step] = copy.copy(parent[step])
        parent = parent[step]
    if value is ABSENT:
        del parent[path[-1]]
    else:
        parent[path[-1]] = value
    return root


def merge_patch(old: Any, new: Any) -> Any:
    """The JSON merge patch that turns `old` into `new`."""
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    different = (key for key in sorted(old.keys() | new.keys()) if old.get(key, ABSENT) != new.get(key, ABSENT))
    return {key: merge_patch(old.get(key), new.get(key)) for key in different}
