"""The agent is killed at each stage of a pod's life, and started again."""

import outages
from faults import AGENT_KILLED
from outages import PROBE, held, lines, release, sit_out, stays_up, steered_pod
from pods import IDLE, container, failed, gone, mount, ready, restarted, running, shell, status, succeeded
from stage import Stage, scenario


@scenario(AGENT_KILLED, gate=True)
def restart_before_creation(s: Stage) -> None:
    outages.created_meanwhile(s)


@scenario(AGENT_KILLED)
def restart_while_volume_is_missing(s: Stage) -> None:
    s.pod(container(volumeMounts=[mount("late")]), volumes=[{"name": "late", "configMap": {"name": "late"}}])
    s.event("FailedMount")
    with s.fault():
        s.create("ConfigMap", "late", data={"key": "value"})
    s.wait(ready)


@scenario(AGENT_KILLED)
def restart_during_pull(s: Stage) -> None:
    image = s.image()
    image.responding.clear()
    s.pod(container(image=image.reference))
    s.until("the pull begins", lambda: image.pulls)
    with s.fault():
        image.responding.set()
    s.wait(ready)


@scenario(AGENT_KILLED)
def restart_during_init(s: Stage) -> None:
    steered_pod(s, container(), initContainers=[container("echo first >> /host/runs", "first"), container(held("true"), "second")])
    s.wait(running("second"))
    sit_out(s)
    s.observe("initializing")
    release(s)
    s.wait(ready)
    s.note("runs", lines(s))


@scenario(AGENT_KILLED)
def restart_misses_end_of_init(s: Stage) -> None:
    steered_pod(s, container(), initContainers=[container(held("true"), "init")])
    s.wait(running("init"))
    with s.fault():
        release(s)
    s.wait(ready)
    s.note("runs", lines(s))


@scenario(AGENT_KILLED)
def restart_during_post_start(s: Stage) -> None:
    steered_pod(s, container(lifecycle={"postStart": shell(held("true"))}))
    s.until("the hook runs", lambda: lines(s))
    sit_out(s)
    s.wait(ready)
    s.note("runs", lines(s))


@scenario(AGENT_KILLED)
def restart_before_startup_probe_passes(s: Stage) -> None:
    steered_pod(s, container(startupProbe=shell("test -e /host/up", failureThreshold=100, **PROBE)))
    s.event("Unhealthy")
    sit_out(s)
    s.observe("starting")
    s.host("touch up")
    s.wait(ready)


@scenario(AGENT_KILLED, gate=True)
def restart_after_startup_probe_passed(s: Stage) -> None:
    s.pod(container(startupProbe=shell("mkdir /tmp/once", failureThreshold=1, **PROBE)))
    stays_up(s)


@scenario(AGENT_KILLED)
def restart_keeps_readiness(s: Stage) -> None:
    s.pod(container(readinessProbe=shell("true", **PROBE)))
    stays_up(s)


@scenario(AGENT_KILLED)
def restart_keeps_unreadiness(s: Stage) -> None:
    s.pod(container(readinessProbe=shell("false", **PROBE)))
    s.event("Unhealthy")
    sit_out(s)
    s.note("ever ready", any(map(ready, s.history["pod"])))


@scenario(AGENT_KILLED)
def restart_keeps_sidecar(s: Stage) -> None:
    sidecar = container(IDLE, "sidecar", restartPolicy="Always", startupProbe=shell("true", **PROBE))
    steered_pod(s, container(), initContainers=[sidecar, container("echo run >> /host/runs", "init")])
    stays_up(s)
    s.note("runs", lines(s))


@scenario(AGENT_KILLED)
def restart_keeps_traffic(s: Stage) -> None:
    addresses = outages.web_service(s, 8001)
    with s.fault():
        outages.await_responses(s, addresses)
    outages.await_responses(s, addresses)


@scenario(AGENT_KILLED)
def restart_keeps_rejection(s: Stage) -> None:
    ports = [{"containerPort": 80, "hostPort": 8002}]
    s.pod(container(ports=ports), name="owner")
    s.wait(ready, pod="owner")
    s.pod(container(ports=ports))
    s.wait(failed)
    stays_up(s, "owner")


