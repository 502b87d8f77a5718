"""An HTTP client for one API server, and the two records that everything else works on."""

import base64
import copy
import http.client
import json
import re
import ssl
import tempfile
import urllib.parse
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

JSON = "application/json"
PROTOBUF = "application/vnd.kubernetes.protobuf"
MERGE_PATCH = "application/merge-patch+json"
JSON_PATCH = "application/json-patch+json"
STRATEGIC_PATCH = "application/strategic-merge-patch+json"
APPLY_PATCH = "application/apply-patch+yaml"
# The field manager of writes that name none.
USER_AGENT = "differential"


@dataclass
class Request:
    method: str
    path: str
    # A string is sent as it is, or decoded from base64 if it is protobuf. Anything else is sent as JSON.
    body: Any = None
    content_type: str = JSON
    accept: str = JSON
    headers: dict[str, str] = field(default_factory=dict)
    # Of an accepted watch, only the status code is read.
    is_watch: bool = False

    def encoded(self) -> bytes | None:
        if self.body is None:
            return None
        if self.content_type == PROTOBUF:
            return base64.b64decode(self.body)
        return (self.body if isinstance(self.body, str) else json.dumps(self.body, separators=(",", ":"))).encode()


@dataclass
class Response:
    # 0 if the server closed the connection.
    code: int
    # A JSON object. Other content becomes {"protobuf": base64} or {"message": text}.
    body: dict[str, Any]
    warnings: list[str] = field(default_factory=list)

    @property
    def ok(self) -> bool:
        return 200 <= self.code < 300


class Client:
    """Connects with the first cluster and user of a kubeconfig whose credentials are inline."""

    def __init__(self, kubeconfig: Path) -> None:
        # Not parsed as YAML, so that the recorded sample needs only the standard library.
        config = dict(reversed(re.findall(r'([\w-]+)"?: (?:"|>-\s+)?([^\s"{\[]+)', kubeconfig.read_text())))
        self.authority = base64.b64decode(config["certificate-authority-data"]).decode()
        self.headers = {"User-Agent": USER_AGENT}
        self.tls = ssl.create_default_context(cadata=self.authority)
        with tempfile.NamedTemporaryFile() as file:
            file.write(b"\n".join(base64.b64decode(config[key]) for key in ("client-certificate-data", "client-key-data")))
            file.flush()
            self.tls.load_cert_chain(file.name)
        self.connection = http.client.HTTPSConnection(urllib.parse.urlsplit(config["server"]).netloc, context=self.tls, timeout=90)

    def with_credentials(self, certificate: Path | None = None, token: str = "") -> "Client":
        """A client of the same server, anonymous by default. The file `certificate` also has the key."""
        other = copy.copy(self)
        other.headers = {"User-Agent": USER_AGENT} | ({"Authorization": f"Bearer {token}"} if token else {})
        other.tls = ssl.create_default_context(cadata=self.authority)
        if certificate:
            other.tls.load_cert_chain(certificate)
        other.connection = http.client.HTTPSConnection(self.connection.host, self.connection.port, context=other.tls, timeout=self.connection.timeout)
        return other

    def get(self, path: str) -> dict[str, Any]:
        return self.send(Request("GET", path)).body

    def send(self, request: Request) -> Response:
        body = request.encoded()
        headers = {**self.headers, "Accept": request.accept, **request.headers}
        if body is not None:
            headers["Content-Type"] = request.content_type
        failure = ""
        # The first attempt may find that the server has closed an idle connection.
        for _ in range(2):
            try:
                self.connection.request(request.method, request.path, body, headers)
                response = self.connection.getresponse()
                if request.is_watch and response.status == 200:
                    self.connection.close()
                    return Response(200, {})
                return Response(response.status, parse(response.read()), response.headers.get_all("Warning") or [])
            except (OSError, http.client.HTTPException) as error:
                self.connection.close()
                failure = str(error)
        return Response(0, {"message": f"no response: {failure}"})


def parse(content: bytes) -> dict[str, Any]:
    if content.startswith(b"k8s\0"):
        return {"protobuf": base64.b64encode(content).decode()}
    try:
        parsed = json.loads(content)
    except ValueError:
        parsed = None
    return parsed if isinstance(parsed, dict) else {"message": content[:200].decode(errors="replace")}
