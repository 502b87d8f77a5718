"""Starts the two servers. Both listen on loopback, and are removed afterwards."""

import base64
import contextlib
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from rest import Client, Request
from common import ROOT, TOOLS, Cluster, output, run

# Off by default. pintle has no feature gates: it implements these, or stores their fields with a warning.
FEATURE_GATES = """
    ContainerStopSignals CoordinatedLeaderElection CrossNamespaceVolumeDataSource DRAListTypeAttributes
    GenericWorkload TaintTolerationComparisonOperators
""".split()
API_VERSIONS = ["scheduling.k8s.io/v1beta1", "coordination.k8s.io/v1beta1"]
START_SECONDS = 240


@contextlib.contextmanager
def pintle(work: Path, settings: dict[str, str] | None = None) -> Iterator[Client]:
    """One server without nodes. `settings` are top-level keys of its configuration, with values in YAML."""
    os.environ["PINTLE_HOME"] = str(work / "pintle")
    cluster = Cluster(f"differential-{os.getpid()}")
    try:
        cluster.up("--servers", "1", "--agents", "0", "--runtime", "simulated")
        for name in cluster.servers() if settings else []:
            cluster.command("kill", name)
            config = cluster.directory / name / "config.yaml"
            for key, value in (settings or {}).items():
                config.write_text(re.sub(rf"(?m)^{key}:.*\n([ -].*\n)*", "", config.read_text()) + f"{key}: {value}\n")
            cluster.command("start", name)
        yield Client(Path(cluster.kubeconfig))
    finally:
        cluster.down()


@contextlib.contextmanager
def kube_apiserver(work: Path, *extra_flags: str) -> Iterator[Client]:
    """kube-apiserver with kubeadm's settings, on etcd, without controllers. Its ports are fixed."""
    binary = Path(output(ROOT / "scripts/build-kubernetes", "kube-apiserver").strip()) / "kube-apiserver"
    kubeconfig = write_credentials(work)
    etcd = [os.environ.get("ETCD") or str(TOOLS / "sid/usr/bin/etcd"), "--data-dir=etcd", "--unsafe-no-fsync"]
    flags = f"""
        --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port=6443
        --endpoint-reconciler-type=none --tls-cert-file=server.crt --tls-private-key-file=server.key --client-ca-file=ca.crt
        --authorization-mode=Node,RBAC --allow-privileged --enable-admission-plugins=NodeRestriction
        --service-account-issuer=https://kubernetes.default.svc.cluster.local --service-account-key-file=server.key
        --service-account-signing-key-file=server.key --service-cluster-ip-range=10.96.0.0/16
        --feature-gates={",".join(gate + "=true" for gate in FEATURE_GATES)}
        --runtime-config={",".join(version + "=true" for version in API_VERSIONS)}
    """.split()
    log = work / "reference.log"
    with contextlib.ExitStack() as stack:
        file = stack.enter_context(log.open("w"))
        for command in (etcd, [str(binary), *flags, *extra_flags]):
            process = stack.enter_context(subprocess.Popen(command, cwd=work, stdout=file, stderr=file))
            stack.callback(process.kill)
        client, deadline = Client(kubeconfig), time.monotonic() + START_SECONDS
        while not client.send(Request("GET", "/readyz")).ok:
            if process.poll() is not None or time.monotonic() > deadline:
                sys.exit("kube-apiserver did not start:\n" + log.read_text()[-2000:])
            time.sleep(0.5)
        yield client


def write_credentials(work: Path) -> Path:
    """Writes a CA, a serving certificate and an administrator's kubeconfig, and returns the kubeconfig."""
    signed = ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    for name, subject, options in (
        ("ca", "/CN=ca", ["-addext", "keyUsage=keyCertSign"]),
        ("server", "/CN=server", [*signed, "-addext", "subjectAltName=IP:127.0.0.1"]),
        ("admin", "/O=system:masters/CN=pintle-admin", signed),
    ):
        command = f"openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj {subject} -keyout {name}.key -out {name}.crt"
        run(*command.split(), *options, cwd=work, stderr=subprocess.DEVNULL)

    def inline(name: str) -> str:
        return base64.b64encode((work / name).read_bytes()).decode()

    cluster = {"server": "https://127.0.0.1:6443", "certificate-authority-data": inline("ca.crt")}
    user = {"client-certificate-data": inline("admin.crt"), "client-key-data": inline("admin.key")}
    kubeconfig = work / "reference.kubeconfig"
    kubeconfig.write_text(json.dumps({"clusters": [{"cluster": cluster}], "users": [{"user": user}]}))
    return kubeconfig
