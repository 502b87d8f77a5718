"""Deployments, ReplicaSets, StatefulSets and DaemonSets."""

from given.script import Run, scenario
from objects import Object, owned_by, template


@scenario
def deploy_roll_and_back(r: Run) -> None:
    r.workload("Deployment", replicas=3, revisionHistoryLimit=1)
    for image in ("ok2", "ok1", "ok3"):
        r.change("Deployment", image)


@scenario
def deploy_proportional(r: Run) -> None:
    r.workload("Deployment", replicas=6, strategy={"rollingUpdate": {"maxSurge": 2, "maxUnavailable": 1}})
    r.change("Deployment", "bad")
    r.change("Deployment", replicas=10)
    r.change("Deployment", replicas=3)
    r.change("Deployment", "ok2")


@scenario
def deploy_paused(r: Run) -> None:
    r.workload("Deployment", replicas=2)
    r.change("Deployment", "ok2", paused=True)
    r.change("Deployment", replicas=3)
    r.change("Deployment", paused=False)


@scenario
def deploy_recreate_waits(r: Run) -> None:  # kubernetes#27362
    r.workload("Deployment", "ok-slow", strategy={"type": "Recreate"})
    r.change("Deployment", "ok2")


@scenario
def deploy_recreate_evicted_pod(r: Run) -> None:  # kubernetes#60162, #128798
    r.workload("Deployment", strategy={"type": "Recreate"})
    r.fate(0, "fail")
    r.change("Deployment", "ok2")


@scenario
def deploy_deadline(r: Run) -> None:
    r.workload("Deployment", progressDeadlineSeconds=10)
    r.patch("Deployment", spec={"template": template("bad")})
    r.snap(20)


@scenario
def deploy_over_quota(r: Run) -> None:
    r.create("ResourceQuota", spec={"hard": {"pods": "1"}})
    r.snap()
    r.workload("Deployment", replicas=3)


@scenario
def deploy_longest_name(r: Run) -> None:  # kubernetes#116447
    r.workload("Deployment", name="a" * 253)


@scenario
def deploy_equal_quantity(r: Run) -> None:
    def pod(memory: str) -> Object:
        return {"containers": [{"name": "c", "image": "ok", "resources": {"requests": {"memory": memory}}}]}
    r.workload("Deployment", pod=pod("1Gi"))
    r.change("Deployment", template={"spec": pod("1024Mi")})
    r.change("Deployment", template={"spec": pod("1073741824")})


@scenario
def workloads_empty_values(r: Run) -> None:
    r.nodes()
    for kind in ("Deployment", "StatefulSet", "DaemonSet"):
        r.workload(kind)
        r.change(kind, template={"metadata": {"annotations": {}, "creationTimestamp": None},
                                 "spec": {"volumes": [], "hostNetwork": False, "priorityClassName": ""}})


@scenario
def deploy_orphan_and_adopt(r: Run) -> None:
    r.workload("Deployment", replicas=2)
    r.delete("Deployment", policy="Orphan")
    r.snap()
    r.workload("Deployment", replicas=2)


@scenario
def rs_adopt_and_release(r: Run) -> None:
    r.pod("stray")
    r.workload("ReplicaSet", replicas=2)
    r.patch("Pod", "stray", metadata={"labels": {"app": "b"}})
    r.snap()


@scenario
def rs_finished_stray(r: Run) -> None:
    r.pod("migration", "done", restartPolicy="Never")
    r.snap()
    r.workload("ReplicaSet")
    r.delete("ReplicaSet")
    r.snap()


@scenario
def rs_deletion_order(r: Run) -> None:
    for image in ("wait", "bad", "ok"):
        r.pod(image, image)
    r.pod("cheap", meta={"annotations": {"controller.kubernetes.io/pod-deletion-cost": "-5"}})
    r.snap()
    r.workload("ReplicaSet", replicas=3)
    r.change("ReplicaSet", replicas=2)
    r.change("ReplicaSet", replicas=1)


