"""Endpoints, EndpointSlices and their mirroring."""

from objects import Object, is_ready, name_of
from seeded.walk import Steps, Walk


def service(w: Walk) -> Steps:
    w.deniable = ["UPDATE endpoints", "CREATE endpoints"]
    node = w.add_node(0)

    def add_pod(name: str) -> None:
        container = {"name": "c", "image": w.pick("ok", "ok-slow", "bad"), "ports": [{"name": w.pick("web", "web", "other"), "containerPort": w.pick(81, 82)}]}
        w.pod(name, nodeName=node, containers=[container], hostname=name, subdomain=w.pick("a", "b"), restartPolicy="Never")

    def ports() -> list[Object]:
        return [{"name": f"p{port}", "port": port, "targetPort": w.pick(8080, "web"), "appProtocol": w.pick(None, "http")} for port in w.pick([80], [80, 90])]

    def change(current: Object) -> None:
        match w.pick("pod", "pod", "pod", "add", "ports", "unready", "selector", "hints", "slice"):
            case "pod" if pod := w.running_pod():
                # Upstream notices the end of an unready pod only at the Service's next sync.
                w.disturb(pod, "delete", "done" if is_ready(pod) else "flip", "flip", "relabel")
            case "ports":
                w.edit("Service", ports=ports())
            case "unready":
                w.edit("Service", publishNotReadyAddresses=not current["spec"].get("publishNotReadyAddresses"))
            case "selector":
                w.edit("Service", selector={"app": w.pick_other(current["spec"]["selector"]["app"], "a", "b")})
            case "hints":
                w.edit("Service", trafficDistribution=w.pick("PreferSameZone", "PreferSameNode"))
            case "slice" if child := w.pick_object(w.pick("EndpointSlice", "Endpoints")):
                w.delete(child["kind"], name_of(child))
            case _:
                add_pod(w.fresh_name())

    def add_service() -> None:
        w.service(ports=ports(), clusterIP=w.pick("", "None"))

    yield
    # Endpoints that cannot be updated keep their first content, which must not depend on how fast the pods start.
    is_service_first = w.denied_write == "UPDATE endpoints"
    if is_service_first:
        add_service()
        w.scope.wait_for("the Endpoints", lambda: w.get("Endpoints"))
    add_pod("p")
    add_pod("q")
    if not is_service_first:
        add_service()
    while True:
        yield
        current = w.get("Service")
        if not current:
            w.service(ports=ports())
        elif w.chance(0.1):
            w.delete("Service")
        else:
            change(current)


def mirroring(w: Walk) -> Steps:
    w.deniable = ["CREATE endpointslices", "UPDATE endpointslices"]
    w.service(selector=None)

    def subset(index: int) -> Object:
        def addresses(hosts: range) -> list[Object]:
            return [{"ip": f"10.244.{index}.{host}", "hostname": f"h{host}"} for host in hosts]

        return {"addresses": addresses(range(1, w.pick(2, 3))), "notReadyAddresses": addresses(range(5, w.pick(5, 6))), "ports": [{"name": "p", "port": w.pick(80, 81)}]}

    def subsets() -> list[Object]:
        return [subset(index) for index in range(w.pick(0, 1, 1, 2, 2))]

    while True:
        yield
        if not w.get("Endpoints"):
            w.create("Endpoints", subsets=subsets())
            continue
        match w.pick("subsets", "subsets", "label", "slice", "delete"):
            case "label":
                w.patch("Endpoints", metadata={"labels": {w.pick("extra", "endpointslice.kubernetes.io/skip-mirror"): "true"}})
            case "slice" if child := w.pick_object("EndpointSlice"):
                w.delete("EndpointSlice", name_of(child))
            case "delete":
                w.delete("Endpoints")
            case _:
                w.patch("Endpoints", subsets=subsets())
