"""What the testbed needs from the Kubernetes distribution that it runs."""

import http.client
import json
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from host import Host
from kubectl import until
from node_api import Api, Object
from registry import Registry

API_PORT = 6443
START_SECONDS = 300


@dataclass
class Settings:
    system: str = "pintle"
    # The others apply only to pintle.
    fencing: bool = False
    families: str = "ipv4"
    # Top-level keys of the configuration files, with values in YAML.
    server: dict[str, str] = field(default_factory=dict)
    agent: dict[str, str] = field(default_factory=dict)


class System(ABC):
    def __init__(self, hosts: list[Host], directory: Path, registry: Registry, settings: Settings) -> None:
        self.hosts = hosts
        self.directory = directory
        self.registry = registry
        self.settings = settings
        self.kubeconfig = directory / "admin.kubeconfig"
        self.has_started = False

    @staticmethod
    def prepare() -> None:
        """Builds the programs that are missing, which needs the network."""

    @abstractmethod
    def install(self) -> None:
        """Writes the kubeconfig, and adds and starts the units `server` and `agent` on each host."""

    @abstractmethod
    def upgrade(self, host: Host, binary: str) -> None:
        """Does what an upgrade of the packages does."""

    @abstractmethod
    def stop_order(self) -> list[list[str]]:
        """The units that stop at the same time, for each step of a shutdown."""

    @abstractmethod
    def is_leader(self, host: Host) -> bool:
        """Whether the host's member of the store leads."""

    def wait_for_alert(self, host: Host, peer: Host) -> str:
        """Returns the text of an alert that names the link between two hosts, or nothing."""
        return ""

    def wait_for_no_alert(self, host: Host, peer: Host) -> None:
        """Waits until that alert has ended, so that it cannot count for the next fault."""
        return

    def server_address(self, host: Host) -> str:
        return host.address

    def endpoint(self, host: Host) -> str:
        address = self.server_address(host)
        return f"[{address}]:{API_PORT}" if ":" in address else f"{address}:{API_PORT}"

    def start(self) -> None:
        self.install()
        self.wait()
        self.has_started = True

    def restart(self, host: Host) -> None:
        host.stop("server")
        host.start("server")
        self.wait_for_server(host)
        host.stop("agent")
        host.start("agent")

    def api(self, host: Host) -> Api:
        api = Api(self.kubeconfig)
        api.address = (self.server_address(host), API_PORT)
        return api

    def get(self, host: Host, path: str) -> str:
        """Returns the body of a successful response, or nothing."""
        try:
            with self.api(host).connect(timeout=5) as connection:
                connection.request("GET", path)
                response = connection.getresponse()
                return response.read().decode() if response.status == 200 else ""
        except (OSError, http.client.HTTPException):
            return ""

    def wait_until(self, what: str, probe: Callable[[], object]) -> None:
        def checked_probe() -> object:
            # Later, faults end services on purpose.
            if not self.has_started:
                for host in self.hosts:
                    host.check_start(*host.units)
            return probe()

        until(what, checked_probe, START_SECONDS)

    def wait_for_server(self, host: Host) -> None:
        self.wait_until(f"the server of {host.name} is ready", lambda: self.get(host, "/readyz"))

    def wait(self) -> None:
        for host in self.hosts:
            self.wait_for_server(host)
            self.wait_until(f"the node {host.name} is ready", lambda: self.is_node_ready(host))
        self.wait_until("pods can be created", lambda: self.get(self.hosts[0], "/api/v1/namespaces/default/serviceaccounts/default"))

    def pods(self, namespace: str) -> list[Object]:
        def list_on_any_server() -> str:
            return next(filter(None, (self.get(host, f"/api/v1/namespaces/{namespace}/pods") for host in self.hosts)), "")

        return json.loads(until("a server lists the pods", list_on_any_server))["items"]

    def are_pods_ready(self, namespace: str, count: int) -> bool:
        return sum(has_condition(pod, "Ready") and "deletionTimestamp" not in pod["metadata"] for pod in self.pods(namespace)) >= count

    def node(self, host: Host) -> Object:
        return json.loads(self.get(host, f"/api/v1/nodes/{host.name}") or "{}")

    def is_node_ready(self, host: Host) -> bool:
        node = self.node(host)
        with host.power:
            # The status may date from before a reboot.
            return host.is_on and has_condition(node, "Ready") and node["status"]["nodeInfo"]["bootID"] == host.machine.path("/run/boot_id").read_text().strip()


def has_condition(node_or_pod: Object, condition: str) -> bool:
    return any((each["type"], each["status"]) == (condition, "True") for each in node_or_pod.get("status", {}).get("conditions", []))
