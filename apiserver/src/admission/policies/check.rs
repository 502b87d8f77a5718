//! Admission checks for policies and bindings themselves: their expressions must compile, and they must not expose
//! parameters that their author cannot read.

use std::fmt::Write;

use pintle_api::kinds::split_api_version;
use pintle_api::status::{FieldError, Path, Status};
use pintle_api::tree;
use serde_json::Value;

use super::policy::Policy;
use super::{MUTATING, VALIDATING};
use crate::admission::Chain;
use crate::admission::expressions::Expression;
use crate::auth::authz::rules::Action;
use crate::limits;
use crate::storage::lister::{name_of, text};
use crate::types::{Review, UserInfo};

/// Rejects a policy whose expressions do not compile, or whose parameters its author may not read. An update that
/// leaves the spec unchanged always passes.
pub(in crate::admission) fn check_policy(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    let (new, old) = (&review.object, review.old.as_deref());
    if !review.subresource.is_empty() || old.is_some_and(|old| old["spec"] == new["spec"]) {
        return Ok(());
    }
    let spec = Path::new("spec");
    let variables = tree::list(new, "/spec/variables").len();
    if variables > limits::POLICY_VARIABLES {
        let error = FieldError::too_many(&spec.child("variables"), variables, limits::POLICY_VARIABLES);
        return refuse(review, &[error]);
    }
    let policy = Policy::read(new);
    let errors: Vec<FieldError> = broken(&policy).take(limits::EXPRESSION_ERRORS).collect();
    if !errors.is_empty() {
        return refuse(review, &errors);
    }
    let kind = &new["spec"]["paramKind"];
    if !kind.is_object() || old.is_some_and(|old| old["spec"]["paramKind"] == *kind) {
        return Ok(());
    }
    let (api_version, name) = (text(kind, "/apiVersion"), text(kind, "/kind"));
    let of = Resource::of(chain, api_version, name);
    let action = Action { verb: "get", namespace: "*", name: "*", ..of.action() };
    if chain.authorizer.decide(review.user, &action).allowed {
        return Ok(());
    }
    let user = shown(review.user);
    let why = format!(
        "user {user} must have \"get\" permission on all objects of the referenced paramKind (kind={name}, apiVersion={api_version})"
    );
    refuse(review, &[FieldError::forbidden(&spec.child("paramKind"), why)])
}

/// Rejects a binding whose parameters its author may not read.
pub(in crate::admission) fn check_binding(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    let (new, old) = (&review.object, review.old.as_deref());
    let reference = &new["spec"]["paramRef"];
    let same = |old: &Value| ["paramRef", "policyName"].iter().all(|key| old["spec"][key] == new["spec"][key]);
    if !reference.is_object() || old.is_some_and(same) {
        return Ok(());
    }
    let policies = if review.kind.kind().starts_with("Mutating") { MUTATING } else { VALIDATING };
    let policy_name = text(new, "/spec/policyName");
    let policy = chain.lister.get(policies, "", policy_name);
    let kind = policy.as_deref().and_then(|policy| policy.pointer("/spec/paramKind")).filter(|kind| kind.is_object());
    let of =
        kind.map_or_else(Resource::any, |kind| Resource::of(chain, text(kind, "/apiVersion"), text(kind, "/kind")));
    let name = text(reference, "/name");
    let verb = if name.is_empty() { "list" } else { "get" };
    let action = Action { verb, name, namespace: text(reference, "/namespace"), ..of.action() };
    if chain.authorizer.decide(review.user, &action).allowed {
        return Ok(());
    }
    let user = shown(review.user);
    let all = format!(
        "to determine minimum required permissions and user {user} does not have \"{verb}\" permission for all groups, versions and resources"
    );
    let why = match kind {
        _ if policy.is_none() => format!("unable to get policy {policy_name} {all}"),
        Some(kind) if !of.is_known => format!("unable to resolve paramKind {kind} {all}"),
        _ => format!("user {user} does not have \"{verb}\" permission on the object referenced by paramRef"),
    };
    refuse(review, &[FieldError::forbidden(&Path::new("spec").child("paramRef"), why)])
}

fn refuse(review: &Review<'_>, errors: &[FieldError]) -> Result<(), Status> {
    Err(Status::invalid(review.kind.group(), review.kind.kind(), name_of(&review.object), errors))
}

/// The errors of all expressions, in the order of the fields.
fn broken(policy: &Policy) -> impl Iterator<Item = FieldError> {
    let at = |list: &str, index: usize, field: &str| Path::new("spec").child(list).index(index).child(field);
    let error = |path: Path, expression: &Expression| {
        let why = expression.program.as_ref().err()?;
        Some(FieldError::invalid(&path, expression.text.as_str(), why.as_str()))
    };
    let conditions = policy.conditions.iter().enumerate();
    let conditions = conditions.filter_map(move |(index, one)| error(at("matchConditions", index, "expression"), one));
    let variables = policy.variables.iter().enumerate();
    let variables = variables.filter_map(move |(index, (_, one))| error(at("variables", index, "expression"), one));
    let validations = policy.validations.iter().enumerate().flat_map(move |(index, one)| {
        let message = one.message_expression.as_ref();
        let message = message.and_then(|message| error(at("validations", index, "messageExpression"), message));
        error(at("validations", index, "expression"), &one.expression).into_iter().chain(message)
    });
    let annotations = policy.annotations.iter().enumerate();
    let annotations =
        annotations.filter_map(move |(index, (_, one))| error(at("auditAnnotations", index, "valueExpression"), one));
    let mutations = policy.mutations.iter().enumerate().filter_map(move |(index, one)| {
        let patch = if one.applied { "applyConfiguration" } else { "jsonPatch" };
        error(at("mutations", index, patch).child("expression"), &one.expression)
    });
    conditions.chain(variables).chain(validations).chain(annotations).chain(mutations)
}

/// The resource of a `paramKind`. Unknown parts are wildcards.
struct Resource {
    group: String,
    version: String,
    resource: String,
    is_known: bool,
}

impl Resource {
    fn any() -> Self {
        let any = || "*".to_owned();
        Self { group: any(), version: any(), resource: any(), is_known: false }
    }

    fn of(chain: &Chain, api_version: &str, kind: &str) -> Self {
        let Some((group, version)) = split_api_version(api_version) else { return Self::any() };
        let found = chain.policies.parameters.kind(api_version, kind);
        Self {
            group: group.to_owned(),
            version: version.to_owned(),
            is_known: found.is_some(),
            resource: found.map_or_else(|| "*".to_owned(), |kind| kind.resource().to_owned()),
        }
    }

    fn action(&self) -> Action<'_> {
        Action { group: &self.group, version: &self.version, resource: &self.resource, ..Action::default() }
    }
}

/// Formats a user as upstream does.
fn shown(user: &UserInfo) -> String {
    let mut extra = String::new();
    for (key, values) in &user.extra {
        let space = if extra.is_empty() { "" } else { " " };
        let _ = write!(extra, "{space}{key}:[{}]", values.join(" "));
    }
    format!("&{{{} {} [{}] map[{extra}]}}", user.name, user.uid, user.groups.join(" "))
}
