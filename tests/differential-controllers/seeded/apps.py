"""Deployments, ReplicaSets, ReplicationControllers, StatefulSets and DaemonSets."""

from objects import SHARED_NODE, Object, image_of, name_of
from seeded.walk import Steps, Walk

# Saves the binding of each pod.
PLACED = {"nodeName": SHARED_NODE}
IMAGES = ("ok1", "ok2", "ok3", "bad1", "bad2")


def deployment(w: Walk) -> Steps:
    w.deniable = ["CREATE pods", "DELETE pods", "CREATE replicasets", "UPDATE replicasets"]
    surge, unavailable = w.pick((1, 0), (0, 1), (2, 1), ("25%", "25%"), ("50%", "50%"), ("100%", 0))
    strategy: Object = {"type": "Recreate"} if w.chance(0.25) else {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}

    def create() -> None:
        w.add_workload("Deployment", pod=PLACED, replicas=w.pick(1, 2, 3), strategy=strategy, revisionHistoryLimit=w.pick(0, 1, 10))

    def change(current: Object) -> None:
        match w.pick("image", "image", "image", "scale", "scale", "pause", "pod", "child"):
            case "scale":
                w.edit("Deployment", replicas=w.pick_other(current["spec"]["replicas"], 0, 1, 2, 3, 4))
            case "pause":
                w.edit("Deployment", paused=not current["spec"].get("paused"))
            case "pod" if pod := w.running_pod():
                w.disturb(pod, "delete", "fail", "flip")
            case "child" if child := w.pick_object("ReplicaSet"):
                w.delete("ReplicaSet", name_of(child))
            case _:
                w.edit("Deployment", w.pick_other(image_of(current), *IMAGES))

    return w.lifecycle("Deployment", create, change)


def replicas(w: Walk) -> Steps:
    w.deniable = ["CREATE pods", "DELETE pods"]
    kind = w.pick("ReplicaSet", "ReplicationController")
    # One image throughout: which of two equally ready pods a scale-down takes depends on their age and uid.
    image = w.pick("ok", "ok", "ok-slow", "bad")
    if w.chance(0.5):
        cost = {"controller.kubernetes.io/pod-deletion-cost": w.pick("-5", "5")}
        w.pod("stray", w.pick("ok", "bad", "wait", "done"), {"annotations": cost}, restartPolicy="Never")

    def create() -> None:
        w.add_workload(kind, image, PLACED, replicas=w.pick(1, 2, 3), minReadySeconds=w.pick(0, 0, 9000))

    def change(current: Object) -> None:
        if w.chance(0.6) and (pod := w.running_pod()):
            w.disturb(pod, "delete", "fail", "flip", "relabel")
        else:
            w.edit(kind, replicas=w.pick_other(current["spec"]["replicas"], 0, 1, 2, 3, 4))

    return w.lifecycle(kind, create, change)


def statefulset(w: Walk) -> Steps:
    w.deniable = ["CREATE pods", "DELETE pods", "CREATE persistentvolumeclaims", "CREATE controllerrevisions"]
    fixed: Object = {"podManagementPolicy": w.pick("OrderedReady", "Parallel"), "volumeClaimTemplates": w.claim_templates() if w.chance(0.6) else []}

    def retention() -> Object:
        return {"persistentVolumeClaimRetentionPolicy": {when: w.pick("Retain", "Delete") for when in ("whenScaled", "whenDeleted")}}

    def strategy() -> Object:
        if w.chance(0.2):
            return {"type": "OnDelete", "rollingUpdate": None}
        return {"type": "RollingUpdate", "rollingUpdate": {"partition": w.pick(0, 0, 1, 2), "maxUnavailable": w.pick(1, 1, 2)}}

    def create() -> None:
        w.add_workload("StatefulSet", pod=PLACED, replicas=w.pick(1, 2, 3), updateStrategy=strategy(), revisionHistoryLimit=w.pick(0, 10), **fixed | retention())

    def change(current: Object) -> None:
        match w.pick("image", "image", "image", "scale", "scale", "strategy", "retention", "ordinals", "pod", "pod"):
            case "scale":
                w.edit("StatefulSet", replicas=w.pick_other(current["spec"]["replicas"], 0, 1, 2, 3))
            case "strategy":
                w.edit("StatefulSet", updateStrategy=strategy())
            case "retention":
                w.edit("StatefulSet", **retention())
            case "ordinals":
                w.edit("StatefulSet", ordinals={"start": w.pick(1, 2)})
            case "pod" if pod := w.running_pod():
                w.disturb(pod, "delete", "fail", "done", "flip")
            case _:
                w.edit("StatefulSet", w.pick_other(image_of(current), *IMAGES))

    return w.lifecycle("StatefulSet", create, change)


def daemonset(w: Walk) -> Steps:
    w.deniable = ["CREATE pods", "DELETE pods", "CREATE controllerrevisions"]
    nodes = [w.add_node(index) for index in range(w.pick(2, 3))]
    surge, unavailable = w.pick((0, 1), (0, "50%"), (1, 0), ("100%", 0))
    strategy: Object = {"type": "OnDelete"} if w.chance(0.2) else {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}
    # A rollout gets stuck on a random node. So a scenario has either pods that stay unready, or changes of nodes.
    changes_nodes = w.chance(0.5)
    images = IMAGES[:3] if changes_nodes else IMAGES

    def create() -> None:
        w.add_workload("DaemonSet", updateStrategy=strategy, revisionHistoryLimit=w.pick(0, 1, 10))

    def resync() -> None:
        """After a change of a node, upstream updates the status only if it also has a pod to create or delete."""
        w.world.clock.sleep(1)
        w.patch("DaemonSet", metadata={"annotations": {"resync": w.fresh_name()}})

    def change(current: Object) -> None:
        match w.pick("image", "pod", "pod", "taint", "label"):
            case "taint" if changes_nodes:
                w.taint(w.pick(*nodes), w.pick("NoSchedule", "NoExecute", "PreferNoSchedule"))
                resync()
            case "label" if changes_nodes and (node := w.pick_object("Node")):
                w.patch("Node", name_of(node), metadata={"labels": {"of": w.pick_other(node["metadata"]["labels"]["of"], w.ns, "other")}})
            # With a surge, equal pods differ in whether their node has a second one.
            case "pod" if (changes_nodes or not surge) and (pod := w.running_pod()):
                w.disturb(pod, "delete", "fail", "done" if changes_nodes else "flip")
            case _:
                w.edit("DaemonSet", w.pick_other(image_of(current), *images))

    return w.lifecycle("DaemonSet", create, change)
