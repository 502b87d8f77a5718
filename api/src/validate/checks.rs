//! Checks that many kinds share: lists, numbers, names, choices, selectors, quantities, paths.

use std::collections::HashSet;

use serde_json::Value;

use super::Errors;
use crate::names;
use crate::quantity::Quantity;
use crate::status::{FieldError, Path};
use crate::tree;

pub(super) const NOT_NEGATIVE: &str = "must be greater than or equal to 0";
pub(super) const PROTOCOLS: [&str; 3] = ["SCTP", "TCP", "UDP"];
pub(super) const NOT_POSITIVE: &str = "must be greater than zero";

/// Validates a name and returns its errors.
pub(super) type Format = fn(&str) -> Vec<String>;

/// The field `key`, unless it is absent or null.
pub(super) fn get<'a>(value: &'a Value, key: &str) -> Option<&'a Value> {
    value.get(key).filter(|found| !found.is_null())
}

/// The string field `key`. Decoding drops an empty string unless the field distinguishes empty from unset.
pub(super) fn string<'a>(value: &'a Value, key: &str) -> Option<&'a str> {
    value.get(key).and_then(Value::as_str)
}

/// The elements of the list field `key`.
pub(super) fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value.get(key).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// The elements of the list field `key`, with their paths.
pub(super) fn items<'a, 'p>(
    value: &'a Value,
    key: &'p str,
    path: &'p Path,
) -> impl Iterator<Item = (&'a Value, Path)> + use<'a, 'p> {
    list(value, key).iter().enumerate().map(move |(index, item)| (item, path.child(key).index(index)))
}

/// Like [`items`], for a list of strings.
pub(super) fn strings<'a, 'p>(
    value: &'a Value,
    key: &'p str,
    path: &'p Path,
) -> impl Iterator<Item = (&'a str, Path)> + use<'a, 'p> {
    items(value, key, path).map(|(item, path)| (item.as_str().unwrap_or_default(), path))
}

/// Like [`items`], but a list with more than `max` elements is an error, and its elements are not returned.
pub(super) fn at_most<'a, 'p>(
    errors: &mut Errors,
    value: &'a Value,
    key: &'p str,
    path: &'p Path,
    max: usize,
) -> impl Iterator<Item = (&'a Value, Path)> + use<'a, 'p> {
    let count = list(value, key).len();
    if count > max {
        errors.push(FieldError::too_many(&path.child(key), count, max));
    }
    items(value, key, path).take(if count > max { 0 } else { max })
}

/// The string field `key`, if set, must have the format.
pub(super) fn name(errors: &mut Errors, value: &Value, key: &str, path: &Path, format: Format) {
    let Some(name) = string(value, key) else { return };
    errors.extend(format(name).into_iter().map(|text| FieldError::invalid(&path.child(key), name, text)));
}

/// The string field `key` must be set and have the format.
pub(super) fn required_name(errors: &mut Errors, value: &Value, key: &str, path: &Path, format: Format) {
    if required(errors, value, key, path).is_some() {
        name(errors, value, key, path, format);
    }
}

/// The string field `key` must name a CSI or DRA driver.
pub(super) fn driver_name(errors: &mut Errors, value: &Value, key: &str, path: &Path) {
    required_name(errors, value, key, path, |name| names::dns_subdomain(&name.to_lowercase()));
    max_bytes(errors, value, key, path, names::LABEL_MAX);
}

pub(super) fn max_bytes(errors: &mut Errors, value: &Value, key: &str, path: &Path, max: usize) {
    if string(value, key).is_some_and(|text| text.len() > max) {
        errors.push(FieldError::too_long(&path.child(key), max));
    }
}

pub(super) fn one_of(errors: &mut Errors, found: &str, path: &Path, allowed: &[&str]) {
    if !allowed.contains(&found) {
        errors.push(FieldError::not_supported(path, found, allowed));
    }
}

/// Each of the fields `keys` that is set is an error.
pub(super) fn forbid(errors: &mut Errors, value: &Value, keys: &[&str], path: &Path, why: &str) {
    let set = keys.iter().filter(|key| get(value, key).is_some());
    errors.extend(set.map(|key| FieldError::forbidden(&path.child(key), why)));
}

/// Reports each of `texts` as an error of `value`.
pub(super) fn invalid(errors: &mut Errors, path: &Path, value: &str, texts: Vec<String>) {
    errors.extend(texts.into_iter().map(|text| FieldError::invalid(path, value, text)));
}

/// The text field `key` of `value` must not be empty.
pub(super) fn required<'a>(errors: &mut Errors, value: &'a Value, key: &str, path: &Path) -> Option<&'a str> {
    let found = value.get(key).and_then(Value::as_str).filter(|text| !text.is_empty());
    if found.is_none() {
        errors.push(FieldError::required(&path.child(key), ""));
    }
    found
}

