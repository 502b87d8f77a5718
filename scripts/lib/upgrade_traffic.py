"""The clients of scripts/upgrade-apply."""

import http.client
import json
import ssl
import threading
import time
from collections.abc import Callable

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
PAUSE_SECONDS = 0.2
TIMEOUT_SECONDS = 30


class Load:
    """Calls `request` with rising numbers until it is stopped, and records each exception as a failed request."""

    def __init__(self, name: str, request: Callable[[int], None]) -> None:
        self.name = name
        self.requests = 0
        self.failures: list[str] = []
        self.slowest = 0.0
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, args=(request,), daemon=True)
        self.thread.start()

    def run(self, request: Callable[[int], None]) -> None:
        while not self.stopping.wait(PAUSE_SECONDS):
            begin = time.monotonic()
            try:
                request(self.requests)
            except Exception as error:
                self.failures.append(f"{time.strftime('%T')} {self.name}: {error!r}")
            self.slowest = max(self.slowest, time.monotonic() - begin)
            self.requests += 1

    def stop(self) -> str:
        self.stopping.set()
        self.thread.join()
        return f"{self.name}: {self.requests} requests, {len(self.failures)} failed, the slowest took {self.slowest:.1f} s"


class Api:
    """Creates ConfigMaps at one server after the other.

    Like a load balancer, it skips a server that accepts no connection. Like client-go, it repeats a request that gets
    429. Any other error after the request was sent is a failure.
    """

    def __init__(self, servers: list[str], tls: ssl.SSLContext) -> None:
        self.servers = servers
        self.tls = tls
        self.created: list[str] = []

    def send(self, first: int, method: str, path: str, body: str | None = None) -> bytes:
        for attempt in range(first, first + len(self.servers)):
            server = self.servers[attempt % len(self.servers)]
            connection = http.client.HTTPSConnection(server, 6443, timeout=2, context=self.tls)
            try:
                connection.connect()
            except OSError:
                continue
            try:
                connection.sock.settimeout(TIMEOUT_SECONDS)
                connection.request(method, path, body, {"content-type": "application/json"})
                response = connection.getresponse()
                text = response.read()
            finally:
                connection.close()
            if response.status < 300:
                return text
            if response.status != 429:
                raise RuntimeError(f"{server}: {response.status} {text[:300]!r}")
        raise RuntimeError("no server accepts the request")

    def create(self, number: int) -> None:
        name = f"load-{number}"
        self.send(number, "POST", CONFIG_MAPS, json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}))
        self.created.append(name)

    def lost(self) -> set[str]:
        stored = json.loads(self.send(0, "GET", CONFIG_MAPS))["items"]
        return set(self.created) - {item["metadata"]["name"] for item in stored}


def get_page(address: str, host: str) -> None:
    """One request to a node's Ingress, without a retry."""
    connection = http.client.HTTPConnection(address, 80, timeout=TIMEOUT_SECONDS)
    try:
        connection.request("GET", "/", headers={"host": host})
        response = connection.getresponse()
        response.read()
    finally:
        connection.close()
    if response.status != 200:
        raise RuntimeError(f"status {response.status}")
