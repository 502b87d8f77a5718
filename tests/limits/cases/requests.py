"""HTTP requests, selectors, the decoders of bodies, and the administration routes."""

from inventory import value
from servers import Response, compact, until
from trials import CORE, Object, Trial, case, count_values, nested

CONFIG_MAPS = f"{CORE}/configmaps"
YAML = "application/yaml"
LONG_TEXT = "x" * 1_000_000
# An empty container decodes to three values.
CONTAINERS = value("api:VALUES_MAX") // 3


@case("apiserver:BODY_BYTES api:BODY_BYTES_MAX", "^413 .*limit is")
def body_bytes(trial: Trial, size: int) -> Response:
    return trial.create(CONFIG_MAPS, compact(trial.named({})).ljust(size))


def create_invalid_pod(trial: Trial, pod: Object, size: int = 0) -> str:
    """Passing a limit here means reaching validation, within the memory cap."""
    until("pods are admitted", lambda: trial.server.request("GET", f"{CORE}/serviceaccounts/default").code == 200)
    response = trial.create(f"{CORE}/pods", compact(trial.named(pod)).ljust(size))
    return "" if response.code == 422 else response.refusal


# The server copies these texts into each item of a list, before it validates them.
@case("apiserver:BODY_BYTES", "^413")
def copied_label(trial: Trial, size: int) -> str:
    constraint = {"labelSelector": {}, "matchLabelKeys": ["a"] * 2000}
    return create_invalid_pod(trial, {"metadata": {"labels": {"a": LONG_TEXT}}, "spec": {"topologySpreadConstraints": [constraint]}}, size)


@case("apiserver:BODY_BYTES", "^413")
def copied_apparmor_profile(trial: Trial, size: int) -> str:
    annotations = {"container.apparmor.security.beta.kubernetes.io/c": f"localhost/{LONG_TEXT}"}
    return create_invalid_pod(trial, {"metadata": {"annotations": annotations}, "spec": {"containers": [{"name": "c"}] * 2000}}, size)


@case("apiserver:BODY_BYTES", "^413")
def copied_token_volume_name(trial: Trial, size: int) -> str:
    volume = {"name": f"kube-api-access-{LONG_TEXT}", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}}
    return create_invalid_pod(trial, {"spec": {"volumes": [volume], "containers": [{}] * 2000}}, size)


@case("apiserver:URI_BYTES", "^400 .*path is too long")
def path_bytes(trial: Trial, size: int) -> str:
    response = trial.server.request("GET", f"{CONFIG_MAPS}/".ljust(size, "x"))
    return "" if response.code == 404 else response.refusal


@case("apiserver:HEADER_BYTES", "^431")
def label_selector_bytes(trial: Trial, size: int) -> Response:
    """Selectors have no limit of their own."""
    selector = ",".join(f"!k{index:05}" for index in range(size // 8 - 20))
    return trial.server.send_head(f"GET {CONFIG_MAPS}?labelSelector={selector} HTTP/1.1\r\nHost: a\r\nPadding: ", size)


@case("apiserver:HEADER_BYTES", "^431")
def field_selector_bytes(trial: Trial, size: int) -> Response:
    selector = ",".join(f"metadata.name!={index:04}" for index in range(size // 20 - 8))
    return trial.server.send_head(f"GET {CONFIG_MAPS}?fieldSelector={selector} HTTP/1.1\r\nHost: a\r\nPadding: ", size)


@case("api/src/names.rs:LABEL_MAX", "^400 .*no more than")
def selector_value_bytes(trial: Trial, size: int) -> Response:
    return trial.server.request("GET", f"{CONFIG_MAPS}?labelSelector=a={'x' * size}")


@case("apiserver:FIELD_MANAGER_BYTES", "^422 .*fieldManager")
def field_manager_bytes(trial: Trial, size: int) -> Response:
    return trial.create(CONFIG_MAPS, {}, query=f"?fieldManager={'m' * size}")


@case("api:DEPTH_MAX", "^400 .*recursion limit")
def json_depth(trial: Trial, size: int) -> Response:
    """The JSON parser allows one level less than the limit."""
    return trial.create(CONFIG_MAPS, {"unknown": nested(size - 2)})


@case("api:DEPTH_MAX", "^400 .*[dD]epth")
def yaml_depth(trial: Trial, size: int) -> Response:
    return trial.create(CONFIG_MAPS, {"unknown": nested(size - 1)}, YAML)


@case("api:VALUES_MAX", r"^400 .*more than \d+ values")
def json_values(trial: Trial, size: int) -> Response:
    return trial.create(CONFIG_MAPS, {"unknown": [0] * (size - count_values(trial.named({})) - 1)})


@case("api:VALUES_MAX", r"^400 .*more than \d+ values")
def yaml_values(trial: Trial, size: int) -> Response:
    return trial.create(CONFIG_MAPS, {"unknown": [0] * (size - count_values(trial.named({})) - 1)}, YAML)


@case("api:VALUES_MAX", r"^400 .*more than \d+ values", search=range(CONTAINERS - 2, CONTAINERS + 3))
def empty_containers(trial: Trial, size: int) -> str:
    return create_invalid_pod(trial, {"spec": {"containers": [{}] * size}})


@case("api:YAML_ALIASES_MAX", "^400 .*[aA]lias")
def yaml_aliases(trial: Trial, size: int) -> Response:
    data = "".join(f"  k{index}: *name\n" for index in range(size))
    return trial.create(CONFIG_MAPS, f"metadata: {{name: &name {trial.name}}}\ndata:\n{data}".encode(), YAML)


@case("api:YAML_ALIASES_MAX", "^400 .*[aA]nchor")
def yaml_anchors(trial: Trial, size: int) -> Response:
    data = "".join(f"  k{index}: &a{index} x\n" for index in range(size))
    return trial.create(CONFIG_MAPS, f"metadata: {{name: {trial.name}}}\ndata:\n{data}".encode(), YAML)


@case("api:BODY_BYTES_MAX", "^400 .*[sS]calar")
def yaml_expanded_bytes(trial: Trial, size: int) -> Response:
    copies, rest = divmod(size - len(f"metadatanameunknown{trial.name}"), 10_000)
    items = [f"&a {'x' * 10_000}", *["*a"] * (copies - 1), "x" * rest]
    return trial.create(CONFIG_MAPS, f"metadata: {{name: {trial.name}}}\nunknown: [{', '.join(items)}]".encode(), YAML)


@case("cmd/src/server/admin/mod.rs:REQUEST_BYTES", "^413")
def admin_body_bytes(trial: Trial, size: int) -> Response:
    return add_user(trial, trial.name, size)


@case("", "^400 .*a name has 1 to 128 bytes", search=range(126, 131))
def user_name_bytes(trial: Trial, size: int) -> Response:
    return add_user(trial, "u" * size, 0)


def add_user(trial: Trial, name: str, body_size: int) -> Response:
    users = "/pintle/v1/cluster/users"
    user = {"name": name, "role": "view", "namespaces": [], "lifetime": {"seconds": 3600}}
    response = trial.server.request("POST", users, compact(user).ljust(body_size))

    def check() -> None:
        is_listed = compact(name) in trial.server.request("GET", users).ok()
        assert is_listed == (not response.refusal), "the list of users contradicts the response"

    trial.after_restart.append(check)
    return response
