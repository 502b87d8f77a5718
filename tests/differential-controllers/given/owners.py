"""The garbage collector, namespace deletion and storage version migration."""

from given.script import Run, scenario
from objects import CLAIM, HOLD, Object, owned_by


def widget_versions(*served: bool) -> list[Object]:
    schema = {"openAPIV3Schema": {"type": "object"}}
    return [{"name": name, "served": on, "storage": index == len(served) - 1, "schema": schema}
            for index, (name, on) in enumerate(zip(("v1beta1", "v1"), served))]


def widgets(r: Run, count: int) -> str:
    """Creates a CRD, and custom objects that own a PVC each."""
    group = f"{r.ns}.example.com"
    r.create("CustomResourceDefinition", f"widgets.{group}", spec={
        "group": group, "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": widget_versions(True)})
    r.snap(6)
    for index in range(count):
        owner = r.api.must("POST", f"/apis/{group}/v1beta1/namespaces/{r.ns}/widgets",
                           {"apiVersion": f"{group}/v1beta1", "kind": "Widget", "metadata": {"name": f"w{index}"}})
        r.create("PersistentVolumeClaim", f"w{index}", owned_by(owner), spec=CLAIM | {"storageClassName": r.ns})
    r.snap(35)
    return f"widgets.{group}"


@scenario
def gc_crd_version_replaced(r: Run) -> None:
    r.patch("CustomResourceDefinition", widgets(r, 5), spec={"versions": widget_versions(False, True)})
    r.snap(40)


@scenario
def gc_crd_not_served(r: Run) -> None:
    r.patch("CustomResourceDefinition", widgets(r, 2), spec={"versions": widget_versions(False)})
    r.snap(40)


@scenario
def gc_crd_deleted(r: Run) -> None:
    r.delete("CustomResourceDefinition", widgets(r, 2))
    r.snap(15)


@scenario
def gc_cluster_scoped_dependent(r: Run) -> None:  # kubernetes#98040
    owner = r.create("ConfigMap")
    r.snap()
    r.volume("v", meta=owned_by(owner))
    r.snap()
    r.delete("ConfigMap")
    r.create("ConfigMap", "child", owned_by(owner))
    r.snap()


@scenario
def gc_two_owners(r: Run) -> None:
    r.create("ConfigMap", "child", owned_by(r.create("ConfigMap", "a"), r.create("ConfigMap", "b")))
    for name in "ab":
        r.delete("ConfigMap", name)
        r.snap()


@scenario
def gc_late_dependent(r: Run) -> None:
    owner = r.create("ConfigMap")
    r.delete("ConfigMap", policy="Orphan")
    r.snap()
    r.create("ConfigMap", "child", owned_by(owner))
    r.snap()


@scenario
def gc_foreground(r: Run) -> None:
    r.workload("Deployment", "ok-slow", replicas=2)
    r.delete("Deployment", policy="Foreground")
    r.snap()


@scenario
def gc_foreground_cycle(r: Run) -> None:
    r.patch("ConfigMap", metadata=owned_by(r.create("ConfigMap", "b", owned_by(r.create("ConfigMap")))))
    r.snap()
    r.delete("ConfigMap", policy="Foreground")
    r.snap()


@scenario
def gc_unknown_owner_kind(r: Run) -> None:
    r.create("ConfigMap", meta=owned_by({"apiVersion": "example.com/v1", "kind": "X", "metadata": {"name": "x", "uid": "1"}}))
    r.snap()


@scenario
def namespace_held(r: Run) -> None:
    r.create("ConfigMap", meta={"finalizers": [HOLD]})
    r.workload("Deployment")
    r.delete("Namespace", r.ns)
    r.snap(45)
    r.patch("ConfigMap", metadata={"finalizers": None})
    r.scope.wait_for("the namespace to be removed", lambda: not r.all())
    r.snap()


@scenario
def storage_migration(r: Run) -> None:
    kind = "StorageVersionMigration"
    r.create(kind, r.ns, spec={"resource": {"group": "scheduling.k8s.io", "resource": "priorityclasses"}})

    def has_ended() -> bool:
        return any(one["type"] != "Running" for item in r.all(kind) for one in item.get("status", {}).get("conditions", []))

    # Upstream waits for its garbage collector's next watch bookmark.
    r.scope.wait_for("the migration", has_ended)
    r.snap()
