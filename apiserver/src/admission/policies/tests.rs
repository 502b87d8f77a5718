//! Tests of admission policies through the whole chain.

use futures::future::BoxFuture;
use pintle_api::kinds::{Kind, by_gvk};
use pintle_api::{defaults, patch};
use serde_json::json;

use super::*;
use crate::admission::tests::{chain, config_map, kind, outcome, write};
use crate::auth::audit;
use crate::registry::ListOptions;
use crate::storage::lister::tests::FakeLister;
use crate::types::{Admit, Operation, UserInfo};

/// Objects that policies can have as parameters.
#[derive(Default)]
pub(in crate::admission) struct Kept {
    custom: Vec<Arc<Kind>>,
    objects: Vec<Value>,
}

impl Parameters for Kept {
    fn kind(&self, api_version: &str, kind: &str) -> Option<Arc<Kind>> {
        let custom = self.custom.iter().find(|one| one.api_version() == api_version && one.kind() == kind);
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        custom.or_else(|| by_gvk(group, version, kind)).cloned()
    }

    fn select(&self, kind: Arc<Kind>, options: ListOptions) -> BoxFuture<'_, Result<Vec<Arc<Value>>, Status>> {
        let selected = |object: &&Value| {
            object["kind"] == kind.kind()
                && (options.namespace.is_empty() || object["metadata"]["namespace"] == options.namespace.as_str())
                && options.labels.matches(object)
                && options.fields.matches(object)
        };
        let found = self.objects.iter().filter(selected).cloned().map(Arc::new).collect();
        Box::pin(std::future::ready(Ok(found)))
    }
}

fn merged(base: Value, change: &Value) -> Value {
    patch::merge(base, change).expect("merge patch")
}

/// A policy for everything, with `change` made to its specification.
fn policy(change: Value) -> Value {
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]});
    merged(json!({"matchConstraints": {"resourceRules": [rule]}}), &change)
}

/// One that validates an expression.
fn validating(expression: &str, change: Value) -> Value {
    merged(policy(json!({"validations": [{"expression": expression}]})), &change)
}

fn stored(res: GroupResource, name: &str, spec: &Value) -> Value {
    let mut object = json!({"metadata": {"name": name}, "spec": spec});
    defaults::apply(kind(res.0, res.1), &mut object);
    object
}

/// A namespace, and these policies with a binding each: `p0` and `b0`, `p1` and `b1`.
fn objects(of: [GroupResource; 2], all: &[(Value, Value)]) -> FakeLister {
    let mut lister = FakeLister::default()
        .with(NAMESPACES, json!({"metadata": {"name": "a", "labels": {"team": "red"}}, "status": {"phase": "Active"}}));
    for (at, (policy, binding)) in all.iter().enumerate() {
        let policy_name = format!("p{at}");
        let binding = merged(json!({"policyName": policy_name, "validationActions": ["Deny"]}), binding);
        for (res, name, spec) in [(of[0], policy_name, policy), (of[1], format!("b{at}"), &binding)] {
            lister = lister.with(res, stored(res, &name, spec));
        }
    }
    lister
}

fn denying(policy: Value, binding: Value) -> Chain {
    chain(objects([VALIDATING, VALIDATING_BINDINGS], &[(policy, binding)]))
}

fn changing(policies: &[Value]) -> Chain {
    let bound: Vec<(Value, Value)> = policies.iter().map(|policy| (policy.clone(), json!({}))).collect();
    chain(objects([MUTATING, MUTATING_BINDINGS], &bound))
}

/// Returns the outcome of creating a ConfigMap.
async fn create(chain: &Chain) -> String {
    let user = UserInfo { name: "ann".into(), ..UserInfo::default() };
    outcome(chain, write(kind("", "configmaps"), &user, config_map())).await
}

const PASSED: &str = r#"k="v" []"#;
const BY: &str = "ValidatingAdmissionPolicy 'p0' with binding 'b0' denied request: ";

fn denied(why: &str) -> String {
    format!("422 configmaps \"m\" is forbidden: {BY}{why}")
}

