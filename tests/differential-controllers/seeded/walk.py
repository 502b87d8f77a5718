"""What the random scenarios are written with.

A family is a generator that yields at the end of each step. Its first step prepares, its second creates the main
objects, and each further one makes one change. A step must have one outcome in whatever order controllers see its writes.
"""

import random
from collections.abc import Callable, Iterator
from typing import TypeVar

import snapshot
from objects import Object, is_ready, is_terminating, name_of
from stage import Stage
from world import World

STEPS = 7
Steps = Iterator[None]
T = TypeVar("T")


class Walk(Stage):
    def __init__(self, world: World, name: str, leader_step: int) -> None:
        super().__init__(world, name)
        self.dice = random.Random(name)
        # The writes that the family's controllers may be denied.
        self.deniable: list[str] = []
        # The leader is killed right after the writes of this step.
        self.leader_step = leader_step

    @property
    def is_last_step(self) -> bool:
        """Changes that take long belong into the last step, so that a batch waits for them only once."""
        return len(self.snapshots) == STEPS - 1

    def delay_leader_change(self, until: Callable[[], bool]) -> None:
        """Lets a sync finish whose outcome, upstream too, depends on which of its writes precede a crash."""
        if len(self.snapshots) == self.leader_step:
            self.scope.wait_for("a status update before the leader change", until)

    def pick(self, *choices: T) -> T:
        # Only `random` is promised to give the same numbers in every version of Python.
        return choices[int(self.dice.random() * len(choices))]

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    def pick_other(self, current: object, *choices: T) -> T:
        return self.pick(*(choice for choice in choices if choice != current))

    def pick_object(self, kind: str, where: Callable[[Object], bool] = lambda _: True) -> Object | None:
        """Picks an object that is not terminating, in an order that does not depend on generated names."""
        def order(item: Object) -> tuple[str, str, str]:
            return snapshot.alias(item), snapshot.text(snapshot.clean(snapshot.describe(item), {})), item.get("spec", {}).get("nodeName", "")

        items = sorted((item for item in self.all(kind) if not is_terminating(item) and where(item)), key=order)
        return self.pick(*items) if items else None

    def running_pod(self) -> Object | None:
        return self.pick_object("Pod", lambda pod: pod["status"]["phase"] == "Running")

    def fresh_name(self) -> str:
        return f"s{len(self.snapshots)}"

    def remove(self, item: Object) -> str:
        """Deletes an object, and returns the propagation policy."""
        policy = self.pick("Background", "Foreground", "Orphan")
        self.delete(item["kind"], name_of(item), policy)
        return policy

    def disturb(self, pod: Object, *ways: str) -> None:
        match self.pick(*ways):
            case "delete":
                self.delete("Pod", name_of(pod))
            case "relabel":
                self.patch("Pod", name_of(pod), metadata={"labels": {"app": self.pick_other(pod["metadata"]["labels"]["app"], "a", "b")}})
            case "flip":
                self.set_fate(pod, "bad" if is_ready(pod) else "ok")
            case fate:
                self.set_fate(pod, fate)

    def lifecycle(self, kind: str, create: Callable[[], object], change: Callable[[Object], None]) -> Steps:
        """Ends the first step. Then creates the object `a`, changes it, and sometimes deletes it and starts again."""
        while True:
            yield
            current = self.get(kind)
            if not current:
                create()
            elif self.chance(0.12):
                self.remove(current)
            else:
                change(current)
