"""ConfigMaps, Secrets and other objects that a pod names, and that are missing, late, changed or deleted."""

from fixtures import DATA, kill, local_claim, variable, with_data
from node_api import Object
from pods import container, mount, ready, restarted, running, waiting
from stage import Stage, scenario

CONFIG = {"name": "data", "configMap": {"name": "config"}}
SECRET = {"name": "data", "secret": {"secretName": "secret"}}


@scenario()
def configmap_volume_created_late(s: Stage) -> None:
    s.pod(with_data(), volumes=[CONFIG])
    s.event("FailedMount")
    s.observe("missing")
    s.create("ConfigMap", "config", data={"a": "1"})
    s.wait(ready)


@scenario()
def missing_secret_volume_blocks_init_container(s: Stage) -> None:
    s.pod(with_data(), initContainers=[container("true", "init")], volumes=[SECRET])
    s.event("FailedMount")


@scenario()
def volume_item_names_missing_key(s: Stage) -> None:
    s.create("ConfigMap", "config", data={"a": "1"})
    s.pod(with_data(), volumes=[{"name": "data", "configMap": {"name": "config", "items": [{"key": "b", "path": "dir/b"}]}}])
    s.event("FailedMount")
    s.patch("ConfigMap", "config", data={"b": "2"})
    s.wait(ready)


@scenario()
def projected_volume_lacks_one_source(s: Stage) -> None:
    s.create("ConfigMap", "config", data={"a": "1"})
    s.pod(with_data(), volumes=[{"name": "data", "projected": {"sources": [{"configMap": {"name": "config"}}, {"secret": {"name": "secret"}}]}}])
    s.event("FailedMount")


@scenario()
def unmounted_volume_is_missing(s: Stage) -> None:
    s.pod(volumes=[SECRET])
    s.wait(ready)


@scenario()
def optional_secret_comes_and_goes(s: Stage) -> None:
    s.pod(with_data(), volumes=[{"name": "data", "secret": {"secretName": "secret", "optional": True}}])
    s.wait(ready)
    s.create("Secret", "secret", stringData={"a": "1"})
    s.until("the file appears", lambda: s.read("/data/a"))
    s.delete("Secret", "secret")
    s.until("the file disappears", lambda: s.read("/data/a") is None)


@scenario()
def container_restarts_after_configmap_is_deleted(s: Stage) -> None:
    s.create("ConfigMap", "config", data={"a": "1"})
    s.pod(with_data(), volumes=[CONFIG])
    s.wait(ready)
    s.delete("ConfigMap", "config")
    s.event("FailedMount")
    kill(s)
    s.wait(restarted(), ready)
    s.note("file", s.read("/data/a"))


@scenario()
def deleted_secret_does_not_stop_other_updates(s: Stage) -> None:
    s.create("Secret", "secret", stringData={"a": "1"})
    s.create("ConfigMap", "config", data={"old": "1"})
    s.pod(container(volumeMounts=[mount("data"), mount("other")]), volumes=[SECRET, CONFIG | {"name": "other"}])
    s.wait(ready)
    s.delete("Secret", "secret")
    s.event("FailedMount")
    s.patch("ConfigMap", "config", data={"old": None, "new": "2"})
    s.until("the file appears", lambda: s.read("/other/new"))


@scenario()
def env_secret_created_late(s: Stage) -> None:
    s.pod(container(envFrom=[{"secretRef": {"name": "secret"}}]))
    s.wait(waiting("CreateContainerConfigError"))
    s.observe("missing")
    s.create("Secret", "secret", stringData={"A": "1"})
    s.wait(ready)


@scenario(gate=True)
def env_key_missing_blocks_one_container(s: Stage) -> None:
    s.create("ConfigMap", "config", data={"a": "1"})
    key = {"name": "config", "key": "b"}
    optional = container(name="optional", env=[variable("B", configMapKeyRef=key | {"optional": True})])
    s.pod(container(env=[variable("B", configMapKeyRef=key)]), optional)
    s.wait(waiting("CreateContainerConfigError"), running("optional"))


@scenario()
def env_secret_deleted_before_restart(s: Stage) -> None:
    s.create("Secret", "secret", stringData={"A": "1"})
    s.pod(container(envFrom=[{"secretRef": {"name": "secret"}}]))
    s.wait(ready)
    s.delete("Secret", "secret")
    s.observe("deleted")
    kill(s)
    s.event("Failed")
    s.create("Secret", "secret", stringData={"A": "2"})
    s.wait(restarted(), ready)
    s.ignore("events/BackOff", because="the next sync may come before or after the end of the backoff")


@scenario()
def env_file_lacks_key(s: Stage) -> None:
    def reader(name: str, key: str) -> Object:
        return container(name=name, env=[variable("VALUE", fileKeyRef={"volumeName": "data", "path": "env", "key": key})])

    s.pod(reader("main", "B"), reader("found", "A"), initContainers=[with_data("echo \"A='1 2'\" > /data/env", "init")], volumes=[DATA])
    s.wait(waiting("CreateContainerConfigError"), running("found"))


@scenario()
def claim_created_late(s: Stage) -> None:
    s.host("mkdir disk")
    s.pod(with_data(), volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "claim"}}])
    s.event("FailedMount")
    s.observe("missing")
    local_claim(s)
    s.wait(ready)
