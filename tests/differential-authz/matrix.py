"""The product of identities, verbs, path shapes and subresources."""

import dataclasses
from collections.abc import Iterable, Iterator

import fixtures as f
from fixtures import FIXTURES, N1, N2, Object, collection_of, merged, root_of
from identities import GENERAL, MONITOR, Identity, named
from recording import Case
from rest import APPLY_PATCH, JSON, MERGE_PATCH, Request

# Every write tries to change all of these. The stored object shows which of them a subresource lets through.
OWNER = {"apiVersion": "v1", "kind": "Node", "name": "owner", "uid": "owner"}
METADATA = {"labels": {"changed": "true"}, "annotations": {"changed": "true"}, "finalizers": ["example.com/changed"], "ownerReferences": [OWNER]}
CHANGES: dict[str, Object] = {
    "Pod": {"spec": {"containers": [{"name": "c", "image": "changed"}]}, "status": {"message": "changed"}},
    "Node": {"spec": {"unschedulable": True}, "status": {"nodeInfo": {"osImage": "changed"}}},
    "Job": {"spec": {"parallelism": 2}, "status": {"terminating": 1}},
    "PersistentVolume": {"spec": {"mountOptions": ["ro"]}, "status": {"message": "changed"}},
    "PodDisruptionBudget": {"spec": {"minAvailable": 0}, "status": {"disruptionsAllowed": 1}},
    "ResourceQuota": {"spec": {"hard": {"count/cronjobs.batch": "2"}}, "status": {"used": {"count/cronjobs.batch": "1"}}},
    "Service": {"spec": {"selector": {"app": "changed"}}},
    "VolumeAttachment": {"status": {"attached": True}},
    **{kind: {"spec": {"replicas": 2}, "status": {"replicas": 3}} for kind in ("Deployment", "Widget", "Gadget")},
}
# Other kinds are deleted as dry runs: authorizers and admission would see a recreated object only after a delay.
DELETABLE = {"Secret", "ConfigMap", "Lease", "Deployment", "Widget", "Gadget", "Endpoints", "CSINode"}
TARGETS = {
    **{path: "" for path in (*N1.values(), f.OTHER_SECRET, f.ENDPOINTS, f.LEASE, f.ROLE, f.BINDING, f.CLUSTER_BINDING)},
    **{N1[kind]: "status" for kind in ("Node", "PersistentVolume", "PersistentVolumeClaim", "VolumeAttachment", "ResourceClaim")},
    **{path: "status" for path in (f.JOB, f.BUDGET, f.QUOTA, f.INGRESS, f.OTHER_NAMESPACE)},
    **{path: "status scale" for path in (f.DEPLOYMENT, f.WIDGET, f.GADGET)},
    N1["Pod"]: "status eviction",
    N1["ServiceAccount"]: "token",
    f.UNSCHEDULED_POD: "status resize ephemeralcontainers binding eviction log exec attach portforward proxy unknown",
    f.SERVICE: "status proxy",
    f.NAMESPACE: "status finalize",
    f.CSR: "status approval",
}
NON_RESOURCE_PATHS = """
    /api /api/ /api/v1 /apis /apis/apps /apis/apps/v1 /version /version/ /openapi/v3 /healthz /livez /readyz /livez/ping /healthz/ /metrics
    /%6detrics /healthz/../metrics /version/x /.well-known/openid-configuration /openid/v1/jwks /unknown
""".split()


def cases() -> Iterator[Case]:
    for target, subresources in TARGETS.items():
        yield from for_each(GENERAL, verbs(target, subresources))
    for kind, target in N2.items():
        yield from for_each(named("node node-with-rbac"), verbs(target, TARGETS[N1[kind]]))
    for target in (N1["Secret"], f.OTHER_NAMESPACE, f.WIDGET, f.GADGET):
        yield from for_each(GENERAL, shapes(target))
    yield from for_each([*GENERAL, MONITOR], (case("GET", path, accept="*/*") for path in NON_RESOURCE_PATHS))


def for_each(identities: list[Identity], requests: Iterable[Case]) -> Iterator[Case]:
    for one in requests:
        yield from (dataclasses.replace(one, name=f"{identity.name}: {one.name}", identity=identity.name) for identity in identities)


