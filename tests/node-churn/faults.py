"""The outages of the agent and containerd, and the damage that shows that the checks can fail."""

import contextlib
import random
import signal
from collections.abc import Iterator
from dataclasses import dataclass

from health import Residents
from single_node import SingleNode
from specs import HOST_DIRECTORY, TOKEN_PATH

# A token is due 120 s before its expiry, and refreshed within 60 s. No outage may take the rest.
OUTAGE_SECONDS = (0, 1, 3, 10, 20, 40)
CALM_SECONDS = (10, 35)
# About as long as a pod takes to start.
DELAY_SECONDS = 1.0


@dataclass
class Fault:
    # The signal for each daemon.
    signals: dict[str, signal.Signals]
    # Seconds from the creation and deletion of pods to the fault, from there to its end, and from there to the next.
    delay: float
    outage: int
    calm: float

    def __str__(self) -> str:
        return " and ".join(f"{how.name} to {name}" for name, how in self.signals.items()) + f" for {self.outage} s"


def draw(source: random.Random, may_end_agent: bool, pace: int) -> Fault:
    names = source.choice([["agent"], ["agent"], ["containerd"], ["containerd"], ["agent", "containerd"]])
    signals = {name: source.choice([signal.SIGKILL, signal.SIGKILL, signal.SIGTERM, signal.SIGSTOP, signal.SIGSTOP]) for name in names}
    if "agent" in signals and not may_end_agent:
        signals["agent"] = signal.SIGSTOP
    return Fault(signals, source.uniform(0, DELAY_SECONDS), source.choice(OUTAGE_SECONDS) // pace, source.uniform(*CALM_SECONDS) / pace)


@contextlib.contextmanager
def injected(node: SingleNode, fault: Fault) -> Iterator[None]:
    with contextlib.ExitStack() as undo:
        for name, how in fault.signals.items():
            daemon = getattr(node, name)
            if how == signal.SIGSTOP:
                daemon.pause()
                undo.callback(daemon.resume)
            else:
                daemon.kill(how)
                undo.callback(daemon.start)
        yield


def plant(node: SingleNode, residents: Residents) -> None:
    """Does the harm that the checks look for, in ways that the agent does not repair."""
    data = node.data_directory
    image = node.registry.push("planted:1").reference
    (node.machine.cgroups.roots[0] / "planted").mkdir()
    node.machine.shell(f"""
        kill -KILL {residents.pids["resident-exec"]}
        mkdir /run/planted {data}/cni-addresses/planted {data}/local-volumes/pvc-planted
        mount -t tmpfs planted /run/planted
        sleep 9999999 > /dev/null &
        touch {data}/cni-addresses/planted/10.244.0.250
        ip link add vethplanted type bridge
        nft 'add table ip planted; add chain ip planted c; add rule ip planted c ip daddr 10.244.0.250 drop'
        ctr -n k8s.io images pull --plain-http {image}
        ctr -n k8s.io images tag {image} planted.test/pause:1
        ctr -n k8s.io containers create {image} planted
        head -c 32M /dev/zero > {data}/planted
        umount --lazy {HOST_DIRECTORY}/disk
        chmod g+r {HOST_DIRECTORY}/key
        for token in $(find {data}/pods -path '*{TOKEN_PATH}'); do echo invalid > "$token"; done
    """)
    residents.check()
    node.agent.kill()
