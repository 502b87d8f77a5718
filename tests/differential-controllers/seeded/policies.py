"""Disruption budgets, quotas and autoscalers."""

from objects import APP, SHARED_NODE, Object, name_of
from seeded.apps import PLACED
from seeded.walk import Steps, Walk


def budget(w: Walk) -> Steps:
    w.deniable = ["CREATE pods"]
    kind = w.pick("Deployment", "ReplicaSet", "ReplicationController", "StatefulSet")
    w.add_workload(kind, w.pick("ok", "ok-slow"), PLACED, replicas=w.pick(2, 3))

    def limit() -> Object:
        bound = {w.pick("minAvailable", "maxUnavailable"): w.pick(0, 1, 2, "30%", "100%")}
        return {"minAvailable": None, "maxUnavailable": None, "unhealthyPodEvictionPolicy": w.pick("IfHealthyBudget", "AlwaysAllow"), **bound}

    def change(_: Object) -> None:
        match w.pick("evict", "evict", "pod", "limit"):
            # If a StatefulSet's new pod takes the name in time, it counts as disrupted for two minutes.
            case "evict" if kind != "StatefulSet" and (pod := w.running_pod()):
                w.evict(name_of(pod))
            case "pod" | "evict" if pod := w.running_pod():
                w.disturb(pod, "flip", "flip", "fail", "delete")
            case _:
                w.edit("PodDisruptionBudget", **limit())

    return w.lifecycle("PodDisruptionBudget", lambda: w.create("PodDisruptionBudget", spec={"selector": {"matchLabels": APP}} | limit()), change)


def quota(w: Walk) -> Steps:
    """Pods are created before the quotas: upstream can charge a new pod several times, until its next recount."""
    w.deniable = ["UPDATE persistentvolumeclaims"]
    counted = "pods count/pods requests.ephemeral-storage requests.storage persistentvolumeclaims services services.nodeports configmaps".split()

    def add_pod(name: str) -> None:
        requests = {"ephemeral-storage": w.pick("1Mi", "3Mi")} | ({"cpu": "100m"} if w.chance(0.5) else {})
        container = {"name": "c", "image": "ok", "resources": {"requests": requests}}
        w.pod(name, nodeName=SHARED_NODE, containers=[container], activeDeadlineSeconds=w.pick(None, 9000), restartPolicy="Never")

    def hard() -> Object:
        return {resource: "9Gi" if "storage" in resource else "9" for resource in counted if w.chance(0.7)}

    def create() -> None:
        w.create("ResourceQuota", spec={"hard": hard()})
        w.create("ResourceQuota", w.fresh_name(), spec={"hard": {"pods": "9"}, "scopes": [w.pick("Terminating", "NotTerminating", "BestEffort", "NotBestEffort")]})

    def change(_: Object) -> None:
        match w.pick("pod", "pod", "service", "claim", "hard"):
            case "pod" if pod := w.running_pod():
                w.disturb(pod, "delete", "done", "fail")
            case "service" if service := w.get("Service"):
                w.edit("Service", type=w.pick_other(service["spec"]["type"], "ClusterIP", "NodePort"))
            case "claim" if claim := w.pick_object("PersistentVolumeClaim"):
                w.remove(claim)
            case _:
                w.edit("ResourceQuota", hard=dict.fromkeys(counted) | hard())

    for name in "pq":
        add_pod(name)
    w.claim()
    w.service(selector=None, type=w.pick("ClusterIP", "NodePort"))
    return w.lifecycle("ResourceQuota", create, change)


def autoscaler(w: Walk) -> Steps:
    """There are no metrics, so an autoscaler only enforces its bounds."""
    scaler = "HorizontalPodAutoscaler"
    kind = w.pick("Deployment", "ReplicaSet", "StatefulSet")
    w.add_workload(kind, pod=PLACED, replicas=w.pick(0, 1, 2, 3, 4))
    target = {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": kind, "name": "a"}}

    def bounds() -> Object:
        least = w.pick(1, 2, 3)
        return {"minReplicas": least, "maxReplicas": least + w.pick(0, 1)}

    def finish_sync(written: Object) -> None:
        """The target is scaled before the status is written. `autoscaler-status-lost` covers a failure in between."""
        generation = written["metadata"]["generation"]
        w.delay_leader_change(until=lambda: any(one.get("status", {}).get("observedGeneration") == generation for one in w.all(scaler)))

    def create() -> None:
        finish_sync(w.create(scaler, spec=target | bounds()))

    def change(_: Object) -> None:
        finish_sync(w.patch(scaler, spec=bounds()))

    return w.lifecycle(scaler, create, change)
