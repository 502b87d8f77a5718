"""A client that threads can share, and that outlasts a restart of the server."""

import contextlib
import json
import queue
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from objects import Object, name_of
from rest import JSON, MERGE_PATCH, Client, Request, Response

CONNECTIONS = 12
# How long a server or its controllers may be unavailable.
OUTAGE_SECONDS = 300
RETRY_SECONDS = 0.25


class Failure(Exception):
    """Ends a scenario."""


class Api:
    def __init__(self, kubeconfig: Path, closed: threading.Event | None = None) -> None:
        self.kubeconfig = kubeconfig
        self.closed = closed or threading.Event()
        self.idle: queue.Queue[Client] = queue.Queue()
        for _ in range(CONNECTIONS):
            self.idle.put(Client(kubeconfig))

    def call(self, method: str, path: str, body: Object | None = None) -> Response:
        """Repeats the request while the server is unavailable."""
        request = Request(method, path, body, MERGE_PATCH if method == "PATCH" else JSON)
        deadline = time.monotonic() + OUTAGE_SECONDS
        while not self.closed.is_set():
            client = self.idle.get()
            response = client.send(request)
            self.idle.put(client)
            is_throttled = response.code == 429 and not path.endswith("/eviction")
            if 0 < response.code < 500 and not is_throttled:
                return response
            if time.monotonic() > deadline:
                raise Failure(f"{method} {path}: {response.code} {response.body.get('message')}")
            time.sleep(RETRY_SECONDS)
        raise Failure("the control plane was stopped")

    def must(self, method: str, path: str, body: Object | None = None) -> Object:
        """Fails unless the request has taken effect, possibly in an attempt whose response was lost."""
        response = self.call(method, path, body)
        if body and response.body.get("reason") == "AlreadyExists":
            return self.must("GET", f"{path}/{name_of(body)}")
        if not response.ok and (method, response.code) != ("DELETE", 404):
            raise Failure(f"{method} {path}: {response.code} {response.body.get('message')}")
        return response.body

    def watch(self, path: str, version: str) -> Iterator[Object]:
        """Yields events until the connection ends. A refusal becomes an event of type ERROR."""
        with contextlib.closing(Client(self.kubeconfig).connection) as connection:
            connection.request("GET", f"{path}?watch=1&allowWatchBookmarks=true&resourceVersion={version}")
            response = connection.getresponse()
            if response.status == 200:
                yield from map(json.loads, response)
            else:
                yield {"type": "ERROR"}

    def spawn(self, loop: Callable[[], None]) -> None:
        """Runs a background loop, whose requests may fail once the client is closed."""
        def run() -> None:
            try:
                loop()
            except Failure:
                if not self.closed.is_set():
                    raise

        threading.Thread(target=run, daemon=True).start()
