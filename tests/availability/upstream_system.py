"""Upstream on the testbed, laid out as kubeadm does, with default timing. MetalLB and Traefik supply what it lacks.

Each component uses the API server of its own machine, so none waits for an API address to move. Pods are routed directly.
"""

import base64
import json
import subprocess
import urllib.request
from pathlib import Path

import switch
from common import KUBECTL, ROOT, TOOLS, go, output
from host import Host
from kubectl import until
from modules import Module
from system import API_PORT, START_SECONDS, System

METALLB = Module("go.universe.tf/metallb", "v0.16.2", {"controller": "./controller", "speaker": "./speaker"})
ETCD = TOOLS / "etcd-3.7/etcd"
COREDNS = TOOLS / "conformance/coredns"
TRAEFIK = TOOLS / "traefik/bin/traefik"
CLUSTER_CIDR = "10.244.0.0/16"
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
    "cgroupDriver": "cgroupfs", "failCgroupV1": False, "failSwapOn": False, "volumePluginDir": "/var/lib/kubelet-flex",
    "clusterDNS": ["10.96.0.10"], "clusterDomain": "cluster.local",
}
POOL = f"""---
{{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {{name: pool}}, spec: {{addresses: [{switch.ipv4(200)}-{switch.ipv4(220)}]}}}}
---
{{apiVersion: metallb.io/v1beta1, kind: L2Advertisement, metadata: {{name: pool}}}}
"""
NEW_KEY = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split()


