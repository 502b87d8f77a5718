//! Evaluates MutatingAdmissionPolicies, whose expressions return apply configurations or JSON patches.

use std::sync::Arc;

use pintle_api::apply;
use pintle_api::codec::{self, FieldValidation};
use pintle_api::kinds::Kind;
use pintle_api::patch::{self, PatchError};
use pintle_api::status::{Reason, Status};
use pintle_api::{defaults, tree};
use pintle_cel::limits::OBJECT_COST_MAX;
use pintle_cel::{Budget, Value as CelValue};
use serde_json::Value;

use super::call::{Call, Problem, calls};
use super::policy::Mutation;
use super::validating::caused;
use super::{is_exempt, namespace_of};
use crate::admission::expressions::{Fault, Inputs, OUT_OF_BUDGET, all_hold};
use crate::admission::matching::replace;
use crate::admission::request::body_of;
use crate::admission::{Chain, forbidden};
use crate::cpu_queue;
use crate::types::{Operation, Review};

/// The reason why a mutation was not applied.
enum MutationError {
    /// An error that the policy's `failurePolicy` applies to.
    Failed(String),
    /// An error that rejects the request regardless of `failurePolicy`.
    Refused(Box<Status>),
}

impl From<Status> for MutationError {
    fn from(status: Status) -> Self {
        Self::Refused(Box::new(status))
    }
}

pub(in crate::admission) async fn mutate(chain: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    let policies = chain.policies.mutating(&*chain.lister);
    if policies.is_empty() || is_exempt(review) || review.operation == Operation::Delete {
        return Ok(());
    }
    // Policies are matched against the object before any of them mutates it.
    let (mut wanted, mut problems) = (Vec::new(), Vec::new());
    for active in policies.iter() {
        for call in calls(chain, review, active).await {
            match call {
                Ok(call) => wanted.push(call),
                Err(problem) => problems.push((problem, Reason::Forbidden)),
            }
        }
    }
    if !wanted.is_empty() {
        let namespace = namespace_of(chain, review).await?;
        let mut rounds = review.rounds.take().unwrap_or_default();
        rounds.policies.begin(&review.object);
        for call in &wanted {
            // A selector may give a binding thousands of parameters.
            tokio::task::yield_now().await;
            if rounds.again && !rounds.policies.is_due(&call.key()) {
                continue;
            }
            let problem = |text| (Problem { policy: call.policy, binding: Some(call.binding), text }, Reason::Invalid);
            match applies(chain, review, call).await? {
                Ok(true) => (),
                Ok(false) => continue,
                Err(why) => {
                    problems.push(problem(why));
                    continue;
                }
            }
            let mut changed = false;
            for mutation in &call.policy.mutations {
                if review.object.is_null() {
                    break;
                }
                match make(chain, review, call, mutation, namespace.as_deref()).await {
                    Ok(differs) => changed |= differs,
                    Err(MutationError::Failed(why)) => problems.push(problem(why)),
                    Err(MutationError::Refused(status)) => return Err(*status),
                }
            }
            if changed {
                rounds.changed = true;
                rounds.policies.changed();
            }
            if call.policy.reinvoked {
                rounds.policies.watch(call.key());
            }
        }
        rounds.policies.end(&review.object);
        review.rounds = Some(rounds);
    }
    refusal(review, &problems)
}

/// Evaluates the policy's match conditions.
async fn applies(chain: &Chain, review: &Review<'_>, call: &Call<'_>) -> Result<Result<bool, String>, Status> {
    let policy = call.policy;
    if policy.conditions.is_empty() {
        return Ok(Ok(true));
    }
    let inputs = Inputs::of(chain, review, &call.kind).await?;
    let evaluate =
        || all_hold(&policy.conditions, &policy.complete(inputs.variables(), None, call.parameter.as_deref()));
    Ok(match cpu_queue::run(review.user, evaluate).await {
        Err(_) if policy.ignores_failures => Ok(false),
        outcome => outcome,
    })
}

