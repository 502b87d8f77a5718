"""Random changes to an object, towards the extremes that its OpenAPI schema allows. Pure, apart from the seeded generator."""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from mutations import ABSENT, FieldPath, Schema, Schemas

INT32 = [0, 1, 2, -1, 100, 65535, 2**30, 2**31 - 2, *[2**31 - 1] * 5, -(2**31)]
# The middle ones overflow as nanoseconds, as a date, and as milliseconds.
INT64 = [0, 1, -1, 2**31 - 1, 2**32, 10**10, 10**12, 10**16, *[2**63 - 1] * 5, -(2**63)]
TIMES = [None, "0000-01-01T00:00:00Z", "0001-01-01T00:00:00Z", "1969-12-31T23:59:59Z", "2263-01-01T00:00:00Z", "9999-12-30T22:00:00Z"]
NUMERALS = ["0", "-1", str(2**31 - 1), str(-(2**31)), str(2**63 - 1), str(-(2**63)), str(2**64 - 1), f"0-{2**31 - 2}"]
EXTREMES: dict[str, list[Any]] = {
    "boolean": [True, False],
    "int32": INT32,
    "int64": INT64,
    "number": [0, -1, 5e-324, 1.7e308, -1.7e308, 2**64],
    "numeral": NUMERALS,
    "byte": ["", "AA==", "/////w==", None],
    "string": ["", "a", "True", "/", "..", "é" * 200, "a\n\"\0", "$(A)$(", "a" * 63, ".".join(["a" * 62] * 4) + "a", *NUMERALS[2:5]],
    "IntOrString": [0, 1, -1, 65535, 2**31 - 1, 2**31 - 1, "0%", "100%", f"{2**31 - 1}%", f"{2**63 - 1}%", "a", ""],
    "Quantity": ["0", "1n", "-1", "1500m", f"{2**63 - 1}m", str(2**63 - 1), str(-(2**63)), "7Ei", "8Ei", "1e19", "1e29", "1e300", None],
    "Time": TIMES,
    "MicroTime": TIMES,
    "date-time": [*TIMES, "9999-12-31T23:59:59Z"],
}
# The types that components compute with. They are changed more often than the others.
ARITHMETIC = {"int32", "int64", "numeral", "IntOrString", "Quantity", "Time", "MicroTime", "date-time"}
# Strings with a syntax of their own, by the name of their field.
FORMATTED: dict[str, list[Any]] = {
    "schedule": ["* * * * *", "0 0 31 2 *", "0 0 29 2 *", f"*/{2**63 - 1} * * * *", "@every 1ns", "@every 2562047h", "@every -1s"],
    "timeZone": ["UTC", "Pacific/Kiritimati", "Etc/GMT+12"],
    "cidr": ["0.0.0.0/0", "::/0", "192.0.2.1/32", "2001:db8::1/128"],
    "ip": ["192.0.2.255", "2001:db8::1", ""],
    "completedIndexes": NUMERALS,
    "failedIndexes": NUMERALS,
    "backendRequest": ["0s", "1ms", "99999h" * 4, "2562047h", f"{2**63 - 1}h", "-1s"],
}
MAP_KEYS = ["cpu", "memory", "storage", "ephemeral-storage", "pods", "hugepages-2Mi", "example.com/a"]
# Around the nesting limits of the API server and of the JSON decoder.
DEPTHS = [1, 60, *range(100, 130)]
# They identify the object.
PINNED = {("apiVersion",), ("kind",), *(("metadata", key) for key in ("name", "namespace", "uid", "resourceVersion", "managedFields"))}


@dataclass
class Site:
    """A place in an object that has a value, or could have one."""

    path: FieldPath
    schema: Schema
    value: Any
    type: str


