//! Splices `resourceVersion` and `managedFields` into an object's JSON without parsing it.
//!
//! The resourceVersion is the mod revision of the store key. `managedFields` is often half of an object, and only
//! writers and clients that ask for it need it.
//!
//! Invariant: JSON written here has both at the end of `metadata`, `managedFields` last.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use pintle_api::codec::{RESERVED_KEY, parse_untrusted};
use pintle_api::meta::Meta;
use serde::de::{Deserialize, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::outline::{Outline, are_managers_too_deep};
use crate::limits;

const METADATA: &str = "metadata";
const MANAGERS: &str = "managedFields";
const VERSION: &str = "resourceVersion";
/// Members of `metadata` that are stripped from the JSON.
const LEFT_OUT: [&str; 2] = [VERSION, "selfLink"];
/// Deeper texts than this are left to the parser, which has a limit.
const DEPTH: usize = 100;
/// Objects with more members than this are left to the parser.
const MEMBERS: usize = 100;

/// An object's JSON without `resourceVersion` and `managedFields`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Text {
    pub bytes: Vec<u8>,
    /// From the opening brace of `metadata` to its closing one; empty if the object has none.
    pub metadata: Range<usize>,
}

impl Text {
    /// # Errors
    /// If serde cannot serialize the value.
    pub fn of(object: &Value) -> Result<Self, serde_json::Error> {
        let Value::Object(members) = object else {
            return Ok(Self { bytes: serde_json::to_vec(object)?, metadata: 0..0 });
        };
        let mut text = Self { bytes: Vec::with_capacity(1024), metadata: 0..0 };
        text.bytes.push(b'{');
        for (index, (name, value)) in members.iter().enumerate() {
            text.name(index, name)?;
            match value {
                Value::Object(metadata) if name == METADATA => {
                    let kept = metadata.iter().filter(|(name, _)| !LEFT_OUT.contains(&name.as_str()));
                    text.metadata(kept, |value, out| serde_json::to_writer(out, value))?;
                }
                value => serde_json::to_writer(&mut text.bytes, value)?,
            }
        }
        text.bytes.push(b'}');
        Ok(text)
    }

    /// Writes the name of the member at `index`.
    fn name(&mut self, index: usize, name: &str) -> Result<(), serde_json::Error> {
        if index > 0 {
            self.bytes.push(b',');
        }
        serde_json::to_writer(&mut self.bytes, name)?;
        self.bytes.push(b':');
        Ok(())
    }

    fn metadata<N: AsRef<str>, V>(
        &mut self,
        members: impl Iterator<Item = (N, V)>,
        write: impl Fn(V, &mut Vec<u8>) -> Result<(), serde_json::Error>,
    ) -> Result<(), serde_json::Error> {
        let start = self.bytes.len();
        self.bytes.push(b'{');
        for (index, (name, value)) in members.enumerate() {
            self.name(index, name.as_ref())?;
            write(value, &mut self.bytes)?;
        }
        self.metadata = start..self.bytes.len();
        self.bytes.push(b'}');
        Ok(())
    }

    /// Returns the JSON with `managedFields`, as it is stored.
    pub fn managed(&self, managers: &str) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes.len() + managers.len() + MANAGERS.len() + 4);
        join(&self.bytes, 0, self.metadata.end, managers, &mut out);
        out
    }

    /// Returns the JSON with `resourceVersion`. Revision 0, for an object that was never stored, adds none.
    pub fn versioned(&self, revision: i64) -> Self {
        if revision == 0 || self.metadata.is_empty() {
            return self.clone();
        }
        let mut bytes = Vec::with_capacity(self.bytes.len() + VERSION.len() + 26);
        insert(&self.bytes, 0, self.metadata.end, (VERSION, &format!("\"{revision}\"")), &mut bytes);
        let longer = bytes.len() - self.bytes.len();
        Self { bytes, metadata: self.metadata.start..self.metadata.end + longer }
    }
}

