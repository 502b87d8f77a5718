"""The memory of the store's open calls. Without its budget, each of these loads exceeds the cap on memory."""

import socket
from contextlib import ExitStack

from http2 import END_HEADERS, END_STREAM, FRAME_BYTES, HEADERS, Connection, hpack_string, request_headers
from inventory import value
from servers import Server, running, small_store_member
from trials import Trial, scenario

from cases.store_load import PREFIX, call, framed, open_call, proto_field, put, stalled_client

BATCH = 500
GIB = 1 << 30
CLOSED = "closed the client connection that held the most"


def watch(connection: Connection, streams: int) -> list[str]:
    """Opens a stream for each watch, as jetcd does. Returns their refusals."""
    opened = []
    for _ in range(streams):
        stream = open_call(connection, "Watch/Watch")
        connection.send(stream, framed(proto_field(1, proto_field(1, b"a"))))
        opened.append(stream)
    return [connection.refusal(stream) for stream in opened]


def check_bystander(server: Server, bystander: Connection) -> None:
    assert not bystander.refusal(call(bystander, "KV/Put", proto_field(1, b"bystander")))
    assert CLOSED in server.log.read_text()


@scenario
def watch_streams_of_one_connection(_trial: Trial) -> None:
    share = value("store:CALL_MEMORY_BYTES") // 100 * value("store:CALL_MEMORY_PERCENT_OF_CONNECTION")
    most = share // value("store:CALL_COST")
    with running(small_store_member) as server, ExitStack() as stack:
        connection = Connection(stack.enter_context(server.connect()))
        outcomes: list[str] = []
        while not any(outcomes[-BATCH:]) and len(outcomes) <= most:
            outcomes += watch(connection, BATCH)

        assert outcomes[-1] == "RESOURCE_EXHAUSTED", outcomes[-1]
        assert outcomes.count("") > 0.9 * most, outcomes.count("")
        assert connection.is_open()
        assert watch(Connection(stack.enter_context(server.connect())), 1) == [""]


@scenario
def unfinished_requests_of_many_connections(_trial: Trial) -> None:
    sent_bytes = 64 * FRAME_BYTES
    calls_per_connection = 200
    with running(small_store_member) as server, ExitStack() as stack:
        bystander = Connection(stack.enter_context(server.connect()))
        for _ in range(3 * GIB // 2 // (calls_per_connection * sent_bytes)):
            connection = Connection(stack.enter_context(server.connect()))
            try:
                for _ in range(calls_per_connection):
                    stream = open_call(connection, "KV/Put")
                    connection.send(stream, PREFIX.pack(sent_bytes + 1))
                    for _ in range(sent_bytes // FRAME_BYTES):
                        connection.send(stream, b"x" * FRAME_BYTES)
            except ConnectionError:
                continue
        check_bystander(server, bystander)


@scenario
def unread_small_responses_of_many_connections(_trial: Trial) -> None:
    response_bytes = value("store:SMALL_RESPONSE_BYTES") - 1024
    with running(small_store_member) as server, ExitStack() as stack:
        put(server, b"a", response_bytes)
        bystander = Connection(stack.enter_context(server.connect()))
        for _ in range(3 * GIB // 2 // (4 * BATCH * response_bytes)):
            connection = stalled_client(server, stack)
            try:
                for _ in range(4):
                    streams = [call(connection, "KV/Range", proto_field(1, b"a")) for _ in range(BATCH)]
                    assert not any(map(connection.refusal, streams))
            except ConnectionError:
                continue
        check_bystander(server, bystander)


@scenario
def unread_errors_end_their_connection(_trial: Trial) -> None:
    """Errors have no body, so only the socket's buffer holds them back."""
    headers = {**request_headers("POST", "/etcdserverpb.KV/Unknown"), "content-type": "application/grpc"}
    block = b"".join(b"\0" + hpack_string(name) + hpack_string(text) for name, text in headers.items())
    with running(small_store_member) as server, ExitStack() as stack:
        bystander = Connection(stack.enter_context(server.connect()))
        connection = Connection(stack.enter_context(server.connect()))
        connection.transport.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        try:
            for number in range(2 * value("store:STREAMS_PER_CONNECTION")):
                connection.send_frame(HEADERS, END_HEADERS | END_STREAM, 2 * number + 1, block)
        except ConnectionError:
            pass
        check_bystander(server, bystander)
