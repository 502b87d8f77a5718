//! Optional values. `or` and `orValue` evaluate their argument lazily, so the evaluator implements them.

use super::{Row, operators::special};
use crate::evaluate::Evaluator;
use crate::fault::{Fault, Outcome};
use crate::value::Value;

pub(super) const TABLE: &[Row] = &[
    ("optional.of", "optional_of(A) optional<A>", |_, args| Ok(Value::some(args[0].clone()))),
    ("optional.ofNonZeroValue", "optional_ofNonZeroValue(A) optional<A>", |_, args| {
        Ok(if args[0].is_zero() { Value::Optional(None) } else { Value::some(args[0].clone()) })
    }),
    ("optional.none", "optional_none() optional<A>", |_, _| Ok(Value::Optional(None))),
    ("value", "optional<A>.optional_value() A", |_, args| match &args[0] {
        Value::Optional(Some(value)) => Ok((**value).clone()),
        Value::Optional(None) => Err("optional.none() dereference".into()),
        _ => Err(Fault::no_such_overload()),
    }),
    ("hasValue", "optional<A>.optional_hasValue() bool", |_, args| match &args[0] {
        Value::Optional(value) => Ok(Value::Bool(value.is_some())),
        _ => Err(Fault::no_such_overload()),
    }),
    ("or", "optional<A>.optional_or_optional(optional<A>) optional<A>", special),
    ("orValue", "optional<A>.optional_orValue_value(A) A", special),
    ("first", "list<A>.list_first() optional<A>", |_, args| end(args, |_| 0)),
    ("last", "list<A>.list_last() optional<A>", |_, args| end(args, |length| length.wrapping_sub(1))),
    ("optional.unwrap", "optional_unwrap(list<optional<A>>) list<A>", unwrap),
    ("unwrapOpt", "list<optional<A>>.optional_unwrapOpt() list<A>", unwrap),
];

fn end<'a>(args: &[Value<'a>], at: impl Fn(usize) -> usize) -> Outcome<'a> {
    let Value::List(list) = &args[0] else { return Err(Fault::no_such_overload()) };
    Ok(match list.get(at(list.len())) {
        Some(value) => Value::some(value?),
        None => Value::Optional(None),
    })
}

fn unwrap<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    let Value::List(list) = &args[0] else { return Err(Fault::no_such_overload()) };
    evaluator.effort.build(list.len() * size_of::<Value<'_>>())?;
    let mut held = Vec::new();
    for value in list.iter() {
        match value? {
            Value::Optional(Some(value)) => held.push((*value).clone()),
            Value::Optional(None) => (),
            other => return Err(format!("value {other} is not optional").into()),
        }
    }
    Ok(held.into())
}
