"""Steps that the scenarios of several faults share. They steer containers through files, which works during any outage."""

import json
import time
from typing import Any

from node_api import Object
from pods import IDLE, container, failed, gone, mount, ready, restarted, shell, status
from single_node import NODE, STATIC_PODS
from stage import Stage

# The long timeout keeps a busy machine from failing a probe.
PROBE = {"periodSeconds": 3, "timeoutSeconds": 10}
WEB = f"echo hello > /tmp/index.html; httpd -h /tmp; {IDLE}"


def steered_pod(s: Stage, *containers: Object, **spec: Any) -> None:
    """Creates a pod whose containers all have the scenario's host directory at /host."""
    for each in [*containers, *spec.get("initContainers", [])]:
        each["volumeMounts"] = [*each.get("volumeMounts", []), mount("host")]
    volumes = [*spec.pop("volumes", []), {"name": "host", "hostPath": {"path": s.host_directory}}]
    s.pod(*containers, volumes=volumes, **spec)


def held(then: str) -> str:
    """A script that waits for `release`. It adds a line to the file `runs` each time that it starts."""
    return f"trap 'exit 0' TERM; echo run | tee -a /host/runs; until rm /host/go 2> /dev/null; do sleep 1; done; {then}"


def release(s: Stage) -> None:
    file = s.node.machine.path(f"{s.host_directory}/go")
    file.touch()
    s.until("the script goes on", lambda: not file.exists())


def lines(s: Stage, name: str = "runs") -> list[str]:
    file = s.node.machine.path(f"{s.host_directory}/{name}")
    return file.read_text().splitlines() if file.exists() else []


def sit_out(s: Stage) -> None:
    with s.fault():
        pass


def stays_up(s: Stage, pod: str = "pod") -> None:
    """Expects the same container after the fault, and notes whether the pod was ever unready."""
    before = s.wait(ready, pod=pod)
    since = len(s.history[pod])
    sit_out(s)
    # A wrong decision may follow the next probe.
    time.sleep(2 * PROBE["periodSeconds"])
    after = s.wait(ready, pod=pod)
    s.expect(status(after)["containerID"] == status(before)["containerID"], "the container keeps running")
    s.note("always ready", all(map(ready, s.history[pod][since:])))
    s.note("unchanged", {key: before["status"][key] == after["status"][key] for key in ("podIP", "startTime")})


def exec_liveness(s: Stage) -> None:
    s.pod(container(livenessProbe=shell("true", **PROBE)))
    stays_up(s)


def created_meanwhile(s: Stage) -> None:
    with s.fault():
        s.pod()
    s.wait(ready)


def deleted_meanwhile(s: Stage, grace: int) -> None:
    s.pod(container(volumeMounts=[mount("data", subPath="part")]), volumes=[{"name": "data", "emptyDir": {"medium": "Memory"}}])
    s.wait(ready)
    with s.fault():
        s.delete(grace=grace)
    s.wait(gone)


def failed_meanwhile(s: Stage) -> None:
    steered_pod(s, container(held("echo why > /dev/termination-log; exit 7")), restartPolicy="Never")
    s.wait(ready)
    with s.fault():
        release(s)
    s.wait(failed)
    s.note("runs", lines(s))
    s.note("log", s.logs())


def crashed_meanwhile(s: Stage) -> None:
    steered_pod(s, container(held("exit 7")))
    s.wait(ready)
    with s.fault():
        release(s)
    s.wait(restarted(), ready)
    s.note("previous log", s.logs(previous="true"))


def configured_pod(s: Stage, **spec: Any) -> None:
    """Starts a pod in which /config/key and /secret/key are "old"."""
    s.create("ConfigMap", "config", data={"key": "old"})
    s.create("Secret", "secret", stringData={"key": "old"})
    volumes = [{"name": "config", "configMap": {"name": "config"}}, {"name": "secret", "secret": {"secretName": "secret"}}]
    s.pod(container(volumeMounts=[mount("config"), mount("secret")]), volumes=volumes, **spec)
    s.wait(ready)


def reconfigure(s: Stage) -> None:
    s.patch("ConfigMap", "config", data={"key": "new"})
    s.patch("Secret", "secret", stringData={"key": "new"})


def await_configuration(s: Stage) -> None:
    s.until("the volumes are updated", lambda: s.read("/config/key") == s.read("/secret/key") == "new")


def reconfigured_meanwhile(s: Stage) -> None:
    configured_pod(s)
    with s.fault():
        reconfigure(s)
    await_configuration(s)


def static_pod(s: Stage) -> str:
    """Writes a manifest, and returns the name of its mirror pod."""
    manifest = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "static", "namespace": s.namespace}, "spec": {"containers": [container()]}}
    s.node.machine.write(f"{s.host_directory}/manifest", json.dumps(manifest))
    s.host(f"cp manifest {STATIC_PODS}/.{s.namespace}; mv {STATIC_PODS}/.{s.namespace} {STATIC_PODS}/{s.namespace}.json")
    s.undo.callback(remove_static_pod, s)
    return f"static-{NODE}"


def remove_static_pod(s: Stage) -> None:
    s.host(f"rm -f {STATIC_PODS}/{s.namespace}.json")


def web_service(s: Stage, host_port: int) -> list[str]:
    """Starts a web server, and returns the addresses of its Service and its host port."""
    s.pod(container(WEB, ports=[{"containerPort": 80, "hostPort": host_port}]), enableServiceLinks=False)
    service = s.create("Service", "web", spec={"selector": {"app": "pod"}, "ports": [{"port": 80}]})
    addresses = [service["spec"]["clusterIP"], f"{s.node.address}:{host_port}"]
    s.wait(ready)
    await_responses(s, addresses)
    return addresses


def await_responses(s: Stage, addresses: list[str]) -> None:
    for address in addresses:
        s.until("the pod responds", lambda: s.host(f"timeout 3 busybox wget -qO- http://{address} 2>&1 || true") == "hello", interval=2)
