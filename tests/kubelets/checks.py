"""What a user does with the pods of a kubelet. The checks run in the order of `ALL`, and later ones use the pods of earlier ones."""

import json
import os
import subprocess
import urllib.request
from dataclasses import dataclass
from typing import Any

from common import PINTLE
from kubectl import Kubectl, until
from machine import Machine

AGNHOST = "registry.k8s.io/e2e-test-images/agnhost:2.66.1"
COREFILE = ".:53 {\n errors\n ready\n hosts {\n  192.0.2.7 corefile.example\n  fallthrough\n }\n kubernetes cluster.local in-addr.arpa\n}\n"


@dataclass
class Scene(Kubectl):
    machine: Machine

    def pod(self, name: str, node: str | None, container: dict[str, Any] = {}, namespace: str = "default", **spec: Any) -> None:
        container = {"name": "main", "image": AGNHOST, "args": ["netexec", "--http-port=80"], **container}
        self.apply("v1", "Pod", name, namespace, spec={"nodeName": node, "terminationGracePeriodSeconds": 1, "containers": [container], **spec})
        self.kubectl("wait", "-n", namespace, "--for=condition=Ready", f"pod/{name}", "--timeout=180s")

    def fetch(self, pod: str, address: str, path: str = "hostname") -> str:
        return self.inside(pod, "curl", "-sf", "--max-time", "2", f"http://{address}/{path}")


def get(address: str) -> str:
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/hostname", timeout=2) as response:
            return response.read().decode()
    except OSError:
        return ""


def logs_need_an_approved_certificate(scene: Scene) -> None:
    scene.pod("web", scene.machine.name, {"ports": [{"containerPort": 80, "hostPort": 8080}]})
    refused = scene.attempt("logs", "web").stderr
    assert "kubectl certificate approve" in refused, refused
    pending = scene.kubectl("get", "csr", "--field-selector=spec.signerName=kubernetes.io/kubelet-serving", "-o=name")
    scene.kubectl("certificate", "approve", *pending.split())
    until("logs", lambda: "Started HTTP server" in scene.attempt("logs", "web").stdout)
    assert len(scene.kubectl("logs", "web", "--tail=1", "--timestamps").splitlines()) == 1
    assert "previous terminated container" in scene.attempt("logs", "web", "--previous").stderr


def exec_and_port_forward(scene: Scene) -> None:
    for websockets in ("true", "false"):
        protocol = {"KUBECTL_REMOTE_COMMAND_WEBSOCKETS": websockets, "KUBECTL_PORT_FORWARD_WEBSOCKETS": websockets}
        assert scene.kubectl("exec", "-i", "web", "--", "sh", "-c", "cat; echo '&b=c'", text="a", **protocol) == "a&b=c"
        assert scene.attempt("exec", "web", "--", "sh", "-c", "exit 7", text="", **protocol).returncode == 7
        command = [scene.kubectl_path, f"--kubeconfig={scene.cluster.kubeconfig}", "port-forward", "web", ":80"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env={**os.environ, **protocol}) as forward:
            try:
                assert forward.stdout and get(forward.stdout.readline().split()[2]) == "web"
            finally:
                forward.kill()


def proxy_and_metrics(scene: Scene) -> None:
    node = scene.machine.name
    assert scene.kubectl("get", "--raw", "/api/v1/namespaces/default/pods/web:80/proxy/hostname") == "web"
    assert scene.kubectl("get", "--raw", f"/api/v1/nodes/{node}/proxy/healthz") == "ok"
    for what in (("node", node), ("pod", "web")):
        until(f"kubectl top {what[0]}", lambda: "Mi" in scene.attempt("top", *what).stdout)
    query = "/pintle/v1/prometheus/api/v1/query?query=container_memory_working_set_bytes%7Bpod%3D%22web%22%7D"
    until("the servers retain the pod's metrics", lambda: json.loads(scene.kubectl("get", "--raw", query))["data"]["result"])


def pods_services_and_dns(scene: Scene) -> None:
    scene.pod("client", "w1")
    for pod in ("web", "client"):
        scene.kubectl("expose", "pod", pod, "--port=80")
    for source, target in (("web", "client"), ("client", "web")):
        until(f"{source} reaches the Service {target}", lambda: scene.fetch(source, target) == target)
        seen = scene.fetch(source, scene.field(f"pod/{target}", ".status.podIP"), "clientip")
        assert seen.split(":")[0] == scene.field(f"pod/{source}", ".status.podIP"), seen
    until("the host port", lambda: get(f"{scene.machine.address}:8080") == "web")