/// Applies one mutation. Returns true if it changed the object.
async fn make(
    chain: &Chain,
    review: &mut Review<'_>,
    call: &Call<'_>,
    mutation: &Mutation,
    namespace: Option<&Value>,
) -> Result<bool, MutationError> {
    let (object, patch) = {
        let inputs = Inputs::of(chain, review, &call.kind).await?;
        let patch = cpu_queue::run(review.user, || patch_of(call, mutation, &inputs, namespace)).await;
        (inputs.object.into_owned(), patch.map_err(MutationError::Failed)?)
    };
    let (body, applied) = (body_of(&call.kind, review.subresource), mutation.applied);
    let bytes = [&object, &patch].iter().map(|value| serde_json::to_vec(value).map_or(0, |text| text.len())).sum();
    let changed = cpu_queue::run_patch(review.user, bytes, move || {
        let changed = match applied {
            true => overlaid(&body, object, patch),
            false => patched(&body, object, &patch),
        };
        changed.map(|mut changed| {
            defaults::apply(&body, &mut changed);
            changed
        })
    });
    let changed = changed.await?;
    Ok(replace(chain, review, &call.kind, changed).await?)
}

/// Evaluates the mutation's expression to JSON.
fn patch_of(
    call: &Call<'_>,
    mutation: &Mutation,
    inputs: &Inputs<'_>,
    namespace: Option<&Value>,
) -> Result<Value, String> {
    if let Err(why) = &mutation.expression.program {
        return Err(why.clone());
    }
    let variables = call.policy.complete(inputs.variables(), namespace, call.parameter.as_deref());
    let value: CelValue<'_> =
        mutation.expression.evaluate(&variables, &mut Budget::new(OBJECT_COST_MAX)).map_err(|fault| match fault {
            Fault::OutOfBudget => OUT_OF_BUDGET.to_owned(),
            Fault::Failed(why) => why,
        })?;
    match value.misplaced().as_slice() {
        [] => value.to_json(),
        misplaced => Err(format!("type mismatch: {}", misplaced.join("\n"))),
    }
}

/// Merges an apply configuration into the object, without recording field ownership.
fn overlaid(kind: &Arc<Kind>, object: Value, mut config: Value) -> Result<Value, MutationError> {
    for key in ["apiVersion", "kind"] {
        tree::set(&mut config, key, object[key].clone());
    }
    let merged = apply::overlay(kind, object, &config);
    let merged = merged.map_err(|why| MutationError::Failed(format!("error applying patch: {why}")))?;
    Ok(codec::conform(kind, merged, FieldValidation::Ignore).map_err(Status::internal)?.object)
}

fn patched(kind: &Arc<Kind>, object: Value, patch: &Value) -> Result<Value, MutationError> {
    let patched = match patch::json(object.clone(), patch) {
        Ok(patched) => patched,
        // A failed `test` operation makes the patch a no-op.
        Err(PatchError::TestFailed(_)) => return Ok(object),
        Err(error) => return Err(MutationError::Failed(format!("JSON Patch: {error}"))),
    };
    Ok(codec::conform(kind, patched, FieldValidation::Strict).map_err(Status::internal)?.object)
}

/// Rejects the request if a policy with `failurePolicy: Fail` had an error.
fn refusal(review: &Review<'_>, problems: &[(Problem<'_>, Reason)]) -> Result<(), Status> {
    let describe = |problem: &Problem<'_>| {
        let Problem { policy, binding, text } = problem;
        match binding {
            Some(binding) => {
                format!("policy '{}' with binding '{}' denied request: {text}", policy.name, binding.name)
            }
            None => format!("policy {:?} denied request: {text}", policy.name),
        }
    };
    let serious = || problems.iter().filter(|(problem, _)| !problem.policy.ignores_failures);
    let Some((first, reason)) = serious().next() else { return Ok(()) };
    let status = caused(forbidden(review, ""), serious().map(|(problem, _)| describe(problem)));
    Err(Status { message: describe(first), reason: *reason, ..status })
}
