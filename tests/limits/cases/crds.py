"""CRDs: schemas, patterns, defaults and printer columns."""

from readback import TABLE
from servers import Response
from trials import FREE_FORM, Object, Trial, case


def list_of(items: Object) -> Object:
    return {"type": "array", "items": items}


def object_of(**properties: Object) -> Object:
    return {"type": "object", "properties": properties}


@case("api/crd:SCHEMA_DEPTH_MAX", "^422 .*nested more than")
def schema_depth(trial: Trial, size: int) -> Response:
    schema: Object = {"type": "string"}
    for _ in range(size - 1):
        schema = list_of(schema)
    return trial.define(schema)


@case("api/crd:SELECTABLE_FIELDS_MAX", "^422 .*Too many")
def selectable_fields(trial: Trial, size: int) -> Response:
    fields = {f"f{index}": {"type": "string"} for index in range(size)}
    return trial.define(object_of(**fields), selectableFields=[{"jsonPath": f".spec.{name}"} for name in fields])


@case("api/crd:VALIDATION_STEPS_MAX", "^422 .*validation was aborted")
def validation_steps(trial: Trial, size: int) -> Response:
    schema = object_of(costly=list_of({"type": "boolean", "allOf": [{}] * 999}), cheap=list_of({"type": "boolean"}))
    # The object, its spec and both lists take one step each.
    costly, cheap = divmod(size - 4, 1000)
    return trial.create(trial.custom(schema), {"spec": {"costly": [True] * costly, "cheap": [True] * cheap}})


def create_defaulted(trial: Trial, thousand: object, one: object, size: int) -> str:
    """An object with that many defaults is too large to be stored, so passing this limit means reaching that one."""
    schema = object_of(large=list_of({**FREE_FORM, "default": thousand}), small=list_of({**FREE_FORM, "default": one}))
    response = trial.create(trial.custom(schema), {"spec": {"large": [None] * (size // 1000), "small": [None] * (size % 1000)}})
    return "" if response.code == 413 else response.refusal


@case("api/crd:DEFAULT_VALUES_MAX", "^422 .*the defaults of the object")
def default_values(trial: Trial, size: int) -> str:
    return create_defaulted(trial, [0] * 999, 0, size)


@case("api/crd:DEFAULT_BYTES_MAX", "^422 .*the defaults of the object")
def default_bytes(trial: Trial, size: int) -> str:
    return create_defaulted(trial, "x" * 1000, "x", size)


def cell(trial: Trial, path: str, spec: object) -> object:
    collection = trial.custom(additionalPrinterColumns=[{"name": "A", "type": "string", "jsonPath": path}])
    trial.create(collection, {"spec": spec}).ok()
    return trial.server.request("GET", collection, accept=TABLE).json()["rows"][0]["cells"][-1]


@case("api/crd:CELL_BYTES_MAX", "truncated")
def cell_bytes(trial: Trial, size: int) -> str:
    return "" if cell(trial, ".spec", "x" * size) == "x" * size else "truncated"


@case("api/crd:PATH_RESULTS_MAX", "empty")
def column_results(trial: Trial, size: int) -> str:
    return "" if cell(trial, ".spec[*]", ["x"] * size) else "empty"


@case("api:PATTERN_LENGTH_MAX", "^422 .*longer than")
def pattern_length(trial: Trial, size: int) -> Response:
    return trial.define({"type": "string", "pattern": "a" * size})


@case("api:PATTERN_REPEAT_MAX", "^422 .*invalid repeat count")
def pattern_repeats(trial: Trial, size: int) -> Response:
    return trial.define({"type": "string", "pattern": f"a{{{size}}}"})


@case("api:PATTERN_WEIGHT_MAX", "^422 .*Unicode classes")
def pattern_weight(trial: Trial, size: int) -> Response:
    return trial.define({"type": "string", "pattern": "[" + r"\pL" * size + "]"})


@case("api:PATTERN_BYTES_MAX", "^422 .*expression too large", search=range(1, 512))
def compiled_pattern_bytes(trial: Trial, size: int) -> Response:
    return trial.define({"type": "string", "pattern": rf"\pL{{{size}}}"})
