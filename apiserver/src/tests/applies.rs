//! Tests of server-side apply: field ownership after each kind of write, and conflicts.

use serde_json::{Value, json};

use super::{Answer, ask, check};

const APPLY: &str = "type=application/apply-patch+yaml";
const MERGE: &str = "type=application/merge-patch+json";
const MANAGED: &str = "/metadata/managedFields";

fn map(name: &str, data: Value) -> String {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}).to_string()
}

fn deployment(replicas: Value) -> String {
    let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"a": "b"}}, "template": {
        "metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": spec}).to_string()
}

/// `manager Operation subresource` of each entry, sorted: the API orders entries by their time in seconds.
fn managers(response: &Answer) -> Vec<String> {
    let text = |entry: &Value, key: &str| entry[key].as_str().unwrap_or("-").to_owned();
    let entry = |entry: &Value| ["manager", "operation", "subresource"].map(|key| text(entry, key)).join(" ");
    let object = response.json();
    let mut all: Vec<_> = object.pointer(MANAGED).and_then(Value::as_array).into_iter().flatten().map(entry).collect();
    all.sort();
    all
}

#[test]
fn apply_managers_own_applied_fields() {
    let at = "/api/v1/namespaces/applies/configmaps/owned";
    let apply = |who: &str, data: Value| ask(&format!("PATCH {at}?fieldManager={who} {APPLY}"), &map("owned", data));
    assert_eq!(apply("one", json!({"a": "1", "b": "1"})).code, 201);
    assert_eq!(apply("two", json!({"c": "1"})).code, 200);
    let refused = apply("two", json!({"a": "2", "c": "1"}));
    let cause = json!({"reason": "FieldManagerConflict", "message": "conflict with \"one\"", "field": ".data.a"});
    let message = "Apply failed with 1 conflict: conflict with \"one\": .data.a";
    assert_eq!((refused.code, refused.at("/reason"), refused.at("/message")), (409, "Conflict".into(), message.into()));
    assert_eq!(refused.json()["details"]["causes"], json!([cause]));
    let force = format!("PATCH {at}?fieldManager=two&force=true {APPLY}");
    let taken = check(&force, &map("owned", json!({"a": "2", "c": "1"})), &["/data/a"], "200 2");
    assert_eq!(managers(&taken), ["one Apply -", "two Apply -"]);
    // Fields that `one` omits are removed, unless `two` owns them. `one` still owns the map itself.
    let less = apply("one", json!({}));
    assert_eq!(
        (less.json()["data"].clone(), managers(&less)),
        (json!({"a": "2", "c": "1"}), vec!["one Apply -".into(), "two Apply -".into()])
    );
}

#[test]
fn apply_to_existing_object_can_omit_name() {
    let at = "/api/v1/namespaces/applies/configmaps/unnamed";
    let line = format!("PATCH {at}?fieldManager=one {APPLY}");
    let unnamed = r#"{"apiVersion":"v1","kind":"ConfigMap","data":{"a":"1"}}"#;
    let refused = "400 the name of the object () does not match the name on the URL (unnamed)";
    check(&line, unnamed, &["/message"], refused);
    check(&line, &map("unnamed", json!({})), &[], "201");
    check(&line, unnamed, &["/metadata/name", "/data/a"], "200 unnamed 1");
    let other = "400 the name of the object (other) does not match the name on the URL (unnamed)";
    check(&line, &map("other", json!({})), &["/message"], other);
    let version = "400 Incorrect version specified in apply patch. Specified patch version: v2, expected: v1";
    check(&line, &unnamed.replace("\"v1\"", "\"v2\""), &["/message"], version);
}

