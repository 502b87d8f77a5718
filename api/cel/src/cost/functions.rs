//! Estimates of calls, without the costs of their arguments, and the sizes of their results.

use super::estimate::Argument;
use super::{CHECK, Estimate, PATTERN, TRAVERSAL};
use crate::syntax::{Kind, Literal};
use crate::types::{self, Type};

const ONE: Estimate = Estimate::exactly(1);
/// Longest pattern and text of a named format.
const FORMAT_PATTERN_MAX: f64 = 128.0;
const FORMAT_TEXT_MAX: u64 = 64;

type Estimated = (Estimate, Option<Estimate>);

fn size(of: &Argument<'_>) -> Estimate {
    of.size.or_else(|| of.schema_ref.size()).unwrap_or(Estimate::UNKNOWN)
}

fn traversal(size: Estimate) -> Estimate {
    size.scaled(TRAVERSAL)
}

pub(super) fn estimate(
    function: &str,
    overload: &str,
    target: Option<&Argument<'_>>,
    args: &[Argument<'_>],
) -> Estimated {
    let found = match (target, args) {
        (Some(target), _) => member(function, overload, target, args),
        (None, [first, rest @ ..]) => global(function, overload, first, rest),
        (None, []) => None,
    };
    // A function without a rule has constant cost.
    found.unwrap_or((ONE, None))
}

fn global(function: &str, overload: &str, first: &Argument<'_>, rest: &[Argument<'_>]) -> Option<Estimated> {
    let cost = |cost| Some((cost, None));
    let sz = size(first);
    let other = rest.first();
    // Upstream's own rules do not look into schemas a second time.
    let known = |of: Option<&Argument<'_>>| of.and_then(|of| of.size).unwrap_or(Estimate::UNKNOWN);
    let (a, b) = (known(Some(first)), known(other));
    match overload {
        "list_sets_contains_list" | "list_sets_intersects_list" => return cost(sz.times(size(other?)).plus(ONE)),
        "list_sets_equivalent_list" => return cost(sz.times(size(other?)).scaled(2.0).plus(ONE)),
        "lists_range" => return Some(list(1.0, Estimate::exactly(literal(first, u64::MAX)))),
        _ => (),
    }
    match function {
        "url" | "jsonpatch.escapeKey" => return Some((traversal(sz), Some(sz))),
        "cidr" | "isIP" | "isCIDR" | "ip" | "quantity" | "isQuantity" | "semver" | "isSemver" => {
            return cost(traversal(sz));
        }
        "ip.isCanonical" => return cost(sz.scaled(2.0 * TRAVERSAL)),
        "_==_" => {
            if let Some(found) = equality(first, other?) {
                return cost(found);
            }
        }
        _ => (),
    }
    match overload {
        "string_to_bytes" => Some((traversal(a), Some(Estimate { min: a.min, max: a.max.wrapping_mul(4) }))),
        "bytes_to_string" => Some((traversal(a), Some(Estimate { min: a.min / 4, max: a.max }))),
        "strings_quote" => {
            let quoted = Estimate { min: a.min.wrapping_add(2), max: a.max.wrapping_mul(2).wrapping_add(2) };
            Some((traversal(a), Some(quoted)))
        }
        "in_list" => cost(b.scaled(1.0)),
        "add_list" => Some((ONE, Some(a.plus(b)))),
        "add_string" | "add_bytes" => Some((traversal(a.plus(b)), Some(a.plus(b)))),
        _ if matches!(overload, "equals" | "not_equals") || is_order_of_texts(overload) => {
            let max = a.max.min(b.max);
            cost(traversal(Estimate { min: u64::from(max > 0), max }))
        }
        _ => None,
    }
}

fn is_order_of_texts(overload: &str) -> bool {
    let order = overload.starts_with("less") || overload.starts_with("greater");
    order && (overload.ends_with("_string") || overload.ends_with("_bytes"))
}

/// Kubernetes' own types compare in constant time.
fn equality(a: &Argument<'_>, b: &Argument<'_>) -> Option<Estimate> {
    if a.of != b.of {
        return None;
    }
    match a.of {
        Type::Opaque(_) => Some(ONE),
        Type::Named(types::FORMAT) => Some(traversal(Estimate { min: 1, max: FORMAT_TEXT_MAX })),
        Type::Named(types::URL) => Some(traversal(Estimate { min: 1, max: b.size.unwrap_or(ONE).max })),
        Type::Named(_) => Some(ONE),
        _ => None,
    }
}

