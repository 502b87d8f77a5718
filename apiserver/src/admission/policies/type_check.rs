//! Type-checks a policy's expressions against the kinds that it matches. The result does not affect requests; it is
//! only reported as warnings in the policy's status.

use std::sync::Arc;

use pintle_api::kinds::{Kind, Kinds, split_api_version};
use pintle_api::openapi::{self, Grammar, components_of};
use pintle_api::tree;
use pintle_cel::{AdmissionVariables, CompileError, Environment, Schema};
use pintle_crd::openapi::describe;
use serde_json::{Value, json};

use super::policy::declared;
use crate::limits;
use crate::storage::lister::text;

/// A kind, with its CRD if it is a custom resource.
pub(crate) type KindWithCrd = (Arc<Kind>, Option<Arc<Value>>);

/// Returns the kinds that a policy names explicitly, ignoring wildcards, sorted by group, version and kind.
pub(crate) fn kinds_of(policy: &Value, kinds: &Kinds) -> Vec<Arc<Kind>> {
    let mut found: Vec<Arc<Kind>> = Vec::new();
    for rule in tree::list(policy, "/spec/matchConstraints/resourceRules") {
        let words = |key: &str| tree::list(rule, key).iter().filter_map(Value::as_str);
        if words("/apiGroups").chain(words("/apiVersions")).any(|word| word.contains('*')) {
            continue;
        }
        for group in words("/apiGroups") {
            for version in words("/apiVersions") {
                for resource in words("/resources").filter(|resource| !resource.contains(['*', '/'])) {
                    let kind = kinds.by_resource(group, version, resource);
                    if let Some(kind) = kind.filter(|kind| found.len() < limits::POLICY_KINDS && !found.contains(kind))
                    {
                        found.push(Arc::clone(kind));
                    }
                }
            }
        }
    }
    found.sort_by(|a, b| (a.group(), a.version(), a.kind()).cmp(&(b.group(), b.version(), b.kind())));
    found
}

/// The kind of a policy's parameters.
pub(crate) fn kind_of_parameters(policy: &Value, kinds: &Kinds) -> Option<Arc<Kind>> {
    let kind = policy.pointer("/spec/paramKind")?;
    let (group, version) = split_api_version(text(kind, "/apiVersion"))?;
    kinds.by_gvk(group, version, text(kind, "/kind")).cloned()
}

/// Returns the CEL schema of a kind.
fn schema((kind, definition): &KindWithCrd) -> Option<Schema> {
    let schema = match definition {
        None => openapi::schema_of(kind)?,
        Some(definition) => {
            let [name, _] = components_of(kind);
            openapi::resolved(describe(definition, kind, Grammar::V3)?.schemas.get(&name)?)
        }
    };
    Schema::from_openapi(&schema, kind.kind(), true)
}

/// Returns the `expressionWarnings` of a policy for `kinds`. This is slow, so call it on a blocking thread.
pub(crate) fn warnings(policy: &Value, kinds: &[KindWithCrd], parameters: Option<&KindWithCrd>) -> Vec<Value> {
    let with_parameters = policy["spec"]["paramKind"].is_object();
    let parameters = parameters.and_then(schema);
    let environment = |known: &KindWithCrd| -> Option<(String, Environment)> {
        let object = schema(known)?;
        let variables = AdmissionVariables { params: with_parameters, authorizer: true, variables: true };
        let mut environment =
            Environment::admission(variables).variable("object", object.clone()).variable("oldObject", object);
        if let Some(schema) = parameters.clone().filter(|_| with_parameters) {
            environment = environment.variable("params", schema);
        }
        for variable in tree::list(policy, "/spec/variables") {
            let program = environment.compile(text(variable, "/expression"));
            let schema = program.map_or_else(|_| Schema::any(), |program| declared(program.result_type()));
            environment = environment.variable(&format!("variables.{}", text(variable, "/name")), schema);
        }
        let kind = &known.0;
        Some((format!("{}/{}, Kind={}", kind.group(), kind.version(), kind.kind()), environment))
    };
    let environments: Vec<(String, Environment)> = kinds.iter().filter_map(environment).collect();
    let check = |expression: &str| -> String {
        let wrong = environments.iter().filter_map(|(kind, environment)| match environment.compile(expression) {
            Err(CompileError::Invalid(why)) => Some(format!("{kind}: {why}\n")),
            Ok(_) | Err(CompileError::Literal(_)) => None,
        });
        let mut wrong = wrong.collect::<Vec<_>>().join("\n");
        wrong.truncate(wrong.floor_char_boundary(limits::TYPE_WARNING_BYTES));
        wrong
    };
    let mut warnings = Vec::new();
    for (index, validation) in tree::list(policy, "/spec/validations").iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let expression = validation[field].as_str().filter(|text| !text.is_empty());
            if let Some(warning) = expression.map(check).filter(|warning| !warning.is_empty()) {
                warnings.push(json!({"fieldRef": format!("spec.validations[{index}].{field}"), "warning": warning}));
            }
            if warnings.len() == limits::TYPE_WARNINGS {
                return warnings;
            }
        }
    }
    warnings
}
