"""Runs one `pintle server` for a test. The package `hook` starts this script, and sends it lines of JSON.

The first line describes the API server that the test asks for. Each further line lists the controllers that must run
from then on, and restarts the server on the same data. Each response has the server's URLs. The end of input stops it.
"""

import http.client
import ipaddress
import json
import os
import shutil
import ssl
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

Json = dict[str, Any]

SCHEDULER = "scheduler"
# By the Go type on which a test calls Run. Any other name goes to the server as it is, which refuses an unknown one.
CONTROLLERS = {
    "*attachdetach.attachDetachController": "attachdetach",
    "*certificates.CertificateController": "csrapproving",
    "*cronjob.ControllerV2": "cronjob",
    "*daemon.DaemonSetsController": "daemonset",
    "*deployment.DeploymentController": "deployment",
    "*disruption.DisruptionController": "disruption",
    "*endpoint.Controller": "endpoint",
    "*endpointslice.Controller": "endpointslice",
    "*endpointslicemirroring.Controller": "endpointslicemirroring",
    "*garbagecollector.GarbageCollector": "garbagecollector",
    "*job.Controller": "job",
    "*namespace.NamespaceController": "namespace",
    "*nodelifecycle.Controller": "nodelifecycle",
    "*persistentvolume.PersistentVolumeController": "persistentvolume-binder",
    "*podautoscaler.HorizontalController": "horizontalpodautoscaling",
    "*podgc.PodGCController": "podgc",
    "*replicaset.ReplicaSetController": "replicaset",
    "*replication.ReplicationManager": "replicationcontroller",
    "*resourcequota.Controller": "resourcequota",
    "*scheduler.Scheduler": SCHEDULER,
    "*service.Controller": "service",
    "*serviceaccount.LegacySATokenCleaner": "legacy-service-account-token-cleaner",
    "*serviceaccount.ServiceAccountsController": "serviceaccount",
    "*serviceaccount.TokensController": "serviceaccount-token",
    "*signer.CSRSigningController": "csrsigning",
    "*statefulset.StatefulSetController": "statefulset",
    "*tainteviction.Controller": "taint-eviction-controller",
    "*ttl.Controller": "ttl",
}
# What the authorizers that some tests write in Go permit, as arguments of `Server.grant`.
ACCOUNT_POLICIES: list[Json] = [
    {"user": "system:serviceaccount:auth-ns:ro", "namespace": "auth-ns", "readonly": True},
    {"user": "system:serviceaccount:auth-ns:rw", "namespace": "auth-ns"},
]
POLICIES: dict[str, list[Json]] = {
    "TestServiceAccountTokenAuthentication": ACCOUNT_POLICIES,
    "TestLegacyServiceAccountTokenTracking": ACCOUNT_POLICIES,
    "TestImpersonateIsForbidden": [
        # An unknown HTTP method has the empty verb.
        {"user": "alice", "verbs": ["", *"get list watch create update patch delete deletecollection".split()]},
        {"user": "alice", "verbs": ["impersonate"], "resource": "serviceaccounts"},
        {"user": "bob", "verbs": ["impersonate"]},
        {"group": "system:serviceaccounts"},
    ],
}
# The runner looks for this in a test's output.
STARTED_CONTROLLERS = "launcher: controllers:"
START_SECONDS = 120
API_PORT = 6443
RBAC = "/apis/rbac.authorization.k8s.io/v1"


