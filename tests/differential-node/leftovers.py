"""Finds what pods hold on the node, without asking the agent or the runtime."""

import contextlib
import glob
import json
import os

from node_api import Object
from pods import statuses
from single_node import SingleNode
from snapshot import TASKS

CRI = "/var/lib/containerd/io.containerd.grpc.v1.cri"
ADDRESSES = ("/var/lib/cni/networks/*/10.*", "/var/lib/pintle-agent/cni-addresses/*/10.*")
# The annotations of each task that has been seen, by its ID. They never change.
ANNOTATIONS: dict[str, dict[str, str]] = {}


class Traces:
    """The traces of the pods in one namespace."""

    def __init__(self, node: SingleNode, namespace: str) -> None:
        self.node = node
        self.namespace = namespace

    def held_by(self, pod: Object) -> Object:
        uid = self.uid(pod)
        self.remember_containers()
        own = self.containers(pod["metadata"]["name"])
        volumes = f"{self.node.data_directory}/pods/{uid}/volumes/"
        return {
            "tasks": sorted(name for identifier, name in own.items() if self.find(f"{TASKS}/{identifier}")),
            "addresses": self.count_addresses(set(own)),
            "cgroup": self.cgroups(uid, "memory"),
            "volumes": sorted(path.removeprefix(volumes) for path in self.find(f"{volumes}kubernetes.io~*/*")),
            "has mounts": self.has_mounts({uid}),
        }

    def left_by(self, pods: list[Object]) -> list[str]:
        uids = {self.uid(pod) for pod in pods}
        self.remember_containers()
        reported = {each["containerID"].rpartition("/")[2] for pod in pods for each in statuses(pod).values() if each.get("containerID")}
        identifiers = reported | set(self.containers())
        found = {
            "task": any(self.find(f"{TASKS}/{each}") for each in identifiers),
            "container": any(self.find(f"{CRI}/containers/{each}") for each in identifiers),
            "sandbox": any(self.find(f"{CRI}/sandboxes/{each}") for each in identifiers),
            "address": self.count_addresses(identifiers),
            "mount": self.has_mounts(uids | identifiers),
            "cgroup": any(self.cgroups(uid, "*") for uid in uids),
            "directory": any(self.find(f"{self.node.data_directory}/pods/{uid}") for uid in uids),
            "log": self.find(f"/var/log/pods/{self.namespace}_*"),
            "log link": self.find(f"/var/log/containers/*_{self.namespace}_*"),
        }
        return [kind for kind, is_left in found.items() if is_left]

    def remember_containers(self) -> None:
        with contextlib.suppress(OSError):
            for identifier in set(os.listdir(self.node.machine.path(TASKS))) - set(ANNOTATIONS):
                with contextlib.suppress(OSError, ValueError):
                    annotations = json.loads(self.node.machine.path(f"{TASKS}/{identifier}/config.json").read_text()).get("annotations", {})
                    ANNOTATIONS[identifier] = {key.removeprefix("io.kubernetes.cri."): value for key, value in annotations.items()}

    def containers(self, pod: str = "") -> dict[str, str]:
        """The names of past and present containers and sandboxes, by ID."""
        return {
            identifier: each.get("container-name", "sandbox") for identifier, each in list(ANNOTATIONS.items())
            if each.get("sandbox-namespace") == self.namespace and pod in ("", each.get("sandbox-name"))
        }

    def count_addresses(self, sandboxes: set[str]) -> int:
        count = 0
        for path in self.find(*ADDRESSES):
            with contextlib.suppress(OSError):
                count += bool(sandboxes.intersection(self.node.machine.path(path).read_text().split()))
        return count

    def cgroups(self, uid: str, controller: str) -> list[str]:
        roots = ("/sys/fs/cgroup", f"/sys/fs/cgroup/{controller}")
        patterns = (f"{root}/kubepods/{qos}pod{uid}" for root in roots for qos in ("", "burstable/", "besteffort/"))
        return [path[path.index("kubepods"):] for path in self.find(*patterns)]

    def has_mounts(self, names: set[str]) -> bool:
        table = self.node.machine.path("/proc/1/mountinfo").read_text()
        return any(name in table for name in names)

    def find(self, *patterns: str) -> list[str]:
        root = str(self.node.machine.path(""))
        return [path.removeprefix(root) for pattern in patterns for path in glob.glob(root + pattern)]

    def uid(self, pod: Object) -> str:
        """The UID that the runtime was given, since a static pod may have another one than its mirror."""
        metadata = pod["metadata"]
        if "kubernetes.io/config.mirror" in metadata.get("annotations", {}):
            for identifier in reversed(self.containers(metadata["name"])):
                if logs := ANNOTATIONS[identifier].get("sandbox-log-directory"):
                    return logs.rpartition("_")[2]
        return metadata["uid"]
