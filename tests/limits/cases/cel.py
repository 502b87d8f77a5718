"""CEL in validation rules, admission policies and device selectors."""

import math

from inventory import value
from servers import Response, until
from trials import CORE, Object, Trial, case, split

ADMISSION = "/apis/admissionregistration.k8s.io/v1"


def costing(cost: int) -> str:
    """A true expression with exactly this cost, estimated and actual. `contains` costs the product of a tenth of each length."""
    def text(units: int) -> str:
        return repr("a" * (10 * units - 5))

    side = math.isqrt(cost - 1) + 1
    products = [(side, cost // side), (cost % side, 1)]
    return " && ".join(f"{text(left)}.contains({text(right)})" for left, right in products if left)


def with_rules(*rules: str) -> Object:
    return {"type": "integer", "x-kubernetes-validations": [{"rule": rule, "message": "false"} for rule in rules]}


def evaluate(trial: Trial, *rules: str) -> Response:
    """Compiles the rules in a CRD, and runs them on an object."""
    defined = trial.define(with_rules(*rules))
    return defined if defined.refusal else trial.create(trial.served(), {"spec": 1})


@case("api/cel:EXPRESSION_CHARACTERS_MAX", "^422 .*size exceeds limit")
def expression_characters(trial: Trial, size: int) -> Response:
    return evaluate(trial, "'' != '".ljust(size - 1, "x") + "'")


@case("api/cel:DEPTH_MAX", "^422 .*recursion")
def expression_nesting(trial: Trial, size: int) -> Response:
    return evaluate(trial, "(" * (size - 1) + "true" + ")" * (size - 1))


@case("api/cel:DEPTH_MAX", "^422 .*recursion")
def operator_chain(trial: Trial, size: int) -> Response:
    return evaluate(trial, " + ".join(["self"] * size) + " > 0")


@case("api/cel:PLAN_DEPTH_MAX", "^422 .*recursion", search=range(1, 250))
def macro_nesting(trial: Trial, size: int) -> Response:
    return evaluate(trial, "[1].all(x, !" * size + str(size % 2 == 0).lower() + ")" * size)


@case("api/cel:EXPRESSION_COST_MAX", "^422 .*cost limit exceeded")
def expression_cost(trial: Trial, size: int) -> Response:
    return evaluate(trial, costing(size))


@case("api/cel:OBJECT_COST_MAX", "^422 .*cost budget")
def object_cost(trial: Trial, size: int) -> Response:
    return evaluate(trial, *map(costing, split(size, value("api/cel:EXPRESSION_COST_MAX"))))


@case("api/cel:RULE_ESTIMATE_MAX", "^422 .*estimated rule cost exceeds")
def rule_estimate(trial: Trial, size: int) -> Response:
    return trial.define(with_rules(costing(size)))


@case("api/cel:DEFINITION_ESTIMATE_MAX", "^422 .*cost total")
def definition_estimate(trial: Trial, size: int) -> Response:
    return trial.define(with_rules(*map(costing, split(size, value("api/cel:RULE_ESTIMATE_MAX")))))


def admit(trial: Trial, **spec: object) -> Response:
    """Creates a policy, and a ConfigMap that it applies to."""
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"], "resourceNames": [trial.name]}
    policy: Object = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "!has(object.data)"}], **spec}
    created = trial.create(f"{ADMISSION}/validatingadmissionpolicies", {"spec": policy})
    if created.refusal:
        return created

    trial.create(f"{ADMISSION}/validatingadmissionpolicybindings", {"spec": {"policyName": trial.name, "validationActions": ["Deny"]}}).ok()
    denied = trial.named({"data": {"a": "b"}})
    until("the policy applies", lambda: trial.server.request("POST", f"{CORE}/configmaps?dryRun=All", denied).refusal)
    return trial.create(f"{CORE}/configmaps", {})


@case("apiserver:POLICY_VARIABLES", "^422 .*Too many")
def policy_variables(trial: Trial, size: int) -> Response:
    return admit(trial, variables=[{"name": f"v{index}", "expression": "1"} for index in range(size)])


@case("api/cel:MATCH_CONDITIONS_COST_MAX", "^422 .*cost budget")
def match_conditions_cost(trial: Trial, size: int) -> Response:
    costs = split(size, value("api/cel:EXPRESSION_COST_MAX"))
    return admit(trial, matchConditions=[{"name": f"c{index}", "expression": costing(cost)} for index, cost in enumerate(costs)])


def device_class(trial: Trial, selectors: list[str]) -> Response:
    return trial.create("/apis/resource.k8s.io/v1/deviceclasses", {"spec": {"selectors": [{"cel": {"expression": text}} for text in selectors]}})


@case("scheduler/src/plugins/devices:SELECTOR_BYTES", "^422 .*Too long")
def device_selector_bytes(trial: Trial, size: int) -> Response:
    return device_class(trial, ["true".ljust(size)])


@case("scheduler/src/plugins/devices:RULES", "^422 .*Too many")
def device_selectors(trial: Trial, size: int) -> Response:
    return device_class(trial, ["true"] * size)


@case("scheduler/src/plugins/devices:CHOICES", "^422 .*Too many")
def device_choices(trial: Trial, size: int) -> Response:
    request = {"name": "r", "firstAvailable": [{"name": f"c{index}", "deviceClassName": "a"} for index in range(size)]}
    return trial.create("/apis/resource.k8s.io/v1/namespaces/default/resourceclaims", {"spec": {"devices": {"requests": [request]}}})
