//! First step of decoding text: bytes into a plain tree, noting keys that occur twice.
//!
//! JSON and YAML share one visitor. Bounds: depth, number of values (I11). The last of several equal keys wins, as in
//! Go.

use std::{cell::Cell, fmt};

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;
use serde_json::{Map, Number, Value};
use serde_saphyr::{Location, Spanned};

use crate::limits;

/// Internal: a member name that serde_json reserves. Its `Value` replaces an object that begins with this member by the
/// JSON in the member's string, and counts its depth from zero. Such an object would read back as something else.
#[doc(hidden)]
pub const RESERVED_KEY: &str = "$serde_json::private::RawValue";

/// A tree and the paths (`spec.ports[0].name`) of its repeated keys.
#[derive(Debug)]
pub(super) struct Raw {
    pub value: Value,
    pub duplicates: Vec<String>,
}

/// Why the bytes cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ParseError {
    #[error("json parse error: {0}")]
    Json(String),
    #[error("error converting YAML to JSON: yaml: {0}")]
    Yaml(String),
}

/// Reads one JSON document; anything but white space after it is an error.
pub(super) fn json(body: &[u8]) -> Result<Raw, ParseError> {
    let notes = Notes::default();
    let mut deserializer = serde_json::Deserializer::from_slice(body);
    let value = Seed { notes: &notes, depth: 0 }
        .deserialize(&mut deserializer)
        .and_then(|value| deserializer.end().map(|()| value))
        .map_err(|error| ParseError::Json(json_text(&error, body)))?;
    Ok(Raw { value, duplicates: notes.duplicates.take() })
}

/// Internal: parses JSON from outside, in place of `serde_json::from_slice::<Value>`, whose depth limit does not hold
/// against [`RESERVED_KEY`]. The caller bounds the size.
///
/// # Errors
/// The text is not JSON, is too deep, or has the reserved key.
#[doc(hidden)]
pub fn parse_untrusted(text: &[u8]) -> Result<Value, serde_json::Error> {
    let notes = Notes { allows_any_size: true, ..Notes::default() };
    let mut deserializer = serde_json::Deserializer::from_slice(text);
    let value = Seed { notes: &notes, depth: 0 }.deserialize(&mut deserializer)?;
    deserializer.end()?;
    Ok(value)
}

/// Upstream's message for the two most common mistakes, and the parser's own for the rest.
fn json_text(error: &serde_json::Error, body: &[u8]) -> String {
    if error.is_eof() {
        return "unexpected end of JSON input".into();
    }
    let text = error.to_string();
    if text.starts_with("expected value") {
        let line = body.split(|b| *b == b'\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
        if let Some(byte) = line.get(error.column().saturating_sub(1)).filter(|b| b.is_ascii_graphic()) {
            return format!("invalid character '{}' looking for beginning of value", char::from(*byte));
        }
    }
    text
}

/// Reads one YAML document.
pub(super) fn yaml(body: &[u8]) -> Result<Raw, ParseError> {
    read_yaml(body, Notes::default())
}

/// The messages of Go's YAML parser about duplicate keys, for a document that [`yaml`] has read. A second pass, because
/// tracking lines is only worth its cost when there are duplicates.
pub(super) fn repeated_in_yaml(body: &[u8]) -> Vec<String> {
    read_yaml(body, Notes { reports_lines: true, ..Notes::default() }).map(|raw| raw.duplicates).unwrap_or_default()
}

fn read_yaml(body: &[u8], notes: Notes) -> Result<Raw, ParseError> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: limits::DEPTH_MAX,
            // The parser also counts keys, and the ends of lists and objects. `Notes` enforces the exact limit.
            max_nodes: 2 * limits::VALUES_MAX + 2,
            max_events: 4 * limits::VALUES_MAX,
            // Aliases may not expand to more text than a body can have.
            max_total_scalar_bytes: limits::BODY_BYTES_MAX,
            // This heuristic would refuse 100 aliases of one anchor.
            enforce_alias_anchor_ratio: false,
            max_aliases: limits::YAML_ALIASES_MAX,
            max_anchors: limits::YAML_ALIASES_MAX,
        },
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins,
        with_snippet: false,
    };
    let text = std::str::from_utf8(body).map_err(|error| ParseError::Yaml(error.to_string()))?;
    let value = serde_saphyr::with_deserializer_from_str_with_options(text, options, |deserializer| {
        Seed { notes: &notes, depth: 0 }.deserialize(deserializer)
    })
    .map_err(|error| ParseError::Yaml(first_line(&error.to_string())))?;
    Ok(Raw { value, duplicates: notes.duplicates.take() })
}

