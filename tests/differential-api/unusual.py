"""Unusual but plausible requests: options, selectors, patches, subresources and content types."""

import json
from typing import Any

from rest import APPLY_PATCH, JSON, JSON_PATCH, MERGE_PATCH, STRATEGIC_PATCH

CM, DRY = "~/configmaps/sample", "?dryRun=All"
NEW: dict[str, Any] = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "new"}}
# Method, path, and optionally a body and its content type. `~` stands for the samples' namespace in the core group, and
# `^` for that in the group apps.
REQUESTS: list[tuple[Any, ...]] = [
    *[("GET", "~/configmaps?" + query) for query in """
        limit=-1 limit=a continue=a resourceVersion=a resourceVersion=-1 resourceVersion=0&resourceVersionMatch=Exact
        resourceVersionMatch=NotOlderThan resourceVersion=1&resourceVersionMatch=Odd sendInitialEvents=true timeoutSeconds=a
        watch=1&timeoutSeconds=1&sendInitialEvents=true watch=1&timeoutSeconds=1&resourceVersionMatch=NotOlderThan
        watch=1&timeoutSeconds=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan watch=1&timeoutSeconds=1&resourceVersion=a
        labelSelector=a+in+() labelSelector=a%3E1 labelSelector=a%3Eb labelSelector=a%3D%3D labelSelector=!a,b labelSelector=,
        fieldSelector=a%3Db fieldSelector=metadata.name fieldSelector=metadata.name!%3Da fieldSelector=, pretty=a timeout=a
        resourceVersion=999999999999 allowWatchBookmarks=a""".split()],
    *[("GET", f"{path}?limit=1&fieldSelector={field}%3Dfalse") for path, fields in {
        "/api/v1/pods": "spec.nodeName spec.host spec.restartPolicy spec.schedulerName spec.serviceAccountName spec.hostNetwork status.phase status.podIP status.podIPs status.nominatedNodeName",
        "/api/v1/events": "involvedObject.kind involvedObject.uid involvedObject.fieldPath involvedObject.apiVersion involvedObject.resourceVersion reason reportingComponent source type",
        "/apis/events.k8s.io/v1/events": "regarding.kind regarding.name regarding.uid reason reportingController type involvedObject.name",
        "/api/v1/secrets": "type", "/api/v1/namespaces": "status.phase metadata.namespace", "/api/v1/nodes": "spec.unschedulable metadata.namespace",
        "/api/v1/services": "spec.clusterIP spec.type", "/api/v1/replicationcontrollers": "status.replicas",
        "/apis/apps/v1/replicasets": "status.replicas", "/apis/apps/v1/statefulsets": "status.successful", "/apis/batch/v1/jobs": "status.successful",
        "/apis/certificates.k8s.io/v1/certificatesigningrequests": "spec.signerName",
        "/apis/resource.k8s.io/v1/resourceslices": "spec.nodeName spec.driver spec.pool.name", "/apis/sample.example.com/v1/things": "spec.mode spec.replicas",
    }.items() for field in fields.split()],
    *[("GET", path) for path in """
        /version /version/ /api/ /apis/ /apis/apps/ /apis/apps/v1/ / /healthz/etcd /healthz/ping /livez/ping /readyz/etcd /readyz/informer-sync
        /readyz?exclude=etcd /readyz/shutdown /healthz/poststarthook/rbac/bootstrap-roles /metrics /metrics/slis /openapi/v3/apis/none/v1
        /openapi/v3/version /openapi/v3/apis/apps /openapi/v3/api /openid/v1/jwks /.well-known/openid-configuration /api/v1/componentstatuses
        /api/v1/watch/namespaces/sample/configmaps?timeoutSeconds=1 ~/configmaps/sample/ ~/configmaps/sample/status ~/configmaps/a%2Fb
        ~/configmaps/sample?resourceVersion=a ~/nodes /api/v1/configmaps/sample ~/status ~/finalize ~/pods/sample/log ~/pods/sample/resize
        ~/pods/sample/ephemeralcontainers ~/pods/sample/log?tailLines=-1 ~/pods/sample/eviction ^/daemonsets/sample/scale
        ^/statefulsets/sample/scale ~/replicationcontrollers/sample/scale /apis/sample.example.com/v1/namespaces/sample/things/sample/scale
        /apis/apiregistration.k8s.io/v1/apiservices/v1.apps /apis/apiregistration.k8s.io/v1/apiservices/v1.
        /apis/apiregistration.k8s.io/v1/apiservices/v1.sample.example.com /api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication
        /apis/networking.k8s.io/v1/servicecidrs/kubernetes /apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical""".split()],
    ("HEAD", CM), ("OPTIONS", CM), ("POST", CM, NEW), ("PUT", "~/configmaps", NEW), ("PUT", "~/configmaps/new" + DRY, NEW),
    ("PUT", CM + DRY, NEW), ("POST", "/api/v1/configmaps" + DRY, NEW), ("POST", "/api/v1/namespaces/sample-none/configmaps" + DRY, NEW),
    ("POST", "~/configmaps?dryRun=true", NEW), ("POST", "~/configmaps" + DRY + "&fieldValidation=a", NEW),
    ("POST", "~/configmaps" + DRY + "&fieldManager=" + "a" * 129, NEW), ("POST", "~/secrets" + DRY, NEW),
    ("POST", "~/configmaps" + DRY, {"metadata": {"name": "new"}}), ("POST", "~/configmaps" + DRY, {**NEW, "apiVersion": "v2"}),
    ("POST", "~/configmaps" + DRY, {**NEW, "odd": 1}), ("POST", "~/configmaps" + DRY + "&fieldValidation=Strict", {**NEW, "odd": 1}),
    ("POST", "~/configmaps" + DRY, {**NEW, "Data": {"a": "b"}}), ("POST", "~/configmaps" + DRY, {**NEW, "data": {"a": None}}),
    ("POST", "~/configmaps" + DRY, '{"metadata":{"name":"a","name":"b"}}'), ("POST", "~/configmaps" + DRY, ""), ("POST", "~/configmaps" + DRY, "[]"),
    ("POST", "~/configmaps" + DRY + "&fieldValidation=Strict", '{"metadata":{"name":"a","name":"b"}}'),
    *[("POST", "~/configmaps" + DRY, json.dumps(NEW), kind) for kind in ("", "text/plain", "application/yaml", JSON + "; charset=utf-8", "*/*")],
    *[("POST", "~/configmaps" + DRY, "metadata: {name: new}\n" + text, "application/yaml") for text in (
        "data: {a: yes}", "data: {1: a}", "data: {y: a}", "data: {a: 2024-01-01}", "data: {a: 1_000}", "immutable: on", "data: {a: &x b, c: *x}",
        "data: {<<: {a: b}}", "data: {a: !!str 1}", "---\nmetadata: {name: b}", "data: {a: b, a: c}")],
    ("POST", "~/secrets" + DRY, {"metadata": {"name": "new"}, "data": {"a": "YW\nJj\n"}}), ("POST", "~/secrets" + DRY, {"metadata": {"name": "new"}, "data": {"a": "YQ"}}),
    *[("POST", "~/resourcequotas" + DRY, {"metadata": {"name": "new"}, "spec": {"hard": {"cpu": amount}}})
      for amount in (0.5, 1000, "1000m", "1e3", "1.5Gi", "0.0001", "+1", "1.", ".5", "1K", " 1", "1024Mi", "1e-10", "9999999999Ei", None, "")],
    *[("PATCH", "^/deployments/sample" + DRY, {"spec": {"replicas": count}}, MERGE_PATCH) for count in (1.0, 1.5, "1", 2**31, None)],
    *[("PATCH", CM + DRY, body, JSON_PATCH) for body in (
        list[Any](), dict[str, Any](), [{"op": "test", "path": "/data/a", "value": "x"}], [{"op": "remove", "path": "/data/none"}], [{"op": "replace", "path": "/data/none", "value": "x"}],
        [{"op": "add", "path": "/none/a", "value": "x"}], [{"op": "test", "path": "/data/none", "value": None}], [{"op": "odd", "path": "/data"}],
        [{"op": "add", "path": "/data/x"}], [{"op": "move", "from": "/data/a", "path": "/data/b"}], [{"op": "remove", "path": "/metadata/ownerReferences/-1"}],
        [{"op": "replace", "path": "/metadata/resourceVersion", "value": "1"}], [{"op": "replace", "path": "/metadata/uid", "value": "a"}],
        [{"op": "add", "path": "/metadata/finalizers/-", "value": "a.b/c"}], [{"op": "replace", "path": "/metadata/managedFields", "value": [{}]}])],
    *[("PATCH", "^/deployments/sample" + DRY, {"spec": body}, STRATEGIC_PATCH) for body in (
        {"strategy": {"type": "Recreate"}}, {"strategy": {"$retainKeys": ["type"], "type": "Recreate"}}, {"strategy": {"$patch": "replace", "type": "Recreate"}},
        {"strategy": {"$patch": "delete"}}, {"strategy": {"$patch": "odd"}}, {"template": {"spec": {"containers": [{"image": "a"}]}}},
        {"template": {"spec": {"containers": [{"name": "d", "image": "a"}]}}}, {"template": {"spec": {"containers": [{"name": "c", "$patch": "delete"}]}}},
        {"template": {"spec": {"containers": [{"name": "c", "env": [{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]}]}}},
        {"template": {"metadata": {"creationTimestamp": None}}}, {"template": {"spec": {"containers": list[Any]()}}})],
    ("PATCH", CM + DRY, {}, JSON), ("PATCH", CM + DRY + "&force=true", {}, MERGE_PATCH), ("PATCH", CM + DRY, "null", MERGE_PATCH), ("PATCH", CM + DRY, {"kind": "Secret"}, MERGE_PATCH),
    ("PATCH", "/apis/sample.example.com/v1/namespaces/sample/things/sample" + DRY, {}, STRATEGIC_PATCH), ("PATCH", "~/configmaps/new" + DRY, NEW, APPLY_PATCH),
    *[("PATCH", CM + DRY + "&fieldManager=b", {**NEW, "metadata": {"name": "sample", **meta}, **rest}, APPLY_PATCH) for meta, rest in list[Any]((
        ({}, {"data": {"a": "other"}}), ({}, {"data": {"a": "b"}}), ({}, {"data": None}), ({}, {"data": {"a": None}}), ({}, {"data": {}}), ({}, {"odd": 1}),
        ({"managedFields": [{"manager": "a"}]}, {}), ({"uid": "a"}, {}), ({"resourceVersion": "1"}, {}), ({"creationTimestamp": None}, {}), ({"name": None}, {})))],
    *[("PATCH", "^/deployments/sample/scale" + DRY + "&fieldManager=b", {"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "sample"}, "spec": {"replicas": n}}, kind)
      for n in (2, -1) for kind in (MERGE_PATCH, APPLY_PATCH)],
    *[("DELETE", CM + DRY + query, *body) for query, *body in list[Any]((
        ("",), ("&propagationPolicy=Odd",), ("&propagationPolicy=Foreground",), ("&orphanDependents=true",), ("&gracePeriodSeconds=-1",),
        ("&orphanDependents=true&propagationPolicy=Orphan",), ("", {"dryRun": ["All"], "preconditions": {"uid": "a"}}),
        ("", {"dryRun": ["All"], "preconditions": {"resourceVersion": "1"}})))],
    *[("DELETE", path + DRY) for path in """/api/v1/namespaces /api/v1/namespaces/default /api/v1/namespaces/kube-public /api/v1/configmaps ~/services
        /apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical /apis/batch/v1/namespaces/sample/jobs/sample ~/serviceaccounts/sample""".split()],
    *[("POST", "~/serviceaccounts/sample/token", {"spec": spec}) for spec in (
        {"expirationSeconds": 5}, {"expirationSeconds": 2**33}, {"boundObjectRef": {"kind": "ConfigMap", "apiVersion": "v1", "name": "sample"}},
        {"boundObjectRef": {"kind": "Secret", "apiVersion": "v1", "name": "sample", "uid": "a"}}, {"boundObjectRef": {"kind": "Node", "apiVersion": "v1", "name": "sample"}})],
    ("POST", "/apis/authentication.k8s.io/v1/tokenreviews", {"spec": {}}), ("POST", "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", {"spec": {}}),
    *[("PATCH", "~/pods/sample-bound/resize" + DRY, {"spec": spec}, STRATEGIC_PATCH) for spec in (
        {"containers": [{"name": "c", "resources": {"limits": {"cpu": "2"}}}]}, {"containers": [{"name": "c", "resources": {"limits": {"cpu": None}}}]},
        {"containers": [{"name": "c", "resources": {"limits": {"cpu": "5"}}}]}, {"containers": [{"name": "c", "image": "other"}]},
        {"resources": {"limits": {"cpu": "5"}}}, {"initContainers": [{"name": "i", "resources": {"requests": {"cpu": "20m"}}}]})],
    *[("PATCH", "~/pods/sample/ephemeralcontainers" + DRY, {"spec": {"ephemeralContainers": [{"name": "e", "image": "a", **fields}]}}, STRATEGIC_PATCH)
      for fields in list[Any](({}, {"name": "c"}, {"targetContainerName": "none"}, {"ports": [{"containerPort": 80}]}, {"restartPolicy": "Always"},
                     {"volumeMounts": [{"name": "a", "mountPath": "/a", "subPath": "a"}]}, {"resources": {"limits": {"cpu": "1"}}}))],
    ("POST", "~/pods/sample/binding" + DRY, {"metadata": {"name": "sample"}, "target": {"name": "a"}}),
    ("POST", "~/pods/sample/eviction" + DRY, {"apiVersion": "policy/v1beta1", "kind": "Eviction", "metadata": {"name": "sample"}}),
]
ACCEPTS = [
    "application/yaml", "text/html", "*/*", "application/vnd.kubernetes.protobuf", "application/json;as=Table;v=v1beta1;g=meta.k8s.io",
    "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io", "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io",
    "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;v=v1;g=meta.k8s.io", "application/json;as=Table;v=v2;g=meta.k8s.io",
]
