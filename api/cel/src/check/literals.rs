//! Validates literals at compile time: patterns, times, format strings, and that lists and maps are homogeneous.

use super::Checked;
use crate::functions::format;
use crate::issue::Issues;
use crate::regexes::Validator;
use crate::syntax::{Expr, Kind, Literal};
use crate::types::Type;
use crate::value::Timestamp;

pub(super) fn check(expr: &Expr, checked: &Checked, issues: &mut Issues) {
    visit(expr, checked, false, &mut Validator::default(), issues);
}

/// `mixed` is set inside an argument of `format`, whose list may hold different types.
fn visit(expr: &Expr, checked: &Checked, mut mixed: bool, patterns: &mut Validator, issues: &mut Issues) {
    match &expr.kind {
        Kind::Call(call) => {
            let literal = call.args.first().and_then(|arg| match &arg.kind {
                Kind::Literal(literal) => Some((arg.at, literal)),
                _ => None,
            });
            let invalid = literal.filter(|(_, literal)| !is_valid(&call.function, literal, patterns));
            if let Some((at, _)) = invalid {
                issues.push(at, format!("invalid {} argument", call.function));
            }
            if call.function == "format" {
                mixed = true;
                format::check(expr.at, call, checked, issues);
            }
        }
        Kind::List(elements) if !mixed => {
            let of = |expr: &Expr, optional| {
                let found = checked.of(expr);
                if optional { found.unwrap_optional().0.clone() } else { found.clone() }
            };
            let mut elements = elements.iter().map(|element| (&element.value, of(&element.value, element.optional)));
            if let Some((_, first)) = elements.next()
                && let Some((other, found)) = elements.find(|(_, found)| *found != first)
            {
                mismatch(other, &first, &found, issues);
            }
        }
        Kind::Map(entries) if !mixed => {
            let value_type = |entry: &crate::syntax::Entry| {
                let found = checked.of(&entry.value);
                if entry.optional { found.unwrap_optional().0.clone() } else { found.clone() }
            };
            if let Some((first, rest)) = entries.split_first() {
                let (keys, values) = (checked.of(&first.key), value_type(first));
                for entry in rest {
                    if checked.of(&entry.key) != keys {
                        mismatch(&entry.key, keys, checked.of(&entry.key), issues);
                    }
                    if value_type(entry) != values {
                        mismatch(&entry.value, &values, &value_type(entry), issues);
                    }
                }
            }
        }
        _ => (),
    }
    expr.each_part(&mut |part| visit(part, checked, mixed, patterns, issues));
}

fn mismatch(expr: &Expr, expected: &Type, found: &Type, issues: &mut Issues) {
    issues.push(expr.at, format!("expected type '{expected}' but found '{found}'"));
}

/// Whether a literal first argument is one that the function can take.
fn is_valid(function: &str, literal: &Literal, patterns: &mut Validator) -> bool {
    match (function, literal) {
        ("duration", Literal::String(text)) => pintle_base::go_duration::parse(text).is_some(),
        ("duration", _) => false,
        ("timestamp", Literal::String(text)) => {
            Timestamp::parse(text).is_some_and(|time| Timestamp::new(time.seconds, 0, 0).is_ok())
        }
        ("timestamp", Literal::Int(seconds)) => Timestamp::new(*seconds, 0, 0).is_ok(),
        ("timestamp", _) => false,
        ("matches", Literal::String(pattern)) => patterns.is_valid(pattern),
        _ => true,
    }
}
