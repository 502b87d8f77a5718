//! The parser stages, which extract labels from a line: `json`, `logfmt`, `regexp` and `pattern`. Pure.
//!
//! Always holds: a line that cannot be parsed stays in the pipeline, with the label `__error__` where Loki sets it. An
//! empty value makes no label unless the query requests that.

use regex::bytes::Regex;

use super::json::{self, Object};
use super::limits::DEPTH;
use super::pipeline::Row;
use super::words::{split_name, split_where, unquote};

pub(super) enum Parser {
    /// Labels with the paths of their values. If there are none, every field outside arrays becomes a label.
    Json(Vec<(String, Vec<Step>)>),
    /// `keys` are labels with the keys of their values. Without any, every key becomes a label.
    Logfmt {
        keys: Vec<(String, String)>,
        is_strict: bool,
        keeps_empty: bool,
    },
    Regexp(Regex),
    /// The text at the start, then each capture with the text that ends it.
    Pattern(String, Vec<(String, String)>),
}

pub(super) enum Step {
    Key(String),
    Index(usize),
}

impl Parser {
    pub(super) fn pattern(text: String) -> Result<Self, String> {
        let mut pieces = text.split('<');
        let (mut start, mut captures) = (pieces.next().unwrap_or_default().to_owned(), Vec::<(String, String)>::new());
        for piece in pieces {
            match split_name(piece) {
                (name, rest) if !name.is_empty() && rest.starts_with('>') => {
                    if captures.last().is_some_and(|(_, end)| end.is_empty()) {
                        return Err("the pattern has two captures with nothing between them".to_owned());
                    }
                    captures.push((name.to_owned(), rest[1..].to_owned()));
                }
                _ => captures.last_mut().map_or(&mut start, |(_, end)| end).extend(["<", piece]),
            }
        }
        if captures.iter().all(|(name, _)| name == "_") {
            return Err("the pattern has no named capture".to_owned());
        }
        Ok(Self::Pattern(start, captures))
    }

    pub(super) fn extract(&self, line: &str, row: &mut Row<'_>) {
        match self {
            Self::Json(paths) => match json::object(line) {
                None => row.fail("JSONParserErr", json::why_no_object(line)),
                Some(object) if paths.is_empty() => flatten(object, "", 0, row),
                Some(object) => {
                    for (name, path) in paths {
                        add(row, name, &follow(&object, path).map(text_of).unwrap_or_default());
                    }
                }
            },
            Self::Logfmt { keys, is_strict, keeps_empty } => {
                let mut rest = line.trim_start();
                while !rest.is_empty() {
                    let (pair, after) = split_pair(rest);
                    match pair {
                        None if *is_strict => return row.fail("LogfmtParserErr", "a pair is malformed"),
                        Some((key, value)) if *keeps_empty || !value.is_empty() => {
                            for (name, _) in keys.iter().filter(|(_, wanted)| wanted == key) {
                                row.add(name.clone(), value.clone());
                            }
                            if keys.is_empty() {
                                row.add(label_name("", key), value);
                            }
                        }
                        _ => (),
                    }
                    rest = after.trim_start();
                }
            }
            Self::Regexp(regex) => {
                let Some(captures) = regex.captures(line.as_bytes()) else { return };
                for name in regex.capture_names().flatten() {
                    let value = captures.name(name).map_or(&[][..], |found| found.as_bytes());
                    add(row, &label_name("", name), &String::from_utf8_lossy(value));
                }
            }
            Self::Pattern(start, captures) => {
                let Some(mut rest) = line.strip_prefix(start.as_str()) else { return };
                for (name, end) in captures {
                    let value;
                    (value, rest) = rest.split_once(end.as_str()).filter(|_| !end.is_empty()).unwrap_or((rest, ""));
                    if name != "_" {
                        add(row, name, value);
                    }
                }
            }
        }
    }
}

fn add(row: &mut Row<'_>, name: &str, value: &str) {
    if !value.is_empty() {
        row.add(name.to_owned(), value.to_owned());
    }
}

/// Joins `prefix` and `key` into a label name, replacing invalid characters with underscores.
fn label_name(prefix: &str, key: &str) -> String {
    let mut name = String::with_capacity(prefix.len() + 1 + key.len());
    name += prefix;
    if !prefix.is_empty() || key.is_empty() || key.starts_with(|letter: char| letter.is_ascii_digit()) {
        name.push('_');
    }
    name.extend(key.chars().map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '_' }));
    name
}

fn flatten(object: Object<'_>, prefix: &str, depth: usize, row: &mut Row<'_>) {
    for (key, value) in object {
        if !row.reserve(prefix.len()) {
            return;
        }
        match value.as_bytes() {
            [b'{', ..] if depth == DEPTH => row.fail("JSONParserErr", "objects are nested too deeply"),
            [b'{', ..] => {
                let inner = json::object(value).unwrap_or_default();
                flatten(inner, &label_name(prefix, &key), depth + 1, row);
            }
            [b'[', ..] | b"null" | b"\"\"" => (),
            _ => row.add(label_name(prefix, &key), text_of(value)),
        }
    }
}

/// Reads a path such as `servers[0].headers["User-Agent"]`.
pub(super) fn path(text: String) -> Result<Vec<Step>, String> {
    let (mut rest, mut steps) = (text.as_str(), Vec::new());
    while !rest.is_empty() || steps.is_empty() {
        let step = split_step(rest, steps.is_empty()).filter(|_| steps.len() < DEPTH);
        let (step, after) = step.ok_or("invalid path into JSON")?;
        steps.push(step);
        rest = after;
    }
    Ok(steps)
}

fn split_step(text: &str, is_first: bool) -> Option<(Step, &str)> {
    let Some(inside) = text.strip_prefix('[') else {
        let (key, rest) = split_where(if is_first { text } else { text.strip_prefix('.')? }, |end| ".[".contains(end));
        return (!key.is_empty()).then(|| (Step::Key(key.to_owned()), rest));
    };
    match unquote(inside) {
        Some((key, rest)) => Some((Step::Key(key), rest.strip_prefix(']')?)),
        None => inside.split_once(']').and_then(|(index, rest)| Some((Step::Index(index.parse().ok()?), rest))),
    }
}

fn follow<'a>(object: &Object<'a>, path: &[Step]) -> Option<&'a str> {
    let [Step::Key(first), below @ ..] = path else { return None };
    below.iter().try_fold(*object.get(first)?, |value, step| match step {
        Step::Key(key) => json::object(value)?.remove(key),
        Step::Index(index) => json::element(value, *index),
    })
}

fn text_of(value: &str) -> String {
    match value {
        "null" => String::new(),
        text if text.starts_with('"') => serde_json::from_str(text).unwrap_or_else(|_| text.to_owned()),
        text => text.to_owned(),
    }
}

/// Splits off the logfmt pair that `text` begins with, or else the malformed word.
fn split_pair(text: &str) -> (Option<(&str, String)>, &str) {
    let (key, rest) = split_where(text, |letter| letter == '=' || letter.is_whitespace());
    let value = rest.strip_prefix('=').unwrap_or(rest);
    let pair = if key.is_empty() || key.contains('"') {
        None
    } else if value.starts_with('"') {
        unquote(value)
    } else {
        let (value, rest) = split_where(value, char::is_whitespace);
        Some((value.to_owned(), rest))
    };
    match pair {
        Some((value, rest)) => (Some((key, value)), rest),
        None => (None, split_where(text, char::is_whitespace).1),
    }
}