/// Replaces the resourceVersion `from` in `text` with `to`.
pub fn renumbered(text: &[u8], end: usize, from: i64, to: i64) -> Option<(Vec<u8>, usize)> {
    let (head, tail) = text.split_at_checked(end)?;
    let head = head.strip_suffix(format!("\"{from}\"").as_bytes())?;
    let mut out = Vec::with_capacity(text.len() + 20);
    out.extend_from_slice(head);
    out.extend_from_slice(format!("\"{to}\"").as_bytes());
    let end = out.len();
    out.extend_from_slice(tail);
    Some((out, end))
}

/// Appends `text[from..]`, inserting `managers`, unless empty, at `end`, the end of the metadata.
pub fn join(text: &[u8], from: usize, end: usize, managers: &str, out: &mut Vec<u8>) {
    if managers.is_empty() || end <= from {
        return out.extend_from_slice(text.get(from..).unwrap_or_default());
    }
    insert(text, from, end, (MANAGERS, managers), out);
}

fn insert(text: &[u8], from: usize, end: usize, (name, value): (&str, &str), out: &mut Vec<u8>) {
    let (head, tail) = text.split_at_checked(end).unwrap_or((text, b""));
    out.reserve(text.len() + name.len() + value.len() + 4);
    out.extend_from_slice(head.get(from..).unwrap_or_default());
    out.extend_from_slice(if head.ends_with(b"{") { b"\"" } else { b",\"" });
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
    out.extend_from_slice(value.as_bytes());
    out.extend_from_slice(tail);
}

/// A stored object, split into its JSON, its `managedFields` and a tree of the requested fields.
pub struct Read<'t> {
    pub text: Text,
    pub managers: Cow<'t, str>,
    pub tree: Value,
}

/// Reads a stored object. Its tree has names, labels and the fields that `wanted` points to; it may have more.
///
/// # Errors
/// Text that is no JSON object.
pub fn read<'t, 'w>(
    stored: &'t [u8],
    wanted: impl Iterator<Item = &'w str> + Clone,
) -> Result<Read<'t>, serde_json::Error> {
    if is_plain(stored)
        && let Ok(read) = copied(stored, wanted)
    {
        return Ok(read);
    }

    let repaired = without_deep_managers(stored);
    let Value::Object(mut members) = parse_untrusted(repaired.as_deref().unwrap_or(stored))? else {
        return Err(serde::de::Error::custom("expected an object"));
    };
    let metadata = members.get_mut(METADATA).and_then(Value::as_object_mut);
    let managers = metadata.and_then(|metadata| metadata.shift_remove(MANAGERS)).filter(|managers| !managers.is_null());
    let managers = managers.map(|managers| managers.to_string()).unwrap_or_default().into();
    let tree = Value::Object(members);
    if repaired.is_some() {
        let meta = Meta::of(&tree);
        tracing::warn!(namespace = meta.namespace(), name = meta.name(), "ignoring managedFields that are too deep");
    }
    Ok(Read { text: Text::of(&tree)?, managers, tree })
}

/// Replaces `managedFields` by null if they are too deep. Earlier releases stored such objects, which are intact
/// otherwise.
fn without_deep_managers(stored: &[u8]) -> Option<Vec<u8>> {
    if Outline::of(stored).depth <= limits::OBJECT_DEPTH {
        return None;
    }

    // Raw values are skipped without recursion, at any depth.
    let members: BTreeMap<String, &RawValue> = serde_json::from_slice(stored).ok()?;
    let metadata: BTreeMap<String, &RawValue> = serde_json::from_str(members.get(METADATA)?.get()).ok()?;
    let managers = metadata.get(MANAGERS)?.get();
    if !are_managers_too_deep(managers) {
        return None;
    }

    let start = managers.as_ptr().addr() - stored.as_ptr().addr();
    Some([&stored[..start], b"null".as_slice(), &stored[start + managers.len()..]].concat())
}

