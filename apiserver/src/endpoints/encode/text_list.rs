//! Writes a list or table as JSON or YAML, one item at a time. A decoded item can take many times its stored size, so
//! the items of a page must never be in memory together.

use bytes::Bytes;
use pintle_api::codec;
use serde_json::{Map, Value};

use crate::limits;

const ITEM_INDENT: &[u8] = b"\n    ";

/// A list without its items, which go into `field`.
pub(super) struct TextList {
    head: Map<String, Value>,
    field: &'static str,
}

impl TextList {
    /// `empty` is the list without items. `field` is its last field, and not the first in alphabetical order.
    pub(super) fn new(empty: &Value, field: &'static str) -> Self {
        let mut head = empty.as_object().cloned().unwrap_or_default();
        head.shift_remove(field);
        Self { head, field }
    }

    pub(super) fn json(&self, items: impl Iterator<Item = Value>) -> Bytes {
        let mut out = serde_json::to_vec(&self.head).unwrap_or_default();
        out.pop();
        out.extend(format!(",\"{}\":[", self.field).bytes());

        for (index, item) in items.enumerate() {
            if index > 0 {
                out.push(b',');
            }
            out.extend(compact(&item));
        }
        out.extend(b"]}\n");
        out.into()
    }

    pub(super) fn pretty_json(&self, items: impl Iterator<Item = Value>) -> Bytes {
        let mut out = serde_json::to_vec_pretty(&self.head).unwrap_or_default();
        out.truncate(out.len() - "\n}".len());
        out.extend(format!(",\n  \"{}\": [", self.field).bytes());

        for (index, item) in items.enumerate() {
            if index > 0 {
                out.push(b',');
            }
            let mut text = codec::encode_json_pretty(&item);
            let compact = compact(&item);
            if is_inflated(&text, &compact) {
                text = compact.into();
            }

            for line in text.trim_ascii_end().split(|byte| *byte == b'\n') {
                out.extend(ITEM_INDENT);
                out.extend(line);
            }
        }
        out.extend(b"\n  ]\n}\n");
        out.into()
    }

    /// Keys are sorted, as upstream's are. There must be an item.
    pub(super) fn yaml(self, items: impl Iterator<Item = Value>) -> Bytes {
        let (before, after): (Map<_, _>, Map<_, _>) = self.head.into_iter().partition(|(key, _)| **key < *self.field);
        let mut out = codec::encode_yaml(&before.into()).to_vec();
        out.extend(format!("{}:\n", self.field).bytes());

        for item in items {
            let compact = compact(&item);
            let sequence = codec::encode_yaml(&Value::Array(vec![item]));
            // The codec may have fallen back to JSON, which does not continue a block sequence.
            if sequence.starts_with(b"-") && !is_inflated(&sequence, &compact) {
                out.extend_from_slice(&sequence);
            } else {
                out.extend([b"- ", &compact[..], b"\n"].concat());
            }
        }

        if !after.is_empty() {
            out.extend_from_slice(&codec::encode_yaml(&after.into()));
        }
        out.into()
    }
}

fn compact(item: &Value) -> Vec<u8> {
    serde_json::to_vec(item).unwrap_or_default()
}

/// The codec allows each text a fixed amount of indentation, which would add up over the items.
fn is_inflated(indented: &[u8], compact: &[u8]) -> bool {
    indented.len() > compact.len() * limits::LIST_ITEM_GROWTH
}

#[cfg(test)]
mod tests {
    use pintle_api::codec::Encoding;
    use serde_json::json;

    use super::*;

    /// The list as one value, and item by item as JSON, indented JSON and YAML.
    fn encode(field: &'static str, items: &[Value]) -> (Value, [Bytes; 3]) {
        let whole = json!({"kind": "List", "apiVersion": "v1", "metadata": {"resourceVersion": "7"}, field: items});
        let list = TextList::new(&whole, field);
        let items = || items.iter().cloned();
        (whole, [list.json(items()), list.pretty_json(items()), list.yaml(items())])
    }

    #[test]
    fn items_encode_as_they_would_in_one_value() {
        let items = [json!({"b": [1, {"c": []}], "z": "two\nlines\n\n"}), json!({"a": {}, "z": " indented\nno end"})];
        for field in ["items", "rows"] {
            let (whole, [json, pretty, yaml]) = encode(field, &items);
            assert_eq!(json, format!("{whole}\n"));
            assert_eq!(pretty, codec::encode_json_pretty(&whole));
            assert_eq!(codec::parse(Encoding::Yaml, &yaml).ok(), Some(whole));
        }
    }

    #[test]
    fn deep_items_are_not_indented() {
        let deep = |width| (0..40).fold(json!(vec![0; width]), |inner, _| json!({"a": inner}));
        let (whole, [json, pretty, yaml]) = encode("items", &[deep(1000), json!({"a": 1}), deep(60_000)]);

        assert!(pretty.len().max(yaml.len()) < json.len() + 200);
        assert_eq!(codec::parse(Encoding::Json, &pretty).ok().as_ref(), Some(&whole));
        assert_eq!(codec::parse(Encoding::Yaml, &yaml).ok(), Some(whole));
    }
}
