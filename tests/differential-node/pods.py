"""Builds containers, and states conditions on a Pod for `Stage.wait`."""

from collections.abc import Callable
from typing import Any

from node_api import Object
from registry import BUSYBOX

Condition = Callable[[Object], Any]
# Uses no CPU, and exits with 0 on SIGTERM.
IDLE = "trap 'exit 0' TERM; sleep 9999 & wait"


def container(script: str = IDLE, name: str = "main", **fields: Any) -> Object:
    """A field whose value is None is left out."""
    merged = {"name": name, "image": BUSYBOX, "command": ["sh", "-c", script]} | fields
    return {key: value for key, value in merged.items() if value is not None}


def shell(script: str, **fields: Any) -> Object:
    """A probe or a lifecycle hook."""
    return {"exec": {"command": ["sh", "-c", script]}} | fields


def mount(name: str, **fields: Any) -> Object:
    return {"name": name, "mountPath": f"/{name}"} | fields


def statuses(pod: Object) -> dict[str, Object]:
    lists = ("initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses")
    return {each["name"]: each for key in lists for each in pod["status"].get(key, [])}


def status(pod: Object, name: str = "main") -> Object:
    return statuses(pod).get(name, {"state": {}, "restartCount": 0})


def condition(kind: str, value: str = "True") -> Condition:
    return lambda pod: any((each["type"], each["status"]) == (kind, value) for each in pod["status"].get("conditions", []))


def phase(name: str) -> Condition:
    return lambda pod: pod["status"].get("phase") == name


def running(name: str = "main") -> Condition:
    return lambda pod: "running" in status(pod, name)["state"]


def terminated(name: str = "main") -> Condition:
    return lambda pod: "terminated" in status(pod, name)["state"]


def waiting(reason: str, name: str = "main") -> Condition:
    return lambda pod: status(pod, name)["state"].get("waiting", {}).get("reason") == reason


def restarted(count: int = 1, name: str = "main") -> Condition:
    return lambda pod: status(pod, name)["restartCount"] >= count


def resource_version(resource: Object) -> int:
    return int(resource["metadata"]["resourceVersion"])


def gone(pod: Object) -> bool:
    """The watch marks the last version of a deleted Pod."""
    return pod.get("gone", False)


ready = condition("Ready")
unready = condition("Ready", "False")
succeeded = phase("Succeeded")
failed = phase("Failed")