#[tokio::test]
async fn denial_uses_most_specific_message() {
    let cases = [
        (json!({"expression": "object.data.k == 'v'"}), None),
        (json!({"expression": " object.data.k == 'x' "}), Some("failed expression: object.data.k == 'x'")),
        (json!({"expression": "false", "message": " no "}), Some("no")),
        (json!({"expression": "false", "messageExpression": "'not ' + object.data.k"}), Some("not v")),
        (json!({"expression": "false", "message": "no", "messageExpression": "'a\\nb'"}), Some("no")),
        (json!({"expression": "false", "message": "no", "messageExpression": "object.none"}), Some("no")),
        (json!({"expression": "namespaceObject.metadata.labels.team == 'blue'", "message": "red"}), Some("red")),
        (json!({"expression": "request.userInfo.username != 'ann'", "message": "ann"}), Some("ann")),
        (json!({"expression": "oldObject != null", "message": "new"}), Some("new")),
    ];
    for (validation, want) in cases {
        let got = create(&denying(policy(json!({"validations": [validation]})), json!({}))).await;
        assert_eq!(got, want.map_or(PASSED.into(), denied), "{validation}");
    }
    let failed = denied("expression 'object.none == 1' resulted in error: no such key: none");
    assert_eq!(create(&denying(validating("object.none == 1", json!({})), json!({}))).await, failed);
    let ignoring = json!({"failurePolicy": "Ignore"});
    assert_eq!(create(&denying(validating("object.none == 1", ignoring.clone()), json!({}))).await, PASSED);
    assert_eq!(create(&denying(validating("false", ignoring), json!({}))).await, denied("failed expression: false"));
}

#[tokio::test]
async fn denial_uses_reason_from_policy() {
    for (reason, code) in [("Forbidden", 403), ("Invalid", 422), ("RequestEntityTooLarge", 413)] {
        let policy = policy(json!({"validations": [{"expression": "false", "reason": reason, "message": "no"}]}));
        let user = UserInfo::internal();
        let review = write(kind("", "configmaps"), &user, config_map());
        let status = denying(policy, json!({})).validate(&review).await.expect_err("denied");
        let status = serde_json::to_value(status).expect("JSON");
        let causes = json!([{"message": format!("{BY}no")}]);
        assert_eq!(
            (&status["code"], &status["reason"], &status["details"]["causes"]),
            (&json!(code), &json!(reason), &causes)
        );
        assert_eq!((&status["details"]["kind"], &status["details"]["name"]), (&json!("configmaps"), &json!("m")));
    }
}

#[tokio::test]
async fn binding_validation_actions_deny_warn_or_audit() {
    let annotations = json!([{"key": "who", "valueExpression": "request.userInfo.username"},
        {"key": "none", "valueExpression": "null"}]);
    let policy = policy(json!({"validations": [{"expression": "true"}, {"expression": "false", "message": "no"}],
        "auditAnnotations": annotations}));
    let warning = "Validation failed for ValidatingAdmissionPolicy 'p0' with binding 'b0': no";
    for (actions, passes, warnings) in [
        (json!(["Warn", "Audit"]), true, vec![warning]),
        (json!(["Audit"]), true, vec![]),
        (json!(["Deny", "Audit"]), false, vec![]),
    ] {
        let chain = denying(policy.clone(), json!({"validationActions": actions}));
        let user = UserInfo { name: "ann".into(), ..UserInfo::default() };
        let review = write(kind("", "configmaps"), &user, config_map());
        let (said, notes) = audit::noted(chain.validate(&review)).await;
        assert_eq!(said.is_ok(), passes, "{actions}");
        assert_eq!(said.unwrap_or_default(), warnings);
        assert_eq!(notes.get("p0/who").map(String::as_str), Some("ann"));
        let failure = notes.get("validation.policy.admission.k8s.io/validation_failure").expect("noted");
        let failure: Value = serde_json::from_str(failure).expect("JSON");
        let want = json!([{"message": "no", "policy": "p0", "binding": "b0", "expressionIndex": 1, "validationActions": actions}]);
        assert_eq!((failure, notes.len()), (want, 2));
    }
}

