"""Probes that fail, hang or cannot run."""

from fixtures import DATA, IGNORES_SIGTERM, MISSING_COMMAND, WEB_SERVER, host_data, journaled, kill, note_journal, once, with_data
from node_api import Object
from pods import IDLE, condition, container, gone, ready, restarted, shell, terminated, unready
from stage import Stage, scenario

# The delay lets the server start, and the timeout is for a busy machine.
PATIENT: Object = {"initialDelaySeconds": 3, "periodSeconds": 2, "timeoutSeconds": 20, "failureThreshold": 1}
HTTP = {"httpGet": {"port": 8080, "path": "/ok"}, **PATIENT}
CLOSED_PORT = {"tcpSocket": {"port": 81}, **PATIENT}


@scenario()
def liveness_failure_restarts_container(s: Stage) -> None:
    s.pod(container(WEB_SERVER, livenessProbe=HTTP))
    s.wait(ready)
    s.attempt("rm /tmp/ok")
    s.wait(restarted(), ready)


@scenario()
def liveness_failure_restarts_despite_exit_code_zero(s: Stage) -> None:
    s.pod(with_data(once(IDLE, WEB_SERVER), livenessProbe=HTTP), volumes=[DATA], restartPolicy="OnFailure")
    s.wait(restarted(), ready)


@scenario()
def liveness_probe_has_own_grace_period(s: Stage) -> None:
    probe = HTTP | {"terminationGracePeriodSeconds": 1}
    s.pod(with_data(once(IGNORES_SIGTERM, WEB_SERVER), livenessProbe=probe), volumes=[DATA], terminationGracePeriodSeconds=600)
    s.wait(restarted(), ready)


@scenario()
def liveness_command_hangs(s: Stage) -> None:
    s.pod(container(livenessProbe=shell("exec sleep 9999", **PATIENT) | {"timeoutSeconds": 2}), restartPolicy="Never")
    s.wait(terminated())


@scenario()
def liveness_command_is_missing(s: Stage) -> None:
    s.pod(container(livenessProbe=MISSING_COMMAND | PATIENT | {"periodSeconds": 5}), restartPolicy="Never")
    s.event("Unhealthy")


@scenario()
def liveness_port_name_is_unknown(s: Stage) -> None:
    s.pod(container(livenessProbe={"httpGet": {"port": "unknown"}, **PATIENT}), restartPolicy="Never")
    s.event("Unhealthy")


@scenario()
def readiness_command_is_missing(s: Stage) -> None:
    s.pod(container(readinessProbe=MISSING_COMMAND | PATIENT | {"periodSeconds": 5}))
    s.event("Unhealthy")


@scenario()
def readiness_server_hangs_and_recovers(s: Stage) -> None:
    s.pod(container(WEB_SERVER, readinessProbe=HTTP | {"timeoutSeconds": 3}))
    s.wait(ready)
    s.exec("kill -STOP $(pidof httpd)")
    s.wait(unready)
    s.observe("hanging")
    s.exec("kill -CONT $(pidof httpd)")
    s.wait(ready)


@scenario()
def readiness_redirects_to_missing_page(s: Stage) -> None:
    """httpd redirects /dir to /dir/, which has no index."""
    s.pod(container(f"mkdir /tmp/dir; {WEB_SERVER}", readinessProbe={"httpGet": {"port": 8080, "path": "/dir"}, **PATIENT}))
    s.event("Unhealthy")


@scenario()
def readiness_redirects_to_other_host(s: Stage) -> None:
    image = s.image(files={"/www/cgi-bin/away": b"#!/bin/sh\nprintf 'HTTP/1.0 302 Found\\r\\nLocation: http://registry.test/\\r\\n\\r\\n'\n"})
    probe = {"httpGet": {"port": 8080, "path": "/cgi-bin/away"}, **PATIENT}
    s.pod(container(f"httpd -p 8080 -h /www; {IDLE}", image=image.reference, readinessProbe=probe))
    s.wait(ready)


@scenario()
def grpc_probe_meets_http_server(s: Stage) -> None:
    s.pod(container(WEB_SERVER, readinessProbe={"grpc": {"port": 8080}, **PATIENT, "timeoutSeconds": 1}))
    s.event("Unhealthy")


@scenario()
def startup_probe_holds_back_liveness_probe(s: Stage) -> None:
    s.pod(container(startupProbe=CLOSED_PORT | {"failureThreshold": 999}, livenessProbe=CLOSED_PORT))
    s.event("Unhealthy")


@scenario()
def startup_failure_runs_prestop_hook(s: Stage) -> None:
    hooks = {"preStop": shell("echo hook >> /data/journal")}
    s.pod(with_data(journaled("main"), startupProbe=CLOSED_PORT, lifecycle=hooks), volumes=[host_data(s)], restartPolicy="Never")
    s.wait(terminated())
    note_journal(s)


@scenario()
def only_readiness_is_probed_during_termination(s: Stage) -> None:
    probe = shell("test ! -e /tmp/broken", **PATIENT)
    s.pod(container(IGNORES_SIGTERM, readinessProbe=probe, livenessProbe=probe | {"terminationGracePeriodSeconds": 1}))
    s.wait(ready)
    s.delete(grace=600)
    s.event("Killing")
    s.observe("terminating")
    s.exec("touch /tmp/broken")
    s.wait(unready)
    s.observe("broken")
    kill(s)
    s.wait(gone)


@scenario()
def readiness_gate_is_set_late(s: Stage) -> None:
    s.pod(readinessGates=[{"conditionType": "example.com/gate"}])
    s.wait(condition("ContainersReady"))
    s.observe("closed")
    s.patch("Pod", "pod/status", status={"conditions": [{"type": "example.com/gate", "status": "True"}]})
    s.wait(ready)
