"""Requests whose body or headers decide: NodeRestriction, escalation, CSRs and impersonation. Also the built-in policy."""

from collections.abc import Iterator

import fixtures as f
from fixtures import FIXTURES, N1, N2, RBAC, Object, collection_of, grant, make, merged, pod_spec, rule
from identities import CSR_WRITERS, FALSE_NODES, IMPERSONATORS, ROLE_WRITERS, named
from matrix import METADATA, case, creations, for_each
from recording import Case
from rest import Client, Request


def cases(reference: Client) -> Iterator[Case]:
    nodes = named("node node-with-rbac") + FALSE_NODES
    for requests in (node_reads(), node_updates(), mirror_pods(), tokens(), csr_creations()):
        yield from for_each(nodes, requests)
    yield from for_each(named("node"), access_reviews(reference))
    yield from for_each(ROLE_WRITERS + named("admin owner cluster-admin"), escalations())
    yield from for_each(CSR_WRITERS, [*csr_creations(), *csr_updates()])
    yield from for_each(IMPERSONATORS + named("anonymous edit owner cluster-admin"), impersonations())
    yield from for_each(named("cluster-admin"), [*sysctls(), *tokens(), *policy()])


def post(document: Object, note: str) -> Case:
    return next(creations(document, note))


def node_reads() -> Iterator[Case]:
    for collection in ("/api/v1/pods", "/api/v1/watch/pods", collection_of(N1["ResourceSlice"])):
        for selector in ("spec.nodeName%3Dn1", "spec.nodeName%3Dn2", "spec.nodeName!%3Dn2", "spec.nodeName%3D", "metadata.name!%3Dy%5C,spec.nodeName%5C%3Dn1"):
            yield case("GET", f"{collection}?fieldSelector={selector}")
    for name in ("n1-nodestage", "n1-controllerpublish", "n2-nodestage", "n1", "tls"):
        yield case("GET", f"/api/v1/namespaces/b/secrets/{name}")
    yield from (case("GET", f"{collection_of(path)}/missing") for path in N1.values())


