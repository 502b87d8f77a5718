"""Pods that bypass the scheduler, and that the node must refuse."""

from typing import Any

from fixtures import delete_and_wait
from node_api import Object
from pods import container, failed, ready
from stage import Stage, scenario


def refused(s: Stage, *containers: Object, name: str = "pod", **spec: Any) -> None:
    s.pod(*containers, name=name, **spec)
    s.wait(failed, pod=name)


@scenario()
def requests_exceed_node(s: Stage) -> None:
    for resource, amount in {"cpu": "10000", "memory": "1Pi", "ephemeral-storage": "1Pi"}.items():
        refused(s, container(resources={"requests": {resource: amount}}), name=resource)


@scenario()
def node_selector_does_not_match(s: Stage) -> None:
    refused(s, nodeSelector={"example.com/missing": "true"})


@scenario()
def operating_system_does_not_match(s: Stage) -> None:
    refused(s, os={"name": "windows"})


@scenario()
def unsafe_sysctl_is_forbidden(s: Stage) -> None:
    refused(s, securityContext={"sysctls": [{"name": "net.core.somaxconn", "value": "1000"}]})


@scenario()
def host_port_is_taken_and_released(s: Stage) -> None:
    listener = container(ports=[{"containerPort": 8080, "hostPort": 18081}])
    s.pod(listener)
    s.wait(ready)
    refused(s, listener, name="second")
    delete_and_wait(s)
    s.pod(listener, name="third")
    s.wait(ready, pod="third")
