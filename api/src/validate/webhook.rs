//! Admission webhook configurations. The API server's admission checks that their match conditions compile, because
//! this crate does not depend on CEL.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, checks, client_config};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

pub(super) const FAILURE_POLICIES: [&str; 2] = ["Fail", "Ignore"];
pub(super) const MATCH_POLICIES: [&str; 2] = ["Equivalent", "Exact"];
pub(super) const REINVOCATION_POLICIES: [&str; 2] = ["IfNeeded", "Never"];
const SIDE_EFFECTS: [&str; 2] = ["None", "NoneOnDryRun"];
const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const SCOPES: [&str; 3] = ["*", "Cluster", "Namespaced"];
const CONDITIONS_MAX: usize = 64;

pub(super) fn configuration(object: &Value, errors: &mut Errors) {
    let (webhooks, path) = (tree::list(object, "/webhooks"), Path::new("webhooks"));
    for (index, hook) in webhooks.iter().enumerate() {
        webhook(errors, hook, &path.index(index));
    }
    checks::unique(errors, webhooks.iter().map(|hook| tree::text(hook, "/name")), |at| path.index(at).child("name"));
}

fn webhook(errors: &mut Errors, hook: &Value, path: &Path) {
    full_name(errors, tree::text(hook, "/name"), &path.child("name"));
    for (index, one) in tree::list(hook, "/rules").iter().enumerate() {
        rule(errors, one, &path.child("rules").index(index));
    }
    checks::choice(errors, hook, "failurePolicy", path, &FAILURE_POLICIES, true);
    checks::choice(errors, hook, "matchPolicy", path, &MATCH_POLICIES, true);
    checks::choice(errors, hook, "reinvocationPolicy", path, &REINVOCATION_POLICIES, true);
    match tree::some_text(hook, "/sideEffects") {
        None => {
            errors.push(FieldError::required(&path.child("sideEffects"), "must specify one of None, NoneOnDryRun"));
        }
        Some(_) => checks::choice(errors, hook, "sideEffects", path, &SIDE_EFFECTS, false),
    }
    if let Some(seconds) = tree::int(hook, "/timeoutSeconds").filter(|seconds| !(1..=30).contains(seconds)) {
        let why = "the timeout value must be between 1 and 30 seconds";
        errors.push(FieldError::invalid(&path.child("timeoutSeconds"), seconds, why));
    }
    for key in ["namespaceSelector", "objectSelector"] {
        checks::label_selector(errors, hook.get(key), &path.child(key));
    }
    endpoint(errors, &hook["clientConfig"], &path.child("clientConfig"));
    conditions(errors, tree::list(hook, "/matchConditions"), &path.child("matchConditions"));
    let versions = tree::list(hook, "/admissionReviewVersions");
    let missing = "must specify one of v1, v1beta1";
    errors.extend(client_config::review_versions(versions, missing, true, &path.child("admissionReviewVersions")));
}

fn full_name(errors: &mut Errors, name: &str, path: &Path) {
    let wrong = names::dns_subdomain(name);
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else if !wrong.is_empty() {
        errors.push(FieldError::invalid(path, name, wrong.join(",")));
    } else if name.split('.').count() < 3 {
        let why = "should be a domain with at least three segments separated by dots";
        errors.push(FieldError::invalid(path, name, why));
    }
}

fn words<'a>(value: &'a Value, pointer: &str) -> Vec<&'a str> {
    tree::list(value, pointer).iter().filter_map(Value::as_str).collect()
}

pub(super) fn rule(errors: &mut Errors, rule: &Value, path: &Path) {
    for (key, others, may_be_empty) in
        [("operations", "operations", false), ("apiGroups", "API groups", true), ("apiVersions", "API versions", false)]
    {
        let (words, path) = (words(rule, &format!("/{key}")), path.child(key));
        if words.is_empty() {
            errors.push(FieldError::required(&path, ""));
        }
        if words.len() > 1 && words.contains(&"*") {
            let why = format!("if '*' is present, must not specify other {others}");
            errors.push(FieldError::invalid(&path, words.clone(), why));
        }
        for (index, word) in words.iter().enumerate() {
            if key == "operations" && !OPERATIONS.contains(word) {
                errors.push(FieldError::not_supported(&path.index(index), *word, &OPERATIONS));
            } else if word.is_empty() && !may_be_empty {
                errors.push(FieldError::required(&path.index(index), ""));
            }
        }
    }
    resources(errors, &words(rule, "/resources"), &path.child("resources"));
    checks::choice(errors, rule, "scope", path, &SCOPES, true);
}

/// A wildcard may not be listed together with a resource that it covers.
fn resources(errors: &mut Errors, resources: &[&str], path: &Path) {
    if resources.is_empty() {
        errors.push(FieldError::required(path, ""));
    }
    let (mut all_of, mut in_all) = (HashSet::new(), HashSet::new());
    for (index, word) in resources.iter().enumerate() {
        if word.is_empty() {
            errors.push(FieldError::required(&path.index(index), ""));
            continue;
        }
        let Some((resource, subresource)) = word.split_once('/') else { continue };
        for (included, wide) in [
            (all_of.contains(resource), format!("{resource}/*")),
            (in_all.contains(subresource), format!("*/{subresource}")),
        ] {
            if included {
                let why = format!("if '{wide}' is present, must not specify {word}");
                errors.push(FieldError::invalid(&path.index(index), *word, why));
            }
        }
        if subresource == "*" {
            all_of.insert(resource);
        }
        if resource == "*" {
            in_all.insert(subresource);
        }
    }
    if resources.len() > 1 && resources.contains(&"*/*") {
        let why = "if '*/*' is present, must not specify other resources";
        errors.push(FieldError::invalid(path, resources.to_vec(), why));
    }
    // As upstream: of the plain names only the last one counts.
    let plain = resources.iter().rfind(|word| !word.is_empty() && !word.contains('/'));
    if resources.contains(&"*") && plain.is_some_and(|word| *word != "*") {
        let why = "if '*' is present, must not specify other resources without subresources";
        errors.push(FieldError::invalid(path, resources.to_vec(), why));
    }
}

fn endpoint(errors: &mut Errors, config: &Value, path: &Path) {
    match (config["url"].as_str(), config["service"].is_object()) {
        (Some(address), false) => errors.extend(client_config::url(address, &path.child("url"))),
        (None, true) => {
            let required = [("name", "name"), ("namespace", "namespace")];
            errors.extend(client_config::service(&config["service"], required, &path.child("service")));
        }
        _ => errors.push(FieldError::required(path, "exactly one of url or service is required")),
    }
}

pub(super) fn conditions(errors: &mut Errors, conditions: &[Value], path: &Path) {
    if conditions.len() > CONDITIONS_MAX {
        errors.push(FieldError::too_many(path, conditions.len(), CONDITIONS_MAX));
    }
    for (index, condition) in conditions.iter().enumerate() {
        let path = path.index(index);
        if tree::text(condition, "/expression").trim().is_empty() {
            errors.push(FieldError::required(&path.child("expression"), ""));
        }
        if let Some(name) = checks::required(errors, condition, "name", &path) {
            checks::invalid(errors, &path.child("name"), name, names::qualified_name(name));
        }
    }
    let names = conditions.iter().map(|condition| tree::text(condition, "/name"));
    checks::unique(errors, names, |at| path.index(at).child("name"));
}
