//! Reading and writing inside objects (`serde_json::Value` trees) by JSON pointer.
//!
//! Every reader treats a missing field, a null and a value of the wrong type alike: as absent. Wrong types are rejected
//! when a body is decoded; later code must not panic because of one.

use serde_json::{Map, Value};

pub type Object = Map<String, Value>;

/// The value at `pointer` (`""` is `value` itself), unless it is missing or null.
pub fn at<'a>(value: &'a Value, pointer: &str) -> Option<&'a Value> {
    find(value, pointer).filter(|found| !found.is_null())
}

/// The value at `pointer`, null included: [`Value::pointer`] without two new strings for every step. One write looks at
/// hundreds of fields.
pub fn find<'a>(value: &'a Value, pointer: &str) -> Option<&'a Value> {
    if pointer.is_empty() {
        return Some(value);
    }
    if pointer.as_bytes().contains(&b'~') {
        return value.pointer(pointer);
    }
    let (mut found, mut rest) = (value, pointer.strip_prefix('/'));
    while let Some(path) = rest {
        let end = path.bytes().position(|byte| byte == b'/');
        let name = &path[..end.unwrap_or(path.len())];
        found = match found {
            Value::Object(members) => member(members, name)?,
            Value::Array(_) => return value.pointer(pointer),
            _ => return None,
        };
        rest = end.map(|end| &path[end + 1..]);
    }
    pointer.starts_with('/').then_some(found)
}

/// Up to this many members, a linear search is faster than hashing the name. Most names differ in length.
const FEW_MEMBERS: usize = 24;

/// Like [`Value::get`], but faster for the objects of the API.
pub(crate) fn get<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    member(value.as_object()?, name)
}

pub(crate) fn get_mut<'a>(value: &'a mut Value, name: &str) -> Option<&'a mut Value> {
    let members = value.as_object_mut()?;
    match members.len() {
        0..=FEW_MEMBERS => members.iter_mut().find_map(|(other, value)| (other == name).then_some(value)),
        _ => members.get_mut(name),
    }
}

pub(crate) fn member<'a>(members: &'a Object, name: &str) -> Option<&'a Value> {
    match members.len() {
        0..=FEW_MEMBERS => members.iter().find_map(|(other, value)| (other == name).then_some(value)),
        _ => members.get(name),
    }
}

/// The string at `pointer`, or `""`.
pub fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    at(value, pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The string at `pointer` if it is there and not empty.
pub fn some_text<'a>(value: &'a Value, pointer: &str) -> Option<&'a str> {
    Some(text(value, pointer)).filter(|found| !found.is_empty())
}

pub fn int(value: &Value, pointer: &str) -> Option<i64> {
    at(value, pointer).and_then(Value::as_i64)
}

pub fn flag(value: &Value, pointer: &str) -> bool {
    at(value, pointer).and_then(Value::as_bool).unwrap_or_default()
}

pub fn list<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    at(value, pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

pub fn map<'a>(value: &'a Value, pointer: &str) -> Option<&'a Object> {
    at(value, pointer).and_then(Value::as_object)
}

/// The entries of the object at `pointer`; none if it is absent.
pub fn entries<'a>(value: &'a Value, pointer: &str) -> impl Iterator<Item = (&'a str, &'a Value)> {
    map(value, pointer).into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

/// The elements of the list at `pointer`, to be changed in place.
pub fn list_mut<'a>(value: &'a mut Value, pointer: &str) -> &'a mut [Value] {
    // `pointer_mut` allocates for each step, and most lists are absent.
    if list(value, pointer).is_empty() {
        return &mut [];
    }
    value.pointer_mut(pointer).and_then(Value::as_array_mut).map(Vec::as_mut_slice).unwrap_or_default()
}

/// The child object `key` of `value`, made if it is not there. `None` only if `value` is not an object.
pub fn object<'a>(value: &'a mut Value, key: &str) -> Option<&'a mut Value> {
    if !get(value, key).is_some_and(Value::is_object) {
        set(value, key, Object::new());
    }
    get_mut(value, key)
}

/// Sets `key` of `value` unless it has a value already.
pub fn set_default(value: &mut Value, key: &str, default: impl Into<Value>) {
    if let Some(object) = value.as_object_mut()
        && member(object, key).is_none_or(Value::is_null)
    {
        object.insert(key.to_owned(), default.into());
    }
}

