//! Functions of lists and sets.

use std::cmp::Ordering;

use super::{Row, strings::int};
use crate::evaluate::Evaluator;
use crate::fault::{Fault, Outcome};
use crate::types::Type;
use crate::value::{List, Value, compare, equal};

pub(super) const TABLE: &[Row] = &[
    ("isSorted", "list<$>.list_$_is_sorted_bool() bool", |_, args| {
        let values = values(args, 0)?;
        for pair in values.windows(2) {
            if compare(&pair[0], &pair[1])? == Ordering::Greater {
                return Ok(Value::Bool(false));
            }
        }
        Ok(Value::Bool(true))
    }),
    ("sum", "list<#>.list_#_sum_#() #", |evaluator, args| {
        let mut values = values(args, 0)?.into_iter();
        let nothing = match evaluator.result {
            Some(Type::Uint) => Value::Uint(0),
            Some(Type::Double) => Value::Double(0.0),
            Some(Type::Duration) => Value::Duration(0),
            _ => Value::Int(0),
        };
        let first = values.next().unwrap_or(nothing);
        values.try_fold(first, |sum, value| super::operators::add(evaluator, &[sum, value]))
    }),
    ("max", "list<$>.list_$_max_$() $", |_, args| extreme(args, "max", Ordering::Less)),
    ("min", "list<$>.list_$_min_$() $", |_, args| extreme(args, "min", Ordering::Greater)),
    ("slice", "list<A>.list_slice(int, int) list<A>", slice),
    (
        "flatten",
        "list<list<A>>.list_flatten() list<A>; list<dyn>.list_flatten_int(int) list<dyn>",
        |evaluator, args| {
            let depth = if args.len() > 1 { int(args, 1)? } else { 1 };
            if depth < 0 {
                return Err("level must be non-negative".into());
            }
            let mut flat = Vec::new();
            flatten(evaluator, list(args, 0)?, depth, &mut flat)?;
            Ok(flat.into())
        },
    ),
    ("sort", "list<$>.list_$_sort() list<$>", |evaluator, args| sort(evaluator, args, 0)),
    ("@sortByAssociatedKeys", "list<A>.list_$_sortByAssociatedKeys(list<$>) list<A>", |evaluator, args| {
        sort(evaluator, args, 1)
    }),
    ("lists.range", "lists_range(int) list<int>", |evaluator, args| {
        let count = int(args, 0)?.max(0);
        evaluator.effort.build((count as usize).saturating_mul(size_of::<Value<'_>>()))?;
        Ok((0..count).map(Value::Int).collect::<Vec<_>>().into())
    }),
    ("reverse", "list<A>.list_reverse() list<A>", |evaluator, args| {
        let mut values = counted(evaluator, args, 0)?;
        values.reverse();
        Ok(values.into())
    }),
    ("distinct", "list<A>.list_distinct() list<A>", |evaluator, args| {
        let mut members = equal::Members::default();
        let mut kept = Vec::new();
        for value in counted(evaluator, args, 0)? {
            if members.insert(&value, &mut evaluator.effort)? {
                kept.push(value);
            }
        }
        Ok(kept.into())
    }),
    ("sets.contains", "list_sets_contains_list(list<A>, list<A>) bool", |evaluator, args| {
        includes(evaluator, args, 0, 1).map(Value::Bool)
    }),
    ("sets.equivalent", "list_sets_equivalent_list(list<A>, list<A>) bool", |evaluator, args| {
        Ok(Value::Bool(includes(evaluator, args, 0, 1)? && includes(evaluator, args, 1, 0)?))
    }),
    ("sets.intersects", "list_sets_intersects_list(list<A>, list<A>) bool", |evaluator, args| {
        let members = members(evaluator, args, 1)?;
        for value in list(args, 0)?.iter() {
            if members.has(&value?, &mut evaluator.effort)? {
                return Ok(Value::Bool(true));
            }
        }
        Ok(Value::Bool(false))
    }),
];

fn list<'v, 'a>(args: &'v [Value<'a>], at: usize) -> Result<&'v List<'a>, Fault> {
    match args.get(at) {
        Some(Value::List(list)) => Ok(list),
        _ => Err(Fault::no_such_overload()),
    }
}

fn values<'a>(args: &[Value<'a>], at: usize) -> Result<Vec<Value<'a>>, Fault> {
    list(args, at)?.iter().collect()
}

