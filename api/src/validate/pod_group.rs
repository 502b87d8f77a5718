//! PodGroups, which define how their pods are scheduled together, and Workloads, which hold their templates.
//!
//! Invariant: the spec of both kinds is immutable.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, checks, conditions, spec};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

// Follows the declarative validation tags of upstream's scheduling/v1alpha2 types.
const TEMPLATES_MAX: usize = 8;
const CLAIMS_MAX: usize = 4;
const TOPOLOGIES_MAX: usize = 1;
/// Higher priorities are reserved for the system.
const PRIORITY_MAX: i64 = 1_000_000_000;

pub(super) fn group(object: &Value, errors: &mut Errors) {
    let of = &object["spec"];
    if let Some(reference) = tree::at(of, "/podGroupTemplateRef") {
        let path = spec().child("podGroupTemplateRef");
        one_of(errors, reference, &["workload"], &path);
        if let Some(workload) = tree::at(reference, "/workload") {
            let path = path.child("workload");
            checks::required_name(errors, workload, "workloadName", &path, names::dns_subdomain);
            checks::required_name(errors, workload, "podGroupTemplateName", &path, names::dns_label);
        }
    }
    group_spec(errors, of, &spec());
}

pub(super) fn workload(object: &Value, errors: &mut Errors) {
    if let Some(controller) = tree::at(object, "/spec/controllerRef") {
        let path = spec().child("controllerRef");
        checks::name(errors, controller, "apiGroup", &path, names::dns_subdomain);
        checks::required_name(errors, controller, "kind", &path, names::path_segment);
        checks::required_name(errors, controller, "name", &path, names::path_segment);
    }
    let (templates, path) = (tree::list(object, "/spec/podGroupTemplates"), spec().child("podGroupTemplates"));
    if templates.is_empty() {
        errors.push(FieldError::required(&path, ""));
    }
    for (index, template) in named_list(errors, templates, TEMPLATES_MAX, &path).iter().enumerate() {
        checks::required_name(errors, template, "name", &path.index(index), names::dns_label);
        group_spec(errors, template, &path.index(index));
    }
}

/// Names each field of the spec that has changed.
pub(super) fn update(new: &Value, old: &Value, errors: &mut Errors) {
    let added = tree::entries(new, "/spec").filter(|(key, _)| old["spec"].get(key).is_none());
    for (key, _) in tree::entries(old, "/spec").chain(added) {
        if !tree::same(new["spec"].get(key), old["spec"].get(key)) {
            errors.push(FieldError::immutable(&spec().child(key), Value::Null));
        }
    }
}

pub(super) fn status(new: &Value, _: &Value, errors: &mut Errors) {
    conditions::list(errors, &new["status"], &Path::new("status"));
    let path = Path::new("status").child("resourceClaimStatuses");
    let claims = named_list(errors, tree::list(new, "/status/resourceClaimStatuses"), CLAIMS_MAX, &path);
    for (index, claim) in claims.iter().enumerate() {
        if !tree::list(new, "/spec/resourceClaims").iter().any(|wanted| wanted["name"] == claim["name"]) {
            let text = "must match the name of an entry in `spec.resourceClaims`";
            errors.push(FieldError::invalid(&path.index(index).child("name"), tree::text(claim, "/name"), text));
        }
        checks::name(errors, claim, "resourceClaimName", &path.index(index), names::dns_subdomain);
    }
}

/// `schedulingGroup` of a pod's spec.
pub(super) fn membership(errors: &mut Errors, spec: &Value, path: &Path) {
    let Some(group) = tree::at(spec, "/schedulingGroup") else { return };
    let path = path.child("schedulingGroup").child("podGroupName");
    match group["podGroupName"].as_str() {
        Some(name) => checks::invalid(errors, &path, name, names::dns_subdomain(name)),
        None => errors.push(FieldError::invalid(&path, Value::Null, "must specify one of: `podGroupName`")),
    }
}

/// The fields that the spec of a group and a template of groups share.
fn group_spec(errors: &mut Errors, of: &Value, path: &Path) {
    policy(errors, &of["schedulingPolicy"], &path.child("schedulingPolicy"));
    let at = path.child("schedulingConstraints").child("topology");
    let topologies = tree::list(of, "/schedulingConstraints/topology");
    for (index, topology) in at_most(errors, topologies, TOPOLOGIES_MAX, &at).iter().enumerate() {
        checks::required_name(errors, topology, "key", &at.index(index), names::qualified_name);
    }
    let at = path.child("resourceClaims");
    for (index, claim) in named_list(errors, tree::list(of, "/resourceClaims"), CLAIMS_MAX, &at).iter().enumerate() {
        let (at, sources) = (at.index(index), ["resourceClaimName", "resourceClaimTemplateName"]);
        one_of(errors, claim, &sources, &at);
        checks::required_name(errors, claim, "name", &at, names::dns_label);
        sources.into_iter().for_each(|source| checks::name(errors, claim, source, &at, names::dns_subdomain));
    }
    checks::choice(errors, of, "disruptionMode", path, &["Pod", "PodGroup"], true);
    checks::name(errors, of, "priorityClassName", path, names::dns_subdomain);
    if let Some(priority) = tree::int(of, "/priority").filter(|priority| *priority > PRIORITY_MAX) {
        let text = format!("must be less than or equal to {PRIORITY_MAX}");
        errors.push(FieldError::invalid(&path.child("priority"), priority, text));
    }
}

fn policy(errors: &mut Errors, policy: &Value, path: &Path) {
    one_of(errors, policy, &["basic", "gang"], path);
    let Some(gang) = tree::at(policy, "/gang") else { return };
    let path = path.child("gang").child("minCount");
    match tree::int(gang, "/minCount").unwrap_or_default() {
        0 => errors.push(FieldError::required(&path, "")),
        count @ ..0 => errors.push(FieldError::invalid(&path, count, "must be greater than or equal to 1")),
        _ => {}
    }
}

/// Exactly one of `members` must be set.
fn one_of(errors: &mut Errors, value: &Value, members: &[&str], path: &Path) {
    let set: Vec<&str> = members.iter().copied().filter(|member| !value[*member].is_null()).collect();
    let (bad, how) = match set.len() {
        0 => (String::new(), "one"),
        1 => return,
        _ => (format!("{{{}}}", set.join(", ")), "exactly one"),
    };
    errors.push(FieldError::invalid(path, bad, format!("must specify {how} of: `{}`", members.join("`, `"))));
}

/// Reports entries whose name an earlier one has. Returns the entries that are to be checked further.
fn named_list<'a>(errors: &mut Errors, list: &'a [Value], max: usize, path: &Path) -> &'a [Value] {
    let (list, mut seen) = (at_most(errors, list, max, path), HashSet::new());
    for (index, entry) in list.iter().enumerate().filter(|(_, entry)| !seen.insert(tree::text(entry, "/name"))) {
        errors.push(FieldError::duplicate(&path.index(index), entry.clone()));
    }
    list
}

/// Returns the entries that are to be checked further: none of a list that is too long.
fn at_most<'a>(errors: &mut Errors, list: &'a [Value], max: usize, path: &Path) -> &'a [Value] {
    if list.len() > max {
        errors.push(FieldError::too_many(path, list.len(), max));
        return &[];
    }
    list
}
