"""What a scenario can do. Each runs in its own thread and namespace, beside others on the same node.

    @scenario()
    def secret_created_late(s: Stage) -> None:
        s.pod(container(envFrom=[{"secretRef": {"name": "late"}}]))
        s.wait(waiting("CreateContainerConfigError"))
        s.observe("without the Secret")
        s.create("Secret", "late", stringData={"A": "1"})
        s.wait(ready)

When it returns, its pods are observed and deleted, and the node is searched for what they left.
"""

import contextlib
import inspect
import shlex
import time
import urllib.parse
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, TypeVar

import gate
import leftovers
import snapshot
from faults import Fault, Occurrence
from node_api import Failure, Object
from pods import Condition, container, gone, resource_version
from registry import Image
from single_node import NODE, SingleNode

T = TypeVar("T")
WAIT_SECONDS = 90
POLL_SECONDS = 0.25
# A kubelet lists containers every second, and cleans up after pods every two.
QUIET_SECONDS = 4
# A kubelet removes sandboxes and logs once a minute, and may need two rounds.
CLEANUP_SECONDS = 140
CLUSTER_SCOPED = {"PersistentVolume", "PriorityClass", "RuntimeClass", "StorageClass", "CSIDriver", "Node", "Namespace"}
GROUPS = {"PriorityClass": "scheduling", "RuntimeClass": "node", "StorageClass": "storage", "CSIDriver": "storage", "EndpointSlice": "discovery"}


@dataclass
class Scenario:
    name: str
    play: Callable[["Stage"], None]
    fault: Fault | None
    in_gate: bool
    source: str


SCENARIOS: dict[str, Scenario] = {}


def scenario(fault: Fault | None = None, gate: bool = False) -> Callable[[Callable[["Stage"], None]], None]:
    """Registers a function under its name, with dashes. One with a `fault` must enter `Stage.fault` once."""
    def register(play: Callable[["Stage"], None]) -> None:
        name = play.__name__.replace("_", "-")
        assert name not in SCENARIOS, f"two scenarios are named {name}"
        SCENARIOS[name] = Scenario(name, play, fault, gate, inspect.getsource(play))

    return register


