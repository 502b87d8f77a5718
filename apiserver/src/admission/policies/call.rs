//! Matches a request to policies, bindings and parameters.

use std::sync::Arc;

use pintle_api::kinds::{Kind, split_api_version};
use serde_json::Value;

use super::policy::{Active, Binding, Policy};
use crate::admission::Chain;
use crate::admission::request::namespace;
use crate::types::Review;

/// A policy to be evaluated with one parameter.
pub(super) struct Call<'p> {
    pub policy: &'p Policy,
    pub binding: &'p Binding,
    /// The kind in the version that the policy matched.
    pub kind: Arc<Kind>,
    pub parameter: Option<Arc<Value>>,
}

/// A configuration or evaluation error of a policy.
pub(super) struct Problem<'p> {
    pub policy: &'p Policy,
    pub binding: Option<&'p Binding>,
    pub text: String,
}

impl Call<'_> {
    /// Returns a key that identifies this policy, binding and parameter.
    pub fn key(&self) -> String {
        let of = |pointer: &str| self.parameter.as_deref().and_then(|one| one.pointer(pointer)?.as_str());
        let (namespace, name) = (of("/metadata/namespace"), of("/metadata/name"));
        let (namespace, name) = (namespace.unwrap_or_default(), name.unwrap_or_default());
        format!("{}/{}/{namespace}/{name}", self.policy.name, self.binding.name)
    }
}

/// Returns the evaluations that a policy needs for the request, in order, and its configuration errors. The caller
/// applies the `failurePolicy` to those.
pub(super) async fn calls<'p>(
    chain: &Chain,
    review: &Review<'_>,
    active: &'p Active,
) -> Vec<Result<Call<'p>, Problem<'p>>> {
    let policy = &*active.policy;
    let problem = |binding: Option<&'p Binding>, why: &dyn std::fmt::Display| {
        let of = if binding.is_some() { "binding" } else { "policy" };
        Err(Problem { policy, binding, text: format!("failed to configure {of}: {why}") })
    };
    let mut calls = Vec::new();
    let kind = match policy.selection.form(chain, review).await {
        Ok(Some(kind)) => kind,
        Ok(None) => return calls,
        Err(status) => return vec![problem(None, &status)],
    };
    let of_parameters = policy.parameters.as_ref().map(|(api_version, name)| {
        chain.policies.parameters.kind(api_version, name).ok_or_else(|| {
            let (group, version) = split_api_version(api_version).unwrap_or(("", api_version));
            format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={name}'")
        })
    });
    let of_parameters = match of_parameters.transpose() {
        Ok(kind) => kind,
        Err(why) => return vec![problem(None, &why)],
    };
    for binding in &active.bindings {
        if let Some(selection) = &binding.selection {
            match selection.form(chain, review).await {
                Ok(Some(_)) => (),
                Ok(None) => continue,
                Err(status) => {
                    calls.push(problem(Some(binding), &status));
                    continue;
                }
            }
        }
        let call = |parameter| Ok(Call { policy, binding, kind: Arc::clone(&kind), parameter });
        match (&of_parameters, &binding.reference) {
            (Some(of), Some(reference)) => {
                match reference.find(&*chain.policies.parameters, of, namespace(review)).await {
                    Ok(found) => calls.extend(found.into_iter().map(|parameter| call(Some(parameter)))),
                    Err(why) => calls.push(problem(Some(binding), &why)),
                }
            }
            _ => calls.push(call(None)),
        }
    }
    calls
}
