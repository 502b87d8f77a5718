"""Node taints, pod CIDRs, taint eviction and pod GC; ResourceClaims and device taints."""

from objects import DRIVER, HOLD, SHARED_NODE, Object, name_of
from seeded.walk import Steps, Walk


def taints(w: Walk) -> Steps:
    w.deniable = ["DELETE pods"]
    node = w.add_node(0)

    def toleration() -> Object:
        matcher: Object = {"key": w.pick("k", "l"), "value": w.pick("", "x")} if w.chance(0.4) else {"key": w.pick("", "k", "l"), "operator": "Exists"}
        return matcher | {"effect": "NoExecute", "tolerationSeconds": w.pick(None, None, 0, 9000)}

    def add_pod(name: str) -> None:
        w.pod(name, nodeName=node, meta={"finalizers": w.pick([], [HOLD])}, tolerations=[toleration() for _ in range(w.pick(0, 1, 2, 2))])

    yield
    for name in "pqr":
        add_pod(name)
    w.pod("unscheduled", "wait", {"finalizers": [HOLD]})

    while True:
        yield
        spec = w.all("Node")[0]["spec"]
        if w.is_last_step and w.chance(0.3):
            w.delete("Pod", "unscheduled")
            # Pod GC runs every 20 seconds.
            w.upstream_delay = 20
            continue
        match w.pick("taint", "taint", "taint", "cordon", "pressure", "add"):
            case "taint":
                # A taint is removed before the next is added: upstream would keep a running countdown, unlike pintle.
                present = spec.get("taints", [])
                kept = [one for one in present if one["key"].startswith("node.")]
                added = [{"key": key, "value": w.pick("", "x"), "effect": w.pick("NoExecute", "NoExecute", "NoSchedule")} for key in w.pick("k", "l", "kl")]
                w.patch("Node", node, spec={"taints": kept + added if kept == present else kept})
            case "cordon":
                w.patch("Node", node, spec={"unschedulable": not spec.get("unschedulable")})
            case "pressure":
                others = [{"type": one, "status": w.pick("True", "False")} for one in ("MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable")]
                w.patch("Node", node, status={"conditions": [{"type": "Ready", "status": "True"}, *others]})
            case "add":
                add_pod(w.fresh_name())


def devices(w: Walk) -> Steps:
    w.deniable = ["CREATE resourceclaims", "DELETE resourceclaims"]
    tolerations = [{"key": "tolerated", "operator": "Exists", "effect": "NoExecute"}]
    request = {"name": "r", "exactly": {"deviceClassName": "any", "tolerations": tolerations}}
    w.create("ResourceClaimTemplate", spec={"metadata": {"labels": {"from": "template"}}, "spec": {"devices": {"requests": [request]}}})
    pool = {"name": w.ns, "generation": 1, "resourceSliceCount": 1}
    w.create("ResourceSlice", w.ns, spec={"driver": DRIVER, "allNodes": True, "pool": pool, "devices": [{"name": "d"}]})

    def allocate(claim: Object) -> None:
        pod = claim["metadata"]["ownerReferences"][0]
        result = {"request": "r", "driver": DRIVER, "pool": w.ns, "device": "d", "tolerations": tolerations}
        user = {"resource": "pods", "name": pod["name"], "uid": pod["uid"]}
        w.patch("ResourceClaim", name_of(claim), metadata={"finalizers": ["resource.kubernetes.io/delete-protection"]})
        w.patch("ResourceClaim", name_of(claim), status={"allocation": {"devices": {"results": [result]}}, "reservedFor": [user]})

    while True:
        yield
        pod = w.running_pod()
        claim = w.pick_object("ResourceClaim", lambda one: not one.get("status"))
        taint = {"key": w.pick("k", "k", "tolerated"), "effect": w.pick("NoExecute", "NoExecute", "NoSchedule")}
        if claim and w.chance(0.8):
            allocate(claim)
            continue
        match w.pick("pod", "slice", "rule"):
            case "pod" if pod:
                w.disturb(pod, "delete", "done", "fail")
            case "slice" if pod:
                w.patch("ResourceSlice", w.ns, spec={"devices": [{"name": "d", "taints": [taint]}]})
            case "rule" if pod:
                w.create("DeviceTaintRule", f"{w.ns}.{w.fresh_name()}", spec={"deviceSelector": {"pool": w.ns}, "taint": taint})
            case _:
                w.pod(w.fresh_name(), nodeName=SHARED_NODE, restartPolicy="Never", resourceClaims=[{"name": "c", "resourceClaimTemplateName": "a"}])
