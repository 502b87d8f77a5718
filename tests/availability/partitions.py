"""Seeded partitions of a cluster with fencing, in which two pods of one StatefulSet ordinal must never run at once.

The judge is the kernel that the machines share: each pod locks its ordinal's journal for as long as it lives (see
`writer`). That needs no clock and nothing that the cluster reports.
"""

import contextlib
import http.client
import random
import subprocess
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

import storage
from common import log
from kubectl import until
from node_api import Failure, Object
from testbed import MACHINES, Testbed

NAMESPACE = "default"
# Replicas by StatefulSet. `attached` has CSI volumes, and leaves out a machine, which can stop its pods without a
# reset. `unattached` mounts a shared directory, so that no attachment can hide a name that is released too early.
REPLICAS = {"attached": 2, "unattached": 3}
PODS = [f"{name}-{ordinal}" for name, replicas in REPLICAS.items() for ordinal in range(replicas)]
# In these, one machine loses the cluster, and the other two can take its pods.
RECOVERABLE = ["isolate", "isolate-leader", "hung-agent", "killed-hung-agent", "crashed-agent", "hung-runtime", "leader-change", "mute", "deaf"]
KINDS = [*RECOVERABLE, "split-all", "break-link", "flap"]
RECOVERY_SECONDS = 180


@dataclass
class Partition:
    kind: str
    machine: str
    # The time before the second step of a kind that has one.
    delay: float
    # None: until the machine's pods run elsewhere. Otherwise it heals around the deadlines of fencing.
    seconds: float | None


@dataclass
class Journal:
    # Where the last line was written.
    node: str = ""
    lines: int = 0
    moves: int = 0
    overlaps: int = 0
    # Lines whose writer had not seen all earlier lines.
    gaps: int = 0


def plan(seed: int, count: int) -> Iterator[Partition]:
    chance = random.Random(seed)
    kinds: list[str] = []
    for _ in range(count):
        kinds = kinds or chance.sample(KINDS, len(KINDS))
        kind = kinds.pop()
        seconds = None if kind in RECOVERABLE and chance.random() < 0.6 else round(chance.uniform(6, 28), 1)
        yield Partition(kind, chance.choice(list(MACHINES)), round(chance.uniform(1, min(seconds or 12, 12)), 1), seconds)


def parse_journal(text: str) -> Journal:
    journal = Journal()
    # The last line may be incomplete.
    for node, _, value in map(str.split, text.split("\n")[:-1]):
        if value == "overlap":
            journal.overlaps += 1
            continue
        journal.gaps += int(value) != journal.lines
        journal.moves += journal.node not in ("", node)
        journal.node = node
        journal.lines += 1
    return journal


