"""Watches the compared kinds, and sorts their objects by scenario.

A scenario owns the namespace of its name, and the cluster-scoped objects named `SCENARIO.*`.
"""

import collections
import contextlib
import functools
import http.client
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from api_client import OUTAGE_SECONDS, RETRY_SECONDS, Api, Failure
from objects import COMPARED, SCENARIO_LABEL, Object, name_of, url


@dataclass
class Scope:
    """The objects of one scenario, by uid."""

    objects: dict[str, Object] = field(default_factory=dict)
    pods_seen: set[str] = field(default_factory=set)
    changes: int = 0
    changed: threading.Condition = field(default_factory=threading.Condition)

    def store(self, item: Object, is_deleted: bool) -> None:
        uid = item["metadata"]["uid"]
        with self.changed:
            if is_deleted:
                self.objects.pop(uid, None)
            else:
                self.objects[uid] = item
            if item["kind"] == "Pod":
                self.pods_seen.add(uid)
            self.changes += 1
            self.changed.notify_all()

    def all(self, kind: str = "") -> list[Object]:
        with self.changed:
            return sorted((item for item in self.objects.values() if kind in ("", item["kind"])), key=name_of)

    def wait_for(self, what: str, holds: Callable[[], object]) -> None:
        with self.changed:
            if not self.changed.wait_for(holds, OUTAGE_SECONDS):
                raise Failure(f"timed out waiting for {what}")


class Cache:
    def __init__(self, api: Api, on_change: Callable[[Object], None]) -> None:
        self.api = api
        self.on_change = on_change
        self.lock = threading.Lock()
        self.scopes: dict[str, Scope] = collections.defaultdict(Scope)
        for kind in COMPARED:
            api.spawn(functools.partial(self.follow, kind, self.relist(kind)))

    def scope(self, name: str) -> Scope:
        with self.lock:
            return self.scopes[name]

    def follow(self, kind: str, version: str) -> None:
        while not self.api.closed.is_set():
            with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
                for event in self.api.watch(url(kind), version):
                    if event["type"] == "ERROR":
                        version = self.relist(kind)
                        break
                    version = event["object"]["metadata"]["resourceVersion"]
                    if event["type"] != "BOOKMARK":
                        self.store(event["object"], is_deleted=event["type"] == "DELETED")
            self.api.closed.wait(2 * RETRY_SECONDS)

    def relist(self, kind: str) -> str:
        listing = self.api.must("GET", url(kind))
        current = {item["metadata"]["uid"]: item for item in listing["items"]}
        with self.lock:
            cached = [item for scope in self.scopes.values() for item in scope.all(kind)]

        for item in cached:
            if item["metadata"]["uid"] not in current:
                self.store(item, is_deleted=True)
        for item in current.values():
            self.store(item | {"kind": kind, "apiVersion": COMPARED[kind]}, is_deleted=False)
        return listing["metadata"]["resourceVersion"]

    def store(self, item: Object, is_deleted: bool) -> None:
        self.scope(scenario_of(item)).store(item, is_deleted)
        if not is_deleted:
            self.on_change(item)


def scenario_of(item: Object) -> str:
    meta = item["metadata"]
    name = item["spec"]["nodeName"] if item["kind"] == "VolumeAttachment" else meta["name"]
    return meta.get("labels", {}).get(SCENARIO_LABEL) or meta.get("namespace") or name.split(".")[0]