#[tokio::test]
async fn denial_includes_warnings_of_other_policies() {
    let warns = (validating("false", json!({})), json!({"validationActions": ["Warn"]}));
    let denies = (validating("false", json!({})), json!({}));
    let got = create(&chain(objects([VALIDATING, VALIDATING_BINDINGS], &[warns, denies]))).await;
    let failed = "failed expression: false";
    let denied = "422 configmaps \"m\" is forbidden: ValidatingAdmissionPolicy 'p1' with binding 'b1' denied request: ";
    let warned = "Validation failed for ValidatingAdmissionPolicy 'p0' with binding 'b0': ";
    assert_eq!(got, format!("{denied}{failed}[\"{warned}{failed}\"]"));
}

#[tokio::test]
async fn only_requests_matching_policy_and_binding_are_evaluated() {
    let rules = |change: Value| {
        let rule =
            json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
        json!([merged(rule, &change)])
    };
    for (constraints, applies) in [
        (json!({"resourceRules": rules(json!({}))}), true),
        (json!({"resourceRules": rules(json!({"operations": ["UPDATE"]}))}), false),
        (json!({"resourceRules": rules(json!({"resourceNames": ["m"]}))}), true),
        (json!({"resourceRules": rules(json!({"resourceNames": ["n"]}))}), false),
        (json!({"resourceRules": rules(json!({"scope": "Cluster"}))}), false),
        (json!({"excludeResourceRules": rules(json!({}))}), false),
        (json!({"excludeResourceRules": rules(json!({"resourceNames": ["n"]}))}), true),
        (json!({"namespaceSelector": {"matchLabels": {"team": "red"}}}), true),
        (json!({"namespaceSelector": {"matchLabels": {"team": "blue"}}}), false),
        (json!({"objectSelector": {"matchLabels": {"app": "db"}}}), false),
    ] {
        let want = if applies { denied("failed expression: false") } else { PASSED.into() };
        let by_policy = denying(validating("false", json!({"matchConstraints": constraints})), json!({}));
        assert_eq!(create(&by_policy).await, want, "policy: {constraints}");
        let by_binding = denying(validating("false", json!({})), json!({"matchResources": constraints}));
        assert_eq!(create(&by_binding).await, want, "binding: {constraints}");
    }
    for (condition, want) in [
        ("request.operation == 'CREATE'", denied("failed expression: false")),
        ("object.data.k != 'v'", PASSED.into()),
        ("authorizer.requestResource.check('delete').allowed()", PASSED.into()),
        ("object.none == 1", denied("expression 'object.none == 1' resulted in error: no such key: none")),
    ] {
        let conditions = json!({"matchConditions": [{"name": "c", "expression": condition}]});
        assert_eq!(create(&denying(validating("false", conditions), json!({}))).await, want, "{condition}");
    }
    let unbound =
        objects([VALIDATING, VALIDATING_BINDINGS], &[(validating("false", json!({})), json!({"policyName": "p9"}))]);
    assert_eq!(create(&chain(unbound)).await, PASSED);
}

#[tokio::test]
async fn equivalent_request_is_converted_to_matched_version() {
    let rule = json!({"operations": ["*"], "apiGroups": ["autoscaling"], "apiVersions": ["v1"], "resources": ["*"]});
    let (user, scaler) =
        (UserInfo::internal(), by_gvk("autoscaling", "v2", "HorizontalPodAutoscaler").expect("served"));
    let object = json!({"kind": "HorizontalPodAutoscaler", "apiVersion": "autoscaling/v2", "metadata": {"name": "m"},
        "spec": {"maxReplicas": 3}});
    for (matching, refused) in [("Equivalent", true), ("Exact", false)] {
        let constraints = json!({"matchConstraints": {"resourceRules": [rule], "matchPolicy": matching}});
        let chain = denying(validating("object.apiVersion == 'autoscaling/v2'", constraints), json!({}));
        let got = chain.validate(&write(scaler, &user, object.clone())).await;
        assert_eq!(got.is_err(), refused, "{matching}");
    }
}

#[tokio::test]
async fn variables_can_reference_earlier_variables() {
    let variables = json!([{"name": "k", "expression": "object.data.k"}, {"name": "bad", "expression": "object.none"},
        {"name": "long", "expression": "variables.k.size() > 3"}]);
    let check = async |expression: &str| {
        create(&denying(validating(expression, json!({ "variables": variables })), json!({}))).await
    };
    assert_eq!(check("!variables.long && variables.k == 'v'").await, PASSED);
    assert_eq!(check("variables.long").await, denied("failed expression: variables.long"));
    assert_eq!(check("true || variables.bad").await, PASSED);
    let why = "composited variable \"bad\" fails to evaluate: no such key: none";
    let failed = format!("expression 'variables.bad == 1' resulted in error: {why}");
    assert_eq!(check("variables.bad == 1").await, denied(&failed));
}

