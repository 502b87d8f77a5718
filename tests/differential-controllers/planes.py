"""Starts the two control planes, both without nodes."""

import contextlib
import json
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import servers
from common import ROOT, Cluster, output

# The short periods make upstream do within the quiet time what it otherwise leaves to a later resync.
MANAGER_FLAGS = """
    --kubeconfig=manager.kubeconfig --leader-elect=false --secure-port=0 --controllers=*,token-cleaner-controller
    --kube-api-qps=500 --kube-api-burst=500 --root-ca-file=ca.crt --service-account-private-key-file=server.key
    --cluster-signing-cert-file=ca.crt --cluster-signing-key-file=ca.key --flex-volume-plugin-dir=flex
    --allocate-node-cidrs --cluster-cidr=10.244.0.0/16
    --pvclaimbinder-sync-period=2s --horizontal-pod-autoscaler-sync-period=2s
""".split()


@dataclass
class Plane:
    kubeconfig: Path
    # Kills the process whose controllers act, and starts it again.
    kill_leader: Callable[[], None]


@contextlib.contextmanager
def pintle(work: Path, node_grace_seconds: int, server_count: int) -> Iterator[Plane]:
    os.environ["PINTLE_HOME"] = str(work)
    cluster = Cluster(f"controllers-{os.getpid()}")

    def kill_leader() -> None:
        cluster.command("kill", "leader" if server_count > 1 else "s1")
        cluster.command("start")

    try:
        cluster.up("--servers", str(server_count), "--agents", "0", "--runtime", "simulated", "--wait", f"{servers.START_SECONDS}s")
        for server in cluster.servers():
            config = cluster.directory / server / "config.yaml"
            config.write_text(re.sub(r"(?m)^(node-grace-seconds): .*", rf"\1: {node_grace_seconds}", config.read_text()))
            cluster.command("kill", server)
        cluster.command("start")
        yield Plane(Path(cluster.kubeconfig), kill_leader)
    finally:
        cluster.down()


@contextlib.contextmanager
def upstream(work: Path, node_grace_seconds: int) -> Iterator[Plane]:
    binary = Path(output(ROOT / "scripts/build-kubernetes", "kube-controller-manager").strip()) / "kube-controller-manager"
    command = [str(binary), *MANAGER_FLAGS, f"--node-monitor-grace-period={node_grace_seconds}s"]
    with servers.kube_apiserver(work), (work / "manager.log").open("w") as log, contextlib.ExitStack() as running:
        kubeconfig = work / "reference.kubeconfig"
        write_manager_kubeconfig(kubeconfig, work / "manager.kubeconfig")

        def restart() -> None:
            running.close()
            process = running.enter_context(subprocess.Popen(command, cwd=work, stdout=log, stderr=log))
            running.callback(process.kill)

        restart()
        yield Plane(kubeconfig, restart)


def write_manager_kubeconfig(administrator: Path, file: Path) -> None:
    """Gives the controllers the user name that pintle's have, by which a policy denies their writes."""
    config = json.loads(administrator.read_text())
    user = config["users"][0]["user"] | {"as": "system:kube-controller-manager", "as-groups": ["system:masters"]}
    file.write_text(json.dumps({
        "clusters": [{"name": "c", "cluster": config["clusters"][0]["cluster"]}],
        "users": [{"name": "c", "user": user}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}],
        "current-context": "c",
    }))
