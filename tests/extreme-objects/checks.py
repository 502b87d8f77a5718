"""The properties that must hold whatever is stored."""

import contextlib
import os
import re
import signal
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

from catalog import Catalog, Object, Resource
from rest import PROTOBUF, Client, Request

T = TypeVar("T")
DEADLINE_SECONDS = 240
# Several times what a server needs here, and less than one byte for each of 2^31 replicas.
MEMORY_BYTES = 1 << 30
TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
# Panics, quarantined objects, and responses that a component could not decode.
FAILURE = re.compile(r"panic|cannot decode|deserializ|unreadable|overflowed its stack|memory allocation of", re.IGNORECASE)


def wait_for(what: str, probe: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (result := probe()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {what}")
        time.sleep(0.1)
    return result


def wait_for_queues(client: Client) -> None:
    """Waits until each work queue has been without a running reconcile once. One that never ends prevents that."""
    busy = busy_queues(client)
    deadline = time.monotonic() + DEADLINE_SECONDS
    while busy:
        if time.monotonic() > deadline:
            raise TimeoutError(f"these work queues never became idle: {', '.join(sorted(busy))}")
        time.sleep(0.2)
        busy &= busy_queues(client)


def busy_queues(client: Client) -> set[str]:
    # `Client.send` truncates what is not JSON.
    client.connection.request("GET", "/metrics")
    text = client.connection.getresponse().read().decode()
    started = dict(re.findall(r"(?m)^workqueue_queue_duration_seconds_count\{(.*)\} (\d+)", text))
    finished = dict(re.findall(r"(?m)^workqueue_work_duration_seconds_count\{(.*)\} (\d+)", text))
    assert started, "the server exports no metrics of work queues"
    return {queue for queue, count in started.items() if count != finished.get(queue)}


def snapshot(catalog: Catalog) -> dict[Resource, Object]:
    return {resource: catalog.client.get(resource.collection()) for resource in catalog.resources.values()}


def read_back(client: Client, lists: dict[Resource, Object]) -> Iterator[str]:
    """Lists each resource at the revision of the snapshot, because controllers have changed objects since."""
    for resource, before in lists.items():
        path = resource.collection()
        if "items" not in before:
            yield f"cannot list {path}: {before.get('message')}"
            continue
        after = client.get(f"{path}?resourceVersionMatch=Exact&resourceVersion={before['metadata']['resourceVersion']}")
        by_uid = {item["metadata"]["uid"]: item for item in after.get("items", [])}
        for item in before["items"]:
            if by_uid.get(item["metadata"]["uid"]) != item:
                name = f"{item['metadata'].get('namespace', '')}/{item['metadata']['name']}"
                yield f"{resource.kind} {name} differs after the restart {after.get('message', '')}"
        for accept in (TABLE, f"{PROTOBUF},application/json"):
            response = client.send(Request("GET", path, accept=accept))
            if not response.ok:
                yield f"cannot list {path} as {accept}: {response.body.get('message')}"


def logged_failures(cluster: Path) -> Iterator[str]:
    """Yields one line for each group of lines that differ only in numbers. Source locations are kept apart."""
    seen = set()
    for log in sorted(cluster.glob("*/log")):
        for line in filter(FAILURE.search, log.read_text(errors="replace").splitlines()):
            shape = re.sub(r"(\.rs:\d+)|\d+", r"\1", line)[:200]
            if shape not in seen:
                seen.add(shape)
                yield f"{log.parent.name}: {line[:500]}"


@contextlib.contextmanager
def memory_limit(cluster: Path, findings: list[str]) -> Iterator[None]:
    """Kills a process of the cluster that exceeds the limit, before the machine runs out of memory."""
    members = [file.parent for file in cluster.glob("*/pid")]
    done = threading.Event()

    def watch() -> None:
        while not done.wait(0.1):
            for member in members:
                pid, resident = process(member) or (0, 0)
                if resident > MEMORY_BYTES:
                    os.kill(pid, signal.SIGKILL)
                    findings.append(f"{member.name} used {resident >> 20} MiB, and was killed")

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def process(member: Path) -> tuple[int, int] | None:
    """The process ID and resident bytes of the server or agent with this directory, if it runs."""
    with contextlib.suppress(OSError, IndexError):
        pid = int((member / "pid").read_text().split()[0])
        # The ID of a process that has exited may be reused.
        if bytes(member) in Path(f"/proc/{pid}/cmdline").read_bytes():
            return pid, int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return None
