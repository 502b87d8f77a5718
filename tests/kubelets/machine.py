"""A machine with an unmodified kubelet and kube-proxy, in namespaces on the network of a local cluster."""

import json
import os
import shlex
import subprocess
from pathlib import Path

from common import PINTLE, ROOT, Cluster, output, run
from kubectl import until

# Where containerd puts the containers of a kubelet that manages no cgroups.
CGROUPS = ("k8s.io/*", "*/k8s.io/*")
CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "registry.k8s.io/pause:3.10.2"
  restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".registry]
  config_path = "/etc/containerd/certs.d"
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "{cni}"
"""
# The kubelet shares this machine's cgroups and disk with the agents, and must not touch their pods.
KUBELET = {
    "cgroupDriver": "cgroupfs", "cgroupsPerQOS": False, "enforceNodeAllocatable": [], "failCgroupV1": False, "failSwapOn": False,
    "imageGCHighThresholdPercent": 100, "evictionHard": {"memory.available": "1Mi"}, "resolvConf": "/etc/resolv.conf",
}


def cgroups() -> set[Path]:
    return {path for pattern in CGROUPS for path in Path("/sys/fs/cgroup").glob(pattern) if path.is_dir()}


class Machine:
    def __init__(self, name: str, cluster: Cluster, binaries: Path) -> None:
        self.name, self.binaries, self.directory = name, binaries, cluster.directory.with_name(name)
        self.foreign_cgroups = cgroups()
        self.directory.mkdir()
        namespaces = ["unshare", "--uts", "--pid", "--kill-child", "--mount-proc", str(ROOT / "scripts/lib/isolated")]
        self.process = subprocess.Popen([*namespaces, ROOT / "tests/kubelets/machine.sh", name, self.directory], stdout=subprocess.PIPE)
        if not self.process.stdout or not self.process.stdout.readline():
            raise RuntimeError("the machine did not start")
        self.pid = output("pgrep", "--parent", str(self.process.pid)).strip()
        network = cluster.state()["network"]
        self.address, link = f"10.199.{network['octet']}.50", f"{network['bridge']}{name}"
        run("ip", "link", "add", link, "up", "master", network["bridge"], "type", "veth", "peer", "name", "eth0", "netns", self.pid)
        for line in (f"address add {self.address}/24 dev eth0", "link set eth0 up", f"route add default via 10.199.{network['octet']}.1"):
            run(*self.inside("ip", *line.split()))

    def inside(self, *command: str | Path) -> list[str]:
        path = f"PATH={self.binaries}:{os.environ['PATH']}"
        return ["nsenter", f"--target={self.pid}", "--net", "--mount", "--uts", "--pid", "env", path, *map(str, command)]

    def path(self, inside: str) -> Path:
        return Path(f"/proc/{self.pid}/root{inside}")

    def write(self, inside: str, text: str) -> str:
        self.path(inside).parent.mkdir(parents=True, exist_ok=True)
        self.path(inside).write_text(text)
        return inside

    def start(self, *command: str | Path) -> subprocess.Popen[bytes]:
        with open(self.directory / f"{Path(command[0]).name}.log", "ab") as log:
            return subprocess.Popen(self.inside(*command), stdout=log, stderr=log)

    def start_containerd(self, images: Path) -> None:
        cni = next(path for path in ("/usr/lib/cni", "/opt/cni/bin", "/usr/libexec/cni") if Path(path, "bridge").exists())
        self.start("containerd", "--config", self.write("/etc/containerd/config.toml", CONTAINERD.format(cni=cni)))
        until("containerd listens", self.path("/run/containerd/containerd.sock").exists)
        for archive in sorted(images.glob("*.image.tar")):
            run(*self.inside("ctr", "--namespace=k8s.io", "images", "import", archive), stdout=subprocess.DEVNULL)

    def join(self, command: str) -> None:
        """Runs a `kubeadm join` command. The machine has no systemd, so this starts the kubelet in its place."""
        self.write("/etc/kubeadm-patches/kubeletconfiguration+merge.json", json.dumps(KUBELET))
        # kubeadm would ask the machine's own systemd, if it found systemctl.
        self.write("/run/bin/systemctl", "#!/bin/sh\n")
        self.path("/run/bin/systemctl").chmod(0o755)
        flags = ["--patches=/etc/kubeadm-patches", "--ignore-preflight-errors=SystemVerification,Swap"]
        kubeadm = self.start("sh", "-c", 'PATH=/run/bin:$PATH exec "$@"', "sh", *shlex.split(command), *flags)
        until("kubeadm configures the kubelet", lambda: self.path("/var/lib/kubelet/kubeadm-flags.env").exists() or kubeadm.poll() is not None)
        self.start(
            "kubelet", "--config=/var/lib/kubelet/config.yaml", "--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf",
            "--kubeconfig=/etc/kubernetes/kubelet.conf",
        )
        if kubeadm.wait(timeout=300) != 0:
            raise RuntimeError(f"kubeadm join failed:\n{(self.directory / 'sh.log').read_text()}")

    def start_network(self, proxy_token: str, server: str) -> None:
        self.start(PINTLE, "node-network")
        kubeconfig = {
            "apiVersion": "v1", "kind": "Config", "current-context": "proxy",
            "clusters": [{"name": "pintle", "cluster": {"server": server, "certificate-authority": "/etc/kubernetes/pki/ca.crt"}}],
            "users": [{"name": "proxy", "user": {"token": proxy_token}}],
            "contexts": [{"name": "proxy", "context": {"cluster": "pintle", "user": "proxy"}}],
        }
        path = self.write("/etc/kubernetes/kube-proxy.conf", json.dumps(kubeconfig))
        # The size of the conntrack table belongs to the whole kernel.
        self.start("kube-proxy", f"--kubeconfig={path}", "--cluster-cidr=10.244.0.0/16", "--conntrack-max-per-core=0")

    def stop(self) -> None:
        """Kills process 1, and with it everything on the machine."""
        self.process.kill()
        self.process.wait()
        until("the machine's processes end", lambda: not Path(f"/proc/{self.pid}/root/proc").exists())
        for cgroup in cgroups() - self.foreign_cgroups:
            until(f"{cgroup} is empty", lambda: not (cgroup / "cgroup.procs").read_text())
            cgroup.rmdir()
