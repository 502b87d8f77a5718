"""A cluster of one server and one node, which either an agent runs, or a kubelet with kube-proxy.

    with SingleNode("agent", directory) as node:
        node.api.must("POST", "/api/v1/namespaces/default/pods", ...)
        node.containerd.pause()

The caller needs root, a network namespace of its own, and scripts/lib and tests/differential-api in `sys.path`.
"""

import contextlib
import json
import os
import re
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

from cgroup_tree import CPU_THREADS, CgroupTree
from common import PINTLE, TOOLS, output, run
from kubectl import until
from machine import Daemon, Machine
from node_api import Api, Object
from registry import HOST, PAUSE, Registry

NODE = "n1"
MAX_PODS = 200
API_PORT = 6443
EVICTION = {"memory.available": "100Mi", "nodefs.available": "5%", "nodefs.inodesFree": "5%", "imagefs.available": "5%", "imagefs.inodesFree": "5%"}
STATIC_PODS = "/etc/kubernetes/manifests"
AGENT: Object = {"name": NODE, "max-pods": MAX_PODS, "eviction-hard": EVICTION, "static-pod-path": STATIC_PODS}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
    "maxPods": MAX_PODS, "evictionHard": EVICTION, "staticPodPath": STATIC_PODS,
    "cgroupDriver": "cgroupfs", "failCgroupV1": False, "failSwapOn": False, "volumePluginDir": "/var/lib/kubelet-flex",
    "clusterDNS": ["10.96.0.10"], "clusterDomain": "cluster.local",
    "authentication": {"x509": {"clientCAFile": "/etc/kubernetes/ca.crt"}},
    "tlsCertFile": "/etc/kubernetes/kubelet.crt", "tlsPrivateKeyFile": "/etc/kubernetes/kubelet.key",
}
# A kubelet's node runs nothing of pintle's. It thus has no cluster DNS and no NetworkPolicies.
CNI = {"cniVersion": "1.0.0", "name": "pods", "plugins": [
    {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}},
    {"type": "portmap", "capabilities": {"portMappings": True}},
]}


