"""Init containers and sidecars that fail, and the order in which they start and stop."""

from fixtures import DATA, IGNORES_SIGTERM, delete_and_wait, host_data, journaled, kill, note_journal, once, sidecar, with_data
from pods import container, failed, ready, restarted, shell, succeeded, terminated
from stage import Stage, scenario


@scenario(gate=True)
def init_failure_fails_pod(s: Stage) -> None:
    s.pod(initContainers=[container("exit 3", "first"), container("true", "second")], restartPolicy="Never")
    s.wait(failed)


@scenario()
def only_failed_init_container_is_repeated(s: Stage) -> None:
    first = with_data("echo first >> /data/journal", "first")
    s.pod(initContainers=[first, with_data(once("exit 3", "echo second >> /data/journal"), "second")], volumes=[host_data(s)])
    s.wait(ready)
    kill(s)
    s.wait(restarted(), ready)
    note_journal(s)


@scenario()
def init_failure_stops_sidecar(s: Stage) -> None:
    s.pod(initContainers=[sidecar(), container("exit 3", "init")], volumes=[DATA], restartPolicy="Never")
    s.wait(failed, terminated("sidecar"))


@scenario()
def sidecar_restarts_despite_policy_never(s: Stage) -> None:
    s.pod(initContainers=[sidecar()], volumes=[DATA], restartPolicy="Never")
    s.wait(ready)
    kill(s, "sidecar")
    s.wait(restarted(name="sidecar"), ready)


@scenario()
def sidecar_never_passes_startup_probe(s: Stage) -> None:
    probe = {"tcpSocket": {"port": 81}, "periodSeconds": 2, "failureThreshold": 999}
    s.pod(initContainers=[sidecar(startupProbe=probe), sidecar(name="second")], volumes=[DATA])
    s.event("Unhealthy")
    s.observe("starting")
    delete_and_wait(s, grace=600)


@scenario()
def killed_sidecar_does_not_fail_pod(s: Stage) -> None:
    s.pod(container("true"), initContainers=[sidecar(IGNORES_SIGTERM)], volumes=[DATA], restartPolicy="Never")
    s.wait(succeeded, terminated("sidecar"))


@scenario()
def sidecars_stop_last_in_reverse_order(s: Stage) -> None:
    sidecars = [sidecar(journaled("first"), "first"), sidecar(journaled("second", 1), "second")]
    s.pod(with_data(journaled("main", 2)), initContainers=sidecars, volumes=[host_data(s)])
    s.wait(ready)
    delete_and_wait(s, grace=60)
    note_journal(s)


@scenario()
def sidecar_prestop_runs_before_main_has_stopped(s: Stage) -> None:
    main = with_data("trap 'until [ -e /data/go ]; do sleep 1; done; exit 0' TERM; sleep 9999 & wait")
    s.pod(main, initContainers=[sidecar(lifecycle={"preStop": shell("touch /data/go")})], volumes=[DATA])
    s.wait(ready)
    delete_and_wait(s, grace=30)
