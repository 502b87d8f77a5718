"""The given scenarios: fixed scripts, many of them for a known fault of pintle or of Kubernetes."""

from concurrent.futures import ThreadPoolExecutor

from api_client import Failure
# Scenarios start in this order. The first modules have the longest waits.
from given import nodes, owners, policies, volumes, apps, batch, services
from given.script import SCENARIOS, Run
from stage import Judge, Stage
from world import World

__all__ = ["SCENARIOS", "play", "nodes", "owners", "policies", "volumes", "apps", "batch", "services"]

CONCURRENT_SCENARIOS = 40
NODE_GRACE_SECONDS = 50


def play(world: World, names: list[str], judge: Judge) -> list[Stage]:
    def play_one(name: str) -> Stage:
        run = Run(world, name, judge)
        try:
            run.begin()
            SCENARIOS[name](run)
        except Failure as error:
            if not run.has_failed:
                run.fail([str(error)])
        return run

    world.api.spawn(world.kubelets.send_heartbeats)
    pool = ThreadPoolExecutor(CONCURRENT_SCENARIOS)
    try:
        return list(pool.map(play_one, names))
    finally:
        # After an interrupt, the threads end when the world is closed.
        pool.shutdown(wait=False, cancel_futures=True)
