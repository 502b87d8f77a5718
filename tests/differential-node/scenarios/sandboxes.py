"""Sandboxes that die, or cannot be created."""

from fixtures import DATA, IGNORES_SIGTERM, kill, with_data
from pods import container, failed, ready, restarted, running, terminated
from stage import Stage, scenario


@scenario()
def killed_sandbox_repeats_init_containers(s: Stage) -> None:
    s.pod(with_data(), initContainers=[with_data("echo init >> /data/journal", "init")], volumes=[DATA])
    s.wait(ready)
    kill(s, "sandbox")
    s.wait(restarted(), ready)
    s.note("journal", s.read("/data/journal"))
    s.note("hosts has the new address", s.get()["status"]["podIP"] in (s.read("/etc/hosts") or "").split())


@scenario()
def killed_sandbox_ends_pod_with_policy_never(s: Stage) -> None:
    s.pod(container(IGNORES_SIGTERM), restartPolicy="Never")
    s.wait(ready)
    kill(s, "sandbox")
    s.wait(failed)


@scenario()
def killed_sandbox_does_not_repeat_completed_container(s: Stage) -> None:
    s.pod(container(IGNORES_SIGTERM), container("true", "done"), restartPolicy="OnFailure")
    s.wait(running(), terminated("done"))
    kill(s, "sandbox")
    s.wait(restarted(), running())


@scenario()
def runtime_handler_is_unknown(s: Stage) -> None:
    s.create("RuntimeClass", s.namespace, handler="unknown")
    s.pod(runtimeClassName=s.namespace)
    s.event("FailedCreatePodSandBox")


@scenario()
def fqdn_is_too_long_for_hostname(s: Stage) -> None:
    s.pod(hostname="h" * 40, subdomain="sub", setHostnameAsFQDN=True)
    s.event("FailedCreatePodSandBox")
