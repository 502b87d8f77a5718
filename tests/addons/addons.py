"""For each add-on: its images, and how a user installs it from its own manifests and sees it work."""

import base64
import ipaddress
import json
import shutil
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import archives
import modules
import velero
from common import TOOLS, log, output
from kubectl import Kubectl, until

WAIT = "--timeout=300s"
FLUX = {"source": modules.FLUX_SOURCE, "kustomize": modules.FLUX_KUSTOMIZE}
GIT_SERVER = """
git init -q -b main /srv/site && mkdir /srv/cgi-bin
printf '#!/bin/sh\\nGIT_PROJECT_ROOT=/srv GIT_HTTP_EXPORT_ALL=1 exec git http-backend\\n' > /srv/cgi-bin/git && chmod +x /srv/cgi-bin/git
exec busybox httpd -f -h /srv
"""


@dataclass(frozen=True)
class Addon:
    images: Callable[[], list[Path]]
    check: Callable[[Kubectl], None]


def pod(k: Kubectl, name: str, script: str, node: str | None = None) -> None:
    container = {"name": "main", "image": archives.DEBIAN, "command": ["sh", "-ec", script], "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 1}}
    k.apply("v1", "Pod", name, spec={"nodeName": node, "terminationGracePeriodSeconds": 1, "containers": [container]})
    k.kubectl("wait", "--for=condition=Ready", f"pod/{name}", WAIT)
    k.kubectl("expose", "pod", name, "--port=80")


def available(k: Kubectl, namespace: str) -> None:
    k.kubectl("wait", "-n", namespace, "--for=condition=Available", "deployment", "--all", WAIT)


def apply_once_admitted(k: Kubectl, version: str, kind: str, name: str, spec: dict[str, Any]) -> None:
    """An operator's webhook gets its CA bundle some time after its pod is ready."""
    text = json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
    until(f"the {kind} is admitted", lambda: k.attempt("apply", "--dry-run=server", "-f-", text=text).returncode == 0)
    k.kubectl("apply", "-f-", text=text)


def flannel_images() -> list[Path]:
    return [archives.of(modules.FLANNEL, f"ghcr.io/flannel-io/flannel:{modules.FLANNEL.version}", {"/opt/bin/flanneld": "flanneld"}, "0")]


def flannel(k: Kubectl) -> None:
    """Flannel's CNI plugin cannot be built here. It only passes the subnet from `subnet.env` to `bridge`, which this does instead."""
    k.cluster.configure_agents({"pod-network": "other"})
    manifest = (modules.FLANNEL.directory / "Documentation/kube-flannel.yml").read_text().replace("10.244.0.0/16", k.cluster.state()["cluster-cidr"])
    decoder, text = json.JSONDecoder(), k.kubectl("create", "--dry-run=client", "-o=json", "-f-", text=manifest)
    while text:
        item, end = decoder.raw_decode(text)
        text = text[end:].lstrip()
        if item["kind"] == "DaemonSet":
            # Local nodes share one file system, so the host's paths are not theirs to write.
            spec = item["spec"]["template"]["spec"]
            del spec["initContainers"]
            spec["volumes"] = [{"name": volume["name"], "emptyDir": {}} if "hostPath" in volume else volume for volume in spec["volumes"]]
            spec["containers"][0]["volumeMounts"] = [mount for mount in spec["containers"][0]["volumeMounts"] if mount["name"] != "xtables-lock"]
        k.kubectl("create", "-f-", text=json.dumps(item))
    k.kubectl("rollout", "status", "-n=kube-flannel", "daemonset/kube-flannel-ds", WAIT)
    daemons = {item["spec"]["nodeName"]: item["metadata"]["name"] for item in json.loads(k.kubectl("get", "-n=kube-flannel", "pods", "-o=json"))["items"]}
    for node, daemon in daemons.items():
        lease = dict(line.split("=") for line in k.kubectl("exec", "-n=kube-flannel", daemon, "--", "cat", "/run/flannel/subnet.env").split())
        subnet = str(ipaddress.ip_network(lease["FLANNEL_SUBNET"], strict=False))
        addresses = {"type": "host-local", "subnet": subnet, "dataDir": str(k.cluster.directory / node / "flannel")}
        bridge = {"type": "bridge", "bridge": "cni0", "hairpinMode": True, "isDefaultGateway": True, "mtu": int(lease["FLANNEL_MTU"]), "ipam": addresses}
        (k.cluster.directory / node / "cni/10-flannel.conflist").write_text(json.dumps({"name": "cbr0", "cniVersion": "1.0.0", "plugins": [bridge]}))
    for node in daemons:
        pod(k, f"on-{node}", "cp /etc/hostname /srv/index.html; exec busybox httpd -f -h /srv", node)
    for node, other in (("w1", "w2"), ("w2", "w1")):
        until("a Service's name leads to the other node", lambda: k.inside(f"on-{node}", "curl", "-sf", "--max-time", "2", f"on-{other}") == f"on-{other}")
        route = k.kubectl("exec", "-n=kube-flannel", daemons[node], "--", "ip", "route", "get", k.field(f"pod/on-{other}", ".status.podIP"))
        assert "dev flannel.1" in route, route


def metrics_server_images() -> list[Path]:
    return [archives.of(modules.METRICS_SERVER, "gcr.io/k8s-staging-metrics-server/metrics-server:master", {"/metrics-server": "metrics-server"})]


def metrics_server(k: Kubectl) -> None:
    k.cluster.configure_agents({"kubelet-port": "10250"})
    k.kubectl("apply", "-k", str(modules.METRICS_SERVER.directory / "manifests/base"))
    # An agent's certificate for this port is self-signed, as a kubelet's is by default.
    flag = {"op": "add", "path": "/spec/template/spec/containers/0/args/-", "value": "--kubelet-insecure-tls"}
    k.kubectl("patch", "-n=kube-system", "deployment/metrics-server", "--type=json", "-p", json.dumps([flag]))
    service = "apiservice/v1beta1.metrics.k8s.io"
    k.kubectl("wait", "--for=condition=Available", service, WAIT)
    until("kubectl top node", lambda: k.attempt("top", "node", "--no-headers").stdout.count("Mi") == 2)
    until("kubectl top pod", lambda: "metrics-server" in k.attempt("top", "pod", "-n=kube-system").stdout)
    k.kubectl("scale", "-n=kube-system", "deployment/metrics-server", "--replicas=0")
    until("kubectl top fails without metrics-server, so it was the source", lambda: k.attempt("top", "node").returncode != 0)
    k.kubectl("delete", "-k", str(modules.METRICS_SERVER.directory / "manifests/base"))
    until("the built-in metrics are served again", lambda: k.attempt("top", "node", "--no-headers").stdout.count("Mi") == 2)


def kube_state_metrics_images() -> list[Path]:
    module = modules.KUBE_STATE_METRICS
    return [archives.of(module, f"registry.k8s.io/kube-state-metrics/kube-state-metrics:{module.version}", {"/kube-state-metrics": "kube-state-metrics"})]


def kube_state_metrics(k: Kubectl) -> None:
    k.kubectl("apply", "-k", str(modules.KUBE_STATE_METRICS.directory / "examples/standard"))
    k.kubectl("rollout", "status", "-n=kube-system", "deployment/kube-state-metrics", WAIT)
    proxy = "/api/v1/namespaces/kube-system/services/kube-state-metrics:{}/proxy/metrics"
    for sample in (
        'kube_node_status_condition{node="w2",condition="Ready",status="true"} 1',
        'kube_deployment_status_replicas_available{namespace="kube-system",deployment="kube-state-metrics"} 1',
    ):
        until(sample, lambda: sample in k.attempt("get", "--raw", proxy.format("http-metrics")).stdout)
    failures = [line for line in k.kubectl("get", "--raw", proxy.format("telemetry")).splitlines() if 'result="error"' in line]
    assert not failures, failures


def cert_manager_images() -> list[Path]:
    module = modules.CERT_MANAGER
    return [archives.of(module, f"quay.io/jetstack/cert-manager-{name}:{module.version}", {f"/{name}": name}) for name in module.programs]


def cert_manager(k: Kubectl) -> None:
    # The module holds the chart's sources, which its release process puts together like this.
    module, chart = modules.CERT_MANAGER, k.cluster.directory / "chart"
    shutil.copytree(module.directory / "deploy/charts/cert-manager", chart)
    (chart / "Chart.yaml").write_text((chart / "Chart.template.yaml").read_text().replace("v0.1.0", module.version))
    for crd in module.directory.glob("deploy/crds/*.yaml"):
        shutil.copy(crd, chart / "templates")
    flags = ["--namespace=cert-manager", "--create-namespace", "--set=startupapicheck.enabled=false", "--wait", WAIT]
    output(TOOLS / "kubernetes-helm/bin/helm", "install", "cert-manager", chart, *flags, env={"HOME": str(k.cluster.directory), "KUBECONFIG": k.cluster.kubeconfig})
    version = "cert-manager.io/v1"
    apply_once_admitted(k, version, "Issuer", "root", {"selfSigned": {}})
    apply_once_admitted(k, version, "Certificate", "ca", {"isCA": True, "commonName": "ca", "secretName": "ca", "issuerRef": {"name": "root"}})
    apply_once_admitted(k, version, "Issuer", "ca", {"ca": {"secretName": "ca"}})
    apply_once_admitted(k, version, "Certificate", "web", {"dnsNames": ["web.example"], "secretName": "web", "issuerRef": {"name": "ca"}})
    k.kubectl("wait", "--for=condition=Ready", "certificate/web", WAIT)
    ca = chart / "ca.crt"
    ca.write_bytes(base64.b64decode(k.field("secret/ca", r".data.tls\.crt")))
    leaf = base64.b64decode(k.field("secret/web", r".data.tls\.crt"))
    subprocess.run(["openssl", "verify", "-CAfile", ca, "-verify_hostname", "web.example"], input=leaf, check=True, stdout=subprocess.DEVNULL)
    refused = k.attempt("patch", "certificate/web", "--type=merge", "-p", '{"spec": {"duration": "1s"}}').stderr
    assert 'admission webhook "webhook.cert-manager.io" denied' in refused, refused


def flux_images() -> list[Path]:
    return [archives.of(module, f"docker.io/fluxcd/{name}-controller:{module.version}", {f"/{name}-controller": f"{name}-controller"}) for name, module in FLUX.items()]


def flux(k: Kubectl) -> None:
    for name, module in FLUX.items():
        # The modules' own `config/default` downloads a release.
        overlay = k.cluster.directory / f"flux-{name}"
        shutil.copytree(module.directory / "config", overlay)
        resources = ["default/namespace.yaml", "crd", "rbac", "manager"]
        (overlay / "kustomization.yaml").write_text(json.dumps({"namespace": f"{name}-system", "resources": resources}))
        k.kubectl("apply", "--server-side", "-k", str(overlay))
    pod(k, "git", GIT_SERVER)

    def commit(*names: str) -> None:
        text = "\n---\n".join(json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"from": "git"}}) for name in names)
        script = "cd /srv/site; cat > site.yaml; git add .; git -c user.name=test -c user.email=test@example.com commit -qm change"
        k.kubectl("exec", "-i", "git", "--", "sh", "-ec", script, text=text)

    def value(name: str) -> str:
        return k.attempt("get", "configmap", name, "-o=jsonpath={.data.from}").stdout

    commit("first", "second")
    for name in FLUX:
        available(k, f"{name}-system")
    k.apply("source.toolkit.fluxcd.io/v1", "GitRepository", "site", spec={"interval": "3s", "url": "http://git.default/cgi-bin/git/site", "ref": {"branch": "main"}})
    source = {"kind": "GitRepository", "name": "site"}
    k.apply("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "site", spec={"interval": "3s", "prune": True, "targetNamespace": "default", "sourceRef": source})
    k.kubectl("wait", "--for=condition=Ready", "kustomization/site", WAIT)
    assert value("first") == value("second") == "git"
    k.kubectl("patch", "configmap/first", "-p", '{"data": {"from": "kubectl"}}')
    until("Flux reverts a change", lambda: value("first") == "git")
    commit("first", "third")
    until("Flux applies a commit and prunes", lambda: (value("second"), value("third")) == ("", "git"))


def cloudnative_pg_images() -> list[Path]:
    module = modules.CLOUDNATIVE_PG
    return [archives.of(module, f"ghcr.io/cloudnative-pg/cloudnative-pg:{module.version[1:]}", {"/manager": "manager", "/operator/manager_amd64": "manager"})]


def cloudnative_pg(k: Kubectl) -> None:
    module = modules.CLOUDNATIVE_PG
    manifest = (module.directory / f"releases/cnpg-{module.version[1:]}.yaml").read_text()
    k.kubectl("apply", "--server-side", "-f-", text=manifest.replace("imagePullPolicy: Always", "imagePullPolicy: IfNotPresent"))
    available(k, "cnpg-system")
    user, group = archives.postgres_ids()
    spec = {"instances": 2, "imageName": archives.POSTGRES, "postgresUID": user, "postgresGID": group, "storage": {"size": "1Gi"}}
    apply_once_admitted(k, "postgresql.cnpg.io/v1", "Cluster", "db", spec)
    k.kubectl("wait", "--for=jsonpath={.status.readyInstances}=2", "cluster/db", WAIT)
    pod(k, "psql", "exec busybox httpd -f")
    uri = base64.b64decode(k.field("secret/db-app", ".data.uri")).decode()

    def sql(statement: str, service: str = "db-rw") -> str:
        return k.inside("psql", "psql", "-Atqc", statement, uri.replace("db-rw", service) + "?connect_timeout=3")

    until("a write", lambda: sql("create table t (n int primary key); insert into t values (1) returning n") == "1")
    until("the replica has the row", lambda: sql("select n from t", "db-ro") == "1")
    primary = k.field("cluster/db", ".status.currentPrimary")
    node = k.field(f"pod/{primary}", ".spec.nodeName")
    # The cordon keeps the old primary from coming back before its replica is promoted.
    k.kubectl("cordon", node)
    k.kubectl("delete", "pod", primary, "--grace-period=1")
    until("a write to the new primary", lambda: sql("insert into t values (2) on conflict do nothing; select sum(n) from t") == "3", 300)
    promoted = k.field("cluster/db", ".status.currentPrimary")
    assert promoted != primary, promoted
    log(f"the primary moved from {primary} to {promoted}")
    k.kubectl("uncordon", node)
    until("the old primary is a replica with both rows", lambda: sql("select sum(n) from t", "db-ro") == "3", 300)


# Flannel is first: the others then run on its network.
ALL = {
    "flannel": Addon(flannel_images, flannel),
    "metrics-server": Addon(metrics_server_images, metrics_server),
    "kube-state-metrics": Addon(kube_state_metrics_images, kube_state_metrics),
    "cert-manager": Addon(cert_manager_images, cert_manager),
    "flux": Addon(flux_images, flux),
    "cloudnative-pg": Addon(cloudnative_pg_images, cloudnative_pg),
    "velero": Addon(velero.images, velero.check),
}
