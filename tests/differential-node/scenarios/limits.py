"""Pods that exceed their own limits on memory, storage or time."""

from fixtures import DATA, IGNORES_SIGTERM, once, sidecar, with_data
from pods import container, failed, ready, restarted, running, terminated
from stage import Stage, scenario

MEMORY = {"limits": {"memory": "24Mi"}}
# containerd misses an OOM kill that comes before it watches the cgroup.
ALLOCATE = "sleep 3; exec dd if=/dev/zero of=/dev/null bs=64M count=1"
STORAGE = {"limits": {"ephemeral-storage": "1Mi"}}
# A kubelet measures disk use once in one to two minutes.
MEASUREMENT_SECONDS = 200


def fill(path: str) -> str:
    return f"head -c 3000000 /dev/zero > {path}"


def await_eviction(s: Stage) -> None:
    s.wait(failed, terminated(), seconds=MEASUREMENT_SECONDS)
    s.ignore("/pod/status/containers/[^/]+/(?!ready|started)", because="a kubelet may remove an evicted container before it reads how that ended")


@scenario()
def oom_kill_restarts_container(s: Stage) -> None:
    s.pod(with_data(once(ALLOCATE), resources=MEMORY), volumes=[DATA])
    s.wait(restarted(), ready)


@scenario()
def oom_kill_of_init_container_fails_pod(s: Stage) -> None:
    s.pod(initContainers=[container(ALLOCATE, "init", resources=MEMORY)], restartPolicy="Never")
    s.wait(failed)


@scenario()
def emptydir_exceeds_size_limit(s: Stage) -> None:
    s.pod(with_data(IGNORES_SIGTERM), volumes=[{"name": "data", "emptyDir": {"sizeLimit": "1Mi"}}])
    s.pod(name="bystander")
    s.wait(ready)
    s.attempt(fill("/data/file"))
    await_eviction(s)


@scenario()
def writable_layer_exceeds_storage_limit(s: Stage) -> None:
    s.pod(container(IGNORES_SIGTERM, resources=STORAGE))
    s.wait(ready)
    s.attempt(fill("/file"))
    await_eviction(s)


@scenario()
def sidecar_exceeds_storage_limit(s: Stage) -> None:
    main = container(IGNORES_SIGTERM, resources={"limits": {"ephemeral-storage": "20Mi"}})
    s.pod(main, initContainers=[sidecar(resources=STORAGE)], volumes=[DATA])
    s.wait(ready)
    s.attempt(fill("/file"), name="sidecar")
    await_eviction(s)


@scenario()
def memory_emptydir_is_full(s: Stage) -> None:
    s.pod(with_data(), volumes=[{"name": "data", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}])
    s.wait(ready)
    s.note("write", s.attempt(f"{fill('/data/file')}; stat -c %s /data/file"))


@scenario()
def deadline_ends_running_pod(s: Stage) -> None:
    s.pod()
    s.wait(ready)
    s.patch("Pod", "pod", spec={"activeDeadlineSeconds": 1})
    s.wait(failed, terminated())


@scenario()
def deadline_ends_initializing_pod(s: Stage) -> None:
    s.pod(initContainers=[container(IGNORES_SIGTERM, "init")])
    s.wait(running("init"))
    s.patch("Pod", "pod", spec={"activeDeadlineSeconds": 1})
    s.wait(failed, terminated("init"))