/// The string field `key` must be one of `allowed`. It may be absent if `optional`, but not empty.
pub(super) fn choice(errors: &mut Errors, value: &Value, key: &str, path: &Path, allowed: &[&str], optional: bool) {
    match string(value, key) {
        Some(found) if allowed.contains(&found) => {}
        None if optional => {}
        None | Some("") if !optional => errors.push(FieldError::required(&path.child(key), "")),
        found => errors.push(FieldError::not_supported(&path.child(key), found.unwrap_or_default(), allowed)),
    }
}

/// The number at `key` must be above zero. An absent one is zero.
pub(super) fn positive(errors: &mut Errors, value: &Value, key: &str, path: &Path) {
    if let number @ ..=0 = value.get(key).and_then(Value::as_i64).unwrap_or(0) {
        errors.push(FieldError::invalid(&path.child(key), number, NOT_POSITIVE));
    }
}

/// The number at `key`, if any, must not be negative.
pub(super) fn not_negative(errors: &mut Errors, value: &Value, key: &str, path: &Path) {
    if let Some(number) = value.get(key).and_then(Value::as_i64).filter(|number| *number < 0) {
        errors.push(FieldError::invalid(&path.child(key), number, NOT_NEGATIVE));
    }
}

/// The number at `key`, if any, must be in the range.
pub(super) fn in_range(errors: &mut Errors, value: &Value, key: &str, path: &Path, low: i64, high: i64) {
    if let Some(number) = value.get(key).and_then(Value::as_i64).filter(|number| !(low..=high).contains(number)) {
        errors.push(FieldError::invalid(&path.child(key), number, range_text(low, high)));
    }
}

pub(super) fn range_text(low: i64, high: i64) -> String {
    format!("must be between {low} and {high}, inclusive")
}

pub(super) fn port(errors: &mut Errors, number: i64, path: &Path) {
    if !(1..=65535).contains(&number) {
        errors.push(FieldError::invalid(path, number, range_text(1, 65535)));
    }
}

/// A port given by number or by name.
pub(super) fn port_or_name(errors: &mut Errors, value: Option<&Value>, path: &Path) {
    match value {
        Some(Value::String(name)) => invalid(errors, path, name, names::port_name(name)),
        Some(Value::Number(number)) => port(errors, number.as_i64().unwrap_or(-1), path),
        _ => port(errors, 0, path),
    }
}

/// A count or a percentage: `IntOrString` that is not negative.
pub(super) fn count_or_percent(errors: &mut Errors, value: Option<&Value>, path: &Path) {
    match value {
        Some(Value::String(text)) if !is_percent(text) => {
            let text = text.as_str();
            errors.push(FieldError::invalid(path, text, "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')"));
        }
        Some(Value::Number(number)) if number.as_i64().is_none_or(|number| number < 0) => {
            errors.push(FieldError::invalid(path, number.clone(), NOT_NEGATIVE));
        }
        _ => {}
    }
}

fn is_percent(text: &str) -> bool {
    text.strip_suffix('%').is_some_and(|digits| !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()))
}

pub(super) fn not_above_100_percent(errors: &mut Errors, value: Option<&Value>, path: &Path) {
    if let Some(Value::String(text)) = value
        && is_percent(text)
        && text.trim_end_matches('%').parse::<u64>().is_ok_and(|percent| percent > 100)
    {
        errors.push(FieldError::invalid(path, text.as_str(), "must not be greater than 100%"));
    }
}

/// Whether a count or percentage is zero.
pub(super) fn is_zero(value: Option<&Value>) -> bool {
    match value {
        None => true,
        Some(Value::String(text)) => text.trim_end_matches('%').bytes().all(|b| b == b'0'),
        Some(other) => other.as_i64() == Some(0),
    }
}

/// A name such as `acme.io/foo`: a domain, and characters that a URL's path may have.
pub(super) fn domain_path(errors: &mut Errors, value: &str, path: &Path) {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/-._~%!$&'()*+,;=:".contains(c);
    match value.split_once('/') {
        _ if value.is_empty() => errors.push(FieldError::required(path, "")),
        Some((domain, rest)) if !domain.is_empty() && !rest.is_empty() => {
            invalid(errors, path, domain, names::dns_subdomain(domain));
            if !rest.chars().all(is_plain) {
                let text = r"Invalid path (regex used for validation is '[A-Za-z0-9/\-._~%!$&'()*+,;=:]+')";
                errors.push(FieldError::invalid(path, rest, text));
            }
        }
        _ => {
            let text = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            errors.push(FieldError::invalid(path, value, text));
        }
    }
}

/// Labels at `pointer` of `value`: keys and values.
pub(super) fn labels(errors: &mut Errors, value: &Value, pointer: &str, path: &Path) {
    for (key, value) in tree::entries(value, pointer) {
        invalid(errors, path, key, names::qualified_name(key));
        let value = value.as_str().unwrap_or_default();
        invalid(errors, path, value, names::label_value(value));
    }
}

