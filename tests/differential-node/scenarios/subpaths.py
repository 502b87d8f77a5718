"""subPaths that are missing, invalid or removed."""

from fixtures import DATA, host_data, kill
from node_api import Object
from pods import container, mount, ready, restarted, running, waiting
from stage import Stage, scenario


def with_subpath(path: str, name: str = "main") -> Object:
    return container(name=name, volumeMounts=[mount("data", subPath=path)])


@scenario()
def missing_subpath_is_created(s: Stage) -> None:
    mounts = [mount("data"), mount("data", mountPath="/sub", subPathExpr="a/$(NAME)", readOnly=True)]
    s.pod(container(env=[{"name": "NAME", "value": "b"}], volumeMounts=mounts), volumes=[DATA], securityContext={"fsGroup": 2000})
    s.wait(ready)


@scenario()
def subpath_symlink_leaves_volume(s: Stage) -> None:
    s.host("mkdir volume outside; ln -s ../outside volume/link")
    s.pod(with_subpath("link"), with_subpath("link/new", "below"), volumes=[host_data(s, "/volume")])
    s.wait(waiting("CreateContainerConfigError"), waiting("CreateContainerConfigError", "below"))
    s.note("created outside", s.host("ls outside"))


@scenario()
def subpath_symlink_stays_in_volume(s: Stage) -> None:
    s.host("mkdir target; touch target/file; ln -s target relative; ln -s $PWD/target absolute")
    s.pod(with_subpath("relative"), with_subpath("absolute", "absolute"), volumes=[host_data(s)])
    s.wait(running())


@scenario()
def subpath_cannot_be_resolved(s: Stage) -> None:
    s.host("touch file; ln -s loop loop")
    s.pod(with_subpath("file/below"), with_subpath("loop", "loop"), volumes=[host_data(s)])
    s.wait(waiting("CreateContainerConfigError"), waiting("CreateContainerConfigError", "loop"))


@scenario(gate=True)
def subpath_expression_is_invalid(s: Stage) -> None:
    values = {"empty": "", "parent": "../sibling", "absolute": s.host_directory}
    mounts = [mount("data", subPathExpr="$(VALUE)")]
    s.pod(*(container(name=name, env=[{"name": "VALUE", "value": value}], volumeMounts=mounts) for name, value in values.items()), volumes=[DATA])
    s.wait(*(waiting("CreateContainerConfigError", name) for name in values))


@scenario()
def subpath_removed_before_restart(s: Stage) -> None:
    s.pod(with_subpath("dir"), volumes=[host_data(s)])
    s.wait(ready)
    s.host("rmdir dir")
    kill(s)
    s.wait(restarted(), ready)
    s.note("write", s.attempt("touch /data/file"))


@scenario()
def configmap_subpath_changes_only_at_restart(s: Stage) -> None:
    s.create("ConfigMap", "config", data={"a": "1"})
    mounts = [mount("data"), mount("data", mountPath="/file", subPath="a")]
    s.pod(container(volumeMounts=mounts), volumes=[{"name": "data", "configMap": {"name": "config"}}])
    s.wait(ready)
    s.patch("ConfigMap", "config", data={"a": "2"})
    s.until("the volume changes", lambda: s.read("/data/a") == "2")
    s.note("before", s.read("/file"))
    kill(s)
    s.wait(restarted(), ready)
    s.note("after", s.read("/file"))


@scenario()
def subpath_names_missing_configmap_key(s: Stage) -> None:
    s.create("ConfigMap", "config", data={"a": "1"})
    s.pod(with_subpath("b"), volumes=[{"name": "data", "configMap": {"name": "config"}}])
    s.wait(ready)