fn first_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().to_owned()
}

/// The state that the visitor collects while it descends.
#[derive(Default)]
struct Notes {
    values: Cell<usize>,
    duplicates: Cell<Vec<String>>,
    /// Report duplicate keys by line rather than by field path. YAML only.
    reports_lines: bool,
    allows_any_size: bool,
}

impl Notes {
    fn count<E: de::Error>(&self) -> Result<(), E> {
        self.values.set(self.values.get() + 1);
        if self.values.get() > limits::VALUES_MAX && !self.allows_any_size {
            return Err(E::custom(format_args!("more than {} values", limits::VALUES_MAX)));
        }
        Ok(())
    }

    fn duplicates(&self) -> usize {
        let list = self.duplicates.take();
        let count = list.len();
        self.duplicates.set(list);
        count
    }

    fn repeated_key(&self, key: &str, location: Location) {
        match self.reports_lines {
            true => self.add_duplicate(&format!("line {}: key {key:?} already set in map", location.line())),
            false => self.add_duplicate(key),
        }
    }

    fn add_duplicate(&self, key: &str) {
        let mut list = self.duplicates.take();
        if list.len() < limits::FIELD_REPORTS_MAX && !list.iter().any(|d| d == key) {
            list.push(key.to_owned());
        }
        self.duplicates.set(list);
    }

    /// The next key, and its location if lines are reported.
    fn key<'de, A: MapAccess<'de>>(&self, access: &mut A) -> Result<Option<(String, Location)>, A::Error> {
        if self.reports_lines {
            return Ok(access.next_key::<Spanned<String>>()?.map(|key| (key.value, key.defined)));
        }
        Ok(access.next_key()?.map(|key| (key, Location::UNKNOWN)))
    }

    /// Prepends `step` to the paths found below it, so that they are relative to its parent.
    fn prefix(&self, from: usize, step: fmt::Arguments<'_>) {
        if self.reports_lines {
            return;
        }
        let mut list = self.duplicates.take();
        for path in list.iter_mut().skip(from) {
            let dot = if path.starts_with('[') { "" } else { "." };
            *path = format!("{step}{dot}{path}");
            if path.len() > limits::FIELD_PATH_MAX {
                let cut = (0..=limits::FIELD_PATH_MAX).rev().find(|at| path.is_char_boundary(*at)).unwrap_or(0);
                path.truncate(cut);
            }
        }
        self.duplicates.set(list);
    }
}

#[derive(Clone, Copy)]
struct Seed<'a> {
    notes: &'a Notes,
    depth: usize,
}

