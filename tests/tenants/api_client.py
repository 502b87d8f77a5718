"""A minimal API client that can also misbehave: leave responses unread, and send more than a server accepts."""

import contextlib
import http.client
import json
import socket
import ssl
from pathlib import Path
from typing import Any

TIMEOUT = 90
# The status of a write that has succeeded, but whose response did not fit the user's budget. On the wire it is a 504,
# which real timeouts are too, so this client reports it with a code of its own.
NO_ROOM_FOR_RESPONSE = 1504


class Api:
    """One user's access to one server, over HTTP/1.1."""

    def __init__(self, address: str, authority: Path, token: str) -> None:
        self.address, self.token = address, token
        self.tls = ssl.create_default_context(cafile=authority)

    def connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection(self.address, timeout=TIMEOUT, context=self.tls)

    def send(self, connection: http.client.HTTPSConnection, line: str, body: Any = None, **headers: str) -> http.client.HTTPResponse:
        """Sends `line` ("GET /path"), and returns the response with its body unread. A body other than bytes is sent as JSON."""
        method, path = line.split(" ")
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()
        headers = {"authorization": f"Bearer {self.token}", "content-type": "application/json",
                   **{name.replace("_", "-"): value for name, value in headers.items()}}
        # The server may refuse a request before it has all of it.
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            connection.request(method, path, body, headers)
        return connection.getresponse()

    def call(self, line: str, body: Any = None, **headers: str) -> int:
        """Returns the status code of one request on its own connection; 0 if the server closed that without a response."""
        with contextlib.closing(self.connect()) as connection:
            try:
                response = self.send(connection, line, body, **headers)
                is_dropped = b"the write has succeeded" in response.read() and response.status == 504
                return NO_ROOM_FOR_RESPONSE if is_dropped else response.status
            except (ConnectionError, ssl.SSLError, http.client.HTTPException):
                return 0

    def leave_unread(self, held: contextlib.ExitStack, line: str, body: Any = None, **headers: str) -> int:
        """Like `call`, but reads only the head of the response. The connection stays open as long as `held`."""
        connection = held.enter_context(contextlib.closing(self.connect()))
        connection.connect()
        # Otherwise the kernel reads megabytes on the client's behalf.
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        return held.enter_context(self.send(connection, line, body, **headers)).status
