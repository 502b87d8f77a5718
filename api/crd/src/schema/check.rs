//! Validates a value against a schema. The order of errors, their messages and the choice among alternatives match
//! upstream's validator.
//!
//! Each node yields an [`Outcome`]: its violations, and the number of checks it passed, which selects the best of
//! several failed alternatives. On an update, [`Pair`] carries the old value along, and unchanged values are not
//! reported (ratcheting).

use std::fmt::Write as _;

use serde_json::Value;

use super::format::Format;
use super::node::{Additional, Check, Node, Type};
use super::number::{self, Number};
use super::ratchet::Pair;
use super::violation::{Cause, Outcome, Violation};
use crate::lazy_path::LazyPath;
use crate::limits::{ERRORS_MAX, VALIDATION_STEPS_MAX};

/// One validation of one value.
pub(super) struct Checker {
    steps: usize,
}

impl Checker {
    /// The violations in `value`; with `pair`, only those in changed parts.
    pub fn run(node: &Node, value: &Value, pair: Option<Pair<'_>>) -> Vec<Violation> {
        let mut checker = Self { steps: 0 };
        let mut outcome = checker.ratcheted(node, value, &LazyPath::OBJECT, pair);
        if checker.steps > VALIDATION_STEPS_MAX {
            let text = "validation was aborted: schema and object together are too large";
            outcome.add(Violation::plain(text.to_owned()));
        }
        outcome.violations
    }

    /// Validates a value, and drops its violations if it equals the old value.
    fn ratcheted(&mut self, node: &Node, value: &Value, at: &LazyPath<'_>, pair: Option<Pair<'_>>) -> Outcome {
        let mut outcome = self.value(node, value, at, pair);
        if !outcome.is_valid() && pair.is_some_and(|pair| pair.is_unchanged()) {
            outcome.violations.clear();
        }
        outcome
    }

    fn value(&mut self, node: &Node, value: &Value, at: &LazyPath<'_>, pair: Option<Pair<'_>>) -> Outcome {
        let mut outcome = Outcome::default();
        self.steps += 1;
        if self.steps > VALIDATION_STEPS_MAX {
            return outcome;
        }
        let format = node.checks.iter().find_map(|check| match check {
            Check::Format(format) => Some(&**format),
            _ => None,
        });
        if value.is_null() {
            outcome.merge(type_of(node, format, value, at));
            outcome.merge(allowed(node, value, at));
            return outcome;
        }
        if node.ty != Type::Any || node.int_or_string || format.is_some() {
            outcome.merge_counted(type_of(node, format, value, at));
        }
        outcome.merge_counted(self.junctors(node, value, at, pair));
        match value {
            Value::String(text) => {
                outcome.merge_counted(string(node, text, at));
                if let Some((format, check)) = format.and_then(|format| Some((format, format.check?))) {
                    outcome.merge_counted(match check(text) {
                        true => Outcome::default(),
                        false => Outcome::of(wrong_type(at, &format.name, text)),
                    });
                }
            }
            Value::Number(number) => outcome.merge_counted(number::check(node, format, &Number::from(number), at)),
            Value::Array(items) => outcome.merge_counted(self.items(node, items, at, pair)),
            _ => {}
        }
        outcome.merge_counted(allowed(node, value, at));
        if let Value::Object(fields) = value {
            outcome.merge_counted(self.fields(node, fields, at, pair));
        }
        outcome.matches += 1;
        outcome
    }

    /// `anyOf`, `oneOf`, `allOf`, `not`.
    fn junctors(&mut self, node: &Node, value: &Value, at: &LazyPath<'_>, pair: Option<Pair<'_>>) -> Outcome {
        let mut outcome = Outcome::default();
        for check in &node.checks {
            match check {
                Check::AnyOf(nodes) => outcome.merge(self.any_of(nodes, value, at, pair)),
                Check::OneOf(nodes) => outcome.merge(self.one_of(nodes, value, at, pair)),
                Check::AllOf(nodes) => {
                    let mut valid = 0;
                    for node in nodes {
                        let part = self.value(node, value, at, pair);
                        valid += usize::from(part.is_valid());
                        outcome.merge(part);
                    }
                    if valid != nodes.len() {
                        let more = if valid == 0 { ". None validated" } else { "" };
                        outcome.add(Violation::plain(format!(
                            "{:?} must validate all the schemas (allOf){more}",
                            at.to_string()
                        )));
                    }
                }
                Check::Not(node) if self.value(node, value, at, pair).is_valid() => {
                    outcome.add(Violation::plain(format!("{:?} must not validate the schema (not)", at.to_string())));
                }
                _ => {}
            }
        }
        outcome.matches += 1;
        outcome
    }