#[test]
fn no_op_apply_writes_nothing() {
    let at = "/api/v1/namespaces/applies/configmaps/same";
    let apply = |who: &str| ask(&format!("PATCH {at}?fieldManager={who} {APPLY}"), &map("same", json!({"a": "1"})));
    let version = |response: Answer| response.at("/metadata/resourceVersion");
    let first = version(apply("one"));
    assert_eq!(version(apply("one")), first);
    let shared = version(apply("two"));
    assert_ne!(shared, first);
    assert_eq!(version(apply("two")), shared);
    let again = ask(&format!("PATCH {at}?fieldManager=three {MERGE}"), r#"{"data":{"a":"1"}}"#);
    assert_eq!(version(again), shared);
}

#[test]
fn every_write_records_field_manager() {
    let at = "/apis/apps/v1/namespaces/applies/deployments";
    let made = ask(&format!("POST {at} user-agent=kubectl/v1.36.0"), &deployment(json!(1)));
    assert_eq!(managers(&made), ["kubectl Update -"]);
    ask(&format!("PATCH {at}/d/status {MERGE} user-agent=controller/1"), r#"{"status":{"replicas":1}}"#);
    ask(&format!("PATCH {at}/d?fieldManager=me {MERGE}"), r#"{"metadata":{"labels":{"x":"y"}}}"#);
    ask(&format!("PATCH {at}/d/scale?fieldManager=scaler {MERGE}"), r#"{"spec":{"replicas":3}}"#);
    let found = ask(&format!("GET {at}/d"), "");
    let all = managers(&found);
    assert_eq!(all, ["controller Update status", "kubectl Update -", "me Update -", "scaler Update scale"]);
    let refused = ask(&format!("PATCH {at}/d?fieldManager=applier {APPLY}"), &deployment(json!(1)));
    let conflict = r#"Apply failed with 1 conflict: conflict with "scaler" with subresource "scale" using apps/v1: .spec.replicas"#;
    assert_eq!(refused.at("/message"), conflict);
    let scale = r#"{"apiVersion":"autoscaling/v1","kind":"Scale","metadata":{"name":"d"},"spec":{"replicas":3}}"#;
    let line = format!("PATCH {at}/d/scale?fieldManager=applier {APPLY}");
    check(&line, scale, &["/kind", "/spec/replicas"], "200 Scale 3");
    // Cluster components and tables get no `managedFields`.
    let bare = ask(&format!("GET {at}/d pintle-without-managers=1"), "");
    assert_eq!((bare.at("/metadata/name"), bare.at(MANAGED)), ("d".into(), "-".into()));
    let partial = "accept=application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io";
    assert_eq!(managers(&ask(&format!("GET {at}/d {partial}"), "")).len(), 5);
}

#[test]
fn managed_fields_can_be_set_and_cleared() {
    let at = "/api/v1/namespaces/applies/configmaps/sent";
    let made = ask("POST /api/v1/namespaces/applies/configmaps?fieldManager=a", &map("sent", json!({"a": "1"})));
    let with = |managed: Value| {
        let mut object = made.json();
        object["metadata"]["managedFields"] = managed;
        object["metadata"]["resourceVersion"] = Value::Null;
        ask(&format!("PUT {at}?fieldManager=b"), &object.to_string())
    };
    let broken = [
        json!([{"manager": "x"}]),
        json!([{"manager": "x", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": {"a": {}}}]),
        json!([{"manager": "x", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": {"k:{": {}}}]),
    ];
    for sent in broken {
        assert_eq!(managers(&with(sent.clone())), ["a Update -"], "{sent}");
    }
    let other = json!([{"manager": "x", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": {"f:data": {}}}]);
    assert_eq!(managers(&with(other)), ["x Update -"]);
    for reset in [json!([{}]), json!([])] {
        assert_eq!(with(reset).at(MANAGED), "-");
        // Nobody applied since, so nobody owns.
        assert_eq!(ask(&format!("PATCH {at} {MERGE}"), r#"{"data":{"a":"2"}}"#).at(MANAGED), "-");
        let applied = ask(&format!("PATCH {at}?fieldManager=c {APPLY}"), &map("sent", json!({"a": "2"})));
        assert_eq!(managers(&applied), ["before-first-apply Update -", "c Apply -"]);
    }
    let patch = r#"[{"op":"replace","path":"/metadata/managedFields","value":[{}]}]"#;
    assert_eq!(ask(&format!("PATCH {at} type=application/json-patch+json"), patch).at(MANAGED), "-");
}

#[test]
fn managed_fields_are_shared_across_versions() {
    let at = |version: &str| format!("/apis/autoscaling/{version}/namespaces/applies/horizontalpodautoscalers/h");
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
    let scaler = |version: &str, spec: Value| {
        let mut spec = spec;
        spec["scaleTargetRef"] = target.clone();
        json!({"apiVersion": format!("autoscaling/{version}"), "kind": "HorizontalPodAutoscaler", "metadata": {"name": "h"}, "spec": spec}).to_string()
    };
    let apply = |who: &str, version: &str, spec: Value| {
        ask(&format!("PATCH {}?fieldManager={who} {APPLY}", at(version)), &scaler(version, spec))
    };
    assert_eq!(apply("old", "v1", json!({"maxReplicas": 3, "targetCPUUtilizationPercentage": 50})).code, 201);
    let refused = apply("new", "v2", json!({"maxReplicas": 4}));
    assert_eq!(refused.at("/message"), "Apply failed with 1 conflict: conflict with \"old\": .spec.maxReplicas");
    let less = apply("old", "v2", json!({"maxReplicas": 3}));
    assert_eq!((less.code, less.at("/spec/maxReplicas")), (200, "3".into()));
}

#[test]
fn invalid_apply_is_rejected() {
    let at = "/api/v1/namespaces/applies/configmaps/odd?fieldManager=t";
    let body = map("odd", json!({"a": "1"}));
    check(&format!("PATCH {at} type=application/apply-patch+cbor"), "x", &["/reason"], "415 UnsupportedMediaType");
    let unknown = body.replace("\"data\"", "\"daat\"");
    let message =
        "failed to create typed patch object (/odd; /v1, Kind=ConfigMap): .daat: field not declared in schema";
    check(&format!("PATCH {at} {APPLY}"), &unknown, &["/message"], &format!("500 {message}"));
    let managed = body.replace("\"metadata\":{", "\"metadata\":{\"managedFields\":[],");
    check(&format!("PATCH {at} {APPLY}"), &managed, &["/message"], "400 metadata.managedFields must be nil");
    check(&format!("PATCH {at}&dryRun=All {APPLY}"), &body, &["/data/a"], "201 1");
    let twice = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: odd}\ndata:\n  a: one\n  a: two\n";
    let message = "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  line 6: key \"a\" already set in map";
    check(&format!("PATCH {at}&fieldValidation=Strict {APPLY}"), twice, &["/message"], &format!("400 {message}"));
    let warned = check(&format!("PATCH {at}&dryRun=All {APPLY}"), twice, &["/data/a"], "201 two");
    let warning = warned.headers.get("warning").and_then(|text| text.to_str().ok()).unwrap_or_default();
    assert!(warning.contains("already set in map"), "{warning}");
    check("GET /api/v1/namespaces/applies/configmaps/odd", "", &["/reason"], "404 NotFound");
}
