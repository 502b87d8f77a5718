"""Runs kubectl against a local cluster, and waits for results."""

import json
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from common import Cluster

T = TypeVar("T")


def until(what: str, probe: Callable[[], T], seconds: float = 120) -> T:
    """Returns the first true result of `probe`."""
    deadline = time.monotonic() + seconds
    while not (result := probe()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {seconds} s: {what}")
        time.sleep(0.3)
    return result


@dataclass
class Kubectl:
    cluster: Cluster
    kubectl_path: str

    def attempt(self, *arguments: str, text: str = "", **variables: str) -> subprocess.CompletedProcess[str]:
        command = ["env", *(f"{name}={value}" for name, value in variables.items()), self.kubectl_path, f"--kubeconfig={self.cluster.kubeconfig}"]
        return subprocess.run([*command, *arguments], input=text, capture_output=True, text=True, timeout=400)

    def kubectl(self, *arguments: str, text: str = "", **variables: str) -> str:
        result = self.attempt(*arguments, text=text, **variables)
        assert result.returncode == 0, f"kubectl {' '.join(arguments)}: {result.stderr}"
        return result.stdout.strip()

    def apply(self, version: str, kind: str, name: str, namespace: str = "default", **fields: Any) -> None:
        metadata = {"name": name, "namespace": namespace, "labels": {"app": name}}
        self.kubectl("apply", "-f-", text=json.dumps({"apiVersion": version, "kind": kind, "metadata": metadata, **fields}))

    def field(self, what: str, path: str) -> str:
        return self.kubectl("get", what, "-o", f"jsonpath={{{path}}}")

    def inside(self, pod: str, *command: str) -> str:
        """The output of a command in a pod; empty if it fails."""
        result = self.attempt("exec", pod, "--", *command)
        return result.stdout.strip() if result.returncode == 0 else ""
