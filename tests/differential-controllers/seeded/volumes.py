"""The binding, protection and attachment of volumes, and ephemeral volumes."""

from objects import CLAIM, DRIVER, name_of
from seeded.walk import Steps, Walk


def binding(w: Walk) -> Steps:
    """Volumes differ in size, and at most one PVC is pending, so that there is one best match."""
    w.deniable = ["UPDATE persistentvolumeclaims/status"]
    attributes = w.pick(None, f"{w.ns}.class")
    if attributes:
        w.create("VolumeAttributesClass", attributes, driverName=DRIVER, parameters={"a": "b"})

    def add_volume(size: int) -> None:
        modes = w.pick(["ReadWriteOnce"], ["ReadWriteOnce"], ["ReadWriteOnce", "ReadWriteMany"])
        w.volume(f"v{size}", f"{size}Gi", accessModes=modes, volumeMode="Block" if w.chance(0.15) else "Filesystem", volumeAttributesClassName=attributes)

    def add_claim() -> None:
        resources = {"requests": {"storage": w.pick("1Gi", "2Gi", "4Gi")}}
        mode = "ReadWriteMany" if w.chance(0.2) else "ReadWriteOnce"
        w.claim(w.fresh_name(), resources=resources, accessModes=[mode], volumeName=f"{w.ns}.v3" if w.chance(0.2) else "", volumeAttributesClassName=attributes)

    for size in (1, 2, 3):
        add_volume(size)
    yield
    add_claim()

    while True:
        yield
        match w.pick("add", "add", "claim", "claim", "volume", "reuse", "class"):
            case "claim" if item := w.pick_object("PersistentVolumeClaim"):
                w.remove(item)
            case "volume" if item := w.pick_object("PersistentVolume"):
                w.remove(item)
            case "class" if item := w.pick_object("VolumeAttributesClass"):
                w.remove(item)
            case "reuse" if item := w.pick_object("PersistentVolume", lambda one: one["status"]["phase"] == "Released"):
                w.patch("PersistentVolume", name_of(item), spec={"claimRef": None})
            case _ if any(claim["status"]["phase"] == "Pending" for claim in w.all("PersistentVolumeClaim")):
                add_volume(len(w.snapshots) + 2)
            case _:
                add_claim()


def attachment(w: Walk) -> Steps:
    w.deniable = ["CREATE persistentvolumeclaims", "UPDATE persistentvolumeclaims"]
    nodes = [w.add_node(index) for index in range(2)]
    modes = [w.pick("ReadWriteOnce", "ReadWriteOnce", "ReadWriteMany")]
    w.claim(volumeName=w.volume("v", accessModes=modes), accessModes=modes)
    yield
    w.pod("p", claim="a", nodeName=nodes[0], restartPolicy="Never")

    while True:
        yield
        claim = w.pick_object("PersistentVolumeClaim", lambda one: name_of(one) == "a")
        match w.pick("add", "add", "pod", "pod", "mount", "ephemeral", "delete"):
            case "pod" if pod := w.running_pod():
                w.disturb(pod, "delete", "delete", "done")
            case "mount" if node := w.pick_object("Node", lambda one: bool(one["status"].get("volumesAttached"))):
                mounted = None if node["status"].get("volumesInUse") else [node["status"]["volumesAttached"][0]["name"]]
                w.patch("Node", name_of(node), status={"volumesInUse": mounted})
            case "delete" if claim and w.is_last_step:
                w.remove(claim)
            case "ephemeral":
                source = {"volumeClaimTemplate": {"spec": CLAIM | {"storageClassName": "absent"}}}
                w.pod(w.fresh_name(), nodeName=nodes[0], restartPolicy="Never", volumes=[{"name": "v", "ephemeral": source}])
            case _:
                w.pod(w.fresh_name(), claim="a", nodeName=w.pick(*nodes), restartPolicy="Never")
