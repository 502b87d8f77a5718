"""containerd stops or hangs, while its containers keep running."""

import outages
from faults import RUNTIME_HUNG, RUNTIME_LOST, RUNTIME_STOPPED
from outages import PROBE, WEB, held, lines, release, stays_up, steered_pod
from pods import container, ready, running, shell
from stage import Stage, scenario


@scenario(RUNTIME_STOPPED)
def stopped_runtime_exec_liveness(s: Stage) -> None:
    outages.exec_liveness(s)


@scenario(RUNTIME_STOPPED)
def stopped_runtime_exec_readiness(s: Stage) -> None:
    s.pod(container(readinessProbe=shell("true", **PROBE)))
    stays_up(s)


@scenario(RUNTIME_STOPPED)
def stopped_runtime_http_liveness(s: Stage) -> None:
    s.pod(container(WEB, livenessProbe={"httpGet": {"port": 80}, "initialDelaySeconds": 3, **PROBE}))
    stays_up(s)


@scenario(RUNTIME_STOPPED)
def stopped_runtime_creation(s: Stage) -> None:
    outages.created_meanwhile(s)


@scenario(RUNTIME_STOPPED)
def stopped_runtime_deletion(s: Stage) -> None:
    outages.deleted_meanwhile(s, grace=120)


@scenario(RUNTIME_STOPPED)
def stopped_runtime_forced_deletion(s: Stage) -> None:
    outages.deleted_meanwhile(s, grace=0)


@scenario(RUNTIME_STOPPED)
def stopped_runtime_crash(s: Stage) -> None:
    outages.crashed_meanwhile(s)


@scenario(RUNTIME_STOPPED)
def stopped_runtime_failure(s: Stage) -> None:
    outages.failed_meanwhile(s)


@scenario(RUNTIME_STOPPED)
def stopped_runtime_end_of_init(s: Stage) -> None:
    steered_pod(s, container(), initContainers=[container(held("true"), "init")])
    s.wait(running("init"))
    with s.fault():
        release(s)
    s.wait(ready)
    s.note("runs", lines(s))


@scenario(RUNTIME_LOST)
def lost_runtime_makes_node_unready(s: Stage) -> None:
    s.pod()
    s.wait(ready)
    with s.fault():
        s.until("the node is not ready", lambda: s.node.conditions()["Ready"] == "False", interval=2)
        s.note("exit code of exec", s.attempt("true")[0])
    s.wait(ready)
    s.exec("true")


@scenario(RUNTIME_HUNG)
def hung_runtime_exec_liveness(s: Stage) -> None:
    s.pod(container(livenessProbe=shell("true", periodSeconds=2, timeoutSeconds=3)))
    stays_up(s)
    s.ignore("events/Unhealthy", because="containerd times out a probe that it had begun before it hung")


@scenario(RUNTIME_HUNG)
def hung_runtime_creation(s: Stage) -> None:
    outages.created_meanwhile(s)


@scenario(RUNTIME_HUNG)
def hung_runtime_deletion(s: Stage) -> None:
    outages.deleted_meanwhile(s, grace=5)


@scenario(RUNTIME_HUNG)
def hung_runtime_crash(s: Stage) -> None:
    outages.crashed_meanwhile(s)


@scenario(RUNTIME_HUNG)
def hung_runtime_new_service(s: Stage) -> None:
    outages.web_service(s, 8001)
    with s.fault():
        service = s.create("Service", "late", spec={"selector": {"app": "pod"}, "ports": [{"port": 80}]})
        outages.await_responses(s, [service["spec"]["clusterIP"]])
