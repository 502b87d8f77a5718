//! Evaluates ValidatingAdmissionPolicies, with the actions Deny, Warn and Audit.

use pintle_api::status::{Cause, Details, Reason, Status};
use pintle_cel::limits::OBJECT_COST_MAX;
use pintle_cel::{Budget, Value as CelValue, Variables};
use serde_json::{Value, json};

use super::call::{Call, Problem, calls};
use super::policy::{Policy, Validation};
use super::{is_exempt, namespace_of};
use crate::admission::expressions::{Fault, Inputs, OUT_OF_BUDGET, all_hold};
use crate::admission::{Chain, forbidden};
use crate::auth::audit;
use crate::cpu_queue;
use crate::types::Review;

/// Longest message that an expression may give. Upstream's figure.
const MESSAGE_BYTES: usize = 5 * 1024;
/// Longest value of an annotation; more is cut off. Upstream's figure.
const ANNOTATION_BYTES: usize = 10 * 1024;
/// Annotations that a policy gives one request: each binding and parameter may add a value to the same key.
const ANNOTATIONS: usize = 100;
const FAILURE: &str = "validation.policy.admission.k8s.io/validation_failure";

/// A failed validation.
struct Denial {
    /// Its index in the policy.
    index: usize,
    message: String,
    reason: Reason,
}

/// The result of one evaluation.
#[derive(Default)]
struct Evaluation {
    denials: Vec<Denial>,
    /// Keys and values for the audit log.
    annotations: Vec<(String, String)>,
    /// Errors of audit annotation expressions. They deny the request regardless of the binding's actions.
    broken: Vec<String>,
}

/// The combined result of all policies.
#[derive(Default)]
struct Verdict {
    /// The first denial, which is returned to the client.
    denied: Option<(Reason, String)>,
    warnings: Vec<String>,
}

pub(in crate::admission) async fn validate(chain: &Chain, review: &Review<'_>) -> Result<Vec<String>, Status> {
    let policies = chain.policies.validating(&*chain.lister);
    if policies.is_empty() || is_exempt(review) {
        return Ok(Vec::new());
    }
    let (mut verdict, mut namespace) = (Verdict::default(), None);
    for active in policies.iter() {
        let mut annotations = Vec::new();
        for call in calls(chain, review, active).await {
            let call = match call {
                Ok(call) => call,
                Err(problem) => {
                    verdict.add_problem(problem);
                    continue;
                }
            };
            if namespace.is_none() {
                namespace = Some(namespace_of(chain, review).await?);
            }
            let inputs = match Inputs::of(chain, review, &call.kind).await {
                Ok(inputs) => inputs,
                Err(status) => {
                    let text = format!("failed to configure binding: failed to convert object version: {status}");
                    verdict.add_problem(Problem { policy: call.policy, binding: Some(call.binding), text });
                    continue;
                }
            };
            let namespace = namespace.as_ref().and_then(Option::as_deref);
            let evaluation = cpu_queue::run(review.user, || evaluate(&call, &inputs, namespace)).await;
            verdict.add(&call, evaluation, &mut annotations);
            // A selector may give a binding thousands of parameters.
            tokio::task::yield_now().await;
        }
        publish(&active.policy.name, &annotations);
    }
    verdict.done(review)
}

/// Evaluates a policy. An error is a denial, unless the `failurePolicy` is `Ignore`.
fn evaluate(call: &Call<'_>, inputs: &Inputs<'_>, namespace: Option<&Value>) -> Evaluation {
    let (policy, parameter) = (call.policy, call.parameter.as_deref());
    let failed = |message: String| {
        let denial = Denial { index: 0, message, reason: Reason::Invalid };
        Evaluation { denials: Vec::from_iter((!policy.ignores_failures).then_some(denial)), ..Evaluation::default() }
    };
    if !policy.conditions.is_empty() {
        match all_hold(&policy.conditions, &policy.complete(inputs.variables(), None, parameter)) {
            Ok(true) => (),
            Ok(false) => return Evaluation::default(),
            Err(why) => return failed(why),
        }
    }
    let variables = policy.complete(inputs.variables(), namespace, parameter);
    let Some(denials) = denials(policy, &variables) else { return failed(OUT_OF_BUDGET.into()) };
    let mut evaluation = Evaluation { denials, ..Evaluation::default() };
    let mut budget = Budget::new(OBJECT_COST_MAX);
    for (key, expression) in &policy.annotations {
        match expression.evaluate(&variables, &mut budget) {
            Ok(CelValue::String(value)) if !value.trim().is_empty() => {
                evaluation.annotations.push((key.clone(), value.trim().to_owned()));
            }
            Ok(_) => (),
            Err(Fault::OutOfBudget) => return failed(OUT_OF_BUDGET.into()),
            Err(Fault::Failed(_)) if policy.ignores_failures => (),
            Err(Fault::Failed(why)) => evaluation.broken.push(why),
        }
    }
    evaluation
}

