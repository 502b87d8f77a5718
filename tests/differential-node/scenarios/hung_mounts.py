"""File systems on the machine do not respond, like those of a lost NFS server."""

import contextlib
import time
from collections.abc import Iterator

import outages
from faults import MOUNT_HUNG
from machine import Daemon
from node_api import Object
from pods import container, gone, mount, ready
from stage import Stage, scenario

# Time for the node to run into the mounts.
BLOCKING_SECONDS = 10


@contextlib.contextmanager
def hung_share(s: Stage) -> Iterator[None]:
    """Enters the fault. Until that ends, `share` in the host directory is a FUSE mount whose server never responds."""
    path = f"{s.host_directory}/share"
    s.host("mkdir -p share/app")
    script = f"exec 7<> /dev/fuse; mount -i -t fuse -o fd=7,rootmode=40000,user_id=0,group_id=0 hung {path} && exec sleep infinity"
    with contextlib.ExitStack() as undo, s.fault():
        undo.callback(Daemon(s.node.machine, "sh", "-c", script).kill)
        s.until("the share is mounted", lambda: f" {path} " in s.node.machine.path("/proc/1/mounts").read_text())
        undo.callback(s.host, f"umount --lazy --no-canonicalize --internal-only {path}")
        yield


def host_volume(s: Stage, path: str = "", **fields: str) -> list[Object]:
    return [{"name": "data", "hostPath": {"path": s.host_directory + path, **fields}}]


@scenario(MOUNT_HUNG)
def hung_sub_path(s: Stage) -> None:
    # More pods than a small machine has threads for asynchronous work.
    names = ["a", "b", "c", "d"]
    with hung_share(s):
        for name in names:
            s.pod(container(volumeMounts=[mount("data", subPath="share/app")]), name=name, volumes=host_volume(s))
        time.sleep(BLOCKING_SECONDS)
        s.note("phases", [s.get(name)["status"]["phase"] for name in names])
    for name in names:
        s.wait(ready, pod=name)


@scenario(MOUNT_HUNG)
def hung_host_path(s: Stage) -> None:
    with hung_share(s):
        s.pod(container(volumeMounts=[mount("data")]), volumes=host_volume(s, "/share/app", type="Directory"))
        time.sleep(BLOCKING_SECONDS)
        s.observe("blocked")
    s.wait(ready)


@scenario(MOUNT_HUNG)
def hung_host_path_deletion(s: Stage) -> None:
    with hung_share(s):
        s.pod(container(volumeMounts=[mount("data")]), volumes=host_volume(s, "/share/app", type="Directory"))
        time.sleep(BLOCKING_SECONDS)
        s.delete()
        time.sleep(BLOCKING_SECONDS)
    s.wait(gone)


@scenario(MOUNT_HUNG)
def hung_mount_below_volume_deletion(s: Stage) -> None:
    s.pod(container(volumeMounts=[mount("data", mountPropagation="HostToContainer")]), volumes=host_volume(s))
    s.wait(ready)
    with hung_share(s):
        s.observe("mounted")
        s.delete()
        s.wait(gone)


@scenario(MOUNT_HUNG)
def hung_mount_spares_new_pod(s: Stage) -> None:
    with s.fault():
        time.sleep(BLOCKING_SECONDS)
        s.pod()
        s.wait(ready)
        s.exec("true")


@scenario(MOUNT_HUNG)
def hung_mount_spares_other_volumes(s: Stage) -> None:
    outages.configured_pod(s)
    with s.fault():
        time.sleep(BLOCKING_SECONDS)
        outages.reconfigure(s)
        outages.await_configuration(s)
