//! Flow schemas and priority levels.

use serde_json::Value;

use super::{Errors, checks};
use crate::flow_control::{self, EXEMPT};
use crate::meta::Meta;
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const VERBS: [&str; 9] = ["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];
const PRECEDENCE_MAX: i64 = 10_000;
const QUEUES_MAX: i64 = 10_000_000;
/// The hash bits available for shuffle sharding a flow's queues.
const HASH_BITS: f64 = 60.0;
const NOT_BELOW_ZERO: &str = "must be a non-negative integer";

/// The spec of a mandatory object must equal the built-in one.
fn fixed(object: &Value, all: Vec<Value>, errors: &mut Errors) {
    let name = Meta::of(object).name();
    if !flow_control::is_mandatory(name) {
        return;
    }
    let spec = |object: &Value| {
        let mut spec = tree::at(object, "/spec").cloned().unwrap_or_default();
        // An administrator may change the numbers of the exempt level only.
        if name == EXEMPT {
            tree::remove(&mut spec, "exempt");
        }
        spec
    };
    let fixed = all.iter().find(|one| Meta::of(one).name() == name).map(spec);
    if !tree::same(Some(&spec(object)), fixed.as_ref()) {
        let except = if name == EXEMPT && fixed.as_ref().is_some_and(|spec| spec.get("type").is_some()) {
            " except the 'spec.exempt' field"
        } else {
            ""
        };
        let bad = tree::at(object, "/spec").cloned().unwrap_or_default();
        let text = format!("spec of '{name}'{except} must equal the fixed value");
        errors.push(FieldError::invalid(&Path::new("spec"), bad, text));
    }
}

pub(super) fn schema(object: &Value, errors: &mut Errors) {
    let spec = tree::at(object, "/spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    let (at, precedence) = (path.child("matchingPrecedence"), tree::int(spec, "/matchingPrecedence").unwrap_or(0));
    if precedence <= 0 {
        errors.push(FieldError::invalid(&at, precedence, "must be a positive value"));
    }
    if precedence > PRECEDENCE_MAX {
        let text = format!("must not be greater than {PRECEDENCE_MAX}");
        errors.push(FieldError::invalid(&at, precedence, text));
    }
    if precedence == 1 && Meta::of(object).name() != EXEMPT {
        let text = "only the schema named 'exempt' may have matchingPrecedence 1";
        errors.push(FieldError::invalid(&at, precedence, text));
    }
    if let Some(method) = tree::at(spec, "/distinguisherMethod") {
        let kinds = ["ByNamespace", "ByUser"];
        if !kinds.contains(&tree::text(method, "/type")) {
            let at = path.child("distinguisherMethod").child("type");
            errors.push(FieldError::not_supported(&at, method.clone(), &kinds));
        }
    }
    let at = path.child("priorityLevelConfiguration").child("name");
    match tree::text(spec, "/priorityLevelConfiguration/name") {
        "" => errors.push(FieldError::required(&at, "must reference a priority level")),
        level => checks::invalid(errors, &at, level, names::dns_subdomain(level)),
    }
    for (index, rule) in tree::list(spec, "/rules").iter().enumerate() {
        self::rule(rule, &path.child("rules").index(index), errors);
    }
    fixed(object, flow_control::schemas(), errors);
}

fn rule(rule: &Value, path: &Path, errors: &mut Errors) {
    let subjects = tree::list(rule, "/subjects");
    if subjects.is_empty() {
        errors.push(FieldError::required(&path.child("subjects"), "subjects must contain at least one value"));
    }
    for (index, subject) in subjects.iter().enumerate() {
        self::subject(subject, &path.child("subjects").index(index), errors);
    }
    let (resources, others) = (tree::list(rule, "/resourceRules"), tree::list(rule, "/nonResourceRules"));
    if resources.is_empty() && others.is_empty() {
        let text = "at least one of resourceRules and nonResourceRules has to be non-empty";
        errors.push(FieldError::required(path, text));
    }
    for (index, rule) in resources.iter().enumerate() {
        resource_rule(rule, &path.child("resourceRules").index(index), errors);
    }
    for (index, rule) in others.iter().enumerate() {
        let path = path.child("nonResourceRules").index(index);
        verbs(rule, &path, errors);
        let text = "nonResourceURLs must contain at least one value";
        let urls = some(rule, "nonResourceURLs", Some(text), "non-resource URLs", &path, errors);
        for (index, url) in urls.iter().filter_map(Value::as_str).enumerate() {
            if let Some(text) = url_fault(url) {
                errors.push(FieldError::invalid(&path.child("nonResourceURLs").index(index), url, text));
            }
        }
    }
}

/// The kinds of subjects, and the field that names each.
const SUBJECTS: [(&str, &str); 3] = [("Group", "group"), ("ServiceAccount", "serviceAccount"), ("User", "user")];

fn subject(subject: &Value, path: &Path, errors: &mut Errors) {
    let kind = tree::text(subject, "/kind");
    let Some((_, own)) = SUBJECTS.iter().find(|(known, _)| *known == kind) else {
        let kinds = SUBJECTS.map(|(kind, _)| kind);
        return errors.push(FieldError::not_supported(&path.child("kind"), kind, &kinds));
    };
    let at = path.child(own);
    match subject.get(own).filter(|who| !who.is_null()) {
        None => {
            let text = format!("{own} is required when subject kind is '{kind}'");
            errors.push(FieldError::required(&at, text));
        }
        Some(who) => {
            let name = checks::required(errors, who, "name", &at);
            if kind == "ServiceAccount" {
                if let Some(name) = name.filter(|name| *name != "*") {
                    checks::invalid(errors, &at.child("name"), name, names::dns_subdomain(name));
                }
                match tree::text(who, "/namespace") {
                    "" => {
                        let text = "must specify namespace for service account";
                        errors.push(FieldError::required(&at.child("namespace"), text));
                    }
                    namespace => {
                        checks::invalid(errors, &at.child("namespace"), namespace, names::dns_label(namespace));
                    }
                }
            }
        }
    }
    for (others, field) in SUBJECTS.iter().filter(|(_, field)| field != own) {
        if subject.get(field).is_some_and(|who| !who.is_null()) {
            let text = format!("{field} is forbidden when subject kind is not '{others}'");
            errors.push(FieldError::forbidden(&path.child(field), text));
        }
    }
}

fn resource_rule(rule: &Value, path: &Path, errors: &mut Errors) {
    verbs(rule, path, errors);
    let text = "resource rules must supply at least one api group";
    some(rule, "apiGroups", Some(text), "api groups", path, errors);
    let text = "resource rules must supply at least one resource";
    some(rule, "resources", Some(text), "resources", path, errors);
    let text = "resource rules that are not cluster scoped must supply at least one namespace";
    let text = (!tree::flag(rule, "/clusterScope")).then_some(text);
    let namespaces = some(rule, "namespaces", text, "namespaces", path, errors);
    for (index, namespace) in namespaces.iter().filter_map(Value::as_str).enumerate() {
        let faults = names::dns_label(namespace).into_iter();
        let faults = faults.map(|text| format!("each member of this list must be '*' or a DNS-1123 label; {text}"));
        checks::invalid(errors, &path.child("namespaces").index(index), namespace, faults.collect());
    }
}

/// Checks a list that may be `*` alone, and returns the members to check further (none for `*`). `none` is the error
/// for an empty list.
fn some<'a>(
    rule: &'a Value,
    key: &str,
    none: Option<&str>,
    what: &str,
    path: &Path,
    errors: &mut Errors,
) -> &'a [Value] {
    let (list, at) = (tree::list(rule, &format!("/{key}")), path.child(key));
    if let (true, Some(text)) = (list.is_empty(), none) {
        errors.push(FieldError::required(&at, text));
    }
    if !list.iter().any(|one| one == "*") {
        return list;
    }
    if list.len() > 1 {
        let text = format!("if '*' is present, must not specify other {what}");
        errors.push(FieldError::invalid(&at, list.to_vec(), text));
    }
    &[]
}

