"""The node cannot reach the server, while users still can."""

import outages
from faults import RESTART_WITHOUT_SERVER, SERVER_UNREACHABLE
from outages import PROBE, held, lines, release, stays_up, steered_pod
from pods import container, ready, restarted, shell, unready
from stage import Stage, scenario


@scenario(SERVER_UNREACHABLE)
def offline_creation(s: Stage) -> None:
    outages.created_meanwhile(s)
    s.event("Started")


@scenario(SERVER_UNREACHABLE)
def offline_forced_deletion(s: Stage) -> None:
    outages.deleted_meanwhile(s, grace=0)
    s.event("Killing")


@scenario(SERVER_UNREACHABLE)
def offline_failure(s: Stage) -> None:
    outages.failed_meanwhile(s)


@scenario(SERVER_UNREACHABLE)
def offline_new_configuration(s: Stage) -> None:
    outages.reconfigured_meanwhile(s)


@scenario(SERVER_UNREACHABLE)
def offline_crash_restarts_with_secret(s: Stage) -> None:
    s.create("Secret", "secret", stringData={"KEY": "value"})
    steered_pod(s, container(held("exit 7"), envFrom=[{"secretRef": {"name": "secret"}}]))
    s.wait(ready)
    with s.fault():
        release(s)
        s.until("the container restarts without a server", lambda: len(lines(s)) == 2)
    s.wait(restarted(), ready)


@scenario(SERVER_UNREACHABLE)
def offline_readiness_is_reported_later(s: Stage) -> None:
    steered_pod(s, container(readinessProbe=shell("test ! -e /host/down", **PROBE)))
    s.wait(ready)
    with s.fault():
        s.host("touch down")
    s.wait(unready)
    s.event("Unhealthy")


@scenario(SERVER_UNREACHABLE)
def offline_static_pod_starts(s: Stage) -> None:
    def has_started() -> bool:
        s.traces.remember_containers()
        return "main" in s.traces.containers().values()

    with s.fault():
        mirror = outages.static_pod(s)
        s.until("the pod starts without a server", has_started)
    s.wait(ready, pod=mirror)
    s.event("Started", mirror)


@scenario(RESTART_WITHOUT_SERVER)
def offline_restart_keeps_volumes(s: Stage) -> None:
    outages.configured_pod(s)
    stays_up(s)
    outages.reconfigure(s)
    outages.await_configuration(s)


@scenario(RESTART_WITHOUT_SERVER)
def offline_restart_keeps_traffic(s: Stage) -> None:
    addresses = outages.web_service(s, 8001)
    with s.fault():
        s.observe("offline")
        outages.await_responses(s, addresses)


@scenario(RESTART_WITHOUT_SERVER)
def offline_restart_failure(s: Stage) -> None:
    outages.failed_meanwhile(s)