class Trial:
    def __init__(self, testbed: Testbed) -> None:
        self.testbed = testbed
        self.api = testbed.system.api(testbed.system.hosts[0])

    def run(self, seed: int, count: int, results: list[Object]) -> None:
        """Appends to `results`, so that those before an exception are retained."""
        self.install()
        # Overlaps and gaps during the installation count for the first partition.
        after = self.totals() | {"overlaps": 0, "gaps": 0}
        for number, partition in enumerate(plan(seed, count), 1):
            before = after
            moved_after = None
            try:
                moved_after = self.inject(partition)
                self.heal(partition)
                self.wait_for_writers()
                moves = self.totals()["moves"] - before["moves"]
                self.spread()
            finally:
                after = self.totals()
                changes = {name: total - before[name] for name, total in after.items()}
                results.append({**asdict(partition), **changes, "moved_after": moved_after})
            results[-1]["moves"] = moves
            log(f"partition {number} of {count}: {results[-1]}")
        self.check_judge()

    def install(self) -> None:
        storage.install(self.testbed, REPLICAS["attached"])
        image = self.testbed.registry.push("writer:1", {"writer": (storage.PROGRAMS / "writer").read_bytes()})
        for name in REPLICAS:
            self.api.must("POST", f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets", stateful_set(name, image.reference, self.testbed.shared))
        self.wait_for_writers()
        self.spread()

    def inject(self, partition: Partition) -> float | None:
        """Returns the seconds until the pods wrote from other machines, if the partition lasts until then."""
        if partition.kind == "isolate-leader":
            partition.machine = self.testbed.leader()
        start = time.monotonic()
        self.cut(partition)
        if partition.kind == "flap":
            # Otherwise the first cut could use up the time of the second.
            start = time.monotonic()
        if partition.seconds is not None:
            time.sleep(max(0, start + partition.seconds - time.monotonic()))
            return None
        until(f"the pods leave {partition.machine}", lambda: all(self.journal(pod).node != partition.machine for pod in PODS), RECOVERY_SECONDS)
        return round(time.monotonic() - start, 1)

    def cut(self, partition: Partition) -> None:
        do = self.testbed.do
        machine = partition.machine
        peers = [name for name in MACHINES if name != machine]
        match partition.kind:
            case "mute" | "deaf":
                for peer in peers:
                    do("drop", *((machine, peer) if partition.kind == "mute" else (peer, machine)))
            case "break-link":
                do("break-link", machine, peers[0])
            case _:
                do("isolate", machine)
        match partition.kind:
            case "split-all":
                do("break-link", *peers)
            case "hung-agent" | "killed-hung-agent":
                do("signal", machine, "agent", "STOP")
            case "hung-runtime":
                do("signal", machine, "containerd", "STOP")

        time.sleep(partition.delay)
        match partition.kind:
            case "crashed-agent" | "killed-hung-agent":
                self.signal_unless_resetting(machine, "agent", "KILL")
            case "leader-change":
                leaders = until("a peer leads", lambda: [peer for peer in peers if self.testbed.system.is_leader(self.testbed.hosts[peer])])
                do("signal", leaders[0], "server", "KILL")
            case "flap":
                do("heal")
                time.sleep(2)
                do("isolate", machine)

    def signal_unless_resetting(self, machine: str, unit: str, signal: str) -> None:
        try:
            self.testbed.do("signal", machine, unit, signal)
        except ValueError as error:
            self.testbed.record(str(error))

    def heal(self, partition: Partition) -> None:
        self.testbed.do("heal")
        for unit in ("agent", "containerd"):
            self.signal_unless_resetting(partition.machine, unit, "CONT")
        # A watchdog that is no longer fed must expire before the next partition.
        until("the watchdogs are fed", self.are_watchdogs_fed, RECOVERY_SECONDS)
        self.testbed.do("wait")
        system = self.testbed.system
        until("the nodes lose their taints", lambda: not any(system.node(host).get("spec", {}).get("taints") for host in system.hosts))

    def are_watchdogs_fed(self) -> bool:
        watchdogs = [host.watchdog for host in self.testbed.hosts.values()]
        return all(each.seconds_left is not None and each.timeout - each.seconds_left < 2 for each in watchdogs)

    def wait_for_writers(self) -> None:
        def all_write() -> bool:
            before = {pod: self.journal(pod).lines for pod in PODS}
            time.sleep(1)
            return self.testbed.system.are_pods_ready(NAMESPACE, len(PODS)) and all(self.journal(pod).lines > before[pod] for pod in PODS)

        until("all pods are ready and write", all_write, RECOVERY_SECONDS)

    def spread(self) -> None:
        """Deletes pods that share a machine with a sibling, so that the next partition hits pods on any machine."""
        def is_spread() -> bool:
            staying = {(pod.rpartition("-")[0], self.journal(pod).node): pod for pod in PODS}
            for pod in set(PODS) - set(staying.values()):
                # The server may still be recovering. The next attempt deletes the pod then.
                with contextlib.suppress(OSError, http.client.HTTPException, Failure):
                    self.api.must("DELETE", f"/api/v1/namespaces/{NAMESPACE}/pods/{pod}", {"gracePeriodSeconds": 1})
            self.wait_for_writers()
            return len(staying) == len(PODS)

        until("the pods are spread", is_spread, RECOVERY_SECONDS)

    def check_judge(self) -> None:
        """Starts a second writer of each journal, which must be noticed."""
        for pod in PODS:
            before = self.journal(pod).overlaps
            subprocess.run([storage.PROGRAMS / "writer", *self.files(pod), "control"], stderr=subprocess.DEVNULL, timeout=30)
            if self.journal(pod).overlaps != before + 1:
                raise RuntimeError(f"a second writer of {pod} was not noticed")

    def files(self, pod: str) -> list[Path]:
        return list(self.testbed.shared.rglob(pod))

    def journal(self, pod: str) -> Journal:
        # A pod that got another's volume would start a second file, which shows as gaps.
        return parse_journal("".join(file.read_text() for file in self.files(pod)))

    def totals(self) -> dict[str, int]:
        journals = [asdict(self.journal(pod)) for pod in PODS]
        totals = {name: sum(journal[name] for journal in journals) for name in ("overlaps", "gaps", "moves")}
        return totals | {"resets": sum(host.watchdog_resets for host in self.testbed.hosts.values())}


def stateful_set(name: str, image: str, shared: Path) -> Object:
    selector = {"matchLabels": {"app": name}}
    fields = {"POD": "metadata.name", "NODE": "spec.nodeName"}
    container = {
        "name": "writer", "image": image, "command": ["/writer", "/data/$(POD)", "$(NODE)"],
        "env": [{"name": variable, "valueFrom": {"fieldRef": {"fieldPath": path}}} for variable, path in fields.items()],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    apart = {"weight": 100, "podAffinityTerm": {"topologyKey": "kubernetes.io/hostname", "labelSelector": selector}}
    template: Object = {
        "metadata": {"labels": {"app": name}},
        "spec": {"containers": [container], "affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [apart]}}},
    }
    spec: Object = {"replicas": REPLICAS[name], "serviceName": name, "podManagementPolicy": "Parallel", "selector": selector, "template": template}
    if name == "attached":
        spec["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": storage.CLAIM}]
    else:
        template["metadata"]["annotations"] = {"pintle.io/fencing": "enabled"}
        template["spec"]["volumes"] = [{"name": "data", "hostPath": {"path": str(shared)}}]
    return {"metadata": {"name": name}, "spec": spec}
