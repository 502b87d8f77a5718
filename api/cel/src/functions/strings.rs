//! Functions of strings. Positions count characters.

use super::{Row, format};
use crate::evaluate::Evaluator;
use crate::fault::{Fault, Outcome};
use crate::value::{List, Text, Value};

pub(super) const TABLE: &[Row] = &[
    ("contains", "string.contains_string(string) bool", |_, args| {
        texts(args).map(|[text, part]| Value::Bool(text.contains(part)))
    }),
    ("endsWith", "string.ends_with_string(string) bool", |_, args| {
        texts(args).map(|[text, part]| Value::Bool(text.ends_with(part)))
    }),
    ("startsWith", "string.starts_with_string(string) bool", |_, args| {
        texts(args).map(|[text, part]| Value::Bool(text.starts_with(part)))
    }),
    ("matches", "matches(string, string) bool; string.matches_string(string) bool", |evaluator, args| {
        let [text, pattern] = texts(args)?;
        Ok(Value::Bool(evaluator.regex(pattern)?.is_match(text)))
    }),
    ("find", "string.string_find_string(string) string", |evaluator, args| {
        let [text, pattern] = texts(args)?;
        let regex = evaluator.regex(pattern).map_err(illegal)?;
        Ok(Value::shared(regex.find(text).map_or("", |found| found.as_str())))
    }),
    (
        "findAll",
        "string.string_find_all_string(string) list<string>; string.string_find_all_string_int(string, int) list<string>",
        find_all,
    ),
    ("charAt", "string.string_char_at_int(int) string", |_, args| {
        let (text, at) = (string(args, 0)?, int(args, 1)?);
        let length = text.chars().count() as i64;
        match usize::try_from(at).ok().filter(|_| at <= length) {
            Some(at) => Ok(text.chars().nth(at).map(String::from).unwrap_or_default().into()),
            None => Err(out_of_range(at)),
        }
    }),
    (
        "indexOf",
        "string.string_index_of_string(string) int; string.string_index_of_string_int(string, int) int;
         list<A>.list_a_index_of_int(A) int",
        |evaluator, args| index(evaluator, args, false),
    ),
    (
        "lastIndexOf",
        "string.string_last_index_of_string(string) int; string.string_last_index_of_string_int(string, int) int;
         list<A>.list_a_last_index_of_int(A) int",
        |evaluator, args| index(evaluator, args, true),
    ),
    ("lowerAscii", "string.string_lower_ascii() string", |evaluator, args| {
        built(evaluator, string(args, 0)?.to_ascii_lowercase())
    }),
    ("upperAscii", "string.string_upper_ascii() string", |evaluator, args| {
        built(evaluator, string(args, 0)?.to_ascii_uppercase())
    }),
    (
        "replace",
        "string.string_replace_string_string(string, string) string;
         string.string_replace_string_string_int(string, string, int) string",
        replace,
    ),
    (
        "split",
        "string.string_split_string(string) list<string>; string.string_split_string_int(string, int) list<string>",
        split,
    ),
    (
        "substring",
        "string.string_substring_int(int) string; string.string_substring_int_int(int, int) string",
        substring,
    ),
    ("trim", "string.string_trim() string", |evaluator, args| built(evaluator, string(args, 0)?.trim().to_owned())),
    ("join", "list<string>.list_join() string; list<string>.list_join_string(string) string", join),
    ("format", "string.string_format(list<dyn>) string", format::run),
    ("strings.quote", "strings_quote(string) string", |evaluator, args| built(evaluator, quote(string(args, 0)?))),
    ("jsonpatch.escapeKey", "string_jsonpatch_escapeKey_string(string) string", |evaluator, args| {
        built(evaluator, string(args, 0)?.replace('~', "~0").replace('/', "~1"))
    }),
];

pub(super) fn string<'v>(args: &'v [Value<'_>], at: usize) -> Result<&'v str, Fault> {
    args.get(at).and_then(Value::as_str).ok_or_else(Fault::no_such_overload)
}

pub(super) fn int(args: &[Value<'_>], at: usize) -> Result<i64, Fault> {
    match args.get(at) {
        Some(Value::Int(value)) => Ok(*value),
        _ => Err(Fault::no_such_overload()),
    }
}

fn texts<'v>(args: &'v [Value<'_>]) -> Result<[&'v str; 2], Fault> {
    Ok([string(args, 0)?, string(args, 1)?])
}

/// Returns a new string and counts its allocation.
fn built<'a>(evaluator: &mut Evaluator<'a>, text: String) -> Outcome<'a> {
    evaluator.effort.build(text.len())?;
    Ok(text.into())
}

fn illegal(fault: Fault) -> Fault {
    match fault {
        Fault::Failed(message) => Fault::failed(format!("Illegal regex: {message}")),
        limit => limit,
    }
}

fn out_of_range(at: i64) -> Fault {
    Fault::failed(format!("index out of range: {at}"))
}

