"""The memory of the store's open calls. Without its budget, each of these loads exceeds the cap on memory."""

import select
import time
from contextlib import ExitStack, suppress

from http2 import END_HEADERS, END_STREAM, FRAME_BYTES, HEADERS, WINDOW_UPDATE, Connection, Stream, hpack_string, request_headers
from inventory import value
from servers import Server, running, small_store_member
from trials import Trial, scenario

from cases.store_load import PREFIX, call, framed, open_call, proto_field, put, stalled_client

BATCH = 500
MIB = 1 << 20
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


def send_all(connection: Connection, stream: Stream, data: bytes) -> None:
    """Stops if the server ends the stream."""
    for start in range(0, len(data), FRAME_BYTES):
        frame = data[start:start + FRAME_BYTES]
        connection.receive_until(lambda: not select.select([connection.transport], [], [], 0)[0])
        connection.receive_until(lambda: stream.end or min(connection.window, stream.window) >= len(frame))
        if stream.end:
            return
        connection.send(stream, frame)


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
    calls_per_connection = 200
    with running(small_store_member) as server, ExitStack() as stack:
        bystander = Connection(stack.enter_context(server.connect()))
        for _ in range(3 * GIB // 2 // (calls_per_connection * MIB)):
            connection = Connection(stack.enter_context(server.connect()))
            with suppress(ConnectionError):
                for _ in range(calls_per_connection):
                    stream = open_call(connection, "KV/Put")
                    send_all(connection, stream, PREFIX.pack(MIB + 1) + bytes(MIB))
        check_bystander(server, bystander)


@scenario
def unread_small_responses_of_many_connections(_trial: Trial) -> None:
    response_bytes = value("store:SMALL_RESPONSE_BYTES") - 1024
    with running(small_store_member) as server, ExitStack() as stack:
        put(server, b"a", response_bytes)
        bystander = Connection(stack.enter_context(server.connect()))
        for _ in range(3 * GIB // 2 // (4 * BATCH * response_bytes)):
            connection = stalled_client(server, stack)
            with suppress(ConnectionError):
                for _ in range(4):
                    streams = [call(connection, "KV/Range", proto_field(1, b"a")) for _ in range(BATCH)]
                    assert not any(map(connection.refusal, streams))
        check_bystander(server, bystander)


@scenario
def unread_errors_end_their_connection(_trial: Trial) -> None:
    """Errors have no body, so only the socket's buffer holds them back."""
    headers = {**request_headers("POST", "/etcdserverpb.KV/Unknown"), "content-type": "application/grpc"}
    block = b"".join(b"\0" + hpack_string(name) + hpack_string(text) for name, text in headers.items())
    with running(small_store_member) as server, ExitStack() as stack:
        bystander = Connection(stack.enter_context(server.connect()))
        connection = Connection(stack.enter_context(server.connect()))
        with suppress(ConnectionError):
            for number in range(2 * value("store:STREAMS_PER_CONNECTION")):
                connection.send_frame(HEADERS, END_HEADERS | END_STREAM, 2 * number + 1, block)
        check_bystander(server, bystander)


@scenario
def burst_of_large_requests_keeps_its_connection(_trial: Trial) -> None:
    """All calls are open before the first has sent anything, and their refusals arrive late, as on a long link."""
    with running(small_store_member) as server, ExitStack() as stack:
        connection = Connection(stack.enter_context(server.connect()))
        streams = [open_call(connection, "KV/Put") for _ in range(600)]
        for first in range(0, len(streams), 100):
            # HTTP/2 itself ignores the frames of the last few streams that it has reset.
            batch = streams[first:first + 100]
            for stream in batch:
                send_all(connection, stream, PREFIX.pack(MIB + 1) + bytes(MIB // 2))
            for stream in batch:
                for _ in range(MIB // 2 // FRAME_BYTES):
                    connection.send(stream, bytes(FRAME_BYTES))

        assert connection.is_open()
        assert {stream.end for stream in streams} == {"", "RESOURCE_EXHAUSTED"}


@scenario
def json_requests_that_claim_to_be_grpc(_trial: Trial) -> None:
    headers = {**request_headers("POST", "/v3/kv/put"), "content-type": "application/grpc"}
    with running(small_store_member) as server, ExitStack() as stack:
        connection = Connection(stack.enter_context(server.connect()))
        for _ in range(500):
            stream = connection.open(headers, has_body=True)
            # A refusal arrives with the response to a ping.
            assert connection.is_open()
            send_all(connection, stream, bytes(3 * MIB))
        assert connection.is_open()


@scenario
def requests_behind_unread_responses(_trial: Trial) -> None:
    with running(small_store_member) as server, ExitStack() as stack:
        bystander = Connection(stack.enter_context(server.connect()))
        for _ in range(200):
            connection = Connection(stack.enter_context(server.connect()), window=0)
            with suppress(ConnectionError):
                for _ in range(4):
                    stream = open_call(connection, "Watch/Watch")
                    connection.send(stream, framed(proto_field(1, proto_field(1, b"a"))))
                    connection.is_open()
                    send_all(connection, stream, bytes(1_900_000))
        check_bystander(server, bystander)


@scenario
def watches_of_long_keys(_trial: Trial) -> None:
    with running(small_store_member) as server, ExitStack() as stack:
        connection = Connection(stack.enter_context(server.connect()))
        stream = open_call(connection, "Watch/Watch")
        for number in range(1500):
            send_all(connection, stream, framed(proto_field(1, proto_field(1, b"%d" % number + bytes(MIB // 2)) + proto_field(2, b"z" * (MIB // 2)))))
            if stream.end:
                break
        connection.receive_until(lambda: stream.end or b"too many requests" in stream.body)


@scenario
def large_event_for_many_streams_of_a_slow_client(_trial: Trial) -> None:
    """Once as it happens, and once from the history after a restart."""
    streams = 1200

    def read_events(connection: Connection) -> None:
        buffer = bytearray(MIB)
        left = streams * MIB
        while left > 0:
            received = connection.transport.recv_into(buffer)
            assert received, f"disconnected with {left >> 20} MiB left"
            left -= received
            time.sleep(received / (200 * MIB))

    def connect(server: Server, stack: ExitStack) -> Connection:
        connection = Connection(stack.enter_context(server.connect()), window=2 * MIB)
        connection.send_frame(WINDOW_UPDATE, 0, 0, (GIB // 2).to_bytes(4, "big"))
        return connection

    with running(small_store_member) as server, ExitStack() as stack:
        connection = connect(server, stack)
        assert not any(watch(connection, streams))
        put(server, b"a", MIB)
        read_events(connection)

        server.kill()
        server.start()
        connection = connect(server, stack)
        from_revision_2 = b"\x18\x02"
        for _ in range(streams):
            connection.send(open_call(connection, "Watch/Watch"), framed(proto_field(1, proto_field(1, b"a") + from_revision_2)))
        read_events(connection)
