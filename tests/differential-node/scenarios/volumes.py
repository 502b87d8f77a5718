"""The modes and owners of volumes, bad host paths, and trees that are hard to remove."""

from typing import Any

from fixtures import DATA, delete_and_wait, host_data, local_claim, with_data
from node_api import Object
from pods import container, mount, ready, succeeded
from stage import Stage, scenario


def pod_with_each_kind(s: Stage, **security: Any) -> None:
    s.create("ConfigMap", "config", data={"a": "1"})
    s.create("Secret", "secret", stringData={"b": "2"})
    sources: Object = {
        "disk": {"emptyDir": {}},
        "memory": {"emptyDir": {"medium": "Memory"}},
        "config": {"configMap": {"name": "config", "items": [{"key": "a", "path": "dir/a", "mode": 0o500}]}},
        "secret": {"secret": {"secretName": "secret", "defaultMode": 0o400}},
        "downward": {"downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}},
        "host": {"hostPath": {"path": s.host_directory}},
    }
    volumes = [{"name": name, **source} for name, source in sources.items()]
    s.pod(container(volumeMounts=[mount(name) for name in sources]), volumes=volumes, securityContext=security)
    s.wait(ready)


@scenario()
def volume_modes_without_fsgroup(s: Stage) -> None:
    pod_with_each_kind(s, runAsUser=1000)


@scenario()
def volume_modes_with_fsgroup(s: Stage) -> None:
    pod_with_each_kind(s, runAsUser=1000, fsGroup=2000)


@scenario()
def fsgroup_does_not_follow_symlinks(s: Stage) -> None:
    s.host("mkdir -p disk/dir; touch outside disk/dir/file; chmod 600 outside disk/dir/file; ln -s ../outside disk/link; mkfifo disk/fifo")
    s.pod(with_data(), volumes=[local_claim(s)], securityContext={"fsGroup": 2000})
    s.wait(ready)
    s.note("outside", s.host("stat -c '%a %g' outside"))


@scenario()
def fsgroup_skips_volume_with_matching_root(s: Stage) -> None:
    s.host("mkdir disk; touch disk/file; chgrp 2000 disk; chmod 2770 disk")
    s.pod(with_data(), volumes=[local_claim(s)], securityContext={"fsGroup": 2000, "fsGroupChangePolicy": "OnRootMismatch"})
    s.wait(ready)


@scenario()
def local_volume_path_is_missing(s: Stage) -> None:
    s.pod(with_data(), volumes=[local_claim(s)])
    s.event("FailedMount")
    s.note("created", s.host("ls"))


@scenario()
def hostpath_directory_created_late(s: Stage) -> None:
    s.pod(with_data(), volumes=[host_data(s, "/late", type="Directory")])
    s.event("FailedMount")
    s.host("mkdir late")
    s.wait(ready)


@scenario()
def hostpath_has_wrong_type(s: Stage) -> None:
    s.host("touch file")
    for kind, path in {"DirectoryOrCreate": "/file", "Socket": "/file", "File": "", "FileOrCreate": "/no-parent/file"}.items():
        s.pod(with_data(), name=kind.lower(), volumes=[host_data(s, path, type=kind)])
        s.event("FailedMount", pod=kind.lower())


@scenario()
def hostpaths_are_created(s: Stage) -> None:
    kinds = {"dir": "DirectoryOrCreate", "file": "FileOrCreate", "untyped": ""}
    volumes = [host_data(s, f"/{name}", type=kind) | {"name": name} for name, kind in kinds.items()]
    s.pod(container(volumeMounts=[mount(name) for name in kinds]), volumes=volumes)
    s.wait(ready)


@scenario()
def host_mount_propagates_and_outlives_pod(s: Stage) -> None:
    mounts = [mount("data", mountPropagation="HostToContainer"), mount("data", mountPath="/private", readOnly=True)]
    s.pod(container(volumeMounts=mounts), volumes=[host_data(s)])
    s.wait(ready)
    s.host("mkdir inner; mount -t tmpfs -o size=1m tmpfs inner; touch inner/file")
    s.observe("mounted")
    delete_and_wait(s)
    s.note("kept", s.host("ls inner"))


@scenario()
def volume_nested_in_read_only_volume(s: Stage) -> None:
    s.create("ConfigMap", "config", data={"a": "1"})
    mounts = [mount("data", mountPath="/config/inner"), mount("config")]
    s.pod(container(volumeMounts=mounts), volumes=[DATA, {"name": "config", "configMap": {"name": "config"}}])
    s.wait(ready)
    s.exec("touch /config/inner/file")
    s.patch("ConfigMap", "config", data={"a": "2"})
    s.until("the file changes", lambda: s.read("/config/a") == "2")


@scenario()
def emptydir_is_deeper_than_path_max(s: Stage) -> None:
    levels = "/".join(["directory"] * 100)
    nest = f"set -e; cd /data; mkdir top; for _ in $(seq 8); do mkdir -p new/{levels}; mv top new/{levels}; mv new top; done"
    s.pod(with_data(nest), volumes=[DATA], restartPolicy="Never")
    s.wait(succeeded)


@scenario()
def emptydir_has_odd_files(s: Stage) -> None:
    s.host("touch kept")
    script = f"set -e; cd /data; ln -s {s.host_directory} link; ln -s loop loop; mkfifo fifo; touch $(printf '\\377'); mkdir -p a/b; chmod 0 a ."
    s.pod(with_data(script), volumes=[DATA], restartPolicy="Never")
    s.wait(succeeded)
    delete_and_wait(s)
    s.note("kept", s.host("ls"))


@scenario()
def downward_volume_follows_labels(s: Stage) -> None:
    s.pod(with_data(), volumes=[{"name": "data", "downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}}])
    s.wait(ready)
    s.patch("Pod", "pod", metadata={"labels": {"added": ""}})
    s.until("the file changes", lambda: "added" in (s.read("/data/labels") or ""))
    s.note("labels", s.read("/data/labels"))
