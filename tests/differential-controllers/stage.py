"""One scenario on one control plane: its writes, and the snapshots of its steps."""

import json
from collections.abc import Callable, Sequence
from typing import Any

import invariants
import snapshot
from clock import Clock
from objects import API_VERSIONS, APP, CLAIM, DRIVER, Object, name_of, template, url
from snapshot import Snapshot
from world import DENY, World


class Stage:
    """No method waits for the controllers' reaction. A scenario's main object is called `a`."""

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.api = world.api
        # The name of the scenario, and of its namespace.
        self.ns = name
        self.scope = world.cache.scope(name)
        self.snapshots: list[Snapshot] = []
        self.known_uids: set[str] = set()
        # What is compared besides the objects.
        self.observations: Object = {}
        # Seconds for which upstream may do nothing about the current step.
        self.upstream_delay = 0.0
        self.denied_write = ""
        self.trace: list[str] = []
        self.has_failed = False

    def begin(self) -> None:
        self.api.must("POST", url("Namespace"), {"metadata": {"name": self.ns}})
        self.scope.wait_for("the default ServiceAccount", lambda: self.all("ServiceAccount"))

    def snapshot(self) -> Snapshot:
        return snapshot.take(self.all(), self.known_uids) | {"observed": [dict(self.observations)]}

    def violations(self) -> list[str]:
        return list(invariants.violations(self.all(), self.denied_write))

    def finish_step(self) -> None:
        self.snapshots.append(self.snapshot())
        self.known_uids = {item["metadata"]["uid"] for item in self.all()}
        self.upstream_delay = 0

    def note(self, action: str) -> None:
        self.trace.append(f"step {len(self.snapshots)}: {action}")

    def fail(self, problems: list[str]) -> None:
        self.has_failed = True
        lines = [f"FAILED {self.ns} in step {len(self.snapshots)}", *self.trace, *(f"! {problem}" for problem in problems)]
        print("\n    ".join(lines) + "\n", end="", flush=True)

    def all(self, kind: str = "") -> list[Object]:
        return self.scope.all(kind)

    def get(self, kind: str, name: str = "a") -> Object | None:
        return next((item for item in self.all(kind) if name_of(item) == name), None)

    def create(self, kind: str, name: str = "a", meta: Object | None = None, **body: Any) -> Object:
        self.note(f"create {kind}/{name} {json.dumps((meta or {}) | body)}")
        head = {"apiVersion": API_VERSIONS[kind], "kind": kind, "metadata": {"name": name} | (meta or {})}
        return self.api.must("POST", url(kind, (meta or {}).get("namespace", self.ns)), head | body)

    def patch(self, kind: str, name: str = "a", **body: Any) -> Object:
        self.note(f"patch {kind}/{name} {json.dumps(body)}")
        return self.api.must("PATCH", url(kind, self.ns, name) + ("/status" if "status" in body else ""), body)

    def edit(self, kind: str, image: str = "", **spec: Any) -> None:
        if image:
            spec["template"] = {"spec": {"containers": [{"name": "c", "image": image}]}}
        self.patch(kind, spec=spec)

    def delete(self, kind: str, name: str = "a", policy: str = "Background", **options: Any) -> None:
        self.note(f"delete {kind}/{name} {policy} {options or ''}")
        self.api.must("DELETE", url(kind, self.ns, name), {"propagationPolicy": policy} | options)

    def evict(self, name: str) -> None:
        self.note(f"evict Pod/{name}")
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        self.observations["eviction"] = self.api.call("POST", url("Pod", self.ns, name) + "/eviction", eviction).code

    def set_fate(self, pod: Object, fate: str, restarts: int = 0) -> None:
        self.note(f"Pod/{name_of(pod)} {snapshot.alias(pod)} becomes {fate}, with {restarts} restarts")
        self.api.must("PATCH", url("Pod", self.ns, name_of(pod)) + "/status", {"status": self.world.kubelets.status(pod, fate, restarts)})

    def deny(self, write: str, name: str = "") -> None:
        """Denies controllers a write such as `DELETE pods`, for the objects whose names start with `name`."""
        self.note(f"deny {write} {name}")
        self.denied_write = write
        self.api.must("PATCH", url("Namespace", name=self.ns), {"metadata": {"labels": {DENY: ""}, "annotations": {DENY: f"{write} {name}"}}})

    def allow(self) -> None:
        self.note("allow all writes")
        self.denied_write = ""
        self.api.must("PATCH", url("Namespace", name=self.ns), {"metadata": {"labels": {DENY: None}}})

    def add_workload(self, kind: str, image: str = "ok1", pod: Object | None = None, name: str = "a", **spec: Any) -> None:
        required: Object = {"Job": {"restartPolicy": "Never"}, "DaemonSet": {"nodeSelector": {"of": self.ns}}}
        if kind == "ReplicationController":
            spec["selector"] = APP
        elif kind != "Job":
            spec["selector"] = {"matchLabels": APP}
        self.create(kind, name, spec=spec | {"template": template(image, **required.get(kind, {}) | (pod or {}))})

    def add_node(self, index: int) -> str:
        name = f"{self.ns}.n{index}"
        self.note(f"add Node/{name}")
        self.world.kubelets.add_node(name, {"of": self.ns, "topology.kubernetes.io/zone": self.ns})
        self.api.must("POST", url("CSINode"), {"metadata": {"name": name}, "spec": {"drivers": [{"name": DRIVER, "nodeID": name}]}})
        return name

    def silence(self, node: str) -> None:
        self.note(f"Node/{node} stops")
        self.world.kubelets.alive.remove(node)

    def taint(self, node: str, effect: str, key: str = "k") -> None:
        self.patch("Node", node, spec={"taints": [{"key": key, "effect": effect}]})

    def pod(self, name: str, image: str = "ok", meta: Object | None = None, claim: str = "", **spec: Any) -> Object:
        if claim:
            spec["volumes"] = [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]
            spec["containers"] = [{"name": "c", "image": image, "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]
        return self.create("Pod", name, {"labels": APP} | (meta or {}), spec=template(image, **spec)["spec"])

    def volume(self, name: str, size: str = "1Gi", meta: Object | None = None, handle: str = "", **spec: Any) -> str:
        source = {"driver": DRIVER, "volumeHandle": self.ns + (handle or name)}
        base = {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"], "storageClassName": self.ns, "csi": source}
        return name_of(self.create("PersistentVolume", f"{self.ns}.{name}", meta, spec=base | spec))

    def claim(self, name: str = "a", **spec: Any) -> None:
        self.create("PersistentVolumeClaim", name, spec=CLAIM | {"storageClassName": self.ns} | spec)

    def claim_templates(self) -> list[Object]:
        return [{"metadata": {"name": "data"}, "spec": CLAIM | {"storageClassName": self.ns}}]

    def service(self, **spec: Any) -> None:
        self.create("Service", spec={"selector": APP, "ports": [{"name": "p", "port": 80}]} | spec)


# Waits until the stages have settled, and then finishes their step or fails them.
Judge = Callable[[Sequence[Stage], Clock], None]
