"""Scripts, volumes and steps that scenarios of several files share."""

from typing import Any

from node_api import Object
from pods import IDLE, container, gone, mount
from single_node import NODE
from stage import Stage

IGNORES_SIGTERM = "exec sleep 9999"
MISSING_COMMAND = {"exec": {"command": ["/missing"]}}
# Serves the pod's name on port 8080, at / and, until a scenario removes /tmp/ok, at /ok.
WEB_SERVER = f"hostname > /tmp/index.html; touch /tmp/ok; httpd -p 8080 -h /tmp; {IDLE}"
DATA = {"name": "data", "emptyDir": {}}


def with_data(script: str = IDLE, name: str = "main", **fields: Any) -> Object:
    """A container that has the volume "data" at /data."""
    return container(script, name, volumeMounts=[mount("data")], **fields)


def sidecar(script: str = IDLE, name: str = "sidecar", **fields: Any) -> Object:
    return with_data(script, name, restartPolicy="Always", **fields)


def once(script: str, afterwards: str = IDLE) -> str:
    """Runs `script` only the first time, so that the pod comes to rest after one restart. Needs /data."""
    return f"if mkdir /data/once 2> /dev/null; then {script}; fi; {afterwards}"


def journaled(name: str, seconds_to_stop: int = 0) -> str:
    """An idle script that appends to /data/journal when it is stopped."""
    return f"trap 'sleep {seconds_to_stop}; echo {name} stops >> /data/journal; exit 0' TERM; sleep 9999 & wait"


def host_data(s: Stage, below: str = "", **fields: Any) -> Object:
    """The volume "data" as a hostPath, which can be read after the pod has gone."""
    return {"name": "data", "hostPath": {"path": s.host_directory + below, **fields}}


def local_claim(s: Stage) -> Object:
    """The volume "data" as a bound claim on the directory `disk`, which the caller creates."""
    size = {"storage": "1Mi"}
    common = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}]}
    source = {"local": {"path": f"{s.host_directory}/disk"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}
    s.create("PersistentVolume", s.namespace, spec={"capacity": size, **common, **source, "claimRef": {"namespace": s.namespace, "name": "claim"}})
    s.create("PersistentVolumeClaim", "claim", spec={"resources": {"requests": size}, "volumeName": s.namespace, **common})
    s.until("the claim is bound", lambda: s.api.must("GET", s.path("PersistentVolumeClaim", "claim"))["status"]["phase"] == "Bound")
    return {"name": "data", "persistentVolumeClaim": {"claimName": "claim"}}


def variable(name: str, **source: Any) -> Object:
    return {"name": name, "valueFrom": source}


def note_journal(s: Stage) -> None:
    s.note("journal", s.host("touch journal; cat journal").splitlines())


def delete_and_wait(s: Stage, grace: int | None = None) -> None:
    s.delete(grace=grace)
    s.wait(gone)


def kill(s: Stage, name: str = "main") -> None:
    """Kills a container of "pod", or its "sandbox", behind the node's back."""
    s.traces.remember_containers()
    *_, newest = (identifier for identifier, each in s.traces.containers("pod").items() if each == name)
    s.host(f"ctr --namespace=k8s.io tasks kill --signal=SIGKILL {newest}")
