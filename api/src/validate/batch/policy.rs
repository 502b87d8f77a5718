//! The pod failure policy and the success policy of a Job.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, checks, indexes, is_indexed};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const RULES_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;
const CONDITIONS_MAX: usize = 20;
/// Longest list of indexes in a success policy, in bytes.
const INDEXES_MAX: usize = 64 * 1024;

const ACTIONS: [&str; 4] = ["Count", "FailIndex", "FailJob", "Ignore"];
const OPERATORS: [&str; 2] = ["In", "NotIn"];
const STATUSES: [&str; 3] = ["False", "True", "Unknown"];

pub(super) fn pod_failure(errors: &mut Errors, spec: &Value, path: &Path) {
    let path = path.child("rules");
    let rules = tree::list(spec, "/podFailurePolicy/rules");
    not_too_many(errors, rules.len(), RULES_MAX, &path);
    let containers = ["/template/spec/containers", "/template/spec/initContainers"];
    let containers: HashSet<&str> = containers
        .iter()
        .flat_map(|list| tree::list(spec, list))
        .map(|container| tree::text(container, "/name"))
        .collect();
    for (index, rule) in rules.iter().enumerate() {
        let path = path.index(index);
        let action = tree::text(rule, "/action");
        if action == "FailIndex" && tree::at(spec, "/backoffLimitPerIndex").is_none() {
            let text = "requires the backoffLimitPerIndex to be set";
            errors.push(FieldError::invalid(&path.child("action"), action, text));
        }
        one_of(errors, action, &ACTIONS, &path.child("action"));
        let codes = tree::at(rule, "/onExitCodes");
        let conditions = tree::list(rule, "/onPodConditions");
        if let Some(codes) = codes {
            exit_codes(errors, codes, &containers, &path.child("onExitCodes"));
        }
        pod_conditions(errors, conditions, &path.child("onPodConditions"));
        if codes.is_some() && !conditions.is_empty() {
            let text = "specifying both OnExitCodes and OnPodConditions is not supported";
            errors.push(FieldError::invalid_there(&path, text));
        }
        if codes.is_none() && conditions.is_empty() {
            let text = "specifying one of OnExitCodes and OnPodConditions is required";
            errors.push(FieldError::invalid_there(&path, text));
        }
    }
}

fn not_too_many(errors: &mut Errors, count: usize, most: usize, path: &Path) {
    if count > most {
        errors.push(FieldError::too_many(path, count, most));
    }
}

fn one_of(errors: &mut Errors, value: &str, allowed: &[&str], path: &Path) {
    if value.is_empty() {
        let quoted: Vec<String> = allowed.iter().map(|value| format!("{value:?}")).collect();
        errors.push(FieldError::required(path, format!("valid values: [{}]", quoted.join(" "))));
    } else if !allowed.contains(&value) {
        errors.push(FieldError::not_supported(path, value, allowed));
    }
}

fn pod_conditions(errors: &mut Errors, patterns: &[Value], path: &Path) {
    not_too_many(errors, patterns.len(), CONDITIONS_MAX, path);
    for (index, pattern) in patterns.iter().enumerate() {
        let path = path.index(index);
        let kind = tree::text(pattern, "/type");
        checks::invalid(errors, &path.child("type"), kind, names::qualified_name(kind));
        one_of(errors, tree::text(pattern, "/status"), &STATUSES, &path.child("status"));
    }
}

fn exit_codes(errors: &mut Errors, rule: &Value, containers: &HashSet<&str>, path: &Path) {
    let operator = tree::text(rule, "/operator");
    one_of(errors, operator, &OPERATORS, &path.child("operator"));
    if let Some(name) =
        tree::at(rule, "/containerName").and_then(Value::as_str).filter(|name| !containers.contains(name))
    {
        let text = "must be one of the container or initContainer names in the pod template";
        errors.push(FieldError::invalid(&path.child("containerName"), name, text));
    }
    let path = path.child("values");
    let values = tree::list(rule, "/values");
    if values.is_empty() {
        errors.push(FieldError::invalid(&path, Value::from(values), "at least one value is required"));
    }
    not_too_many(errors, values.len(), EXIT_CODES_MAX, &path);
    let codes: Vec<i64> = values.iter().filter_map(Value::as_i64).collect();
    let mut seen = HashSet::new();
    for (index, code) in codes.iter().enumerate() {
        if operator == "In" && *code == 0 {
            errors.push(FieldError::invalid(&path.index(index), *code, "must not be 0 for the In operator"));
        }
        if !seen.insert(code) {
            errors.push(FieldError::duplicate(&path.index(index), *code));
        }
    }
    if !codes.is_sorted() {
        errors.push(FieldError::invalid(&path, Value::from(values), "must be ordered"));
    }
}

pub(super) fn success(errors: &mut Errors, spec: &Value, path: &Path) {
    let Some(policy) = tree::at(spec, "/successPolicy") else { return };
    if !is_indexed(spec) {
        errors.push(FieldError::invalid(path, policy.clone(), "requires indexed completion mode"));
        return;
    }
    let path = path.child("rules");
    let rules = tree::list(policy, "/rules");
    if rules.is_empty() {
        let text = "at least one rules must be specified when the successPolicy is specified";
        errors.push(FieldError::required(&path, text));
    }
    not_too_many(errors, rules.len(), RULES_MAX, &path);
    let completions = tree::int(spec, "/completions").unwrap_or(0);
    for (index, rule) in rules.iter().enumerate() {
        success_rule(errors, rule, completions, &path.index(index));
    }
}

fn success_rule(errors: &mut Errors, rule: &Value, completions: i64, path: &Path) {
    let indexes = tree::at(rule, "/succeededIndexes").and_then(Value::as_str);
    let count = tree::int(rule, "/succeededCount");
    if indexes.is_none() && count.is_none() {
        let text = "at least one of succeededCount or succeededIndexes must be specified";
        errors.push(FieldError::required(path, text));
    }
    let mut named = 0;
    if let Some(indexes) = indexes {
        let path = path.child("succeededIndexes");
        if indexes.len() > INDEXES_MAX {
            errors.push(FieldError::too_long(&path, INDEXES_MAX));
        }
        match indexes::count(indexes, completions) {
            Ok(count) => named = count,
            Err(error) => {
                errors.push(FieldError::invalid(&path, indexes, format!("error parsing succeededIndexes: {error}")));
            }
        }
    }
    checks::not_negative(errors, rule, "succeededCount", path);
    let path = path.child("succeededCount");
    let Some(count) = count else { return };
    if count > completions {
        let text = format!("must be less than or equal to {completions} (the number of specified completions)");
        errors.push(FieldError::invalid(&path, count, text));
    }
    if indexes.is_some() && count > named {
        let text = format!(
            "must be less than or equal to {named} (the number of indexes in the specified succeededIndexes field)"
        );
        errors.push(FieldError::invalid(&path, count, text));
    }
}
