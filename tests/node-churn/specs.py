"""The pods of a run. A container's name says what is expected of it."""

from dataclasses import dataclass, field

from node_api import Object
from registry import BUSYBOX, HOST
from single_node import NODE

NAMESPACE = "/api/v1/namespaces/default"
# The only pod and container whose probe times out within a pause of containerd, and so also on an overloaded machine.
STRICT = "strict"
# These run until their pod is deleted.
LASTING = ("server", "sidecar", STRICT)
# These do not run again after a success.
ONCE = ("init", "task")
TOKEN_SECONDS = 600
TOKEN_PATH = "/token/token"
HOST_DIRECTORY = "/srv/site"
# The ConfigMap of this resident is deleted once it runs.
PRUNED = "resident-pruned"
# This resident is deleted once it runs, and ignores SIGTERM.
TERMINATING = "resident-terminating"

WRITE = "seq 20; head -c 262144 /dev/zero > /tmp/data"
SERVE = "echo ok > /tmp/index.html; httpd -f -p 8080 -h /tmp & wait"
SERVER = f"trap exit TERM; {WRITE}; {SERVE}"
# Three attempts fit into an outage, but a busy machine causes no timeout.
PROBE = {"periodSeconds": 5, "timeoutSeconds": 120, "failureThreshold": 3}
EXEC = PROBE | {"exec": {"command": ["true"]}}
HTTP = PROBE | {"httpGet": {"port": 8080}}
TCP = PROBE | {"tcpSocket": {"port": 8080}}
STARTUP = {"periodSeconds": 2, "failureThreshold": 150}
LIMITS = {"limits": {"cpu": "100m", "memory": "64Mi"}}


@dataclass
class Case:
    spec: Object
    # The state that the pod must reach: Ready, Restarted, Waiting, or a terminal phase.
    goal: str = "Ready"
    # Objects with the pod's name and lifetime, by the path of their collection.
    objects: dict[str, Object] = field(default_factory=dict)
    # A patch of the spec, applied when the goal is reached.
    update: Object | None = None


def container(name: str, script: str, image: str = BUSYBOX, **fields: object) -> Object:
    return {"name": name, "image": image, "command": ["sh", "-c", script], **fields}


def pod(main: Object, volumes: dict[str, Object] | None = None, **fields: object) -> Object:
    """Mounts each volume at /NAME in the container `main`."""
    volumes = volumes or {}
    mounts = [{"name": name, "mountPath": f"/{name}"} for name in volumes] + main.get("volumeMounts", [])
    return {
        "nodeSelector": {"kubernetes.io/hostname": NODE}, "tolerations": [{"operator": "Exists"}], "terminationGracePeriodSeconds": 5,
        "containers": [main | {"volumeMounts": mounts}], "volumes": [{"name": name, **source} for name, source in volumes.items()], **fields,
    }


def config_objects() -> dict[str, Object]:
    return {f"{NAMESPACE}/configmaps": {"data": {"key": "value"}}, f"{NAMESPACE}/secrets": {"stringData": {"key": "value"}}}


def claim(**fields: object) -> dict[str, Object]:
    spec: Object = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Mi"}}, **fields}
    return {f"{NAMESPACE}/persistentvolumeclaims": {"spec": spec}}


def host_claim(name: str, source: str) -> dict[str, Object]:
    """A PersistentVolume of the type `source` for the host's directory, and its claim."""
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}]}
    spec = {
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "8Mi"}, source: {"path": HOST_DIRECTORY},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }
    return {"/api/v1/persistentvolumes": {"spec": spec}} | claim(storageClassName="", volumeName=name)


def sub_path(volume: str, path: str) -> list[Object]:
    return [{"name": volume, "mountPath": "/part", "subPath": path}]


def residents() -> dict[str, Case]:
    """The pods that stay for the whole run."""
    def resident(main: Object, volumes: dict[str, Object] | None = None, **fields: object) -> Object:
        token = {"projected": {"sources": [{"serviceAccountToken": {"path": "token", "expirationSeconds": TOKEN_SECONDS}}]}}
        return pod(main, (volumes or {}) | {"token": token}, **fields)

    passes_once = PROBE | {"exec": {"command": ["mkdir", "/tmp/started"]}}
    helpers = [container("init", "true"), container("sidecar", "sleep 9999999", restartPolicy="Always")]
    database = container("server", SERVER, startupProbe=HTTP | STARTUP, livenessProbe=HTTP, readinessProbe=TCP, volumeMounts=sub_path("data", "db"))
    return {
        "resident-exec": Case(resident(container("server", SERVER, startupProbe=passes_once, livenessProbe=EXEC), initContainers=helpers)),
        "resident-claim": Case(resident(database, {"data": {"persistentVolumeClaim": {"claimName": "resident-claim"}}}), objects=claim()),
        PRUNED: Case(
            resident(container("server", SERVER, startupProbe=TCP | STARTUP, livenessProbe=TCP), {"config": {"configMap": {"name": PRUNED}}}),
            objects=config_objects(),
        ),
        TERMINATING: Case(resident(container("server", SERVE), terminationGracePeriodSeconds=7 * 86400)),
    }