def network_policies(scene: Scene) -> None:
    scene.apply("networking.k8s.io/v1", "NetworkPolicy", "deny", spec={"podSelector": {"matchLabels": {"app": "web"}}})
    until("the policy isolates the pod", lambda: not scene.fetch("client", "web"))
    scene.kubectl("delete", "networkpolicy", "deny")
    until("the pod is reachable again", lambda: scene.fetch("client", "web"))


def load_balancers(scene: Scene) -> None:
    # Addresses are spread over the candidates, so one of several would go to the kubelet if it were one.
    for name in (f"public-{number}" for number in range(10)):
        scene.kubectl("expose", "pod", "web", f"--name={name}", "--port=80", "--type=LoadBalancer")
        address = until("an address", lambda: scene.field(f"service/{name}", ".status.loadBalancer.ingress[0].ip"))
        until(f"{address} responds", lambda: get(address) == "web", 30)


def local_volumes_go_to_agents(scene: Scene) -> None:
    scene.apply("v1", "PersistentVolumeClaim", "data", spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}})
    term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [scene.machine.name]}]}
    affinity = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": term}]}}
    scene.pod("database", None, affinity=affinity, volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}])
    assert scene.field("pod/database", ".spec.nodeName") != scene.machine.name


def an_installed_coredns_gets_the_queries(scene: Scene) -> None:
    scene.pod("on-host", "w2", {"args": ["pause"]}, hostNetwork=True, dnsPolicy="ClusterFirstWithHostNet")
    scene.apply("v1", "ConfigMap", "coredns", "kube-system", data={"Corefile": COREFILE})
    scene.kubectl("create", "clusterrolebinding", "coredns", "--clusterrole=view", "--serviceaccount=kube-system:default")
    container = {
        "command": ["/coredns", "-conf", "/etc/coredns/Corefile"], "args": [], "volumeMounts": [{"name": "config", "mountPath": "/etc/coredns"}],
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 8181}, "periodSeconds": 1},
    }
    scene.pod("coredns", "w1", container, "kube-system", dnsPolicy="Default", volumes=[{"name": "config", "configMap": {"name": "coredns"}}])
    select = lambda selector: scene.kubectl("patch", "-n=kube-system", "service/kube-dns", "-p", json.dumps({"spec": {"selector": selector}}))
    resolve = lambda pod, name: scene.inside(pod, "dig", "+short", "+time=1", "+tries=1", name)
    web = scene.field("service/web", ".spec.clusterIP")
    select({"app": "coredns"})
    for pod in ("web", "client", "on-host"):
        until(f"CoreDNS answers {pod}", lambda: resolve(pod, "corefile.example") == "192.0.2.7")
        response = scene.attempt("exec", pod, "--", "dig", "+short", "+time=1", "+tries=1", "web.default.svc.cluster.local")
        assert response.stdout.strip() == web, f"{pod}: {response.stdout}{response.stderr}"
    scene.kubectl("delete", "-n=kube-system", "pod/coredns")
    until("the agent answers while CoreDNS is down", lambda: resolve("client", "web.default.svc.cluster.local") == web)
    select(None)
    scene.kubectl("delete", "-n=kube-system", "endpointslices", "-l=endpointslice.kubernetes.io/managed-by=endpointslice-controller.k8s.io")
    scene.kubectl("delete", "-n=kube-system", "endpoints/kube-dns", "--ignore-not-found")
    until("agents answer the kubelet's pod again", lambda: resolve("web", "web.default.svc.cluster.local") == web)


def the_cluster_is_healthy(scene: Scene) -> None:
    status = subprocess.run([PINTLE, "status", "--kubeconfig", scene.cluster.kubeconfig], capture_output=True, text=True)
    assert status.returncode == 0, status.stdout + status.stderr
    scene.kubectl("delete", "pods,services", "-l=app")


ALL = (
    logs_need_an_approved_certificate, exec_and_port_forward, proxy_and_metrics, pods_services_and_dns, network_policies, load_balancers,
    local_volumes_go_to_agents, an_installed_coredns_gets_the_queries, the_cluster_is_healthy,
)
