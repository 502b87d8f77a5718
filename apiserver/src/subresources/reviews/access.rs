//! SubjectAccessReview with its self and local variants, and SelfSubjectRulesReview.

use pintle_api::meta::MetaMut;
use pintle_api::selector::Labels;
use pintle_api::status::{FieldError, Path, Status};
use pintle_api::validate;
use serde_json::{Value, json};

use super::complete;
use crate::auth::authz::rules::{Action, Rule};
use crate::auth::authz::{Authorizer, SERVERS, node};
use crate::storage::lister::{items, namespace_of, text};
use crate::types::{MASTERS, UserInfo};

const GROUP: &str = "authorization.k8s.io";

pub(super) async fn own(authorizer: &Authorizer, user: &UserInfo, review: Value) -> Result<Value, Status> {
    let errors = check_attributes(&review);
    refuse("SelfSubjectAccessReview", errors)?;
    Ok(decided(authorizer, user, review).await)
}

pub(super) async fn of_subject(authorizer: &Authorizer, review: Value) -> Result<Value, Status> {
    let user = subject(&review);
    refuse("SubjectAccessReview", check_subject(&review, &user))?;
    Ok(decided(authorizer, &user, review).await)
}

pub(super) async fn local(authorizer: &Authorizer, namespace: &str, mut review: Value) -> Result<Value, Status> {
    let user = subject(&review);
    let mut errors = check_subject(&review, &user);
    let spec = Path::new("spec");
    let requested = text(&review, "/spec/resourceAttributes/namespace");
    if present(&review, "nonResourceAttributes") {
        let at = spec.child("nonResourceAttributes");
        errors.push(FieldError::invalid(&at, "", "disallowed on this kind of request"));
    } else if requested != namespace {
        let at = spec.child("resourceAttributes").child("namespace");
        errors.push(FieldError::invalid(&at, requested, "must match metadata.namespace"));
    }
    let given = namespace_of(&review);
    if !given.is_empty() && given != namespace {
        errors.push(FieldError::invalid(
            &Path::new("metadata.namespace"),
            given,
            "must match the namespace of the request",
        ));
    }
    refuse("LocalSubjectAccessReview", errors)?;
    MetaMut::of(&mut review).set_namespace(namespace);
    Ok(decided(authorizer, &user, review).await)
}

/// Lists all rules that apply to the caller in one namespace.
pub(super) fn rules(authorizer: &Authorizer, user: &UserInfo, mut review: Value) -> Result<Value, Status> {
    let namespace = text(&review, "/spec/namespace").to_owned();
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request"));
    }
    let (mut rules, mut errors) = authorizer.rules_for(user, &namespace);
    if user.in_group(MASTERS) || user.in_group(SERVERS) {
        rules.extend(everything());
    }
    if node::node_name(user).is_some() {
        errors.push("node authorizer does not support user rule resolution".to_owned());
    }
    if authorizer.has_webhook() {
        errors.push("webhook authorizer does not support user rule resolution".to_owned());
    }
    let (paths, resources): (Vec<&Rule>, Vec<&Rule>) =
        rules.iter().partition(|rule| !rule.non_resource_urls.is_empty());
    let resources: Vec<Value> = resources.into_iter().map(resource_rule).collect();
    let paths: Vec<Value> = paths
        .into_iter()
        .map(|rule| json!({ "verbs": rule.verbs, "nonResourceURLs": rule.non_resource_urls }))
        .collect();
    let mut status = json!({ "resourceRules": resources, "nonResourceRules": paths, "incomplete": !errors.is_empty() });
    if !errors.is_empty() {
        status["evaluationError"] = errors.join(", ").into();
    }
    complete(&mut review, status);
    Ok(review)
}

fn resource_rule(rule: &Rule) -> Value {
    let mut out = json!({ "verbs": rule.verbs, "apiGroups": rule.api_groups, "resources": rule.resources });
    if !rule.resource_names.is_empty() {
        out["resourceNames"] = rule.resource_names.clone().into();
    }
    out
}

fn everything() -> [Rule; 2] {
    let star = || vec!["*".to_owned()];
    [
        Rule { verbs: star(), api_groups: star(), resources: star(), ..Rule::default() },
        Rule { verbs: star(), non_resource_urls: star(), ..Rule::default() },
    ]
}

async fn decided(authorizer: &Authorizer, user: &UserInfo, mut review: Value) -> Value {
    let verdict = authorizer.ask(user, &action(&review, &field_selector(&review)), &label_selector(&review)).await;
    let mut status = json!({ "allowed": verdict.allowed });
    if verdict.denied {
        status["denied"] = true.into();
    }
    if !verdict.reason.is_empty() {
        status["reason"] = verdict.reason.into();
    }
    let errors: Vec<String> = ["fieldSelector", "labelSelector"]
        .into_iter()
        .filter(|key| is_unusable(key, &review["spec"]["resourceAttributes"][key]))
        .map(|key| format!("spec.resourceAttributes.{key} ignored due to parse error"))
        .chain(verdict.error)
        .collect();
    if !errors.is_empty() {
        status["evaluationError"] = errors.join("; ").into();
    }
    complete(&mut review, status);
    review
}

