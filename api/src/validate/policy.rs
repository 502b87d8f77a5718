//! Admission policies and their bindings. The API server's admission checks that their expressions compile, because
//! this crate does not depend on CEL.

use serde_json::Value;

use super::webhook::{FAILURE_POLICIES, MATCH_POLICIES, REINVOCATION_POLICIES, conditions, rule};
use super::{Errors, checks, spec};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const ANNOTATIONS_MAX: usize = 20;
const ANNOTATION_EXPRESSION_MAX: usize = 5 * 1024;
const REASONS: [&str; 3] = ["Forbidden", "Invalid", "RequestEntityTooLarge"];
const ACTIONS: [&str; 3] = ["Audit", "Deny", "Warn"];
const NOT_FOUND_ACTIONS: [&str; 2] = ["Deny", "Allow"];
const PATCH_TYPES: [&str; 2] = ["ApplyConfiguration", "JSONPatch"];
/// DELETE is absent, because a deletion cannot be mutated.
const MUTATING_OPERATIONS: [&str; 4] = ["*", "CONNECT", "CREATE", "UPDATE"];
const NOT_EMPTY: &str = "must be non-empty if specified";
/// CEL's reserved words, which cannot name a variable.
#[rustfmt::skip]
const RESERVED: [&str; 21] = [
    "true", "false", "null", "in", "as", "break", "const", "continue", "else", "for", "function", "if", "import", "let",
    "loop", "package", "namespace", "return", "var", "void", "while",
];

pub(super) fn validating(policy: &Value, errors: &mut Errors) {
    common(policy, errors);
    let of = |key: &str| tree::list(policy, &format!("/spec/{key}"));
    let (validations, annotations) = (of("validations"), of("auditAnnotations"));
    if validations.is_empty() && annotations.is_empty() {
        for key in ["validations", "auditAnnotations"] {
            let why = "validations or auditAnnotations must contain at least one item";
            errors.push(FieldError::required(&spec().child(key), why));
        }
    }
    for (index, one) in validations.iter().enumerate() {
        validation(errors, one, &spec().child("validations").index(index));
    }
    let path = spec().child("auditAnnotations");
    if annotations.len() > ANNOTATIONS_MAX {
        let why = format!("must not have more than {ANNOTATIONS_MAX} auditAnnotations");
        errors.push(FieldError::invalid(&path, annotations.to_vec(), why));
    }
    let name = tree::text(policy, "/metadata/name");
    for (index, one) in annotations.iter().enumerate() {
        annotation(errors, name, one, &path.index(index));
    }
    checks::unique(errors, annotations.iter().map(|one| tree::text(one, "/key")), |at| path.index(at).child("key"));
}

pub(super) fn mutating(policy: &Value, errors: &mut Errors) {
    common(policy, errors);
    only_mutable(errors, &policy["spec"]["matchConstraints"], &spec().child("matchConstraints"));
    let (mutations, path) = (tree::list(policy, "/spec/mutations"), spec().child("mutations"));
    if mutations.is_empty() {
        errors.push(FieldError::required(&path, "mutations must contain at least one item"));
    }
    for (index, one) in mutations.iter().enumerate() {
        mutation(errors, one, &path.index(index));
    }
    checks::choice(errors, &policy["spec"], "reinvocationPolicy", &spec(), &REINVOCATION_POLICIES, false);
}

pub(super) fn validating_binding(binding: &Value, errors: &mut Errors) {
    common_of_bindings(binding, errors);
    let (actions, path) = (tree::list(binding, "/spec/validationActions"), spec().child("validationActions"));
    let words: Vec<&str> = actions.iter().filter_map(Value::as_str).collect();
    for (index, word) in words.iter().enumerate().filter(|(_, word)| !ACTIONS.contains(word)) {
        errors.push(FieldError::not_supported(&path.index(index), *word, &ACTIONS));
    }
    checks::unique(errors, words.iter().copied(), |at| path.index(at));
    if words.contains(&"Deny") && words.contains(&"Warn") {
        let why = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
        errors.push(FieldError::invalid(&path, words.clone(), why));
    }
    if words.is_empty() {
        errors.push(FieldError::required(&path, "at least one validation action is required"));
    }
}

pub(super) fn mutating_binding(binding: &Value, errors: &mut Errors) {
    common_of_bindings(binding, errors);
    only_mutable(errors, &binding["spec"]["matchResources"], &spec().child("matchResources"));
}

