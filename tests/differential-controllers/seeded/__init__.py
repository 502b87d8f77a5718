"""The random scenarios, named `FAMILY-SEED`.

A leader change affects the whole control plane, so the scenarios of a batch take their steps together. The seed decides
the batch, and the batch decides the step with the leader change: a scenario is the same when it runs alone.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from api_client import CONNECTIONS, Failure
from seeded import apps, batch, cluster, nodes, owners, policies, services, volumes
from seeded.walk import STEPS, Steps, Walk
from stage import Judge, Stage
from world import World

# The families with the most states occur several times.
FAMILIES: list[Callable[[Walk], Steps]] = [
    apps.deployment, apps.replicas, apps.statefulset, apps.daemonset, batch.job, batch.cronjob,
    services.service, services.mirroring, policies.budget, policies.quota, policies.autoscaler, owners.owners,
    nodes.taints, nodes.devices, volumes.binding, volumes.attachment, cluster.accounts, cluster.roles, cluster.requests,
    apps.deployment, apps.statefulset, apps.daemonset, batch.job, batch.job, owners.owners,
]
BATCH_SIZE = 100
DENIED_SHARE = 0.3
# Nodes need no heartbeats, which an overloaded machine could delay.
NODE_GRACE_SECONDS = 86400


def name_of(seed: int) -> str:
    return f"{FAMILIES[seed % len(FAMILIES)].__name__}-{seed}"


def seed_of(name: str) -> int:
    return int(name.rpartition("-")[2])


def batches(count: int) -> list[list[str]]:
    names = [name_of(seed) for seed in range(count)]
    return [names[start:start + BATCH_SIZE] for start in range(0, count, BATCH_SIZE)]


def play(world: World, names: list[str], judge: Judge) -> list[Stage]:
    """Plays scenarios of one batch. A denial lasts one step and ends with the leader change, which resets all backoffs."""
    leader_step = 2 + seed_of(names[0]) // BATCH_SIZE % (STEPS - 2)
    walks = [Walk(world, name, leader_step) for name in names]
    steps = {walk: steps_of(walk) for walk in walks}

    for step in range(STEPS):
        if step == leader_step - 1:
            for_each(walks, maybe_deny)
            # Admission reads namespaces from a cache.
            world.clock.sleep(1.5)
        for_each(walks, lambda walk: next(steps[walk]))
        if step == leader_step:
            for_each(walks, lambda walk: walk.note("the leader changes"))
            world.change_leader()
        judge([walk for walk in walks if not walk.has_failed], world.clock)
    return list(walks)


def steps_of(walk: Walk) -> Steps:
    walk.begin()
    for _ in FAMILIES[seed_of(walk.ns) % len(FAMILIES)](walk):
        was_denied = bool(walk.denied_write)
        yield
        if was_denied:
            walk.allow()
            yield


def maybe_deny(walk: Walk) -> None:
    if walk.deniable and walk.chance(DENIED_SHARE):
        walk.deny(walk.pick(*walk.deniable))


def for_each(walks: list[Walk], action: Callable[[Walk], None]) -> None:
    def attempt(walk: Walk) -> None:
        try:
            action(walk)
        except Failure as error:
            walk.fail([str(error)])

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(attempt, [walk for walk in walks if not walk.has_failed]))