    fn any_of(&mut self, nodes: &[Node], value: &Value, at: &LazyPath<'_>, pair: Option<Pair<'_>>) -> Outcome {
        let mut best: Option<Outcome> = None;
        for node in nodes {
            let part = self.value(node, value, at, pair);
            if part.is_valid() {
                return part;
            }
            if best.as_ref().is_none_or(|best| part.matches > best.matches) {
                best = Some(part);
            }
        }
        let mut outcome = Outcome::default();
        outcome.add(Violation::plain(format!("{:?} must validate at least one schema (anyOf)", at.to_string())));
        outcome.merge(best.unwrap_or_default());
        outcome
    }

    fn one_of(&mut self, nodes: &[Node], value: &Value, at: &LazyPath<'_>, pair: Option<Pair<'_>>) -> Outcome {
        let (mut best, mut first, mut valid) = (None::<Outcome>, None::<Outcome>, 0);
        for node in nodes {
            let part = self.value(node, value, at, pair);
            if part.is_valid() {
                valid += 1;
                best = None;
                first.get_or_insert(part);
            } else if valid == 0 && best.as_ref().is_none_or(|best| part.matches > best.matches) {
                best = Some(part);
            }
        }
        if let (1, Some(first)) = (valid, first) {
            return first;
        }
        let found =
            if valid == 0 { "Found none valid".to_owned() } else { format!("Found {valid} valid alternatives") };
        let mut outcome = Outcome::default();
        let path = at.to_string();
        outcome.add(Violation::plain(format!("{path:?} must validate one and only one schema (oneOf). {found}")));
        outcome.merge(best.unwrap_or_default());
        outcome
    }

    fn items(&mut self, node: &Node, items: &[Value], at: &LazyPath<'_>, pair: Option<Pair<'_>>) -> Outcome {
        let mut outcome = Outcome::default();
        if let Some(schema) = &node.items {
            let old = pair.map(Pair::items);
            for (index, item) in items.iter().enumerate() {
                let at = at.index(index);
                let part = match old.as_ref().and_then(|old| old.find(item)) {
                    Some(pair) => self.ratcheted(schema, item, &at, Some(pair)),
                    None => self.value(schema, item, &at, None),
                };
                outcome.merge(part);
            }
        }
        let size = i64::try_from(items.len()).unwrap_or(i64::MAX);
        for check in &node.checks {
            match check {
                Check::MinItems(min) if size < *min => {
                    let text = format!("{at} in body should have at least {min} items");
                    outcome.add(Violation::new(at, text, Cause::Other(size.into())));
                }
                Check::MaxItems(max) if size > *max => {
                    let text = format!("{at} in body should have at most {max} items");
                    outcome.add(Violation::new(at, text, Cause::TooMany { actual: size, max: *max }));
                }
                _ => {}
            }
        }
        outcome.matches += 1;
        outcome
    }

    fn fields(
        &mut self,
        node: &Node,
        fields: &serde_json::Map<String, Value>,
        at: &LazyPath<'_>,
        pair: Option<Pair<'_>>,
    ) -> Outcome {
        let mut outcome = Outcome::default();
        let size = i64::try_from(fields.len()).unwrap_or(i64::MAX);
        for check in &node.checks {
            match check {
                Check::MinProperties(min) if size < *min => {
                    let text = format!("{at} in body should have at least {min} properties");
                    outcome.add(Violation::new(at, text, Cause::Other(size.into())));
                }
                Check::MaxProperties(max) if size > *max => {
                    let text = format!("{at} in body should have at most {max} properties");
                    outcome.add(Violation::new(at, text, Cause::TooMany { actual: size, max: *max }));
                }
                _ => {}
            }
        }
        match &node.additional {
            Additional::Any(false) => {
                for key in fields.keys().filter(|key| node.property(key).is_none()) {
                    let text = format!("{at}.{key} in body is a forbidden property");
                    outcome.add(Violation::new(at, text, Cause::Other(key.as_str().into())));
                }
            }
            Additional::Schema(schema) => {
                for (key, value) in fields.iter().filter(|(key, _)| node.property(key).is_none()) {
                    outcome.merge(self.field(schema, key, value, at, pair));
                }
            }
            _ => {}
        }
        // The schema usually has more names than the object, so look up the object's names, then sort them into the
        // schema's order.
        let mut known: Vec<(usize, &String, &Value)> = Vec::new();
        for (key, value) in fields {
            if let Ok(at) = node.properties.binary_search_by(|(own, _)| (**own).cmp(key)) {
                known.push((at, key, value));
            }
        }
        known.sort_unstable_by_key(|(at, ..)| *at);
        for (position, key, value) in known {
            outcome.merge(self.field(&node.properties[position].1, key, value, at, pair));
        }
        for name in node.required().iter().filter(|name| !fields.contains_key(&***name)) {
            let at = at.child(name);
            outcome.add(Violation::new(&at, format!("{at} in body is required"), Cause::Required));
        }
        outcome
    }

