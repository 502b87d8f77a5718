"""The checks that hold throughout a run: no healthy container restarts, and no token expires."""

import base64
import json
import time
from collections import defaultdict
from datetime import datetime, timezone
from pathlib import Path

from common import log
from node_api import Object
from single_node import SingleNode
from specs import LASTING, NAMESPACE, ONCE, STRICT, TOKEN_PATH, TOKEN_SECONDS

# The machine is overloaded if an empty command takes this long. It normally takes a hundredth of that.
STALL_SECONDS = 2
# How much later the status may show a restart that an overload caused.
STALL_EFFECT_SECONDS = 180


class Journal:
    """Records each action and failure, with a time that matches the daemons' logs."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.failures: dict[str, list[str]] = defaultdict(list)

    def note(self, text: str) -> None:
        with self.path.open("a") as file:
            file.write(f"{datetime.now(timezone.utc).isoformat(timespec='milliseconds')} {text}\n")

    def fail(self, check: str, *texts: str) -> None:
        new = [text for text in texts if text not in self.failures[check]]
        for text in new:
            self.failures[check].append(text)
            self.note(f"FAILED {check}: {text}")
        if new:
            log(f"FAILED {check}: {new[0]}" + (f", and {len(new) - 1} more" if new[1:] else ""))


class PodWatch:
    """Judges every status that the node reports.

    A container counts as healthy from the first report that it runs. Before that, a fault may rightly fail its start.
    """

    def __init__(self, node: SingleNode, journal: Journal) -> None:
        self.node = node
        self.journal = journal
        self.statuses: dict[str, Object] = {}
        # The pods whose containers may stop, and those that no longer exist.
        self.released: set[str] = set()
        self.gone: set[str] = set()
        # The ID and restart count of each healthy container, by POD/CONTAINER.
        self.healthy: dict[str, tuple[str, int]] = {}
        self.overloaded_until = 0.0
        self.excused = 0
        self.thread = node.api.watch(f"{NAMESPACE}/pods", self.observe)

    def detect_overload(self) -> None:
        """Enters the machine's cgroups and namespaces as an exec probe does, but without the agent and containerd."""
        began = time.monotonic()
        self.node.machine.shell("true")
        if (seconds := time.monotonic() - began) > STALL_SECONDS:
            self.overloaded_until = time.monotonic() + STALL_EFFECT_SECONDS
            self.journal.note(f"overload: an empty command took {seconds:.1f} s")

    def status(self, name: str) -> Object:
        if not self.thread.is_alive():
            raise RuntimeError("the watch of pods has ended")
        return self.statuses.get(name, {})

    def observe(self, event: str, pod: Object) -> None:
        name, status = pod["metadata"]["name"], pod["status"]
        self.statuses[name] = status
        if event == "DELETED":
            self.gone.add(name)
            del self.statuses[name]
        if name in self.released:
            return
        if event == "DELETED":
            self.journal.fail("restarts", f"{name} was removed")
        for container in status.get("initContainerStatuses", []) + status.get("containerStatuses", []):
            self.judge(f"{name}/{container['name']}", container)

    def judge(self, key: str, container: Object) -> None:
        state = container["state"]
        is_running = container["name"] in LASTING and "running" in state
        has_succeeded = container["name"] in ONCE and state.get("terminated", {}).get("exitCode") == 0
        identity = (container.get("containerID", ""), container["restartCount"])
        if is_running or has_succeeded:
            self.healthy.setdefault(key, identity)
        if key not in self.healthy or (self.healthy[key] == identity and (is_running or has_succeeded)):
            return

        del self.healthy[key]
        if container["name"] == STRICT and time.monotonic() < self.overloaded_until:
            self.excused += 1
            self.journal.note(f"{key} stopped during an overload")
        else:
            self.journal.fail("restarts", f"{key} was healthy, and now has {container['restartCount']} restarts and the state {state}")


class Residents:
    """Looks into the long-running containers through /proc, which needs neither the agent nor containerd."""

    def __init__(self, node: SingleNode, watch: PodWatch, journal: Journal, names: list[str]) -> None:
        self.node = node
        self.journal = journal
        pids = dict(line.split()[:2] for line in node.machine.shell("ctr -n k8s.io tasks list").splitlines())
        # In the machine's PID namespace.
        self.pids = {name: pids[watch.status(name)["containerStatuses"][0]["containerID"].removeprefix("containerd://")] for name in names}
        self.tokens: set[str] = set()
        self.reviews = 0
        self.least_seconds_left = float(TOKEN_SECONDS)

    def root(self, name: str) -> Path:
        return self.node.machine.path(f"/proc/{self.pids[name]}/root")

    def check(self) -> None:
        for name in self.pids:
            try:
                self.check_token(name)
            except (FileNotFoundError, ProcessLookupError):
                if not self.root(name).exists():
                    self.journal.fail("restarts", f"the process of {name} has ended")
                # A read may race with the removal of the volume's previous version.
                elif not Path(f"{self.root(name)}{TOKEN_PATH}").exists():
                    self.journal.fail("tokens", f"{name} has no token")

    def check_token(self, name: str) -> None:
        now = time.time()
        token = Path(f"{self.root(name)}{TOKEN_PATH}").read_text()
        review = self.node.api.must("POST", "/apis/authentication.k8s.io/v1/tokenreviews", {"spec": {"token": token}})
        self.reviews += 1
        if not review["status"].get("authenticated"):
            self.journal.fail("tokens", f"the server rejects the token of {name}: {review['status'].get('error')}")
            return

        # The server allows for clock skew, so it accepts a token for a while after its expiry.
        claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
        if claims["exp"] <= now:
            self.journal.fail("tokens", f"the token of {name} expired at {claims['exp']}")
        if claims["exp"] - claims["iat"] != TOKEN_SECONDS:
            self.journal.fail("tokens", f"the token of {name} is not one of {TOKEN_SECONDS} s")
        self.tokens.add(token)
        self.least_seconds_left = min(self.least_seconds_left, claims["exp"] - now)
