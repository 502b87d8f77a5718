//! The function library: tables of signatures with upstream's overload ids, and their implementations.
//!
//! A signature reads `id(arguments) result` or `receiver.id(arguments) result`; letters `A` and `B` stand for any type,
//! `$` for each type that can be ordered, `#` for each that can be summed.

mod access;
mod convert;
pub(crate) mod format;
pub(crate) mod formats;
mod lists;
pub(crate) mod net;
pub(crate) mod operators;
mod optional;
mod quantity;
pub(crate) mod semver;
mod strings;
mod times;
pub(crate) mod urls;

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::evaluate::Evaluator;
use crate::fault::{Fault, NO_OVERLOAD, Outcome};
use crate::types::{self, Type};
use crate::value::{Special, Value};

pub(crate) type Run = for<'a> fn(&mut Evaluator<'a>, &[Value<'a>]) -> Outcome<'a>;

#[derive(Debug)]
pub(crate) struct Function {
    pub name: &'static str,
    pub overloads: Vec<Overload>,
    pub run: Run,
}

#[derive(Debug)]
pub(crate) struct Overload {
    pub id: String,
    pub member: bool,
    /// The receiver first.
    pub params: Vec<Type>,
    pub result: Type,
    /// Number of type parameters.
    pub variables: u32,
}

/// A name, its signatures separated by `;`, and its implementation.
type Row = (&'static str, &'static str, Run);

const TABLES: &[&[Row]] = &[
    operators::TABLE,
    convert::TABLE,
    strings::TABLE,
    times::TABLE,
    lists::TABLE,
    optional::TABLE,
    urls::TABLE,
    quantity::TABLE,
    net::TABLE,
    semver::TABLE,
    formats::TABLE,
    access::TABLE,
];

static FUNCTIONS: LazyLock<HashMap<&'static str, Function>> = LazyLock::new(|| {
    let rows = TABLES.iter().copied().flatten();
    rows.map(|&(name, signatures, run)| (name, Function { name, overloads: read(signatures), run })).collect()
});

pub(crate) fn find(name: &str) -> Option<&'static Function> {
    FUNCTIONS.get(name)
}

/// Upstream's error for arguments that match no overload. It lists their types, except for operators and a few other
/// functions.
pub(crate) fn no_matching_overload(name: &str, args: &[Value<'_>]) -> Fault {
    let Some(first) = args.first() else { return Fault::failed(NO_OVERLOAD) };
    let number = matches!(first, Value::Int(_) | Value::Uint(_) | Value::Double(_));
    let time = matches!(first, Value::Duration(_) | Value::Timestamp(_));
    let text = matches!(first, Value::String(_) | Value::Bytes(_));
    // Whether the type of the first argument supports the operation at all.
    let knows = match name {
        "contains" | "startsWith" | "endsWith" | "!_" | "@in" => true,
        "_+_" => number || time || text || matches!(first, Value::List(_)),
        "_-_" => number || time,
        "_*_" | "_/_" => number,
        "_%_" => matches!(first, Value::Int(_) | Value::Uint(_)),
        "-_" => matches!(first, Value::Bool(_)),
        "_<_" | "_<=_" | "_>_" | "_>=_" => number || time || text || matches!(first, Value::Bool(_)),
        "matches" => matches!(first, Value::String(_)),
        "size" => false,
        _ => {
            let types: Vec<String> = args.iter().map(|arg| arg.type_of().runtime_name().to_owned()).collect();
            return format!("{NO_OVERLOAD}: {name}({})", types.join(", ")).into();
        }
    };
    if knows { Fault::failed(NO_OVERLOAD) } else { format!("{NO_OVERLOAD}: {name}").into() }
}

/// The argument at `at`, if it is a value of Kubernetes' libraries.
fn library_value<'v, 'a>(args: &'v [Value<'a>], at: usize) -> Option<&'v Special<'a>> {
    match args.get(at) {
        Some(Value::Special(special)) => Some(special),
        _ => None,
    }
}