@dataclass
class SingleNode:
    # "agent" or "kubelet".
    side: str
    # Must not exist. It gets the logs and the disk, and the caller removes it.
    directory: Path
    # Clusters in one network namespace need different numbers.
    number: int = 0
    disk_mib: int = 1024
    # A directory with containerd and its shim, in place of those in PATH.
    containerd_directory: Path | None = None
    # More keys for the configuration of the agent or the kubelet.
    settings: Object = field(default_factory=dict)
    # On a busy host, the node gets as much CPU as so many threads.
    cpu_threads: int = CPU_THREADS

    def __enter__(self) -> "SingleNode":
        self.gateway = f"10.198.{self.number}.1"
        self.address = f"10.198.{self.number}.2"
        self.data_directory = "/var/lib/pintle-agent" if self.side == "agent" else "/var/lib/kubelet"
        self.kubeconfig = self.directory / "server/admin.kubeconfig"
        self.directory.mkdir(parents=True)
        with contextlib.ExitStack() as undo:
            bridge = f"single{self.number}"
            # Without an address of its own, a bridge takes that of its port, which a reboot changes.
            run("ip", "link", "add", bridge, "address", "02:00:00:00:00:01", "up", "type", "bridge")
            undo.callback(run, "ip", "link", "delete", bridge)
            run("ip", "address", "add", f"{self.gateway}/24", "dev", bridge)
            self.registry = undo.enter_context(Registry(self.gateway))
            undo.callback(self.registry.shutdown)
            self.start_server(undo)

            binaries = [path for path in (self.containerd_directory, TOOLS / "upstream") if path]
            self.machine = Machine(NODE, self.directory / NODE, bridge, self.address, binaries, self.disk_mib, self.cpu_threads)
            undo.callback(self.machine.stop)
            self.machine.path(STATIC_PODS).mkdir(parents=True, exist_ok=True)
            self.machine.write(f"/etc/containerd/certs.d/{HOST}/hosts.toml", f'server = "http://{HOST}"\n[host]\n')
            if self.side == "agent":
                self.configure_agent()
            else:
                self.configure_kubelet()
            self.start_daemons()
            until("the node is ready", self.is_ready)
            self.undo = undo.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.undo.close()

    def start_server(self, undo: contextlib.ExitStack) -> None:
        home = self.kubeconfig.parent
        output(PINTLE, "init", "--name=s1", f"--server=s1={self.gateway}", f"--directory={home}", f"--data-dir={home}/data", stderr=subprocess.STDOUT)
        config = home / "server.yaml"
        text = re.sub(r"(?m)^node-grace-seconds:.*\n", "", config.read_text()).replace("0.0.0.0", self.gateway)
        # Only the node is to write the status of its pods, even after an outage.
        config.write_text(f"{text}node-grace-seconds: 600\n")

        # The server has work only when it is asked. It must outweigh its node, or Events queue up and sessions break.
        cgroups = CgroupTree(f"pintle-server-{os.getpid()}-{self.number}", 2 * self.cpu_threads)
        undo.callback(cgroups.remove)
        cgroups.create()
        command = [*cgroups.joined(), "setpriv", "--pdeathsig", "KILL", str(PINTLE), "server", f"--config={config}"]
        with open(self.directory / "server.log", "ab") as log:
            self.server = subprocess.Popen(command, stdout=log, stderr=log)
        undo.callback(self.server.wait)
        undo.callback(self.server.kill)
        self.api = Api(self.kubeconfig)

        def is_serving() -> bool:
            if self.server.poll() is not None:
                raise RuntimeError(f"the server ended:\n{(self.directory / 'server.log').read_text()}")
            with contextlib.suppress(OSError):
                needed = ("serviceaccounts/default", "services/kubernetes")
                return all(self.api.call("GET", f"/api/v1/namespaces/default/{path}")[0] == 200 for path in needed)
            return False

        until("the server is ready", is_serving)

    def configure_agent(self) -> None:
        token = output(PINTLE, "token", "create", f"--kubeconfig={self.kubeconfig}", stderr=subprocess.DEVNULL).strip()
        config = {**AGENT, "servers": [f"{self.gateway}:{API_PORT}"], "token": token, "node-ip": self.address, **self.settings}
        self.machine.write("/etc/pintle/agent.yaml", json.dumps(config))

    def configure_kubelet(self) -> None:
        self.machine.write("/etc/kubernetes/kubelet.yaml", json.dumps(KUBELET | self.settings))
        self.machine.write("/etc/cni/net.d/00-pods.conflist", json.dumps(CNI))
        pki = self.kubeconfig.parent / "pki"
        self.machine.write("/etc/kubernetes/ca.crt", (pki / "ca.crt").read_text())
        for name, subject in (("kubelet", f"/O=system:nodes/CN=system:node:{NODE}"), ("kube-proxy", "/CN=system:kube-proxy")):
            self.machine.shell(
                f"cd /etc/kubernetes; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj {subject} "
                f"-CA ca.crt -CAkey '{pki}/ca.key' -keyout {name}.key -out {name}.crt -addext basicConstraints=CA:FALSE "
                f"-addext extendedKeyUsage=clientAuth,serverAuth -addext subjectAltName=DNS:{NODE},IP:{self.address} 2>&1"
            )
            self.machine.write(f"/etc/kubernetes/{name}.conf", json.dumps({
                "clusters": [{"name": "c", "cluster": {"server": f"https://{self.gateway}:{API_PORT}", "certificate-authority": "ca.crt"}}],
                "users": [{"name": "c", "user": {"client-certificate": f"{name}.crt", "client-key": f"{name}.key"}}],
                "contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}],
                "current-context": "c",
            }))

    def start_daemons(self) -> None:
        """Sets `containerd`, `agent` (which may be the kubelet) and `proxy`. Follows each boot of the machine."""
        self.machine.write("/etc/hosts", f"127.0.0.1 localhost\n{self.address} {NODE}\n{self.gateway} {HOST}\n")
        self.machine.write("/etc/resolv.conf", f"nameserver {self.gateway}\nsearch site.test\n")
        self.containerd = self.machine.start_containerd(PAUSE)
        self.proxy: Daemon | None = None
        if self.side == "agent":
            self.agent = Daemon(self.machine, Path(PINTLE).resolve(), "agent", "--config=/etc/pintle/agent.yaml")
            return
        self.machine.shell("iptables -t nat -A POSTROUTING -s 10.244.0.0/16 -o eth0 -j MASQUERADE")
        files = "/etc/kubernetes"
        self.agent = Daemon(self.machine, "kubelet", f"--config={files}/kubelet.yaml", f"--kubeconfig={files}/kubelet.conf", f"--node-ip={self.address}")
        # The size of the conntrack table belongs to the whole kernel.
        flags = ["--cluster-cidr=10.244.0.0/16", "--conntrack-max-per-core=0"]
        self.proxy = Daemon(self.machine, "kube-proxy", f"--kubeconfig={files}/kube-proxy.conf", *flags)

    def conditions(self) -> dict[str, str]:
        code, text = self.api.call("GET", f"/api/v1/nodes/{NODE}")
        return {each["type"]: each["status"] for each in json.loads(text)["status"].get("conditions", [])} if code == 200 else {}

    def is_ready(self) -> bool:
        if not self.agent.is_running:
            log = self.machine.directory / f"{Path(self.agent.command[0]).name}.log"
            raise RuntimeError(f"the {self.side} ended:\n{log.read_text()[-2000:]}")
        return self.conditions().get("Ready") == "True"
