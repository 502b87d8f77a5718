"""What the given scenarios are written with. Each runs in a thread, at its own pace."""

from collections.abc import Callable
from typing import Any

from api_client import Failure
from objects import name_of
from snapshot import Snapshot
from stage import Judge, Stage
from world import World


class Run(Stage):
    def __init__(self, world: World, name: str, judge: Judge) -> None:
        super().__init__(world, name)
        self.judge = judge

    def snapshot(self) -> Snapshot:
        # This shows pods that came and went. It needs a watch without gaps, which a leader change does not leave.
        self.observations["pods ever created"] = len(self.scope.pods_seen)
        return super().snapshot()

    def snap(self, wait: float = 0) -> None:
        """Ends a step. `wait` gives timers the time to expire, including those that should not exist."""
        self.world.clock.sleep(wait)
        self.judge([self], self.world.clock)
        if self.has_failed:
            raise Failure("later steps would only repeat the difference")

    def workload(self, kind: str, image: str = "ok1", **options: Any) -> None:
        self.add_workload(kind, image, **options)
        self.snap()

    def change(self, kind: str, image: str = "", **spec: Any) -> None:
        self.edit(kind, image, **spec)
        self.snap()

    def fate(self, index: int, fate: str, restarts: int = 0) -> None:
        self.set_fate(self.all("Pod")[index], fate, restarts)
        self.snap()

    def delete_pod(self, index: int) -> None:
        self.delete("Pod", name_of(self.all("Pod")[index]))

    def nodes(self, count: int = 1) -> list[str]:
        names = [self.add_node(index) for index in range(count)]
        self.snap()
        return names


SCENARIOS: dict[str, Callable[[Run], None]] = {}


def scenario(function: Callable[[Run], None]) -> None:
    SCENARIOS[function.__name__.replace("_", "-")] = function
