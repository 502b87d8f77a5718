"""Upstream's bounds on single fields, which api/src/validate checks."""

import base64
import subprocess
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

from common import ROOT
from inventory import VALIDATION
from libraries import yaml
from servers import Response
from trials import CORE, MERGE_PATCH, Attempt, Object, Trial, case

# The collection, the object, and optionally a status to set afterwards.
Input = tuple[str, Object] | tuple[str, Object, Object]
CONTAINER: Object = {"name": "c", "image": "i"}
TIME = "2026-01-01T00:00:00Z"
DAY = 86_400
DRIVER = "example.com"
ADMISSION = "/apis/admissionregistration.k8s.io/v1"
CERTIFICATES = "/apis/certificates.k8s.io/v1"
POD_CERTIFICATES = f"{CERTIFICATES}/namespaces/default/podcertificaterequests"
FLOW_CONTROL = "/apis/flowcontrol.apiserver.k8s.io/v1"
RESOURCE = "/apis/resource.k8s.io/v1"
STORAGE = "/apis/storage.k8s.io/v1"
UNUSED_RULE = {"apiGroups": ["unused.example.com"], "apiVersions": ["v1"], "resources": ["things"], "operations": ["CREATE"]}


def creating(name: str, make: Callable[[int], Input]) -> Attempt:
    def attempt(trial: Trial, size: int) -> Response:
        collection, body, *status = make(size)
        response = trial.create(collection, body)
        if not status:
            return response
        response.ok()
        return trial.patch(collection, {"status": status[0]}, MERGE_PATCH, "/status")

    attempt.__name__ = name
    return attempt


def bound(limit: str, field: str, make: Callable[[int], Input], is_minimum: bool = False) -> None:
    """Registers a case for `MODULE:CONSTANT`, whose refusal must name `field`."""
    module, constant = limit.split(":")
    name = f"{module.replace('/', '_')}_{constant.removesuffix('_MAX')}".lower()
    case(f"{VALIDATION}/{module}.rs:{constant}", f"^422 .*{field}", is_minimum=is_minimum)(creating(name, make))


def literal(name: str, field: str, make: Callable[[int], Input], least: int | None = None, most: int | None = None) -> None:
    """Like `bound`, for the ends of a range that has no constants."""
    if least is not None:
        case(least, f"^422 .*{field}", is_minimum=True)(creating(f"least_{name}", make))
    if most is not None:
        case(most, f"^422 .*{field}")(creating(f"most_{name}", make))


def namespaced(version: str, resource: str) -> str:
    return f"/apis/{version}/namespaces/default/{resource}"


def names(count: int) -> list[str]:
    return [f"n{index}" for index in range(count)]


def named(count: int, **fields: Any) -> list[Object]:
    return [{"name": name, **fields} for name in names(count)]


def addresses(count: int) -> list[str]:
    return [f"192.0.2.{index + 1}" for index in range(count)]


def domain(size: int) -> str:
    return ("abcdefghi." * size)[:size - 1] + "x"


def conditions(count: int, **fields: str) -> list[Object]:
    return [{"type": name, "status": "True", "reason": "R", "message": "", "lastTransitionTime": TIME, **fields} for name in names(count)]


def pod(**spec: Any) -> Input:
    return f"{CORE}/podtemplates", {"template": {"spec": {"containers": [CONTAINER], **spec}}}


def restart_rules(rules: int, codes: int) -> Input:
    rule = {"action": "Restart", "exitCodes": {"operator": "In", "values": list(range(codes))}}
    return pod(containers=[{**CONTAINER, "restartPolicy": "Never", "restartPolicyRules": [rule] * rules}])


def windows(**options: str) -> Input:
    return pod(securityContext={"windowsOptions": options})


def iscsi(size: int) -> Input:
    """The interface is named `VOLUME:PORTAL`."""
    name = "iqn.2001-04.com.example:a"
    return pod(volumes=[{"name": "v", "iscsi": {"targetPortal": "x" * (size - 2), "iqn": name, "initiatorName": name, "lun": 0}}])


