//! Checks that type names such as `Object.spec{...}` match their position in a patch. Nothing else checks the types of
//! patches.

use super::{List, Map, Value};
use crate::limits::ERRORS_MAX;

impl Value<'_> {
    /// Returns an error for each nested object whose type name does not match its position, such as
    /// `Object{spec: Object.status{}}`. Also checks the values of a list of JSON patches.
    pub fn misplaced(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut begin = |value: &Self| {
            if let Self::Object(object) = value {
                check_names(value, &object.name, &mut found);
            }
        };
        match self {
            Self::List(List::Values(patches)) => {
                let patches =
                    patches.iter().filter_map(|patch| if let Self::Object(one) = patch { Some(one) } else { None });
                patches.flat_map(|patch| &patch.fields).for_each(|(_, value)| begin(value));
            }
            value => begin(value),
        }
        found
    }
}

/// Lists and maps have no type names, so their elements have the path of the list or map.
fn check_names(value: &Value<'_>, path: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(object) => {
            if *object.name != *path && found.len() < ERRORS_MAX {
                let wanted = format!("expected {path:?}, which matches field name path from root Object type");
                found.push(format!("unexpected type name {:?}, {wanted}", object.name));
            }
            object.fields.iter().for_each(|(field, value)| check_names(value, &format!("{path}.{field}"), found));
        }
        Value::List(List::Values(items) | List::Declared(items, _)) => {
            items.iter().for_each(|item| check_names(item, path, found));
        }
        Value::Map(Map::Values(entries)) => entries.0.values().for_each(|(_, value)| check_names(value, path, found)),
        _ => (),
    }
}
