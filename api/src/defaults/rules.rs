//! The language of the default tables: a path, and the value to set there if the request omitted it.
//!
//! A path is keys between slashes. `*` enters every element of a list; a key with `+` is created as an object if it is
//! missing; any other missing key ends the rule without effect. Null counts as missing.

use serde_json::{Value, json};

use crate::tree;

/// A default value.
#[derive(Clone, Copy, Debug)]
pub(super) enum To {
    /// For a plain string, in which Go cannot distinguish empty from unset.
    Text(&'static str),
    /// For a pointer to a string. An empty one stays, and validation rejects it.
    OptionalText(&'static str),
    /// For a plain number, in which Go cannot distinguish zero from unset.
    NonZero(i64),
    /// For a pointer to a number.
    Int(i64),
    Flag(bool),
    /// A list of one string.
    One(&'static str),
    /// `{}`
    Empty,
}

impl To {
    fn value(self) -> Value {
        match self {
            Self::Text(text) | Self::OptionalText(text) => Value::from(text),
            Self::Int(number) | Self::NonZero(number) => Value::from(number),
            Self::Flag(flag) => Value::from(flag),
            Self::One(text) => json!([text]),
            Self::Empty => json!({}),
        }
    }
}

pub(super) type Rules = &'static [(&'static str, To)];

/// Applies `rules` below `object`.
pub(super) fn apply(object: &mut Value, rules: Rules) {
    for (path, to) in rules {
        apply_one(object, path, *to);
    }
}

fn apply_one(value: &mut Value, path: &str, to: To) {
    let Some((head, rest)) = path.split_once('/') else {
        match (to, value.get(path)) {
            (To::Text(_), Some(found)) if found == "" => tree::set(value, path, to.value()),
            (To::NonZero(_), Some(found)) if found == 0 => tree::set(value, path, to.value()),
            _ => tree::set_default(value, path, to.value()),
        }
        return;
    };
    if head == "*" {
        for item in value.as_array_mut().into_iter().flatten() {
            apply_one(item, rest, to);
        }
    } else if let Some(key) = head.strip_suffix('+') {
        if let Some(child) = tree::object(value, key) {
            apply_one(child, rest, to);
        }
    } else if let Some(child) = value.get_mut(head).filter(|child| !child.is_null()) {
        apply_one(child, rest, to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_fill_only_what_is_missing() {
        let mut object = json!({"list": [{"a": 1}, {}], "empty": {"text": ""}});
        const RULES: Rules = &[
            ("list/*/a", To::Int(7)),
            ("made+/b", To::Flag(true)),
            ("absent/c", To::Empty),
            ("empty/text", To::Text("x")),
        ];
        apply(&mut object, RULES);
        assert_eq!(object, json!({"list": [{"a": 1}, {"a": 7}], "empty": {"text": "x"}, "made": {"b": true}}));
    }
}
