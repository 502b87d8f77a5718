"""Autoscalers, disruption budgets and quotas."""

from given.script import Run, scenario
from objects import APP


@scenario
def hpa_bounds(r: Run) -> None:
    r.workload("Deployment", replicas=5)
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}
    r.create("HorizontalPodAutoscaler", spec={"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 3})
    r.snap(40)
    r.patch("Deployment", spec={"replicas": 0})
    r.snap(20)


@scenario
def pdb_evictions(r: Run) -> None:
    r.create("PodDisruptionBudget", spec={"selector": {"matchLabels": APP}, "maxUnavailable": "30%"})
    r.workload("StatefulSet", "ok-slow", replicas=4)
    for name in ("a-0", "a-1", "a-2"):
        r.evict(name)
        r.snap()


@scenario
def pdb_unmanaged(r: Run) -> None:
    r.pod("bare")
    r.create("PodDisruptionBudget", spec={"selector": {}, "maxUnavailable": 1})
    r.snap()
    r.workload("Job")


@scenario
def quota_usage(r: Run) -> None:
    hard = {"pods": "9", "count/pods": "9", "services.nodeports": "2", "requests.storage": "9Gi", "count/jobs.batch": "2"}
    r.create("ResourceQuota", spec={"hard": hard})
    r.create("ResourceQuota", "scoped", spec={"hard": {"pods": "9"}, "scopes": ["Terminating"]})
    r.snap()
    r.pod("z", activeDeadlineSeconds=900)
    r.claim()
    r.service(type="NodePort")
    r.workload("Job", "done")
    r.delete("Job")
    r.delete("PersistentVolumeClaim")
    r.change("Service", type="ClusterIP")


@scenario
def autoscaler_status_lost(r: Run) -> None:
    """As after a crash between the two writes: without metrics, no later sync corrects `desiredReplicas`."""
    scaler = "HorizontalPodAutoscaler"
    r.workload("ReplicaSet", replicas=2)
    r.create(scaler, spec={"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "a"}, "maxReplicas": 1})
    r.snap()
    r.deny("UPDATE horizontalpodautoscalers/status")
    r.snap()
    r.change(scaler, minReplicas=3, maxReplicas=4)
    r.allow()
    r.snap()
