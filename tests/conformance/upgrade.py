"""Starts a local cluster with an earlier pintle, and upgrades it member by member while a workload runs."""

import json
import subprocess
import sys
import time

import official
from common import PINTLE, Cluster, output

HEALTHY_SECONDS = 120
WORKLOADS = "".join(
    f"""
---
apiVersion: apps/v1
kind: {kind}
metadata: {{name: {kind.lower()}}}
spec:
  selector: {{matchLabels: {{app: {kind}}}}}
  template:
    metadata: {{labels: {{app: {kind}}}}}
    spec: {{terminationGracePeriodSeconds: 0, containers: [{{name: c, image: "pintle.local/busybox:1", command: [sleep, "100000"]}}]}}
"""
    for kind in ("Deployment", "StatefulSet", "DaemonSet")
)


def start_and_upgrade(cluster: Cluster, previous: str) -> str:
    """Fails if the upgrade restarts a container. Returns the earlier version, as it describes itself."""

    def kubectl(*arguments: str, stdin: str = "") -> str:
        return output(official.kubectl(), "--kubeconfig", cluster.kubeconfig, *arguments, input=stdin)

    def containers() -> set[str]:
        return set(kubectl("get", "pods", "-o", "jsonpath={.items[*].status.containerStatuses[*].containerID}").split())

    flags = f"--name {cluster.name} --port 0 --no-kubeconfig --servers 3 --agents 2".split()
    print(output(previous, "cluster", "up", *flags), end="", flush=True)
    kubectl("apply", "-f", "-", stdin=WORKLOADS)
    for workload in ("deployment", "statefulset", "daemonset"):
        kubectl("rollout", "status", f"{workload}/{workload}", "--timeout=120s")
    before, state = containers(), cluster.state()
    for member in state["servers"] + state["agents"]:
        official.say(f"upgrading {member['name']}")
        cluster.command("kill", member["name"], "--signal", "TERM")
        cluster.command("start", member["name"])
        wait_until_healthy(cluster)
    wanted = json.loads(output(PINTLE, "version", "-o", "json"))["kubernetes"]
    for node in state["agents"]:
        version = f"{wanted}+pintle" + output(PINTLE, "version").split()[1].replace("+", "-")
        kubectl("wait", f"node/{node['name']}", f"--for=jsonpath={{.status.nodeInfo.kubeletVersion}}={version}", "--timeout=120s")
    if containers() != before:
        sys.exit(f"the upgrade replaced containers: {sorted(before ^ containers())}")
    kubectl("delete", "-f", "-", stdin=WORKLOADS)
    return output(previous, "version").strip()


def wait_until_healthy(cluster: Cluster) -> None:
    deadline = time.monotonic() + HEALTHY_SECONDS
    while True:
        try:
            cluster.status()
            return
        except subprocess.CalledProcessError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)
