//! The labels and selectable fields of a cached object, for label and field selectors.
//!
//! They are held in one allocation. A kind may have a hundred thousand objects, and as a tree these few fields would
//! take more memory than the object's JSON.

use std::sync::LazyLock;

use pintle_api::kinds::{KINDS, Kind};
use pintle_api::selector::fields;
use pintle_api::tree;
use serde_json::Value;

/// Event fields whose names differ between `events.k8s.io` and the storage version.
const RENAMED: [(&str, &str); 2] =
    [("/regarding/", "/involvedObject/"), ("/reportingController", "/reportingComponent")];

/// The selectable fields of all kinds, in order. Written out, the pointers of an Event are longer than their values.
static POINTERS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let mut all: Vec<_> = KINDS.iter().flat_map(|kind| fields::pointers(kind)).collect();
    all.sort_unstable();
    all.dedup();
    all
});

/// Stands for a length that follows in four bytes.
const LONG: u8 = u8::MAX;

/// Alternating names and values, each prefixed with its length. A field's name is its [`code`] or its JSON pointer,
/// which starts with `/` and so cannot clash with a label.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Selected(Box<[u8]>);

impl Selected {
    pub fn of(kind: Option<&Kind>, object: &Value) -> Self {
        let mut out = Vec::new();
        for pointer in kind.into_iter().flat_map(fields::pointers) {
            if let Some(found) = tree::at(object, pointer) {
                put(pointer, found, &mut out);
            }
        }
        for (name, value) in tree::entries(object, "/metadata/labels").filter(|(name, _)| !name.starts_with('/')) {
            put(name, value, &mut out);
        }
        Self(out.into())
    }

    pub fn label(&self, name: &str) -> Option<&str> {
        self.find(name)
    }

    /// The text of a field; none if it is absent or empty.
    pub fn field(&self, pointer: &str) -> Option<&str> {
        self.find(pointer).or_else(|| {
            let renamed = |(other, stored): &(&str, &str)| Some(format!("{stored}{}", pointer.strip_prefix(other)?));
            self.find(&RENAMED.iter().find_map(renamed)?)
        })
    }

    fn find(&self, name: &str) -> Option<&str> {
        let (mut rest, code) = (&*self.0, code(name));
        let name = code.as_ref().map_or(name.as_bytes(), |code| code);
        loop {
            let (found, value, behind) = pair(rest)?;
            if found == name {
                return std::str::from_utf8(value).ok();
            }
            rest = behind;
        }
    }
}

/// Appends a value: a list or an object by its members, each with a name of its own.
fn put(name: &str, value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Null => (),
        Value::String(text) => push(name, text, out),
        Value::Array(items) => items.iter().enumerate().for_each(|(at, item)| put(&format!("{name}/{at}"), item, out)),
        Value::Object(members) => members.iter().for_each(|(member, item)| put(&format!("{name}/{member}"), item, out)),
        Value::Bool(_) | Value::Number(_) => push(name, &value.to_string(), out),
    }
}

fn push(name: &str, text: &str, out: &mut Vec<u8>) {
    // An empty field is the same as an absent one, but a label with an empty value exists.
    if text.is_empty() && name.starts_with('/') {
        return;
    }
    let code = code(name);
    for part in [code.as_ref().map_or(name.as_bytes(), |code| code), text.as_bytes()] {
        let Ok(length) = u32::try_from(part.len()) else { return };
        let short = u8::try_from(length).unwrap_or(LONG);
        out.push(short);
        if short == LONG {
            out.extend_from_slice(&length.to_le_bytes());
        }
        out.extend_from_slice(part);
    }
}

/// Returns the one-byte code of one of [`POINTERS`]. The byte is invalid UTF-8, so it cannot clash with a name.
fn code(name: &str) -> Option<[u8; 1]> {
    let index = name.starts_with('/').then(|| POINTERS.binary_search(&name).ok())??;
    Some([u8::try_from(0x80 + index).ok()?])
}

fn pair(rest: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (name, rest) = part(rest)?;
    let (value, rest) = part(rest)?;
    Some((name, value, rest))
}

fn part(rest: &[u8]) -> Option<(&[u8], &[u8])> {
    match rest.split_first()? {
        (&LONG, rest) => {
            let (length, rest) = rest.split_first_chunk()?;
            rest.split_at_checked(u32::from_le_bytes(*length) as usize)
        }
        (length, rest) => rest.split_at_checked(usize::from(*length)),
    }
}

#[cfg(test)]
mod tests {
    use pintle_api::kinds;
    use pintle_api::selector::Fields;
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_match_same_as_on_full_object() {
        let pod = json!({"metadata": {"labels": {"app": "web", "empty": "", "a.b/c": "d"}},
            "spec": {"nodeName": "n1", "hostNetwork": true, "restartPolicy": ""},
            "status": {"podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]}});
        let kind = kinds::by_gvk("", "v1", "Pod").expect("served");
        let selected = Selected::of(Some(kind), &pod);
        let labels = ["app", "empty", "a.b/c", "b"].map(|name| selected.label(name));
        assert_eq!(labels, [Some("web"), Some(""), Some("d"), None]);
        for (text, holds) in [
            ("spec.nodeName=n1,spec.hostNetwork=true,status.podIPs=fd00::1", true),
            ("status.podIPs=fd00::2", false),
            ("spec.restartPolicy=,status.phase=", true),
            ("spec.nodeName!=n1", false),
        ] {
            let fields = Fields::parse(kind, text).expect("a selector");
            assert_eq!(
                [fields.matches(&pod), fields.holds_for(|at| selected.field(at).map(Into::into))],
                [holds; 2],
                "{text}"
            );
        }
    }

    #[test]
    fn names_and_values_can_have_any_length() {
        let texts = [1, 254, 255, 256, 70_000].map(|length| "x".repeat(length));
        let labels: serde_json::Map<_, _> = texts.iter().map(|text| (text.clone(), json!(text))).collect();
        let selected = Selected::of(None, &json!({"metadata": {"labels": labels}}));
        assert!(texts.iter().all(|text| selected.label(text) == Some(text)));
    }

    #[test]
    fn events_are_selected_by_field_names_of_both_api_groups() {
        let event = json!({"metadata": {}, "reason": "Started", "reportingComponent": "agent", "count": 3,
            "involvedObject": {"kind": "Pod", "name": "a"}, "source": {}});
        let stored = Selected::of(kinds::by_gvk("", "v1", "Event").map(|kind| &**kind), &event);
        let kind = kinds::by_gvk("events.k8s.io", "v1", "Event").expect("served");
        for text in [
            "regarding.name=a,regarding.kind=Pod",
            "reportingController=agent",
            "source=agent",
            "involvedObject.name=a",
        ] {
            let fields = Fields::parse(kind, text).expect("a selector");
            assert!(fields.holds_for(|at| stored.field(at).map(Into::into)), "{text}");
        }
        assert!(stored.0.len() < 60, "{}", stored.0.len());
    }
}
