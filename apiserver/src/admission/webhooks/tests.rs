//! Tests of the whole chain against real webhooks on 127.0.0.1.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pintle_api::defaults;
use serde_json::{Value, json};

use super::*;
use crate::admission::matching::tests::Renamed;
use crate::admission::tests::{chain, config_map, kind, outcome, write};
use crate::storage::lister::NAMESPACES;
use crate::storage::lister::tests::FakeLister;
use crate::types::{Admit, Operation, UserInfo};
use crate::webhook::tests::{Answer, Webhook};

/// Responds according to the first segment of the path.
async fn answer(path: String, review: Value) -> Answer {
    let request = &review["request"];
    let patch = |patch: Value| {
        let patch = STANDARD.encode(patch.to_string());
        json!({"allowed": true, "patch": patch, "patchType": "JSONPatch"})
    };
    let mut response = match path.trim_start_matches('/').split(['/', '?']).next().unwrap_or_default() {
        "allow" => json!({"allowed": true, "warnings": ["mind the gap"], "auditAnnotations": {"a": "b"}}),
        "deny" => {
            json!({"allowed": false, "warnings": ["use the door"], "status": {"code": 418, "message": "no such luck"}})
        }
        "silent" => json!({"allowed": false}),
        // Shows what it got.
        "echo" => {
            let mut seen = request.clone();
            seen.as_object_mut().expect("a request").retain(|key, _| key != "uid" && key != "userInfo");
            json!({"allowed": false, "status": {"message": seen.to_string()}})
        }
        "count" => {
            let count = request["object"]["data"]["count"].as_str().map_or(0, str::len);
            patch(json!([{"op": "add", "path": "/data/count", "value": "i".repeat(count + 1)}]))
        }
        "mark" => patch(json!([{"op": "add", "path": "/data/mark", "value": "x"}])),
        "misfit" => patch(json!([{"op": "remove", "path": "/data/none"}])),
        "untyped" => json!({"allowed": true, "patch": STANDARD.encode("[]")}),
        "unreadable" => json!({"allowed": true, "patch": STANDARD.encode("{"), "patchType": "JSONPatch"}),
        "stranger" => json!({"allowed": true, "uid": "another"}),
        "long" => return (200, vec![b' '; 10 * 1024 * 1024]),
        "never" => std::future::pending().await,
        _ => return (404, Vec::new()),
    };
    if response["uid"].is_null() {
        response["uid"] = request["uid"].clone();
    }
    let review = json!({"kind": "AdmissionReview", "apiVersion": review["apiVersion"], "response": response});
    (200, review.to_string().into_bytes())
}

