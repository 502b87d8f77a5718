"""Recording and alerting rules. Their ConfigMap is always stored, and the rules API reports what is refused."""

import json

from servers import until
from trials import Object, Trial, case

COLLECTOR = "observability/collector"
ALERT = {"alert": "A", "expr": "vector(1)"}


def report(trial: Trial) -> Object:
    def find() -> Object | None:
        response = trial.server.request("GET", "/pintle/v1/prometheus/api/v1/rules")
        groups = [] if response.refusal else response.json()["data"]["groups"]
        return next((group for group in groups if group["file"].startswith(f"{trial.name}/")), None)
    return until("the rules are evaluated", find)


def errors(trial: Trial) -> str:
    group = report(trial)
    return group["lastError"] + "".join(rule["lastError"] for rule in group["rules"])


def load(trial: Trial, rules: list[Object], group: str = "g", file_size: int = 0) -> str:
    """Loads a rule file into a namespace of its own, and returns its errors."""
    trial.server.request("POST", "/api/v1/namespaces", {"metadata": {"name": trial.name}}).ok()
    text = json.dumps({"groups": [{"name": group, "interval": "1h", "rules": rules}]}).ljust(file_size)
    trial.create(f"/api/v1/namespaces/{trial.name}/configmaps", {"metadata": {"labels": {"pintle.io/rules": "true"}}, "data": {"a": text}}).ok()
    before = errors(trial)

    def check() -> None:
        assert errors(trial) == before, f"the errors have changed to {errors(trial)!r}"

    trial.after_restart.append(check)
    return before


@case(f"{COLLECTOR}:RULE_NAME_BYTES", "name is too long")
def rule_name_bytes(trial: Trial, size: int) -> str:
    return load(trial, [{"record": "r" * size, "expr": "vector(1)"}])


@case(f"{COLLECTOR}:RULE_NAME_BYTES", "too long")
def group_name_bytes(trial: Trial, size: int) -> str:
    return load(trial, [ALERT], group="g" * size)


@case(f"{COLLECTOR}:RULE_FIELDS", "too many labels")
def rule_fields(trial: Trial, size: int) -> str:
    return load(trial, [{**ALERT, "labels": {f"l{index}": "x" for index in range(size)}}])


def expand(trial: Trial, template: str) -> str:
    refusal = load(trial, [{**ALERT, "annotations": {"a": template}}])
    assert not refusal, refusal
    return report(trial)["rules"][0]["alerts"][0]["annotations"]["a"]


@case(f"{COLLECTOR}:ANNOTATION_BYTES", "truncated")
def rule_annotation_bytes(trial: Trial, size: int) -> str:
    return "" if expand(trial, "x" * size) == "x" * size else "truncated"


@case(f"{COLLECTOR}:TEMPLATE_DEPTH", "{{ if")
def template_depth(trial: Trial, size: int) -> str:
    """An action that is not run stays in the text."""
    return expand(trial, "{{ if $value }}" * size + "{{ end }}" * size)


@case(f"{COLLECTOR}:RULE_ALERTS", "only its first")
def rule_alerts(trial: Trial, size: int) -> str:
    return load(trial, [{**ALERT, "expr": f'last_over_time(count_values("v", vector(time()))[{size}s:1s] @ 1000000)'}])


@case(f"{COLLECTOR}:RULES", r"at most \d+ rules")
def namespace_rules(trial: Trial, size: int) -> str:
    return load(trial, [{"record": f"r{index}", "expr": "vector(1)"} for index in range(size)])


@case(f"{COLLECTOR}:RULE_FILES_BYTES", "rule files of a namespace")
def rule_files_bytes(trial: Trial, size: int) -> str:
    return load(trial, [ALERT], file_size=size - len(f"{trial.name}/{trial.name}/a"))
