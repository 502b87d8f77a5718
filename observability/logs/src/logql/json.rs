//! Splits JSON into the texts of its values, so that a number keeps the digits that it was written with. Pure.
//!
//! serde_json's `RawValue` would scan each value twice, and refuses values that contain its reserved key. Whoever can
//! get that key into a log line could then hide the line from queries.

use std::collections::BTreeMap;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Deserializer;

pub(super) type Object<'a> = BTreeMap<String, &'a str>;

const WHITESPACE: [char; 4] = [' ', '\t', '\n', '\r'];

/// Returns the members of `text`, if all of it is one valid object.
pub(super) fn object(text: &str) -> Option<Object<'_>> {
    let mut members = Object::new();
    let mut rest = skip(text, '{')?;
    while !rest.starts_with('}') {
        if !members.is_empty() {
            rest = skip(rest, ',')?;
        }
        let (key, after_key) = parse_first::<String>(rest)?;
        let (value, after_value) = split_first(skip(after_key, ':')?)?;
        members.insert(key, value);
        rest = after_value.trim_start_matches(WHITESPACE);
    }
    skip(rest, '}')?.is_empty().then_some(members)
}

/// Explains why [`object`] has refused `text`, without quoting it.
pub(super) fn why_no_object(text: &str) -> String {
    match serde_json::from_str::<BTreeMap<String, IgnoredAny>>(text) {
        Err(error) if !error.is_data() => error.to_string(),
        _ => "the line is not an object".to_owned(),
    }
}

/// Returns an element of `array`, which must be valid JSON. Other values than arrays have none.
pub(super) fn element(array: &str, index: usize) -> Option<&str> {
    let (mut element, mut rest) = split_first(skip(array, '[')?)?;
    for _ in 0..index {
        (element, rest) = split_first(skip(rest, ',')?)?;
    }
    Some(element)
}

/// Returns what follows `punctuation` and the whitespace around it.
fn skip(text: &str, punctuation: char) -> Option<&str> {
    let rest = text.trim_start_matches(WHITESPACE).strip_prefix(punctuation)?;
    Some(rest.trim_start_matches(WHITESPACE))
}

fn split_first(text: &str) -> Option<(&str, &str)> {
    let (IgnoredAny, rest) = parse_first(text)?;
    Some(text.split_at(text.len() - rest.len()))
}

fn parse_first<T: DeserializeOwned>(text: &str) -> Option<(T, &str)> {
    let mut values = Deserializer::from_str(text).into_iter();
    let value = values.next()?.ok()?;
    Some((value, &text[values.byte_offset()..]))
}

#[cfg(test)]
mod tests {
    use serde_json::value::RawValue;

    use super::*;

    const SAMPLE: &str = " {\"a\" : 1.50,\"\\u00e9é\":[ true , {\"k\":\"}\"},-1e3],\t\"o\":{ },\"a\":null }\r";

    /// Compares every text that differs from the sample in one character.
    #[test]
    fn objects_are_those_that_serde_json_accepts() {
        for (at, replaced) in SAMPLE.char_indices() {
            for other in ["", " ", ",", ":", "{", "}", "[", "]", "\"", "\\", "1", "x", "\u{a0}"] {
                for kept_from in [at, at + replaced.len_utf8()] {
                    let text = format!("{}{other}{}", &SAMPLE[..at], &SAMPLE[kept_from..]);
                    let raw = serde_json::from_str::<BTreeMap<String, &RawValue>>(&text).ok();
                    let want = raw.map(|raw| raw.into_iter().map(|(key, value)| (key, value.get())).collect());
                    assert_eq!(object(&text), want, "{text}");
                }
            }
        }
    }

    #[test]
    fn elements_are_counted_from_zero() {
        let array = object(SAMPLE).expect("valid")["éé"];
        let elements = [0, 1, 2, 3, usize::MAX].map(|index| element(array, index));
        assert_eq!(elements, [Some("true"), Some(r#"{"k":"}"}"#), Some("-1e3"), None, None]);
        assert_eq!([element("[]", 0), element("{}", 0), element("\"[1]\"", 0)], [None; 3]);
    }
}
