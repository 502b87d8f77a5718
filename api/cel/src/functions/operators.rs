//! Operators and the internal functions of loops. The evaluator implements logical and selection operators itself.

use std::cmp::Ordering;
use std::sync::Arc;

use super::Row;
use crate::evaluate::Evaluator;
use crate::fault::{Fault, Outcome};
use crate::schema::{ListOrder, ListSchema};
use crate::value::{List, Map, Value, compare, equal};

pub(super) const TABLE: &[Row] = &[
    ("_?_:_", "conditional(bool, A, A) A", special),
    ("_&&_", "logical_and(bool, bool) bool", special),
    ("_||_", "logical_or(bool, bool) bool", special),
    ("!_", "logical_not(bool) bool", not),
    ("@not_strictly_false", "not_strictly_false(bool) bool", special),
    ("_==_", "equals(A, A) bool", special),
    ("_!=_", "not_equals(A, A) bool", special),
    (
        "_+_",
        "add_bytes(bytes, bytes) bytes; add_double(double, double) double;
         add_duration_duration(duration, duration) duration; add_duration_timestamp(duration, timestamp) timestamp;
         add_timestamp_duration(timestamp, duration) timestamp; add_int64(int, int) int;
         add_list(list<A>, list<A>) list<A>; add_string(string, string) string; add_uint64(uint, uint) uint",
        add,
    ),
    ("_/_", "divide_double(double, double) double; divide_int64(int, int) int; divide_uint64(uint, uint) uint", divide),
    ("_%_", "modulo_int64(int, int) int; modulo_uint64(uint, uint) uint", modulo),
    (
        "_*_",
        "multiply_double(double, double) double; multiply_int64(int, int) int; multiply_uint64(uint, uint) uint",
        multiply,
    ),
    ("-_", "negate_double(double) double; negate_int64(int) int", negate),
    (
        "_-_",
        "subtract_double(double, double) double; subtract_duration_duration(duration, duration) duration;
         subtract_int64(int, int) int; subtract_timestamp_duration(timestamp, duration) timestamp;
         subtract_timestamp_timestamp(timestamp, timestamp) duration; subtract_uint64(uint, uint) uint",
        subtract,
    ),
    ("_<_", LESS, |_, args| order(args, |order| order == Ordering::Less)),
    ("_<=_", LESS_EQUALS, |_, args| order(args, |order| order != Ordering::Greater)),
    ("_>_", GREATER, |_, args| order(args, |order| order == Ordering::Greater)),
    ("_>=_", GREATER_EQUALS, |_, args| order(args, |order| order != Ordering::Less)),
    (
        "_[_]",
        "index_list(list<A>, int) A; index_map(map<A, B>, A) B;
         optional_list_index_int(optional<list<A>>, int) optional<A>;
         optional_map_index_value(optional<map<A, B>>, A) optional<B>",
        special,
    ),
    (
        "_[?_]",
        "list_optindex_optional_int(list<A>, int) optional<A>;
         optional_list_optindex_optional_int(optional<list<A>>, int) optional<A>;
         map_optindex_optional_value(map<A, B>, A) optional<B>;
         optional_map_optindex_optional_value(optional<map<A, B>>, A) optional<B>",
        special,
    ),
    ("_?._", "select_optional_field(dyn, string) optional<A>", special),
    ("@in", "in_list(A, list<A>) bool; in_map(A, map<A, B>) bool", contained),
    (
        "size",
        "size_bytes(bytes) int; bytes.size_bytes_inst() int; size_list(list<A>) int; list<A>.size_list_inst() int;
         size_map(map<A, B>) int; map<A, B>.size_map_inst() int; size_string(string) int;
         string.size_string_inst() int",
        size,
    ),
    (
        "cel.@mapInsert",
        "@mapInsert_map_key_value(map<A, B>, A, B) map<A, B>; @mapInsert_map_map(map<A, B>, map<A, B>) map<A, B>",
        insert,
    ),
];

macro_rules! order {
    ($name:literal) => {
        concat!(
            $name,
            "_bool(bool, bool) bool;",
            $name,
            "_int64(int, int) bool;",
            $name,
            "_int64_double(int, double) bool;",
            $name,
            "_int64_uint64(int, uint) bool;",
            $name,
            "_uint64(uint, uint) bool;",
            $name,
            "_uint64_double(uint, double) bool;",
            $name,
            "_uint64_int64(uint, int) bool;",
            $name,
            "_double(double, double) bool;",
            $name,
            "_double_int64(double, int) bool;",
            $name,
            "_double_uint64(double, uint) bool;",
            $name,
            "_string(string, string) bool;",
            $name,
            "_bytes(bytes, bytes) bool;",
            $name,
            "_timestamp(timestamp, timestamp) bool;",
            $name,
            "_duration(duration, duration) bool"
        )
    };
}
const LESS: &str = order!("less");
const LESS_EQUALS: &str = order!("less_equals");
const GREATER: &str = order!("greater");
const GREATER_EQUALS: &str = order!("greater_equals");

