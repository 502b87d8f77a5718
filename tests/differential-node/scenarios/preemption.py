"""Critical pods that bypass the scheduler and find the node full."""

import json

from faults import Fault
from node_api import Object
from pods import container, failed, ready
from scenarios.static_pods import MIRROR, write
from single_node import NODE
from stage import Stage, scenario

# Gives the scenario a node of its own, because any pod there could become a victim.
FULL_NODE = Fault("full-node", lambda _: None, lambda _: None, is_caused_by_scenarios=True)


@scenario(FULL_NODE)
def critical_pods_preempt(s: Stage) -> None:
    cpu = s.api.must("GET", f"/api/v1/nodes/{NODE}")["status"]["allocatable"]["cpu"]
    millicores = int(cpu.removesuffix("m")) if cpu.endswith("m") else int(cpu) * 1000

    def requesting(percent: int) -> Object:
        # On a kubelet, a victim that exits with 0 ends as Succeeded, without a reason.
        return container("trap 'exit 1' TERM; sleep 9999 & wait", resources={"requests": {"cpu": f"{millicores * percent // 100}m"}})

    with s.fault():
        for name, percent in {"small": 10, "medium": 30, "large": 50}.items():
            s.pod(requesting(percent), name=name)
            s.wait(ready, pod=name)

        s.pod(requesting(200), name="oversized", priorityClassName="system-node-critical")
        s.wait(failed, pod="oversized")
        s.pod(requesting(30), name="misplaced", priorityClassName="system-node-critical", nodeSelector={"example.com/missing": "true"})
        s.wait(failed, pod="misplaced")
        s.observe("rejected")

        s.pod(requesting(30), name="critical", priorityClassName="system-cluster-critical")
        s.wait(failed, pod="medium")
        s.wait(ready, pod="critical")

        metadata = {"name": "pod", "namespace": s.namespace}
        write(s, json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [requesting(30)]}}))
        s.wait(failed, pod="large")
        s.wait(ready, pod=MIRROR)