class Server:
    def __init__(self, wanted: Json) -> None:
        self.wanted = wanted
        self.flags: dict[str, str] = wanted["flags"]
        self.has_own_admission = wanted["admission"] != "<nil>"
        self.process: subprocess.Popen[bytes] | None = None

        self.pki = Path(os.environ["INTEGRATION_PKI"])
        self.tls = ssl.create_default_context(cafile=self.pki / "ca.crt")
        self.tls.load_cert_chain(self.pki / "admin.crt", self.pki / "admin.key")

        # Each set of data has a loopback address of its own, so that parallel tests never compete for a port.
        self.directory = Path(os.environ["TMPDIR"]) / wanted["storage"].replace("/", "-")
        self.is_new = not self.directory.exists()
        if self.is_new:
            self.directory.mkdir()
            # A server records its cluster beside its keys, and then refuses to start without that cluster's data.
            shutil.copytree(self.pki, self.directory / "pki")
            (self.directory / "address").write_text(str(ipaddress.ip_address("127.1.0.0") + os.getpid()))
        self.host = (self.directory / "address").read_text()

    def restart(self, controllers: set[str]) -> None:
        self.stop()
        config = self.directory / "server.yaml"
        config.write_text(json.dumps(self.config(controllers)))
        with open(os.environ["INTEGRATION_SERVER_LOG"], "a") as log:
            command = [os.environ["PINTLE"], "server", "--config", str(config), "--log-format=text"]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                self.request("GET", "/readyz")
                return
            except OSError as error:
                if self.process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"launcher: the server did not start: {error}")
                time.sleep(0.1)

    def stop(self) -> None:
        if self.process:
            if self.process.poll() is not None:
                sys.exit(f"launcher: the server has exited with status {self.process.returncode}")
            self.process.kill()
            self.process.wait()

    def config(self, controllers: set[str]) -> Json:
        listeners = {"api": f"{self.host}:{API_PORT}", "client": f"{self.host}:2379", "peer": f"{self.host}:2380"}
        plugins = set(self.flags.get("disable-admission-plugins", "").split(",")) - {""}
        if self.has_own_admission:
            # The test's plugin replaces upstream's whole chain.
            plugins.add("ServiceAccount")
        if any(policy.get("namespace", "*") != "*" for policy in self.policies()):
            # The RoleBinding is created before the test creates its namespace.
            plugins.add("NamespaceLifecycle")
        return {
            "name": "server",
            "members": [{"name": "server", "id": 1, **listeners}],
            **{f"listen-{name}": address for name, address in listeners.items()},
            "data-dir": str(self.directory / "data"),
            "pki-dir": str(self.directory / "pki"),
            "service-cidr": "10.0.0.0/16",
            "external-ip-ranges": ["0.0.0.0/0"],
            "records": {f"{kind}-size": "0" for kind in ("metrics", "logs", "audit", "events")},
            "backup": {"interval": "0"},
            "controllers": sorted(controllers - {SCHEDULER}),
            "disable-scheduler": SCHEDULER not in controllers,
            "disable-admission-plugins": sorted(plugins),
            "security": self.security(),
        }

    def security(self) -> Json:
        cluster = {"server": self.wanted["webhooks"] + "/authenticate", "certificate-authority-data": self.wanted["ca"]}
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        file = self.directory / "webhook.kubeconfig"
        file.write_text(json.dumps(kubeconfig))
        return {
            "authentication-token-webhook-config-file": str(file),
            "authentication-token-webhook-version": "v1",
            "authentication-token-webhook-cache-ttl": "0s",
            "anonymous-auth": self.flags.get("anonymous-auth") != "false",
            **{name: self.flags[name] for name in ("audit-policy-file", "audit-log-path") if self.flags.get(name)},
        }

    def prepare(self) -> None:
        """Expresses with API objects what upstream's server has as options."""
        not_default = {"metadata": {"annotations": {"storageclass.kubernetes.io/is-default-class": "false"}}}
        self.request("PATCH", "/apis/storage.k8s.io/v1/storageclasses/local", not_default)

        if self.flags.get("authorization-mode") in ("ABAC", "AlwaysDeny") or self.wanted["test"] in POLICIES:
            # Under these authorizers, nobody gets RBAC's default access to discovery and health.
            nobody = {"metadata": {"annotations": {"rbac.authorization.kubernetes.io/autoupdate": "false"}}, "subjects": []}
            for name in ("system:discovery", "system:public-info-viewer"):
                self.request("PATCH", f"{RBAC}/clusterrolebindings/{name}", nobody)
        for policy in self.policies():
            self.grant(policy)
        if self.wanted["admission"].endswith("PodFailAdmission"):
            self.register_pod_webhook()

    def policies(self) -> list[Json]:
        if self.flags.get("authorization-mode", "AlwaysAllow") == "AlwaysAllow":
            return [{}]
        if file := self.flags.get("authorization-policy-file"):
            policy = json.loads(Path(file).read_text())
            return [policy.get("spec", policy)]
        return POLICIES.get(self.wanted["test"], [])

    def grant(self, policy: Json) -> None:
        """Translates an ABAC policy to RBAC. An absent key matches everything."""
        verbs = ["get", "list", "watch"] if policy.get("readonly") else policy.get("verbs", ["*"])
        rules = [{"verbs": verbs, "apiGroups": ["*"], "resources": [policy.get("resource", "*")]}]
        if policy.get("resource", "*") == "*":
            rules.append({"verbs": verbs, "nonResourceURLs": ["*"]})
        metadata = {"generateName": "integration-"}
        role = json.loads(self.request("POST", f"{RBAC}/clusterroles", {"metadata": metadata, "rules": rules}))

        subject = {"kind": "User", "name": policy["user"]} if "user" in policy else {"kind": "Group", "name": policy.get("group", "system:authenticated")}
        binding = {"metadata": metadata, "subjects": [subject], "roleRef": {"kind": "ClusterRole", "name": role["metadata"]["name"]}}
        namespace = policy.get("namespace", "*")
        self.request("POST", f"{RBAC}/clusterrolebindings" if namespace == "*" else f"{RBAC}/namespaces/{namespace}/rolebindings", binding)

    def register_pod_webhook(self) -> None:
        webhook = {
            "name": "pods.integration.test",
            "clientConfig": {"url": self.wanted["webhooks"] + "/validate", "caBundle": self.wanted["ca"]},
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}],
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        }
        configuration = {"metadata": {"name": "integration"}, "webhooks": [webhook]}
        self.request("POST", "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", configuration)

    def request(self, method: str, path: str, body: Json | None = None) -> bytes:
        connection = http.client.HTTPSConnection(self.host, API_PORT, context=self.tls, timeout=START_SECONDS)
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": content_type})
        response = connection.getresponse()
        content = response.read()
        connection.close()
        if response.status >= 300:
            raise OSError(f"{method} {path}: {response.status} {content!r}")
        return content


def main() -> None:
    server = Server(json.loads(sys.stdin.readline()))
    urls = json.dumps({"API": f"https://{server.host}:{API_PORT}", "Store": f"https://{server.host}:2379"})
    try:
        server.restart(set())
        if server.is_new:
            server.prepare()
        print(urls, flush=True)

        for line in sys.stdin:
            controllers = {CONTROLLERS.get(name, name) for name in json.loads(line)}
            print(STARTED_CONTROLLERS, *sorted(controllers), file=sys.stderr, flush=True)
            if not os.environ["INTEGRATION_CONTROL"]:
                server.restart(controllers)
            print(urls, flush=True)
    finally:
        server.stop()


if __name__ == "__main__":
    main()
