"""Server processes on loopback, under a cap on their memory and on the time of each request."""

import base64
import http.client
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from common import PINTLE
from libraries import yaml

MEMORY_CAP = 1 << 30
REQUEST_SECONDS = 60
WAIT_SECONDS = 120
JSON = "application/json"


def compact(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def until(what: str, condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + WAIT_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)
    return result


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]
    return ports


def peak_memory(pid: int) -> int:
    """The peak resident bytes of a process, plus those of its children."""
    total = 0
    with suppress(FileNotFoundError, ProcessLookupError):
        total += sum(int(size) << 10 for size in re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text()))
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            total += sum(peak_memory(int(child)) for child in children.read_text().split())
    return total


@dataclass
class Response:
    code: int
    body: bytes
    warnings: str = ""

    @property
    def refusal(self) -> str:
        """Empty if the request succeeded."""
        return "" if self.code < 300 else f"{self.code} {self.body.decode(errors='replace')}"

    def ok(self) -> bytes:
        assert not self.refusal, self.refusal
        return self.body

    def json(self) -> Any:
        return json.loads(self.ok())


class Server:
    def __init__(self, directory: Path, arguments: list[str], port: int, store_port: int, tls: ssl.SSLContext | None) -> None:
        self.directory = directory
        self.arguments = arguments
        self.port = port
        self.store_port = store_port
        self.tls = tls
        self.log = directory / "server.log"
        self.peak = 0
        # The command through which the server is started.
        self.wrapper: list[str] = []

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*self.wrapper, PINTLE, *self.arguments], cwd=self.directory, stdout=log, stderr=log, start_new_session=True)
        threading.Thread(target=self.enforce_memory_cap, args=[self.process], daemon=True).start()
        until("the server is ready", self.is_ready)

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def enforce_memory_cap(self, process: subprocess.Popen[bytes]) -> None:
        """Polls, because a cgroup needs root, and a resource limit would count the allocator's unused address space."""
        while process.poll() is None:
            self.peak = max(self.peak, peak_memory(process.pid))
            if self.peak > MEMORY_CAP:
                process.kill()
            time.sleep(0.1)

    def check_health(self) -> None:
        self.peak = max(self.peak, peak_memory(self.process.pid))
        assert self.peak <= MEMORY_CAP, f"the server took {self.peak >> 20} MiB"

        log = self.log.read_text(errors="replace")
        assert self.process.poll() is None, f"the server has exited:\n{log[-2000:]}"
        crash = re.search("panicked|stack overflow", log)
        assert not crash, log[crash.start():][:2000]

    def is_ready(self) -> bool:
        self.check_health()
        try:
            return self.request("GET", "/readyz").code == 200
        except OSError:
            return False

    def connect(self, port: int = 0) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", port or self.port), REQUEST_SECONDS)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.tls.wrap_socket(connection, server_hostname="127.0.0.1") if self.tls else connection

    @contextmanager
    def stream(self, method: str, path: str, body: Any = None, media: str = JSON, accept: str = JSON, user: str = "") -> Iterator[http.client.HTTPResponse]:
        """Sends `body` as JSON, unless it is bytes. Impersonates `user`, if given."""
        headers = {"Content-Type": media, "Accept": accept, "User-Agent": "limits"}
        if user:
            headers["Impersonate-User"] = user
        if body is not None and not isinstance(body, bytes):
            body = compact(body)
        connection = http.client.HTTPConnection("127.0.0.1", self.port)
        connection.sock = self.connect()
        try:
            connection.request(method, path, body, headers)
            yield connection.getresponse()
        finally:
            connection.close()

    def request(self, method: str, path: str, body: Any = None, media: str = JSON, accept: str = JSON) -> Response:
        with self.stream(method, path, body, media, accept) as response:
            return Response(response.status, response.read(), response.getheader("Warning", ""))

    def call_store(self, method: str, **fields: bytes) -> Any:
        """Reads or writes a key without the API server."""
        connection = http.client.HTTPConnection("127.0.0.1", self.store_port)
        connection.sock = self.connect(self.store_port)
        with closing(connection):
            connection.request("POST", f"/v3/kv/{method}", compact({name: base64.b64encode(data).decode() for name, data in fields.items()}))
            response = connection.getresponse()
            return Response(response.status, response.read()).json()

    def send_head(self, start: str, size: int) -> Response:
        """Sends a request whose head has `size` bytes. The padding continues the last header of `start`."""
        with self.connect() as connection:
            connection.sendall(start.ljust(size - 4, "x").encode() + b"\r\n\r\n")
            response = http.client.HTTPResponse(connection)
            response.begin()
            return Response(response.status, response.read())


@contextmanager
def running(make: Callable[[Path], Server]) -> Iterator[Server]:
    """A process for one case alone."""
    with tempfile.TemporaryDirectory(prefix="limits-") as directory:
        server = make(Path(directory))
        try:
            server.start()
            yield server
            server.check_health()
        finally:
            server.kill()


def api_server(directory: Path, records: dict[str, str] | None = None) -> Server:
    """A cluster of one server with the defaults of `pintle init`, except for `records`, and its administrator as the client."""
    init = "init --name a --directory . --data-dir data --server a=127.0.0.1"
    subprocess.run([PINTLE, *init.split()], cwd=directory, check=True, stdout=subprocess.DEVNULL, timeout=WAIT_SECONDS)

    ports = dict(zip(["6443", "2379", "2380"], free_ports(3)))
    path = directory / "server.yaml"
    text = path.read_text().replace("0.0.0.0:", "127.0.0.1:")
    config = yaml.safe_load(re.sub(r":(6443|2379|2380)\b", lambda port: f":{ports[port[1]]}", text))
    config.setdefault("records", {}).update({"interval": "2s", **(records or {})})
    path.write_text(yaml.safe_dump(config))

    kubeconfig = yaml.safe_load((directory / "admin.kubeconfig").read_text())
    kubeconfig["clusters"][0]["cluster"]["server"] = f"https://127.0.0.1:{ports['6443']}"
    (directory / "admin.kubeconfig").write_text(yaml.safe_dump(kubeconfig))
    user = kubeconfig["users"][0]["user"]
    identity = directory / "admin.pem"
    identity.write_bytes(base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"]))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(cadata=base64.b64decode(kubeconfig["clusters"][0]["cluster"]["certificate-authority-data"]).decode())
    tls.load_cert_chain(identity)
    return Server(directory, ["server", "--config", "server.yaml"], ports["6443"], ports["2379"], tls)


def store_member(directory: Path) -> Server:
    """A store that runs alone, in place of etcd."""
    port, peer_port = free_ports(2)
    client = f"http://127.0.0.1:{port}"
    peer = f"http://127.0.0.1:{peer_port}"
    # A client that holds many connections answers no pings on them.
    flags = (
        f"--name a --data-dir data --max-learners 100 --grpc-keepalive-timeout 24h --listen-client-urls {client} --advertise-client-urls {client} "
        f"--listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster a={peer}"
    )
    return Server(directory, ["store", "serve", *flags.split()], port, port, None)


def small_store_member(directory: Path) -> Server:
    """A store that sizes its budgets for a machine with only as much memory as the cap."""
    (directory / "meminfo").write_text(f"MemTotal: {MEMORY_CAP >> 10} kB\n")
    server = store_member(directory)
    server.wrapper = ["unshare", "--map-root-user", "--mount", "sh", "-c", 'mount --bind meminfo /proc/meminfo && exec "$@"', "sh"]
    return server