/// Returns the failed validations; `None` if the cost budget ran out.
fn denials<'a>(policy: &'a Policy, variables: &Variables<'a>) -> Option<Vec<Denial>> {
    let (mut budget, mut denials) = (Budget::new(OBJECT_COST_MAX), Vec::new());
    for (index, validation) in policy.validations.iter().enumerate() {
        match validation.expression.evaluate(variables, &mut budget) {
            Ok(CelValue::Bool(true)) => (),
            // The message is evaluated later, with the budget that the validations leave.
            Ok(_) => denials.push(Denial { index, message: String::new(), reason: validation.reason }),
            Err(Fault::OutOfBudget) => return None,
            Err(Fault::Failed(_)) if policy.ignores_failures => (),
            Err(Fault::Failed(message)) => denials.push(Denial { index, message, reason: Reason::Invalid }),
        }
    }
    for denial in denials.iter_mut().filter(|denial| denial.message.is_empty()) {
        denial.message = message(&policy.validations[denial.index], variables, &mut budget);
    }
    Some(denials)
}

/// Returns the message of a failed validation: from `messageExpression`, else `message`, else the expression itself.
fn message<'a>(validation: &'a Validation, variables: &Variables<'a>, budget: &mut Budget) -> String {
    let own = match validation.message.as_str() {
        "" => format!("failed expression: {}", validation.expression.text.trim()),
        message => message.to_owned(),
    };
    let Some(expression) = &validation.message_expression else { return own };
    match expression.evaluate(variables, budget) {
        Ok(CelValue::String(text)) => {
            let text = text.trim();
            let is_good = !text.is_empty() && text.len() <= MESSAGE_BYTES && !text.contains('\n');
            if is_good { text.to_owned() } else { own }
        }
        Ok(_) | Err(Fault::Failed(_)) => own,
        Err(Fault::OutOfBudget) => format!("failed messageExpression: {OUT_OF_BUDGET}"),
    }
}

impl Verdict {
    fn add_problem(&mut self, problem: Problem<'_>) {
        if !problem.policy.ignores_failures {
            let binding = problem.binding.map(|binding| binding.name.as_str());
            self.deny(Reason::Invalid, &problem.policy.name, binding, &problem.text);
        }
    }

    fn deny(&mut self, reason: Reason, policy: &str, binding: Option<&str>, why: &str) {
        let binding = binding.map(|binding| format!(" with binding '{binding}'")).unwrap_or_default();
        self.denied.get_or_insert_with(|| {
            (reason, format!("ValidatingAdmissionPolicy '{policy}'{binding} denied request: {why}"))
        });
    }

    /// Applies the binding's `validationActions` to a result. Annotations are collected, to be published together per
    /// policy.
    fn add(&mut self, call: &Call<'_>, evaluation: Evaluation, annotations: &mut Vec<(String, String)>) {
        let (policy, binding) = (call.policy.name.as_str(), call.binding.name.as_str());
        for Denial { index, message, reason } in &evaluation.denials {
            for action in &call.binding.actions {
                match action.as_str() {
                    "Deny" => self.deny(*reason, policy, Some(binding), message),
                    "Warn" => self.warnings.push(format!(
                        "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{binding}': {message}"
                    )),
                    "Audit" => {
                        let failure = json!([{"message": message, "policy": policy, "binding": binding,
                            "expressionIndex": index, "validationActions": call.binding.actions}]);
                        audit::annotate(FAILURE, &failure);
                    }
                    _ => (),
                }
            }
        }
        for why in &evaluation.broken {
            self.deny(Reason::Invalid, policy, Some(binding), why);
        }
        for (key, value) in evaluation.annotations {
            let value = value[..value.floor_char_boundary(ANNOTATION_BYTES)].to_owned();
            let new = (key, value);
            if annotations.len() < ANNOTATIONS && !annotations.contains(&new) {
                annotations.push(new);
            }
        }
    }

    fn done(self, review: &Review<'_>) -> Result<Vec<String>, Status> {
        let Some((reason, message)) = self.denied else { return Ok(self.warnings) };
        let code = match reason {
            Reason::Unauthorized => 401,
            Reason::Forbidden => 403,
            Reason::RequestEntityTooLarge => 413,
            _ => 422,
        };
        let status = forbidden(review, &message);
        Err(Status { code, reason, ..caused(status, [message]) }.after_warnings(self.warnings))
    }
}

/// Adds a policy's audit annotations, joining the values that several bindings gave one key.
fn publish(policy: &str, annotations: &[(String, String)]) {
    for (at, (key, _)) in annotations.iter().enumerate() {
        if annotations[..at].iter().all(|(before, _)| before != key) {
            let values = annotations.iter().filter(|(one, _)| one == key).map(|(_, value)| value.as_str());
            audit::annotate(format_args!("{policy}/{key}"), values.collect::<Vec<_>>().join(", "));
        }
    }
}

/// Adds `messages` to the status as causes.
pub(super) fn caused(mut status: Status, messages: impl IntoIterator<Item = String>) -> Status {
    let causes = messages.into_iter().map(|message| Cause { message, ..Cause::default() });
    let details: &mut Details = status.details.get_or_insert_default();
    details.causes.extend(causes);
    status
}
