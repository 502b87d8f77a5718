"""Reads the limits from the source, and checks that each one is tested or classified.

A limit is named by its directory without a final `/src`, and its constant: `api/cel:DEPTH_MAX`. A constant outside a
`limits.rs` is named by its file: `api/src/validate/pod.rs:DNS_SEARCHES_MAX`.
"""

import os
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from common import ROOT
from constants_page import CONSTANT, number
from libraries import yaml

CLASSIFIED = Path(__file__).with_name("classified.yaml")
# The bounds on single fields are next to their checks.
VALIDATION = "api/src/validate"
NUMERIC_TYPE = re.compile(r"[iuf](\d+|size)|\S*Range\w*<.*>")


@cache
def files() -> dict[str, Path]:
    found = {}
    for directory, children, names in os.walk(ROOT):
        children[:] = [child for child in children if child not in ("target", "node_modules", "tests") and not child.startswith(".")]
        if "limits.rs" in names:
            found[str(Path(directory).relative_to(ROOT)).removesuffix("/src")] = Path(directory, "limits.rs")
    return found


def constants(path: Path) -> dict[str, str]:
    """The expression of each constant that is not a duration."""
    return {name: text for name, rust_type, text in CONSTANT.findall(path.read_text()) if "Duration" not in rust_type}


def field_bounds() -> Iterator[str]:
    for path in sorted((ROOT / VALIDATION).rglob("*.rs")):
        if "tests" in path.relative_to(ROOT).parts:
            continue
        for name, rust_type, _ in CONSTANT.findall(path.read_text()):
            if NUMERIC_TYPE.fullmatch(rust_type):
                yield f"{path.relative_to(ROOT)}:{name}"


def value(limit: str) -> int:
    module, name = limit.split(":")
    known = constants(ROOT / module if module.endswith(".rs") else files()[module])
    if alias := re.fullmatch(r"(?:pintle_api::)?limits::(\w+)", known[name]):
        return value(f"api:{alias[1]}")
    expression = known[name].replace("i64::MAX", str(2**63 - 1)).replace("i32::MAX", str(2**31 - 1))
    return number(expression.removesuffix(".0"), known)


def problems(tested: set[str]) -> Iterator[str]:
    existing = {f"{module}:{name}" for module, path in files().items() for name in constants(path)}
    existing.update(field_bounds())
    # Cases may also read constants of files that the inventory does not list.
    accounted = {limit for limit in tested if ".rs:" not in limit or limit.startswith(VALIDATION)}

    for entry in yaml.safe_load(CLASSIFIED.read_text()):
        if "test" in entry:
            path, test = entry["test"].split()
            if f"fn {test}(" not in (ROOT / path).read_text():
                yield f"{path} has no test {test}"
        elif not entry.get("reason"):
            yield f"{entry} needs a test or a reason"

        for module in entry.get("modules", []):
            if module not in files():
                yield f"{module} has no limits.rs; remove it from {CLASSIFIED.name}"
            accounted |= {limit for limit in existing if limit.startswith(f"{module}:")}
        for module, names in entry.get("limits", {}).items():
            listed = {f"{module}:{name}" for name in names.split()}
            yield from (f"{limit} is accounted for twice" for limit in sorted(listed & accounted))
            accounted |= listed

    for limit in sorted(existing - accounted):
        yield f"{limit} is new: add a case in tests/limits/cases, or list it in {CLASSIFIED.relative_to(ROOT)}"
    for limit in sorted(accounted - existing):
        yield f"{limit} no longer exists: remove it from tests/limits"