@scenario
def rc_scale(r: Run) -> None:
    r.workload("ReplicationController", replicas=3, minReadySeconds=900)
    r.change("ReplicationController", replicas=1)


@scenario
def rs_creation_allowed_again(r: Run) -> None:
    r.deny("CREATE pods")
    r.snap()
    r.workload("ReplicaSet", replicas=2)
    r.allow()
    r.scope.wait_for("a retry", lambda: r.all("Pod"))
    r.snap()


@scenario
def sts_partition(r: Run) -> None:
    r.workload("StatefulSet", replicas=3, volumeClaimTemplates=r.claim_templates())
    r.change("StatefulSet", "ok2", updateStrategy={"rollingUpdate": {"partition": 2}})
    r.delete_pod(0)
    r.snap()
    r.change("StatefulSet", updateStrategy={"rollingUpdate": {"partition": 0}})


@scenario
def sts_ordered_broken(r: Run) -> None:
    r.workload("StatefulSet", replicas=2)
    r.change("StatefulSet", "bad")
    r.change("StatefulSet", "ok2")


@scenario
def sts_parallel_broken(r: Run) -> None:  # kubernetes#137409
    r.workload("StatefulSet", replicas=2, podManagementPolicy="Parallel")
    r.change("StatefulSet", "bad")
    r.change("StatefulSet", "ok1")


@scenario
def sts_on_delete(r: Run) -> None:
    r.workload("StatefulSet", updateStrategy={"type": "OnDelete"})
    r.change("StatefulSet", "ok2")
    r.delete_pod(0)
    r.snap()


@scenario
def sts_retention(r: Run) -> None:
    r.workload("StatefulSet", replicas=3, volumeClaimTemplates=r.claim_templates(),
               persistentVolumeClaimRetentionPolicy={"whenScaled": "Delete", "whenDeleted": "Delete"})
    r.change("StatefulSet", replicas=2)
    r.change("StatefulSet", persistentVolumeClaimRetentionPolicy={"whenDeleted": "Retain"})
    r.delete("StatefulSet")
    r.snap()


@scenario
def sts_claim_template_with_owner(r: Run) -> None:
    claims = r.claim_templates()
    claims[0]["metadata"] |= owned_by(r.create("ConfigMap"))
    r.workload("StatefulSet", volumeClaimTemplates=claims)


@scenario
def sts_ordinals(r: Run) -> None:
    r.workload("StatefulSet", replicas=2, ordinals={"start": 3})
    r.change("StatefulSet", ordinals={"start": 4})
    r.fate(0, "done")


@scenario
def sts_scale_down_unready(r: Run) -> None:
    r.workload("StatefulSet", replicas=4)
    r.fate(3, "bad")
    r.fate(2, "bad")
    r.change("StatefulSet", replicas=1)


@scenario
def sts_orphan_and_adopt(r: Run) -> None:
    r.workload("StatefulSet", replicas=2, volumeClaimTemplates=r.claim_templates())
    r.delete("StatefulSet", policy="Orphan")
    r.snap()
    r.workload("StatefulSet", replicas=2, volumeClaimTemplates=r.claim_templates())


@scenario
def ds_broken_twice(r: Run) -> None:  # kubernetes#123232
    r.nodes(3)
    r.workload("DaemonSet")
    for image in ("bad1", "bad2", "ok1"):
        r.change("DaemonSet", image)


@scenario
def ds_surge(r: Run) -> None:
    r.nodes(2)
    r.workload("DaemonSet", updateStrategy={"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}})
    r.change("DaemonSet", "bad")
    r.change("DaemonSet", "ok2")


@scenario
def ds_taints_and_labels(r: Run) -> None:
    nodes = r.nodes(4)
    r.workload("DaemonSet")
    r.fate(0, "fail")
    r.taint(nodes[0], "NoSchedule")
    r.taint(nodes[1], "NoExecute")
    r.patch("Node", nodes[2], metadata={"labels": {"of": None}})
    r.snap()
    r.change("DaemonSet", "ok2")