pub(super) fn status(policy: &Value, _: &Value, errors: &mut Errors) {
    let path = Path::new("status").child("typeChecking").child("expressionWarnings");
    for (index, warning) in tree::list(policy, "/status/typeChecking/expressionWarnings").iter().enumerate() {
        checks::required(errors, warning, "warning", &path.index(index));
        checks::required(errors, warning, "fieldRef", &path.index(index));
    }
}

fn common(policy: &Value, errors: &mut Errors) {
    let of = &policy["spec"];
    checks::choice(errors, of, "failurePolicy", &spec(), &FAILURE_POLICIES, false);
    if of["paramKind"].is_object() {
        parameter_kind(errors, &of["paramKind"], &spec().child("paramKind"));
    }
    let path = spec().child("matchConstraints");
    if of["matchConstraints"].is_object() {
        resources(errors, &of["matchConstraints"], &path);
        if tree::list(of, "/matchConstraints/resourceRules").is_empty() {
            errors.push(FieldError::required(&path.child("resourceRules"), ""));
        }
    } else {
        errors.push(FieldError::required(&path, ""));
    }
    conditions(errors, tree::list(of, "/matchConditions"), &spec().child("matchConditions"));
    for (index, variable) in tree::list(of, "/variables").iter().enumerate() {
        let path = spec().child("variables").index(index);
        let name = tree::text(variable, "/name");
        if name.trim().is_empty() {
            errors.push(FieldError::required(&path.child("name"), "name is not specified"));
        } else if !is_identifier(name) {
            errors.push(FieldError::invalid(&path.child("name"), name, "must be a valid CEL identifier"));
        }
        expression(errors, variable, &path);
    }
}

fn common_of_bindings(binding: &Value, errors: &mut Errors) {
    let of = &binding["spec"];
    if let Some(name) = checks::required(errors, of, "policyName", &spec()) {
        checks::invalid(errors, &spec().child("policyName"), name, names::dns_subdomain(name));
    }
    if of["paramRef"].is_object() {
        reference(errors, &of["paramRef"], &spec().child("paramRef"));
    }
    if of["matchResources"].is_object() {
        resources(errors, &of["matchResources"], &spec().child("matchResources"));
    }
}

fn is_identifier(name: &str) -> bool {
    let letter = |byte: u8| byte.is_ascii_alphabetic() || byte == b'_';
    name.bytes().next().is_some_and(letter)
        && name.bytes().all(|byte| letter(byte) || byte.is_ascii_digit())
        && !RESERVED.contains(&name)
}

fn expression(errors: &mut Errors, of: &Value, path: &Path) {
    if tree::text(of, "/expression").trim().is_empty() {
        errors.push(FieldError::required(&path.child("expression"), "expression is not specified"));
    }
}

fn parameter_kind(errors: &mut Errors, kind: &Value, path: &Path) {
    if let Some(api_version) = checks::required(errors, kind, "apiVersion", path) {
        let path = path.child("apiVersion");
        let mut invalid = |part: &str, why: String| errors.push(FieldError::invalid(&path, part, why));
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        if version.contains('/') {
            invalid(api_version, format!("unexpected GroupVersion string: {api_version}"));
        } else {
            let wrong = if group.is_empty() { Vec::new() } else { names::dns_subdomain(group) };
            if !wrong.is_empty() {
                invalid(group, wrong.join(","));
            }
            match names::dns1035_label(version) {
                _ if version.is_empty() => invalid(api_version, "version must be specified".into()),
                wrong if wrong.is_empty() => (),
                wrong => invalid(version, wrong.join(",")),
            }
        }
    }
    if let Some(name) = checks::required(errors, kind, "kind", path) {
        let wrong = names::dns1035_label(&name.to_ascii_lowercase());
        if !wrong.is_empty() {
            let why = format!("may have mixed case, but should otherwise match: {}", wrong.join(","));
            errors.push(FieldError::invalid(&path.child("kind"), name, why));
        }
    }
}