#[tokio::test]
async fn expression_over_cost_limit_denies() {
    let many: Vec<i64> = (0..2000).collect();
    let costly = format!("{many:?}.all(x, {many:?}.all(y, x + y >= 0))");
    let got = create(&denying(validating(&costly, json!({})), json!({}))).await;
    assert!(got.ends_with("resulted in error: operation cancelled: actual cost limit exceeded"), "{}", got.len());
    // Match conditions have a smaller budget, and each of these costs the most that one expression may.
    let conditions: Vec<Value> = (0..3).map(|at| json!({"name": format!("c{at}"), "expression": costly})).collect();
    let got = create(&denying(validating("true", json!({ "matchConditions": conditions })), json!({}))).await;
    assert_eq!(got, denied(crate::admission::expressions::OUT_OF_BUDGET));
}

/// A policy that compares with its parameter, and where that comes from.
fn with_parameters(api_version: &str, of: &str, reference: Value, kept: Kept) -> Chain {
    let change = json!({"paramKind": {"apiVersion": api_version, "kind": of}});
    let policy = validating("params == null || object.data.k != params.data.k", change);
    let mut chain = denying(policy, json!({"paramRef": reference}));
    chain.policies = Policies::new(Arc::new(kept));
    chain
}

#[tokio::test]
async fn params_are_resolved_by_name_or_selector() {
    let parameter = |namespace: &str, name: &str, k: &str| {
        json!({"kind": "ConfigMap", "apiVersion": "v1", "data": {"k": k},
            "metadata": {"name": name, "namespace": namespace, "labels": {"k": k}}})
    };
    let refused = denied("failed expression: params == null || object.data.k != params.data.k");
    let needed =
        denied("failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction");
    for (reference, want) in [
        (json!({"name": "v"}), refused.clone()),
        (json!({"name": "w"}), PASSED.into()),
        (json!({"name": "v", "namespace": "b"}), PASSED.into()),
        (json!({"selector": {}}), refused.clone()),
        (json!({"selector": {"matchLabels": {"k": "w"}}}), PASSED.into()),
        (json!({"name": "x", "parameterNotFoundAction": "Allow"}), PASSED.into()),
        (json!({"name": "x"}), needed),
        (Value::Null, PASSED.into()),
    ] {
        let objects = vec![parameter("a", "v", "v"), parameter("a", "w", "w"), parameter("b", "v", "x")];
        let reference = match reference {
            Value::Null => reference,
            reference => merged(json!({"parameterNotFoundAction": "Deny"}), &reference),
        };
        let chain = with_parameters("v1", "ConfigMap", reference.clone(), Kept { objects, ..Kept::default() });
        assert_eq!(create(&chain).await, want, "{reference}");
    }
}

