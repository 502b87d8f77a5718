//! A policy with its expressions compiled, and its bindings.

use std::collections::HashMap;
use std::sync::Arc;

use pintle_api::status::Reason;
use pintle_api::tree;
use pintle_cel::{AdmissionVariables, Environment, Schema, Type, Value as CelValue, Variables};
use serde_json::Value;

use super::parameters::Reference;
use crate::admission::expressions::{BOOL, Expression};
use crate::admission::matching::Selection;
use crate::storage::lister::{GroupResource, Lister, name_of, text};

/// A policy with its bindings.
pub(super) struct Active {
    pub policy: Arc<Policy>,
    pub bindings: Vec<Binding>,
}

/// A compiled validating or mutating policy. Each leaves the other's fields empty.
pub(super) struct Policy {
    pub name: String,
    /// The spec that it was compiled from.
    spec: Value,
    pub selection: Selection,
    pub ignores_failures: bool,
    /// `apiVersion` and `kind`.
    pub parameters: Option<(String, String)>,
    /// The variables under their CEL names, in order. Each can refer to those before it.
    pub variables: Vec<(String, Expression)>,
    pub conditions: Vec<Expression>,
    pub validations: Vec<Validation>,
    /// Audit annotation keys with their value expressions.
    pub annotations: Vec<(String, Expression)>,
    pub mutations: Vec<Mutation>,
    /// True for `reinvocationPolicy: IfNeeded`.
    pub reinvoked: bool,
}

pub(super) struct Validation {
    pub expression: Expression,
    /// The optional `messageExpression`.
    pub message_expression: Option<Expression>,
    pub message: String,
    pub reason: Reason,
}

pub(super) struct Mutation {
    /// True if the expression returns an apply configuration, false for a JSON patch.
    pub applied: bool,
    pub expression: Expression,
}

pub(super) struct Binding {
    pub name: String,
    /// `None` matches everything that the policy matches.
    pub selection: Option<Selection>,
    pub reference: Option<Reference>,
    pub actions: Vec<String>,
}

/// Returns all policies of a kind that have bindings, sorted by name. Unchanged ones are reused from `last`.
pub(super) fn active(
    lister: &dyn Lister,
    policies: GroupResource,
    bindings: GroupResource,
    last: &[Active],
) -> Vec<Active> {
    let mut bindings = lister.list(bindings, None);
    bindings.sort_by(|left, right| name_of(left).cmp(name_of(right)));
    let mut policies = lister.list(policies, None);
    policies.sort_by(|left, right| name_of(left).cmp(name_of(right)));
    let mut bound: HashMap<&str, Vec<Binding>> = HashMap::new();
    for binding in &bindings {
        bound.entry(text(binding, "/spec/policyName")).or_default().push(Binding::read(binding));
    }
    let active = |policy: &Arc<Value>| {
        let name = name_of(policy);
        let bindings = bound.remove(name)?;
        let known = last.binary_search_by(|known| known.policy.name.as_str().cmp(name)).ok();
        let known = known.map(|at| &last[at].policy).filter(|known| known.spec == policy["spec"]);
        Some(Active { policy: known.map_or_else(|| Arc::new(Policy::read(policy)), Arc::clone), bindings })
    };
    policies.iter().filter_map(active).collect()
}

impl Binding {
    fn read(binding: &Value) -> Self {
        let spec = &binding["spec"];
        let actions = tree::list(spec, "/validationActions").iter().filter_map(Value::as_str);
        Self {
            name: name_of(binding).to_owned(),
            selection: spec.get("matchResources").filter(|resources| resources.is_object()).map(Selection::of_policy),
            reference: spec.get("paramRef").filter(|reference| reference.is_object()).map(Reference::read),
            actions: actions.map(str::to_owned).collect(),
        }
    }
}