impl<'a> Seed<'a> {
    fn deeper<E: de::Error>(self) -> Result<Seed<'a>, E> {
        if self.depth >= limits::DEPTH_MAX {
            return Err(E::custom("exceeded max depth"));
        }
        Ok(Seed { depth: self.depth + 1, ..self })
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.notes.count()?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Value, E> {
        Number::from_f64(value).map(Value::Number).ok_or_else(|| E::custom("not a finite number"))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let (inner, mut list) = (self.deeper()?, Vec::new());
        loop {
            let before = self.notes.duplicates();
            let Some(value) = access.next_element_seed(inner)? else { return Ok(Value::Array(list)) };
            if self.notes.duplicates() > before {
                self.notes.prefix(before, format_args!("[{}]", list.len()));
            }
            list.push(value);
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let (inner, mut map) = (self.deeper()?, Map::new());
        while let Some((key, location)) = self.notes.key(&mut access)? {
            if key == RESERVED_KEY {
                return Err(de::Error::custom(format_args!("the key {RESERVED_KEY:?} is reserved")));
            }
            let before = self.notes.duplicates();
            let value = access.next_value_seed(inner)?;
            if self.notes.duplicates() > before {
                self.notes.prefix(before, format_args!("{key}"));
            }
            match map.entry(key) {
                Entry::Vacant(entry) => _ = entry.insert(value),
                Entry::Occupied(mut entry) => {
                    self.notes.repeated_key(entry.key(), location);
                    entry.insert(value);
                }
            }
        }
        Ok(Value::Object(map))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_keys_are_noted_with_their_path_and_the_last_wins() {
        let raw = json(br#"{"a":1,"b":[{"c":{"d":1,"d":2}},{}],"a":2}"#).unwrap();
        assert_eq!(raw.duplicates, ["b[0].c.d", "a"]);
        assert_eq!(raw.value["b"][0]["c"]["d"], 2);
        let raw = yaml(b"a: 1\nb:\n- c: {d: 1, d: 2}\na: 2\n").unwrap();
        assert_eq!(raw.duplicates, ["b[0].c.d", "a"]);
        assert_eq!(raw.value["a"], 2);
        let lines = repeated_in_yaml(b"a: 1\nb:\n- c: {d: 1, d: 2}\na: 2\n");
        assert_eq!(lines, ["line 3: key \"d\" already set in map", "line 4: key \"a\" already set in map"]);
    }

    #[test]
    fn broken_text_is_an_error() {
        let text = |body: &[u8]| json(body).unwrap_err().to_string();
        assert_eq!(text(b"{"), "json parse error: unexpected end of JSON input");
        assert_eq!(text(b"{\"a\": x}"), "json parse error: invalid character 'x' looking for beginning of value");
        assert!(json(b"{}x").is_err() && json(b"\"\xff\"").is_err() && json(b"").is_err());
        assert!(yaml(b"a: [").is_err() && yaml(b"a: b: c").is_err() && yaml(b"\xff").is_err());
        assert!(yaml(b"a: 1\n---\nb: 2\n").is_err(), "one document only");
    }

    #[test]
    fn depth_and_size_are_bounded() {
        let deep = [vec![b'['; 100_000], vec![b']'; 100_000]].concat();
        assert!(json(&deep).is_err() && yaml(&deep).is_err());
        let wide = format!("[{}0]", "0,".repeat(limits::VALUES_MAX));
        assert!(json(wide.as_bytes()).is_err());
    }

    #[test]
    fn alias_bombs_are_refused() {
        let mut bomb = String::from("a0: &a0 [x,x,x,x,x,x,x,x,x]\n");
        for i in 1..12 {
            let previous = format!("*a{},", i - 1).repeat(9);
            bomb += &format!("a{i}: &a{i} [{}]\n", previous.trim_end_matches(','));
        }
        assert!(yaml(bomb.as_bytes()).is_err());
    }

    #[test]
    fn the_reserved_key_is_rejected_in_any_spelling() {
        for key in [RESERVED_KEY.to_owned(), RESERVED_KEY.replace('$', "\\u0024")] {
            let text = format!(r#"{{"a": {{"{key}": "[1]"}}}}"#);
            let reinterpreted: Value = serde_json::from_str(&text).expect("JSON");
            assert_eq!(reinterpreted["a"][0], 1, "serde_json no longer reserves this key");

            assert!(json(text.as_bytes()).is_err());
            assert!(yaml(text.as_bytes()).is_err());
            assert!(parse_untrusted(text.as_bytes()).is_err());
        }
    }
}
