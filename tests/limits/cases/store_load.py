"""Concurrent load on the store, over gRPC. Each case has a member of its own."""

import resource
import struct
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count, islice

from connections import admitted
from http2 import END_STREAM, Connection, Stream, padded, request_headers, varint
from inventory import value
from servers import Server, running, store_member
from trials import Trial, capacity, case, scenario

# A gRPC message begins with a flag and its length.
PREFIX = struct.Struct(">xI")
WATCH_BATCH = 500
VALUE_BYTES = 1 << 20
RESPONSE_BYTES = 8 << 20


def proto_field(number: int, data: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(data)) + data


def framed(message: bytes) -> bytes:
    return PREFIX.pack(len(message)) + message


def open_call(connection: Connection, method: str) -> Stream:
    return connection.open({**request_headers("POST", f"/etcdserverpb.{method}"), "content-type": "application/grpc"}, has_body=True)


def call(connection: Connection, method: str, message: bytes) -> Stream:
    stream = open_call(connection, method)
    connection.send(stream, framed(message), END_STREAM)
    return stream


def next_length(connection: Connection, stream: Stream) -> int:
    assert not connection.refusal(stream, PREFIX.size), stream.end
    return int(PREFIX.unpack_from(stream.body)[0])


def stalled_client(server: Server, stack: ExitStack) -> Connection:
    """Reads only the length of each response."""
    return Connection(stack.enter_context(server.connect()), PREFIX.size)


def put(server: Server, key: bytes, size: int) -> None:
    server.call_store("put", key=key, value=bytes(size))


def add_watchers(server: Server, stack: ExitStack) -> Iterator[str]:
    """All on one new stream."""
    connection = Connection(stack.enter_context(server.connect()))
    stream = open_call(connection, "Watch/Watch")
    for first in count(0, WATCH_BATCH):
        requests = (proto_field(1, proto_field(1, b"%d" % key)) for key in range(first, first + WATCH_BATCH))
        connection.send(stream, b"".join(map(framed, requests)))
        for _ in range(WATCH_BATCH):
            length = PREFIX.size + next_length(connection, stream)
            assert not connection.refusal(stream, length), stream.end
            response = bytes(stream.body[:length])
            del stream.body[:length]
            # `created` is the last field, unless the watcher was cancelled.
            yield "" if response.endswith(b"\x18\x01") else repr(response)


@capacity("store:WATCHERS_PER_STREAM", "too many requests")
def watchers_per_stream(_trial: Trial, stack: ExitStack) -> Iterator[str]:
    return add_watchers(stack.enter_context(running(store_member)), stack)


@capacity("store:WATCHERS", "too many")
def watchers(_trial: Trial, stack: ExitStack) -> Iterator[str]:
    server = stack.enter_context(running(store_member))
    while True:
        yield from islice(add_watchers(server, stack), 100 * WATCH_BATCH)


@capacity("store:SNAPSHOTS", "RESOURCE_EXHAUSTED")
def snapshots(_trial: Trial, stack: ExitStack) -> Iterator[str]:
    server = stack.enter_context(running(store_member))
    # A snapshot must not fit into the server's buffers.
    for key in range(4):
        put(server, b"%d" % key, VALUE_BYTES)

    while True:
        connection = stalled_client(server, stack)
        yield connection.refusal(call(connection, "Maintenance/Snapshot", b""))


@capacity("store:CONNECTIONS", "closed")
def store_connections(_trial: Trial, stack: ExitStack) -> Iterator[str]:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert most > value("store:CONNECTIONS") + 1000, f"{most} open files are too few: raise `ulimit -Hn`"
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

    server = stack.enter_context(running(store_member))

    def connect() -> Connection | None:
        try:
            return stalled_client(server, stack)
        except ConnectionError:
            return None

    while True:
        yield "" if admitted(connect) else "closed"


@case("store:HTTP2_HEADER_BYTES", "status 431")
def store_http2_header_bytes(trial: Trial, size: int) -> str:
    with trial.server.connect() as transport:
        connection = Connection(transport)
        return connection.refusal(connection.open(padded(request_headers("GET", "/version"), size)))


def ranges(server: Server, total: int) -> list[bytes]:
    """Requests whose responses have `total` bytes together. They share the keys below `b`; `a` and `c` adjust the sizes."""
    usual = proto_field(1, b"a") + proto_field(2, b"c")
    last = proto_field(1, b"b") + proto_field(2, b"d")
    for key in [b"a", *(b"b%d" % index for index in range(RESPONSE_BYTES // VALUE_BYTES - 1))]:
        put(server, key, VALUE_BYTES)
    with ExitStack() as stack:
        connection = stalled_client(server, stack)
        overhead = next_length(connection, call(connection, "KV/Range", usual)) - RESPONSE_BYTES

    responses = round(total / RESPONSE_BYTES)
    put(server, b"a", VALUE_BYTES - overhead)
    put(server, b"c", VALUE_BYTES - overhead + total - responses * RESPONSE_BYTES)
    return [usual] * (responses - 1) + [last]


@case("store:RESPONSES_BYTES_PER_CONNECTION", "RESOURCE_EXHAUSTED")
def unread_bytes_per_connection(_trial: Trial, size: int) -> str:
    with running(store_member) as server, ExitStack() as stack:
        requests = ranges(server, size)
        connection = stalled_client(server, stack)
        for request in requests:
            if refusal := connection.refusal(call(connection, "KV/Range", request)):
                return refusal
        assert sum(next_length(connection, stream) for stream in connection.streams.values()) == size
    return ""


@case("store:RESPONSES_BYTES", "a stalled client was disconnected|RESOURCE_EXHAUSTED")
def unread_bytes(_trial: Trial, size: int) -> str:
    """The last request waits for memory. After a stall, its timeout can come before the end of a stalled client."""
    with running(store_member) as server, ExitStack() as stack:
        connections = []
        unread = 0
        for request in ranges(server, size):
            connection = stalled_client(server, stack)
            connections.append(connection)
            stream = call(connection, "KV/Range", request)
            if refusal := connection.refusal(stream):
                return refusal
            unread += next_length(connection, stream)
        assert unread == size
        are_open = all(connection.is_open() for connection in connections)
    return "" if are_open else "a stalled client was disconnected"


@scenario
def unread_transactions_are_bounded(_trial: Trial) -> None:
    read = proto_field(2, proto_field(1, proto_field(1, b"a")))
    with running(store_member) as server, ExitStack() as stack:
        put(server, b"a", VALUE_BYTES)
        connection = stalled_client(server, stack)
        # With their overhead, the last of these responses exceeds the limit.
        responses = value("store:RESPONSES_BYTES_PER_CONNECTION") // RESPONSE_BYTES
        outcomes = [connection.refusal(call(connection, "KV/Txn", read * (RESPONSE_BYTES // VALUE_BYTES))) for _ in range(responses)]
        assert outcomes == [""] * (responses - 1) + ["RESOURCE_EXHAUSTED"], outcomes
