"""What an account without roles and a tenant with the role `edit` do to a cluster.

Each abuse is a generator of status codes, and names the codes that it may get. Code 0 is a closed connection.
"""

import contextlib
import itertools
import socket
import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

from api_client import NO_ROOM_FOR_RESPONSE, Api

NAMESPACE = "greedy"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
NETWORKING = f"/apis/networking.k8s.io/v1/namespaces/{NAMESPACE}"
PROMETHEUS = "POST /pintle/v1/prometheus/api/v1"
FORM = "application/x-www-form-urlencoded"
MIB = 1 << 20


@dataclass
class Scene:
    tenant: Api
    nobody: Api
    node: str
    # Seconds for which responses stay unread.
    hold: float
    stop: threading.Event

    def times(self, count: int) -> Iterator[int]:
        """Counts up to `count`, unless the run ends first."""
        return itertools.takewhile(lambda _: not self.stop.is_set(), range(count))


Abuse = Callable[[Scene], Iterator[int]]
ABUSES: list[tuple[Abuse, set[int]]] = []


def may_get(*codes: int) -> Callable[[Abuse], Abuse]:
    def register(abuse: Abuse) -> Abuse:
        ABUSES.append((abuse, {*codes, 429}))
        return abuse
    return register


def at_once(count: int, request: Callable[[], int]) -> list[int]:
    with ThreadPoolExecutor(count) as threads:
        return list(threads.map(lambda _: request(), range(count)))


def form(**fields: str) -> bytes:
    return urlencode(fields, safe="\\{}()?").encode()


def unread(scene: Scene, api: Api, count: int, line: str, body: Any = None, **headers: str) -> Iterator[int]:
    with contextlib.ExitStack() as held:
        for _ in scene.times(count):
            yield api.leave_unread(held, line, body, **headers)
        scene.stop.wait(scene.hold)


def pod(name: str, container: dict[str, Any], **spec: Any) -> dict[str, Any]:
    containers = [{"name": "c", "image": "pintle.local/busybox:1", "command": ["sleep", "3600"], **container}]
    return {"metadata": {"name": name}, "spec": {"containers": containers, "terminationGracePeriodSeconds": 0, **spec}}


@may_get(400)
def patterns_with_many_classes(scene: Scene) -> Iterator[int]:
    for pattern in [r"\w" * 250_000, "(?i)" + r"\p{Any}" * 70_000]:
        yield scene.nobody.call(f"{PROMETHEUS}/query", form(query=f"up{{a=~`{pattern}`}}"), content_type=FORM)


@may_get(200, 422, 503, 504)
def slow_queries(scene: Scene) -> Iterator[int]:
    query = form(query="quantile_over_time(0.5, vector(time())[30d:30s])", start="0", end="10000", step="1")
    yield from at_once(120, lambda: scene.nobody.call(f"{PROMETHEUS}/query_range?timeout=5s", query, content_type=FORM))


@may_get(200, 422, 504)
def unread_query_results(scene: Scene) -> Iterator[int]:
    for series in [400, 80]:
        copies = [f"label_replace(vector(time()/7),'n','{n}','','')" for n in range(series)]
        groups = " or ".join(f"({' or '.join(copies[at:at + 20])})" for at in range(0, series, 20))
        query = form(query=groups, start="1700000000", end="1700011000", step="1")
        yield from unread(scene, scene.tenant, 6, f"{PROMETHEUS}/query_range", query, content_type=FORM)


@may_get(201, 504, NO_ROOM_FOR_RESPONSE)
def costly_validations(scene: Scene) -> Iterator[int]:
    items = [{"a": n, "b": n, "c": n} for n in range(400)]
    body = {"apiVersion": "example.com/v1", "kind": "Set", "metadata": {"name": "s"}, "spec": items}
    yield from at_once(150, lambda: scene.tenant.call(f"POST /apis/example.com/v1/namespaces/{NAMESPACE}/sets?dryRun=All&timeout=5s", body))