    fn field(&mut self, node: &Node, key: &str, value: &Value, at: &LazyPath<'_>, pair: Option<Pair<'_>>) -> Outcome {
        // The old and new object are converted to the same version, so these two always look unchanged. Do not ratchet
        // them.
        let is_type = matches!(at, LazyPath::Root("")) && matches!(key, "kind" | "apiVersion");
        let at = at.child(key);
        match pair.filter(|_| !is_type).and_then(|pair| pair.field(key)) {
            Some(pair) => self.ratcheted(node, value, &at, Some(pair)),
            None => self.value(node, value, &at, None),
        }
    }
}

/// Whether the value is of the type that the schema names.
fn type_of(node: &Node, format: Option<&Format>, value: &Value, at: &LazyPath<'_>) -> Outcome {
    let ok = Outcome { matches: 1, ..Outcome::default() };
    let want = if node.int_or_string { "integer,string" } else { node.ty.word() };
    let wants = |ty: Type| {
        node.ty == ty && !node.int_or_string || node.int_or_string && matches!(ty, Type::Integer | Type::String)
    };
    let (found, fraction) = match value {
        Value::Null if want.is_empty() || node.nullable => return ok,
        Value::Null => return Outcome::of(wrong_type(at, want, "null")),
        Value::Bool(_) => (Type::Boolean, false),
        Value::String(_) => (Type::String, false),
        Value::Array(_) => (Type::Array, false),
        Value::Object(_) => (Type::Object, false),
        Value::Number(number) => match Number::from(number) {
            Number::Int(_) => (Type::Integer, false),
            Number::Float(float) => (Type::Number, !number::is_whole(float)),
        },
    };
    let fits = wants(found)
        || found == Type::Number && !fraction && wants(Type::Integer)
        || found == Type::Integer && wants(Type::Number);
    let is_text = matches!(found, Type::String | Type::Array);
    if let Some(format) = format {
        if !is_text && !fits {
            let width = match found {
                Type::Integer => "int64",
                Type::Number => "float64",
                _ => "",
            };
            return Outcome::of(wrong_type(at, &format.name, width));
        }
        // A string with a format is validated by its format alone.
        if is_text && !wants(Type::Number) && !wants(Type::Integer) {
            return ok;
        }
    }
    if fits { ok } else { Outcome::of(wrong_type(at, want, found.word())) }
}

fn wrong_type(at: &LazyPath<'_>, want: &str, found: &str) -> Violation {
    Violation::new(at, format!("{at} in body must be of type {want}: {found:?}"), Cause::Type(found.into()))
}

fn allowed(node: &Node, value: &Value, at: &LazyPath<'_>) -> Outcome {
    let values = node.checks.iter().find_map(|check| match check {
        Check::Enum(values) => Some(values),
        _ => None,
    });
    let Some(values) = values else { return Outcome::default() };
    // Null never matches an enum, even one that lists it.
    if !value.is_null() && values.iter().any(|allowed| is_same(allowed, value)) {
        return Outcome::default();
    }
    let texts = values.iter().map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    let mut text = format!("{at} in body should be one of [");
    let texts: Vec<String> = texts.collect();
    let _ = write!(text, "{}]", texts.join(" "));
    Outcome::of(Violation::new(at, text, Cause::Enum { value: value.clone(), allowed: texts }))
}

/// Compares numbers by value, however they are written. As upstream, only the integer part of the value counts if the
/// allowed value is an integer.
fn is_same(allowed: &Value, value: &Value) -> bool {
    match (allowed, value) {
        (Value::Number(allowed), Value::Number(value)) => {
            let whole = |value: f64| if allowed.is_i64() { value.trunc() } else { value };
            allowed == value || allowed.as_f64() == value.as_f64().map(whole)
        }
        _ => allowed == value,
    }
}

/// Checks length and pattern, and reports the first failure.
fn string(node: &Node, text: &str, at: &LazyPath<'_>) -> Outcome {
    let mut length = None;
    let mut length = || *length.get_or_insert_with(|| i64::try_from(text.chars().count()).unwrap_or(i64::MAX));
    for check in &node.checks {
        let violation = match check {
            Check::MaxLength(max) if length() > *max => {
                Violation::new(at, format!("{at} in body should be at most {max} chars long"), Cause::TooLong(*max))
            }
            Check::MinLength(min) if length() < *min => Violation::new(
                at,
                format!("{at} in body should be at least {min} chars long"),
                Cause::Other(text.into()),
            ),
            Check::Pattern(pattern) => match pattern.is_match(text) {
                Some(true) => continue,
                Some(false) => {
                    let message = format!("{at} in body should match '{}'", pattern.text);
                    Violation::new(at, message, Cause::Other(text.into()))
                }
                None => {
                    let message = format!("{at} in body should match '{}, but pattern is invalid'", pattern.text);
                    Violation::new(at, message, Cause::Other(text.into()))
                }
            },
            _ => continue,
        };
        return Outcome::of(violation);
    }
    Outcome::default()
}

const _: () = assert!(ERRORS_MAX < 1000, "violations are compared pairwise");
