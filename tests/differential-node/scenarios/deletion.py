"""Deletion at each stage of a pod's life."""

import time

from fixtures import DATA, IGNORES_SIGTERM, delete_and_wait, host_data, journaled, with_data
from pods import IDLE, container, ready, running, succeeded, waiting
from registry import HOST
from stage import Stage, scenario


@scenario()
def deleted_while_volume_is_missing(s: Stage) -> None:
    s.pod(with_data(), volumes=[{"name": "data", "secret": {"secretName": "missing"}}])
    s.event("FailedMount")
    delete_and_wait(s, grace=600)


@scenario()
def deleted_during_pull_backoff(s: Stage) -> None:
    s.pod(container(image=f"{HOST}/missing:1"))
    s.wait(waiting("ImagePullBackOff"))
    delete_and_wait(s, grace=600)


@scenario()
def deleted_during_init_container(s: Stage) -> None:
    s.pod(initContainers=[container(name="init")])
    s.wait(running("init"))
    delete_and_wait(s, grace=600)


@scenario()
def deleted_during_crash_backoff(s: Stage) -> None:
    s.pod(container("exit 3"))
    s.event("BackOff")
    delete_and_wait(s, grace=600)


@scenario()
def deleted_container_ignores_sigterm(s: Stage) -> None:
    s.pod(container(IGNORES_SIGTERM))
    s.wait(ready)
    start = time.monotonic()
    delete_and_wait(s, grace=3)
    s.note("had its grace period", time.monotonic() - start >= 3)


@scenario()
def deleted_container_gets_stop_signal_of_image(s: Stage) -> None:
    s.pod(container(f"trap 'exit 7' USR1; {IDLE}", image=s.image(StopSignal="SIGUSR1").reference))
    s.wait(ready)
    delete_and_wait(s, grace=60)


@scenario()
def deleted_by_force_and_created_again(s: Stage) -> None:
    s.pod(with_data(journaled("main")), volumes=[host_data(s)])
    s.wait(ready)
    delete_and_wait(s, grace=0)
    s.pod()
    s.wait(ready)
    s.until("the old container gets SIGTERM", lambda: s.host("ls"), interval=1)


@scenario()
def deleted_pod_is_held_by_finalizer(s: Stage) -> None:
    s.pod(with_data(), volumes=[DATA], metadata={"finalizers": ["example.com/hold"]})
    s.undo.callback(s.patch, "Pod", "pod", metadata={"finalizers": None})
    s.wait(ready)
    s.delete()
    s.wait(succeeded, lambda pod: pod["metadata"].get("deletionGracePeriodSeconds") == 0)
