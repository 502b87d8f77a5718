//! JSONPath for printer columns, in the dialect of `kubectl -o jsonpath`: fields, indexes, slices, filters, unions,
//! `..`.
//!
//! A path selects values of an object without copying them. A missing field selects nothing. A path that cannot be
//! evaluated is an error, and the column stays empty.

use std::borrow::Cow;

use serde_json::Value;

use crate::limits::{PATH_DEPTH_MAX, PATH_RESULTS_MAX};

/// A parsed path.
#[derive(Debug)]
pub(crate) struct JsonPath(Vec<Node>);

#[derive(Debug)]
enum Node {
    Field(String),
    Wildcard,
    Recursive,
    Slice { from: Option<i64>, to: To, step: Option<i64> },
    Union(Vec<JsonPath>),
    Filter { left: JsonPath, operator: String, right: JsonPath },
    Literal(Value),
}

#[derive(Clone, Copy, Debug)]
enum To {
    Open,
    At(i64),
    /// `[3]`: one item.
    Next,
}

/// The path is malformed.
#[derive(Debug)]
pub(crate) struct Malformed;

impl JsonPath {
    pub fn parse(text: &str) -> Result<Self, Malformed> {
        parse(text, 0)
    }

    /// The selected values. `None`: the path does not fit the object.
    pub fn select<'a>(&'a self, object: &'a Value) -> Option<Vec<&'a Value>> {
        self.0.iter().try_fold(vec![object], |values, node| {
            let values = node.select(values)?;
            (values.len() <= PATH_RESULTS_MAX).then_some(values)
        })
    }
}

fn parse(text: &str, depth: usize) -> Result<JsonPath, Malformed> {
    if depth > PATH_DEPTH_MAX {
        return Err(Malformed);
    }
    let (mut nodes, mut rest) = (Vec::new(), text);
    while let Some(c) = rest.chars().next() {
        let after = &rest[c.len_utf8()..];
        if let Some(filter) = rest.strip_prefix("[?(") {
            rest = parse_filter(filter, depth, &mut nodes)?;
        } else if let Some(after) = rest.strip_prefix("..") {
            if matches!(nodes.last(), Some(Node::Recursive)) {
                return Err(Malformed);
            }
            nodes.push(Node::Recursive);
            rest = if after.starts_with(|c: char| c == '_' || c.is_alphanumeric()) {
                field(after, &mut nodes)
            } else {
                after
            };
        } else {
            rest = match c {
                ' ' | '@' | '$' => after,
                '.' => field(after, &mut nodes),
                '[' => brackets(after, depth, &mut nodes)?,
                '"' | '\'' => quote(after, c, &mut nodes)?,
                '}' => break,
                c if c == '_' || c.is_alphanumeric() || matches!(c, '+' | '-') => word(rest, &mut nodes)?,
                _ => return Err(Malformed),
            };
        }
    }
    Ok(JsonPath(nodes))
}

fn is_end(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\r' | '\n' | '.' | ',' | '[' | ']' | '$' | '@' | '{' | '}')
}

/// Parses a field name. A backslash escapes the next character.
fn field<'a>(rest: &'a str, nodes: &mut Vec<Node>) -> &'a str {
    let (mut name, mut end, mut escaped) = (String::new(), rest.len(), false);
    for (at, c) in rest.char_indices() {
        if !escaped && is_end(c) {
            end = at;
            break;
        }
        escaped = !escaped && c == '\\';
        if c != '\\' {
            name.push(c);
        }
    }
    nodes.push(if name == "*" { Node::Wildcard } else { Node::Field(name) });
    &rest[end..]
}

/// A number or `true` and `false`, which only comparisons need.
fn word<'a>(rest: &'a str, nodes: &mut Vec<Node>) -> Result<&'a str, Malformed> {
    let is_number = rest.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-'));
    let end = |c: char| if is_number { !(c.is_ascii_digit() || matches!(c, '.' | '+' | '-')) } else { is_end(c) };
    let (text, after) = rest.split_at(rest.find(end).unwrap_or(rest.len()));
    let value = match text {
        "true" => Value::Bool(true),
        "false" => Value::Bool(false),
        text => match (text.parse::<i64>(), text.parse::<f64>()) {
            (Ok(int), _) => int.into(),
            (_, Ok(float)) => float.into(),
            _ => return Err(Malformed),
        },
    };
    nodes.push(Node::Literal(value));
    Ok(after)
}

fn quote<'a>(rest: &'a str, end: char, nodes: &mut Vec<Node>) -> Result<&'a str, Malformed> {
    let (mut text, mut letters) = (String::new(), rest.char_indices());
    while let Some((at, c)) = letters.next() {
        match c {
            c if c == end => {
                nodes.push(Node::Literal(text.into()));
                return Ok(&rest[at + 1..]);
            }
            '\n' => return Err(Malformed),
            '\\' => match letters.next() {
                Some((_, 'n')) => text.push('\n'),
                Some((_, 't')) => text.push('\t'),
                Some((_, c)) => text.push(c),
                None => return Err(Malformed),
            },
            c => text.push(c),
        }
    }
    Err(Malformed)
}