/// Builds a list of strings and counts its allocation.
fn list<'a, 't>(evaluator: &mut Evaluator<'a>, parts: impl Iterator<Item = &'t str>) -> Outcome<'a> {
    let mut values = Vec::new();
    for part in parts {
        evaluator.effort.build(part.len() + size_of::<Value<'_>>())?;
        values.push(Value::shared(part));
    }
    Ok(values.into())
}

fn find_all<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    let [text, pattern] = texts(args)?;
    let most = if args.len() > 2 { int(args, 2)? } else { -1 };
    let regex = evaluator.regex(pattern).map_err(illegal)?;
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    list(evaluator, regex.find_iter(text).take(most).map(|found| found.as_str()))
}

fn index<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>], last: bool) -> Outcome<'a> {
    if let Value::List(items) = &args[0] {
        return index_in_list(evaluator, items, &args[1], last);
    }
    let [text, part] = texts(args)?;
    let offset = if args.len() > 2 { Some(int(args, 2)?) } else { None };
    let length = text.chars().count() as i64;
    if part.is_empty() {
        return Ok(Value::Int(offset.unwrap_or(if last { length } else { 0 })));
    }
    if let Some(offset) = offset.filter(|offset| *offset < 0) {
        return Err(out_of_range(offset));
    }
    let offset = offset.unwrap_or(if last { (length - 1).max(0) } else { 0 });
    if offset >= length {
        return Ok(Value::Int(-1));
    }
    let start = byte_of(text, offset as usize);
    let found = if last {
        // The last match may begin at the offset, and ends no later than this.
        let end = (start + part.len()).min(text.len());
        let end = (0..=end).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
        text[..end].rfind(part)
    } else {
        text[start..].find(part).map(|at| at + start)
    };
    Ok(Value::Int(found.map_or(-1, |at| text[..at].chars().count() as i64)))
}

fn index_in_list<'a>(evaluator: &mut Evaluator<'a>, items: &List<'a>, wanted: &Value<'a>, last: bool) -> Outcome<'a> {
    let mut found = -1;
    for (item, at) in items.iter().zip(0..) {
        if item?.equals(wanted, &mut evaluator.effort)? {
            found = at;
            if !last {
                break;
            }
        }
    }
    Ok(Value::Int(found))
}

/// The byte offset of the character with this index.
fn byte_of(text: &str, character: usize) -> usize {
    text.char_indices().nth(character).map_or(text.len(), |(at, _)| at)
}

fn replace<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    let [text, old] = texts(args)?;
    let new = string(args, 2)?;
    let most = if args.len() > 3 { usize::try_from(int(args, 3)?).unwrap_or(usize::MAX) } else { usize::MAX };
    let occurrences = if old.is_empty() { text.chars().count() + 1 } else { text.matches(old).count() };
    evaluator.effort.build(text.len().saturating_add(occurrences.min(most).saturating_mul(new.len())))?;
    Ok(text.replacen(old, new, most).into())
}

fn split<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    let [text, separator] = texts(args)?;
    let most = if args.len() > 2 { int(args, 2)? } else { -1 };
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    if most == 0 {
        return Ok(Vec::new().into());
    }
    if !separator.is_empty() {
        return list(evaluator, text.splitn(most, separator));
    }
    // Without a separator, every character is a part; the last takes the rest.
    let characters = text.char_indices().map(|(at, character)| (at, at + character.len_utf8()));
    let part = |(number, (start, end)): (usize, (usize, usize))| {
        if number + 1 == most { &text[start..] } else { &text[start..end] }
    };
    list(evaluator, characters.take(most).enumerate().map(part))
}

fn substring<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    let (text, start) = (string(args, 0)?, int(args, 1)?);
    let length = text.chars().count() as i64;
    let end = if args.len() > 2 { int(args, 2)? } else { length };
    if args.len() > 2 && start > end {
        return Err(format!("invalid substring range. start: {start}, end: {end}").into());
    }
    for at in [start, end] {
        if !(0..=length).contains(&at) {
            return Err(out_of_range(at));
        }
    }
    let (start, end) = (byte_of(text, start as usize), byte_of(text, end as usize));
    if let Value::String(Text::Borrowed(whole)) = &args[0] {
        return Ok(Value::from(&whole[start..end]));
    }
    built(evaluator, text[start..end].to_owned())
}

fn join<'a>(evaluator: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    let Value::List(items) = &args[0] else { return Err(Fault::no_such_overload()) };
    let separator = if args.len() > 1 { string(args, 1)? } else { "" };
    let mut joined = String::new();
    for (item, at) in items.iter().zip(0..) {
        let item = item?;
        let text = item.as_str().ok_or_else(|| Fault::failed(format!("join: invalid input: {item}")))?;
        evaluator.effort.build(text.len() + separator.len())?;
        if at > 0 {
            joined.push_str(separator);
        }
        joined.push_str(text);
    }
    Ok(joined.into())
}

/// The string as a literal of the language.
fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for character in text.chars() {
        match character {
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{c}' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{b}' => quoted.push_str("\\v"),
            '\\' => quoted.push_str("\\\\"),
            '"' => quoted.push_str("\\\""),
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}
