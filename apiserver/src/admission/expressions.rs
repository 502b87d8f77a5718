//! CEL expressions in admission: their compilation, their variables, and the `authorizer` library.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use pintle_api::kinds::Kind;
use pintle_api::status::Status;
use pintle_cel::limits::MATCH_CONDITIONS_COST_MAX;
use pintle_cel::{
    Access, AccessCheck, AdmissionVariables, Authorizer as Answers, Budget, Decision, Environment, EvaluationError,
    Program, Special, Value as CelValue, Variables,
};
use serde_json::Value;

use super::Chain;
use super::matching::converted;
use super::request::{about, namespace};
use crate::auth::authn::service_account::account_identity;
use crate::auth::authz::Authorizer;
use crate::auth::authz::rules::Action;
use crate::types::{Review, UserInfo};

/// The CEL environment of webhook `matchConditions`.
pub(super) static OF_WEBHOOKS: LazyLock<Environment> =
    LazyLock::new(|| Environment::admission(AdmissionVariables { authorizer: true, ..AdmissionVariables::default() }));

/// The result type of conditions and validations.
pub(super) const BOOL: &[&str] = &["bool"];
/// Longest name of a type in an error.
const TYPE_CHARACTERS: usize = 1024;
pub(super) const OUT_OF_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// A CEL expression with the result of its compilation.
pub(super) struct Expression {
    pub text: String,
    /// The compiled program, or upstream's compilation error.
    pub program: Result<Program, String>,
}

/// An evaluation failure.
pub(super) enum Fault {
    /// The cost budget is exhausted, for this expression and all later ones.
    OutOfBudget,
    Failed(String),
}

impl Expression {
    /// Compiles an expression whose result must have one of `types`.
    pub fn new(environment: &Environment, text: &str, types: &[&str]) -> Self {
        let program = environment.compile(text).map_err(|error| error.to_string()).and_then(|program| {
            let found = program.result_type().declared_name();
            if types.contains(&found.as_str()) {
                return Ok(program);
            }
            let found: String = found.chars().take(TYPE_CHARACTERS).collect();
            Err(match types {
                [one] => format!("must evaluate to {one} but got {found}"),
                several => format!("must evaluate to one of [{}] but got {found}", several.join(" ")),
            })
        });
        Self { text: text.to_owned(), program }
    }

    /// Compiles an expression with any result type.
    pub fn of_any_type(environment: &Environment, text: &str) -> Self {
        Self { text: text.to_owned(), program: environment.compile(text).map_err(|error| error.to_string()) }
    }

    pub fn evaluate<'a>(&'a self, variables: &Variables<'a>, budget: &mut Budget) -> Result<CelValue<'a>, Fault> {
        let program = self.program.as_ref().map_err(|why| Fault::Failed(format!("compilation error: {why}")))?;
        program.evaluate(variables, budget).map_err(|error| match error {
            EvaluationError::OutOfBudget => Fault::OutOfBudget,
            error => Fault::Failed(format!("expression '{}' resulted in error: {error}", self.text)),
        })
    }
}

/// Evaluates match conditions. One false condition makes the result false, even if others fail.
///
/// # Errors
/// The evaluation errors.
pub(super) fn all_hold<'a>(conditions: &'a [Expression], variables: &Variables<'a>) -> Result<bool, String> {
    let (mut budget, mut errors) = (Budget::new(MATCH_CONDITIONS_COST_MAX), Vec::new());
    for condition in conditions {
        match condition.evaluate(variables, &mut budget) {
            Ok(CelValue::Bool(false)) => return Ok(false),
            Ok(_) => (),
            Err(Fault::OutOfBudget) => return Err(OUT_OF_BUDGET.into()),
            Err(Fault::Failed(why)) => errors.push(why),
        }
    }
    match errors.as_slice() {
        [] => Ok(true),
        [one] => Err(one.clone()),
        several => Err(format!("[{}]", several.join(", "))),
    }
}

/// The inputs of CEL expressions for a request, converted to one version of its kind.
pub(super) struct Inputs<'a> {
    pub object: Cow<'a, Value>,
    old: Cow<'a, Value>,
    request: Value,
    permissions: Permissions<'a>,
    question: AccessCheck,
}

impl<'a> Inputs<'a> {
    /// # Errors
    /// 500 if a conversion webhook fails.
    pub async fn of(chain: &'a Chain, review: &'a Review<'_>, kind: &Arc<Kind>) -> Result<Self, Status> {
        Ok(Self {
            object: converted(chain, review.kind, kind, &review.object).await?,
            old: converted(chain, review.kind, kind, review.old.as_deref().unwrap_or(&Value::Null)).await?,
            request: about(review, kind),
            permissions: Permissions { authorizer: &chain.authorizer, user: review.user },
            question: AccessCheck {
                group: review.kind.group().into(),
                resource: review.kind.resource().into(),
                subresource: review.subresource.into(),
                namespace: namespace(review).into(),
                name: review.name.into(),
                ..AccessCheck::default()
            },
        })
    }

    /// Returns the variables common to all expressions. `namespaceObject` is null, as it must be for match conditions.
    pub fn variables(&self) -> Variables<'_> {
        let of_resource = Access::resource(&self.permissions, self.question.clone());
        Variables::new()
            .json("object", &self.object)
            .json("oldObject", &self.old)
            .json("request", &self.request)
            .value("namespaceObject", CelValue::Null)
            .value("authorizer", Special::Access(Access::new(&self.permissions)).into())
            .value("authorizer.requestResource", Special::Access(of_resource).into())
    }
}

/// Backs the CEL `authorizer` variable with the permissions of the requesting user.
struct Permissions<'a> {
    authorizer: &'a Authorizer,
    user: &'a UserInfo,
}

impl Answers for Permissions<'_> {
    fn authorize(&self, check: &AccessCheck) -> Decision {
        let account = check.service_account.as_ref();
        let account = account.map(|(namespace, name)| account_identity(namespace, name));
        let action = Action {
            verb: &check.verb,
            group: &check.group,
            version: "*",
            resource: &check.resource,
            subresource: &check.subresource,
            namespace: &check.namespace,
            name: &check.name,
            path: check.path.as_deref(),
            field_selector: &check.field_selector,
        };
        let verdict =
            self.authorizer.decide_with_labels(account.as_ref().unwrap_or(self.user), &action, &check.label_selector);
        Decision { allowed: verdict.allowed, reason: verdict.reason, error: verdict.error }
    }
}
