"""Services and host ports, with endpoints that are missing, unready or terminating."""

from typing import Any

from common import output
from fixtures import IGNORES_SIGTERM, WEB_SERVER, delete_and_wait, kill
from node_api import Object
from pods import IDLE, container, gone, ready, restarted, unready
from stage import Stage, scenario


def serve(s: Stage, name: str = "pod", script: str = WEB_SERVER) -> None:
    probe = {"httpGet": {"port": 8080, "path": "/ok"}, "initialDelaySeconds": 3, "periodSeconds": 2, "timeoutSeconds": 20, "failureThreshold": 1}
    server = container(script, ports=[{"name": "web", "containerPort": 8080}], readinessProbe=probe)
    s.pod(server, name=name, metadata={"labels": {"app": "web"}})
    s.wait(ready, pod=name)


def expose(s: Stage, **spec: Any) -> Object:
    return s.create("Service", "web", spec={"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": "web"}], **spec})["spec"]


def request(address: str) -> str:
    """A script that prints the name of the pod that responds, or the error."""
    return f"busybox timeout 3 busybox wget -Y off -q -O - http://{address}/ 2>&1 || true"


def await_response(s: Stage, address: str, text: str) -> None:
    s.until(f"the node gets the response {text!r}", lambda: text in s.host(request(address)), interval=1)


@scenario()
def service_refuses_without_ready_endpoint(s: Stage) -> None:
    serve(s)
    address = expose(s)["clusterIP"]
    await_response(s, address, "pod")
    s.exec("rm /tmp/ok")
    s.wait(unready)
    s.until("the pod's request is refused", lambda: "refused" in s.exec(request(address)), interval=2)
    s.exec("touch /tmp/ok")
    await_response(s, address, "pod")


@scenario()
def pod_reaches_itself_through_service(s: Stage) -> None:
    address = expose(s)["clusterIP"]
    s.until("the node knows the Service", lambda: "refused" in s.host(request(address)), interval=1)
    serve(s)
    await_response(s, address, "pod")
    s.note("response", s.exec(request(address)))


@scenario()
def service_falls_back_to_terminating_endpoint(s: Stage) -> None:
    serve(s, script=WEB_SERVER.replace(IDLE, IGNORES_SIGTERM))
    address = expose(s)["clusterIP"]
    await_response(s, address, "pod")
    s.delete(grace=600)
    s.event("Killing")
    s.observe("terminating")
    s.note("response", s.host(request(address)))
    kill(s)
    s.wait(gone)
    s.ignore("end/pod/events/Unhealthy", because="a probe may run just after the kill")


@scenario()
def session_affinity_ends_with_endpoint(s: Stage) -> None:
    serve(s)
    address = expose(s, sessionAffinity="ClientIP")["clusterIP"]
    await_response(s, address, "pod")
    serve(s, "other")
    s.observe("both ready")
    s.note("responses", s.host(f"for _ in $(seq 10); do {request(address)}; done | sort -u"))
    s.exec("rm /tmp/ok")
    await_response(s, address, "other")


@scenario()
def node_port_closes_with_service(s: Stage) -> None:
    serve(s)
    port = expose(s, type="NodePort", externalTrafficPolicy="Local")["ports"][0]["nodePort"]
    address = f"{s.node.address}:{port}"
    await_response(s, address, "pod")
    s.note("from outside", output("sh", "-c", request(address)))
    s.delete("Service", "web")
    await_response(s, address, "refused")


@scenario()
def host_port_follows_new_sandbox(s: Stage) -> None:
    address = f"{s.node.address}:18082"
    s.pod(container(WEB_SERVER, ports=[{"containerPort": 8080, "hostPort": 18082}]))
    s.wait(ready)
    await_response(s, address, "pod")
    kill(s, "sandbox")
    s.wait(restarted(), ready)
    await_response(s, address, "pod")
    delete_and_wait(s)
    await_response(s, address, "refused")
