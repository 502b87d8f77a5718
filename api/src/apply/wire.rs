//! `FieldsV1`, the serialized form of a set of paths, byte for byte as upstream writes it.
//!
//! Each level is an object with a member per element: `f:name`, `k:{"key":"value"}`, `v:value`, `i:0`. An empty object
//! marks a path that ends there; a `.` member marks one that ends there and also continues.

use std::borrow::Cow;
use std::fmt::{self, Write};

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;

use super::element::{Element, Literal};
use super::set::{Node, Set};
use crate::codec::parse_untrusted;

/// Appends the wire form of `set`.
pub fn encode(set: &Set<'_>, out: &mut String) {
    out.push('{');
    members(set, out, &mut String::new());
    out.push('}');
}

fn members(set: &Set<'_>, out: &mut String, scratch: &mut String) {
    for (index, node) in set.nodes().iter().enumerate() {
        out.push_str(if index == 0 { "\"" } else { ",\"" });
        element(&node.element, out, scratch);
        out.push_str("\":{");
        if node.member && !node.inner.is_empty() {
            out.push_str("\".\":{},");
        }
        members(&node.inner, out, scratch);
        out.push('}');
    }
}

fn element(element: &Element<'_>, out: &mut String, scratch: &mut String) {
    scratch.clear();
    match element {
        Element::Field(name) => {
            out.push_str("f:");
            return escape(name, false, out);
        }
        Element::Index(index) => {
            let _ = write!(out, "i:{index}");
            return;
        }
        Element::Value(value) => {
            out.push_str("v:");
            literal(value, scratch);
        }
        Element::Key(keys) => {
            out.push_str("k:");
            for (index, (name, value)) in keys.iter().enumerate() {
                scratch.push_str(if index == 0 { "{\"" } else { ",\"" });
                escape(name, false, scratch);
                scratch.push_str("\":");
                literal(value, scratch);
            }
            scratch.push_str(if keys.is_empty() { "{}" } else { "}" });
        }
    }
    escape(scratch, false, out);
}

fn literal(value: &Value, out: &mut String) {
    match value {
        Value::String(text) => {
            out.push('"');
            escape(text, true, out);
            out.push('"');
        }
        other => {
            let _ = write!(out, "{other}");
        }
    }
}

/// Appends the content of a JSON string, with the escapes of upstream's encoder. `html` adds the HTML-safe escapes.
pub fn escape(text: &str, html: bool, out: &mut String) {
    let mut kept = 0;
    for (at, character) in text.char_indices() {
        let escaped = match character {
            '"' => "\\\"",
            '\\' => "\\\\",
            '\n' => "\\n",
            '\r' => "\\r",
            '\t' => "\\t",
            '\0'..='\x1f' => "",
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' if html => "",
            _ => continue,
        };
        out.push_str(&text[kept..at]);
        match escaped {
            "" => drop(write!(out, "\\u{:04x}", u32::from(character))),
            escaped => out.push_str(escaped),
        }
        kept = at + character.len_utf8();
    }
    out.push_str(&text[kept..]);
}

/// Parses the wire form. Elements of unknown types are skipped, because a later version may define them.
///
/// # Errors
/// The text is not a JSON object of objects, or has an element that does not parse.
pub fn decode(text: &str) -> Result<Set<'_>, serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_str(text);
    let (set, _) = Level.deserialize(&mut reader)?;
    reader.end()?;
    Ok(set)
}

/// Reads one level, and whether the path that leads to it is in the set.
struct Level;

impl<'de> DeserializeSeed<'de> for Level {
    type Value = (Set<'de>, bool);

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<Self::Value, D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Level {
    type Value = (Set<'de>, bool);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of owned fields")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok((Set::default(), true))
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let (mut nodes, mut member) = (Vec::new(), false);
        while let Some(name) = map.next_key_seed(Name)? {
            if name == "." {
                map.next_value::<IgnoredAny>()?;
                member = true;
                continue;
            }
            match parse(name).map_err(M::Error::custom)? {
                None => drop(map.next_value::<IgnoredAny>()?),
                Some(element) => {
                    let (inner, member) = map.next_value_seed(Level)?;
                    nodes.push(Node { element, member, inner });
                }
            }
        }
        let set = Set::of(nodes);
        // An empty object means the path itself.
        let member = member || set.is_empty();
        Ok((set, member))
    }
}

/// Reads the name of a member, without a copy where it needs none.
struct Name;

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Cow<'de, str>;

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<Self::Value, D::Error> {
        reader.deserialize_str(self)
    }
}

impl<'de> Visitor<'de> for Name {
    type Value = Cow<'de, str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an element of a path")
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(Cow::Borrowed(text))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Cow::Owned(text.to_owned()))
    }
}

fn parse(text: Cow<'_, str>) -> Result<Option<Element<'_>>, String> {
    let Some((kind, rest)) = text.split_at_checked(2).filter(|(kind, _)| kind.ends_with(':')) else {
        return Err(format!("missing colon: {text}"));
    };
    let json = |error: serde_json::Error| error.to_string();
    let element = match kind {
        "f:" => Element::Field(match text {
            Cow::Borrowed(text) => Cow::Borrowed(&text[2..]),
            Cow::Owned(mut text) => {
                text.drain(..2);
                Cow::Owned(text)
            }
        }),
        "v:" => Element::Value(Literal::Owned(Box::new(parse_untrusted(rest.as_bytes()).map_err(json)?))),
        "k:" => {
            let Value::Object(keys) = parse_untrusted(rest.as_bytes()).map_err(json)? else {
                return Err(format!("the keys of a list element are not an object: {rest}"));
            };
            let owned = |(name, value)| (Cow::Owned(name), Literal::Owned(Box::new(value)));
            let mut keys: Vec<(Cow<'_, str>, Literal<'_>)> = keys.into_iter().map(owned).collect();
            keys.sort_by(|(a, _), (b, _)| a.cmp(b));
            Element::Key(keys.into())
        }
        "i:" => Element::Index(rest.parse().map_err(|error: std::num::ParseIntError| error.to_string())?),
        _ => return Ok(None),
    };
    Ok(Some(element))
}