class Upstream(System):
    @staticmethod
    def prepare() -> None:
        if not TRAEFIK.exists():
            raise SystemExit("Traefik is missing; run scripts/setup proxies")
        output(ROOT / "scripts/build-kubernetes", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy")
        output(ROOT / "scripts/build-etcd", "3.7")
        if not COREDNS.exists():
            go("build", "-ldflags", "-s -w", "-o", COREDNS, cwd=ROOT / "tests/conformance/coredns")
        METALLB.build()

    def install(self) -> None:
        self.pki = self.directory / "pki"
        self.pki.mkdir()
        output(*NEW_KEY, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.crt", cwd=self.pki, stderr=subprocess.STDOUT)
        self.issue("server", "/O=system:masters/CN=server")
        self.write_kubeconfig(self.hosts[0], "admin", "/O=system:masters/CN=admin").rename(self.kubeconfig)
        for host in self.hosts:
            self.configure_server(host)
            host.start("server")
        for host in self.hosts:
            self.configure_network(host)
            self.configure_node(host)
            self.wait_for_server(host)
            host.start("agent")
        super().wait()
        self.install_addons()

    def issue(self, name: str, subject: str) -> None:
        addresses = ",".join(f"IP:{address}" for address in ["10.96.0.1", *(host.address for host in self.hosts)])
        output(
            *NEW_KEY, "-subj", subject, "-CA", "ca.crt", "-CAkey", "ca.key", "-keyout", f"{name}.key", "-out", f"{name}.crt",
            "-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName={addresses}", cwd=self.pki, stderr=subprocess.STDOUT,
        )

    def write_kubeconfig(self, host: Host, component: str, subject: str = "") -> Path:
        name = f"{component}-{host.name}"
        self.issue(name, subject or f"/CN=system:{component}")
        authority, certificate, key = (base64.b64encode((self.pki / file).read_bytes()).decode() for file in ("ca.crt", f"{name}.crt", f"{name}.key"))
        path = self.pki / f"{name}.kubeconfig"
        path.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "upstream",
            "clusters": [{"name": "upstream", "cluster": {"server": f"https://{host.address}:{API_PORT}", "certificate-authority-data": authority}}],
            "users": [{"name": name, "user": {"client-certificate-data": certificate, "client-key-data": key}}],
            "contexts": [{"name": "upstream", "context": {"cluster": "upstream", "user": name}}],
        }))
        return path

    def configure_server(self, host: Host) -> None:
        members = ",".join(f"{each.name}=http://{each.address}:2380" for each in self.hosts)
        client = f"http://{host.address}:2379"
        peer = f"http://{host.address}:2380"
        authority, certificate, key = (self.pki / file for file in ("ca.crt", "server.crt", "server.key"))
        host.add(
            "server", "etcd", str(ETCD), f"--name={host.name}", "--data-dir=/var/lib/etcd", f"--initial-cluster={members}",
            f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}",
        )
        host.add(
            "server", "apiserver", "kube-apiserver", f"--etcd-servers={client}", f"--advertise-address={host.address}", "--allow-privileged",
            f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}", f"--client-ca-file={authority}", "--authorization-mode=Node,RBAC",
            f"--kubelet-client-certificate={certificate}", f"--kubelet-client-key={key}", "--kubelet-preferred-address-types=InternalIP",
            "--service-account-issuer=https://kubernetes.default.svc", f"--service-account-key-file={certificate}",
            f"--service-account-signing-key-file={key}", "--service-cluster-ip-range=10.96.0.0/16",
        )
        host.add(
            "server", "controllers", "kube-controller-manager", "--secure-port=0", f"--kubeconfig={self.write_kubeconfig(host, 'kube-controller-manager')}",
            "--use-service-account-credentials", f"--service-account-private-key-file={key}", f"--root-ca-file={authority}",
            "--flex-volume-plugin-dir=/var/lib/kubelet-flex",
        )
        host.add("server", "scheduler", "kube-scheduler", "--secure-port=0", f"--kubeconfig={self.write_kubeconfig(host, 'kube-scheduler')}")

    def configure_network(self, host: Host) -> None:
        # Leases in /run do not leak in a power cut.
        ipam = {"type": "host-local", "subnet": pod_cidr(host), "dataDir": "/run/cni-leases"}
        bridge = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True, "ipam": ipam}
        host.machine.write("/etc/cni/net.d/00-pods.conflist", json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}))
        host.boot_script = "\n".join([
            *(f"ip route add {pod_cidr(peer)} via {peer.address}" for peer in self.hosts if peer is not host),
            f"iptables -t nat -A POSTROUTING -s {pod_cidr(host)} ! -d {CLUSTER_CIDR} -j MASQUERADE",
        ])
        host.machine.shell(host.boot_script)

    def configure_node(self, host: Host) -> None:
        authentication = {"authentication": {"x509": {"clientCAFile": str(self.pki / "ca.crt")}}}
        config = host.machine.write("/etc/kubernetes/kubelet.yaml", json.dumps(KUBELET | authentication))
        kubeconfig = self.write_kubeconfig(host, "kubelet", f"/O=system:nodes/CN=system:node:{host.name}")
        host.add("agent", "kubelet", "kubelet", f"--config={config}", f"--kubeconfig={kubeconfig}", f"--node-ip={host.address}")
        # The size of the conntrack table belongs to the whole kernel.
        flags = [f"--cluster-cidr={CLUSTER_CIDR}", "--conntrack-max-per-core=0"]
        host.add("agent", "kube-proxy", "kube-proxy", f"--kubeconfig={self.write_kubeconfig(host, 'kube-proxy')}", *flags)

    def install_addons(self) -> None:
        for name in METALLB.programs:
            self.registry.push(f"metallb/{name}:{METALLB.version}", {name: METALLB.program(name).read_bytes()}, Entrypoint=[f"/{name}"], Cmd=[])
        # This build of Traefik needs the dynamic loader, but no library.
        self.registry.push("loader:1", {str(file): file.read_bytes() for file in Path("/").glob("lib*/ld-linux-*")})
        metallb = (METALLB.directory / "config/manifests/metallb-native.yaml").read_text().replace("quay.io/", "registry.test/")
        others = Path(__file__).with_name("upstream.yaml").read_text().replace("$COREDNS", str(COREDNS)).replace("$TRAEFIK", str(TRAEFIK))
        kubectl = [KUBECTL, f"--kubeconfig={self.kubeconfig}", "apply", "--server-side", "--validate=false", "-f-"]
        output(*kubectl, input=f"{metallb}\n---\n{others}")
        self.wait()
        # The webhook needs the Secret that its own pod has written. The kubelet would mount that only after a minute, unless the pod changes.
        output(KUBECTL, f"--kubeconfig={self.kubeconfig}", "-n=metallb-system", "annotate", "pods", "--selector=component=controller", "refresh=volumes")

        def create_pool() -> bool:
            return subprocess.run([*kubectl, "-n=metallb-system"], input=POOL, text=True, stdout=subprocess.DEVNULL).returncode == 0

        until("MetalLB's webhook accepts the pool", create_pool, START_SECONDS)

    def wait(self) -> None:
        super().wait()
        until("the add-ons are ready", lambda: self.are_pods_ready("kube-system", 5) and self.are_pods_ready("metallb-system", 4), START_SECONDS)

    def upgrade(self, host: Host, binary: str) -> None:
        if binary:
            raise ValueError("only pintle's binary can be replaced")
        self.restart(host)

    def stop_order(self) -> list[list[str]]:
        return [["agent"], ["server"]]

    def is_leader(self, host: Host) -> bool:
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{host.address}:2379/metrics", timeout=2) as response:
                return b"\netcd_server_is_leader 1" in response.read()
        except OSError:
            return False


def pod_cidr(host: Host) -> str:
    return f"10.244.{host.number}.0/24"