class Generator:
    def __init__(self, schemas: Schemas, seed: str) -> None:
        self.schemas = schemas
        self.random = random.Random(seed)

    def change(self, document: dict[str, Any], schema: Schema, in_status: bool) -> tuple[FieldPath, Any]:
        """Returns a path, and its new value or ABSENT."""
        sites = [site for site in self.sites(document, schema, ()) if (site.path[0] == "status") == in_status]
        site = self.random.choices(sites, [weight(site) for site in sites])[0]
        draw = self.random.random()
        if site.value is not ABSENT and draw < 0.15:
            return site.path, ABSENT
        if isinstance(site.value, (dict, list)) and site.type != "any" and draw < 0.7:
            # Related fields, such as requests and limits, are often only valid if they change together.
            return site.path, self.uniform(site.value, site.schema, {name: self.random.choice(EXTREMES[name]) for name in sorted(ARITHMETIC)})
        if isinstance(site.value, list) and draw < 0.85:
            return site.path, site.value + site.value[:1]
        return site.path, self.value(site.schema, site.path[-1], site.value, 3)

    def sites(self, value: Any, schema: Schema, path: FieldPath) -> Iterator[Site]:
        for key, inner, member in self.members(value, schema):
            here = (*path, key)
            # The node selector keeps pods off the canary's node.
            if here in PINNED or here[-2:] == ("spec", "nodeSelector"):
                continue
            if here != ("metadata",):
                yield Site(here, inner, member, type_of(inner, member))
            if isinstance(member, (dict, list)) and len(here) < 12:
                yield from self.sites(member, inner, here)

    def members(self, value: Any, schema: Schema) -> Iterator[tuple[str | int, Schema, Any]]:
        """Yields the key, schema and value of each element of a list, or of each possible field of an object."""
        if isinstance(value, list):
            yield from ((index, self.schemas.resolve(schema.get("items")), item) for index, item in enumerate(value))
            return
        properties = schema.get("properties", {})
        for key in sorted(value.keys() | properties.keys()):
            inner = properties.get(key) or schema.get("additionalProperties")
            yield key, self.schemas.resolve(inner if isinstance(inner, dict) else None), value.get(key, ABSENT)

    def uniform(self, value: Any, schema: Schema, by_type: dict[str, Any]) -> Any:
        """Gives all existing fields of a type the same value."""
        if isinstance(value, list):
            return [self.uniform(item, inner, by_type) for _, inner, item in self.members(value, schema)]
        if isinstance(value, dict):
            return {key: self.uniform(item, inner, by_type) for key, inner, item in self.members(value, schema) if item is not ABSENT}
        return by_type.get(type_of(schema, value), value)

    def value(self, schema: Schema | None, key: str | int, current: Any, depth: int) -> Any:
        """A new value, with optional fields down to `depth`."""
        schema = self.schemas.resolve(schema)
        kind = type_of(schema, current)
        if "minimum" in schema and "maximum" in schema:
            return self.random.choice([schema["minimum"], schema["maximum"]])
        if choices := schema.get("enum") or FORMATTED.get(str(key)) or EXTREMES.get(kind):
            # A new struct with several odd strings would hardly ever be valid.
            is_plain = choices is EXTREMES["string"] and depth < 3 and self.random.random() < 0.7
            return "a" if is_plain else self.random.choice(choices)
        if kind == "array":
            return [self.value(schema.get("items"), key, ABSENT, depth - 1) for _ in range(self.random.choice([0, 1, 1, 2]))]
        if kind == "map":
            return {name: self.value(schema["additionalProperties"], name, ABSENT, depth - 1) for name in self.random.sample(MAP_KEYS, 2)}
        if kind == "any":
            nested = self.random.choice([None, *EXTREMES["number"]])
            for _ in range(self.random.choice(DEPTHS)):
                nested = {"a": nested}
            return nested
        fields = {}
        for name, inner in sorted(schema.get("properties", {}).items()):
            optional = min(0.5, 2 / len(schema["properties"])) if depth > 0 else 0
            if self.random.random() < (0.9 if name in schema.get("required", []) else optional):
                fields[name] = self.value(inner, name, ABSENT, depth - 1)
        return fields


def type_of(schema: Schema, value: Any) -> str:
    """A key of EXTREMES, or array, map, struct or any. Without a schema, the current value decides."""
    if schema.get("title") in EXTREMES:
        return str(schema["title"])
    if schema.get("format") in EXTREMES:
        return str(schema["format"])
    if isinstance(value, str) and value.isdigit():
        return "numeral"
    if schema.get("type") == "object":
        return "struct" if "properties" in schema else "map" if isinstance(schema.get("additionalProperties"), dict) else "any"
    kind = schema.get("type") or {bool: "boolean", int: "int32", str: "string", list: "array", dict: "struct"}.get(type(value), "any")
    return "int64" if kind == "integer" else str(kind)


def weight(site: Site) -> float:
    """Without weights, nearly all changes would hit metadata and pod templates, which have the most fields."""
    result = 10.0 if site.type in ARITHMETIC or site.type == "any" or site.path[-1] in FORMATTED else 1.0
    if isinstance(site.value, (dict, list)):
        result *= 2
    if "metadata" in site.path and site.type != "numeral":
        result /= 15
    if "template" in site.path:
        result /= 8
    # Admission rejects most pods that set these, and then nothing else would happen.
    if site.path[-1] in ("priority", "overhead", "serviceAccount", "serviceAccountName"):
        result /= 20
    return result