def strict() -> Case:
    return Case(pod(container(STRICT, SERVER, livenessProbe=EXEC | {"timeoutSeconds": 10, "failureThreshold": 2})))


def transients(name: str, image: str, port: int) -> dict[str, Case]:
    """The pods that come and go, by their kind. A container checks its volumes before it serves."""
    def server(first: str = "true", **fields: object) -> Object:
        return container("server", f"{first} || exit; {SERVER}", image, **fields)

    scratch: dict[str, Object] = {"data": {"emptyDir": {}}, "memory": {"emptyDir": {"medium": "Memory"}}}
    config: dict[str, Object] = {"config": {"configMap": {"name": name}}, "secret": {"secret": {"secretName": name}}}
    labels = {"downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}}
    projected: dict[str, Object] = {"info": labels, "all": {"projected": {"sources": [labels, {"secret": {"name": name}}]}}}
    claimed = {"data": {"persistentVolumeClaim": {"claimName": name}}}
    read_only = {"data": {"persistentVolumeClaim": {"claimName": name, "readOnly": True}}}
    ephemeral = {"data": {"ephemeral": {"volumeClaimTemplate": next(iter(claim().values()))}}}
    service = {f"{NAMESPACE}/services": {"spec": {"type": "NodePort", "selector": {"pod": name}, "ports": [{"port": 8080}]}}}
    hooks = {"postStart": {"exec": {"command": ["true"]}}, "preStop": {"exec": {"command": ["sleep", "2"]}}}
    helpers = [container("init", "sleep 1", image), container("sidecar", "sleep 9999999", restartPolicy="Always")]
    # Removal must not follow the link.
    fill = f"mkdir -p /data/a/b && ln -sfn {HOST_DIRECTORY} /data/a/link && head -c 262144 /dev/zero > /data/a/b/file"
    group = {"fsGroup": 5}
    return {
        "service": Case(pod(server(startupProbe=HTTP | STARTUP, readinessProbe=HTTP, livenessProbe=EXEC)), objects=service),
        "guaranteed": Case(pod(server(resources=LIMITS, imagePullPolicy="Always"))),
        "host port": Case(pod(server(ports=[{"containerPort": 8080, "hostPort": port}], resources={"requests": {"cpu": "10m"}}))),
        "host network": Case(pod(container("server", "sleep 9999999", image), hostNetwork=True)),
        "sidecar": Case(pod(server(), initContainers=helpers, shareProcessNamespace=True)),
        # An outage fails a postStart hook, which rightly ends the container.
        "hooks": Case(pod(container("hooked", SERVER, image, lifecycle=hooks))),
        "new image": Case(pod(container("updated", SERVER)), update={"containers": [{"name": "updated", "image": image}]}),
        "emptyDir": Case(pod(server(fill, volumeMounts=sub_path("data", "x/y")), scratch, securityContext=group)),
        "ConfigMap and Secret": Case(pod(server("cat /part /secret/key", volumeMounts=sub_path("config", "key")), config), objects=config_objects()),
        "projected": Case(pod(server("cat /info/labels /all/key"), projected), objects=config_objects()),
        "hostPath": Case(pod(server("cat /part/key", volumeMounts=sub_path("data", "disk")), {"data": {"hostPath": {"path": HOST_DIRECTORY}}})),
        "hostPath PV": Case(pod(server("cat /data/disk/key"), claimed, securityContext=group), objects=host_claim(name, "hostPath")),
        "read-only local PV": Case(pod(server("cat /data/key"), read_only, securityContext=group), objects=host_claim(name, "local")),
        "provisioned PVC": Case(pod(server(fill), claimed, securityContext=group), objects=claim()),
        "ephemeral PVC": Case(pod(server(fill), ephemeral)),
        "succeeding": Case(pod(container("task", f"{fill}; sleep 2", image), scratch, restartPolicy="OnFailure"), "Succeeded"),
        "failing": Case(pod(container("failing", f"{fill}; exit 1", image), scratch, restartPolicy="Never"), "Failed"),
        "crashing": Case(pod(container("failing", f"{WRITE}; exit 1", image)), "Restarted"),
        "missing image": Case(pod(container("server", SERVER, f"{HOST}/missing:1"), scratch), "Waiting"),
        "missing ConfigMap": Case(pod(server(), scratch | config), "Waiting"),
    }
