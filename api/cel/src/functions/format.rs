//! `'%s has %d'.format([name, count])`: clauses as upstream formats them, numbers in English.

use super::convert;
use crate::check::Checked;
use crate::evaluate::Evaluator;
use crate::fault::{Fault, Outcome};
use crate::issue::Issues;
use crate::syntax::{Call, Expr, Kind, Literal};
use crate::types::Type;
use crate::value::{List, Map, Value, show};

#[derive(Clone, Copy)]
enum Clause {
    String,
    Decimal,
    Fixed(usize),
    Scientific(usize),
    Binary,
    Hexadecimal { upper: bool },
    Octal,
}

const PRECISION: usize = 6;
/// More digits than any double has; the standard library formats no more than this.
const PRECISION_MAX: usize = 2000;

pub(super) fn run<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    let (Some(text), Some(Value::List(list))) = (args[0].as_str(), args.get(1)) else {
        return Err(Fault::no_such_overload());
    };
    let mut each = |number, clause: Clause| {
        let value = list.get(number).unwrap_or_else(|| Err(Fault::no_such_overload()))?;
        let formatted = clause.format(&value)?;
        evaluator.effort.build(formatted.len())?;
        Ok(formatted)
    };
    let formatted = interpolate(text, list.len(), &mut each)?;
    evaluator.effort.build(formatted.len())?;
    Ok(formatted.into())
}

/// Replaces each clause of `text` with the result of `each`, which gets the argument's index and the clause.
fn interpolate(
    text: &str,
    count: usize,
    each: &mut dyn FnMut(usize, Clause) -> Result<String, Fault>,
) -> Result<String, Fault> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    let mut number = 0;
    while let Some(start) = rest.find('%') {
        out.push_str(&rest[..start]);
        rest = &rest[start + 1..];
        if let Some(after) = rest.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }
        if rest.is_empty() && number < count {
            return Err("unexpected end of string".into());
        }
        if number >= count {
            return Err(format!("index {number} out of range").into());
        }
        let (clause, after) =
            Clause::parse(rest).map_err(|reason| format!("could not parse formatting clause: {reason}"))?;
        let formatted = each(number, clause).map_err(|fault| match fault {
            Fault::Failed(message) => Fault::failed(format!("error during formatting: {message}")),
            limit => limit,
        })?;
        out.push_str(&formatted);
        rest = after;
        number += 1;
    }
    out.push_str(rest);
    Ok(out)
}

impl Clause {
    fn parse(text: &str) -> Result<(Self, &str), String> {
        let mut precision = PRECISION;
        let mut rest = text;
        if let Some(after) = text.strip_prefix('.') {
            let digits = after.bytes().take_while(u8::is_ascii_digit).count();
            if digits == after.len() {
                return Err("error while parsing precision: could not find end of precision specifier".to_owned());
            }
            let number = after[..digits].parse().ok().filter(|precision| *precision <= PRECISION_MAX);
            precision = number.ok_or("error while parsing precision: error while converting precision to integer")?;
            rest = &after[digits..];
        }
        let letter = rest.chars().next().unwrap_or_default();
        let clause = match letter {
            's' => Self::String,
            'd' => Self::Decimal,
            'f' => Self::Fixed(precision),
            'e' => Self::Scientific(precision),
            'b' => Self::Binary,
            'x' | 'X' => Self::Hexadecimal { upper: letter == 'X' },
            'o' => Self::Octal,
            _ => return Err(format!("unrecognized formatting clause \"{letter}\"")),
        };
        Ok((clause, &rest[1..]))
    }

    /// The error for an argument type that the clause does not accept.
    fn refuse(self, found: &str) -> Fault {
        let takes = match self {
            Self::String => {
                "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and timestamps"
            }
            Self::Decimal => "decimal clause can only be used on integers",
            Self::Fixed(_) => "fixed-point clause can only be used on doubles",
            Self::Scientific(_) => "scientific clause can only be used on doubles",
            Self::Binary => "only integers and bools can be formatted as binary",
            Self::Hexadecimal { .. } => "only integers, byte buffers, and strings can be formatted as hex",
            Self::Octal => "octal clause can only be used on integers",
        };
        Fault::failed(format!("{takes}, was given {found}"))
    }

