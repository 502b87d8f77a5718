"""A mock registry, whose images are the host's static busybox with a few more files."""

import base64
import contextlib
import functools
import hashlib
import io
import json
import platform
import re
import shutil
import tarfile
import threading
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from common import output

HOST = "registry.test"
BUSYBOX = f"{HOST}/busybox:1"
PAUSE = f"{HOST}/pause:1"
OCI = "application/vnd.oci.image"
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]


@dataclass
class Image:
    """A test may change `status` and `login`, and clear or set `responding`, at any time."""

    reference: str
    digest: str
    # The HTTP status of requests for the manifest.
    status: int = 200
    # "user:password", if one is required.
    login: str = ""
    # Requests hang while this is cleared.
    responding: threading.Event = field(default_factory=threading.Event)
    # How often the manifest was resolved, with or without success.
    pulls: int = 0


class Registry(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, address: str) -> None:
        super().__init__((address, 80), Handler)
        self.blobs: dict[str, bytes] = {}
        # By repository, and tag or digest.
        self.images: dict[tuple[str, str], Image] = {}
        self.push("busybox:1")
        # As process 1 of a shared PID namespace, the shell reaps orphans.
        self.push("pause:1", Cmd=["sh", "-c", "trap exit TERM; sleep 9999999 & wait"], User="65535:65535")
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def push(self, name: str, files: dict[str, bytes] | None = None, **config: Any) -> Image:
        """Adds or replaces REPOSITORY:TAG. `config` has fields of an OCI image's configuration, such as User or Entrypoint."""
        layers = [self.store("layer.v1.tar", content) for content in [base_layer(), *([layer(files)] if files else [])]]
        # The label gives each image its own ID.
        config = {"Env": ["PATH=/bin"], "Cmd": ["sh"], "Labels": {"name": name}} | config
        rootfs = {"type": "layers", "diff_ids": [each["digest"] for each in layers]}
        document = json.dumps({"architecture": ARCHITECTURE, "os": "linux", "config": config, "rootfs": rootfs}).encode()
        manifest = {"schemaVersion": 2, "mediaType": f"{OCI}.manifest.v1+json", "config": self.store("config.v1+json", document), "layers": layers}

        image = Image(f"{HOST}/{name}", self.store("manifest.v1+json", json.dumps(manifest).encode())["digest"])
        image.responding.set()
        repository, tag = name.split(":")
        self.images[repository, tag] = self.images[repository, image.digest] = image
        return image

    def store(self, kind: str, content: bytes) -> dict[str, Any]:
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        self.blobs[digest] = content
        return {"mediaType": f"{OCI}.{kind}", "digest": digest, "size": len(content)}


class Handler(BaseHTTPRequestHandler):
    server: Registry

    def do_GET(self) -> None:
        status, digest = self.look_up()
        body = self.server.blobs[digest] if status == 200 else b""
        with contextlib.suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Type", f"{OCI}.manifest.v1+json")
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Docker-Content-Digest", digest)
            if status == 401:
                self.send_header("WWW-Authenticate", 'Basic realm="test"')
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(body)

    do_HEAD = do_GET

    def look_up(self) -> tuple[int, str]:
        match = re.match(r"/v2/(.+)/(manifests|blobs)/([^?]+)", self.path)
        if match and match[2] == "blobs" and match[3] in self.server.blobs:
            return 200, match[3]
        if not match or not (image := self.server.images.get((match[1], match[3]))):
            return 404, ""
        if self.command == "HEAD" and "Authorization" not in self.headers:
            image.pulls += 1
        image.responding.wait()
        if image.login and self.headers["Authorization"] != f"Basic {base64.b64encode(image.login.encode()).decode()}":
            return 401, ""
        return image.status, image.digest

    def log_message(self, *_: Any) -> None:
        pass


@functools.cache
def base_layer() -> bytes:
    busybox = shutil.which("busybox")
    if not busybox:
        raise RuntimeError("busybox is missing; make setup installs it")
    files = {
        "bin/busybox": Path(busybox).read_bytes(),
        "etc/passwd": b"root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n",
        "etc/group": b"root:x:0:\nnogroup:x:65534:\n",
    }
    links = [entry(f"bin/{name}", type=tarfile.LNKTYPE, linkname="bin/busybox") for name in output(busybox, "--list").split() if name != "busybox"]
    return layer(files, entry("tmp", type=tarfile.DIRTYPE, mode=0o1777), *links)


def layer(files: dict[str, bytes], *others: tarfile.TarInfo) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            archive.addfile(entry(name.lstrip("/"), size=len(content)), io.BytesIO(content))
        for other in others:
            archive.addfile(other)
    return buffer.getvalue()


def entry(name: str, **attributes: Any) -> tarfile.TarInfo:
    info = tarfile.TarInfo(name)
    for key, value in ({"mode": 0o755} | attributes).items():
        setattr(info, key, value)
    return info
