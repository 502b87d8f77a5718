"""An API client that threads can share, with watches, logs and exec. It costs far less CPU than kubectl."""

import base64
import contextlib
import http.client
import json
import os
import socket
import threading
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, BinaryIO

from rest import JSON, STRATEGIC_PATCH, Client

Object = dict[str, Any]
TIMEOUT_SECONDS = 90
STDOUT, STDERR, STATUS = 1, 2, 3
CLOSE_FRAME = 8


class Failure(Exception):
    """A request was refused, or an expectation was not met."""


class Api:
    def __init__(self, kubeconfig: Path) -> None:
        client = Client(kubeconfig)
        self.tls = client.tls
        self.address = (client.connection.host, client.connection.port)

    def connect(self, timeout: float | None = TIMEOUT_SECONDS) -> "contextlib.closing[http.client.HTTPSConnection]":
        return contextlib.closing(http.client.HTTPSConnection(*self.address, context=self.tls, timeout=timeout))

    def call(self, method: str, path: str, body: Any = None) -> tuple[int, str]:
        """Returns the status code and the body. A PATCH is a strategic merge patch."""
        with self.connect() as connection:
            headers = {"Content-Type": STRATEGIC_PATCH if method == "PATCH" else JSON}
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read().decode(errors="replace")

    def must(self, method: str, path: str, body: Any = None) -> Object:
        code, text = self.call(method, path, body)
        if code >= 300 and (method, code) != ("DELETE", 404):
            raise Failure(f"{method} {path}: {code} {text}")
        return json.loads(text)

    def watch(self, path: str, handle: Callable[[str, Object], None]) -> threading.Thread:
        """Passes the type and object of each event to `handle`, in a thread that ends with the server."""
        def follow() -> None:
            version = ""
            with contextlib.suppress(OSError, http.client.HTTPException):
                while True:
                    with self.connect(timeout=None) as connection:
                        connection.request("GET", f"{path}?watch=1&resourceVersion={version}")
                        for event in map(json.loads, connection.getresponse()):
                            if event["type"] == "ERROR":
                                raise Failure(f"watch of {path}: {event['object']}")
                            version = event["object"]["metadata"]["resourceVersion"]
                            handle(event["type"], event["object"])

        thread = threading.Thread(target=follow, daemon=True)
        thread.start()
        return thread

    def exec(self, namespace: str, pod: str, container: str, *command: str) -> tuple[int, str]:
        """Returns the exit code, and standard output followed by standard error. The code is -1 if the command could not be run."""
        query = urllib.parse.urlencode({"container": container, "command": command, "stdout": "true", "stderr": "true"}, doseq=True)
        request = [
            f"GET /api/v1/namespaces/{namespace}/pods/{pod}/exec?{query} HTTP/1.1", f"Host: {self.address[0]}",
            "Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Protocol: v5.channel.k8s.io",
            f"Sec-WebSocket-Key: {base64.b64encode(os.urandom(16)).decode()}", "", "",
        ]
        channels = {STDOUT: b"", STDERR: b"", STATUS: b""}
        plain = socket.create_connection(self.address, TIMEOUT_SECONDS)
        with self.tls.wrap_socket(plain, server_hostname=self.address[0]) as connection, connection.makefile("rb") as stream:
            connection.sendall("\r\n".join(request).encode())
            if b" 101 " not in (line := stream.readline()):
                return -1, line.decode().strip()
            http.client.parse_headers(stream)
            for message in messages(stream):
                channels[message[0]] += message[1:]
                if channels[STATUS]:
                    break

        status = json.loads(channels[STATUS] or "{}")
        text = (channels[STDOUT] + channels[STDERR]).decode(errors="replace")
        if status.get("reason") == "NonZeroExitCode":
            return int(status["details"]["causes"][0]["message"]), text
        return (0, text) if status.get("status") == "Success" else (-1, status.get("message", text))


def messages(stream: BinaryIO) -> Iterator[bytes]:
    """Yields the data messages that a WebSocket server sends."""
    message = b""
    while len(header := stream.read(2)) == 2 and (opcode := header[0] & 0x0F) != CLOSE_FRAME:
        length = header[1] & 0x7F
        if length >= 126:
            length = int.from_bytes(stream.read(2 if length == 126 else 8), "big")
        payload = stream.read(length)
        if opcode < CLOSE_FRAME:
            message += payload
            is_final = header[0] & 0x80
            if is_final and message:
                yield message
                message = b""
