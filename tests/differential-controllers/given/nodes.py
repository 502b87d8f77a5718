"""Node lifecycle, taint eviction and pod GC."""

from given.script import Run, scenario
from objects import HOLD, stamp


@scenario
def node_silent(r: Run) -> None:
    node = r.nodes(2)[0]
    r.pod("brief", nodeName=node, tolerations=[{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}])
    r.pod("patient", nodeName=node)
    r.service()
    r.snap()
    r.silence(node)
    r.snap(70)


@scenario
def node_silent_one_status_write_denied(r: Run) -> None:
    node = r.nodes(2)[0]
    for name in "abc":
        r.pod(name, nodeName=node)
    r.snap()
    r.deny("UPDATE pods/status", "a")
    r.snap()
    r.silence(node)
    r.snap(70)


@scenario
def node_deleted(r: Run) -> None:
    node = r.nodes()[0]
    r.pod("a", nodeName=node, meta={"finalizers": [HOLD]})
    r.service()
    r.snap()
    r.silence(node)
    r.delete("Node", node)
    # Upstream drops the endpoint at the next sync, if its cache knows of the deletion by then.
    r.world.clock.sleep(2)
    r.pod("b")
    r.snap()
    r.snap(85)


@scenario
def node_reports_not_ready(r: Run) -> None:
    node = r.nodes(2)[0]
    r.pod("a", nodeName=node)
    r.snap(10)
    r.patch("Node", node, status={"conditions": [{"type": "Ready", "status": "False", "lastHeartbeatTime": stamp()}]})
    r.snap(25)


@scenario
def node_pressure_and_cordon(r: Run) -> None:
    node = r.nodes()[0]
    r.patch("Node", node, status={"conditions": [{"type": t, "status": "True"} for t in ("Ready", "DiskPressure")]})
    r.patch("Node", node, spec={"unschedulable": True})
    r.snap()


@scenario
def taint_eviction(r: Run) -> None:
    node = r.nodes()[0]
    r.pod("none", nodeName=node)
    r.pod("forever", nodeName=node, tolerations=[{"key": "k", "operator": "Exists"}])
    r.pod("other-value", nodeName=node, tolerations=[{"key": "k", "value": "x"}])
    r.pod("long", nodeName=node, tolerations=[{"key": "k", "effect": "NoExecute", "tolerationSeconds": 900}])
    r.snap()
    r.taint(node, "NoExecute")
    r.snap()


@scenario
def taint_two_matching_tolerations(r: Run) -> None:
    node = r.nodes()[0]
    brief = {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 2}
    r.pod("a", nodeName=node, tolerations=[{"key": "k", "operator": "Exists"}, brief])
    r.snap()
    r.taint(node, "NoExecute")
    r.snap(8)


@scenario
def taint_one_deletion_denied(r: Run) -> None:
    node = r.nodes()[0]
    for name in "abcd":
        r.pod(name, nodeName=node)
    r.deny("DELETE pods", "a")
    r.snap()
    r.taint(node, "NoExecute")
    r.snap(15)


@scenario
def taint_added_after_a_tolerated_one(r: Run) -> None:
    node = r.nodes()[0]
    r.pod("a", nodeName=node, tolerations=[{"key": "k", "operator": "Exists"},
                                           {"key": "later", "effect": "NoExecute", "tolerationSeconds": 30}])
    r.snap()
    r.taint(node, "NoExecute")
    r.snap(35)
    r.patch("Node", node, spec={"taints": [{"key": key, "effect": "NoExecute"} for key in ("k", "later")]})
    r.snap()


@scenario
def job_unscheduled_pod_deleted(r: Run) -> None:
    r.workload("Job", "wait", podReplacementPolicy="Failed")
    r.delete_pod(0)
    r.snap(55)