/// Returns true if `text`, provided that it is valid JSON, can be served verbatim. It must be on one line, which watch
/// clients rely on, and contain nothing that only a full parse would reject.
fn is_plain(text: &[u8]) -> bool {
    let (mut depth, mut at) = (0usize, 0);
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' if text[at + 1..].starts_with(RESERVED_KEY.as_bytes()) => return false,
            b'"' => loop {
                at += 1;
                match text.get(at) {
                    Some(b'\\') if text.get(at + 1) == Some(&b'u') => return false,
                    Some(b'\\') => at += 1,
                    Some(b'"') | None => break,
                    Some(_) => (),
                }
            },
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            b'\n' | b'\r' | b'\t' => return false,
            _ => (),
        }
        if depth > DEPTH {
            return false;
        }
        at += 1;
    }
    true
}

/// Copies the JSON and parses only the `wanted` fields, which are a small part of an object.
fn copied<'t, 'w>(
    stored: &'t [u8],
    wanted: impl Iterator<Item = &'w str> + Clone,
) -> Result<Read<'t>, serde_json::Error> {
    let Members(members) = serde_json::from_slice(stored)?;
    let (mut text, mut tree, mut managers) = (Text::default(), Map::new(), "");
    text.bytes.reserve(stored.len());
    text.bytes.push(b'{');
    for (index, (name, raw)) in members.iter().enumerate() {
        text.name(index, name)?;
        if *name == METADATA {
            let Members(metadata) = serde_json::from_str(raw.get())?;
            managers = metadata.iter().find(|(name, _)| *name == MANAGERS).map_or("", |(_, raw)| raw.get());
            let kept = metadata.iter().filter(|(name, _)| *name != MANAGERS && !LEFT_OUT.contains(name));
            text.metadata(kept.copied(), |raw, out| {
                out.extend_from_slice(raw.get().as_bytes());
                Ok(())
            })?;
            tree.insert(
                METADATA.to_owned(),
                picked(&metadata, |name| ["name", "namespace", "labels"].contains(&name))?,
            );
            continue;
        }
        text.bytes.extend_from_slice(raw.get().as_bytes());
        let mut inside = wanted.clone().filter_map(|pointer| below(pointer, name)).peekable();
        match inside.peek() {
            None => (),
            Some(path) if !path.is_empty() && raw.get().starts_with('{') => {
                let Members(inner) = serde_json::from_str(raw.get())?;
                let field = |field: &str| inside.clone().any(|path| below(path, field).is_some());
                tree.insert((*name).to_owned(), picked(&inner, field)?);
            }
            Some(_) => drop(tree.insert((*name).to_owned(), serde_json::from_str(raw.get())?)),
        }
    }
    text.bytes.push(b'}');
    Ok(Read { text, managers: managers.into(), tree: Value::Object(tree) })
}

/// Returns the rest of `pointer` below the member `name`, if it starts with that member.
fn below<'p>(pointer: &'p str, name: &str) -> Option<&'p str> {
    let rest = pointer.strip_prefix('/')?.strip_prefix(name)?;
    Some(rest).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn picked(members: &[(&str, &RawValue)], wanted: impl Fn(&str) -> bool) -> Result<Value, serde_json::Error> {
    let of = |(name, raw): &(&str, &RawValue)| Ok(((*name).to_owned(), serde_json::from_str(raw.get())?));
    members.iter().filter(|(name, _)| wanted(name)).map(of).collect::<Result<Map<_, _>, _>>().map(Value::Object)
}

