"""Faults of a whole node. All scenarios that name one share a node, and one occurrence of it."""

import signal
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from common import run
from kubectl import until
from pods import container, succeeded
from single_node import API_PORT, NODE, SingleNode


@dataclass(frozen=True)
class Fault:
    name: str
    begin: Callable[[SingleNode], object]
    end: Callable[[SingleNode], object]
    # Its shortest duration.
    seconds: float = 0
    # Then they are always played together: a bystander alone would meet no fault.
    is_caused_by_scenarios: bool = False


class Barrier:
    """Holds scenarios until all have arrived, and an action has run."""

    def __init__(self, names: Iterable[str]) -> None:
        self.arrivals = {name: threading.Event() for name in names}
        self.opened = threading.Event()

    def wait(self, name: str) -> None:
        self.arrivals[name].set()
        self.opened.wait()

    def await_arrivals(self) -> None:
        for arrival in self.arrivals.values():
            arrival.wait()

    def open_after(self, action: Callable[[], object]) -> None:
        self.await_arrivals()
        action()
        self.opened.set()


class Occurrence:
    def __init__(self, names: list[str]) -> None:
        self.begun = Barrier(names)
        self.ended = Barrier(names)

    def direct(self, fault: Fault, node: SingleNode) -> None:
        self.begun.open_after(lambda: fault.begin(node))
        time.sleep(fault.seconds)
        self.ended.open_after(lambda: fault.end(node))

    def withdraw(self, name: str) -> None:
        """Keeps a scenario that has failed from holding up the others, and returns when the fault is over."""
        self.begun.wait(name)
        self.ended.wait(name)


def await_recovery(node: SingleNode) -> None:
    """Runs a pod to its end. Until then, an unchanged status may only mean that the node has not looked yet."""
    pods = "/api/v1/namespaces/default/pods"
    until("the node is ready", node.is_ready)
    spec = {"nodeName": NODE, "restartPolicy": "Never", "containers": [container("true")]}
    name = node.api.must("POST", pods, {"metadata": {"generateName": "canary-"}, "spec": spec})["metadata"]["name"]
    until("the node runs pods", lambda: succeeded(node.api.must("GET", f"{pods}/{name}")))
    # A kubelet sends Events in order, so those of the outage have then arrived.
    events = f"/api/v1/namespaces/default/events?fieldSelector=involvedObject.name={name},reason=Started"
    until("the node sends Events", lambda: node.api.must("GET", events)["items"])


def recovering(action: Callable[[SingleNode], object]) -> Callable[[SingleNode], None]:
    def end(node: SingleNode) -> None:
        action(node)
        await_recovery(node)

    return end


def start_agent(node: SingleNode) -> None:
    # A kubelet treats containers that started less than ten seconds before it as new.
    if node.side == "kubelet":
        time.sleep(10)
    node.agent.start()


def cut_off(node: SingleNode) -> None:
    requests = f"type filter hook input priority 0; ip saddr {node.address} tcp dport {API_PORT} reject with tcp reset;"
    # An open watch would otherwise deliver one more event.
    responses = f"type filter hook output priority 0; ip daddr {node.address} tcp sport {API_PORT} tcp flags & rst == 0 drop;"
    run("nft", f"table ip outage {{ chain input {{ {requests} }}; chain output {{ {responses} }}; }}")


def reconnect(_: SingleNode) -> None:
    run("nft", "delete table ip outage")


def restart_cut_off(node: SingleNode) -> None:
    cut_off(node)
    node.agent.restart()


def exhaust_disk(node: SingleNode) -> None:
    # fallocate keeps what it got before it failed.
    node.machine.shell(f"! fallocate --length {node.disk_mib}M /var/lib/ballast 2>&1")


def power_on(node: SingleNode) -> None:
    node.machine.boot()
    node.start_daemons()


def nothing(_: SingleNode) -> None:
    pass


AGENT_KILLED = Fault("agent-killed", lambda node: node.agent.kill(), recovering(start_agent))
RUNTIME_STOPPED = Fault("runtime-stopped", lambda node: node.containerd.kill(signal.SIGTERM), recovering(lambda node: node.containerd.start()), 15)
# Lasts until the node is not ready, which makes a controller change the status of all its pods.
RUNTIME_LOST = Fault("runtime-lost", lambda node: node.containerd.kill(), recovering(lambda node: node.containerd.start()))
RUNTIME_HUNG = Fault("runtime-hung", lambda node: node.containerd.pause(), recovering(lambda node: node.containerd.resume()), 20)
SERVER_UNREACHABLE = Fault("server-unreachable", cut_off, recovering(reconnect), 15)
RESTART_WITHOUT_SERVER = Fault("restart-without-server", restart_cut_off, recovering(reconnect), 15)
DISK_EXHAUSTED = Fault("disk-exhausted", exhaust_disk, lambda node: node.machine.shell("rm /var/lib/ballast"))
REBOOT = Fault("reboot", lambda node: node.machine.stop(), recovering(power_on))
DISK_FULL = Fault("disk-full", nothing, nothing, is_caused_by_scenarios=True)
INODES_FULL = Fault("inodes-full", nothing, nothing, is_caused_by_scenarios=True)
MOUNT_HUNG = Fault("mount-hung", nothing, nothing, is_caused_by_scenarios=True)