fn resources(errors: &mut Errors, resources: &Value, path: &Path) {
    checks::choice(errors, resources, "matchPolicy", path, &MATCH_POLICIES, false);
    for key in ["namespaceSelector", "objectSelector"] {
        match resources.get(key).filter(|selector| selector.is_object()) {
            Some(selector) => checks::label_selector(errors, Some(selector), &path.child(key)),
            None => errors.push(FieldError::required(&path.child(key), "")),
        }
    }
    for key in ["resourceRules", "excludeResourceRules"] {
        for (index, one) in tree::list(resources, &format!("/{key}")).iter().enumerate() {
            let path = path.child(key).index(index);
            let of_names = path.child("resourceNames");
            let names = || tree::list(one, "/resourceNames").iter().filter_map(Value::as_str);
            for (index, name) in names().enumerate() {
                checks::invalid(errors, &of_names.index(index), name, names::path_segment(name));
            }
            checks::unique(errors, names(), |at| of_names.index(at));
            rule(errors, one, &path);
        }
    }
}

/// Upstream names the field without saying which rule it means.
fn only_mutable(errors: &mut Errors, resources: &Value, path: &Path) {
    let path = path.child("resourceRules").child("operations");
    for rule in tree::list(resources, "/resourceRules") {
        for operation in tree::list(rule, "/operations").iter().filter_map(Value::as_str) {
            if !MUTATING_OPERATIONS.contains(&operation) {
                errors.push(FieldError::not_supported(&path, operation, &MUTATING_OPERATIONS));
            }
        }
    }
}

fn validation(errors: &mut Errors, validation: &Value, path: &Path) {
    expression(errors, validation, path);
    let message = tree::text(validation, "/message");
    for (key, text) in [("messageExpression", tree::text(validation, "/messageExpression")), ("message", message)] {
        if !text.is_empty() && text.trim().is_empty() {
            errors.push(FieldError::invalid(&path.child(key), text, NOT_EMPTY));
        }
    }
    if message.trim().contains(['\n', '\r']) {
        errors.push(FieldError::invalid(&path.child("message"), message, "must not contain line breaks"));
    }
    checks::choice(errors, validation, "reason", path, &REASONS, true);
}

fn annotation(errors: &mut Errors, policy: &str, annotation: &Value, path: &Path) {
    let (key, at) = (tree::text(annotation, "/key"), path.child("key"));
    match policy {
        "" => errors.push(FieldError::invalid(&at, key, "requires metadata.name be non-empty")),
        _ => {
            let whole = format!("{policy}/{key}");
            checks::invalid(errors, &at, &whole, names::qualified_name(&whole));
        }
    }
    let at = path.child("valueExpression");
    match tree::text(annotation, "/valueExpression").trim().len() {
        0 => errors.push(FieldError::required(&at, "valueExpression is not specified")),
        1..=ANNOTATION_EXPRESSION_MAX => (),
        _ => {
            let why = format!("must not exceed {ANNOTATION_EXPRESSION_MAX} bytes in length");
            errors.push(FieldError::required(&at, why));
        }
    }
}

fn mutation(errors: &mut Errors, mutation: &Value, path: &Path) {
    checks::choice(errors, mutation, "patchType", path, &PATCH_TYPES, false);
    let chosen = tree::text(mutation, "/patchType");
    if !PATCH_TYPES.contains(&chosen) {
        return;
    }
    for (of, key) in [("ApplyConfiguration", "applyConfiguration"), ("JSONPatch", "jsonPatch")] {
        let path = path.child(key);
        match (mutation[key].is_object(), of == chosen) {
            (false, true) => {
                errors.push(FieldError::required(&path, format!("must be specified when patchType is {chosen}")));
            }
            (true, true) if tree::text(&mutation[key], "/expression").trim().is_empty() => {
                errors.push(FieldError::required(&path.child("expression"), ""));
            }
            (true, false) => {
                let why = format!("must not be specified when patchType is {chosen}");
                errors.push(FieldError::invalid(&path, format!("{{{key}}}"), why));
            }
            _ => (),
        }
    }
}

fn reference(errors: &mut Errors, reference: &Value, path: &Path) {
    const BOTH: &str = "name and selector are mutually exclusive";
    let (name, selector) = (tree::text(reference, "/name"), reference.get("selector").filter(|one| one.is_object()));
    if !name.is_empty() {
        checks::invalid(errors, &path.child("name"), name, names::path_segment(name));
    }
    checks::label_selector(errors, selector, &path.child("selector"));
    match (name.is_empty(), selector.is_some()) {
        (true, false) => errors.push(FieldError::required(path, "one of name or selector must be specified")),
        (false, true) => {
            errors.extend(["name", "selector"].map(|key| FieldError::forbidden(&path.child(key), BOTH)));
        }
        _ => (),
    }
    checks::choice(errors, reference, "parameterNotFoundAction", path, &NOT_FOUND_ACTIONS, false);
}