    fn format(self, value: &Value<'_>) -> Result<String, Fault> {
        let signed = |value: i64, digits: String| if value < 0 { format!("-{digits}") } else { digits };
        let double = |value: &Value<'_>| match value {
            Value::Double(value) => Some(*value),
            Value::String(text) => match &**text {
                "NaN" => Some(f64::NAN),
                "Infinity" => Some(f64::INFINITY),
                "-Infinity" => Some(f64::NEG_INFINITY),
                _ => None,
            },
            _ => None,
        };
        Ok(match (self, value) {
            (Self::String, Value::List(_) | Value::Map(_)) => literal(value)?,
            (Self::String, Value::Special(_) | Value::Object(_) | Value::Optional(_)) => {
                return Err(self.refuse(value.type_of().runtime_name()));
            }
            (Self::String, _) => convert::text(value)?.unwrap_or_default(),
            (Self::Decimal, Value::Int(_) | Value::Uint(_)) => value.to_string(),
            (Self::Binary, Value::Bool(value)) => u8::from(*value).to_string(),
            (Self::Binary, Value::Int(value)) => signed(*value, format!("{:b}", value.unsigned_abs())),
            (Self::Binary, Value::Uint(value)) => format!("{value:b}"),
            (Self::Octal, Value::Int(value)) => signed(*value, format!("{:o}", value.unsigned_abs())),
            (Self::Octal, Value::Uint(value)) => format!("{value:o}"),
            (Self::Hexadecimal { upper }, _) => {
                let bytes = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
                let digits = match value {
                    Value::Int(value) => signed(*value, format!("{:x}", value.unsigned_abs())),
                    Value::Uint(value) => format!("{value:x}"),
                    Value::String(text) => bytes(text.as_bytes()),
                    Value::Bytes(value) => bytes(value),
                    _ => return Err(self.refuse(value.type_of().runtime_name())),
                };
                if upper { digits.to_uppercase() } else { digits }
            }
            (Self::Fixed(precision), _) => match double(value) {
                Some(value) => fixed(value, precision),
                None => return Err(self.refuse(value.type_of().runtime_name())),
            },
            (Self::Scientific(precision), _) => match double(value) {
                Some(value) => scientific(value, precision),
                None => return Err(self.refuse(value.type_of().runtime_name())),
            },
            _ => return Err(self.refuse(value.type_of().runtime_name())),
        })
    }

    /// Whether the clause accepts the type. It always accepts `dyn`.
    fn takes(self, of: &Type) -> bool {
        match self {
            _ if matches!(of, Type::Dyn) => true,
            Self::String => {
                !matches!(of, Type::Any | Type::Object(_) | Type::Named(_) | Type::Opaque(_) | Type::Optional(_))
            }
            Self::Decimal | Self::Octal => matches!(of, Type::Int | Type::Uint),
            Self::Fixed(_) | Self::Scientific(_) => matches!(of, Type::Double | Type::String),
            Self::Binary => matches!(of, Type::Int | Type::Uint | Type::Bool),
            Self::Hexadecimal { .. } => matches!(of, Type::Int | Type::Uint | Type::String | Type::Bytes),
        }
    }
}

fn not_finite(value: f64) -> Option<&'static str> {
    match value {
        _ if value.is_nan() => Some("NaN"),
        _ if value.is_finite() => None,
        _ if value > 0.0 => Some("∞"),
        _ => Some("-∞"),
    }
}

/// `1,234.50`
fn fixed(value: f64, precision: usize) -> String {
    if let Some(name) = not_finite(value) {
        return name.to_owned();
    }
    let plain = format!("{value:.precision$}");
    let (sign, digits) = plain.strip_prefix('-').map_or(("", &*plain), |digits| ("-", digits));
    let (whole, fraction) = digits.split_at(digits.find('.').unwrap_or(digits.len()));
    let mut grouped = String::from(sign);
    for (digit, left) in whole.chars().zip((0..whole.len()).rev()) {
        grouped.push(digit);
        if left > 0 && left % 3 == 0 {
            grouped.push(',');
        }
    }
    grouped + fraction
}