#[tokio::test]
async fn params_can_be_custom_resources() {
    let names = json!({"plural": "crates", "singular": "crate", "kind": "Crate", "listKind": "CrateList"});
    let definition = json!({"metadata": {"name": "crates.example.com"}, "spec": {"group": "example.com",
        "scope": "Cluster", "names": names, "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}]},
        "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]}});
    let custom = pintle_crd::Definition::parse(&definition).expect("a definition").kinds();
    let object =
        json!({"kind": "Crate", "apiVersion": "example.com/v1", "metadata": {"name": "one"}, "data": {"k": "v"}});
    let kept = || Kept { custom: custom.clone(), objects: vec![object.clone()] };
    let reference = json!({"name": "one", "parameterNotFoundAction": "Deny"});
    let refused = create(&with_parameters("example.com/v1", "Crate", reference.clone(), kept())).await;
    assert_eq!(refused, denied("failed expression: params == null || object.data.k != params.data.k"));
    let placed = merged(reference.clone(), &json!({"namespace": "a"}));
    let why = "failed to configure binding: paramRef.namespace must not be provided for a cluster-scoped `paramKind`";
    assert_eq!(create(&with_parameters("example.com/v1", "Crate", placed, kept())).await, denied(why));
    let unknown = create(&with_parameters("example.com/v1", "Box", reference, kept())).await;
    let why = "failed to configure policy: failed to find resource referenced by paramKind: 'example.com/v1, Kind=Box'";
    assert_eq!(
        unknown,
        format!("422 configmaps \"m\" is forbidden: ValidatingAdmissionPolicy 'p0' denied request: {why}")
    );
}

#[tokio::test]
async fn deny_all_policy_can_be_deleted_and_changes_apply_immediately() {
    let lister = Arc::new(objects([VALIDATING, VALIDATING_BINDINGS], &[(validating("false", json!({})), json!({}))]));
    let mut chain = chain(FakeLister::default());
    chain.lister = Arc::clone(&lister) as _;
    let user = UserInfo::internal();
    for res in [VALIDATING, VALIDATING_BINDINGS, MUTATING, MUTATING_BINDINGS] {
        let old = Some(Arc::new(json!({"metadata": {"name": "p0"}})));
        let removal = Review::new(Operation::Delete, kind(res.0, res.1), ("", "p0", ""), &user, Value::Null, old);
        assert_eq!(chain.validate(&removal).await, Ok(Vec::new()), "{res:?}");
    }
    let webhooks = kind(ADMISSION, "validatingwebhookconfigurations");
    let hook = Review::new(Operation::Create, webhooks, ("", "w", ""), &user, json!({"metadata": {"name": "w"}}), None);
    assert!(chain.validate(&hook).await.is_err(), "configurations of webhooks are judged");
    assert_eq!(create(&chain).await, denied("failed expression: false"));
    lister.replace(VALIDATING, stored(VALIDATING, "p0", &validating("true", json!({}))));
    let held = Arc::clone(&chain.policies.validating(&*chain.lister)[0].policy);
    assert_eq!(create(&chain).await, PASSED);
    lister.put(VALIDATING_BINDINGS, stored(VALIDATING_BINDINGS, "b1", &json!({"policyName": "p0"})));
    let active = chain.policies.validating(&*chain.lister);
    assert!(active[0].bindings.len() == 2 && Arc::ptr_eq(&held, &active[0].policy), "compiled again");
}

fn applied(expression: &str) -> Value {
    json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}})
}

fn patched(expression: &str) -> Value {
    json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}})
}