fn verbs(rule: &Value, path: &Path, errors: &mut Errors) {
    let verbs = some(rule, "verbs", Some("verbs must contain at least one value"), "verbs", path, errors);
    if verbs.iter().any(|verb| verb.as_str().is_none_or(|verb| !VERBS.contains(&verb))) {
        errors.push(FieldError::not_supported(&path.child("verbs"), verbs.to_vec(), &VERBS));
    }
}

fn url_fault(url: &str) -> Option<&'static str> {
    let stars = url.matches('*').count();
    match () {
        () if url.is_empty() => Some("must not be empty"),
        () if !url.starts_with('/') => Some("must start with slash"),
        () if url.contains(' ') => Some("must not contain white-space"),
        () if url.contains("//") => Some("must not contain double slash"),
        () if stars > 1 || (stars == 1 && !url.ends_with("/*")) => Some("wildcard can only do suffix matching"),
        () => None,
    }
}

pub(super) fn level(object: &Value, errors: &mut Errors) {
    let spec = tree::at(object, "/spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    let kind = tree::text(spec, "/type");
    if (Meta::of(object).name() == EXEMPT) != (kind == "Exempt") {
        let text = "must be 'Exempt' if and only if `name` is 'exempt'";
        errors.push(FieldError::invalid(&path.child("type"), kind, text));
    }
    checks::choice(errors, spec, "type", &path, &["Exempt", "Limited"], false);
    let (exempt, limited) = (tree::at(spec, "/exempt"), tree::at(spec, "/limited"));
    match kind {
        "Exempt" => {
            if limited.is_some() {
                let text = "must be nil if the type is not Limited";
                errors.push(FieldError::forbidden(&path.child("limited"), text));
            }
            if let Some(exempt) = exempt {
                shares(exempt, &path.child("exempt"), errors);
            }
        }
        "Limited" => {
            if exempt.is_some() {
                errors.push(FieldError::forbidden(&path.child("exempt"), "must be nil if the type is Limited"));
            }
            match limited {
                None => {
                    let text = "must not be empty when type is Limited";
                    errors.push(FieldError::required(&path.child("limited"), text));
                }
                Some(limited) => self::limited(limited, &path.child("limited"), errors),
            }
        }
        _ => checks::forbid(errors, spec, &["exempt", "limited"], &path, "requires the matching type"),
    }
    fixed(object, flow_control::levels(), errors);
}

/// Checks the fields that exempt and limited levels share.
fn shares(level: &Value, path: &Path, errors: &mut Errors) {
    if let Some(shares) = tree::int(level, "/nominalConcurrencyShares").filter(|shares| *shares < 0) {
        errors.push(FieldError::invalid(&path.child("nominalConcurrencyShares"), shares, NOT_BELOW_ZERO));
    }
    checks::in_range(errors, level, "lendablePercent", path, 0, 100);
}

fn limited(level: &Value, path: &Path, errors: &mut Errors) {
    shares(level, path, errors);
    if let Some(percent) = tree::int(level, "/borrowingLimitPercent").filter(|percent| *percent < 0) {
        let text = "if specified, must be a non-negative integer";
        errors.push(FieldError::invalid(&path.child("borrowingLimitPercent"), percent, text));
    }
    let response = tree::at(level, "/limitResponse").unwrap_or(&Value::Null);
    let path = path.child("limitResponse");
    checks::choice(errors, response, "type", &path, &["Queue", "Reject"], false);
    let (queuing, at) = (tree::at(response, "/queuing"), path.child("queuing"));
    match (tree::text(response, "/type"), queuing) {
        ("Queue", None) => {
            let text = "must not be empty if limited.limitResponse.type is Limited";
            errors.push(FieldError::required(&at, text));
        }
        ("Queue", Some(queuing)) => self::queuing(queuing, &at, errors),
        (_, Some(_)) => {
            let text = "must be nil if limited.limitResponse.type is not Limited";
            errors.push(FieldError::forbidden(&at, text));
        }
        _ => (),
    }
}

fn queuing(queuing: &Value, path: &Path, errors: &mut Errors) {
    let number = |key: &str| tree::int(queuing, &format!("/{key}")).unwrap_or(0);
    for key in ["queueLengthLimit", "queues", "handSize"] {
        if number(key) <= 0 {
            errors.push(FieldError::invalid(&path.child(key), number(key), "must be positive"));
        }
    }
    let (queues, hand) = (number("queues"), number("handSize"));
    if queues > QUEUES_MAX {
        let text = format!("must not be greater than {QUEUES_MAX}");
        errors.push(FieldError::invalid(&path.child("queues"), queues, text));
    }
    if hand <= 0 || queues <= 0 {
        return;
    }
    let bits = ((queues as f64).log2() * hand as f64).ceil();
    let text = if hand > queues {
        format!("should not be greater than queues ({queues})")
    } else if bits > HASH_BITS {
        format!("required entropy bits of deckSize {queues} and handSize {hand} should not be greater than {HASH_BITS}")
    } else {
        return;
    };
    errors.push(FieldError::invalid(&path.child("handSize"), hand, text));
}

/// Each type of condition is there once.
pub(super) fn status(new: &Value, _: &Value, errors: &mut Errors) {
    let path = Path::new("status").child("conditions");
    let types = tree::list(new, "/status/conditions").iter().map(|condition| tree::text(condition, "/type"));
    for (index, _) in types.clone().enumerate().filter(|(_, name)| name.is_empty()) {
        errors.push(FieldError::required(&path.index(index).child("type"), ""));
    }
    checks::unique(errors, types, |index| path.index(index).child("type"));
}
