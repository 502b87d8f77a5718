"""Plays the scheduler, the kubelets and a CSI attacher, in the same way for both control planes.

The start of a pod's image decides its fate: `ok` becomes ready, `bad` runs unready, `done` succeeds, `fail` exits
with 1, and `wait` is never scheduled. A pod whose image contains `slow` never finishes terminating.
"""

import itertools
import queue
from concurrent.futures import ThreadPoolExecutor

from api_client import CONNECTIONS, Api
from objects import SHARED_NODE, Object, image_of, is_terminating, name_of, stamp, url

LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
LEASE_SECONDS = 40
HEARTBEAT_SECONDS = 10
WORKERS = 6


class Kubelets:
    def __init__(self, api: Api) -> None:
        self.api = api
        # The nodes that send heartbeats and run their pods.
        self.alive: set[str] = set()
        self.work: queue.Queue[Object] = queue.Queue()
        self.addresses = itertools.count(256)
        for _ in range(WORKERS):
            api.spawn(self.act)

    def add_node(self, name: str, labels: Object) -> None:
        lease = {"holderIdentity": name, "leaseDurationSeconds": LEASE_SECONDS, "renewTime": stamp(fraction=".000000")}
        self.api.must("POST", LEASES, {"metadata": {"name": name}, "spec": lease})
        self.alive.add(name)

        ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": stamp(), "lastTransitionTime": stamp()}
        meta = {"name": name, "labels": labels, "annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}}
        self.api.must("POST", url("Node"), {"metadata": meta, "status": {"conditions": [ready]}})

    def notice(self, item: Object) -> None:
        if item["kind"] in ("Pod", "VolumeAttachment"):
            self.work.put(item)

    def send_heartbeats(self) -> None:
        """Uses connections of its own, so that no heartbeat waits behind the scenarios' requests."""
        api = Api(self.api.kubeconfig, self.api.closed)

        def renew(name: str) -> None:
            api.must("PATCH", f"{LEASES}/{name}", {"spec": {"renewTime": stamp(fraction=".000000")}})

        with ThreadPoolExecutor(CONNECTIONS) as pool:
            while not api.closed.wait(HEARTBEAT_SECONDS):
                list(pool.map(renew, list(self.alive)))

    def act(self) -> None:
        """Ignores conflicts: the change that caused one brings the object here again."""
        while True:
            item = self.work.get()
            if item["kind"] == "Pod":
                self.run_pod(item)
            elif not item.get("status", {}).get("attached"):
                self.api.call("PATCH", url("VolumeAttachment", name=name_of(item)) + "/status", {"status": {"attached": True}})

    def run_pod(self, pod: Object) -> None:
        meta = pod["metadata"]
        node = pod["spec"].get("nodeName")
        image = image_of(pod)
        phase = pod["status"]["phase"]
        if not node:
            if not image.startswith("wait"):
                target = {"kind": "Node", "name": node_for(pod)}
                self.api.call("POST", path_of(pod) + "/binding", {"metadata": {"name": meta["name"], "uid": meta["uid"]}, "target": target})
        elif node not in self.alive or (is_terminating(pod) and "slow" in image):
            return
        elif is_terminating(pod) and phase in ("Pending", "Running"):
            self.report(pod, "fail")
        # Upstream deletes a pod in two writes. If the client is killed between them, the pod stays, without a grace period.
        elif meta.get("deletionGracePeriodSeconds") or (is_terminating(pod) and not meta.get("finalizers")):
            self.api.call("DELETE", path_of(pod), {"gracePeriodSeconds": 0, "preconditions": {"uid": meta["uid"]}})
        elif phase == "Pending":
            self.report(pod, image)

    def report(self, pod: Object, fate: str) -> None:
        unchanged = {"resourceVersion": pod["metadata"]["resourceVersion"]}
        self.api.call("PATCH", path_of(pod) + "/status", {"metadata": unchanged, "status": self.status(pod, fate)})

    def status(self, pod: Object, fate: str, restarts: int = 0) -> Object:
        is_ready = fate.startswith("ok")
        phase = {"done": "Succeeded", "fail": "Failed"}.get(fate[:4], "Running")
        # It ended long ago, so that a Job's backoff is over.
        ended = {"exitCode": int(phase == "Failed"), "finishedAt": stamp(ago=3600)}
        state: Object = {"running": {}} if phase == "Running" else {"terminated": ended}
        address = pod["status"].get("podIP") or "10.244.%d.%d" % divmod(next(self.addresses), 256)
        others = [one for one in pod["status"].get("conditions", []) if one["type"] != "Ready"]
        return {
            "phase": phase,
            "podIP": address,
            "podIPs": [{"ip": address}],
            "conditions": [*others, {"type": "Ready", "status": str(is_ready), "lastTransitionTime": stamp()}],
            "containerStatuses": [{"name": "c", "image": "i", "imageID": "", "ready": is_ready, "restartCount": restarts, "state": state}],
        }


def path_of(pod: Object) -> str:
    return url("Pod", pod["metadata"]["namespace"], name_of(pod))


def node_for(pod: Object) -> str:
    """Only the pods of DaemonSets have an affinity, which names their node."""
    if "affinity" not in pod["spec"]:
        return SHARED_NODE
    required = pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    return required["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]
