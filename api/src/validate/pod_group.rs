//! PodGroups, which define how their pods are scheduled together, and Workloads, which hold their templates.
//!
//! Invariant: the spec of both kinds is immutable.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, checks, spec};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

// Follows the declarative validation tags of upstream's scheduling/v1alpha2 types.
const TEMPLATES_MAX: usize = 8;
const CLAIMS_MAX: usize = 4;
const TOPOLOGIES_MAX: usize = 1;
/// Higher priorities are reserved for the system.
const PRIORITY_MAX: i64 = 1_000_000_000;
const REASON_BYTES_MAX: usize = 1024;
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

const REASON: &str = "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex used for validation is '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')";

/// Validates a name and returns its errors.
type Format = fn(&str) -> Vec<String>;

pub(super) fn group(object: &Value, errors: &mut Errors) {
    let of = &object["spec"];
    if let Some(reference) = tree::at(of, "/podGroupTemplateRef") {
        let path = spec().child("podGroupTemplateRef");
        one_of(errors, reference, &["workload"], &path);
        if let Some(workload) = tree::at(reference, "/workload") {
            let path = path.child("workload");
            name(errors, workload, "workloadName", &path, names::dns_subdomain);
            name(errors, workload, "podGroupTemplateName", &path, names::dns_label);
        }
    }
    group_spec(errors, of, &spec());
}

pub(super) fn workload(object: &Value, errors: &mut Errors) {
    if let Some(controller) = tree::at(object, "/spec/controllerRef") {
        let path = spec().child("controllerRef");
        optional_name(errors, controller, "apiGroup", &path);
        name(errors, controller, "kind", &path, names::path_segment);
        name(errors, controller, "name", &path, names::path_segment);
    }
    let (templates, path) = (tree::list(object, "/spec/podGroupTemplates"), spec().child("podGroupTemplates"));
    if templates.is_empty() {
        errors.push(FieldError::required(&path, ""));
    }
    for (index, template) in named_list(errors, templates, TEMPLATES_MAX, &path).iter().enumerate() {
        name(errors, template, "name", &path.index(index), names::dns_label);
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
    let (conditions, path) = (tree::list(new, "/status/conditions"), Path::new("status").child("conditions"));
    checks::unique(errors, conditions.iter().map(|one| tree::text(one, "/type")), |at| path.index(at).child("type"));
    for (index, one) in conditions.iter().enumerate() {
        condition(errors, one, &path.index(index));
    }
    let path = Path::new("status").child("resourceClaimStatuses");
    let claims = named_list(errors, tree::list(new, "/status/resourceClaimStatuses"), CLAIMS_MAX, &path);
    for (index, claim) in claims.iter().enumerate() {
        if !tree::list(new, "/spec/resourceClaims").iter().any(|wanted| wanted["name"] == claim["name"]) {
            let text = "must match the name of an entry in `spec.resourceClaims`";
            errors.push(FieldError::invalid(&path.index(index).child("name"), tree::text(claim, "/name"), text));
        }
        optional_name(errors, claim, "resourceClaimName", &path.index(index));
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
        name(errors, topology, "key", &at.index(index), names::qualified_name);
    }
    let at = path.child("resourceClaims");
    for (index, claim) in named_list(errors, tree::list(of, "/resourceClaims"), CLAIMS_MAX, &at).iter().enumerate() {
        let (at, sources) = (at.index(index), ["resourceClaimName", "resourceClaimTemplateName"]);
        one_of(errors, claim, &sources, &at);
        name(errors, claim, "name", &at, names::dns_label);
        sources.into_iter().for_each(|source| optional_name(errors, claim, source, &at));
    }
    checks::choice(errors, of, "disruptionMode", path, &["Pod", "PodGroup"], true);
    optional_name(errors, of, "priorityClassName", path);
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

fn condition(errors: &mut Errors, condition: &Value, path: &Path) {
    let [of, status, reason, message] = ["/type", "/status", "/reason", "/message"].map(|at| tree::text(condition, at));
    checks::invalid(errors, &path.child("type"), of, names::qualified_name(of));
    let statuses = ["False", "True", "Unknown"];
    if !statuses.contains(&status) {
        errors.push(FieldError::not_supported(&path.child("status"), status, &statuses));
    }
    if let Some(generation @ ..0) = tree::int(condition, "/observedGeneration") {
        let text = "must be greater than or equal to zero";
        errors.push(FieldError::invalid(&path.child("observedGeneration"), generation, text));
    }
    checks::required(errors, condition, "lastTransitionTime", path);
    if checks::required(errors, condition, "reason", path).is_some() && !is_reason(reason) {
        errors.push(FieldError::invalid(&path.child("reason"), reason, REASON));
    }
    for (key, text, max) in [("reason", reason, REASON_BYTES_MAX), ("message", message, MESSAGE_BYTES_MAX)] {
        if text.len() > max {
            errors.push(FieldError::too_long(&path.child(key), max));
        }
    }
}

fn is_reason(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && !text.ends_with([',', ':'])
        && text.chars().all(|one| one.is_ascii_alphanumeric() || "_,:".contains(one))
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

fn name(errors: &mut Errors, value: &Value, key: &str, path: &Path, format: Format) {
    if let Some(name) = checks::required(errors, value, key, path) {
        checks::invalid(errors, &path.child(key), name, format(name));
    }
}

fn optional_name(errors: &mut Errors, value: &Value, key: &str, path: &Path) {
    if let Some(name) = value[key].as_str() {
        checks::invalid(errors, &path.child(key), name, names::dns_subdomain(name));
    }
}
