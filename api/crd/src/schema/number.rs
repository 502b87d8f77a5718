//! Integers and floats as Go's decoder distinguishes them, and their range checks.

use std::fmt;

use super::format::Format;
use super::node::{Check, Node, Type};
use super::violation::{Cause, Outcome, Violation};
use crate::lazy_path::LazyPath;

/// A number in an object: a 64-bit integer or a float.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Number {
    Int(i64),
    Float(f64),
}

impl From<&serde_json::Number> for Number {
    fn from(number: &serde_json::Number) -> Self {
        match number.as_i64() {
            Some(int) => Self::Int(int),
            None => Self::Float(number.as_f64().unwrap_or_default()),
        }
    }
}

impl Number {
    fn float(self) -> f64 {
        match self {
            #[allow(clippy::cast_precision_loss)]
            Self::Int(int) => int as f64,
            Self::Float(float) => float,
        }
    }

    fn json(self) -> serde_json::Value {
        match self {
            Self::Int(int) => int.into(),
            Self::Float(float) => whole(self).map_or_else(|| float.into(), Into::into),
        }
    }
}

/// As Go's `%v` writes numbers: `100000`, `1e+06`, `0.5`.
impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let float = match self {
            Self::Int(int) => return write!(f, "{int}"),
            Self::Float(float) => *float,
        };
        let scientific = format!("{float:e}");
        let Some((digits, exponent)) = scientific.split_once('e') else { return write!(f, "{float}") };
        match exponent.parse::<i32>() {
            Ok(exponent @ (..-4 | 6..)) => {
                let sign = if exponent < 0 { '-' } else { '+' };
                write!(f, "{digits}e{sign}{:02}", exponent.unsigned_abs())
            }
            _ => write!(f, "{float}"),
        }
    }
}

/// Whether a float is an integer, within the rounding error of a division.
pub(super) fn is_whole(float: f64) -> bool {
    const NEARLY: f64 = 1e-9;
    let difference = (float - float.trunc()).abs();
    let size = float.abs();
    size <= 9_007_199_254_740_991.0
        && (float == float.trunc()
            || difference == 0.0
            || difference / (size + float.trunc().abs()).min(f64::MAX) < NEARLY)
}

/// Range of the format, `multipleOf`, `minimum`, `maximum`.
pub(super) fn check(node: &Node, format: Option<&Format>, value: &Number, at: &LazyPath<'_>) -> Outcome {
    let ty = if node.int_or_string { Type::Any } else { node.ty };
    let format = format.map(|format| &*format.name).unwrap_or_default();
    let range = |number: Number, what: &str| {
        let fits = match (ty, format) {
            (Type::Integer, "int32") => whole(number).is_some_and(|int| i32::try_from(int).is_ok()),
            (Type::Integer, _) => whole(number).is_some(),
            #[allow(clippy::cast_possible_truncation)]
            (Type::Number, "float") => (number.float() as f32).is_finite(),
            _ => true,
        };
        let format = if format.is_empty() { "(default format)".to_owned() } else { format!("with format {format}") };
        (!fits).then(|| Violation::plain(format!("{what} value must be of type {} {format} in {at}", ty.word())))
    };
    let mut outcome = Outcome::default();
    let checked = range(*value, "Checked");
    checked.into_iter().for_each(|violation| outcome.add(violation));
    for check in &node.checks {
        let (limit, what) = match check {
            Check::MultipleOf(factor) => (*factor, "MultipleOf"),
            Check::Minimum { limit, .. } => (*limit, "Minimum boundary"),
            Check::Maximum { limit, .. } => (*limit, "Maximum boundary"),
            _ => continue,
        };
        let wrong = range(Number::Float(limit), what);
        // The limit is converted to the value's type, unless it is out of range for the schema's type.
        let limit = match value {
            #[allow(clippy::cast_possible_truncation)]
            Number::Int(_) if wrong.is_none() => Number::Int(limit as i64),
            _ => Number::Float(limit),
        };
        wrong.into_iter().for_each(|violation| outcome.add(violation));
        if let Some(text) = compare(check, *value, limit) {
            outcome.add(Violation::new(at, format!("{at} in body should be {text}"), Cause::Other(value.json())));
        }
    }
    outcome.matches += 1;
    outcome
}

fn whole(number: Number) -> Option<i64> {
    match number {
        Number::Int(int) => Some(int),
        #[allow(clippy::cast_possible_truncation)]
        Number::Float(float) => (float == float.trunc() && float.abs() < 9.2e18).then_some(float as i64),
    }
}

/// Describes what the value should be, if it fails the check.
fn compare(check: &Check, value: Number, limit: Number) -> Option<String> {
    let order = match (value, limit) {
        (Number::Int(value), Number::Int(limit)) => value.partial_cmp(&limit),
        _ => value.float().partial_cmp(&limit.float()),
    }?;
    match check {
        Check::Minimum { exclusive: false, .. } if order.is_lt() => Some(format!("greater than or equal to {limit}")),
        Check::Minimum { exclusive: true, .. } if order.is_le() => Some(format!("greater than {limit}")),
        Check::Maximum { exclusive: false, .. } if order.is_gt() => Some(format!("less than or equal to {limit}")),
        Check::Maximum { exclusive: true, .. } if order.is_ge() => Some(format!("less than {limit}")),
        Check::MultipleOf(_) if !is_multiple(value, limit) => Some(format!("a multiple of {limit}")),
        _ => None,
    }
}

fn is_multiple(value: Number, factor: Number) -> bool {
    match (value, factor) {
        (Number::Int(value), Number::Int(factor)) => factor > 0 && value.checked_rem(factor) == Some(0),
        (value, factor) => {
            let (value, factor) = (value.float(), factor.float());
            factor > 0.0 && is_whole(if factor < 1.0 { 1.0 / factor * value } else { value / factor })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_go_does() {
        for (number, want) in
            [(0.5, "0.5"), (1e5, "100000"), (1234567.5, "1.2345675e+06"), (1e-7, "1e-07"), (-2.0, "-2")]
        {
            assert_eq!(Number::Float(number).to_string(), want);
        }
    }

    #[test]
    fn multiples_allow_for_rounding() {
        assert!(
            is_multiple(Number::Float(0.3), Number::Float(0.1))
                && !is_multiple(Number::Float(0.35), Number::Float(0.1))
        );
        assert!(is_multiple(Number::Int(6), Number::Int(3)) && !is_multiple(Number::Int(6), Number::Int(0)));
    }
}