/// Returns true if a requirement has an unknown operator, or is no (in)equality in a field selector.
fn is_unusable(key: &str, selector: &Value) -> bool {
    items(selector, "/requirements").any(|requirement| match (key, text(requirement, "/operator")) {
        ("fieldSelector", "In" | "NotIn") => items(requirement, "/values").count() != 1,
        ("labelSelector", "In" | "NotIn" | "Exists" | "DoesNotExist") => false,
        _ => true,
    })
}

/// Returns the review's field selector as text. Of its `requirements` only plain equalities count, because leaving one
/// out asks for more access, never for less.
fn field_selector(review: &Value) -> String {
    let selector = &review["spec"]["resourceAttributes"]["fieldSelector"];
    let equalities = items(selector, "/requirements").filter_map(|requirement| {
        let [Value::String(value)] = requirement["values"].as_array()?.as_slice() else { return None };
        let key = text(requirement, "/key");
        let is_plain = [key, value.as_str()].iter().all(|part| !part.contains(['\\', ',', '=', '!']));
        (is_plain && requirement["operator"] == "In").then(|| format!("{key}={value}"))
    });
    match text(selector, "/rawSelector") {
        "" => equalities.collect::<Vec<_>>().join(","),
        raw => raw.to_owned(),
    }
}

/// Returns the review's label selector as text, which is empty if its requirements are unusable.
fn label_selector(review: &Value) -> String {
    let selector = &review["spec"]["resourceAttributes"]["labelSelector"];
    match text(selector, "/rawSelector") {
        "" => {
            let labels = Labels::from_selector(Some(&json!({"matchExpressions": selector["requirements"]})));
            labels.map(|labels| labels.to_string()).unwrap_or_default()
        }
        raw => raw.to_owned(),
    }
}

fn action<'a>(review: &'a Value, field_selector: &'a str) -> Action<'a> {
    if present(review, "nonResourceAttributes") {
        let field = |name: &str| text(review, &format!("/spec/nonResourceAttributes/{name}"));
        return Action { verb: field("verb"), path: Some(field("path")), ..Action::default() };
    }
    let field = |name: &str| text(review, &format!("/spec/resourceAttributes/{name}"));
    Action {
        verb: field("verb"),
        group: field("group"),
        version: field("version"),
        resource: field("resource"),
        subresource: field("subresource"),
        namespace: field("namespace"),
        name: field("name"),
        path: None,
        field_selector,
    }
}

/// Returns the subject of a review. Its groups are used as given, without additions.
fn subject(review: &Value) -> UserInfo {
    let strings = |list: &Value| {
        list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect::<Vec<_>>()
    };
    let extra = review.pointer("/spec/extra").and_then(Value::as_object);
    UserInfo {
        name: text(review, "/spec/user").to_owned(),
        uid: text(review, "/spec/uid").to_owned(),
        groups: items(review, "/spec/groups").filter_map(Value::as_str).map(str::to_owned).collect(),
        extra: extra.into_iter().flatten().map(|(key, values)| (key.clone(), strings(values))).collect(),
    }
}

fn present(review: &Value, field: &str) -> bool {
    review.get("spec").and_then(|spec| spec.get(field)).is_some_and(Value::is_object)
}

fn check_subject(review: &Value, user: &UserInfo) -> Vec<FieldError> {
    let mut errors = check_attributes(review);
    if user.name.is_empty() && user.groups.is_empty() {
        let at = Path::new("spec.user");
        errors.push(FieldError::invalid(&at, "", "at least one of user or group must be specified"));
    }
    errors
}

fn check_attributes(review: &Value) -> Vec<FieldError> {
    if present(review, "resourceAttributes") == present(review, "nonResourceAttributes") {
        let why = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
        return vec![FieldError::invalid(&Path::new("spec"), Value::Null, why)];
    }
    validate::access_review(review)
}

