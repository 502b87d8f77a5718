"""The annotations and paths of one Ingress. Beyond a limit it is stored, with a warning about what is not served."""

from servers import until
from trials import Trial, case

NETWORKING = "/apis/networking.k8s.io/v1"
REGEX = {"use-regex": "true"}


def warnings(trial: Trial, annotations: dict[str, str], paths: list[str]) -> str:
    until("the IngressClass exists", lambda: trial.server.request("GET", f"{NETWORKING}/ingressclasses/pintle").code == 200)
    # Each has its own namespace, and so its own budget.
    trial.server.request("POST", "/api/v1/namespaces", {"metadata": {"name": trial.name}}).ok()

    backend = {"service": {"name": "web", "port": {"number": 80}}}
    routes = [{"path": path, "pathType": "ImplementationSpecific", "backend": backend} for path in paths]
    response = trial.create(f"{NETWORKING}/namespaces/{trial.name}/ingresses", {
        "metadata": {"annotations": {f"nginx.ingress.kubernetes.io/{name}": text for name, text in annotations.items()}},
        "spec": {"ingressClassName": "pintle", "rules": [{"host": f"{trial.name}.example", "http": {"paths": routes}}]},
    })
    return response.refusal or response.warnings


@case("api:INGRESS_PATTERNS_MAX", r"at most \d+ regular expressions")
def ingress_patterns(trial: Trial, size: int) -> str:
    return warnings(trial, REGEX, [f"/{index}/(.*)" for index in range(size)])


@case("api:INGRESS_PATTERN_BYTES_MAX", "too large", search=range(1, 1000))
def ingress_pattern_bytes(trial: Trial, size: int) -> str:
    return warnings(trial, REGEX, [f"/.{{{size}}}"])


@case("api:INGRESS_ANNOTATION_BYTES_MAX", r"at most \d+ bytes")
def ingress_annotation_bytes(trial: Trial, size: int) -> str:
    return warnings(trial, {"app-root": "/".ljust(size, "x")}, ["/"])


@case("api:INGRESS_VARIABLES_MAX", r"at most \d+ variables")
def ingress_variables(trial: Trial, size: int) -> str:
    return warnings(trial, {"permanent-redirect": "https://a.example" + "/$host" * size}, ["/"])