/// A placeholder for functions that the evaluator implements itself.
pub(super) fn special<'a>(_: &mut Evaluator<'a>, _: &[Value<'a>]) -> Outcome<'a> {
    Err(Fault::no_such_overload())
}

const INT: &str = "integer overflow";
const UINT: &str = "unsigned integer overflow";
const DURATION: &str = "duration overflow";

fn int<'a>(value: Option<i64>) -> Outcome<'a> {
    value.map(Value::Int).ok_or_else(|| INT.into())
}

fn uint<'a>(value: Option<u64>) -> Outcome<'a> {
    value.map(Value::Uint).ok_or_else(|| UINT.into())
}

fn duration<'a>(value: Option<i64>) -> Outcome<'a> {
    value.map(Value::Duration).ok_or_else(|| DURATION.into())
}

fn not<'a>(_: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    args[0].as_bool().map(|value| Value::Bool(!value)).ok_or_else(Fault::no_such_overload)
}

pub(crate) fn add<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    match (&args[0], &args[1]) {
        (Value::Int(a), Value::Int(b)) => int(a.checked_add(*b)),
        (Value::Uint(a), Value::Uint(b)) => uint(a.checked_add(*b)),
        (Value::Double(a), Value::Double(b)) => Ok(Value::Double(a + b)),
        (Value::String(a), Value::String(b)) => {
            evaluator.effort.build(a.len() + b.len())?;
            Ok(format!("{}{}", &**a, &**b).into())
        }
        (Value::Bytes(a), Value::Bytes(b)) => {
            evaluator.effort.build(a.len() + b.len())?;
            Ok(Value::Bytes([&a[..], &b[..]].concat().into()))
        }
        (Value::Duration(a), Value::Duration(b)) => duration(a.checked_add(*b)),
        (Value::Timestamp(time), Value::Duration(by)) | (Value::Duration(by), Value::Timestamp(time)) => {
            time.plus(*by).map(Value::Timestamp)
        }
        (Value::List(a), Value::List(b)) => concatenate(evaluator, a, b),
        _ => Err(Fault::no_such_overload()),
    }
}

fn concatenate<'a>(evaluator: &mut Evaluator<'a>, a: &List<'a>, b: &List<'a>) -> Outcome<'a> {
    let declared = a.declared();
    if b.is_empty() {
        return Ok(Value::List(a.clone()));
    }
    if a.is_empty() && declared.is_none() {
        return Ok(Value::List(b.clone()));
    }
    evaluator.effort.build((a.len() + b.len()) * size_of::<Value<'_>>())?;
    let mut values = a.iter().collect::<Result<Vec<_>, _>>()?;
    match declared {
        None => {
            for value in b.iter() {
                values.push(value?);
            }
            Ok(values.into())
        }
        Some(schema) => {
            merge(evaluator, &mut values, b, schema)?;
            Ok(Value::List(List::Declared(Arc::new(values), schema)))
        }
    }
}

/// Adds the missing elements to a set or a map list. In a map list, an element replaces the one with the same key.
fn merge<'a>(
    evaluator: &mut Evaluator<'a>,
    values: &mut Vec<Value<'a>>,
    more: &List<'a>,
    schema: &ListSchema,
) -> Result<(), Fault> {
    let keys: &[String] = if let ListOrder::Map(keys) = &schema.order { keys } else { &[] };
    let mut positions = std::collections::HashMap::new();
    let mut members = equal::Members::default();
    for (position, value) in values.iter().enumerate() {
        if keys.is_empty() {
            members.insert(value, &mut evaluator.effort)?;
        } else {
            positions.insert(equal::identity(value, keys)?, position);
        }
    }
    for value in more.iter() {
        let value = value?;
        if keys.is_empty() {
            if members.insert(&value, &mut evaluator.effort)? {
                values.push(value);
            }
            continue;
        }
        match positions.entry(equal::identity(&value, keys)?) {
            std::collections::hash_map::Entry::Occupied(position) => values[*position.get()] = value,
            std::collections::hash_map::Entry::Vacant(position) => {
                position.insert(values.len());
                values.push(value);
            }
        }
    }
    Ok(())
}