/// A webhook `NAME.example.com` for everything, with `change` made to it.
fn hook(name: &str, client_config: Value, change: Value) -> Value {
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]});
    let mut hook = json!({"name": format!("{name}.example.com"), "clientConfig": client_config, "rules": [rule],
        "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 30});
    hook.as_object_mut().expect("a map").extend(change.as_object().cloned().unwrap_or_default());
    hook
}

/// A cluster with namespace `a` and these webhooks, each in a configuration of its own.
fn cluster(res: GroupResource, hooks: &[Value]) -> Chain {
    let mut lister = FakeLister::default()
        .with(NAMESPACES, json!({"metadata": {"name": "a", "labels": {"team": "red"}}, "status": {"phase": "Active"}}));
    for (at, hook) in hooks.iter().enumerate() {
        let mut configuration = json!({"metadata": {"name": format!("c{at}")}, "webhooks": [hook]});
        defaults::apply(kind(res.0, res.1), &mut configuration);
        lister = lister.with(res, configuration);
    }
    chain(lister)
}

async fn create(chain: &Chain, dry_run: bool) -> String {
    let user = UserInfo { name: "ann".into(), ..UserInfo::default() };
    let review = write(kind("", "configmaps"), &user, config_map());
    outcome(chain, Review { dry_run, ..review }).await
}

#[tokio::test]
async fn webhooks_allow_deny_and_mutate() {
    let server = Webhook::start(answer).await;
    let one = |path: &str, change: Value| hook("one", server.at(path), change);
    let by = "admission webhook \"one.example.com\"";
    for (res, path, want) in [
        (VALIDATING, "/allow", r#"k="v" ["mind the gap"]"#.to_owned()),
        (VALIDATING, "/deny", format!("418 {by} denied the request: no such luck[\"use the door\"]")),
        (VALIDATING, "/silent", format!("400 {by} denied the request without explanation")),
        (MUTATING, "/allow", r#"k="v" ["mind the gap"]"#.to_owned()),
        (MUTATING, "/deny", format!("418 {by} denied the request: no such luck[\"use the door\"]")),
        (MUTATING, "/mark", r#"k="v" mark="x" []"#.to_owned()),
    ] {
        assert_eq!(create(&cluster(res, &[one(path, json!({}))]), false).await, want, "{path}");
        let old = one(path, json!({"admissionReviewVersions": ["v3", "v1beta1"]}));
        assert_eq!(create(&cluster(res, &[old]), false).await, want, "{path} v1beta1");
    }
    let careless = one("/allow", json!({"sideEffects": "Some"}));
    let want = format!("400 {by} does not support dry run");
    assert_eq!(create(&cluster(VALIDATING, std::slice::from_ref(&careless)), true).await, want);
    assert_eq!(create(&cluster(MUTATING, &[careless]), true).await, want);
}

#[tokio::test]
async fn failed_call_follows_failure_policy() {
    let (server, other) = (Webhook::start(answer).await, Webhook::start(answer).await);
    let strange = json!({"url": server.at("/allow")["url"], "caBundle": other.bundle});
    let gone = json!({"service": {"namespace": "a", "name": "web"}});
    let cases = [
        (server.at("/never"), "?timeout=1s\": context deadline exceeded"),
        (server.at("/long"), "the response is longer than 6291456 bytes"),
        (server.at("/none"), "failed to call webhook: the server could not find the requested resource"),
        (server.at("/stranger"), "received invalid webhook response: expected response.uid="),
        (server.at("/untyped"), "webhook returned response.patch but not response.patchType"),
        (server.at("/unreadable"), "received undecodable patch in webhook response: "),
        (strange, "x509: certificate signed by unknown authority"),
        (gone, "no endpoints available for service \"web\""),
    ];
    let each = cases.into_iter().map(|(client_config, want)| async move {
        let seconds = if want.contains("deadline") { 1 } else { 30 };
        let with = |policy: &str| {
            let change = json!({"timeoutSeconds": seconds, "failurePolicy": policy});
            cluster(MUTATING, &[hook("one", client_config.clone(), change)])
        };
        let (fail, ignore) = (with("Fail"), with("Ignore"));
        let (refused, passed) = tokio::join!(create(&fail, false), create(&ignore, false));
        let start = "500 Internal error occurred: failed calling webhook \"one.example.com\": ";
        assert!(refused.starts_with(start) && refused.contains(want), "{refused}");
        assert_eq!(passed, r#"k="v" []"#, "{want}");
    });
    join_all(each).await;
    // A patch that does not apply is not a call failure, so `Ignore` does not cover it.
    let misfit = hook("one", server.at("/misfit"), json!({"failurePolicy": "Ignore"}));
    assert!(create(&cluster(MUTATING, &[misfit]), false).await.starts_with("500 Internal error occurred: "));
}

#[tokio::test]
async fn reinvoked_webhook_sees_later_mutations() {
    let server = Webhook::start(answer).await;
    for (policy, want) in [("IfNeeded", "ii"), ("Never", "i")] {
        let count = hook("count", server.at("/count"), json!({"reinvocationPolicy": policy}));
        let chain = cluster(MUTATING, &[count, hook("mark", server.at("/mark"), json!({}))]);
        assert_eq!(create(&chain, false).await, format!(r#"count="{want}" k="v" mark="x" []"#));
    }
    let alone = cluster(MUTATING, &[hook("count", server.at("/count"), json!({"reinvocationPolicy": "IfNeeded"}))]);
    assert_eq!(create(&alone, false).await, r#"count="i" k="v" []"#);
}

#[tokio::test]
async fn webhook_receives_only_matching_requests() {
    let server = Webhook::start(answer).await;
    let rule = |operation: &str, resource: &str, scope: &str| {
        json!({"rules": [{"operations": [operation], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource],
            "scope": scope}]})
    };
    let condition = |text: &str| json!({"matchConditions": [{"name": "c", "expression": text}]});
    let labels = |selector: &str, key: &str, value: &str| json!({selector: {"matchLabels": {key: value}}});
    for (change, called) in [
        (rule("CREATE", "configmaps", "Namespaced"), true),
        (rule("*", "*", "*"), true),
        (rule("UPDATE", "configmaps", "*"), false),
        (rule("*", "configmaps", "Cluster"), false),
        (rule("*", "configmaps/status", "*"), false),
        (rule("*", "secrets", "*"), false),
        (labels("namespaceSelector", "team", "red"), true),
        (labels("namespaceSelector", "team", "blue"), false),
        (labels("objectSelector", "app", "web"), true),
        (labels("objectSelector", "app", "db"), false),
        (condition("object.data.k == 'v' && request.userInfo.username == 'ann' && oldObject == null"), true),
        (condition("request.operation == 'DELETE'"), false),
        (condition("authorizer.requestResource.check('delete').allowed()"), false),
        (condition("namespaceObject == null"), true),
    ] {
        let got = create(&cluster(VALIDATING, &[hook("one", server.at("/deny"), change.clone())]), false).await;
        assert_eq!(got.starts_with("418"), called, "{change}: {got}");
    }
    for (policy, want) in [("Fail", "403 configmaps \"m\" is forbidden: expression 'object.none"), ("Ignore", "k=")] {
        let mut change = condition("object.none == 1");
        change["failurePolicy"] = policy.into();
        let got = create(&cluster(VALIDATING, &[hook("one", server.at("/deny"), change)]), false).await;
        assert!(got.starts_with(want), "{got}");
    }
}

#[tokio::test]
async fn webhook_receives_request_in_matched_version() {
    let server = Webhook::start(answer).await;
    let rule = json!({"operations": ["*"], "apiGroups": ["autoscaling"], "apiVersions": ["v1"], "resources": ["*"]});
    let (user, scaler) =
        (UserInfo::internal(), pintle_api::kinds::by_resource("autoscaling", "v2", "horizontalpodautoscalers"));
    let object = json!({"kind": "HorizontalPodAutoscaler", "apiVersion": "autoscaling/v2", "metadata": {"name": "m"},
        "spec": {"maxReplicas": 3}});
    let review = || Review { field_manager: "me", ..write(scaler.expect("served"), &user, object.clone()) };
    let exact = hook("one", server.at("/echo"), json!({"rules": [rule], "matchPolicy": "Exact"}));
    assert_eq!(outcome(&cluster(VALIDATING, &[exact]), review()).await, "[]");
    let equivalent = hook("one", server.at("/echo"), json!({ "rules": [rule] }));
    let got = outcome(&cluster(VALIDATING, &[equivalent]), review()).await;
    let seen: Value = serde_json::from_str(got.split_once("request: ").expect("denied").1).expect("JSON");
    let names = |version: &str, key: &str, name: &str| json!({"group": "autoscaling", "version": version, key: name});
    let (of_kind, of_resource) = ("HorizontalPodAutoscaler", "horizontalpodautoscalers");
    let want = json!({"kind": names("v1", "kind", of_kind), "resource": names("v1", "resource", of_resource),
        "requestKind": names("v2", "kind", of_kind), "requestResource": names("v2", "resource", of_resource),
        "name": "m", "namespace": "a", "operation": "CREATE", "dryRun": false, "oldObject": null,
        "options": {"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1", "fieldManager": "me"},
        "object": {"kind": of_kind, "apiVersion": "autoscaling/v1", "metadata": {"name": "m"}, "spec": {"maxReplicas": 3}}});
    assert_eq!(seen, want);
}

#[tokio::test]
async fn webhooks_receive_deletes_and_connects_but_not_webhook_configurations() {
    let server = Webhook::start(answer).await;
    let chain = cluster(VALIDATING, &[hook("one", server.at("/deny"), json!({}))]);
    let (user, maps) = (UserInfo::internal(), kind("", "configmaps"));
    let deletion =
        || Review::new(Operation::Delete, maps, ("a", "m", ""), &user, Value::Null, Some(Arc::new(config_map())));
    assert!(outcome(&chain, deletion()).await.starts_with("418"));
    let options = json!({"kind": "PodExecOptions", "apiVersion": "v1", "command": ["ls"]});
    let connection = Review::new(Operation::Connect, kind("", "pods"), ("a", "m", "exec"), &user, options, None);
    assert!(outcome(&chain, connection).await.starts_with("418"));
    let configuration = json!({"metadata": {"name": "c9"}, "webhooks": []});
    let own = Review::new(Operation::Update, kind(ADMISSION, VALIDATING.1), ("", "c9", ""), &user, configuration, None);
    assert_eq!(outcome(&chain, own).await, "[]");
    // Nothing can be changed about a delete.
    let chain = cluster(MUTATING, &[hook("one", server.at("/mark"), json!({}))]);
    let want = "attempted to modify the object, which is not supported for this operation";
    assert!(outcome(&chain, deletion()).await.ends_with(want));
}

#[test]
fn uncompilable_match_conditions_are_rejected() {
    let check = |text: &str| {
        let object =
            json!({"metadata": {"name": "c"}, "webhooks": [{"matchConditions": [{"name": "x", "expression": text}]}]});
        let user = UserInfo::internal();
        let review = Review::new(Operation::Create, kind(ADMISSION, VALIDATING.1), ("", "c", ""), &user, object, None);
        check_conditions(&chain(FakeLister::default()), &review).map_err(|status| status.message)
    };
    assert_eq!(check("object.metadata.name == 'a'"), Ok(()));
    let start = "ValidatingWebhookConfiguration.admissionregistration.k8s.io \"c\" is invalid: \
        webhooks[0].matchConditions[0].expression: Invalid value: \"";
    let wrong = check("... [] bad expression").expect_err("refused");
    assert!(wrong.starts_with(start) && wrong.contains("compilation failed: "), "{wrong}");
    let text = check("'a'").expect_err("refused");
    assert!(text.ends_with("must evaluate to bool but got string"), "{text}");
}

#[tokio::test]
async fn custom_resources_are_sent_and_mutated_in_matched_version() {
    let server = Webhook::start(answer).await;
    let version = |name: &str, storage: bool| {
        json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema":
            {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}})
    };
    let names = json!({"plural": "crates", "singular": "crate", "kind": "Crate", "listKind": "CrateList"});
    let definition = json!({"metadata": {"name": "crates.example.com"}, "spec": {"group": "example.com",
        "scope": "Namespaced", "names": names, "versions": [version("v1", true), version("v2", false)]},
        "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]}});
    let kinds = pintle_crd::Definition::parse(&definition).expect("a definition").kinds();
    let v2 = kinds.iter().find(|kind| kind.version() == "v2").expect("served");
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["v1"], "resources": ["*"]});
    let (user, object) = (
        UserInfo::internal(),
        json!({"kind": "Crate", "apiVersion": "example.com/v2",
        "metadata": {"name": "m", "namespace": "a"}, "data": {"k": "v"}}),
    );
    for (policy, mark) in [("Equivalent", Some("x")), ("Exact", None)] {
        let change = json!({"rules": [rule], "matchPolicy": policy,
            "matchConditions": [{"name": "c", "expression": "object.apiVersion == 'example.com/v1'"}]});
        let mut chain = cluster(MUTATING, &[hook("one", server.at("/mark"), change)]);
        chain.versions = Arc::new(Renamed(kinds.clone()));
        let mut review = write(v2, &user, object.clone());
        chain.mutate(&mut review).await.expect("admitted");
        let seen = (review.object["apiVersion"].as_str(), review.object["data"]["mark"].as_str());
        assert_eq!(seen, (Some("example.com/v2"), mark), "{policy}");
    }
}
