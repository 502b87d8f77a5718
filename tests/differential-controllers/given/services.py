"""Endpoints and EndpointSlices."""

from given.script import Run, scenario


@scenario
def service_conditions(r: Run) -> None:
    for image in ("ok", "bad", "done", "ok-slow"):
        r.pod(image, image, hostname=image, subdomain="a", restartPolicy="Never")
    r.service(clusterIP="None")
    r.snap()
    r.delete("Pod", "ok-slow")
    r.snap()
    r.change("Service", publishNotReadyAddresses=True)


@scenario
def service_named_ports(r: Run) -> None:
    node = r.nodes()[0]
    for port in (81, 82):
        r.pod(f"p{port}", nodeName=node,
              containers=[{"name": "c", "image": "ok", "ports": [{"name": "web", "containerPort": port}]}])
    r.pod("portless", nodeName=node)
    r.service(ports=[{"port": 80, "targetPort": "web"}], trafficDistribution="PreferClose")
    r.snap()


@scenario
def service_selector_removed(r: Run) -> None:
    r.pod("a")
    r.service()
    r.snap()
    r.change("Service", selector=None)


@scenario
def service_manual_endpoints(r: Run) -> None:
    r.service(selector=None)
    r.create("Endpoints", subsets=[{"addresses": [{"ip": "10.244.0.9"}], "ports": [{"name": "p", "port": 80}]}])
    r.snap()
    r.delete("Service")
    r.snap()


@scenario
def service_update_denied(r: Run) -> None:
    """The Endpoints keep the pods that were ready at their creation, while the EndpointSlice follows."""
    r.deny("UPDATE endpoints")
    r.pod("p")
    r.snap()
    r.service()
    r.snap()
    r.pod("q")
    r.snap()
