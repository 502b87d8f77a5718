"""Containers that cannot start, or that exit."""

from fixtures import DATA, once, with_data
from pods import IDLE, container, failed, ready, restarted, running, succeeded, terminated, waiting
from stage import Stage, scenario


@scenario(gate=True)
def command_cannot_be_executed(s: Stage) -> None:
    s.pod(container(command=["/missing"]), container(name="directory", command=["/tmp"]), restartPolicy="Never")
    s.wait(failed)


@scenario()
def image_has_no_command(s: Stage) -> None:
    s.pod(container(image=s.image(Cmd=[]).reference, command=None))
    s.wait(waiting("CreateContainerError"))


@scenario()
def image_user_is_unknown(s: Stage) -> None:
    s.pod(container(image=s.image(User="stranger").reference))
    s.wait(waiting("CreateContainerError"))


@scenario(gate=True)
def run_as_non_root_is_violated(s: Stage) -> None:
    named = container(name="named", image=s.image(User="nobody").reference)
    s.pod(container(), named, container(name="zero", securityContext={"runAsUser": 0}), securityContext={"runAsNonRoot": True})
    s.wait(*(waiting("CreateContainerConfigError", name) for name in ("main", "named", "zero")))


@scenario()
def seccomp_profile_is_missing(s: Stage) -> None:
    s.pod(container(securityContext={"seccompProfile": {"type": "Localhost", "localhostProfile": "missing.json"}}))
    s.wait(waiting("CreateContainerError"))


@scenario()
def second_crash_backs_off(s: Stage) -> None:
    s.pod(with_data(f"echo >> /data/runs; runs=$(wc -l < /data/runs); echo run $runs; [ $runs = 3 ] || exit $runs; {IDLE}"), volumes=[DATA])
    s.wait(restarted(2), ready)
    s.note("previous log", s.logs(previous="true"))


@scenario()
def only_failed_container_is_restarted(s: Stage) -> None:
    s.pod(with_data(once("exit 3", "true")), container("true", "done"), volumes=[DATA], restartPolicy="OnFailure")
    s.wait(succeeded)


@scenario()
def one_of_two_containers_fails(s: Stage) -> None:
    s.pod(container("exit 3"), container(name="other"), restartPolicy="Never")
    s.wait(terminated(), running("other"))
    s.note("exec", s.attempt("true")[0])


@scenario()
def termination_messages(s: Stage) -> None:
    from_file = container("printf reason > /tmp/why; exit 1", terminationMessagePath="/tmp/why", securityContext={"runAsUser": 1000})
    from_log = container("seq 100; exit 1", "log", terminationMessagePolicy="FallbackToLogsOnError")
    s.pod(from_file, from_log, container("seq 2000 > /dev/termination-log", "long"), restartPolicy="Never")
    s.wait(failed)


@scenario()
def restart_rule_matches_one_exit_code(s: Stage) -> None:
    rule = {"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}
    s.pod(with_data(once("exit 42", "exit 1"), restartPolicy="Never", restartPolicyRules=[rule]), volumes=[DATA], restartPolicy="Never")
    s.wait(failed)


@scenario()
def ephemeral_container_fails(s: Stage) -> None:
    s.pod()
    s.wait(ready)
    s.patch("Pod", "pod/ephemeralcontainers", spec={"ephemeralContainers": [container("exit 3", "debug", targetContainerName="main")]})
    s.wait(terminated("debug"))