const ORDERED: &[&str] = &["int", "uint", "double", "bool", "duration", "timestamp", "string", "bytes"];
const SUMMED: &[&str] = &["int", "uint", "double", "duration"];

fn read(signatures: &str) -> Vec<Overload> {
    let signatures = signatures.split(';').map(str::trim).filter(|signature| !signature.is_empty());
    signatures
        .flat_map(|signature| {
            let every = |mark: char, names: &[&str]| {
                names.iter().map(|name| overload(&signature.replace(mark, name))).collect()
            };
            match signature {
                _ if signature.contains('$') => every('$', ORDERED),
                _ if signature.contains('#') => every('#', SUMMED),
                _ => vec![overload(signature)],
            }
        })
        .collect()
}

fn overload(signature: &str) -> Overload {
    let (head, tail) = signature.split_once('(').expect("a signature has arguments");
    let (args, result) = tail.split_once(')').expect("a signature closes its arguments");
    let (receiver, id) = head.rsplit_once('.').map_or((None, head), |(receiver, id)| (Some(receiver), id));
    let mut params: Vec<Type> = receiver.map(parse).into_iter().collect();
    params.extend(split(args).into_iter().map(parse));
    let variables = if signature.contains('B') { 2 } else { u32::from(signature.contains('A')) };
    Overload { id: id.to_owned(), member: receiver.is_some(), params, result: parse(result), variables }
}

/// Splits at commas outside angle brackets.
fn split(types: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let (mut start, mut depth) = (0, 0);
    for (at, byte) in types.bytes().enumerate() {
        match byte {
            b'<' => depth += 1,
            b'>' => depth -= 1,
            b',' if depth == 0 => {
                parts.push(&types[start..at]);
                start = at + 1;
            }
            _ => (),
        }
    }
    parts.push(&types[start..]);
    parts.retain(|part| !part.trim().is_empty());
    parts
}

fn parse(name: &str) -> Type {
    let name = name.trim();
    if let Some((outer, inner)) = name.strip_suffix('>').and_then(|name| name.split_once('<')) {
        let mut of = split(inner).into_iter().map(parse);
        let first = of.next().expect("a type within brackets");
        return match outer {
            "list" => Type::list(first),
            "map" => Type::map(first, of.next().expect("a type of values")),
            "optional" => Type::optional(first),
            "type" => Type::Type(first.into()),
            _ => panic!("{outer} has no parameters"),
        };
    }
    match name {
        "A" => Type::Variable(0),
        "B" => Type::Variable(1),
        "dyn" => Type::Dyn,
        "bool" => Type::Bool,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "double" => Type::Double,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "duration" => Type::Duration,
        "timestamp" => Type::Timestamp,
        "Quantity" => Type::Named(types::QUANTITY),
        "URL" => Type::Named(types::URL),
        "Semver" => Type::Named(types::SEMVER),
        "Format" => Type::Named(types::FORMAT),
        "IP" => Type::Opaque(types::IP),
        "CIDR" => Type::Opaque(types::CIDR),
        "Authorizer" => Type::Named(types::AUTHORIZER),
        "Path" => Type::Named(types::PATH_CHECK),
        "Group" => Type::Named(types::GROUP_CHECK),
        "Resource" => Type::Named(types::RESOURCE_CHECK),
        "Decision" => Type::Named(types::DECISION),
        _ => panic!("unknown type {name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_are_read() {
        let all = read("list<$>.list_$_max_$() $; map<A, B>.x(list<A>, int) optional<B>");
        assert_eq!((all.len(), all[1].id.as_str()), (9, "list_uint_max_uint"));
        assert_eq!(
            all[8].params,
            [Type::map(Type::Variable(0), Type::Variable(1)), Type::list(Type::Variable(0)), Type::Int]
        );
        assert_eq!(
            (all[8].member, all[8].variables, all[8].result.to_string()),
            (true, 2, "optional_type(_var1)".to_owned())
        );
    }

    #[test]
    fn every_table_is_read() {
        assert_eq!(FUNCTIONS.len(), TABLES.iter().map(|table| table.len()).sum::<usize>(), "two rows share a name");
    }
}