#[tokio::test]
async fn mutations_are_applied_in_order() {
    let refused = |why: &str| format!("403 policy 'p0' with binding 'b0' denied request: {why}");
    let misplaced = "type mismatch: unexpected type name \"Object.data\", expected \"Object.metadata\", which matches field name path from root Object type";
    for (mutations, want) in [
        (vec![applied("Object{data: {'a': 'b'}}")], r#"a="b" k="v" []"#.to_owned()),
        (
            vec![patched("[JSONPatch{op: 'add', path: '/data/a', value: object.data.k + 'w'}]")],
            r#"a="vw" k="v" []"#.into(),
        ),
        (
            vec![
                applied("Object{data: {'a': 'b'}}"),
                patched("[JSONPatch{op: 'replace', path: '/data/k', value: object.data.a}]"),
            ],
            r#"a="b" k="b" []"#.into(),
        ),
        (
            vec![patched(
                "[JSONPatch{op: 'test', path: '/data/k', value: 'x'}, JSONPatch{op: 'remove', path: '/data/k'}]",
            )],
            PASSED.into(),
        ),
        (
            vec![applied("Object{none: 1}")],
            refused(
                "error applying patch: failed to convert patch object to typed object: .none: field not declared in schema",
            ),
        ),
        (vec![applied("Object{metadata: Object.data{}}")], refused(misplaced)),
        (
            vec![applied("Object{data: {'a': object.none}}")],
            refused("expression 'Object{data: {'a': object.none}}' resulted in error: no such key: none"),
        ),
    ] {
        let got = create(&changing(&[policy(json!({ "mutations": mutations }))])).await;
        assert_eq!(got, want, "{mutations:?}");
        let ignoring = changing(&[policy(json!({"mutations": mutations, "failurePolicy": "Ignore"}))]);
        assert_eq!(create(&ignoring).await, if want.starts_with("403") { PASSED } else { want.as_str() });
    }
}

#[tokio::test]
async fn reinvoked_policy_sees_later_mutations() {
    let count = |reinvocation: &str| {
        let more = "Object{data: {'n': ('n' in object.data ? object.data.n : '') + 'i'}}";
        policy(json!({"mutations": [applied(more)], "reinvocationPolicy": reinvocation}))
    };
    let mark = policy(json!({"mutations": [applied("Object{data: {'a': 'b'}}")]}));
    let outcome = async |policies: &[Value]| create(&changing(policies)).await;
    assert_eq!(outcome(&[count("IfNeeded"), mark.clone()]).await, r#"a="b" k="v" n="ii" []"#);
    assert_eq!(outcome(&[count("Never"), mark.clone()]).await, r#"a="b" k="v" n="i" []"#);
    assert_eq!(outcome(&[count("IfNeeded"), count("IfNeeded"), count("Never")]).await, r#"k="v" n="iiiii" []"#);
}

#[test]
fn policy_with_uncompilable_expression_is_rejected() {
    let chain = chain(FakeLister::default());
    let check = |res: GroupResource, spec: Value, old: Option<Value>| {
        let user = UserInfo::internal();
        let object = json!({"metadata": {"name": "p"}, "spec": spec});
        let old = old.map(|spec| Arc::new(json!({"metadata": {"name": "p"}, "spec": spec})));
        let review = Review::new(Operation::Create, kind(res.0, res.1), ("", "p", ""), &user, object, old);
        check_policy(&chain, &review).map_err(|status| status.message)
    };
    let start = "ValidatingAdmissionPolicy.admissionregistration.k8s.io \"p\" is invalid: ";
    let broken = |field: &str, text: &str| format!("{start}spec.{field}: Invalid value: {text:?}: ");
    for (change, want) in [
        (
            json!({"validations": [{"expression": "object.x"}]}),
            broken("validations[0].expression", "object.x") + "must evaluate to bool but got dyn",
        ),
        (
            json!({"validations": [{"expression": "x"}]}),
            broken("validations[0].expression", "x")
                + "compilation failed: ERROR: <input>:1:1: undeclared reference to 'x'",
        ),
        (
            json!({"validations": [{"expression": "params.x == 1"}]}),
            broken("validations[0].expression", "params.x == 1"),
        ),
        (
            json!({"validations": [{"expression": "true", "messageExpression": "1"}]}),
            broken("validations[0].messageExpression", "1") + "must evaluate to string but got int",
        ),
        (json!({"variables": [{"name": "a", "expression": "b"}]}), broken("variables[0].expression", "b")),
        (
            json!({"matchConditions": [{"name": "a", "expression": "'a'"}]}),
            broken("matchConditions[0].expression", "'a'") + "must evaluate to bool but got string",
        ),
        (
            json!({"auditAnnotations": [{"key": "a", "valueExpression": "1"}]}),
            broken("auditAnnotations[0].valueExpression", "1")
                + "must evaluate to one of [string null_type] but got int",
        ),
    ] {
        let spec = validating("true", change);
        let got = check(VALIDATING, spec.clone(), None).expect_err("refused");
        assert!(got.starts_with(&want), "{got}\n{want}");
        assert_eq!(check(VALIDATING, spec.clone(), Some(spec)), Ok(()), "what is stored may stay");
    }
    let got = check(MUTATING, policy(json!({"mutations": [applied("{'a': 1}")]})), None).expect_err("refused");
    assert!(got.ends_with("spec.mutations[0].applyConfiguration.expression: Invalid value: \"{'a': 1}\": must evaluate to Object but got map(string, int)"), "{got}");
    let got = check(MUTATING, policy(json!({"mutations": [patched("Object{}")]})), None).expect_err("refused");
    assert!(got.ends_with("must evaluate to list(JSONPatch) but got Object"), "{got}");
    let many = vec![json!({"name": "a", "expression": "1"}); crate::limits::POLICY_VARIABLES + 1];
    assert!(
        check(VALIDATING, validating("true", json!({ "variables": many })), None)
            .expect_err("refused")
            .contains("Too many")
    );
}

#[test]
fn policy_author_needs_read_access_to_params() {
    let of = json!({"paramKind": {"apiVersion": "v1", "kind": "Secret"}});
    let chain = chain(objects([VALIDATING, VALIDATING_BINDINGS], &[(validating("true", of.clone()), json!({}))]));
    let ann = UserInfo { name: "ann".into(), groups: vec!["dev".into()], ..UserInfo::default() };
    let spec =
        json!({"policyName": "p0", "paramRef": {"name": "s", "namespace": "a", "parameterNotFoundAction": "Deny"}});
    let review = |user, res: GroupResource, spec: Value| {
        Review::new(
            Operation::Create,
            kind(res.0, res.1),
            ("", "p", ""),
            user,
            json!({"metadata": {"name": "p"}, "spec": spec}),
            None,
        )
    };
    let refused = check_policy(&chain, &review(&ann, VALIDATING, validating("true", of.clone()))).expect_err("refused");
    let want = "spec.paramKind: Forbidden: user &{ann  [dev] map[]} must have \"get\" permission on all objects of the referenced paramKind (kind=Secret, apiVersion=v1)";
    assert!(refused.message.ends_with(want), "{refused}");
    let refused = check_binding(&chain, &review(&ann, VALIDATING_BINDINGS, spec.clone())).expect_err("refused");
    let want = "spec.paramRef: Forbidden: user &{ann  [dev] map[]} does not have \"get\" permission on the object referenced by paramRef";
    assert!(refused.message.ends_with(want), "{refused}");
    let admin = UserInfo::internal();
    assert_eq!(check_policy(&chain, &review(&admin, VALIDATING, validating("true", of))), Ok(()));
    assert_eq!(check_binding(&chain, &review(&admin, VALIDATING_BINDINGS, spec)), Ok(()));
}

#[test]
fn type_check_failures_produce_warnings() {
    let rule = |group: &str, resource: &str| json!({"operations": ["*"], "apiGroups": [group], "apiVersions": ["v1"], "resources": [resource]});
    let policy = json!({"spec": {
    "matchConstraints": {"resourceRules": [rule("apps", "deployments"), rule("", "pods/exec"), rule("*", "pods")]},
    "variables": [{"name": "replicas", "expression": "object.spec.replicas"}],
    "validations": [
        {"expression": "object.spec.replicas > 1 && authorizer.group('').resource('pods').check('get').allowed()"},
        {"expression": "object.spec.replicas > '1'", "messageExpression": "'got ' + variables.replicas"},
        {"expression": "object.spec.template.spec.containers.all(c, c.resources.limits.cpu == '1')"},
        {"expression": "object.spec.none == 1"},
    ]}});
    let kinds = type_check::kinds_of(&policy, pintle_api::kinds::Kinds::built_in());
    assert_eq!(kinds.iter().map(|kind| kind.kind()).collect::<Vec<_>>(), ["Deployment"]);
    let known: Vec<type_check::KindWithCrd> = kinds.into_iter().map(|kind| (kind, None)).collect();
    let warnings = type_check::warnings(&policy, &known, None);
    let paths: Vec<&str> = warnings.iter().filter_map(|warning| warning["fieldRef"].as_str()).collect();
    let want =
        ["spec.validations[1].expression", "spec.validations[1].messageExpression", "spec.validations[3].expression"];
    assert_eq!(paths, want, "{warnings:#?}");
    let said = |at: usize| warnings[at]["warning"].as_str().expect("text");
    let start = "apps/v1, Kind=Deployment: ERROR: <input>:1:22: found no matching overload for '_>_' applied to '(int, string)'";
    assert!(said(0).starts_with(start) && said(0).ends_with("^\n"), "{}", said(0));
    assert!(said(1).contains("found no matching overload for '_+_' applied to '(string, int)'"));
    assert!(said(2).contains("undefined field 'none'"));
}

#[test]
fn fencing_records_bypass_policies_and_webhooks() {
    let user = UserInfo::internal();
    let check = |group: &'static str, resource: &'static str, namespace: &'static str| {
        let review =
            Review::new(Operation::Update, kind(group, resource), (namespace, "n", ""), &user, json!({}), None);
        assert_eq!(crate::admission::matching::is_exempt(&review), is_exempt(&review));
        is_exempt(&review)
    };

    assert!(check("coordination.k8s.io", "leases", "pintle-fencing"));
    assert!(!check("coordination.k8s.io", "leases", "a"));
    assert!(!check("", "pods", "pintle-fencing"));
}
