"""Lists what pods could leave behind on a node, and what belongs to the node's administrator."""

import contextlib
import hashlib
import os
import re
from pathlib import Path

from single_node import SingleNode
from specs import HOST_DIRECTORY

Inventory = dict[str, set[str]]


def mounts(node: SingleNode) -> set[str]:
    """Each has its ID, so that two mounts at one path differ."""
    lines = (line.split() for line in Path(f"/proc/{node.machine.pid}/mountinfo").read_text().splitlines())
    return {f"{fields[4]} ({fields[5]}, ID {fields[0]})" for fields in lines}


def paths(node: SingleNode, *patterns: str) -> set[str]:
    root = node.machine.path("/")
    return {f"/{path.relative_to(root)}" for pattern in patterns for path in root.glob(pattern.lstrip("/"))}


def addresses(node: SingleNode) -> set[str]:
    return paths(node, f"{node.data_directory}/cni-addresses/*/10.*")


def cgroups(node: SingleNode) -> set[str]:
    """A cgroup counts once, in however many hierarchies it is."""
    found = {directory.removeprefix(str(root)) for root in node.machine.cgroups.roots for directory, _, _ in os.walk(root)}
    # Those of the QoS classes stay once they exist.
    return {path for path in found if Path(path).name not in ("", "burstable", "besteffort")}


def processes(node: SingleNode) -> set[str]:
    """All but the two daemons, which get new IDs."""
    found = set()
    daemons = [" ".join(map(str, daemon.command)) for daemon in (node.agent, node.containerd)]
    for process in node.machine.path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            command = (process / "cmdline").read_text().replace("\0", " ").strip()
            if command and command not in daemons:
                found.add(f"{process.name} {command}")
    return found


def disk_bytes(node: SingleNode) -> int:
    """Of /var/lib and /var/log, including deleted files that are still open."""
    disk = os.statvfs(node.machine.path("/var/lib"))
    return (disk.f_blocks - disk.f_bfree) * disk.f_frsize


def images(node: SingleNode) -> set[str]:
    return set(node.machine.shell("ctr -n k8s.io images list -q").split())


def of_pods(node: SingleNode) -> Inventory:
    data = node.data_directory
    return {
        "mounts": mounts(node),
        "addresses": addresses(node),
        "interfaces": paths(node, "/sys/class/net/veth*"),
        "addresses in rules": set(re.findall(r"\b10\.\d+\.\d+\.\d+", node.machine.shell("nft list ruleset 2>&1"))),
        "cgroups": cgroups(node),
        "containers": set(node.machine.shell("ctr -n k8s.io containers list -q").split()),
        "processes": processes(node),
        "volumes and logs": paths(node, f"{data}/pods/*", f"{data}/local-volumes/pvc-*", "/var/log/pods/*", "/var/log/containers/*"),
    }


def lost_by_containerd(leftovers: Inventory, containers: set[str]) -> Inventory:
    """The leftovers that an interrupted containerd made and has no record of. No CRI call lists or removes them."""
    def is_unknown(pattern: str, item: str) -> bool:
        match = re.match(pattern + "([0-9a-f]{64})", item)
        return match is not None and match[1] not in containers

    # A namespace's name does not tell its sandbox.
    namespaces = set() if leftovers["containers"] else {item for item in leftovers["mounts"] if item.startswith("/run/netns/cni-")}
    return {
        "processes": {item for item in leftovers["processes"] if is_unknown(r"\d+ \S*containerd-shim.* -id ", item)},
        "mounts": namespaces | {item for item in leftovers["mounts"] if is_unknown(r"/run/containerd/\S*/", item)},
    }


def expire_leases(node: SingleNode) -> int:
    """Removes and counts the leases of containerd's interrupted operations, which would keep their layers for a day."""
    leases = [line.split()[0] for line in node.machine.shell("ctr -n k8s.io leases list").splitlines() if "gc.expire" in line]
    for lease in leases:
        node.machine.shell(f"ctr -n k8s.io leases delete --sync {lease}")
    return len(leases)


class Host:
    """Gives the machine files and disks of its own, where pods and the agent work, and remembers its state."""

    def __init__(self, node: SingleNode) -> None:
        self.node = node
        volumes = f"{node.data_directory}/local-volumes"
        for disk in (f"{HOST_DIRECTORY}/disk", volumes):
            node.machine.shell(f"mkdir -p {disk}; mount -t tmpfs -o size=256m,mode=700 disk {disk}")
        self.directories = [HOST_DIRECTORY, f"{HOST_DIRECTORY}/disk", f"{volumes}/lost+found", "/var/lib/site", "/var/log/site"]
        for directory in self.directories:
            node.machine.shell(f"umask 077; mkdir -p {directory}; echo secret > {directory}/key; chown 70:70 {directory}/key")
        self.mounts = mounts(node)
        self.files = self.read_files()

    def read_files(self) -> dict[str, tuple[int, int, int, str]]:
        """The mode, owner, group and hash of each. The machine's /etc is an overlay, whose upper directory has every change."""
        trees = {name: self.node.machine.path(name) for name in self.directories} | {"/etc": self.node.machine.directory / "etc"}
        found = {}
        for name, tree in trees.items():
            for path in [tree, *tree.rglob("*")] if tree.exists() else []:
                status = path.lstat()
                digest = hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
                found[str(name / path.relative_to(tree))] = (status.st_mode, status.st_uid, status.st_gid, digest)
        return found

    def lost_mounts(self) -> list[str]:
        return sorted(self.mounts - mounts(self.node))

    def changed_files(self) -> list[str]:
        return sorted({path for path, _ in self.files.items() ^ self.read_files().items()})