@scenario(AGENT_KILLED)
def restart_keeps_static_pod(s: Stage) -> None:
    stays_up(s, outages.static_pod(s))


@scenario(AGENT_KILLED)
def restart_misses_removed_manifest(s: Stage) -> None:
    mirror = outages.static_pod(s)
    s.wait(ready, pod=mirror)
    with s.fault():
        outages.remove_static_pod(s)
    s.wait(gone, pod=mirror)


@scenario(AGENT_KILLED)
def restart_misses_new_configuration(s: Stage) -> None:
    outages.reconfigured_meanwhile(s)


@scenario(AGENT_KILLED)
def restart_misses_deleted_references(s: Stage) -> None:
    outages.configured_pod(s)
    with s.fault():
        s.delete("ConfigMap", "config")
        s.delete("Secret", "secret")
    s.event("FailedMount")
    s.note("files", [s.read("/config/key"), s.read("/secret/key")])


@scenario(AGENT_KILLED)
def restart_misses_new_image(s: Stage) -> None:
    s.pod()
    s.wait(ready)
    with s.fault():
        s.patch("Pod", "pod", spec={"containers": [{"name": "main", "image": s.image().reference}]})
    s.wait(restarted(), ready)


@scenario(AGENT_KILLED)
def restart_misses_crash(s: Stage) -> None:
    outages.crashed_meanwhile(s)


@scenario(AGENT_KILLED)
def restart_misses_failure(s: Stage) -> None:
    outages.failed_meanwhile(s)


@scenario(AGENT_KILLED)
def restart_keeps_restart_count(s: Stage) -> None:
    steered_pod(s, container(held("exit 7")))
    s.wait(ready)
    release(s)
    s.wait(restarted(), ready)
    stays_up(s)
    s.expect(status(s.get())["restartCount"] == 1, "the count stays")


@scenario(AGENT_KILLED)
def restart_during_pull_backoff(s: Stage) -> None:
    image = s.image()
    image.status = 404
    s.pod(container(image=image.reference))
    s.event("BackOff")
    with s.fault():
        image.status = 200
    s.wait(ready)


@scenario(AGENT_KILLED, gate=True)
def restart_after_completion(s: Stage) -> None:
    s.pod(container("echo done"), restartPolicy="OnFailure")
    before = status(s.wait(succeeded))["containerID"]
    s.observe("completed")
    sit_out(s)
    s.expect(status(s.get())["containerID"] == before, "the container does not run again")
    s.note("log", s.logs())


@scenario(AGENT_KILLED, gate=True)
def restart_misses_deletion(s: Stage) -> None:
    outages.deleted_meanwhile(s, grace=120)


@scenario(AGENT_KILLED)
def restart_misses_forced_deletion(s: Stage) -> None:
    outages.deleted_meanwhile(s, grace=0)


@scenario(AGENT_KILLED)
def restart_misses_replacement(s: Stage) -> None:
    s.pod()
    s.wait(ready)
    with s.fault():
        s.delete(grace=0)
        s.pod(container(env=[{"name": "SECOND", "value": "yes"}]))
    s.wait(ready)


@scenario(AGENT_KILLED)
def restart_during_pre_stop(s: Stage) -> None:
    hook = shell("echo run >> /host/runs; until [ -e /host/go ]; do sleep 1; done")
    steered_pod(s, container(lifecycle={"preStop": hook}), terminationGracePeriodSeconds=300)
    s.wait(ready)
    s.delete()
    s.until("the hook runs", lambda: lines(s))
    sit_out(s)
    s.observe("stopping")
    s.host("touch go")
    s.wait(gone)
    s.note("runs", lines(s))


@scenario(AGENT_KILLED)
def restart_during_grace_period(s: Stage) -> None:
    script = "trap 'echo TERM > /host/signal' TERM; until rm /host/go; do sleep 1; done; exit 3"
    steered_pod(s, container(script), terminationGracePeriodSeconds=300)
    s.wait(ready)
    s.delete()
    s.until("the container gets SIGTERM", lambda: lines(s, "signal"))
    sit_out(s)
    s.observe("stopping")
    release(s)
    s.wait(gone)