impl Policy {
    pub fn read(policy: &Value) -> Self {
        let spec = &policy["spec"];
        let list = |key: &str| tree::list(spec, key).iter();
        let parameters = spec.get("paramKind").filter(|kind| kind.is_object());
        let mutates = !tree::list(spec, "/mutations").is_empty();
        let with = |authorizer: bool, variables: bool| {
            Environment::admission(AdmissionVariables { params: parameters.is_some(), authorizer, variables })
        };
        let conditions = with(true, false);
        let composed = mutates || list("/variables").next().is_some();
        let (mut all, mut of_messages) = (with(true, composed), with(false, composed));
        let mut variables = Vec::new();
        for variable in list("/variables") {
            let name = format!("variables.{}", text(variable, "/name"));
            let expression = Expression::of_any_type(&all, text(variable, "/expression"));
            let schema = expression.program.as_ref().map_or_else(|_| Schema::any(), |one| declared(one.result_type()));
            all = all.variable(&name, schema.clone());
            of_messages = of_messages.variable(&name, schema);
            variables.push((name, expression));
        }
        let validation = |one: &Value| Validation {
            expression: Expression::new(&all, text(one, "/expression"), BOOL),
            message_expression: tree::some_text(one, "/messageExpression")
                .map(|text| Expression::new(&of_messages, text, &["string"])),
            message: text(one, "/message").trim().to_owned(),
            reason: serde_json::from_value(one["reason"].clone()).unwrap_or(Reason::Invalid),
        };
        let annotation = |one: &Value| {
            let value = text(one, "/valueExpression").trim();
            (text(one, "/key").to_owned(), Expression::new(&all, value, &["string", "null_type"]))
        };
        let patches = all.clone().with_patches();
        let mutation = |one: &Value| {
            let applied = text(one, "/patchType") == "ApplyConfiguration";
            let (at, wanted) = match applied {
                true => ("/applyConfiguration/expression", "Object"),
                false => ("/jsonPatch/expression", "list(JSONPatch)"),
            };
            Mutation { applied, expression: Expression::new(&patches, text(one, at).trim(), &[wanted]) }
        };
        Self {
            name: name_of(policy).to_owned(),
            spec: spec.clone(),
            selection: Selection::of_policy(&spec["matchConstraints"]),
            ignores_failures: text(spec, "/failurePolicy") == "Ignore",
            parameters: parameters.map(|kind| (text(kind, "/apiVersion").to_owned(), text(kind, "/kind").to_owned())),
            conditions: list("/matchConditions")
                .map(|one| Expression::new(&conditions, text(one, "/expression").trim(), BOOL))
                .collect(),
            validations: list("/validations").map(validation).collect(),
            annotations: list("/auditAnnotations").map(annotation).collect(),
            mutations: list("/mutations").map(mutation).collect(),
            reinvoked: text(spec, "/reinvocationPolicy") == "IfNeeded",
            variables,
        }
    }

    /// Adds the namespace, the parameter and the policy's variables to the CEL variables.
    pub fn complete<'a>(
        &'a self,
        mut given: Variables<'a>,
        namespace: Option<&'a Value>,
        parameter: Option<&'a Value>,
    ) -> Variables<'a> {
        if let Some(namespace) = namespace {
            given = given.json("namespaceObject", namespace);
        }
        given = match parameter {
            Some(parameter) => given.json("params", parameter),
            None => given.value("params", CelValue::Null),
        };
        for (name, expression) in &self.variables {
            given = match &expression.program {
                Ok(program) => given.defined(name, program),
                Err(why) => {
                    let own = name.strip_prefix("variables.").unwrap_or(name);
                    given.failed(name, format!("composited variable {own:?} fails to compile: {why}"))
                }
            };
        }
        given
    }
}

/// Returns the type that later expressions see for a variable. As upstream, object and library types become `dyn`.
pub(super) fn declared(of: &Type) -> Schema {
    match of {
        Type::Bool
        | Type::Int
        | Type::Uint
        | Type::Double
        | Type::String
        | Type::Bytes
        | Type::Duration
        | Type::Timestamp
        | Type::Null => Schema::of(of.clone()),
        Type::List(items) => Schema::list(declared(items), -1),
        Type::Map(of) => Schema::map(declared(&of.0), declared(&of.1), -1),
        _ => Schema::any(),
    }
}