fn member(function: &str, overload: &str, target: &Argument<'_>, args: &[Argument<'_>]) -> Option<Estimated> {
    let cost = |cost| Some((cost, None));
    let sz = size(target);
    let first = args.first();
    let known = |of: Option<&Argument<'_>>| of.and_then(|of| of.size).unwrap_or(Estimate::UNKNOWN);
    match overload {
        "list_slice" => {
            let (start, end) = (literal(first?, 0), literal(args.get(1)?, sz.max));
            return Some(list(1.0, Estimate::exactly(end.wrapping_sub(start))));
        }
        "list_reverse" => return Some(list(1.0, sz)),
        "list_flatten" => return Some(list(1.0, sz)),
        "list_flatten_int" => return Some(list(literal(first?, u64::MAX) as f64, sz)),
        "list_distinct" => return Some(list(2.0, sz.times(sz))),
        _ if overload.ends_with("_sort") => return Some(sorted(overload, sz)),
        _ if overload.ends_with("_sortByAssociatedKeys") => return Some(sorted(overload, size(first?))),
        _ => (),
    }
    match function {
        "check" => cost(Estimate::exactly(CHECK)),
        "fieldSelector" | "labelSelector" => {
            let text = size(first?);
            cost(Estimate::exactly(10).plus(traversal(text)).plus(text.scaled(0.5).scaled(50.0)))
        }
        "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" => cost(match elements(target) {
            Some((Type::String | Type::Bytes, items)) => sz.times(ONE.plus(traversal(items))),
            Some(_) => sz.times(ONE),
            None => traversal(sz),
        }),
        "lowerAscii" | "upperAscii" | "substring" | "trim" => Some((traversal(sz), Some(sz))),
        "replace" => Some((sz.scaled(2.0 * TRAVERSAL), Some(replaced(sz, size(first?), size(args.get(1)?))))),
        "split" => {
            let most = match args.get(1).map(|count| &count.expr.kind) {
                // A negative count, which means all parts, is a very large one here.
                Some(Kind::Literal(Literal::Int(count))) => *count as u64,
                _ => sz.max,
            };
            Some((sz.scaled(2.0 * TRAVERSAL), Some(Estimate { min: 0, max: most })))
        }
        "join" => {
            let mut joined = elements(target).map_or(Estimate::exactly(0), |(_, items)| sz.times(items));
            if let Some(separator) = first {
                let between = Estimate { min: sz.min.saturating_sub(1), max: sz.max.saturating_sub(1) };
                joined = joined.plus(size(separator).times(between));
            }
            Some((traversal(joined), Some(joined)))
        }
        "find" | "findAll" => {
            let found = Estimate { min: 0, max: sz.max };
            Some((traversal(sz.plus(ONE)).times(size(first?).scaled(PATTERN)), Some(found)))
        }
        "containsIP" | "containsCIDR" => {
            let address = Estimate { min: 4, max: 16 };
            let mut total = traversal(address.plus(address));
            if function == "containsCIDR" {
                total = total.plus(traversal(address)).plus(ONE);
            }
            if overload.ends_with("_string") {
                total = total.plus(traversal(size(first?)));
            }
            cost(total)
        }
        "validate" => cost(traversal(size(first?)).scaled(FORMAT_PATTERN_MAX * PATTERN)),
        "format" => cost(traversal(known(Some(target)))),
        "startsWith" | "endsWith" => cost(traversal(known(first))),
        "matches" => cost(traversal(known(Some(target)).plus(ONE)).times(known(first).scaled(PATTERN))),
        "contains" => cost(traversal(known(Some(target))).times(traversal(known(first)))),
        _ => None,
    }
}

/// The type and sizes of a list's elements.
fn elements(list: &Argument<'_>) -> Option<(Type, Estimate)> {
    let (Type::List(of) | Type::Optional(of)) = &list.of else { return None };
    Some(((**of).clone(), list.schema_ref.part("@items").size().unwrap_or(Estimate::UNKNOWN)))
}

/// A call that makes a list of `size`.
fn list(factor: f64, size: Estimate) -> Estimated {
    (size.scaled(factor).plus(Estimate::exactly(11)), Some(size))
}

fn sorted(overload: &str, size: Estimate) -> Estimated {
    let texts = overload.starts_with("list_string") || overload.starts_with("list_bytes");
    list(if texts { 2.0 + TRAVERSAL } else { 2.0 }, size.times(size))
}

fn literal(of: &Argument<'_>, otherwise: u64) -> u64 {
    match &of.expr.kind {
        Kind::Literal(Literal::Int(value)) => (*value).max(0) as u64,
        _ => otherwise,
    }
}

/// Sizes of a string in which the longest or shortest parts are replaced as often as they fit.
fn replaced(size: Estimate, old: Estimate, new: Estimate) -> Estimate {
    let often = |size: u64, old: u64| (size as f64 / old as f64).ceil() as u64;
    let (most, most_kept) = match old.min {
        // An empty pattern matches before and after every character.
        0 => (size.max.saturating_add(1), size.max),
        _ if new.max <= old.min => (0, size.max),
        _ => (often(size.max, old.min), 0),
    };
    let (least, least_kept) = match old.max {
        0 => (size.min.saturating_add(1), size.min),
        _ if old.max <= new.min => (0, size.min),
        _ => (often(size.min, old.max), 0),
    };
    Estimate { min: least, max: most }.times(new).plus(Estimate { min: least_kept, max: most_kept })
}
