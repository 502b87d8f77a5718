"""ServiceAccounts, tokens and the root CA; aggregated roles; CSRs and ServiceCIDRs."""

import base64
import functools
import subprocess

from common import output
from objects import SCENARIO_LABEL, name_of, stamp, url
from seeded.walk import Steps, Walk


def accounts(w: Walk) -> Steps:
    w.deniable = ["CREATE serviceaccounts", "CREATE configmaps", "UPDATE configmaps", "UPDATE secrets"]
    w.create("ServiceAccount")
    while True:
        yield
        match w.pick("token", "token", "account", "default", "edit CA", "delete CA", "bootstrap"):
            case "token":
                account = {"kubernetes.io/service-account.name": w.pick("a", "a", "absent")}
                w.create("Secret", w.fresh_name(), {"annotations": account}, type="kubernetes.io/service-account-token")
            case "account" if current := w.get("ServiceAccount"):
                w.remove(current)
            case "account":
                w.create("ServiceAccount")
            case "default":
                w.delete("ServiceAccount", "default")
            case "edit CA":
                w.patch("ConfigMap", "kube-root-ca.crt", data=w.pick({"ca.crt": None}, {"extra": "x"}))
            case "delete CA":
                w.delete("ConfigMap", "kube-root-ca.crt")
            case "bootstrap":
                token = "".join(w.pick(*"abcdefghijklmnopqrstuvwxyz") for _ in range(6))
                data = {"token-id": token, "token-secret": "0" * 16, "expiration": w.pick(stamp(ago=60), stamp(ago=-9000), "malformed")}
                meta = {"namespace": "kube-system", "labels": {SCENARIO_LABEL: w.ns}}
                w.create("Secret", f"bootstrap-token-{token}", meta, type="bootstrap.kubernetes.io/token", stringData=data)


def roles(w: Walk) -> Steps:
    def aggregate(name: str, selected: str) -> None:
        rule = {"clusterRoleSelectors": [{"matchLabels": {w.ns: value}} for value in selected]}
        w.create("ClusterRole", f"{w.ns}.{name}", {"labels": {w.ns: name}}, aggregationRule=rule)

    aggregate("m", w.pick("x", "xy"))
    aggregate("top", w.pick("m", "my", "mz"))
    while True:
        yield
        part = w.pick_object("ClusterRole", lambda role: "aggregationRule" not in role)
        rules = [{"apiGroups": [""], "resources": [w.pick("pods", "services")], "verbs": [w.pick("get", "list")]} for _ in range(w.pick(1, 2))]
        meta = {"labels": {w.ns: w.pick(*"xxyz")}}
        match w.pick("add", "rules", "label", "delete"):
            case "rules" if part:
                w.patch("ClusterRole", name_of(part), rules=rules)
            case "label" if part:
                w.patch("ClusterRole", name_of(part), metadata=meta)
            case "delete" if part:
                w.remove(part)
            case _:
                w.create("ClusterRole", f"{w.ns}.{w.fresh_name()}", meta, rules=rules)


def requests(w: Walk) -> Steps:
    """Cluster-scoped objects that a controller answers once."""
    while True:
        yield
        name = f"{w.ns}.{w.fresh_name()}"
        if w.is_last_step and (cidr := w.pick_object("ServiceCIDR")):
            w.delete("ServiceCIDR", name_of(cidr))
            w.upstream_delay = 12
            continue
        match w.pick("certificate", "certificate", "certificate", "certificate", "range"):
            case "certificate" if pending := w.pick_object("CertificateSigningRequest", lambda one: not one.get("status")):
                decision = {"type": w.pick("Approved", "Approved", "Approved", "Denied"), "status": "True"}
                w.note(f"{name_of(pending)} is {decision['type']}")
                w.api.must("PATCH", url(pending["kind"], name=name_of(pending)) + "/approval", {"status": {"conditions": [decision]}})
            case "certificate":
                signer = w.pick("kubernetes.io/kube-apiserver-client", "kubernetes.io/kubelet-serving", "example.com/other")
                request = certificate_request(w.pick("/CN=user", "/O=system:nodes/CN=system:node:n"))
                usages = ["digital signature", w.pick("client auth", "server auth")]
                w.create("CertificateSigningRequest", name, spec={"signerName": signer, "usages": usages, "request": request})
            case "range":
                # It lies within the default range, so the Services of other scenarios do not block its deletion.
                w.create("ServiceCIDR", name, spec={"cidrs": [f"10.96.{w.pick(*range(1, 250))}.0/24"]})


@functools.cache
def certificate_request(subject: str) -> str:
    command = "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /dev/null -addext subjectAltName=DNS:n -subj"
    return base64.b64encode(output(*command.split(), subject, stderr=subprocess.DEVNULL).encode()).decode()