/// A `LabelSelector` object.
pub(super) fn label_selector(errors: &mut Errors, selector: Option<&Value>, path: &Path) {
    let Some(selector) = selector else { return };
    labels(errors, selector, "/matchLabels", &path.child("matchLabels"));
    for (index, expression) in tree::list(selector, "/matchExpressions").iter().enumerate() {
        let path = path.child("matchExpressions").index(index);
        if !selector_operator(errors, expression, &path) {
            let operator = tree::text(expression, "/operator");
            errors.push(FieldError::invalid(&path.child("operator"), operator, "not a valid selector operator"));
        }
        label_requirement(errors, expression, &path);
    }
}

/// Checks that a selector requirement has values if and only if its operator takes them. Returns false if the operator
/// is unknown.
pub(super) fn selector_operator(errors: &mut Errors, requirement: &Value, path: &Path) -> bool {
    match (tree::text(requirement, "/operator"), list(requirement, "values").is_empty()) {
        ("In" | "NotIn", true) => {
            let text = "must be specified when `operator` is 'In' or 'NotIn'";
            errors.push(FieldError::required(&path.child("values"), text));
        }
        ("Exists" | "DoesNotExist", false) => {
            let text = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.push(FieldError::forbidden(&path.child("values"), text));
        }
        ("In" | "NotIn" | "Exists" | "DoesNotExist", _) => {}
        _ => return false,
    }
    true
}

/// The key and the values of a requirement on labels.
pub(super) fn label_requirement(errors: &mut Errors, requirement: &Value, path: &Path) {
    let key = tree::text(requirement, "/key");
    invalid(errors, &path.child("key"), key, names::qualified_name(key));
    for (value, path) in strings(requirement, "values", path) {
        invalid(errors, &path, value, names::label_value(value));
    }
}

/// Reports duplicates among `names`, at the path that `at` returns for their index.
pub(super) fn unique<'a>(errors: &mut Errors, names: impl Iterator<Item = &'a str>, at: impl Fn(usize) -> Path) {
    let mut seen = HashSet::new();
    for (index, name) in names.enumerate() {
        if !name.is_empty() && !seen.insert(name) {
            errors.push(FieldError::duplicate(&at(index), name));
        }
    }
}

/// Parses the quantity at `path`; reports what does not parse or is negative.
pub(super) fn quantity(errors: &mut Errors, value: &Value, path: &Path) -> Option<Quantity> {
    match Quantity::from_value(value) {
        Err(error) => {
            errors.push(FieldError::invalid(path, value.clone(), error.to_string()));
            None
        }
        Ok(quantity) if quantity.is_negative() => {
            errors.push(FieldError::invalid(path, quantity.to_string(), NOT_NEGATIVE));
            None
        }
        Ok(quantity) => Some(quantity),
    }
}

/// A path inside a volume: relative, without `..`.
pub(super) fn local_path(errors: &mut Errors, value: &str, path: &Path) {
    if value.starts_with('/') {
        errors.push(FieldError::invalid(path, value, "must be a relative path"));
    }
    no_backsteps(errors, value, path);
}

/// The path of a file that the kubelet writes into a volume. Names that begin with `..` are the kubelet's own.
pub(super) fn file_path(errors: &mut Errors, value: &Value, key: &str, path: &Path) {
    let Some(file) = required(errors, value, key, path) else { return };
    local_path(errors, file, &path.child(key));
    if file.starts_with("..") && !file.starts_with("../") {
        errors.push(FieldError::invalid(&path.child(key), file, "must not start with '..'"));
    }
}

pub(super) fn no_backsteps(errors: &mut Errors, value: &str, path: &Path) {
    if value.split('/').any(|part| part == "..") {
        errors.push(FieldError::invalid(path, value, "must not contain '..'"));
    }
}

/// File modes are octal permissions.
pub(super) fn file_mode(errors: &mut Errors, value: &Value, key: &str, path: &Path) {
    if let Some(mode) = value.get(key).and_then(Value::as_i64).filter(|mode| !(0..=0o777).contains(mode)) {
        let text = "must be a number between 0 and 0777 (octal), both inclusive";
        errors.push(FieldError::invalid(&path.child(key), mode, text));
    }
}

/// `new` must equal `old` at `pointer`.
pub(super) fn immutable(errors: &mut Errors, new: &Value, old: &Value, pointer: &str, path: &Path) {
    if !tree::same(tree::at(new, pointer), tree::at(old, pointer)) {
        let bad = tree::at(new, pointer).cloned().unwrap_or_default();
        errors.push(FieldError::immutable(path, bad));
    }
}

/// The lifetime of a service account token.
pub(super) fn token_lifetime(errors: &mut Errors, request: &Value, path: &Path) {
    let Some(seconds) = tree::int(request, "/expirationSeconds") else { return };
    let text = match seconds {
        ..600 => "may not specify a duration less than 10 minutes",
        600..=0x1_0000_0000 => return,
        _ => "may not specify a duration larger than 2^32 seconds",
    };
    errors.push(FieldError::invalid(&path.child("expirationSeconds"), seconds, text));
}

/// Whether two maps of strings at `pointer` differ. An entry with an empty value counts.
pub(super) fn entries_differ(new: &Value, old: &Value, pointer: &str) -> bool {
    let of = |object| tree::map(object, pointer).filter(|entries| !entries.is_empty());
    of(new) != of(old)
}
