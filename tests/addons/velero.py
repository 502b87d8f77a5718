"""Velero's node agent backs up a `local` PVC and an emptyDir to SeaweedFS, and restores them after their namespace is deleted."""

import json
from pathlib import Path

import archives
import modules
from common import TOOLS, log, output
from kubectl import Kubectl, until

VELERO = f"docker.io/velero/velero:{modules.VELERO.version}"
PLUGIN = f"docker.io/velero/velero-plugin-for-aws:{modules.VELERO_AWS.version}"
WAIT = "--timeout=300s"
NAMESPACE = "shop"
ACCESS_KEY, SECRET_KEY = "velero", "hunter2"
S3_PORT = 8333
FILL = """
for volume in /data /cache; do
    mkdir -p $volume/tables/empty && cd $volume/tables
    head -c 8M /dev/urandom > rows && chown 70:71 rows && chmod 640 rows && ln -s rows current
done
"""
INVENTORY = "find /data/tables /cache/tables -printf '%p %y %m %U:%G %l\\n' -type f -exec sha256sum {} + | sort"


def images() -> list[Path]:
    plugin = "velero-plugin-for-aws"
    files = {"/cp-plugin": "cp-plugin", f"/plugins/{plugin}": plugin}
    return [
        archives.of(modules.VELERO, VELERO, {f"/{name}": name for name in modules.VELERO.programs}),
        archives.of(modules.VELERO_AWS, PLUGIN, files, arguments=(f"/plugins/{plugin}", f"/target/{plugin}")),
    ]


def check(k: Kubectl) -> None:
    install(k, start_s3(k))
    start_application(k)
    shell(k, FILL)
    before = shell(k, INVENTORY)
    volume = k.kubectl("get", "-n", NAMESPACE, "pvc/data", "-o=jsonpath={.spec.volumeName}")
    directory = Path(k.field(f"pv/{volume}", ".spec.local.path"))
    assert (directory / "tables/rows").exists(), directory

    velero(k, "backup", "create", NAMESPACE, f"--include-namespaces={NAMESPACE}", "--default-volumes-to-fs-backup")
    await_completion(k, "backup")

    k.kubectl("delete", "namespace", NAMESPACE, WAIT)
    until("the volume's files are deleted", lambda: not directory.exists())

    velero(k, "restore", "create", NAMESPACE, f"--from-backup={NAMESPACE}")
    await_completion(k, "restore")
    k.kubectl("wait", "-n", NAMESPACE, "--for=condition=Ready", "pod/db", WAIT)
    after = shell(k, INVENTORY)
    assert after == before, f"before the backup:\n{before}\nafter the restore:\n{after}"
    log(f"restored:\n{after}")


def start_s3(k: Kubectl) -> str:
    """Runs SeaweedFS in a pod, with the bucket `backups`. Returns its URL."""
    flags = ["-s3", f"-s3.port={S3_PORT}", "-dir=/tmp", "-ip=127.0.0.1", "-ip.bind=0.0.0.0", "-master.telemetry=false", "-master.volumeSizeLimitMB=100", "-volume.max=20"]
    container = {
        "name": "main",
        "image": archives.DEBIAN,
        "command": ["/weed", "server", *flags],
        "env": [{"name": "AWS_ACCESS_KEY_ID", "value": ACCESS_KEY}, {"name": "AWS_SECRET_ACCESS_KEY", "value": SECRET_KEY}],
        "volumeMounts": [{"name": "weed", "mountPath": "/weed", "readOnly": True}],
    }
    program = {"name": "weed", "hostPath": {"path": str(TOOLS / "seaweedfs/bin/weed"), "type": "File"}}
    k.apply("v1", "Pod", "s3", spec={"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": [program]})
    k.kubectl("expose", "pod", "s3", f"--port={S3_PORT}")

    url = f"http://s3.default.svc:{S3_PORT}"
    put = ["curl", "-fsS", "--max-time", "30", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{ACCESS_KEY}:{SECRET_KEY}", "-XPUT", f"{url}/backups"]
    until("the bucket is created", lambda: k.attempt("exec", "s3", "--", *put).returncode == 0, 300)
    return url


def install(k: Kubectl, url: str) -> None:
    credentials = k.cluster.directory / "s3-credentials"
    credentials.write_text(f"[default]\naws_access_key_id={ACCESS_KEY}\naws_secret_access_key={SECRET_KEY}\n")
    storage = ["--provider=aws", "--bucket=backups", f"--secret-file={credentials}", f"--backup-location-config=region=us-east-1,s3ForcePathStyle=true,s3Url={url}"]
    velero(k, "install", f"--image={VELERO}", f"--plugins={PLUGIN}", "--use-node-agent", "--use-volume-snapshots=false", *storage)
    k.kubectl("rollout", "status", "-n=velero", "daemonset/node-agent", WAIT)
    k.kubectl("wait", "-n=velero", "--for=jsonpath={.status.phase}=Available", "backupstoragelocation/default", WAIT)


def start_application(k: Kubectl) -> None:
    k.kubectl("create", "namespace", NAMESPACE)
    claim = {"storageClassName": "local", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    k.apply("v1", "PersistentVolumeClaim", "data", NAMESPACE, spec=claim)
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}, {"name": "cache", "emptyDir": {}}]
    container = {"name": "main", "image": archives.DEBIAN, "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in ("data", "cache")]}
    until("the namespace has its service account", lambda: k.attempt("get", "-n", NAMESPACE, "serviceaccount/default").returncode == 0)
    k.apply("v1", "Pod", "db", NAMESPACE, spec={"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": volumes})
    k.kubectl("wait", "-n", NAMESPACE, "--for=condition=Ready", "pod/db", WAIT)


def await_completion(k: Kubectl, operation: str) -> None:
    """Waits for the `backup` or `restore`. Velero also completes one that has skipped a volume, so this checks each."""
    name = f"{operation}s.velero.io/{NAMESPACE}"
    k.kubectl("wait", "-n=velero", "--for=jsonpath={.status.completionTimestamp}", name, WAIT)
    for line in k.kubectl("logs", "-n=velero", "deployment/velero", "-c=velero").splitlines():
        if "level=error" in line:
            log(line)
    copies = json.loads(k.kubectl("get", "-n=velero", f"podvolume{operation}s", "-o=json"))["items"]
    statuses = {copy["spec"]["volume"]: copy["status"] for copy in copies}
    assert {volume: status.get("phase") for volume, status in statuses.items()} == {"data": "Completed", "cache": "Completed"}, statuses
    status = json.loads(k.kubectl("get", "-n=velero", name, "-o=jsonpath={.status}"))
    assert status["phase"] == "Completed", status


def velero(k: Kubectl, *arguments: str) -> None:
    output(modules.VELERO.program("velero"), *arguments, env={"HOME": str(k.cluster.directory), "KUBECONFIG": k.cluster.kubeconfig}, timeout=300)


def shell(k: Kubectl, script: str) -> str:
    return k.kubectl("exec", "-n", NAMESPACE, "db", "-c=main", "--", "sh", "-ec", script)
