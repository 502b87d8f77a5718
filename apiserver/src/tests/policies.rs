//! Admission policies on a whole server: their status, and custom objects as parameters.

use std::sync::{Arc, Once};

use serde_json::{Value, json};

use super::crds::define;
use super::{Answer, admin, admitting, ask, check, eventually, harness, request, send_to};
use crate::controllers::policy_status;

const AT: &str = "/apis/admissionregistration.k8s.io/v1";

/// A policy about one resource in the namespaces of one team.
fn policy(name: &str, [group, resource]: [&str; 2], change: Value) -> String {
    let rule = json!({"operations": ["CREATE"], "apiGroups": [group], "apiVersions": ["v1"], "resources": [resource]});
    let constraints =
        json!({"resourceRules": [rule], "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}});
    let mut policy = json!({"metadata": {"name": name}, "spec": change});
    policy["spec"]["matchConstraints"] = constraints;
    policy.to_string()
}

/// Creates a validating policy, and waits until its types are checked.
fn checked(policy: &str) -> Value {
    static KEEPER: Once = Once::new();
    KEEPER.call_once(|| {
        let harness = harness();
        let (ctx, term) = (Arc::clone(harness.server.ctx()), harness.store.leadership().borrow().term);
        harness.runtime.spawn(async move { policy_status::run(&ctx, term).await });
    });
    let name = ask(&format!("POST {AT}/validatingadmissionpolicies"), policy).at("/metadata/name");
    let status = || ask(&format!("GET {AT}/validatingadmissionpolicies/{name}"), "").json()["status"].clone();
    eventually("the types are checked", || status()["observedGeneration"] == 1);
    status()
}

#[test]
fn policy_status_reports_type_checking() {
    let of = |expression: &str| json!({"validations": [{"expression": expression}]});
    let good = checked(&policy("types-good", ["apps", "deployments"], of("object.spec.replicas > 1")));
    assert_eq!(good, json!({"observedGeneration": 1, "typeChecking": {}}));
    let wrong = checked(&policy("types-wrong", ["apps", "deployments"], of("object.spec.replicas > '1'")));
    let warning = &wrong["typeChecking"]["expressionWarnings"][0];
    assert_eq!(warning["fieldRef"], "spec.validations[0].expression");
    assert!(
        warning["warning"].as_str().is_some_and(|text| text.contains("'_>_' applied to '(int, string)'")),
        "{warning}"
    );

    define("types.example.com", "parts", "Part");
    let of = json!({"validations": [{"expression": "object.spec.size > '1'"}, {"expression": "object.spec.weight < 10"},
        {"expression": "object.metadata.labels.all(l, l != '')"}]});
    let custom = checked(&policy("types-custom", ["types.example.com", "parts"], of));
    let warnings = custom["typeChecking"]["expressionWarnings"].as_array().expect("warnings");
    assert_eq!(warnings.len(), 2, "{warnings:#?}");
    assert!(warnings[1]["warning"].as_str().is_some_and(|text| text.contains("undefined field 'weight'")));
}

#[test]
fn policy_follows_changes_of_custom_resource_param() {
    define("bounds.example.com", "bounds", "Bound");
    let server = admitting();
    let send = |line: &str, body: &str| -> Answer {
        harness().runtime.block_on(send_to(&server, admin(), request(line, body.to_owned())))
    };
    let namespace = "/api/v1/namespaces/bounded";
    check("POST /api/v1/namespaces", r#"{"metadata":{"name":"bounded"}}"#, &[], "201");
    let bound = |size: i64| json!({"apiVersion": "bounds.example.com/v1", "kind": "Bound", "metadata": {"name": "one"}, "spec": {"size": size}});
    let bounds = "/apis/bounds.example.com/v1/namespaces/bounded/bounds";
    check(&format!("POST {bounds}"), &bound(1).to_string(), &[], "201");
    let spec = json!({"paramKind": {"apiVersion": "bounds.example.com/v1", "kind": "Bound"},
        "validations": [{"expression": "object.data.size() <= params.spec.size", "reason": "Forbidden",
            "messageExpression": "'at most ' + string(params.spec.size)"}]});
    let made = send(&format!("POST {AT}/validatingadmissionpolicies"), &policy("bounded", ["", "configmaps"], spec));
    assert_eq!(made.code, 201, "{}", made.at("/message"));
    let binding = json!({"metadata": {"name": "bounded"}, "spec": {"policyName": "bounded", "validationActions": ["Deny"],
        "paramRef": {"name": "one", "parameterNotFoundAction": "Deny"}}});
    let made = send(&format!("POST {AT}/validatingadmissionpolicybindings"), &binding.to_string());
    assert_eq!(made.code, 201, "{}", made.at("/message"));

    let map = r#"{"metadata":{"name":"two"},"data":{"a":"b","c":"d"}}"#;
    let create = || send(&format!("POST {namespace}/configmaps?dryRun=All"), map);
    eventually("the policy is seen", || create().code == 403);
    assert!(create().at("/message").ends_with("denied request: at most 1"), "{}", create().at("/message"));
    check(&format!("PATCH {bounds}/one type=application/merge-patch+json"), r#"{"spec":{"size":2}}"#, &[], "200");
    eventually("the parameter is seen", || create().code == 201);
}