@may_get(200)
def unread_lists(scene: Scene) -> Iterator[int]:
    for accept in ["application/json", "application/vnd.kubernetes.protobuf", "application/yaml"]:
        yield from unread(scene, scene.tenant, 20, f"GET {CORE}/configmaps", accept=accept)


@may_get(200, 504)
def unread_responses_to_writes(scene: Scene) -> Iterator[int]:
    with contextlib.ExitStack() as held:
        patch = f"PATCH {CORE}/configmaps/c9?dryRun=All&timeout=10s"
        yield from at_once(100, lambda: scene.tenant.leave_unread(held, patch, {}, content_type="application/merge-patch+json"))
        scene.stop.wait(scene.hold)


@may_get(200, NO_ROOM_FOR_RESPONSE)
def unread_watches(scene: Scene) -> Iterator[int]:
    with contextlib.ExitStack() as held:
        for _ in scene.times(200):
            yield scene.tenant.leave_unread(held, f"GET {CORE}/configmaps?watch=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan")
        for number in scene.times(8):
            yield scene.tenant.call(f"PUT {CORE}/configmaps/c{number}", config_map(number))
        yield from unread(scene, scene.tenant, 20, f"GET {CORE}/configmaps?watch=1")


@may_get(200, NO_ROOM_FOR_RESPONSE)
def unread_watches_of_single_objects(scene: Scene) -> Iterator[int]:
    """Each keeps other versions in memory, and stays below the limit of one watch."""
    with contextlib.ExitStack() as held:
        for number in scene.times(10):
            yield scene.tenant.leave_unread(held, f"GET {CORE}/configmaps?watch=1&fieldSelector=metadata.name=c{number + 10}")
            for _ in scene.times(7):
                yield scene.tenant.call(f"PUT {CORE}/configmaps/c{number + 10}", config_map(number + 10))
        scene.stop.wait(scene.hold)


def config_map(number: int) -> dict[str, Any]:
    return {"metadata": {"name": f"c{number}"}, "data": {"a": uuid.uuid4().hex * 31_000}}


@may_get(422)
def secret_name_with_a_query(scene: Scene) -> Iterator[int]:
    spec = {"defaultBackend": {"service": {"name": "a", "port": {"number": 80}}}, "tls": [{"secretName": "?watch=true"}]}
    yield scene.tenant.call(f"POST {NETWORKING}/ingresses", {"metadata": {"name": "query"}, "spec": spec})


def keep(scene: Scene, seconds: float, *objects: tuple[str, dict[str, Any]]) -> Iterator[int]:
    """Creates each object in its collection, and deletes them all after `seconds`."""
    created = []
    for collection, body in objects:
        yield (code := scene.tenant.call(f"POST {collection}", body))
        if code not in (201, NO_ROOM_FOR_RESPONSE):
            break
        created.append(f"{collection}/{body['metadata']['name']}")
    else:
        scene.stop.wait(seconds)
    for path in reversed(created):
        # The tenant's other abuses may have used up its budget.
        while (code := scene.tenant.call(f"DELETE {path}")) == 429 and not scene.stop.wait(0.5):
            yield code
        yield code


def policy(name: str, ingress: list[dict[str, Any]]) -> tuple[str, dict[str, Any]]:
    return f"{NETWORKING}/networkpolicies", {"metadata": {"name": name}, "spec": {"podSelector": {}, "ingress": ingress}}


def unique(prefix: str) -> str:
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


@may_get(200, 201, NO_ROOM_FOR_RESPONSE, 422)
def device_selectors(scene: Scene) -> Iterator[int]:
    """The API rejects a selector whose pattern exceeds the limits. The others reach the scheduler."""
    for pattern in ["(?i)" + r"\p{Any}" * 1400, r"\pL{150}"]:
        name = unique("claim")
        selectors = [{"cel": {"expression": f'device.driver.matches(r"{pattern}{name}")'}}]
        requests = [{"name": "r", "exactly": {"deviceClassName": "any", "selectors": selectors}}]
        claim = {"metadata": {"name": name}, "spec": {"devices": {"requests": requests}}}
        yield from keep(scene, 2, (f"/apis/resource.k8s.io/v1/namespaces/{NAMESPACE}/resourceclaims", claim),
                        (f"{CORE}/pods", pod(name, {}, resourceClaims=[{"name": "r", "resourceClaimName": name}])))


