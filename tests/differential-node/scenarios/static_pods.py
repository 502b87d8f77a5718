"""Static pods whose manifest or mirror pod changes."""

import json
from pathlib import Path

from fixtures import host_data, journaled, note_journal, with_data
from node_api import Object
from pods import ready
from single_node import NODE, STATIC_PODS
from stage import Stage, scenario

MIRROR = f"pod-{NODE}"


def manifest(s: Stage) -> Path:
    return s.node.machine.path(f"{STATIC_PODS}/{s.namespace}.json")


def write(s: Stage, text: str) -> None:
    """Replaces the manifest in one step. Nodes skip files whose name starts with a dot."""
    hidden = manifest(s).with_name(f".{s.namespace}")
    hidden.write_text(text)
    hidden.rename(manifest(s))
    s.undo.callback(manifest(s).unlink, missing_ok=True)


def start(s: Stage, version: str = "first") -> Object:
    spec = {"containers": [with_data(f"echo {version} starts >> /data/journal; {journaled(version, 1)}")], "volumes": [host_data(s)]}
    metadata = {"name": "pod", "namespace": s.namespace, "labels": {"version": version}}
    write(s, json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))
    return s.wait(ready, lambda pod: pod["metadata"]["labels"]["version"] == version, pod=MIRROR)


@scenario()
def static_pod_is_updated(s: Stage) -> None:
    start(s)
    start(s, "second")
    s.until("the new container has written", lambda: "second" in s.host("cat journal"))
    note_journal(s)


@scenario()
def static_pod_survives_deletion_of_mirror(s: Stage) -> None:
    uid = start(s)["metadata"]["uid"]
    s.delete("Pod", MIRROR)
    s.wait(ready, lambda pod: pod["metadata"]["uid"] != uid, pod=MIRROR)
    note_journal(s)


@scenario()
def static_pod_manifest_is_broken_at_first(s: Stage) -> None:
    write(s, "{")
    s.observe("broken")
    start(s)
