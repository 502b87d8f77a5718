"""Turns Pods, Events and containers into facts: flat keys and values that do not depend on the time or the run."""

import contextlib
import os
import re
import stat
from pathlib import Path
from typing import Any

from node_api import Object
from pods import gone, status, statuses
from single_node import NODE, SingleNode

TASKS = "/run/containerd/io.containerd.runtime.v2.task/k8s.io"
PLACEHOLDERS = [(re.compile(pattern), placeholder) for pattern, placeholder in (
    (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
    (r"[0-9a-f]{64}", "ID"),
    (r"[0-9a-f]{32}(?![0-9a-f])", "UID"),
    (r"kube-api-access-\w{5}", "kube-api-access"),
    (r"10\.244\.\d+\.\d+", "POD-IP"),
    (r"10\.96\.(?!0\.10?\b)\d+\.\d+", "CLUSTER-IP"),
    (r"\.\.(\d{4}(_\d\d){5}\.\d+|[0-9a-f]{16})", "..VERSION"),
    (r"(?!1970)\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME"),
)]
# Of a larger volume, only the first entries are compared.
MAX_ENTRIES = 40
# How cgroup v1 says "no limit". A kubelet copies it into the status.
UNLIMITED_MEMORY = "9007199254740988Ki"
# A kubelet may mount a volume before its watch of the source is ready, or after it has ended that watch.
KUBELET_RACES = re.compile(r'failed to sync (configmap|secret) cache|object "\S+" not registered')
PROCESS_FIELDS = ("Uid", "Gid", "Groups", "CapEff", "CapBnd", "NoNewPrivs", "Seccomp")
# These vary with the kernel and the runtime. /proc/sys shows whether /proc is masked.
KERNEL_MOUNTS = re.compile(r"/proc/(?!sys$)|/sys/")
RUNTIME_MOUNTS = re.compile(r"/(proc|proc/sys|sys|dev|dev/pts|dev/mqueue|dev/console)?$")


def flatten(key: str, value: Any) -> Object:
    if isinstance(value, dict):
        return {path: leaf for name, child in value.items() for path, leaf in flatten(f"{key}/{name}", child).items()}
    return {scrub(key): scrub(value)}


def scrub(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: scrub(child) for key, child in value.items()}
    if isinstance(value, (list, tuple)):
        return [scrub(child) for child in value]
    if isinstance(value, str):
        for pattern, placeholder in PLACEHOLDERS:
            value = pattern.sub(placeholder, value)
    return value


def without(patterns: list[str], facts: Object) -> Object:
    return {key: value for key, value in facts.items() if not any(re.search(pattern, key) for pattern in patterns)}


def pod_status(pod: Object) -> Object:
    """Every field, but of messages only whether there is one."""
    result = {key: value for key, value in pod["status"].items() if not key.endswith("ontainerStatuses")}
    result["conditions"] = {each["type"]: f"{each['status']} {each.get('reason', '')}".strip() for each in result.get("conditions", [])}
    result["containers"] = {name: container_status(each) for name, each in statuses(pod).items()}
    if "message" in result:
        result["message"] = True
    if (limits := result.get("resources", {}).get("limits", {})).get("memory") == UNLIMITED_MEMORY:
        result["resources"] = result["resources"] | {"limits": {key: value for key, value in limits.items() if key != "memory"}}
    if gone(pod):
        # How much else the last write has depends on how far the cleanup has come.
        states = {name: {key: each[key] for key in ("state", "restartCount")} for name, each in result["containers"].items()}
        return {"gone": True, "phase": result["phase"], "containers": states}
    return result


def container_status(source: Object) -> Object:
    return source | {key: describe_state(source.get(key, {})) for key in ("state", "lastState")}


def describe_state(state: Object) -> str:
    if "waiting" in state:
        # A failing pull alternates between these two.
        return f"waiting {state['waiting'].get('reason')}".replace("ErrImagePull", "ImagePullBackOff")
    if ended := state.get("terminated"):
        is_from_container = ended.get("reason") in ("Completed", "Error")
        return f"terminated {ended.get('reason')} {ended['exitCode']} {ended.get('message', '') if is_from_container else ''}".strip()
    return "running" if state else ""


def reasons(events: list[Object], pod: str) -> Object:
    """Which Events the node has reported for each container, regardless of their number and order."""
    found = {}
    for event in events:
        subject = event["involvedObject"]
        is_from_node = NODE in (event.get("source", {}).get("host"), event.get("reportingInstance"))
        if (subject["kind"], subject["name"]) == ("Pod", pod) and is_from_node and not KUBELET_RACES.search(event.get("message", "")):
            found[f"{event['reason']} {event['type']} {subject.get('fieldPath', '')}".strip()] = True
    return found


def process(node: SingleNode, pod: Object, name: str) -> Path | None:
    """The directory in /proc of a container's first process."""
    identifier = status(pod, name).get("containerID", "").rpartition("/")[2]
    with contextlib.suppress(OSError, ValueError):
        return node.machine.path(f"/proc/{int(node.machine.path(f'{TASKS}/{identifier}/init.pid').read_text())}")
    return None


def container_views(node: SingleNode, pod: Object) -> Object:
    views: Object = {}
    for name, each in statuses(pod).items():
        if "running" in each["state"]:
            directory = process(node, pod, name)
            try:
                views[name] = view(directory) if directory else "no process"
            except OSError as error:
                views[name] = error.strerror
    return views


def view(process: Path) -> Object:
    """What a container sees, read from outside, so that it also works while the runtime is down."""
    fields = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
    variables = (each.partition("=") for each in (process / "environ").read_text(errors="replace").split("\0") if each)
    seen: Object = {
        "process": {key: " ".join(fields[key].split()) for key in PROCESS_FIELDS},
        "oom_score_adj": int((process / "oom_score_adj").read_text()),
        "env": {name: value for name, _, value in variables},
        "mounts": {},
        "files": {},
    }
    for name in ("resolv.conf", "hosts", "hostname"):
        with contextlib.suppress(FileNotFoundError):
            seen[name] = (process / "root/etc" / name).read_text().splitlines()

    mounts = {words[4]: words for words in map(str.split, (process / "mountinfo").read_text().splitlines()) if not KERNEL_MOUNTS.match(words[4])}
    for point, words in mounts.items():
        separator = words.index("-")
        kind = words[separator + 1]
        options = [option for option in words[5].split(",") if "atime" not in option]
        propagation = [tag.partition(":")[0] for tag in words[6:separator]]
        seen["mounts"][point[1:]] = " ".join([kind, *options, *propagation])
        # The FUSE mounts of the scenarios never respond.
        if kind != "fuse" and not RUNTIME_MOUNTS.match(point):
            seen["files"] |= modes(f"{process}/root", point, set(mounts))
    return seen


def modes(root: str, point: str, mount_points: set[str]) -> dict[str, str]:
    """The mode and owner of the files in one mount, breadth first."""
    found: dict[str, str] = {}
    pending = [point]
    while pending and len(found) < MAX_ENTRIES:
        path = pending.pop(0)
        with contextlib.suppress(FileNotFoundError):
            info = os.lstat(root + path)
            target = f" -> {os.readlink(root + path)}" if stat.S_ISLNK(info.st_mode) else ""
            found[path[1:]] = f"{stat.filemode(info.st_mode)} {info.st_uid}:{info.st_gid}{target}"
            if stat.S_ISDIR(info.st_mode):
                children = (f"{path}/{name}" for name in sorted(os.listdir(root + path))[:MAX_ENTRIES])
                pending += [child for child in children if child not in mount_points]
    return found