/// The unparsed members of a JSON object. Deserialization fails on too many members or on a duplicate.
struct Members<'t>(Vec<(&'t str, &'t RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: serde::Deserializer<'de>>(reader: D) -> Result<Self, D::Error> {
        struct Reader;
        impl<'de> Visitor<'de> for Reader {
            type Value = Members<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
                let mut members: Vec<(&str, &RawValue)> = Vec::with_capacity(16);
                while let Some((name, value)) = map.next_entry()? {
                    if members.len() == MEMBERS || members.iter().any(|(other, _)| *other == name) {
                        return Err(serde::de::Error::custom("left to the parser"));
                    }
                    members.push((name, value));
                }
                Ok(Members(members))
            }
        }
        reader.deserialize_map(Reader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WANTED: [&str; 2] = ["/spec/nodeName", "/type"];

    #[track_caller]
    fn check(stored: &str, copied: bool) {
        let whole: Value = serde_json::from_str(stored).expect("JSON");
        let is_copied = is_plain(stored.as_bytes()) && super::copied(stored.as_bytes(), WANTED.into_iter()).is_ok();
        assert_eq!(is_copied, copied, "{stored}");
        let read = read(stored.as_bytes(), WANTED.into_iter()).expect("an object");
        assert_eq!(read.text, Text::of(&whole_without_managers(&whole)).expect("text"));
        for pointer in ["/metadata/name", "/metadata/labels", "/spec/nodeName", "/type"] {
            assert_eq!(read.tree.pointer(pointer), whole.pointer(pointer), "{stored} {pointer}");
        }
        let again: Value = serde_json::from_slice(&read.text.managed(&read.managers)).expect("JSON");
        assert_eq!(again, whole, "{stored}");
    }

    fn whole_without_managers(whole: &Value) -> Value {
        let mut bare = whole.clone();
        if let Some(metadata) = bare.get_mut(METADATA).and_then(Value::as_object_mut) {
            metadata.shift_remove(MANAGERS);
        }
        bare
    }

    #[test]
    fn managed_fields_are_split_from_object_and_rejoined() {
        let managers = r#"[{"manager":"m","fieldsV1":{"f:a":{}}}]"#;
        check(&format!(r#"{{"kind":"A","metadata":{{"name":"a","managedFields":{managers}}},"spec":{{}}}}"#), true);
        check(r#"{"kind":"A","metadata":{"managedFields":[1]},"type":"a"}"#, true);
        check(r#"{"kind":"A","metadata":{"name":"a","labels":{"a":"b"}},"spec":{"x":[1.5,{}],"nodeName":"n"}}"#, true);
        check(r#"{"kind":"A","metadata":{}}"#, true);
        check(r#"{"managedFields":[1],"spec":[]}"#, true);
        check("{\"a\\\"\":\"\\u001b[0m\"}", false);
        check("{\n  \"kind\": \"A\", \"metadata\": {\"name\": \"a\"}\n}", false);
        check(&format!(r#"{{"a":{}{}}}"#, "[".repeat(110), "]".repeat(110)), false);
        check(&format!(r#"{{"a":1{}}}"#, (0..200).map(|at| format!(r#","b{at}":{at}"#)).collect::<String>()), false);
    }

    #[test]
    fn non_object_json_is_rejected() {
        let deep = format!("{{\"a\":{}{}}}", "[".repeat(200), "]".repeat(200));
        for broken in
            ["", "[]", "{\"metadata\":{\"managedFields\":[}}", "{}{}", "{\"a\":\"\\ud800\"}", "{\"a\":\"", &deep]
        {
            assert!(read(broken.as_bytes(), WANTED.into_iter()).is_err(), "{broken}");
        }
    }

    #[test]
    fn last_duplicate_key_wins() {
        let read = read(br#"{"metadata":{"name":"a"},"type":1,"type":2}"#, WANTED.into_iter()).expect("an object");
        assert_eq!(read.text.bytes, br#"{"metadata":{"name":"a"},"type":2}"#);
    }

    #[test]
    fn resource_version_and_managed_fields_come_last_in_metadata() {
        let text = |object: &str| Text::of(&serde_json::from_str(object).expect("JSON")).expect("text");
        let whole = |text: Text| String::from_utf8(text.versioned(7).managed("[]")).expect("text");
        let named = r#"{"metadata":{"name":"a","resourceVersion":"7","managedFields":[]},"spec":{}}"#;
        assert_eq!(whole(text(r#"{"metadata":{"resourceVersion":"3","name":"a"},"spec":{}}"#)), named);
        assert_eq!(whole(text(r#"{"metadata":{}}"#)), r#"{"metadata":{"resourceVersion":"7","managedFields":[]}}"#);
        assert_eq!(whole(text(r#"{"kind":"A"}"#)), r#"{"kind":"A"}"#);
    }
}
