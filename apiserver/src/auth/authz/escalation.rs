//! RBAC privilege escalation prevention: nobody can grant permissions that they do not hold.
//!
//! Writing a role requires every rule in it, or the verb `escalate` on the role. Writing a binding requires every rule
//! of the referenced role, or the verb `bind` on that role. This is checked on every create and update of the four RBAC
//! kinds.

use std::collections::BTreeMap;

use pintle_api::status::Status;
use pintle_api::tree;
use serde_json::Value;

use super::rbac::GROUP;
use super::rules::{Action, Rule, uncovered};
use super::{Authorizer, SERVERS};
use crate::storage::lister::{items, text};
use crate::types::{MASTERS, Review, UserInfo};

/// Single-valued rules one role may break down into. The biggest bootstrap role has a few hundred.
const BREAKDOWN_MAX: usize = 20_000;

/// Refuses a role or binding that grants what its writer does not hold.
pub(crate) async fn check(authorizer: &Authorizer, review: &Review<'_>) -> Result<(), Status> {
    if review.user.in_group(MASTERS) || review.user.in_group(SERVERS) || unchanged(review) {
        return Ok(());
    }
    // Clients bind a role right after they create it, and a revoked permission must not be granted again.
    authorizer.catch_up().await?;
    match review.kind.resource() {
        "roles" | "clusterroles" => check_role(authorizer, review).await,
        "rolebindings" | "clusterrolebindings" => check_binding(authorizer, review).await,
        _ => Ok(()),
    }
}

/// Returns true if an update changes only what the garbage collector writes. Other metadata can grant permissions:
/// labels aggregate a role, and an annotation stops its reconciliation.
fn unchanged(review: &Review<'_>) -> bool {
    let Some(old) = review.old.as_deref() else { return false };
    let same_field = |field: &str| tree::same(old.get(field), review.object.get(field));
    let same_map = |pointer: &str| {
        let before: BTreeMap<_, _> = tree::entries(old, pointer).collect();
        let after: BTreeMap<_, _> = tree::entries(&review.object, pointer).collect();
        before == after
    };
    ["rules", "aggregationRule", "roleRef", "subjects"].into_iter().all(same_field)
        && ["/metadata/labels", "/metadata/annotations"].into_iter().all(same_map)
}

async fn check_role(authorizer: &Authorizer, review: &Review<'_>) -> Result<(), Status> {
    // As for every verb, `resourceNames` match the name in the path, and a POST has none.
    let name = if review.old.is_some() || review.creates_on_update { review.name } else { "" };
    let action = Action {
        verb: "escalate",
        group: GROUP,
        resource: review.kind.resource(),
        namespace: review.namespace,
        name,
        ..Action::default()
    };
    if authorizer.ask(review.user, &action, "").await.allowed {
        return Ok(());
    }
    covered(authorizer, review, &Rule::all_of(&review.object))?;

    let aggregates = |role: &Value| items(role, "/aggregationRule/clusterRoleSelectors").next().is_some();
    let is_aggregated = aggregates(&review.object) || review.old.as_deref().is_some_and(aggregates);
    if is_aggregated && covered(authorizer, review, &everything()).is_err() {
        let why = "must have cluster-admin privileges to use the aggregationRule";
        return Err(Status::forbidden(GROUP, review.kind.resource(), review.name, why));
    }
    Ok(())
}

async fn check_binding(authorizer: &Authorizer, review: &Review<'_>) -> Result<(), Status> {
    let (kind, role) = (text(&review.object, "/roleRef/kind"), text(&review.object, "/roleRef/name"));
    let (resource, namespace) =
        if kind == "Role" { ("roles", review.namespace) } else { ("clusterroles", review.namespace) };
    let action = Action { verb: "bind", group: GROUP, resource, namespace, name: role, ..Action::default() };
    if authorizer.ask(review.user, &action, "").await.allowed {
        return Ok(());
    }
    match authorizer.rbac().1.role(kind, review.namespace, role) {
        Some(rules) => covered(authorizer, review, &rules),
        None => Err(Status::not_found(GROUP, resource, role)),
    }
}

fn covered(authorizer: &Authorizer, review: &Review<'_>, wanted: &[Rule]) -> Result<(), Status> {
    let (held, _) = authorizer.rules_for(review.user, review.namespace);
    let missing = uncovered(&held, wanted, BREAKDOWN_MAX);
    if missing.is_empty() {
        return Ok(());
    }
    let name = text(&review.object, "/metadata/name");
    Err(Status::forbidden(GROUP, review.kind.resource(), name, &message(review.user, &missing)))
}

fn message(user: &UserInfo, missing: &[Rule]) -> String {
    let mut lines: Vec<String> = missing.iter().map(Rule::compact).collect();
    lines.sort();
    lines.dedup();
    let groups: Vec<String> = user.groups.iter().map(|group| format!("{group:?}")).collect();
    format!(
        "user {:?} (groups=[{}]) is attempting to grant RBAC permissions not currently held:\n{}",
        user.name,
        groups.join(" "),
        lines.join("\n")
    )
}

/// Returns rules for everything, because an aggregated ClusterRole can come to include any rule.
fn everything() -> [Rule; 2] {
    let star = || vec!["*".to_owned()];
    [
        Rule { verbs: star(), api_groups: star(), resources: star(), ..Rule::default() },
        Rule { verbs: star(), non_resource_urls: star(), ..Rule::default() },
    ]
}