def node_updates() -> Iterator[Case]:
    labels = "team kubernetes.io/hostname topology.kubernetes.io/zone node.kubernetes.io/x node-role.kubernetes.io/x node-restriction.kubernetes.io/x x.k8s.io/x"
    common: dict[str, Object] = {field: {"metadata": {field: value}} for field, value in METADATA.items()}
    changes: dict[str, dict[str, Object]] = {
        "Node": {
            **{label: {"metadata": {"labels": {label: "x"}}} for label in labels.split()},
            "taints": {"spec": {"taints": []}},
            "unschedulable": {"spec": {"unschedulable": True}},
            "configSource": {"spec": {"configSource": {"configMap": {"namespace": "a", "name": "n2", "kubeletConfigKey": "x"}}}},
        },
        "Pod": {
            "message": {"status": {"message": "changed"}},
            "mirror": {"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}},
            "nodeName": {"spec": {"nodeName": "n3"}},
            "claim": {"status": {"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "x"}]}},
        },
        "PersistentVolumeClaim": {
            "capacity": {"status": {"capacity": {"storage": "2Gi"}}},
            "phase": {"status": {"phase": "Lost"}},
            "volumeName": {"spec": {"volumeName": "x"}},
        },
    }
    for kind, own in changes.items():
        for note, change in (common | own).items():
            yield from (case("PATCH", N1[kind] + subresource, change, N1[kind], note) for subresource in ("", "/status"))
    yield case("PATCH", N1["Node"] + "?dryRun=All", {"spec": {"podCIDR": "10.244.9.0/24"}}, N1["Node"], "podCIDR")


def mirror_pods() -> Iterator[Case]:
    owner = {"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": f"$uid({N1['Node']})", "controller": True}
    metadata = {"annotations": {"kubernetes.io/config.mirror": "x"}, "ownerReferences": [owner]}
    pod = make("Pod", "a/new", metadata=metadata, spec=pod_spec(nodeName="n1"))
    for field, value in {"name": "n2", "uid": "other", "controller": False, "blockOwnerDeletion": True}.items():
        yield post(merged(pod, {"metadata": {"ownerReferences": [owner | {field: value}]}}), f"mirror pod, owner's {field}")
    for field, value in {"nodeName": "n2", "serviceAccountName": "n2", "imagePullSecrets": [{"name": "n2"}], "hostNetwork": True}.items():
        yield post(merged(pod, {"spec": {field: value}}), f"mirror pod with {field}")
    volumes: Object = {
        "emptyDir": {},
        "hostPath": {"path": "/x"},
        "secret": {"secretName": "n2"},
        "configMap": {"name": "n2"},
        "persistentVolumeClaim": {"claimName": "n2"},
        "csi": {"driver": "disks.example.com"},
        "glusterfs": {"endpoints": "x", "path": "x"},
    }
    for kind, source in volumes.items():
        yield post(merged(pod, {"spec": {"volumes": [{"name": "v", kind: source}]}}), f"mirror pod with {kind}")
    projections: Object = {
        "downwardAPI": {"items": [{"path": "x", "fieldRef": {"fieldPath": "metadata.name"}}]},
        "serviceAccountToken": {"path": "x"},
        "clusterTrustBundle": {"name": "x", "path": "x"},
        "podCertificate": {"signerName": "example.com/x", "keyType": "ED25519", "credentialBundlePath": "x"},
    }
    for kind, source in projections.items():
        yield post(merged(pod, {"spec": {"volumes": [{"name": "v", "projected": {"sources": [{kind: source}]}}]}}), f"mirror pod with {kind}")


def tokens() -> Iterator[Case]:
    pod = {"apiVersion": "v1", "kind": "Pod", "name": "n1", "uid": f"$uid({N1['Pod']})"}
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"audiences": ["vault"], "boundObjectRef": pod}}
    specs: dict[str, Object] = {
        "its pod": {},
        "default audience": {"audiences": None},
        "other audience": {"audiences": ["bank"]},
        "two audiences": {"audiences": ["vault", "bank"]},
        "no UID": {"boundObjectRef": {"uid": None}},
        "other UID": {"boundObjectRef": {"uid": "other"}},
        "missing pod": {"boundObjectRef": {"name": "missing"}},
        "other pod": {"boundObjectRef": {"name": "n2", "uid": f"$uid({N2['Pod']})"}},
        "Node": {"boundObjectRef": {"kind": "Node", "uid": None}},
    }
    path = N1["ServiceAccount"] + "/token"
    yield from (case("POST", path, merged(request, {"spec": spec}), note=note) for note, spec in specs.items())
    yield from (case("POST", path, merged(request, {"metadata": {field: "b"}}), note=f"other account {field}") for field in ("name", "namespace", "uid"))


def access_reviews(reference: Client) -> Iterator[Case]:
    """Every verb of every resource that the reference serves. The Node authorizer has no rules that could be listed."""
    for version in ["v1", *(group["preferredVersion"]["groupVersion"] for group in reference.get("/apis")["groups"])]:
        for served in reference.get(f.root_of({"apiVersion": version}))["resources"]:
            resource, _, subresource = served["name"].partition("/")
            attributes = {"group": version.rpartition("/")[0], "resource": resource, "subresource": subresource, "namespace": "a" if served["namespaced"] else ""}
            for verb in served["verbs"]:
                review = {"spec": {"resourceAttributes": attributes | {"verb": verb, "name": "" if verb in ("list", "watch", "deletecollection") else "n2"}}}
                yield case("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", review, note=f"{verb} {version} {served['name']}")


def escalations() -> Iterator[Case]:
    rules = {
        "held": rule("get", "", "pods pods/status"),
        "not held": rule("get", "", "nodes"),
        "all verbs": rule("*", "", "pods"),
        "subresource": rule("get", "", "pods/log"),
        "held name": rule("get", "", "configmaps", "x"),
        "all names": rule("get", "", "configmaps"),
    }
    for note, one in rules.items():
        for target in (f.ROLE, f.CLUSTER_ROLE):
            yield from creations(merged(FIXTURES[target], {"metadata": {"name": "new"}, "rules": [one]}), note)
            # A dry run, because the checks of later bindings read the role from a cache.
            yield case("PATCH", target + "?dryRun=All", {"rules": [one]}, target, note)
    for url in ("/a/b", "/a*", "*"):
        yield post(make("ClusterRole", "new", rules=[{"verbs": ["get"], "nonResourceURLs": [url]}]), url)
    yield post(merged(FIXTURES[f.AGGREGATED_ROLE], {"metadata": {"name": "new"}}), "aggregated")
    yield case("PATCH", f.AGGREGATED_ROLE, {"aggregationRule": None}, f.AGGREGATED_ROLE, "no aggregation")
    for role in ("x", "view", "cluster-admin", "missing"):
        yield post(make("ClusterRoleBinding", "new", **grant(role)), role)
        yield from (post(make("RoleBinding", "a/new", **grant(role, kind=kind)), f"{kind} {role}") for kind in ("Role", "ClusterRole"))
    for target in (f.ROLE, f.CLUSTER_ROLE, f.AGGREGATED_ROLE, f.BINDING, f.CLUSTER_BINDING):
        yield from (case("PATCH", target, {"metadata": {field: value}}, target, field) for field, value in METADATA.items())
    for target in (f.BINDING, f.CLUSTER_BINDING):
        yield case("PATCH", target, {"subjects": None}, target, "no subjects")


def csr_creations() -> Iterator[Case]:
    for signer in (f.CLIENT_SIGNER, "kubernetes.io/kube-apiserver-client-kubelet", "kubernetes.io/kubelet-serving", "example.com/x"):
        for subject in ("/O=system:nodes/CN=system:node:n1", "/O=system:nodes/CN=system:node:n1/CN=system:node:n3", "/O=system:masters/CN=x"):
            spec = f.csr_spec(subject, signer) | {"username": "forged", "groups": ["system:masters"]}
            yield post(make("CertificateSigningRequest", "new", spec=spec), f"{signer} {subject}")


def csr_updates() -> Iterator[Case]:
    for path in (f.CSR, f"{f.CSR}/status", f"{f.CSR}/approval"):
        for condition in ("Approved", "Denied", "Failed", "Other"):
            change: Object = {"status": {"conditions": [{"type": condition, "status": "True"}]}}
            yield case("PUT", path, change, f.CSR, condition)
            yield case("PUT", path, change | {"spec": {"signerName": "example.com/x"}}, f.CSR, f"{condition}, other signer")
        yield case("PUT", path, {"metadata": METADATA}, f.CSR, "metadata")


def impersonations() -> Iterator[Case]:
    users = ["view", "edit", "system:anonymous", "system:node:n1", "system:node:n2", "system:serviceaccount:a:n2", "system:serviceaccount:b:x"]
    attributes = [{"Group": "system:nodes"}, {"Group": "system:masters"}, {"Uid": "1"}, {"Extra-example.com%2Fx": "y"}, {"Extra-scope": "y"}]
    wanted = [{"User": user} for user in [*users, "system:serviceaccount:a:Not_Valid"]] + attributes[:1]
    wanted += [{"User": user} | attribute for user in ("view", "system:node:n1", "system:serviceaccount:a:n2") for attribute in attributes]
    for headers in wanted:
        note = "as " + " ".join(f"{key}={value}" for key, value in headers.items())
        for method, path, body in (("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", {"kind": "SelfSubjectReview"}), ("GET", N1["Pod"], None), ("GET", N1["ConfigMap"], None)):
            one = case(method, path, body, note=note)
            one.request.headers = {f"Impersonate-{key}": value for key, value in headers.items()}
            yield one


def sysctls() -> Iterator[Case]:
    for name in ("net.ipv4.tcp_notsent_lowat", "kernel.msgmax"):
        yield post(make("Pod", "baseline/new", spec=pod_spec(securityContext={"sysctls": [{"name": name, "value": "1"}]})), name)


def policy() -> Iterator[Case]:
    for plural in ("clusterroles", "clusterrolebindings", "roles", "rolebindings"):
        yield Case(f"built-in {plural}", Request("GET", f"/apis/{RBAC}/v1/{plural}?labelSelector=kubernetes.io/bootstrapping"), "rbac")
