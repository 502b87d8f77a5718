//! The quantity library, and the comparison functions that it shares with the semver library.

use std::cmp::Ordering;

use pintle_api::quantity::Quantity;

use super::{Row, library_value, strings::string};
use crate::fault::{Fault, Outcome};
use crate::value::{Special, Value};

pub(super) const TABLE: &[Row] = &[
    ("quantity", "string_to_quantity(string) Quantity", |_, args| match string(args, 0)?.parse::<Quantity>() {
        Ok(quantity) => Ok(Special::Quantity(quantity).into()),
        Err(error) => Err(error.to_string().into()),
    }),
    ("isQuantity", "is_quantity_string(string) bool", |_, args| {
        Ok(Value::Bool(string(args, 0)?.parse::<Quantity>().is_ok()))
    }),
    ("sign", "quantity_sign(Quantity) int", |_, args| {
        let quantity = quantity(args, 0)?;
        Ok(Value::Int(if quantity.is_negative() { -1 } else { i64::from(!quantity.is_zero()) }))
    }),
    (
        "isGreaterThan",
        "Quantity.quantity_is_greater_than(Quantity) bool; Semver.semver_is_greater_than(Semver) bool",
        |_, args| compare(args).map(|order| Value::Bool(order == Ordering::Greater)),
    ),
    (
        "isLessThan",
        "Quantity.quantity_is_less_than(Quantity) bool; Semver.semver_is_less_than(Semver) bool",
        |_, args| compare(args).map(|order| Value::Bool(order == Ordering::Less)),
    ),
    ("compareTo", "Quantity.quantity_compare_to(Quantity) int; Semver.semver_compare_to(Semver) int", |_, args| {
        compare(args).map(|order| Value::Int(order as i64))
    }),
    ("asApproximateFloat", "Quantity.quantity_get_float() double", |_, args| {
        quantity(args, 0).map(|quantity| Value::Double(double(quantity)))
    }),
    ("asInteger", "Quantity.quantity_get_int() int", |_, args| {
        let quantity = quantity(args, 0)?;
        match is_integer(quantity) {
            true => Ok(Value::Int(quantity.units())),
            false => Err("cannot convert value to integer".into()),
        }
    }),
    ("isInteger", "Quantity.quantity_is_integer() bool", |_, args| {
        quantity(args, 0).map(|quantity| Value::Bool(is_integer(quantity)))
    }),
    ("add", "Quantity.quantity_add(Quantity) Quantity; Quantity.quantity_add_int(int) Quantity", |_, args| {
        combine(args, Quantity::plus)
    }),
    ("sub", "Quantity.quantity_sub(Quantity) Quantity; Quantity.quantity_sub_int(int) Quantity", |_, args| {
        combine(args, Quantity::minus)
    }),
];

fn quantity(args: &[Value<'_>], at: usize) -> Result<Quantity, Fault> {
    match library_value(args, at) {
        Some(Special::Quantity(quantity)) => Ok(*quantity),
        _ => Err(Fault::no_such_overload()),
    }
}

fn is_integer(quantity: Quantity) -> bool {
    let units = quantity.units();
    !quantity.is_fractional() && Quantity::from_units(units) == quantity
}

/// The nearest double, from the canonical text: `1500m`, `2Gi`, `1e3`.
fn double(quantity: Quantity) -> f64 {
    let text = quantity.to_string();
    let end = text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len());
    let power = |letter: &str| "kMGTPE".find(&letter[..1]).map_or(0, |at| at as i32 + 1);
    let (number, factor) = match &text[end..] {
        "" => (&text[..], 1.0),
        "n" => (&text[..end], 1e-9),
        "u" => (&text[..end], 1e-6),
        "m" => (&text[..end], 1e-3),
        suffix if suffix.ends_with('i') => (&text[..end], 1024_f64.powi(power(&suffix.replace('K', "k")))),
        suffix if suffix.len() == 1 => (&text[..end], 1000_f64.powi(power(suffix))),
        _ => (&text[..], 1.0),
    };
    number.parse().unwrap_or(0.0) * factor
}

fn compare(args: &[Value<'_>]) -> Result<Ordering, Fault> {
    match (library_value(args, 0), library_value(args, 1)) {
        (Some(Special::Quantity(a)), Some(Special::Quantity(b))) => Ok(a.cmp(b)),
        (Some(Special::Semver(a)), Some(Special::Semver(b))) => Ok(a.compare(b)),
        _ => Err(Fault::no_such_overload()),
    }
}

fn combine<'a>(args: &[Value<'a>], with: fn(Quantity, Quantity) -> Quantity) -> Outcome<'a> {
    let other = match &args[1] {
        Value::Int(units) => Quantity::from_units(*units),
        _ => quantity(args, 1)?,
    };
    Ok(Special::Quantity(with(quantity(args, 0)?, other)).into())
}
