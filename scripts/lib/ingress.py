"""A cluster of one node whose Ingresses lead to processes on this machine, for `make ingress` and its benchmark."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from common import KUBECTL, ROOT, Cluster, log, output

# Seconds until something that was started must work.
TIMEOUT = 90


def isolate() -> None:
    """Starts the script again in a network namespace without a route outside, unless it already is in its own."""
    if os.geteuid():
        sys.exit(f"{Path(sys.argv[0]).name}: network namespaces need root; run it with sudo")
    if os.environ.get("PINTLE_ISOLATED") != str(os.getpid()):
        # No proxy of the machine is reachable from there.
        environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        isolated = str(ROOT / "scripts/lib/isolated")
        os.execve(isolated, [isolated, sys.executable, *sys.argv], {**environment, "PINTLE_ISOLATED": str(os.getpid())})


class Fixture:
    """The cluster, a scratch directory and the processes that were started. `undo` removes all of them."""

    def __init__(self, name: str, undo: contextlib.ExitStack) -> None:
        self.undo = undo
        self.directory = Path(undo.enter_context(tempfile.TemporaryDirectory()))
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        os.environ["PINTLE_HOME"] = str(self.directory)
        self.cluster = Cluster(f"{name}-{os.getpid()}")
        os.environ["KUBECONFIG"] = self.cluster.kubeconfig
        log("starting a cluster")
        undo.callback(self.cluster.down)
        self.cluster.up("--servers", "1", "--agents", "1", "--wait", str(TIMEOUT))
        self.node: dict[str, Any] = self.cluster.state()["agents"][0]
        # The machine's address on the cluster's bridge, where the backends listen.
        self.address: str = self.node["address"].rpartition(".")[0] + ".1"
        self.certificate = self.directory / "tls.crt"

    def start(self, name: str, *command: str | Path, **options: Any) -> int:
        """Starts a process that runs until the end, and returns its id."""
        with open(self.directory / f"{name}.log", "wb") as file:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, **options)
        self.processes[name] = process
        self.undo.callback(stop, process)
        return process.pid

    def create_certificate(self, *hosts: str) -> None:
        """Writes a self-signed certificate to `certificate`, and with its key to the Secret `tls`."""
        key, names = self.directory / "tls.key", ",".join(f"DNS:{host}" for host in hosts)
        output("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "1",
               "-subj", f"/CN={hosts[0]}", "-addext", f"subjectAltName={names}", "-keyout", key, "-out", self.certificate,
               stderr=subprocess.DEVNULL)
        output(KUBECTL, "create", "secret", "tls", "tls", f"--cert={self.certificate}", f"--key={key}")

    def create_service(self, name: str, port: int) -> None:
        """Creates a Service whose port 80 leads to `port` of this machine."""
        create({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {"ports": [{"name": "web", "port": 80}]}},
               {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
                "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}}, "ports": [{"name": "web", "port": port}],
                "endpoints": [{"addresses": [self.address], "conditions": {"ready": True}}]})

    def responds(self, url: str, address: str) -> bool:
        """Whether `address` ("IP:PORT") responds to a request for `url` with success, and for HTTPS with `certificate`."""
        curl = ["curl", "--silent", "--fail", "--max-time", "5", "--cacert", str(self.certificate), "--connect-to", f"::{address}", url]
        return subprocess.run(curl, stdout=subprocess.DEVNULL).returncode == 0

    def until(self, what: str, check: Callable[[], Any]) -> Any:
        """Polls until `check` returns a true value, and returns it."""
        deadline = time.monotonic() + TIMEOUT
        while not (found := check()):
            for name, process in self.processes.items():
                if process.poll() is not None:
                    raise RuntimeError(f"{name} has exited with {process.returncode}")
            if time.monotonic() > deadline:
                raise TimeoutError(f"{what}: not within {TIMEOUT} s")
            time.sleep(0.2)
        return found

    def show_logs(self) -> None:
        for path in [self.cluster.directory / self.node["name"] / "log", *sorted(self.directory.glob("*.log"))]:
            lines = path.read_text(errors="replace").splitlines()[-20:]
            log("\n".join([f"the end of {path.relative_to(self.directory)}:", *lines]))


@contextlib.contextmanager
def fixture(name: str) -> Iterator[Fixture]:
    """Provides a fixture, and shows its logs after a failure, because they are removed with it."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as undo:
        made = Fixture(name, undo)
        try:
            yield made
        except Exception:
            made.show_logs()
            raise


def create_ingress(name: str, host: str, service: str, annotations: dict[str, str], ingress_class: str = "pintle") -> None:
    """Creates an Ingress for all paths of `host`, with the Secret `tls`."""
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": service, "port": {"number": 80}}}}
    create({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name, "annotations": annotations},
            "spec": {"ingressClassName": ingress_class, "tls": [{"hosts": [host], "secretName": "tls"}],
                     "rules": [{"host": host, "http": {"paths": [path]}}]}})


def create(*items: dict[str, Any]) -> None:
    """Creates objects. A warning of the API server is an error."""
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    output(KUBECTL, "create", "--validate=false", "--warnings-as-errors", "-f", "-", input=manifest)


def stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(20)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