/// Copies the elements of a list argument and counts the allocation.
fn counted<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>], at: usize) -> Result<Vec<Value<'a>>, Fault> {
    evaluator.effort.build(list(args, at)?.len() * size_of::<Value<'_>>())?;
    values(args, at)
}

fn extreme<'a>(args: &[Value<'a>], name: &str, worse: Ordering) -> Outcome<'a> {
    let mut best: Option<Value<'a>> = None;
    for value in list(args, 0)?.iter() {
        let value = value?;
        best = match best {
            Some(best) if compare(&best, &value)? != worse => Some(best),
            _ => Some(value),
        };
    }
    best.ok_or_else(|| Fault::failed(format!("{name} called on empty list")))
}

fn slice<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    let (list, start, end) = (list(args, 0)?, int(args, 1)?, int(args, 2)?);
    let length = list.len();
    let reason = match (usize::try_from(start), usize::try_from(end)) {
        (Ok(first), Ok(last)) if first <= last && last <= length => {
            evaluator.effort.build((last - first) * size_of::<Value<'_>>())?;
            return (first..last).filter_map(|at| list.get(at)).collect::<Result<Vec<_>, _>>().map(Value::from);
        }
        (Ok(first), Ok(last)) if first > last => "start index must be less than or equal to end index".to_owned(),
        (Ok(_), Ok(_)) => format!("list is length {length}"),
        _ => "negative indexes not supported".to_owned(),
    };
    Err(format!("cannot slice({start}, {end}), {reason}").into())
}

fn flatten<'a>(
    evaluator: &mut Evaluator<'a>,
    list: &List<'a>,
    depth: i64,
    flat: &mut Vec<Value<'a>>,
) -> Result<(), Fault> {
    evaluator.effort.build(list.len() * size_of::<Value<'_>>())?;
    for value in list.iter() {
        match value? {
            Value::List(inner) if depth > 0 => flatten(evaluator, &inner, depth - 1, flat)?,
            value => flat.push(value),
        }
    }
    Ok(())
}

/// Sorts the first argument by the elements of argument `by`.
fn sort<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>], by: usize) -> Outcome<'a> {
    let values = counted(evaluator, args, 0)?;
    let keys = counted(evaluator, args, by)?;
    if keys.len() != values.len() {
        return Err(Fault::no_such_overload());
    }
    let Some(first) = keys.first() else { return Ok(args[0].clone()) };
    if compare(first, first).is_err() {
        return Err("list elements must be comparable".into());
    }
    if keys.iter().any(|key| key.type_of() != first.type_of()) {
        return Err("list elements must have the same type".into());
    }
    let mut pairs: Vec<_> = keys.into_iter().zip(values).collect();
    // All are of one type; only NaN has no order, and stays where it is.
    pairs.sort_by(|(a, _), (b, _)| match (a, b) {
        (Value::Double(a), Value::Double(b)) => a.total_cmp(b),
        _ => compare(a, b).unwrap_or(Ordering::Equal),
    });
    Ok(pairs.into_iter().map(|(_, value)| value).collect::<Vec<_>>().into())
}

fn members<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>], at: usize) -> Result<equal::Members<'a>, Fault> {
    let mut members = equal::Members::default();
    for value in list(args, at)?.iter() {
        members.insert(&value?, &mut evaluator.effort)?;
    }
    Ok(members)
}

/// Whether list argument `whole` contains all elements of list argument `part`.
fn includes<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>], whole: usize, part: usize) -> Result<bool, Fault> {
    let members = members(evaluator, args, whole)?;
    for value in list(args, part)?.iter() {
        if !members.has(&value?, &mut evaluator.effort)? {
            return Ok(false);
        }
    }
    Ok(true)
}
