"""The machine loses all processes, mounts, cgroups and /run, and starts again with its disk."""

import outages
from faults import REBOOT
from outages import held, lines, release, sit_out, steered_pod
from pods import IDLE, container, failed, gone, mount, ready, restarted, running, succeeded
from stage import Stage, scenario


@scenario(REBOOT)
def reboot_keeps_previous_log(s: Stage) -> None:
    s.pod(container(f"echo hello; {IDLE}"))
    s.wait(ready)
    s.until("the line is logged", lambda: "hello" in s.logs())
    sit_out(s)
    s.wait(restarted(), ready)
    s.note("previous log", s.logs(previous="true"))


@scenario(REBOOT)
def reboot_fails_pod_that_never_restarts(s: Stage) -> None:
    s.pod(restartPolicy="Never")
    s.wait(ready)
    sit_out(s)
    s.wait(failed)


@scenario(REBOOT)
def reboot_repeats_only_unfinished_containers(s: Stage) -> None:
    steered_pod(s, container("echo run >> /host/runs", "done"), container(), restartPolicy="OnFailure")
    s.wait(running())
    s.observe("before")
    sit_out(s)
    s.wait(restarted(), running())
    s.note("runs", lines(s))


@scenario(REBOOT)
def reboot_after_completion(s: Stage) -> None:
    steered_pod(s, container("echo run | tee -a /host/runs"), restartPolicy="Never")
    s.wait(succeeded)
    sit_out(s)
    s.note("runs", lines(s))
    s.note("log", s.logs())


@scenario(REBOOT)
def reboot_repeats_init(s: Stage) -> None:
    steered_pod(s, container(), initContainers=[container(IDLE, "sidecar", restartPolicy="Always"), container(held("true"), "init")])
    release(s)
    s.wait(ready)
    sit_out(s)
    s.wait(running("init"))
    s.observe("initializing")
    release(s)
    s.wait(restarted(), ready)


@scenario(REBOOT)
def reboot_keeps_empty_dir_on_disk(s: Stage) -> None:
    volumes = [{"name": "disk", "emptyDir": {}}, {"name": "memory", "emptyDir": {"medium": "Memory"}}]
    s.pod(container(volumeMounts=[mount("disk", subPath="part"), mount("memory")]), volumes=volumes, securityContext={"fsGroup": 5})
    s.wait(ready)
    s.exec("echo kept | tee /disk/file /memory/file")
    sit_out(s)
    s.wait(restarted(), ready)
    s.expect((s.read("/disk/file"), s.read("/memory/file")) == ("kept", None), "only the file on the disk is left")


@scenario(REBOOT)
def reboot_misses_new_configuration(s: Stage) -> None:
    outages.reconfigured_meanwhile(s)


@scenario(REBOOT)
def reboot_waits_for_deleted_secret(s: Stage) -> None:
    outages.configured_pod(s)
    with s.fault():
        s.delete("Secret", "secret")
    s.event("FailedMount")
    s.observe("waiting")
    s.create("Secret", "secret", stringData={"key": "new"})
    s.wait(restarted(), ready)


@scenario(REBOOT)
def reboot_restores_traffic(s: Stage) -> None:
    addresses = outages.web_service(s, 8001)
    sit_out(s)
    s.wait(restarted(), ready)
    outages.await_responses(s, addresses)


@scenario(REBOOT)
def reboot_misses_deletion(s: Stage) -> None:
    steered_pod(s, container(held("true")))
    s.wait(ready)
    with s.fault():
        s.delete()
    s.wait(gone)
    s.note("runs", lines(s))


@scenario(REBOOT)
def reboot_misses_forced_deletion(s: Stage) -> None:
    outages.deleted_meanwhile(s, grace=0)
