"""pintle on the testbed: default settings, an API address and an address pool."""

import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import switch
import watchdog
from common import PINTLE, ROOT, output
from host import Host, StartError
from system import System, has_condition

FAMILIES = {"ipv4": [4], "dual": [4, 6], "ipv6": [6]}
ADDRESS = {4: switch.ipv4, 6: switch.ipv6}
NETWORKS = {"cluster-cidr": {4: "10.244.0.0/16", 6: "fd00:244::/56"}, "service-cidr": {4: "10.96.0.0/16", 6: "fd00:96::/112"}}
# The last part of the API's virtual IP.
API_NUMBER = 10
ALERT_SECONDS = 90
UNITS = ROOT / "tools/package/systemd"


class Pintle(System):
    def install(self) -> None:
        self.families = FAMILIES[self.settings.families]
        self.api_address = ADDRESS[self.families[0]](API_NUMBER)
        self.networks = {key: ",".join(values[family] for family in self.families) for key, values in NETWORKS.items()}
        for host in self.hosts:
            self.configure_server(host)
        shutil.copy(self.hosts[0].machine.path("/etc/pintle/admin.kubeconfig"), self.kubeconfig)
        for host in self.hosts:
            host.start("server")
        # In this thread, because a signal interrupts no other.
        for host in self.hosts:
            self.wait_for_server(host)

        create = [PINTLE, "token", "create", f"--kubeconfig={self.kubeconfig}", f"--context=pintle-{self.hosts[0].name}"]
        token = output(*create, stderr=subprocess.DEVNULL).strip()
        for host in self.hosts:
            self.configure_agent(host, token)
            host.start("agent")

    def server_address(self, host: Host) -> str:
        return ADDRESS[self.families[0]](host.number)

    def configure_server(self, host: Host) -> None:
        place(Path(PINTLE), host.bin / "pintle")
        if host is not self.hosts[0]:
            shutil.copytree(self.hosts[0].machine.path("/etc/pintle/pki"), host.machine.path("/etc/pintle/pki"))
        members = " ".join(f"--server={each.name}={self.server_address(each)}" for each in self.hosts)
        try:
            host.machine.shell(f"pintle init {members} --api-address={self.api_address} 2>&1")
        except subprocess.CalledProcessError as error:
            raise StartError(f"pintle init failed on {host.name}: {error.output}") from error

        pool = [f"{ADDRESS[family](200)}-{ADDRESS[family](220)}" for family in self.families]
        fencing = {"fencing": "true"} if self.settings.fencing else {}
        config = host.machine.path("/etc/pintle/server.yaml")
        config.write_text(with_keys(config.read_text(), {**self.networks, "load-balancer-pool": str(pool), **fencing, **self.settings.server}))
        host.add("server", "server", str(host.bin / "pintle"), "server", "--config=/etc/pintle/server.yaml")

    def configure_agent(self, host: Host, token: str) -> None:
        keys = {
            "servers": str([self.endpoint(host)]),
            "token": token,
            "node-ip": ",".join(ADDRESS[family](host.number) for family in self.families),
            # As `pintle install` sets it.
            "node-labels": '{pintle.io/shared-address: "true"}',
        }
        if self.settings.fencing:
            keys["watchdog-device"] = watchdog.PATH
        host.machine.write("/etc/pintle/agent.yaml", with_keys("", keys | self.networks | self.settings.agent))
        host.add("agent", "agent", str(host.bin / "pintle"), "agent", "--config=/etc/pintle/agent.yaml")

    def upgrade(self, host: Host, binary: str) -> None:
        if binary:
            place(Path(binary), host.bin / "pintle")
        else:
            os.replace(shutil.copy(host.bin / "pintle", host.bin / "pintle.new"), host.bin / "pintle")
        self.restart(host)

    def wait_for_alert(self, host: Host, peer: Host) -> str:
        return next(filter(None, self.poll_alert(host, peer)), "")

    def wait_for_no_alert(self, host: Host, peer: Host) -> None:
        if all(self.poll_alert(host, peer)):
            raise TimeoutError(f"the alert has not ended within {ALERT_SECONDS} s")

    def poll_alert(self, host: Host, peer: Host) -> Iterator[str]:
        """For each listing within ALERT_SECONDS, yields the alert that names the link, or an empty string."""
        third = next(each for each in self.hosts if each not in (host, peer))
        command = [PINTLE, "alerts", "--output=json", f"--kubeconfig={self.kubeconfig}", f"--context=pintle-{third.name}"]
        link = rf'[^"]*({host.name} cannot reach {peer.name}|{peer.name} cannot reach {host.name})[^"]*'
        deadline = time.monotonic() + ALERT_SECONDS
        while time.monotonic() < deadline:
            time.sleep(3)
            if listing := subprocess.run(command, capture_output=True).stdout:
                found = re.search(link, json.dumps(json.loads(listing).get("alerts")))
                yield found[0] if found else ""

    def stop_order(self) -> list[list[str]]:
        if re.search(r"(?m)^Before=.*pintle-agent", (UNITS / "pintle-server-ready.target").read_text()):
            return [["agent"], ["server"]]
        return [["agent", "server"]]

    def is_leader(self, host: Host) -> bool:
        with host.power:
            return host.is_on and f" {self.api_address}/" in host.machine.shell("ip address show eth0")

    def is_node_ready(self, host: Host) -> bool:
        return super().is_node_ready(host) and (not self.settings.fencing or has_condition(self.node(host), "FencingArmed"))


def place(binary: Path, target: Path) -> None:
    """Replaces `target`, if possible without a copy."""
    source = binary.resolve(strict=True)
    target.unlink(missing_ok=True)
    try:
        os.link(source, target)
    except OSError:
        shutil.copy(source, target)


def with_keys(config: str, keys: dict[str, str]) -> str:
    """Sets top-level keys of a YAML file. An empty value removes its key."""
    for key, value in keys.items():
        config = re.sub(rf"(?m)^{re.escape(key)}:.*\n([ -].*\n)*", "", config)
        if value:
            config += f"{key}: {value}\n"
    return config
