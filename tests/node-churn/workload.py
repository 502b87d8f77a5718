"""Creates and deletes pods, and checks that each reaches its goal and then goes away."""

import random
import time
from collections import Counter
from dataclasses import dataclass

import specs
from health import Journal, PodWatch
from node_api import Object
from single_node import SingleNode
from specs import NAMESPACE, Case

MAX_PODS = 20
PODS_PER_IMAGE = 8
IMAGE_BYTES = 1 << 20
LIFETIME_SECONDS = (5, 60)
# The share of pods that are deleted while they start, and of those that are deleted without a grace period.
ABORTED, FORCED = 0.15, 0.15
# Longer than the longest backoff with several outages.
DEADLINE_SECONDS = 600


@dataclass
class Transient:
    name: str
    kind: str
    case: Case
    # Seconds in the state `running`; for an aborted pod, since its creation.
    lifetime: float
    is_aborted: bool
    is_forced: bool
    since: float
    # starting, running or terminating.
    state: str = "starting"

    def enter(self, state: str) -> None:
        self.state = state
        self.since = time.monotonic()


class Workload:
    def __init__(self, node: SingleNode, watch: PodWatch, journal: Journal, seed: int) -> None:
        self.node = node
        self.watch = watch
        self.journal = journal
        self.random = random.Random(f"pods {seed}")
        self.pods: list[Transient] = []
        self.images: list[str] = []
        self.created = 0
        # The pods that reached their goal, by kind.
        self.reached: Counter[str] = Counter()
        # Kinds are drawn without replacement, so that a short run has them all.
        self.kinds: list[str] = []

    def create(self, name: str, case: Case) -> None:
        for path, body in (case.objects | {f"{NAMESPACE}/pods": {"spec": case.spec}}).items():
            self.node.api.must("POST", path, {"metadata": {"name": name, "labels": {"pod": name}}, **body})

    def add(self) -> None:
        if len(self.pods) >= MAX_PODS:
            return
        if self.created % PODS_PER_IMAGE == 0:
            self.images.append(self.node.registry.push(f"app:{len(self.images)}", {"app": self.random.randbytes(IMAGE_BYTES)}).reference)
        self.created += 1
        name = f"pod-{self.created}"
        cases = specs.transients(name, self.images[-1], port=20000 + self.created % 10000)
        self.kinds = self.kinds or self.random.sample(list(cases), len(cases))
        kind = self.kinds.pop()

        is_aborted = self.random.random() < ABORTED
        is_forced = self.random.random() < FORCED
        lifetime = self.random.random() if is_aborted else self.random.uniform(*LIFETIME_SECONDS)
        self.create(name, cases[kind])
        self.pods.append(Transient(name, kind, cases[kind], lifetime, is_aborted, is_forced, time.monotonic()))
        self.journal.note(f"created {name}: {kind}")

    def delete(self, pod: Transient) -> None:
        self.watch.released.add(pod.name)
        deleted = self.node.api.must("DELETE", f"{NAMESPACE}/pods/{pod.name}", {"gracePeriodSeconds": 0} if pod.is_forced else None)
        for path in pod.case.objects:
            self.node.api.must("DELETE", f"{path}/{pod.name}")
        self.journal.note(f"deleted {pod.name} ({deleted['metadata'].get('uid')}) while {pod.state}{', by force' if pod.is_forced else ''}")
        pod.enter("terminating")

    def delete_oldest(self) -> None:
        if running := [pod for pod in self.pods if pod.state == "running"]:
            self.delete(running[0])

    def advance(self) -> None:
        for pod in list(self.pods):
            age = time.monotonic() - pod.since
            if pod.state == "terminating":
                if pod.name in self.watch.gone:
                    self.pods.remove(pod)
                elif age > DEADLINE_SECONDS:
                    self.journal.fail("progress", f"{pod.name} ({pod.kind}) is still terminating")
                    self.pods.remove(pod)
            elif pod.state == "running" or pod.is_aborted:
                if age > pod.lifetime:
                    self.delete(pod)
            elif has_reached(self.watch.status(pod.name), pod.case.goal):
                self.reached[pod.kind] += 1
                pod.enter("running")
                if pod.case.update:
                    self.node.api.must("PATCH", f"{NAMESPACE}/pods/{pod.name}", {"spec": pod.case.update})
            elif age > DEADLINE_SECONDS:
                self.journal.fail("progress", f"{pod.name} ({pod.kind}) is not {pod.case.goal}: {self.watch.status(pod.name)}")
                self.delete(pod)


def has_reached(status: Object, goal: str) -> bool:
    containers = status.get("containerStatuses", [])
    match goal:
        case "Ready":
            return any(each["type"] == "Ready" and each["status"] == "True" for each in status.get("conditions", []))
        case "Restarted":
            return any(each["restartCount"] for each in containers)
        case "Waiting":
            return any("waiting" in each["state"] for each in containers)
    return status.get("phase") == goal
