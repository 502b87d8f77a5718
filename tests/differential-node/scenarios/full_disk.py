"""A pod, or something else on the machine, uses up the node's disk or its inodes."""

import os
import time

import outages
from faults import DISK_EXHAUSTED, DISK_FULL, INODES_FULL
from outages import stays_up
from pods import container, failed, gone, mount, ready, succeeded
from stage import Stage, scenario

CRITICAL = "system-node-critical"
# Below the threshold for evictions.
FREE_PERCENT = 3
# Two rounds of measuring volumes, or of deciding on evictions.
TWO_ROUNDS_SECONDS = 25


def disk(s: Stage) -> os.statvfs_result:
    return os.statvfs(s.node.machine.path("/var/lib"))


def await_pressure(s: Stage) -> None:
    s.until("the node reports disk pressure", lambda: s.node.conditions()["DiskPressure"] == "True", interval=2)


def start_largest_user(s: Stage) -> None:
    # A kubelet may report an evicted pod as Succeeded if it exits with 0.
    s.pod(container("trap 'exit 1' TERM; sleep 9999 & wait", volumeMounts=[mount("data")]), volumes=[{"name": "data", "emptyDir": {}}])
    s.wait(ready)
    s.exec("cd /data; fallocate -l 100M first; seq 1000 | xargs touch")
    time.sleep(TWO_ROUNDS_SECONDS)


def await_eviction(s: Stage) -> None:
    s.wait(failed)
    s.ignore("status/containers/main/(containerID|imageID|lastState|restartCount|state)", because="a kubelet may remove the container before it has read it")
    s.until("the files are deleted", lambda: min(disk(s).f_bavail / disk(s).f_blocks, disk(s).f_favail / disk(s).f_files) > 0.5)
    time.sleep(TWO_ROUNDS_SECONDS)


@scenario(DISK_FULL)
def full_disk_evicts_its_cause(s: Stage) -> None:
    start_largest_user(s)
    with s.fault():
        now = disk(s)
        s.attempt(f"fallocate -l {(now.f_bavail - now.f_blocks * FREE_PERCENT // 100) * now.f_frsize} /data/rest")
        await_eviction(s)


@scenario(DISK_FULL)
def full_disk_spares_idle_pod(s: Stage) -> None:
    s.pod()
    stays_up(s)


@scenario(DISK_FULL)
def full_disk_spares_pod_within_request(s: Stage) -> None:
    main = container(volumeMounts=[mount("data")], resources={"requests": {"ephemeral-storage": "200Mi"}})
    s.pod(main, volumes=[{"name": "data", "emptyDir": {}}])
    s.wait(ready)
    s.exec("fallocate -l 150M /data/file")
    stays_up(s)


@scenario(DISK_FULL)
def full_disk_rejects_new_pod(s: Stage) -> None:
    with s.fault():
        await_pressure(s)
        s.pod()
        s.wait(failed)


@scenario(DISK_FULL)
def full_disk_admits_critical_pod(s: Stage) -> None:
    outages.sit_out(s)
    await_pressure(s)
    s.pod(priorityClassName=CRITICAL)
    s.wait(ready)


@scenario(DISK_FULL)
def full_disk_keeps_status_of_completed_pod(s: Stage) -> None:
    s.pod(container("echo result > /dev/termination-log"), restartPolicy="Never")
    s.wait(succeeded)
    outages.sit_out(s)


@scenario(INODES_FULL)
def full_inodes_evict_their_cause(s: Stage) -> None:
    start_largest_user(s)
    with s.fault():
        now = disk(s)
        s.attempt(f"mkdir /data/rest; cd /data/rest; seq {now.f_favail - now.f_files * FREE_PERCENT // 100} | xargs touch")
        await_eviction(s)


@scenario(INODES_FULL)
def full_inodes_spare_pod_with_large_file(s: Stage) -> None:
    s.pod(container(volumeMounts=[mount("data")]), volumes=[{"name": "data", "emptyDir": {}}])
    s.wait(ready)
    s.exec("fallocate -l 200M /data/file")
    stays_up(s)


@scenario(DISK_EXHAUSTED)
def exhausted_disk_spares_critical_pod(s: Stage) -> None:
    outages.configured_pod(s, priorityClassName=CRITICAL)
    with s.fault():
        outages.reconfigure(s)
        await_pressure(s)
        s.expect(s.read("/config/key") in ("old", "new"), "a failed update leaves the file whole")
    outages.await_configuration(s)
    s.ignore("events/FailedMount", because="other pods may free a few blocks before the update")


@scenario(DISK_EXHAUSTED)
def exhausted_disk_spares_static_pod(s: Stage) -> None:
    stays_up(s, outages.static_pod(s))


@scenario(DISK_EXHAUSTED)
def exhausted_disk_deletion(s: Stage) -> None:
    s.pod(priorityClassName=CRITICAL)
    s.wait(ready)
    with s.fault():
        s.delete()
        s.event("Killing")
    s.wait(gone)