class Stage:
    """Unless a call names others, the pod is "pod" and the container is "main"."""

    def __init__(self, name: str, node: SingleNode, occurrence: Occurrence, awaits: Callable[[str, Object, float], bool], is_sample: bool = False) -> None:
        self.namespace = name
        self.is_sample = is_sample
        self.slowdown = gate.SLOWDOWN if is_sample else 1
        self.node = node
        self.api = node.api
        self.occurrence = occurrence
        # Whether to go on waiting for an observation to become like the recorded one, after so many seconds.
        self.awaits = awaits
        # A directory on the machine for hostPath volumes. It survives a reboot, and is not on the small disk.
        self.host_directory = f"/srv/{name}"
        # Watches fill these: every version of each Pod by its name, and the Events by theirs.
        self.history: dict[str, list[Object]] = {}
        self.events: dict[str, Object] = {}
        # When a kubelet last delivered an Event late. More may then be queued.
        self.backlog_seen = 0.0
        self.pinned: dict[str, Object] = {}
        self.racy: list[str] = list(gate.HOST_FACTS) if is_sample else []
        self.facts: Object = {}
        self.traces = leftovers.Traces(node, name)
        self.undo = contextlib.ExitStack()

    def path(self, kind: str, name: str = "") -> str:
        root = f"/apis/{GROUPS[kind]}.k8s.io/v1" if kind in GROUPS else "/api/v1"
        scope = "" if kind in CLUSTER_SCOPED else f"/namespaces/{self.namespace}"
        return f"{root}{scope}/{kind.lower()}{'es' if kind.endswith('s') else 's'}/{name}".rstrip("/")

    def create(self, kind: str, name: str, metadata: Object | None = None, **fields: Any) -> Object:
        """Name a cluster-scoped object after `namespace`."""
        return self.api.must("POST", self.path(kind) + "?fieldValidation=Strict", {"metadata": {"name": name, **(metadata or {})}, **fields})

    def patch(self, kind: str, name: str, **fields: Any) -> Object:
        """Sends a strategic merge patch. The name may end in a subresource."""
        return self.api.must("PATCH", self.path(kind, name), fields)

    def delete(self, kind: str = "Pod", name: str = "pod", grace: int | None = None) -> None:
        self.api.must("DELETE", self.path(kind, name), {} if grace is None else {"gracePeriodSeconds": grace})

    def pod(self, *containers: Object, name: str = "pod", metadata: Object | None = None, **spec: Any) -> Object:
        """Creates a Pod on the node, with the label app=NAME, and by default with one idle container."""
        defaults = {"nodeName": NODE, "containers": containers or [container()], "terminationGracePeriodSeconds": 5}
        created = self.create("Pod", name, {"labels": {"app": name}, **(metadata or {})}, spec=defaults | spec)
        self.pinned.pop(name, None)
        self.until("the watch shows the Pod", lambda: name in self.history and self.get(name)["metadata"]["uid"] == created["metadata"]["uid"])
        return created

    def image(self, name: str = "app:1", files: dict[str, bytes] | None = None, **config: Any) -> Image:
        """Pushes an image that only this scenario uses."""
        return self.node.registry.push(f"{self.namespace}/{name}", files, **config)

    def get(self, pod: str = "pod") -> Object:
        return self.history[pod][-1]

    def until(self, what: str, probe: Callable[[], T], seconds: float = WAIT_SECONDS, interval: float = POLL_SECONDS) -> T:
        """Returns the first true result of `probe`, or fails the scenario."""
        deadline = time.monotonic() + seconds * self.slowdown
        while not (result := probe()):
            self.expect(time.monotonic() < deadline, what)
            time.sleep(interval)
        return result

    def expect(self, holds: Any, what: str) -> None:
        if not holds:
            raise Failure(f"expected: {what}")

    def wait(self, *conditions: Condition, pod: str = "pod", seconds: float = WAIT_SECONDS, pin: bool = False) -> Object:
        """Returns the first version of the Pod, from the current one on, that meets all conditions.

        `pin` is for a pod that never comes to rest, as in a crash loop: until the next `wait`, that version is the one observed.
        """
        start = max(len(self.history.get(pod, [])) - 1, 0)

        def first() -> Object:
            return next((each for each in self.history.get(pod, [])[start:] if all(holds(each) for holds in conditions)), {})

        self.pinned.pop(pod, None)
        found = self.until(f"another status of {pod}", first, seconds)
        if pin:
            self.pinned[pod] = found
        return found

    def event(self, reason: str, pod: str = "pod", seconds: float = WAIT_SECONDS) -> Object:
        """Waits for an Event."""
        def find() -> Object:
            return next((each for each in list(self.events.values()) if (each["reason"], each["involvedObject"]["name"]) == (reason, pod)), {})

        return self.until(f"the Event {reason} of {pod}", find, seconds)

    def attempt(self, script: str, pod: str = "pod", name: str = "main") -> tuple[int, str]:
        """Runs a script in a container, through the API. Returns its exit code, or -1, and its output."""
        code, text = self.api.exec(self.namespace, pod, name, "sh", "-c", script)
        return code, text.strip()

    def exec(self, script: str, pod: str = "pod", name: str = "main") -> str:
        code, text = self.attempt(script, pod, name)
        self.expect(code == 0, f"`{script}` succeeds, but: {code} {text}")
        return text

    def read(self, path: str, pod: str = "pod", name: str = "main") -> str | None:
        """A file in a running container, or None. Needs neither agent nor runtime, and is cheap enough to poll."""
        process = snapshot.process(self.node, self.get(pod), name)
        with contextlib.suppress(OSError):
            return (process / f"root{path}").read_text().strip() if process else None
        return None

    def logs(self, pod: str = "pod", name: str = "main", **options: Any) -> str:
        """The log, or "HTTP 400" and the like."""
        path = self.path("Pod", f"{pod}/log?") + urllib.parse.urlencode({"container": name, **options})
        deadline = time.monotonic() + WAIT_SECONDS
        code, text = self.api.call("GET", path)
        while self.is_sample and code in gate.NO_SESSION and time.monotonic() < deadline:
            time.sleep(1)
            code, text = self.api.call("GET", path)
        return text if code == 200 else f"HTTP {code}"

    def host(self, script: str) -> str:
        """Runs a script on the machine, in `host_directory`. Only /etc, /run, /srv, /var/lib and /var/log are the machine's own."""
        return self.node.machine.shell(f"cd {shlex.quote(self.host_directory)}; {script}")

    @contextlib.contextmanager
    def fault(self) -> Iterator[None]:
        """The fault begins when all its scenarios have entered this block, and ends when all have left it."""
        self.occurrence.begun.wait(self.namespace)
        try:
            yield
        finally:
            self.occurrence.ended.wait(self.namespace)

    def note(self, label: str, value: Any) -> None:
        """Adds a JSON value to the comparison. UIDs, container IDs, pod addresses and ClusterIPs in it are replaced."""
        self.facts |= snapshot.flatten(f"note/{label}", value)

    def ignore(self, pattern: str, because: str) -> None:
        """Leaves out the facts whose key matches, because they differ between two runs of a kubelet."""
        assert because
        self.racy.append(pattern)

    def observe(self, label: str) -> None:
        """Adds the state of all pods to the comparison, once it has come to rest."""
        start = changed = time.monotonic()
        facts = self.look(label)
        while time.monotonic() - max(changed, self.backlog_seen) < QUIET_SECONDS or self.awaits(label, facts, time.monotonic() - start):
            self.expect(max(changed, self.backlog_seen) - start < WAIT_SECONDS * self.slowdown, "the pods come to rest")
            time.sleep(1)
            self.await_watch()
            if (latest := self.look(label)) != facts:
                facts = latest
                changed = time.monotonic()
        self.facts |= facts

    def await_watch(self) -> None:
        """Waits until `history` has all changes so far. On a busy host, the watch falls seconds behind."""
        listing = self.api.must("GET", self.path("Pod"))
        stored = {pod["metadata"]["name"]: resource_version(pod) for pod in listing["items"]}

        def is_current(name: str) -> bool:
            if name not in self.history:
                return False
            seen = self.get(name)
            if name in stored:
                return resource_version(seen) >= stored[name]
            return gone(seen) or resource_version(seen) > resource_version(listing)

        names = [*stored, *self.history]
        self.until("the watch of Pods catches up", lambda: all(map(is_current, names)))

    def look(self, label: str) -> Object:
        pods = {}
        for name in list(self.history):
            pod = self.pinned.get(name) or self.get(name)
            pods[name] = {"status": snapshot.pod_status(pod), "events": snapshot.reasons(list(self.events.values()), name)}
            if name not in self.pinned and not gone(pod):
                pods[name] |= {"sees": snapshot.container_views(self.node, pod), "node": self.traces.held_by(pod)}
        return snapshot.without(self.racy, snapshot.flatten(label, pods))

    def set_up(self) -> None:
        self.node.machine.path(self.host_directory).mkdir()
        self.create("Namespace", self.namespace)
        for path in (self.path("ServiceAccount", "default"), self.path("ConfigMap", "kube-root-ca.crt")):
            self.until(f"{path} exists", lambda: self.api.call("GET", path)[0] == 200)

    def delete_pods(self) -> None:
        self.traces.remember_containers()
        self.undo.close()
        for name in list(self.history):
            self.delete("Pod", name, grace=1)

    def note_leftovers(self) -> list[str]:
        def left() -> list[str]:
            self.await_watch()
            pods = [version for versions in list(self.history.values()) for version in versions]
            return self.traces.left_by(pods) + [f"Pod {name}" for name in list(self.history) if not gone(self.get(name))]

        with contextlib.suppress(Failure):
            self.until("nothing is left", lambda: not left(), CLEANUP_SECONDS, interval=2)
        facts = snapshot.without(self.racy, snapshot.flatten("left", dict.fromkeys(left(), True)))
        self.facts |= facts
        return list(facts)
