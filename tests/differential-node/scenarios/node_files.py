"""The files on a node that log shippers and backup tools read."""

from fixtures import DATA, delete_and_wait, local_claim, once, with_data
from pods import IDLE, container, mount, ready, restarted, status, succeeded
from stage import Stage, scenario


@scenario()
def log_files_and_links(s: Stage) -> None:
    s.pod(with_data(once("echo first; exit 1", f"echo second >&2; {IDLE}")), volumes=[DATA])
    pod = s.wait(restarted(), ready)
    s.until("the container has logged", s.logs)
    identifier = status(pod)["containerID"].rpartition("/")[2]
    s.note("files", s.host(f"find /var/log/pods/{s.namespace}_* -printf '%p %M %U:%G\\n' | sort").splitlines())
    s.note("link", s.host(f"find /var/log/containers/*{identifier}.log -printf '%p %l'"))
    s.note("lines", s.host(f"cut -d ' ' -f 2- /var/log/pods/{s.namespace}_*/main/*.log").splitlines())


@scenario()
def log_file_is_removed(s: Stage) -> None:
    s.pod(container(f"echo before; {IDLE}"))
    s.wait(ready)
    s.until("the container has logged", s.logs)
    s.host(f"rm /var/log/pods/{s.namespace}_*/main/0.log")
    s.until("the log is reopened", lambda: s.host(f"ls /var/log/pods/{s.namespace}_*/main"), interval=2)
    s.exec("echo after > /proc/1/fd/1")
    s.note("log", s.until("the container has logged again", s.logs))


@scenario(gate=True)
def finished_pod_keeps_only_its_log(s: Stage) -> None:
    s.pod(with_data("touch /data/file; seq 3; printf partial"), volumes=[DATA], restartPolicy="Never")
    s.wait(succeeded)
    s.note("log", {"all": s.logs(), "tail": s.logs(tailLines=2), "limited": s.logs(limitBytes=3), "previous": s.logs(previous="true")})


@scenario()
def volume_contents_are_in_pod_directory(s: Stage) -> None:
    s.host("mkdir disk")
    s.pod(container(volumeMounts=[mount("data"), mount("scratch")]), volumes=[local_claim(s), DATA | {"name": "scratch"}])
    uid = s.wait(ready)["metadata"]["uid"]
    s.exec("touch /data/file /scratch/file")
    s.note("files", s.host(f"cd {s.node.data_directory}/pods/{uid}; echo volumes/*/*/file").split())
    delete_and_wait(s)
    s.note("kept", s.host("ls disk"))