fn subtract<'a>(_: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    match (&args[0], &args[1]) {
        (Value::Int(a), Value::Int(b)) => int(a.checked_sub(*b)),
        (Value::Uint(a), Value::Uint(b)) => uint(a.checked_sub(*b)),
        (Value::Double(a), Value::Double(b)) => Ok(Value::Double(a - b)),
        (Value::Duration(a), Value::Duration(b)) => duration(a.checked_sub(*b)),
        (Value::Timestamp(a), Value::Timestamp(b)) => a.minus(*b).map(Value::Duration),
        (Value::Timestamp(a), Value::Duration(b)) => match b.checked_neg() {
            Some(back) => a.plus(back).map(Value::Timestamp),
            None => Err(DURATION.into()),
        },
        _ => Err(Fault::no_such_overload()),
    }
}

fn multiply<'a>(_: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    match (&args[0], &args[1]) {
        (Value::Int(a), Value::Int(b)) => int(a.checked_mul(*b)),
        (Value::Uint(a), Value::Uint(b)) => uint(a.checked_mul(*b)),
        (Value::Double(a), Value::Double(b)) => Ok(Value::Double(a * b)),
        _ => Err(Fault::no_such_overload()),
    }
}

fn divide<'a>(_: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    match (&args[0], &args[1]) {
        (Value::Int(_), Value::Int(0)) | (Value::Uint(_), Value::Uint(0)) => Err("division by zero".into()),
        (Value::Int(a), Value::Int(b)) => int(a.checked_div(*b)),
        (Value::Uint(a), Value::Uint(b)) => uint(a.checked_div(*b)),
        (Value::Double(a), Value::Double(b)) => Ok(Value::Double(a / b)),
        _ => Err(Fault::no_such_overload()),
    }
}

fn modulo<'a>(_: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    match (&args[0], &args[1]) {
        (Value::Int(_), Value::Int(0)) | (Value::Uint(_), Value::Uint(0)) => Err("modulus by zero".into()),
        (Value::Int(a), Value::Int(b)) => int(a.checked_rem(*b)),
        (Value::Uint(a), Value::Uint(b)) => uint(a.checked_rem(*b)),
        _ => Err(Fault::no_such_overload()),
    }
}

fn negate<'a>(_: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    match &args[0] {
        Value::Int(value) => int(value.checked_neg()),
        Value::Double(value) => Ok(Value::Double(-value)),
        Value::Duration(value) => duration(value.checked_neg()),
        _ => Err(Fault::no_such_overload()),
    }
}

fn order<'a>(args: &[Value<'a>], holds: impl Fn(Ordering) -> bool) -> Outcome<'a> {
    compare(&args[0], &args[1]).map(|order| Value::Bool(holds(order)))
}

fn contained<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    match &args[1] {
        Value::List(list) => equal::contains(list, &args[0], &mut evaluator.effort).map(Value::Bool),
        Value::Map(map) => match map.find(&args[0]) {
            Some(Err(fault)) => Err(fault),
            found => Ok(Value::Bool(found.is_some())),
        },
        _ => Err(Fault::no_such_overload()),
    }
}

fn size<'a>(_: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    match &args[0] {
        value @ (Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_)) => {
            Ok(Value::Int(value.size() as i64))
        }
        _ => Err(Fault::no_such_overload()),
    }
}

/// Adds an entry, or all entries of another map, to a map. The keys must be new.
pub(crate) fn insert<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    let Value::Map(Map::Values(entries)) = &args[0] else { return Err(Fault::no_such_overload()) };
    let mut entries = entries.clone();
    insert_into(evaluator, &mut entries, &args[1..])?;
    Ok(Value::Map(Map::Values(entries)))
}

pub(crate) fn insert_into<'a>(
    evaluator: &mut Evaluator<'a>,
    entries: &mut Arc<crate::value::Entries<'a>>,
    more: &[Value<'a>],
) -> Result<(), Fault> {
    let pairs = match more {
        [key, value] => vec![(key.clone(), Ok(value.clone()))],
        [Value::Map(map)] => map.iter().collect(),
        _ => return Err(Fault::no_such_overload()),
    };
    evaluator.effort.build(pairs.len() * 3 * size_of::<Value<'_>>())?;
    // Not shared while a loop builds it, so that this copies nothing.
    let entries = Arc::make_mut(entries);
    for (key, value) in pairs {
        if !entries.insert(key.clone(), value?)? {
            return Err(format!("insert failed: key {key} already exists").into());
        }
    }
    Ok(())
}
