"""Checks what holds in every settled state of upstream, although the values involved vary between runs."""

from collections.abc import Iterable, Iterator

from objects import Object, is_terminating, name_of

# Their controllers update the status for each new generation, even if nothing else in it changes.
OBSERVED_KINDS = ("Deployment", "ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet", "PodDisruptionBudget", "HorizontalPodAutoscaler")
# The denied writes with which a kind's sync ends before it has written the status.
BLOCKING_DENIALS = {
    "Deployment": ("CREATE replicasets", "UPDATE replicasets"),
    "StatefulSet": ("CREATE controllerrevisions",),
    "DaemonSet": ("CREATE controllerrevisions",),
    "HorizontalPodAutoscaler": ("UPDATE horizontalpodautoscalers/status",),
}
# The reasons of conditions that a failed sync writes without `observedGeneration`.
FAILED_SYNC_REASONS = ("SyncFailed", "FailedGetScale")


def violations(items: Iterable[Object], denied_write: str) -> Iterator[str]:
    for item in items:
        if item["kind"] not in OBSERVED_KINDS:
            continue
        key = f"{item['kind']}/{name_of(item)}"
        status = item.get("status", {})
        generation = item["metadata"].get("generation", 0)
        observed = status.get("observedGeneration", 0)
        if observed > generation or (observed < generation and not may_lag(item, denied_write)):
            yield f"{key} status.observedGeneration: expected {generation}, found {observed}"

        if item["kind"] == "PodDisruptionBudget":
            for condition in status.get("conditions") or []:
                found = condition.get("observedGeneration", 0)
                if found != observed:
                    yield f"{key} status.conditions.{condition['type']}.observedGeneration: expected {observed}, found {found}"


def may_lag(item: Object, denied_write: str) -> bool:
    # A deletion raises the generation, and this controller skips terminating objects.
    if item["kind"] == "DaemonSet" and is_terminating(item):
        return True
    if denied_write in BLOCKING_DENIALS.get(item["kind"], ()):
        return True
    return any(one.get("reason") in FAILED_SYNC_REASONS for one in item.get("status", {}).get("conditions") or [])
