//! The runtime cost of calls.

use super::{CHECK, PATTERN, TRAVERSAL, scaled};
use crate::value::{Special, Value};

/// How the cost of a call depends on its arguments. The receiver counts as the first argument.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Charge {
    Fixed(u64),
    /// The first argument is traversed this many times.
    Traversal(f64),
    /// The result is traversed this many times.
    Result(f64),
    /// Every string within the first argument is traversed.
    Tree,
    Length(usize),
    Smaller,
    Both,
    Pattern,
    Part,
    Selector,
    Format,
    /// Two networks are compared; the second may have to be parsed.
    Network {
        inner: bool,
        parse: bool,
    },
    Sets(f64),
    Slice,
    Range,
    Flat,
    Reversed,
    /// All elements of this argument are compared with each other.
    Pairs(usize),
}

impl Charge {
    /// The cost rule of a call. `overload` is empty if several overloads match.
    pub fn of(function: &str, overload: &str) -> Self {
        match overload {
            "list_sets_contains_list" | "list_sets_intersects_list" => return Self::Sets(1.0),
            "list_sets_equivalent_list" => return Self::Sets(2.0),
            "list_slice" => return Self::Slice,
            "lists_range" => return Self::Range,
            "list_reverse" => return Self::Reversed,
            "list_flatten" | "list_flatten_int" => return Self::Flat,
            "list_distinct" => return Self::Pairs(0),
            _ if overload.starts_with("list_") && overload.ends_with("_sort") => return Self::Pairs(0),
            _ if overload.ends_with("_sortByAssociatedKeys") => return Self::Pairs(1),
            _ => (),
        }
        match function {
            "check" => return Self::Fixed(CHECK),
            "fieldSelector" | "labelSelector" => return Self::Selector,
            "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" => return Self::Tree,
            "ip" if overload == "cidr_ip" => return Self::Fixed(1),
            "url"
            | "lowerAscii"
            | "upperAscii"
            | "substring"
            | "trim"
            | "jsonpatch.escapeKey"
            | "cidr"
            | "isIP"
            | "isCIDR"
            | "ip"
            | "quantity"
            | "isQuantity"
            | "semver"
            | "isSemver" => return Self::Traversal(1.0),
            "replace" | "split" | "ip.isCanonical" => return Self::Traversal(2.0),
            "join" => return Self::Result(2.0),
            "find" | "findAll" => return Self::Pattern,
            "validate" => return Self::Format,
            "containsIP" | "containsCIDR" => {
                return Self::Network { inner: function == "containsCIDR", parse: overload.ends_with("_string") };
            }
            _ => (),
        }
        match overload {
            "starts_with_string" | "ends_with_string" | "string_to_bytes" | "bytes_to_string" | "strings_quote"
            | "string_format" => Self::Traversal(1.0),
            "in_list" => Self::Length(1),
            "add_string" | "add_bytes" => Self::Both,
            "matches_string" => Self::Pattern,
            "contains_string" => Self::Part,
            _ if is_order_of_texts(overload) => Self::Smaller,
            _ => Self::Fixed(1),
        }
    }

    pub fn of_args(self, args: &[Value<'_>]) -> u64 {
        let size = |at: usize| args.get(at).map_or(1, Value::size);
        let traversal = |size: u64| scaled(size, TRAVERSAL);
        let int = |at: usize| if let Some(Value::Int(value)) = args.get(at) { (*value).max(0) as u64 } else { 0 };
        let pattern = |text: u64, pattern: u64| traversal(text + 1).saturating_mul(scaled(pattern, PATTERN));
        match self {
            Self::Fixed(cost) => cost,
            Self::Traversal(times) => scaled(size(0), TRAVERSAL * times),
            Self::Result(_) => 0,
            Self::Tree => args.first().map_or(0, tree),
            Self::Length(at) => size(at),
            Self::Smaller => traversal(size(0).min(size(1))),
            Self::Both => traversal(size(0) + size(1)),
            Self::Pattern => pattern(size(0), size(1)),
            Self::Part => traversal(size(0)).saturating_mul(traversal(size(1))),
            Self::Selector => 10 + traversal(size(1)) + scaled(scaled(size(1), 0.5), 50.0),
            Self::Format => match &args[0] {
                Value::Special(special) => match &**special {
                    Special::Format(format) => pattern(size(1), format.pattern_size),
                    _ => 1,
                },
                _ => 1,
            },
            Self::Network { inner, parse } => {
                let mask = if inner { traversal(size(0)) + 1 } else { 0 };
                traversal(2 * size(0)) + mask + if parse { traversal(size(1)) } else { 0 }
            }
            Self::Sets(times) => 1 + (size(0).saturating_mul(size(1)) as f64 * times) as u64,
            Self::Slice => 11 + int(2).saturating_sub(int(1)).min(size(0)),
            Self::Range => int(1).saturating_add(int(0)).saturating_add(11),
            Self::Flat => {
                let depth = if args.len() > 1 { int(1) } else { 1 };
                size(0).saturating_mul(depth).saturating_add(11)
            }
            Self::Reversed => 11 + size(0),
            Self::Pairs(at) => {
                let texts = matches!(args.get(at), Some(Value::List(list)) if matches!(list.get(0), Some(Ok(Value::String(_) | Value::Bytes(_)))));
                let each = if texts { 2.0 + TRAVERSAL } else { 2.0 };
                ((size(at).saturating_mul(size(at)) as f64 * each) as u64).saturating_add(11)
            }
        }
    }

    pub fn of_result(self, result: &Value<'_>) -> u64 {
        if let Self::Result(times) = self { scaled(result.size(), TRAVERSAL * times) } else { 0 }
    }
}

/// Whether an overload compares strings or bytes.
fn is_order_of_texts(overload: &str) -> bool {
    let order = ["less", "greater"].iter().any(|order| overload.starts_with(order));
    order && ["_string", "_bytes"].iter().any(|of| overload.ends_with(of))
}

fn tree(value: &Value<'_>) -> u64 {
    match value {
        // Rounds down, unlike all others.
        Value::String(text) => (text.len() as f64 * TRAVERSAL) as u64,
        Value::Bytes(bytes) => (bytes.len() as f64 * TRAVERSAL) as u64,
        Value::List(list) => list.iter().map(|item| item.map_or(1, |item| tree(&item))).sum(),
        Value::Map(map) => map.iter().map(|(key, value)| tree(&key) + value.map_or(1, |value| tree(&value))).sum(),
        _ => 1,
    }
}
