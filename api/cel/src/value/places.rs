//! Whether `Object.spec{...}` and its kin stand where their names say: nothing else checks the types of patches.

use super::{List, Map, Value};
use crate::limits::ERRORS_MAX;

impl Value<'_> {
    /// What is wrong with the names of objects within this one, such as `Object{spec: Object.status{}}`, or within the values of
    /// a list of patches.
    pub fn misplaced(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut begin = |value: &Self| {
            if let Self::Object(object) = value {
                look(value, &object.name, &mut found);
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

/// Lists and maps have no names of their own: what is in them stands where they stand.
fn look(value: &Value<'_>, place: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(object) => {
            if *object.name != *place && found.len() < ERRORS_MAX {
                let wanted = format!("expected {place:?}, which matches field name path from root Object type");
                found.push(format!("unexpected type name {:?}, {wanted}", object.name));
            }
            object.fields.iter().for_each(|(field, value)| look(value, &format!("{place}.{field}"), found));
        }
        Value::List(List::Values(items) | List::Declared(items, _)) => {
            items.iter().for_each(|item| look(item, place, found));
        }
        Value::Map(Map::Values(entries)) => entries.0.values().for_each(|(_, value)| look(value, place, found)),
        _ => (),
    }
}
