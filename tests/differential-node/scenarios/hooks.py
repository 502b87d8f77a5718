"""Lifecycle hooks that fail, hang or cannot run."""

from fixtures import IGNORES_SIGTERM, MISSING_COMMAND, WEB_SERVER, delete_and_wait, host_data, journaled, note_journal, once, with_data
from pods import IDLE, container, failed, ready, restarted, shell
from stage import Stage, scenario


@scenario()
def poststart_fails_once(s: Stage) -> None:
    hooks = {"postStart": shell(once("exit 1", "true")), "preStop": shell("echo hook >> /data/journal")}
    s.pod(with_data(journaled("main"), lifecycle=hooks), volumes=[host_data(s)])
    s.wait(restarted(), ready)
    note_journal(s)


@scenario()
def poststart_command_is_missing(s: Stage) -> None:
    s.pod(container(IGNORES_SIGTERM, lifecycle={"postStart": MISSING_COMMAND}), restartPolicy="Never")
    s.wait(failed)


@scenario()
def poststart_request_is_refused(s: Stage) -> None:
    s.pod(container(IGNORES_SIGTERM, lifecycle={"postStart": {"httpGet": {"port": 81}}}), restartPolicy="Never")
    s.wait(failed)


@scenario()
def hanging_poststart_holds_back_next_container(s: Stage) -> None:
    hooks = {"postStart": shell("until [ -e /data/go ]; do sleep 1; done; echo hook >> /data/journal")}
    s.pod(with_data(lifecycle=hooks), with_data(f"echo second >> /data/journal; {IDLE}", "second"), volumes=[host_data(s)])
    s.event("Started")
    s.observe("hanging")
    s.host("touch go")
    s.wait(ready)
    s.until("both have written", lambda: len((s.read("/data/journal") or "").split()) == 2)
    note_journal(s)


@scenario()
def prestop_fails(s: Stage) -> None:
    s.pod(container(lifecycle={"preStop": shell("exit 1")}), container(name="missing", lifecycle={"preStop": MISSING_COMMAND}))
    s.wait(ready)
    delete_and_wait(s, grace=60)


@scenario()
def prestop_outlasts_grace_period(s: Stage) -> None:
    s.pod(with_data(journaled("main"), lifecycle={"preStop": shell("exec sleep 9999")}), volumes=[host_data(s)])
    s.wait(ready)
    delete_and_wait(s, grace=3)
    note_journal(s)


@scenario()
def prestop_request_gets_error_status(s: Stage) -> None:
    s.pod(container(WEB_SERVER, lifecycle={"preStop": {"httpGet": {"port": 8080, "path": "/missing"}}}))
    s.wait(ready)
    s.until("the server listens", lambda: s.attempt("pidof httpd")[0] == 0)
    delete_and_wait(s, grace=60)
