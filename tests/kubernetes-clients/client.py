"""Creates, reads and lists each sample with the typed API of the Python client. `run` describes the input and output."""

import json
import re
import sys
from typing import Any

from kubernetes import client, config  # type: ignore[import]


def snake_case(kind: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", "_", kind).lower()


def exercise(sample: dict[str, Any]) -> str:
    scope = {"namespace": sample["namespace"]} if sample["namespace"] else {}
    suffix = ("namespaced_" if scope else "") + snake_case(sample["kind"])
    if not hasattr(getattr(client, sample["api"], None), f"create_{suffix}"):
        return "unknown"
    api = getattr(client, sample["api"])()
    created = getattr(api, f"create_{suffix}")(body=sample["object"], **scope)
    if not sample["isStored"]:
        return "ok"
    read = getattr(api, f"read_{suffix}")(name=created.metadata.name, **scope)
    listed = [item.metadata.uid for item in getattr(api, f"list_{suffix}")(**scope).items]
    return read.metadata.uid if read.metadata.uid in listed else "not listed"


config.load_kube_config()
for one in json.load(sys.stdin):
    try:
        print(exercise(one))
    except Exception as error:
        print(" ".join(str(error).split()))
