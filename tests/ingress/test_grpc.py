"""A grpcio client and server, with the Ingress between them. `run` sets the environment.

The client uses TLS and the server does not. Messages are plain bytes, since the proxy does not look into them.
"""

import hashlib
import os
import queue
import threading
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

TIMEOUT = 60
# More than the flow-control windows of HTTP/2, and less than gRPC's limit of 4 MiB.
LARGE = os.urandom(3 << 20)
DETAILS = "100 % übervoll"
TRAILER = ("reason-bin", b"\x00\xff")
cancelled = threading.Event()


def echo(request: bytes, context: grpc.ServicerContext) -> bytes:
    context.send_initial_metadata([pair for pair in context.invocation_metadata() if pair[0] == "tenant"])
    context.set_trailing_metadata([TRAILER])
    return request


def count(request: bytes, _: grpc.ServicerContext) -> Iterator[bytes]:
    return (b"%d" % number for number in range(int(request)))


def digest(requests: Iterator[bytes], _: grpc.ServicerContext) -> bytes:
    return hashlib.sha256(b"".join(requests)).digest()


def chat(requests: Iterator[bytes], _: grpc.ServicerContext) -> Iterator[bytes]:
    return (request.upper() for request in requests)


def fail(request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
    yield from count(request, context)
    context.set_trailing_metadata([TRAILER])
    context.abort(grpc.StatusCode.FAILED_PRECONDITION, DETAILS)


def hang(request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
    context.add_callback(cancelled.set)
    yield request
    cancelled.wait(2 * TIMEOUT)


class Grpc(unittest.TestCase):
    channel: grpc.Channel

    @classmethod
    def setUpClass(cls) -> None:
        server = grpc.server(ThreadPoolExecutor(8), [grpc.method_handlers_generic_handler("test.Test", {
            "Echo": grpc.unary_unary_rpc_method_handler(echo),
            "Count": grpc.unary_stream_rpc_method_handler(count),
            "Digest": grpc.stream_unary_rpc_method_handler(digest),
            "Chat": grpc.stream_stream_rpc_method_handler(chat),
            "Fail": grpc.unary_stream_rpc_method_handler(fail),
            "Hang": grpc.unary_stream_rpc_method_handler(hang),
        })])
        server.add_insecure_port(os.environ["GRPC_BACKEND"])
        server.start()
        cls.addClassCleanup(server.stop, None)
        credentials = grpc.ssl_channel_credentials(Path(os.environ["CERTIFICATE"]).read_bytes())
        # Retries would hide a call that the proxy drops.
        options = [("grpc.ssl_target_name_override", os.environ["GRPC_HOST"]), ("grpc.enable_retries", 0)]
        cls.channel = cls.enterClassContext(grpc.secure_channel(f"ipv4:{os.environ['INGRESS_ADDRESS']}:443", credentials, options))

    def test_a_unary_call_carries_metadata_both_ways(self) -> None:
        response, call = self.channel.unary_unary("/test.Test/Echo").with_call(b"hello", TIMEOUT, [("tenant", "blue")])
        self.assertEqual(response, b"hello")
        self.assertIn(("tenant", "blue"), call.initial_metadata())
        self.assertIn(TRAILER, call.trailing_metadata())

    def test_a_large_message_arrives_whole(self) -> None:
        self.assertTrue(self.channel.unary_unary("/test.Test/Echo")(LARGE, TIMEOUT) == LARGE)

    def test_concurrent_calls_get_their_own_responses(self) -> None:
        requests = [b"%d" % number for number in range(300)]
        calls = [self.channel.unary_unary("/test.Test/Echo").future(request, TIMEOUT) for request in requests]
        self.assertEqual([call.result() for call in calls], requests)

    def test_the_server_streams(self) -> None:
        responses = self.channel.unary_stream("/test.Test/Count")(b"1000", TIMEOUT)
        self.assertEqual([int(response) for response in responses], list(range(1000)))

    def test_the_client_streams(self) -> None:
        parts = (LARGE[start:start + 10_000] for start in range(0, len(LARGE), 10_000))
        self.assertEqual(self.channel.stream_unary("/test.Test/Digest")(parts, TIMEOUT), hashlib.sha256(LARGE).digest())

    def test_both_stream_in_turns(self) -> None:
        # Each message is sent after the response to the last one, so a proxy that buffers either direction fails.
        requests: queue.Queue[bytes | None] = queue.Queue()
        self.addCleanup(requests.put, None)
        responses = self.channel.stream_stream("/test.Test/Chat")(iter(requests.get, None), TIMEOUT)
        for number in range(50):
            requests.put(b"turn %d" % number)
            self.assertEqual(next(responses), b"TURN %d" % number)
        requests.put(None)
        self.assertEqual(list(responses), [])
        self.assertEqual(responses.code(), grpc.StatusCode.OK)

    def test_an_error_after_messages_arrives_in_the_trailers(self) -> None:
        self.check_error([b"0", b"1", b"2"])

    def test_an_error_without_messages_arrives(self) -> None:
        self.check_error([])

    def test_an_unknown_method_is_reported_by_the_server(self) -> None:
        call = self.channel.unary_unary("/test.Test/Absent").future(b"", TIMEOUT)
        # A 404 of the proxy would have the same code, but other details.
        self.assertEqual((call.code(), call.details()), (grpc.StatusCode.UNIMPLEMENTED, "Method not found!"))

    def test_a_cancellation_reaches_the_server(self) -> None:
        # The call has no deadline, which would end it on the server too.
        responses = self.channel.unary_stream("/test.Test/Hang")(b"started")
        timer = threading.Timer(TIMEOUT, responses.cancel)
        timer.start()
        self.addCleanup(timer.cancel)
        self.assertEqual(next(responses), b"started")
        self.assertFalse(cancelled.is_set())
        responses.cancel()
        self.assertTrue(cancelled.wait(TIMEOUT))

    def check_error(self, messages: list[bytes]) -> None:
        responses = self.channel.unary_stream("/test.Test/Fail")(b"%d" % len(messages), TIMEOUT)
        self.assertEqual([next(responses) for _ in messages], messages)
        self.assertRaises(grpc.RpcError, next, responses)
        self.assertEqual((responses.code(), responses.details()), (grpc.StatusCode.FAILED_PRECONDITION, DETAILS))
        self.assertIn(TRAILER, responses.trailing_metadata())