bound("pod:DNS_NAMESERVERS_MAX", "nameservers", lambda n: pod(dnsConfig={"nameservers": addresses(n)}))
bound("pod:DNS_SEARCHES_MAX", "searches", lambda n: pod(dnsConfig={"searches": names(n)}))
bound("pod:DNS_SEARCH_CHARACTERS_MAX", "searches", lambda n: pod(dnsConfig={"searches": [domain(99)] * (n // 100) + [domain(n % 100)]}))
bound("pod:HOSTNAME_BYTES_MAX", "hostnameOverride", lambda n: pod(hostnameOverride=domain(n)))
bound("container:RESTART_RULES_MAX", "restartPolicyRules", lambda n: restart_rules(n, 1))
bound("container:EXIT_CODES_MAX", "exitCodes", lambda n: restart_rules(1, n))
bound("security:ID_MAX", "runAsUser", lambda n: pod(securityContext={"runAsUser": n}))
bound("security:APPARMOR_NAME_BYTES_MAX", "localhostProfile",
      lambda n: pod(securityContext={"appArmorProfile": {"type": "Localhost", "localhostProfile": "x" * n}}))
bound("operating_system:CREDENTIAL_SPEC_KIB_MAX", "gmsaCredentialSpec", lambda n: windows(gmsaCredentialSpec="x" * 1024 * n))
bound("operating_system:DOMAIN_BYTES_MAX", "runAsUserName", lambda n: windows(runAsUserName=domain(n) + "\\u"))
bound("operating_system:USER_BYTES_MAX", "runAsUserName", lambda n: windows(runAsUserName="x" * n))
bound("volume_source:ISCSI_INTERFACE_BYTES_MAX", "volumes", iscsi)
bound("volume_source:QUOBYTE_TENANT_BYTES_MAX", "tenant",
      lambda n: pod(volumes=named(1, quobyte={"registry": "a:1", "volume": "v", "tenant": "x" * n})))


def preferred_nodes(weight: int) -> Input:
    term = {"weight": weight, "preference": {"matchExpressions": [{"key": "a", "operator": "Exists"}]}}
    return pod(affinity={"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [term]}})


def volume(**source: Object) -> Input:
    return pod(volumes=named(1, **source))


def token_volume(seconds: int) -> Input:
    return volume(projected={"sources": [{"serviceAccountToken": {"path": "token", "expirationSeconds": seconds}}]})


literal("affinity_weight", "weight", preferred_nodes, 1, 100)
literal("container_port", "containerPort", lambda n: pod(containers=[{**CONTAINER, "ports": [{"containerPort": n}]}]), 1, 65_535)
literal("deadline_seconds", "activeDeadlineSeconds", lambda n: pod(activeDeadlineSeconds=n), 1, 2**31 - 1)
literal("sysctl_name_bytes", "sysctls", lambda n: pod(securityContext={"sysctls": [{"name": domain(n), "value": "1"}]}), most=253)
# With an underscore, it is not a DNS name.
literal("netbios_domain_bytes", "runAsUserName", lambda n: windows(runAsUserName="_" * n + "\\u"), 1, 15)
literal("file_mode", "defaultMode", lambda n: volume(secret={"secretName": "s", "defaultMode": n}), 0, 0o777)
literal("token_seconds", "expirationSeconds", token_volume, 600, 2**32)
literal("disk_partition", "partition", lambda n: volume(gcePersistentDisk={"pdName": "d", "partition": n}), most=255)
literal("iscsi_lun", "lun", lambda n: volume(iscsi={"targetPortal": "p", "iqn": "iqn.2001-04.com.example:a", "lun": n}), 0, 255)
literal("fibre_channel_lun", "lun", lambda n: volume(fc={"targetWWNs": ["w"], "lun": n}), 0, 255)


def job(**spec: Any) -> Input:
    template = {"spec": {"containers": [CONTAINER], "restartPolicy": "Never"}}
    return namespaced("batch/v1", "jobs"), {"spec": {"suspend": True, "template": template, **spec}}


def indexed_job(**spec: Any) -> Input:
    return job(completionMode="Indexed", completions=200_000, **spec)


def failure_rules(count: int, **rule: Any) -> Input:
    return job(podFailurePolicy={"rules": [{"action": "Ignore", **rule}] * count})


def cron_job(name: str) -> Input:
    return namespaced("batch/v1", "cronjobs"), {"metadata": {"name": name}, "spec": {"schedule": "@daily", "suspend": True, "jobTemplate": job()[1]}}


def autoscaler(window: int, period: int) -> Input:
    rules = {"stabilizationWindowSeconds": window, "policies": [{"type": "Pods", "value": 1, "periodSeconds": period}]}
    spec = {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "maxReplicas": 1, "behavior": {"scaleUp": rules}}
    return namespaced("autoscaling/v2", "horizontalpodautoscalers"), {"spec": spec}


bound("batch/mod:CRON_JOB_NAME_MAX", "metadata.name", lambda n: cron_job("x" * n))
bound("batch/mod:INDEXED_MAX", "parallelism", lambda n: indexed_job(parallelism=n))
bound("batch/mod:FEW_OF_MANY", "maxFailedIndexes", lambda n: indexed_job(backoffLimitPerIndex=1, maxFailedIndexes=n))
bound("batch/mod:MANAGER_MAX", "managedBy", lambda n: job(managedBy="example.com/".ljust(n, "x")))
bound("batch/policy:RULES_MAX", "rules", lambda n: failure_rules(n, onPodConditions=[{"type": "A"}]))
bound("batch/policy:CONDITIONS_MAX", "onPodConditions", lambda n: failure_rules(1, onPodConditions=[{"type": "A"}] * n))
bound("batch/policy:EXIT_CODES_MAX", "onExitCodes", lambda n: failure_rules(1, onExitCodes={"operator": "NotIn", "values": list(range(n))}))
bound("batch/policy:INDEXES_MAX", "succeededIndexes", lambda n: indexed_job(successPolicy={"rules": [{"succeededIndexes": "0" * n}]}))
bound("autoscaler:WINDOW_MAX", "stabilizationWindowSeconds", lambda n: autoscaler(n, 1))
bound("autoscaler:PERIOD_MAX", "periodSeconds", lambda n: autoscaler(1, n))


def endpoint_slice(**fields: Any) -> Input:
    return namespaced("discovery.k8s.io/v1", "endpointslices"), {"addressType": "IPv4", **fields}


def service(**spec: Any) -> tuple[str, Object]:
    return f"{CORE}/services", {"spec": {"ports": [{"port": 80}], **spec}}


def event(**fields: Any) -> Input:
    required = {"type": "Normal", "reason": "R", "action": "A", "reportingController": "example.com/c", "reportingInstance": "i"}
    return namespaced("events.k8s.io/v1", "events"), {"eventTime": "2026-01-01T00:00:00.000000Z", **required, **fields}


def budget_condition(**fields: str) -> Input:
    return namespaced("policy/v1", "poddisruptionbudgets"), {"spec": {}}, {"conditions": conditions(1, **fields)}


bound("endpoints:SLICE_ENDPOINTS_MAX", "endpoints: Too many", lambda n: endpoint_slice(endpoints=[{"addresses": addresses(1)}] * n))
bound("endpoints:SLICE_PORTS_MAX", "ports", lambda n: endpoint_slice(ports=named(n)))
bound("endpoints:ENDPOINT_ADDRESSES_MAX", "addresses: Too many", lambda n: endpoint_slice(endpoints=[{"addresses": addresses(n)}]))
bound("endpoints:HINTS_MAX", "forZones", lambda n: endpoint_slice(endpoints=[{"addresses": addresses(1), "hints": {"forZones": named(n)}}]))
bound("service:AFFINITY_SECONDS_MAX", "timeoutSeconds",
      lambda n: service(sessionAffinity="ClientIP", sessionAffinityConfig={"clientIP": {"timeoutSeconds": n}}))
bound("ingress:CONTROLLER_BYTES_MAX", "spec.controller",
      lambda n: ("/apis/networking.k8s.io/v1/ingressclasses", {"spec": {"controller": "example.com/".ljust(n, "x")}}))
bound("event:NOTE_BYTES_MAX", "message: ", lambda n: event(note="x" * n))
bound("event:WORD_BYTES_MAX", "action", lambda n: event(action="x" * n))
bound("conditions:REASON_BYTES_MAX", "reason: Too long", lambda n: budget_condition(reason="x" * n))
bound("conditions:MESSAGE_BYTES_MAX", "message: Too long", lambda n: budget_condition(message="x" * n))
bound("core:SYSTEM_PRIORITY_MIN", "value", lambda n: ("/apis/scheduling.k8s.io/v1/priorityclasses", {"value": n}))


def network_policy(types: int) -> Input:
    return namespaced("networking.k8s.io/v1", "networkpolicies"), {"spec": {"podSelector": {}, "policyTypes": ["Ingress", "Egress", "Egress"][:types]}}


def service_cidr(ranges: int) -> Input:
    return "/apis/networking.k8s.io/v1/servicecidrs", {"spec": {"cidrs": ["192.0.2.0/24", "2001:db8::/112", "198.51.100.0/24"][:ranges]}}


literal("policy_types", "more than two policyTypes", network_policy, most=2)
literal("service_ranges", "up to 2 values", service_cidr, most=2)
literal("series_count", "series.count", lambda n: event(series={"count": n, "lastObservedTime": "2026-01-01T00:00:00.000000Z"}), least=2)
literal("percentage", "maxUnavailable", lambda n: (namespaced("policy/v1", "poddisruptionbudgets"), {"spec": {"maxUnavailable": f"{n}%"}}), 0, 100)


def storage_class(parameters: Object) -> Input:
    return f"{STORAGE}/storageclasses", {"provisioner": DRIVER, "parameters": parameters}


def attach_error(**error: Any) -> Input:
    spec = {"attacher": DRIVER, "nodeName": "n", "source": {"persistentVolumeName": "v"}}
    return f"{STORAGE}/volumeattachments", {"spec": spec}, {"attachError": error}


bound("csi:PARAMETERS_MAX", "parameters: Too long", lambda n: storage_class(dict.fromkeys(names(n), "x")))
bound("csi:MAP_BYTES_MAX", "parameters", lambda n: storage_class({"a": "x" * (n - 1)}))
bound("csi:ERROR_BYTES_MAX", "attachError", lambda n: attach_error(message="x" * n))
bound("csi:NODE_ID_BYTES_MAX", "nodeID", lambda n: (f"{STORAGE}/csinodes", {"spec": {"drivers": named(1, nodeID="x" * n)}}))
bound("csi:UPDATE_PERIOD_SECONDS_MIN", "nodeAllocatableUpdatePeriodSeconds",
      lambda n: (f"{STORAGE}/csidrivers", {"spec": {"nodeAllocatableUpdatePeriodSeconds": n}}), is_minimum=True)
literal("attach_error_code", "errorCode", lambda n: attach_error(errorCode=n), least=0)


def policy(annotations: int = 1, expression: str = "'a'", **spec: Any) -> Input:
    spec["auditAnnotations"] = [{"key": name, "valueExpression": expression} for name in names(annotations)]
    return f"{ADMISSION}/validatingadmissionpolicies", {"spec": {"matchConstraints": {"resourceRules": [UNUSED_RULE]}, **spec}}


def api_service(group_priority: int, version_priority: int) -> Input:
    group = f"g{group_priority}-{version_priority}.example.com"
    spec = {"group": group, "version": "v1", "groupPriorityMinimum": group_priority, "versionPriority": version_priority}
    return "/apis/apiregistration.k8s.io/v1/apiservices", {"metadata": {"name": f"v1.{group}"}, "spec": spec}


def priority_level(queues: int = 1, hand: int = 1, **fields: int) -> Input:
    response = {"type": "Queue", "queuing": {"queues": queues, "handSize": hand}}
    return f"{FLOW_CONTROL}/prioritylevelconfigurations", {"spec": {"type": "Limited", "limited": {"limitResponse": response, **fields}}}


def webhook(port: int = 443, **fields: Any) -> Input:
    """It has no rules, so it is never called."""
    client = {"service": {"namespace": "default", "name": "absent", "port": port}}
    required = {"name": "a.example.com", "clientConfig": client, "admissionReviewVersions": ["v1"], "sideEffects": "None"}
    return f"{ADMISSION}/validatingwebhookconfigurations", {"webhooks": [{**required, **fields}]}


def aggregated_service(port: int) -> Input:
    group = f"port-{port}.example.com"
    backend = {"namespace": "default", "name": "absent", "port": port}
    spec = {"group": group, "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1, "service": backend}
    return "/apis/apiregistration.k8s.io/v1/apiservices", {"metadata": {"name": f"v1.{group}"}, "spec": spec}


bound("policy:ANNOTATIONS_MAX", "auditAnnotations", policy)
bound("policy:ANNOTATION_EXPRESSION_MAX", "valueExpression", lambda n: policy(expression=repr("x" * (n - 2))))
bound("webhook:CONDITIONS_MAX", "matchConditions", lambda n: policy(matchConditions=named(n, expression="true")))
bound("api_service:GROUP_PRIORITY_MAX", "groupPriorityMinimum", lambda n: api_service(n, 1))
bound("api_service:VERSION_PRIORITY_MAX", "versionPriority", lambda n: api_service(1, n))
bound("flow_control:QUEUES_MAX", "queuing.queues", priority_level)
bound("flow_control:PRECEDENCE_MAX", "matchingPrecedence",
      lambda n: (f"{FLOW_CONTROL}/flowschemas", {"spec": {"matchingPrecedence": n, "priorityLevelConfiguration": {"name": "catch-all"}}}))
# A hand of three takes three times the bits of a queue's index.
bound("flow_control:HASH_BITS", "entropy bits", lambda n: priority_level(int(2 ** (n / 3)), hand=3))
literal("lendable_percent", "lendablePercent", lambda n: priority_level(lendablePercent=n), 0, 100)
literal("webhook_seconds", "timeoutSeconds", lambda n: webhook(timeoutSeconds=n), 1, 30)
literal("webhook_name_segments", "three segments", lambda n: webhook(name=".".join(names(n))), least=3)
literal("webhook_port", "service.port", webhook, 1, 65_535)
literal("api_service_port", "service.port", aggregated_service, 1, 65_535)


def device_class(**spec: Any) -> Input:
    return f"{RESOURCE}/deviceclasses", {"spec": spec}


def resource_slice(**spec: Any) -> Input:
    pool = {"name": "p", "generation": 1, "resourceSliceCount": 1}
    return f"{RESOURCE}/resourceslices", {"spec": {"driver": DRIVER, "allNodes": True, "pool": pool, **spec}}


def device(**fields: Any) -> Input:
    return resource_slice(devices=named(1, **fields))


def counters(count: int) -> Object:
    return dict.fromkeys(names(count), {"value": "1"})


def taints(count: int) -> list[Object]:
    return [{"key": name, "effect": "NoSchedule"} for name in names(count)]


def valid_values(count: int) -> Input:
    values = {"default": "1", "validValues": [str(index + 1) for index in range(count)]}
    return device(allowMultipleAllocations=True, capacity={"a": {"value": "100", "requestPolicy": values}})


def claim(requests: list[Object]) -> tuple[str, Object]:
    return namespaced("resource.k8s.io/v1", "resourceclaims"), {"spec": {"devices": {"requests": requests}}}


def allocated(consumers: int = 1, configs: int = 0, **device_status: Any) -> Input:
    identity = {"driver": DRIVER, "pool": "p", "device": "d"}
    config = {"source": "FromClass", "opaque": {"driver": DRIVER, "parameters": {"a": 1}}}
    status = {
        "allocation": {"devices": {"results": [{"request": "n0", **identity}], "config": [config] * configs}},
        "reservedFor": [{"apiGroup": DRIVER, "resource": "things", "name": name, "uid": name} for name in names(consumers)],
        "devices": [{**identity, **device_status}],
    }
    collection, body = claim(named(1, exactly={"deviceClassName": "c"}))
    return collection, body, status


bound("devices/mod:SELECTORS_MAX", "spec.selectors", lambda n: device_class(selectors=[{"cel": {"expression": "true"}}] * n))
bound("devices/mod:TEXT_BYTES_MAX", "expression", lambda n: device_class(selectors=[{"cel": {"expression": "true".ljust(n)}}]))
bound("devices/mod:CONFIGS_MAX", "spec.config", lambda n: device_class(config=[{"opaque": {"driver": DRIVER, "parameters": {"a": 1}}}] * n))
bound("devices/mod:BINDING_CONDITIONS_MAX", "bindingConditions", lambda n: device(bindingConditions=names(n), bindingFailureConditions=["f"]))
bound("devices/mod:IDENTIFIER_BYTES_MAX", "attributes", lambda n: device(attributes={"x" * n: {"int": 1}}))
bound("devices/mod:RULE_CONDITIONS_MAX", "status.conditions",
      lambda n: (f"{RESOURCE}/devicetaintrules", {"spec": {"taint": taints(1)[0]}}, {"conditions": conditions(n)}))
bound("devices/slice:DEVICES_MAX", "spec.devices", lambda n: resource_slice(devices=named(n)))
bound("devices/slice:LARGE_DEVICES_MAX", "spec.devices", lambda n: resource_slice(devices=named(n, taints=taints(1))))
bound("devices/slice:PROPERTIES_MAX", "attributes and capacities", lambda n: device(capacity=counters(n)))
bound("devices/slice:ATTRIBUTE_BYTES_MAX", "attributes", lambda n: device(attributes={"a": {"string": "x" * n}}))
bound("devices/slice:ATTRIBUTE_VALUES_MAX", "attribute values", lambda n: device(attributes={"a": {"ints": list(range(n))}}))
bound("devices/slice:TAINTS_MAX", "taints: Too many", lambda n: device(taints=taints(n)))
bound("devices/slice:COUNTER_SETS_MAX", "sharedCounters", lambda n: resource_slice(sharedCounters=named(n, counters=counters(1))))
bound("devices/slice:COUNTERS_MAX", "counters: Too many", lambda n: resource_slice(sharedCounters=named(1, counters=counters(n))))
bound("devices/slice:CONSUMED_SETS_MAX", "consumesCounters",
      lambda n: device(consumesCounters=[{"counterSet": name, "counters": counters(1)} for name in names(n)]))
bound("devices/slice:VALID_VALUES_MAX", "validValues", valid_values)
bound("devices/claim:REQUESTS_MAX", "devices.requests", lambda n: claim(named(n, exactly={"deviceClassName": "c"})))
bound("devices/claim:SUBREQUESTS_MAX", "firstAvailable", lambda n: claim(named(1, firstAvailable=named(n, deviceClassName="c"))))
bound("devices/claim:CONSUMERS_MAX", "reservedFor", allocated)
bound("devices/claim:CONDITIONS_MAX", "conditions: Too many", lambda n: allocated(conditions=conditions(n)))
bound("devices/claim:ADDRESSES_MAX", "ips", lambda n: allocated(networkData={"ips": [f"{address}/24" for address in addresses(n)]}))
bound("devices/claim:INTERFACE_BYTES_MAX", "interfaceName", lambda n: allocated(networkData={"interfaceName": "x" * n}))
bound("devices/claim:HARDWARE_ADDRESS_BYTES_MAX", "hardwareAddress", lambda n: allocated(networkData={"hardwareAddress": "x" * n}))
literal("allocated_configs", "config: Too many", lambda n: allocated(configs=n), most=64)


def workload(templates: int = 1, **fields: Any) -> Input:
    spec = {"podGroupTemplates": named(templates, schedulingPolicy={"basic": {}}, **fields)}
    return namespaced("scheduling.k8s.io/v1alpha2", "workloads"), {"spec": spec}


bound("pod_group:TEMPLATES_MAX", "podGroupTemplates", workload)
bound("pod_group:CLAIMS_MAX", "resourceClaims", lambda n: workload(resourceClaims=named(n, resourceClaimName="c")))
bound("pod_group:TOPOLOGIES_MAX", "topology", lambda n: workload(schedulingConstraints={"topology": [{"key": name} for name in names(n)]}))
bound("pod_group:PRIORITY_MAX", "priority: ", lambda n: workload(priority=n))


def sample_spec(kind: str) -> Any:
    """The samples of the API differential have valid PEM."""
    samples = yaml.safe_load((ROOT / "tests/differential-api/samples.yaml").read_text())
    return next(sample["spec"] for sample in samples["objects"] if sample.get("kind") == kind)


def signing_request(**spec: Any) -> tuple[str, Object]:
    return f"{CERTIFICATES}/certificatesigningrequests", {"spec": {**sample_spec("CertificateSigningRequest"), **spec}}


def trust_bundle(size: int) -> Input:
    return f"{CERTIFICATES}/clustertrustbundles", {"spec": {"trustBundle": sample_spec("ClusterTrustBundle")["trustBundle"].ljust(size)}}


bound("certificate:SIGNER_BYTES_MAX", "signerName", lambda n: signing_request(signerName=f"{domain(253)}/{domain(n - 254)}"))
bound("certificate:EXPIRATION_SECONDS_MIN", "expirationSeconds", lambda n: signing_request(expirationSeconds=n), is_minimum=True)
bound("trust_bundle:BUNDLE_BYTES_MAX", "spec.trustBundle", trust_bundle)


@case("api/src/validate/meta.rs:FIELD_MANAGER_MAX", "^422 .*manager: Too long")
def embedded_field_manager(trial: Trial, size: int) -> Response:
    collection = trial.custom({"type": "object", "x-kubernetes-embedded-resource": True, "x-kubernetes-preserve-unknown-fields": True})
    metadata = {"managedFields": [{"manager": "x" * size, "operation": "Update"}]}
    return trial.create(collection, {"spec": {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}})


@case("apiserver:FIELD_MANAGER_BYTES", "^422 .*manager: Too long")
def sent_field_manager(trial: Trial, size: int) -> Response:
    entry = {"manager": "x" * size, "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": {"f:data": {"f:a": {}}}}
    trial.create(f"{CORE}/configmaps", {"data": {"a": "b"}}).ok()
    return trial.patch(f"{CORE}/configmaps", {"metadata": {"managedFields": [entry]}}, MERGE_PATCH)


@case("api/src/validate/pod_status.rs:HEALTH_MESSAGE_BYTES_MAX", "^422 .*message: Too long")
def device_health_message(trial: Trial, size: int) -> Response:
    resource = f"{DRIVER}/device"
    container: Object = {**CONTAINER, "resources": {"limits": {resource: "1"}}}
    trial.create(f"{CORE}/serviceaccounts", {}).ok()
    trial.create(f"{CORE}/pods", {"spec": {"serviceAccountName": trial.name, "schedulerName": "none", "containers": [container]}}).ok()

    health = {"name": resource, "resources": [{"resourceID": "d", "health": "Healthy", "message": "x" * size}]}
    status: Object = {"containerStatuses": [{**CONTAINER, "allocatedResourcesStatus": [health]}]}
    return trial.patch(f"{CORE}/pods", {"status": status}, MERGE_PATCH, "/status")


def openssl(trial: Trial, arguments: str) -> bytes:
    return subprocess.run(["openssl", *arguments.split()], cwd=trial.server.directory, check=True, capture_output=True, timeout=60).stdout


def request_pod_certificate(trial: Trial, stub_bytes: int = 1000, **fields: Any) -> Response:
    """Leaves the key in `pod.key`. Ed25519 signatures have a fixed size."""
    def stub(padding: int) -> bytes:
        return openssl(trial, f"req -new -newkey ed25519 -nodes -keyout pod.key -subj /CN=p -outform DER -addext nsComment={'x' * padding}")

    overhead = len(stub(500)) - 500
    spec = {f"{subject}{key}": "a" for subject in ["pod", "serviceAccount", "node"] for key in ["Name", "UID"]}
    spec |= {"signerName": "example.com/s", "stubPKCS10Request": base64.b64encode(stub(stub_bytes - overhead)).decode()}
    return trial.create(POD_CERTIFICATES, {"spec": {**spec, **fields}})


def issue_pod_certificate(trial: Trial, chain_bytes: int = 0, refresh_after: int = 3600) -> Response:
    request_pod_certificate(trial, maxExpirationSeconds=2 * DAY).ok()
    openssl(trial, "req -x509 -key pod.key -subj /CN=p -days 1 -out pod.crt")
    dates = openssl(trial, "x509 -in pod.crt -noout -dates").decode().splitlines()
    start, end = (datetime.strptime(line.split("=")[1], "%b %d %H:%M:%S %Y GMT") for line in dates)

    # openssl reads the clock twice, so the lifetime can be a second longer than a day.
    origin = start if refresh_after < DAY // 2 else end - timedelta(days=1)
    times = {"notBefore": start, "notAfter": end, "beginRefreshAt": origin + timedelta(seconds=refresh_after)}
    status: Object = {key: f"{time.isoformat()}Z" for key, time in times.items()}
    status["conditions"] = conditions(1, type="Issued")
    status["certificateChain"] = (trial.server.directory / "pod.crt").read_text().ljust(chain_bytes)
    return trial.patch(POD_CERTIFICATES, {"status": status}, MERGE_PATCH, "/status")


@case("api/src/validate/pod_certificate.rs:UID_BYTES_MAX", "^422 .*podUID: Too long")
def pod_certificate_uid(trial: Trial, size: int) -> Response:
    return request_pod_certificate(trial, podUID="x" * size)


@case("api/src/validate/pod_certificate.rs:STUB_BYTES_MAX", "^422 .*stubPKCS10Request: Too long")
def pod_certificate_stub(trial: Trial, size: int) -> Response:
    return request_pod_certificate(trial, size)


@case("api/src/validate/pod_certificate.rs:CHAIN_BYTES_MAX", "^422 .*certificateChain: Too long")
def pod_certificate_chain(trial: Trial, size: int) -> Response:
    return issue_pod_certificate(trial, size)


@case("api/src/validate/pod_certificate.rs:HOUR", "^422 .*maxExpirationSeconds", is_minimum=True)
def least_pod_certificate_seconds(trial: Trial, size: int) -> Response:
    return request_pod_certificate(trial, maxExpirationSeconds=size)


@case(91 * DAY, "^422 .*maxExpirationSeconds")
def most_pod_certificate_seconds(trial: Trial, size: int) -> Response:
    return request_pod_certificate(trial, maxExpirationSeconds=size)


@case(DAY, "^422 .*maxExpirationSeconds")
def most_seconds_of_kubernetes_signer(trial: Trial, size: int) -> Response:
    return request_pod_certificate(trial, signerName="kubernetes.io/s", maxExpirationSeconds=size)


@case("api/src/validate/pod_certificate.rs:REFRESH_MARGIN", "^422 .*beginRefreshAt.*after", is_minimum=True)
def refresh_after_start(trial: Trial, size: int) -> Response:
    return issue_pod_certificate(trial, refresh_after=size)


@case("api/src/validate/pod_certificate.rs:REFRESH_MARGIN", "^422 .*beginRefreshAt.*before", is_minimum=True)
def refresh_before_end(trial: Trial, size: int) -> Response:
    return issue_pod_certificate(trial, refresh_after=DAY - size)
