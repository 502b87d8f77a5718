"""Concurrent load on a dataplane process. The cases act as its agent (node/src/dataplane/wire.rs)."""

import select
import socket
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path

from common import PINTLE
from http2 import REFUSED_STREAM, Connection, request_headers
from inventory import value
from servers import REQUEST_SECONDS, compact, free_ports, until
from trials import Object, Trial, capacity, case

LOOPBACK = "127.0.0.1"
START, SESSION, SERVE = b"I", b"A", b"S"


class Dataplane:
    """Runs until `stack` closes. Its upstream resolver never responds."""

    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self.dns_port, shared_port, self.ingress_port, self.health_port = free_ports(4)
        self.resolver = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        self.resolver.bind((LOOPBACK, 0))

        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="limits-"))
        self.path = f"{directory}/socket"
        log = Path(directory, "log")
        process = stack.enter_context(subprocess.Popen([PINTLE, "dataplane", self.path], stderr=stack.enter_context(log.open("wb"))))
        stack.callback(process.kill)

        @stack.callback
        def check_health() -> None:
            assert process.poll() is None and "panicked" not in log.read_text(), log.read_text()

        addresses = {"ipv4": LOOPBACK, "address": f"{LOOPBACK}:{self.dns_port}", "shared": f"{LOOPBACK}:{shared_port}"}
        config = {
            "node_name": "n",
            "data_dir": directory,
            "log_dir": directory,
            "cluster_cidr": "127.0.0.0/16",
            "dns": {**addresses, "has_second_port": False, "domain": "cluster.local", "stubs": []},
            "ingress": [f"{LOOPBACK}:{self.ingress_port}"],
            "holds_addresses": False,
        }
        health = {"proxy": True, "checks": {self.health_port: {"namespace": "a", "name": "a", "endpoints": 1}}}
        inputs = {"upstreams": [f"{LOOPBACK}:{self.resolver.getsockname()[1]}"], "health": {"IPv4": health}}
        self.request(START, [{"fingerprint": "a", "config": config, "inputs": inputs}])
        kinds = ["Service", "EndpointSlice", "Ingress", "IngressClass"]
        self.request(SESSION, [{"Objects": {"kind": kind, "scope": "Complete", "objects": [], "removed": []}} for kind in kinds])
        self.request(SERVE, [])

    def request(self, kind: bytes, messages: list[Object]) -> None:
        link = self.stack.enter_context(socket.socket(socket.AF_UNIX))
        until("the dataplane process listens", lambda: link.connect_ex(self.path) == 0)
        link.sendall(kind + b"".join(struct.pack(">I", len(message)) + message for message in map(compact, messages)))

    def connect(self, port: int, source: str = LOOPBACK) -> socket.socket:
        def attempt() -> socket.socket | None:
            try:
                return socket.create_connection((LOOPBACK, port), REQUEST_SECONDS, (source, 0))
            except ConnectionRefusedError:
                return None
        return self.stack.enter_context(until(f"port {port} is open", attempt))

    def hold_dns_connection(self, source: str) -> str:
        connection = self.connect(self.dns_port, source)
        query = dns_query("a.a.svc.cluster.local")
        try:
            connection.sendall(struct.pack(">H", len(query)) + query)
            return "" if connection.recv(512) else "closed"
        except ConnectionError:
            return "closed"


def dns_query(name: str) -> bytes:
    """A recursive query for an A record."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    return struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + labels + struct.pack(">xHH", 1, 1)


def any_readable(*sockets: socket.socket) -> bool:
    return bool(select.select(sockets, [], [], 0)[0])


@capacity("node/dataplane:DNS_CONNECTIONS", "closed")
def dns_connections(_trial: Trial, stack: ExitStack) -> Iterator[str]:
    dataplane = Dataplane(stack)
    for client in count():
        yield dataplane.hold_dns_connection(f"127.0.0.{1 + client % 200}")


@capacity("node/dataplane:DNS_SHARE", "closed", steps=lambda share: value("node/dataplane:DNS_CONNECTIONS") // share)
def dns_connections_of_one_client(_trial: Trial, stack: ExitStack) -> Iterator[str]:
    dataplane = Dataplane(stack)
    while not (refusal := dataplane.hold_dns_connection(LOOPBACK)):
        yield ""
    assert not dataplane.hold_dns_connection("127.0.0.2"), "another client is refused too"
    yield refusal


@capacity("node/dataplane:DNS_WAITING_IN_OUTAGE", "not forwarded")
def dns_queries_in_outage(_trial: Trial, stack: ExitStack) -> Iterator[str]:
    dataplane = Dataplane(stack)
    assert not dataplane.hold_dns_connection(LOOPBACK)
    client = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    client.settimeout(REQUEST_SECONDS)
    names = [f"query-{index:04}" for index in range(value("node/dataplane:DNS_WAITING_IN_OUTAGE") + 1)]

    def burst() -> list[str] | None:
        for name in names:
            client.sendto(dns_query(f"{name}.example.com"), (LOOPBACK, dataplane.dns_port))
        for _ in names:
            assert client.recv(512)[3] & 0xf == 2, "the response is not SERVFAIL"

        forwarded = b""
        while any_readable(dataplane.resolver):
            forwarded += dataplane.resolver.recv(512)
        # The queries are handled in any order.
        outcomes = sorted("" if name.encode() in forwarded else "not forwarded" for name in names)
        return outcomes if any(outcomes) else None

    yield from until("the resolver counts as down, and a query fails without it", burst)


@capacity("node/dataplane:INGRESS_STREAMS", REFUSED_STREAM)
def ingress_streams(_trial: Trial, stack: ExitStack) -> Iterator[str]:
    """Each stream stays open, because its error page is not read."""
    dataplane = Dataplane(stack)
    connection = Connection(dataplane.connect(dataplane.ingress_port), window=1)
    while True:
        yield connection.refusal(connection.open(request_headers("GET", "/")))


@case("node:HEALTH_CONNECTIONS", "waited")
def health_connections(_trial: Trial, size: int) -> str:
    with ExitStack() as stack:
        dataplane = Dataplane(stack)
        *idle, last = [dataplane.connect(dataplane.health_port) for _ in range(size)]
        last.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        assert last.recv(512).startswith(b"HTTP/1.1 200")
        has_waited = any_readable(*idle)
    return "waited until an idle connection was closed" if has_waited else ""