fn refuse(kind: &str, errors: Vec<FieldError>) -> Result<(), Status> {
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid(GROUP, kind, "", &errors)) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;

    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::storage::lister::{CLUSTER_ROLES, ROLE_BINDINGS};

    fn authorizer() -> Authorizer {
        let lister = FakeLister::default()
            .with(
                CLUSTER_ROLES,
                json!({"metadata": {"name": "r"}, "rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]}),
            )
            .with(
                ROLE_BINDINGS,
                json!({"metadata": {"namespace": "a", "name": "b"}, "roleRef": {"kind": "ClusterRole", "name": "r"},
                       "subjects": [{"kind": "User", "name": "ann"}]}),
            );
        Authorizer::new(Arc::new(lister))
    }

    fn pods(namespace: &str, verb: &str) -> Value {
        json!({"resourceAttributes": {"namespace": namespace, "verb": verb, "resource": "pods"}})
    }

    #[test]
    fn access_reviews_work_for_self_and_other_subjects() {
        let ann = UserInfo { name: "ann".into(), ..UserInfo::default() };
        let response =
            own(&authorizer(), &ann, json!({"spec": pods("a", "get")})).now_or_never().unwrap().expect("answer");
        assert_eq!(response["status"]["allowed"], true);
        assert_eq!(
            response["status"]["reason"],
            r#"RBAC: allowed by RoleBinding "b/a" of ClusterRole "r" to User "ann""#
        );
        let response =
            own(&authorizer(), &ann, json!({"spec": pods("b", "get")})).now_or_never().unwrap().expect("answer");
        assert_eq!(response["status"], json!({"allowed": false}));
        let mut spec = pods("a", "get");
        spec["user"] = "bob".into();
        assert_eq!(
            of_subject(&authorizer(), json!({"spec": spec})).now_or_never().unwrap().expect("answer")["status"]["allowed"],
            false
        );
        let mut spec = pods("a", "get");
        spec["user"] = "ann".into();
        assert_eq!(
            local(&authorizer(), "a", json!({"spec": spec})).now_or_never().unwrap().expect("answer")["status"]["allowed"],
            true
        );
        assert_eq!(
            local(&authorizer(), "b", json!({"spec": spec})).now_or_never().unwrap().expect_err("refused").http_code(),
            422
        );
    }

    #[test]
    fn incomplete_reviews_are_invalid() {
        for spec in [json!({}), json!({"user": "a"}), pods("a", "get")] {
            assert_eq!(
                of_subject(&authorizer(), json!({"spec": spec}))
                    .now_or_never()
                    .unwrap()
                    .expect_err("refused")
                    .http_code(),
                422
            );
        }
        assert!(own(&authorizer(), &UserInfo::default(), Value::Null).now_or_never().unwrap().is_err());
    }

    #[test]
    fn rules_review_lists_rules_by_type() {
        let ann = UserInfo { name: "ann".into(), ..UserInfo::default() };
        let response = rules(&authorizer(), &ann, json!({"spec": {"namespace": "a"}})).expect("answer");
        assert_eq!(
            response["status"],
            json!({"resourceRules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}],
                   "nonResourceRules": [], "incomplete": false})
        );
        let root = UserInfo { groups: vec![MASTERS.into()], ..UserInfo::default() };
        let response = rules(&authorizer(), &root, json!({"spec": {"namespace": "a"}})).expect("answer");
        assert_eq!(response["status"]["nonResourceRules"], json!([{"verbs": ["*"], "nonResourceURLs": ["*"]}]));
    }

    #[test]
    fn every_review_attribute_affects_decision() {
        let allowed = |key: &str, attributes: Value, groups: &[&str]| {
            let spec = json!({"user": "system:node:n1", "groups": groups, key: attributes});
            of_subject(&authorizer(), json!({"spec": spec})).now_or_never().unwrap().expect("answer")["status"]["allowed"]
                == true
        };
        let own = json!({"verb": "patch", "group": "storage.k8s.io", "resource": "csinodes", "name": "n1"});
        let of_node = |attributes: Value| allowed("resourceAttributes", attributes, &[node::NODES_GROUP]);
        assert!(of_node(own.clone()) && !allowed("resourceAttributes", own.clone(), &[]));
        for field in ["verb", "group", "resource", "subresource", "name"] {
            let mut other = own.clone();
            other[field] = "other".into();
            assert!(!of_node(other), "{field}");
        }
        let required = |operator: &str, node: &str| json!({"requirements": [{"key": "spec.nodeName", "operator": operator, "values": [node]}]});
        for (selector, want) in [
            (json!({"rawSelector": "spec.nodeName=n1"}), true),
            (required("In", "n1"), true),
            (required("In", "n2"), false),
            (required("NotIn", "n1"), false),
            (Value::Null, false),
        ] {
            assert_eq!(
                of_node(json!({"verb": "list", "resource": "pods", "fieldSelector": selector})),
                want,
                "{selector}"
            );
        }
        let review = json!({"spec": {"nonResourceAttributes": {"verb": "get", "path": "/healthz"}}});
        assert_eq!(action(&review, ""), Action { verb: "get", path: Some("/healthz"), ..Action::default() });
    }
}