/// After `[`: an index, a slice, a name in quotes, or several of them.
fn brackets<'a>(rest: &'a str, depth: usize, nodes: &mut Vec<Node>) -> Result<&'a str, Malformed> {
    let (inner, after) = rest.split_once(']').filter(|(inner, _)| !inner.contains('\n')).ok_or(Malformed)?;
    if inner.contains(',') {
        let parts = inner.split(',').map(|part| parse(&format!("[{}]", part.trim_matches(' ')), depth + 1));
        nodes.push(Node::Union(parts.collect::<Result<_, _>>()?));
        return Ok(after);
    }
    let name = inner.strip_prefix('\'').and_then(|inner| inner.strip_suffix('\'')).filter(|name| !name.contains('\''));
    if let Some(name) = name {
        nodes.extend(parse(&format!(".{name}"), depth + 1)?.0);
        return Ok(after);
    }
    let inner = if inner == "*" { ":" } else { inner };
    let mut parts = inner.split(':').map(|part| match part {
        "" => Ok(None),
        part => part.parse::<i64>().map(Some).map_err(|_| Malformed),
    });
    let from = parts.next().transpose()?.flatten();
    let to = match parts.next().transpose()? {
        None => To::Next,
        Some(None) => To::Open,
        Some(Some(at)) => To::At(at),
    };
    let step = parts.next().transpose()?.flatten();
    if parts.next().is_some() {
        return Err(Malformed);
    }
    nodes.push(Node::Slice { from, to, step });
    Ok(after)
}

/// After `[?(`: `@.a == "b"`, or a path that must select something.
fn parse_filter<'a>(rest: &'a str, depth: usize, nodes: &mut Vec<Node>) -> Result<&'a str, Malformed> {
    let (mut quoted, mut escaped, mut end) = (None, false, None);
    for (at, c) in rest.char_indices() {
        match (quoted, c) {
            (_, '\n') => return Err(Malformed),
            (None, '"' | '\'') => quoted = Some(c),
            (Some(open), c) if c == open && !escaped => quoted = None,
            (None, ')') => {
                end = Some(at);
                break;
            }
            _ => {}
        }
        escaped = !escaped && c == '\\';
    }
    let end = end.ok_or(Malformed)?;
    let (text, after) = (&rest[..end], rest[end + 1..].strip_prefix(']').ok_or(Malformed)?);
    let is_operator = |c: char| matches!(c, '!' | '<' | '>' | '=');
    let (left, operator, right) = match text.find(is_operator).filter(|at| *at > 0) {
        None => (text, "", ""),
        Some(at) => {
            let (left, rest) = text.split_at(at);
            let (operator, right) = rest.split_at(rest.find(|c| !is_operator(c)).unwrap_or(rest.len()));
            (left, operator, right)
        }
    };
    if !operator.is_empty() && right.is_empty() {
        return Err(Malformed);
    }
    let (left, right) = (parse(left, depth + 1)?, parse(right, depth + 1)?);
    nodes.push(Node::Filter { left, operator: operator.to_owned(), right });
    Ok(after)
}

impl Node {
    fn select<'a>(&'a self, values: Vec<&'a Value>) -> Option<Vec<&'a Value>> {
        let values = values.into_iter();
        match self {
            Self::Field(name) => Some(values.filter_map(|value| value.as_object()?.get(name)).collect()),
            Self::Wildcard => Some(values.flat_map(children).take(PATH_RESULTS_MAX + 1).collect()),
            Self::Recursive => {
                let mut all = Vec::new();
                values.for_each(|value| descend(value, &mut all));
                Some(all)
            }
            Self::Literal(literal) => Some(values.map(|_| literal).collect()),
            Self::Union(paths) => {
                let values: Vec<&Value> = values.collect();
                let mut all = Vec::new();
                for (path, value) in paths.iter().flat_map(|path| values.iter().map(move |value| (path, *value))) {
                    all.extend(path.select(value)?);
                    if all.len() > PATH_RESULTS_MAX {
                        return None;
                    }
                }
                Some(all)
            }
            Self::Slice { from, to, step } => {
                let mut all = Vec::new();
                for value in values.filter(|value| !value.is_null()) {
                    all.extend(slice(value.as_array()?, *from, *to, *step)?);
                }
                Some(all)
            }
            Self::Filter { left, operator, right } => {
                let mut all = Vec::new();
                for item in values.map(Value::as_array).collect::<Option<Vec<_>>>()?.into_iter().flatten() {
                    if matches(left.select(item), operator, || right.select(item))? {
                        all.push(item);
                    }
                }
                Some(all)
            }
        }
    }
}

fn children(value: &Value) -> Box<dyn Iterator<Item = &Value> + '_> {
    match value {
        Value::Array(items) => Box::new(items.iter()),
        Value::Object(fields) => Box::new(fields.values()),
        _ => Box::new(std::iter::empty()),
    }
}