/// `1.052033×10⁰³`
fn scientific(value: f64, precision: usize) -> String {
    if let Some(name) = not_finite(value) {
        return name.to_owned();
    }
    let plain = format!("{value:.precision$e}");
    let (digits, exponent) = plain.split_once('e').unwrap_or((&plain, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let raised: String = format!("{:02}", exponent.abs())
        .chars()
        .map(|digit| ['⁰', '¹', '²', '³', '⁴', '⁵', '⁶', '⁷', '⁸', '⁹'][digit as usize - '0' as usize])
        .collect();
    format!("{digits}×10{}{raised}", if exponent < 0 { "⁻" } else { "" })
}

/// The value as an expression would write it, within lists and maps.
fn literal(value: &Value<'_>) -> Result<String, Fault> {
    let none = || Fault::failed(format!("no formatting function for {}", value.type_of().runtime_name()));
    Ok(match value {
        Value::String(text) => format!("{:?}", &**text),
        Value::Bytes(bytes) => format!("b{:?}", String::from_utf8_lossy(bytes)),
        Value::Double(value) if !value.is_finite() => format!("\"{}\"", show::double(*value)),
        Value::Double(value) => format!("{value:.PRECISION$}"),
        Value::Timestamp(_) => format!("timestamp(\"{value}\")"),
        Value::Duration(_) => format!("duration(\"{value}\")"),
        Value::List(list) => elements(list)?,
        Value::Map(map) => members(map)?,
        Value::Special(_) | Value::Object(_) | Value::Optional(_) => return Err(none()),
        _ => convert::text(value)?.ok_or_else(none)?,
    })
}

fn elements(list: &List<'_>) -> Result<String, Fault> {
    let elements = list.iter().map(|value| literal(&value?)).collect::<Result<Vec<_>, _>>()?;
    Ok(format!("[{}]", elements.join(", ")))
}

fn members(map: &Map<'_>) -> Result<String, Fault> {
    let mut members = Vec::new();
    for (key, value) in map.iter() {
        members.push((literal(&key)?, literal(&value?)?));
    }
    members.sort();
    let members: Vec<String> = members.into_iter().map(|(key, value)| format!("{key}:{value}")).collect();
    Ok(format!("{{{}}}", members.join(", ")))
}

/// Checks the clauses of a literal text against the types of a literal list.
pub(crate) fn check(at: u32, call: &Call, checked: &Checked, issues: &mut Issues) {
    let (Some(target), [args]) = (&call.target, &call.args[..]) else { return };
    let (Kind::Literal(Literal::String(text)), Kind::List(args)) = (&target.kind, &args.kind) else { return };
    let mut position = at;
    let mut requested = 0;
    let mut each = |number: usize, clause: Clause| {
        requested = number + 1;
        match refused(clause, &args[number].value, checked) {
            Some(part) => {
                position = part.at;
                Err(clause.refuse(checked.of(part).runtime_name()))
            }
            None => Ok(String::new()),
        }
    };
    match interpolate(text, args.len(), &mut each) {
        Err(Fault::Failed(message)) => issues.push(position, &*message),
        _ if args.len() > requested => {
            let count = args.len();
            let message = format!("too many arguments supplied to string.format (expected {requested}, got {count})");
            issues.push(at, message);
        }
        _ => (),
    }
}

/// The part of an argument that the clause rejects, if any.
fn refused<'e>(clause: Clause, expr: &'e Expr, checked: &Checked) -> Option<&'e Expr> {
    if !clause.takes(checked.of(expr)) {
        return Some(expr);
    }
    let mut found = None;
    if matches!(clause, Clause::String) && matches!(expr.kind, Kind::List(_) | Kind::Map(_)) {
        expr.each_part(&mut |part| found = found.or_else(|| refused(clause, part, checked)));
    }
    found
}
