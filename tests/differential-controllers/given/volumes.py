"""The binding, protection and attachment of volumes."""

from given.script import Run, scenario
from objects import CLAIM, DRIVER, HOLD, SHARED_NODE, stamp


@scenario
def pv_best_fit_and_reuse(r: Run) -> None:
    r.volume("large", "9Gi")
    r.volume("block", volumeMode="Block")
    fit = r.volume("fit", "2Gi")
    r.snap()
    r.claim()
    r.snap()
    r.delete("PersistentVolumeClaim")
    r.snap()
    r.patch("PersistentVolume", fit, spec={"claimRef": None})
    r.snap()


@scenario
def pv_prebound(r: Run) -> None:
    kept = r.volume("kept", claimRef={"namespace": r.ns, "name": "b"})
    r.snap()
    r.claim("a", volumeName=kept)
    r.claim("b")
    r.snap()


@scenario
def pv_external_provisioner(r: Run) -> None:
    r.create("StorageClass", r.ns, provisioner=DRIVER, volumeBindingMode="WaitForFirstConsumer")
    r.claim()
    r.snap()
    r.patch("PersistentVolumeClaim", metadata={"annotations": {"volume.kubernetes.io/selected-node": SHARED_NODE}})
    r.snap()


@scenario
def pv_ephemeral(r: Run) -> None:
    claim = {"spec": CLAIM | {"storageClassName": r.ns}}
    r.pod("a", volumes=[{"name": "v", "ephemeral": {"volumeClaimTemplate": claim}}])
    r.snap()
    r.delete("Pod")
    r.snap()


def attached(r: Run) -> list[str]:
    """Runs pod `a` with an attached volume on the first of two nodes."""
    volume = r.volume("v")
    nodes = r.nodes(2)
    r.claim(volumeName=volume)
    r.snap()
    r.pod("a", claim="a", nodeName=nodes[0])
    r.snap()
    return nodes


@scenario
def pv_protection(r: Run) -> None:
    attached(r)
    r.delete("PersistentVolume", f"{r.ns}.v")
    r.delete("PersistentVolumeClaim")
    r.snap()
    r.delete("Pod")
    r.snap()


@scenario
def attach_moves_after_unmount(r: Run) -> None:
    nodes = attached(r)
    r.patch("Node", nodes[0], status={"volumesInUse": [f"kubernetes.io/csi/{DRIVER}^{r.ns}v"]})
    r.pod("b", claim="a", nodeName=nodes[1])
    r.snap()
    r.delete("Pod")
    r.snap()
    r.patch("Node", nodes[0], status={"volumesInUse": None})
    r.snap()


@scenario
def attach_slow_detach(r: Run) -> None:  # kubernetes#27836
    attached(r)
    r.patch("VolumeAttachment", r.all("VolumeAttachment")[0]["metadata"]["name"], metadata={"finalizers": [HOLD]})
    r.delete("Pod")
    r.snap()


@scenario
def attach_one_disk_two_volumes(r: Run) -> None:
    twin = r.volume("twin", handle="v")
    nodes = attached(r)
    r.claim("b", volumeName=twin)
    r.snap()
    r.pod("b", claim="b", nodeName=nodes[1])
    r.snap()


@scenario
def attach_mounted_on_unready_node(r: Run) -> None:
    node = attached(r)[0]
    unready = {"type": "Ready", "status": "False", "lastHeartbeatTime": stamp(), "lastTransitionTime": stamp(400)}
    r.patch("Node", node, status={"volumesInUse": [f"kubernetes.io/csi/{DRIVER}^{r.ns}v"], "conditions": [unready]})
    r.snap(15)
    r.delete("Pod", gracePeriodSeconds=0)
    r.snap(10)


@scenario
def attach_iscsi(r: Run) -> None:
    volume = r.volume("v", csi=None, iscsi={"targetPortal": "127.0.0.1", "iqn": "iqn.2020-01.com.example:d", "lun": 0})
    node = r.nodes()[0]
    r.claim(volumeName=volume)
    r.snap()
    r.pod("a", claim="a", nodeName=node)
    r.snap()