/// Sets `key` of `value`.
pub fn set(value: &mut Value, key: &str, new: impl Into<Value>) {
    if let Some(object) = value.as_object_mut() {
        object.insert(key.to_owned(), new.into());
    }
}

/// Removes `key` of `value`, keeping the order of the others.
pub fn remove(value: &mut Value, key: &str) -> Option<Value> {
    get(value, key)?;
    value.as_object_mut()?.shift_remove(key)
}

/// Fields that are maps with user-defined keys. An entry with an empty value counts, as in
/// `node-role.kubernetes.io/worker: ""`.
const MAPS: [&str; 5] = ["labels", "annotations", "matchLabels", "nodeSelector", "selector"];

/// Whether two fields are semantically equal. Absent, null, `""`, `{}` and `[]` all mean "not set", except as entries
/// of maps such as labels. The order of keys is ignored.
pub fn same(left: Option<&Value>, right: Option<&Value>) -> bool {
    same_as(left, right, false)
}

/// Like [`same`] for the field `key` of two objects, which may be a map such as `nodeSelector`.
pub(crate) fn same_field(left: &Value, right: &Value, key: &str) -> bool {
    same_as(left.get(key), right.get(key), MAPS.contains(&key))
}

fn same_as(left: Option<&Value>, right: Option<&Value>, is_map: bool) -> bool {
    match (left.filter(|v| !is_unset(v, is_map)), right.filter(|v| !is_unset(v, is_map))) {
        (None, None) => true,
        (Some(Value::Object(left)), Some(Value::Object(right))) => {
            let mut keys = left.keys().chain(right.keys().filter(|key| !left.contains_key(*key)));
            keys.all(|key| match (left.get(key), right.get(key)) {
                (a, b) if is_map && a.into_iter().chain(b).any(Value::is_string) => a == b,
                (a, b) => same_as(a, b, MAPS.contains(&key.as_str())),
            })
        }
        (Some(Value::Array(left)), Some(Value::Array(right))) => {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| same(Some(left), Some(right)))
        }
        (left, right) => left == right,
    }
}

fn is_unset(value: &Value, is_map: bool) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields
            .iter()
            .all(|(key, value)| !(is_map && value.is_string()) && is_unset(value, MAPS.contains(&key.as_str()))),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_label_with_an_empty_value_is_a_label() {
        assert!(!same(Some(&json!({"matchLabels": {"a": ""}})), None));
        let spec = |selector: Value| json!({"hostname": "", "nodeSelector": selector});
        assert!(!same(Some(&spec(json!({"a": "1", "role": ""}))), Some(&spec(json!({"a": "1"})))));
        assert!(same(Some(&spec(json!({"role": ""}))), Some(&json!({"nodeSelector": {"role": ""}}))));
        assert!(same(Some(&spec(json!({}))), None) && same(Some(&json!({"selector": {"matchLabels": {}}})), None));
    }

    #[test]
    fn wrong_types_read_as_absent() {
        let value = json!({"spec": {"replicas": "three", "paused": null, "list": {}}});
        assert_eq!(int(&value, "/spec/replicas"), None);
        assert!(!flag(&value, "/spec/paused"));
        assert!(list(&value, "/spec/list").is_empty());
        assert_eq!(text(&value, "/spec/replicas"), "three");
    }

    #[test]
    fn pointers_lead_where_those_of_serde_do() {
        let value = json!({"a": {"b": [{"c": 1}, null], "": 2, "x/y": 3, "m~n": 4}, "t": "text"});
        let pointers = [
            "", "/", "a", "/a", "/a/", "/a/b", "/a/b/0/c", "/a/b/1", "/a/b/2", "/a/b/00", "/a/b/+0", "/a/x~1y",
            "/a/m~0n", "/a/m~n", "/t/0", "/t/", "/none/a", "a/b", "//",
        ];
        for pointer in pointers {
            assert_eq!(find(&value, pointer), value.pointer(pointer), "{pointer:?}");
        }
    }

    #[test]
    fn unset_forms_are_the_same() {
        assert!(same(Some(&json!({"a": {}, "b": "", "c": [1]})), Some(&json!({"c": [1], "d": null}))));
        assert!(!same(Some(&json!({"a": 1})), Some(&json!({"a": 2}))));
        assert!(!same(Some(&json!({"a": false})), Some(&json!({}))));
    }
}
