"""The work that one patch can cause."""

from servers import Response, compact
from trials import CORE, MERGE_PATCH, Object, Trial, case, nested, split

CONFIG_MAPS = f"{CORE}/configmaps"
STRATEGIC_PATCH = "application/strategic-merge-patch+json"


def json_patch(trial: Trial, scratch: object, operations: list[Object]) -> Response:
    """Runs `operations` on a temporary field `/x`, so that the limits of stored objects do not interfere."""
    trial.create(CONFIG_MAPS, {}).ok()
    patch = [{"op": "add", "path": "/x", "value": scratch}, *operations, {"op": "replace", "path": "/x", "value": None}]
    return trial.patch(CONFIG_MAPS, patch, "application/json-patch+json")


@case("api:JSON_PATCH_OPERATIONS", "^413 .*maximum operations")
def patch_operations(trial: Trial, size: int) -> Response:
    return json_patch(trial, 0, [{"op": "add", "path": "/data", "value": {"a": str(index)}} for index in range(size - 2)])


def copy_parts(trial: Trial, parts: list[int], values: dict[int, object]) -> Response:
    return json_patch(trial, values, [{"op": "copy", "from": f"/x/{part}", "path": f"/x/copy{index}"} for index, part in enumerate(parts)])


@case("api:JSON_PATCH_COPY_BYTES", "^422 .*accumulated size")
def copied_bytes(trial: Trial, size: int) -> Response:
    parts = split(size, 100_000)
    return copy_parts(trial, parts, {part: "x" * (part - len('""')) for part in parts})


@case("api:VALUES_MAX", "^422 .*copies more than")
def copied_values(trial: Trial, size: int) -> Response:
    parts = split(size, 1000)
    return copy_parts(trial, parts, {part: [0] * (part - 1) for part in parts})


@case("api:JSON_PATCH_SHIFTS", "^413 .*may shift")
def shifted_elements(trial: Trial, size: int) -> Response:
    length = 10_000
    return json_patch(trial, [0] * length, [{"op": "move", "from": f"/x/{length - part}", "path": "/x/-"} for part in split(size, length)])


@case("api:DEPTH_MAX", "^422 .*levels deep")
def patched_depth(trial: Trial, size: int) -> Response:
    return json_patch(trial, nested(100), [{"op": "copy", "from": "/x", "path": "/x" + "/a" * (size - 101)}])


@case("apiserver:OBJECT_DEPTH", "^422 .*levels deep")
def applied_depth(trial: Trial, size: int) -> Response:
    """`managedFields` repeats the nesting five levels down."""
    body = trial.named({"apiVersion": f"{trial.name}.example.com/v1", "kind": "Thing", "spec": nested(size - 5)})
    return trial.patch(trial.custom(), body, "application/apply-patch+yaml", "?fieldManager=m")


@case("api:BODY_BYTES_MAX", "^422 .*have the same name")
def repeated_merge_key_bytes(trial: Trial, size: int) -> Response:
    """Each repetition is charged the size of the container as the element before has left it."""
    templates = f"{CORE}/podtemplates"
    trial.create(templates, {"template": {"spec": {"containers": [{"name": "first", "image": "i"}]}}}).ok()

    def container(length: int) -> Object:
        return {"name": "c", "image": "i" * (length - len(compact({"name": "c", "image": ""})))}

    repeats, rest = divmod(size, 10_000)
    containers = [container(rest), container(10_000), *[{"name": "c"}] * repeats]
    return trial.patch(templates, {"template": {"spec": {"containers": containers}}}, STRATEGIC_PATCH)


def remove_keys(trial: Trial, media: str, size: int) -> Response:
    """Empties about the largest map that can be stored. With quadratic work, that misses the deadline."""
    keys = [f"{index:05x}" for index in range(140_000)]
    trial.create(CONFIG_MAPS, {"data": dict.fromkeys(keys, "")}).ok()
    return trial.patch(CONFIG_MAPS, compact({"data": dict.fromkeys(keys)}).ljust(size), media)


@case("apiserver:BODY_BYTES", "^413")
def merge_patch_bytes(trial: Trial, size: int) -> Response:
    return remove_keys(trial, MERGE_PATCH, size)


@case("apiserver:BODY_BYTES", "^413")
def strategic_patch_bytes(trial: Trial, size: int) -> Response:
    return remove_keys(trial, STRATEGIC_PATCH, size)