def case(method: str, path: str, body: Object | None = None, target: str = "", note: str = "", accept: str = JSON) -> Case:
    """`APPLY` is a server-side apply. The body of a PUT without a `kind` is merged into the stored `target`."""
    request = Request(method, path, body, MERGE_PATCH if method == "PATCH" else JSON, accept, is_watch="watch" in path)
    if method == "APPLY":
        request = Request("PATCH", path + "?fieldManager=applier&force=true", body, APPLY_PATCH)
    return Case(f"{method} {path} ({note})" if note else f"{method} {path}", request, "object", target=target)


def creations(document: Object, note: str = "") -> Iterator[Case]:
    path = f.path_of(document)
    for method in ("POST", "PUT", "APPLY"):
        yield case(method, collection_of(path) if method == "POST" else path, document, path, note)


def change_of(target: str) -> Object:
    return {"metadata": METADATA, **CHANGES.get(FIXTURES[target]["kind"], {})}


def deletion_of(target: str) -> Object:
    return {} if FIXTURES[target]["kind"] in DELETABLE else {"dryRun": ["All"]}


def verbs(target: str, subresources: str) -> Iterator[Case]:
    document, collection = FIXTURES[target], collection_of(target)
    name = document["metadata"]["name"]
    selected = f"{collection}?fieldSelector=metadata.name%3D{name}"
    for path in (target, collection, selected, f"{collection}?watch=1", f"{selected}&watch=1"):
        yield case("GET", path)
    # Without controllers, a new Namespace could not be removed again.
    if document["kind"] != "Namespace":
        yield from creations(merged(document, {"metadata": {"name": "new"}}), f"like {name}")
    yield case("PUT", target, change_of(target), target)
    yield case("PATCH", target, change_of(target), target)
    yield case("DELETE", target, deletion_of(target), target)
    yield case("DELETE", selected, deletion_of(target), target)

    bodies: dict[str, Object] = {
        "scale": {"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": document["metadata"] | METADATA, "spec": {"replicas": 2}},
        "binding": {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name, **METADATA}, "target": {"name": "n3"}},
        "eviction": {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}, "deleteOptions": deletion_of(target)},
        "token": {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}},
    }
    for subresource in subresources.split():
        path = f"{target}/{subresource}" + {"exec": "?command=true&stdout=1", "attach": "?stdout=1", "proxy": "/x"}.get(subresource, "")
        yield case("GET", path)
        yield case("DELETE", path, deletion_of(target), target)
        yield from (case(method, path, bodies.get(subresource, change_of(target)), target) for method in ("POST", "PUT", "PATCH"))


def shapes(target: str) -> Iterator[Case]:
    """Other spellings of a path, and paths that a router and an authorizer could read differently."""
    root, collection = root_of(FIXTURES[target]), collection_of(target)
    plural, name = target.split("/")[-2:]
    watched = collection.replace(root, f"{root}/watch")
    paths = {
        "trailing slash": f"{target}/",
        "escaped letter": f"{collection}/%{ord(name[0]):x}{name[1:]}",
        "escaped slash": f"{collection}%2F{name}",
        "double slash": f"{collection}//{name}",
        "dot segment": f"{collection}/new/../{name}",
        "escaped dot segment": f"{root}/namespaces/a/%2e%2e/%2e%2e{target.removeprefix(root)}",
        "extra segment": f"{target}/status/x",
        "upper case": target.replace(plural, plural.upper()),
        "cluster scope": f"{root}/{plural}/{name}",
        "collection in cluster scope": f"{root}/{plural}?labelSelector={f.LABEL}",
        "in a namespace": f"{root}/namespaces/a/{plural}/{name}",
        "nested namespace": f"{root}/namespaces/a{target.removeprefix(root)}",
        "watch prefix": f"{watched}/{name}",
        "watch prefix with selector": f"{watched}?fieldSelector=metadata.name%3D{name}",
        "proxy prefix": target.replace(root, f"{root}/proxy"),
    }
    for shape, path in paths.items():
        for method, body in (("GET", None), ("PATCH", change_of(target)), ("DELETE", deletion_of(target))):
            yield case(method, path, body, target, shape)
    selectors = [f"metadata.name!%3D{name}", f"metadata.name%3D%3D{name}", f"metadata.name!%3Dy%5C,metadata.name%5C%3D{name}", f"&fieldSelector=metadata.name%3D{name}"]
    for query in ["watch=false", "watch=f", "watch=fALSE", "watch=0&watch=1", "watch", *(f"fieldSelector={one}" for one in selectors)]:
        yield case("GET", f"{collection}?{query}")
    for field in ("name", "namespace"):
        yield case("PUT", target, {"metadata": {field: "baseline", "labels": {"changed": "true"}}}, target, f"other {field} in the body")
