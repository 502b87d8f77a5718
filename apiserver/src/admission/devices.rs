//! The rules of dynamic resource allocation (DRA) that `pintle_api::validate` cannot check: device selectors must
//! compile, and admin access needs a label on the namespace. Only what a write changes is checked.

use std::collections::HashSet;

use pintle_api::meta::Meta;
use pintle_api::status::{FieldError, Path, Status};
use pintle_api::tree;
use pintle_cel::compile_device_selector;
use pintle_cel::limits::EXPRESSION_COST_MAX;
use serde_json::Value;

use super::Chain;
use crate::cpu_queue;
use crate::storage::lister::{NAMESPACES, get_or_fresh, name_of};
use crate::types::Review;

const ADMIN_ACCESS: &str = "resource.kubernetes.io/admin-access";

pub(super) async fn check(chain: &Chain, review: &Review<'_>) -> Result<Vec<String>, Status> {
    let (kind, old) = (review.kind.kind(), review.old.as_deref().unwrap_or(&Value::Null));
    let stored: HashSet<&str> = selectors(kind, old).into_iter().map(|(text, _)| text).collect();
    let mut added = selectors(kind, &review.object);
    added.retain(|(text, _)| !stored.contains(text));
    let compile = || added.iter().filter_map(|(text, path)| selector_error(text, path)).collect::<Vec<_>>();
    let mut errors = cpu_queue::run_if(!added.is_empty(), review.user, compile).await;

    let granted = admin_access(kind, old);
    if let Some(path) = admin_access(kind, &review.object).into_iter().find(|path| !granted.contains(path)) {
        let namespace = get_or_fresh(&*chain.lister, NAMESPACES, "", review.namespace).await;
        if namespace.is_none_or(|namespace| Meta::of(&namespace).label(ADMIN_ACCESS) != Some("true")) {
            let why = format!(
                "admin access to devices requires the `{ADMIN_ACCESS}: true` label on the containing namespace"
            );
            errors.push(FieldError::forbidden(&path, why));
        }
    }
    match errors.is_empty() {
        true => Ok(Vec::new()),
        false => Err(Status::invalid(review.kind.group(), kind, name_of(&review.object), &errors)),
    }
}

fn selector_error(text: &str, path: &Path) -> Option<FieldError> {
    match compile_device_selector(text) {
        Err(why) => Some(FieldError::invalid(path, text, why)),
        Ok(program) if program.estimate().max > EXPRESSION_COST_MAX => {
            Some(FieldError::forbidden(path, "too complex, exceeds cost limit"))
        }
        Ok(_) => None,
    }
}

fn requests<'a>(kind: &str, object: &'a Value) -> (&'a [Value], Path) {
    match kind {
        "ResourceClaimTemplate" => (tree::list(object, "/spec/spec/devices/requests"), Path::new("spec.spec")),
        _ => (tree::list(object, "/spec/devices/requests"), Path::new("spec")),
    }
}

/// The CEL expressions of a DeviceClass, a ResourceClaim or a template, with their paths.
fn selectors<'a>(kind: &str, object: &'a Value) -> Vec<(&'a str, Path)> {
    let (requests, spec) = requests(kind, object);
    let mut holders = vec![(&object["spec"], Path::new("spec"))];
    for (index, request) in requests.iter().enumerate() {
        let path = spec.child("devices").child("requests").index(index);
        holders.push((&request["exactly"], path.child("exactly")));
        let alternatives = tree::list(request, "/firstAvailable").iter().enumerate();
        holders.extend(alternatives.map(|(index, one)| (one, path.child("firstAvailable").index(index))));
    }
    let expressions = holders.into_iter().flat_map(|(holder, path)| {
        tree::list(holder, "/selectors").iter().enumerate().map(move |(index, selector)| {
            (tree::text(selector, "/cel/expression"), path.child("selectors").index(index).child("cel.expression"))
        })
    });
    expressions.collect()
}

/// The paths of the requests and allocation results that have admin access.
fn admin_access(kind: &str, object: &Value) -> Vec<Path> {
    let results = tree::list(object, "/status/allocation/devices/results");
    let lists = [
        (requests(kind, object).0, "/exactly/adminAccess", "spec.devices.requests"),
        (results, "/adminAccess", "status.allocation.devices.results"),
    ];
    let paths = lists.into_iter().flat_map(|(list, flag, path)| {
        let indices = (0..list.len()).filter(move |index| tree::flag(&list[*index], flag));
        indices.map(move |index| Path::new(path).index(index).child("adminAccess"))
    });
    paths.collect()
}