/// Lists and objects in `value`, itself first.
fn descend<'a>(value: &'a Value, all: &mut Vec<&'a Value>) {
    if all.len() <= PATH_RESULTS_MAX && children(value).next().is_some() {
        all.push(value);
        children(value).for_each(|value| descend(value, all));
    }
}

fn slice(items: &[Value], from: Option<i64>, to: To, step: Option<i64>) -> Option<impl Iterator<Item = &Value>> {
    let length = i64::try_from(items.len()).ok()?;
    let from = from.unwrap_or(0);
    let (last, is_next) = match to {
        To::Open => (length, false),
        To::At(at) => (at, false),
        To::Next => (from.checked_add(1)?, true),
    };
    let from = if from < 0 { from + length } else { from };
    let last = if last < 0 || last == 0 && is_next { last + length } else { last };
    let step = step.unwrap_or(1);
    let range = if from == last {
        0..0
    } else if (0..length).contains(&from) && (from..=length).contains(&last) {
        usize::try_from(from).ok()?..usize::try_from(last).ok()?
    } else {
        return None;
    };
    Some(items[range].iter().step_by(usize::try_from(step).ok().filter(|step| *step > 0)?))
}

/// Whether an item passes a filter. `None`: the values cannot be compared.
fn matches<'a>(left: Option<Vec<&Value>>, operator: &str, right: impl Fn() -> Option<Vec<&'a Value>>) -> Option<bool> {
    if operator.is_empty() {
        return Some(left.is_some_and(|left| !left.is_empty()));
    }
    let (left, right) = match (left?.as_slice(), right()?.as_slice()) {
        ([], _) | (_, []) => return Some(false),
        ([left], [right]) => (*left, *right),
        _ => return None,
    };
    let order = match (left, right) {
        (Value::Bool(left), Value::Bool(right)) if matches!(operator, "==" | "!=") => left.cmp(right),
        (Value::String(left), Value::String(right)) => left.cmp(right),
        (Value::Number(left), Value::Number(right)) if left.is_f64() == right.is_f64() => {
            left.as_f64()?.partial_cmp(&right.as_f64()?)?
        }
        _ => return None,
    };
    Some(match operator {
        "==" => order.is_eq(),
        "!=" => order.is_ne(),
        "<" => order.is_lt(),
        ">" => order.is_gt(),
        "<=" => order.is_le(),
        ">=" => order.is_ge(),
        _ => return None,
    })
}

/// A value as text.
pub(crate) fn print(value: &Value) -> Cow<'_, str> {
    match value {
        Value::String(text) => Cow::Borrowed(text),
        Value::Null => Cow::Borrowed("<no value>"),
        Value::Array(_) | Value::Object(_) => {
            let mut sorted = value.clone();
            sorted.sort_all_objects();
            Cow::Owned(sorted.to_string())
        }
        other => Cow::Owned(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The selected values, separated by spaces; `!` if the path does not fit, `?` if it is malformed.
    #[track_caller]
    fn check(path: &str, want: &str) {
        let object = json!({"spec": {"n": 3, "a.b": "x", "list": [{"t": "A", "v": 1}, {"t": "B", "v": 2}, {"t": "C)", "v": 3}]}});
        let got = match JsonPath::parse(path) {
            Err(Malformed) => "?".to_owned(),
            Ok(path) => match path.select(&object) {
                None => "!".to_owned(),
                Some(values) => values.into_iter().map(print).collect::<Vec<_>>().join(" "),
            },
        };
        assert_eq!(got, want, "{path}");
    }

    #[test]
    fn paths_select() {
        check(".spec.n", "3");
        check(".spec.a\\.b", "x");
        check(".spec['n']", "3");
        check(".spec.missing.deeper", "");
        check(".spec.list[0].t", "A");
        check(".spec.list[-1].v", "3");
        check(".spec.list[0:2].v", "1 2");
        check(".spec.list[*].v", "1 2 3");
        check(".spec.list[::2].v", "1 3");
        check(".spec.list[0,2].v", "1 3");
        check(".spec.list[?(@.t==\"B\")].v", "2");
        check(".spec.list[?(@.t=='C)')].v", "3");
        check(".spec.list[?(@.v>=2)].t", "B C)");
        check(".spec.list[?(@.t)].v", "1 2 3");
        check("..v", "1 2 3");
        check(".spec.list[0]", "{\"t\":\"A\",\"v\":1}");
    }

    #[test]
    fn what_does_not_fit_is_no_panic() {
        check(".spec.list[7]", "!");
        check(".spec.n[0]", "!");
        check(".spec.list[?(@.t>1)].v", "!");
        check(".spec.list[::0]", "!");
        check(".spec.list[", "?");
        check(".spec.list[?(@.t", "?");
        check(".a[x]", "?");
        check("....", "?");
        check(".a#", "");
    }
}
