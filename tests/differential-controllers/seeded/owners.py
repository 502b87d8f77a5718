"""The garbage collector and namespace deletion."""

from objects import HOLD, Object, name_of, owned_by
from seeded.walk import Steps, Walk


def owners(w: Walk) -> Steps:
    """Secrets own each other in layers: along paths of different lengths, a deletion would race with itself."""
    w.deniable = ["DELETE secrets", "UPDATE secrets"]

    def add(name: str, *parents: Object) -> Object:
        # A foreground deletion may end before it reaches a dependent that does not block it. That would show if the
        # owner stays, or if the dependent is an owner too.
        must_block = name.startswith("child") or any(parent["metadata"].get("finalizers") for parent in parents)
        return w.create("Secret", name, owned_by(*parents, blocks=w.chance(0.7) or must_block) | {"finalizers": [HOLD] if w.chance(0.25) else []})

    roots = [add(f"root{index}") for index in range(3)]
    yield
    children = [add(f"child{index}", *w.pick(roots[:1], roots[1:2], roots[:2], roots[1:])) for index in range(3)]
    for index in range(3):
        add(f"leaf{index}", w.pick(*children))

    policies: dict[str, str] = {}
    while True:
        yield
        held = [item for item in w.all("Secret") if HOLD in item["metadata"].get("finalizers", [])]
        if w.is_last_step and w.chance(0.4):
            w.delete("Namespace", w.ns)
            w.upstream_delay = 15
            continue
        match w.pick("delete", "delete", "delete", "release", "add"):
            case "release" if held:
                meta = w.pick(*held)["metadata"]
                w.patch("Secret", meta["name"], metadata={"finalizers": [one for one in meta["finalizers"] if one != HOLD]})
            case "delete" | "release" if item := w.pick_object("Secret", lambda one: not name_of(one).startswith("leaf")):
                policies[name_of(item)] = w.remove(item)
            case _:
                # The owner may be terminating or gone. `gc-late-dependent` covers one that has orphaned its dependents.
                candidates = [root for root in roots if policies.get(name_of(root)) != "Orphan"]
                add(w.fresh_name(), *([w.pick(*candidates)] if candidates else []))
