"""A clock that advances only while controllers act, so that an overloaded machine does not look settled.

Each tick edits a ReplicaSet, and waits until the watch shows that its controller has observed the edit.
"""

import itertools
import threading
import time

from api_client import OUTAGE_SECONDS, Api, Failure
from cache import Cache
from objects import APP, template, url

TICK_SECONDS = 0.5


class Clock:
    def __init__(self, api: Api, cache: Cache) -> None:
        self.api = api
        self.scope = cache.scope("default")
        self.now = 0.0
        self.ticked = threading.Condition()
        spec = {"replicas": 0, "selector": {"matchLabels": APP}, "template": template("ok")}
        api.must("POST", url("ReplicaSet", "default"), {"metadata": {"name": "clock"}, "spec": spec})
        api.spawn(self.run)

    def sleep(self, seconds: float = TICK_SECONDS) -> None:
        with self.ticked:
            end = self.now + seconds
            while self.now < end:
                if self.api.closed.is_set() or not self.ticked.wait(OUTAGE_SECONDS):
                    raise Failure("the controllers have stopped")

    def wake(self) -> None:
        with self.ticked:
            self.ticked.notify_all()

    def run(self) -> None:
        for count in itertools.count(1):
            end = time.monotonic() + TICK_SECONDS
            edited = self.api.must("PATCH", url("ReplicaSet", "default", "clock"), {"spec": {"minReadySeconds": count}})
            self.scope.wait_for("the ReplicaSet controller", lambda: self.has_observed(edited["metadata"]["generation"]))
            time.sleep(max(0, end - time.monotonic()))
            self.now += TICK_SECONDS
            self.wake()

    def has_observed(self, generation: int) -> bool:
        return any(one["status"].get("observedGeneration", 0) >= generation for one in self.scope.all("ReplicaSet"))