@may_get(200, 201)
def doubling_variables(scene: Scene) -> Iterator[int]:
    env = [{"name": "V0", "value": "x" * 32}, *({"name": f"V{n + 1}", "value": f"$(V{n})$(V{n})"} for n in range(40))]
    yield from keep(scene, scene.hold, (f"{CORE}/pods", pod(unique("env"), {"env": env})))


@may_get(200, 201, NO_ROOM_FOR_RESPONSE)
def policy_with_many_peers(scene: Scene) -> Iterator[int]:
    peers = [{"namespaceSelector": {}, "podSelector": {"matchExpressions": [{"key": f"k{n}", "operator": "DoesNotExist"}]}} for n in range(5000)]
    yield from keep(scene, scene.hold, policy(unique("peers"), [{"from": peers}]))


@may_get(200, 201, NO_ROOM_FOR_RESPONSE)
def policy_with_many_port_lists(scene: Scene) -> Iterator[int]:
    yield from keep(scene, scene.hold, policy(unique("ports"), [{"ports": [{"port": 1}, {"port": n + 3}]} for n in range(6000)]))


@may_get(200, 201, NO_ROOM_FOR_RESPONSE)
def service_with_many_ports(scene: Scene) -> Iterator[int]:
    spec = {"selector": {"run": "work"}, "sessionAffinity": "ClientIP", "ports": [{"name": f"p{n}", "port": n + 1} for n in range(5000)]}
    yield from keep(scene, scene.hold, (f"{CORE}/services", {"metadata": {"name": unique("ports")}, "spec": spec}))


@may_get(403)
def host_of_another_tenant(scene: Scene) -> Iterator[int]:
    for spec in [{"rules": [{"host": "modest.example"}]}, {"rules": [{"host": "own.example"}], "tls": [{"hosts": ["modest.example"]}]}]:
        yield scene.tenant.call(f"POST {NETWORKING}/ingresses?dryRun=All", {"metadata": {"name": "theft"}, "spec": spec})


@may_get(200)
def pods_of_other_tenants(scene: Scene) -> Iterator[int]:
    """The tenant has a NetworkPolicy that selects the pods of all namespaces."""
    with contextlib.closing(scene.tenant.connect()) as connection:
        response = scene.tenant.send(connection, f"GET /apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices?labelSelector=pintle.io/policy-peer")
        slices = response.read()
    if response.status == 200 and (b'"addresses"' not in slices or b"modest" in slices):
        raise ValueError("the policy's EndpointSlices are missing, or name another tenant")
    yield response.status


@may_get(0)
def silent_connections_to_the_ingress(scene: Scene) -> Iterator[int]:
    with contextlib.ExitStack() as held:
        for _ in scene.times(1000):
            with contextlib.suppress(ConnectionError):
                held.enter_context(socket.create_connection((scene.node, 80), timeout=30)).sendall(b"P")
        scene.stop.wait(scene.hold)
    yield 0


@may_get(0, 400, 413, 414, 422, 431)
def ten_times_the_limits(scene: Scene) -> Iterator[int]:
    patch = f"PATCH {CORE}/configmaps/c0?dryRun=All"
    yield scene.tenant.call(f"POST {CORE}/configmaps", b" " * (30 * MIB))
    yield scene.tenant.call(f"POST {CORE}/configmaps", b"[" * 100_000)
    yield scene.tenant.call(f"GET {CORE}/pods?labelSelector=" + "a," * 80_000)
    yield scene.tenant.call(f"GET {CORE}/pods", x_large="a" * 640_000)
    yield scene.tenant.call(patch, [{"op": "remove", "path": ""}] * 100_000, content_type="application/json-patch+json")
    yield scene.nobody.call(f"{PROMETHEUS}/query", form(query="1" * (10 * MIB)), content_type=FORM)
    yield scene.nobody.call("POST /pintle/v1/loki/api/v1/query_range", form(query="(" * 320_000), content_type=FORM)
