//! JSON patch (RFC 6902) as Kubernetes applies it. The number of operations, the bytes that `copy` adds and the list
//! elements shifted are bounded. So is the depth after every operation, because trees are copied and freed recursively.
//!
//! Clients rely on Kubernetes' deviations from the RFC: a missing member equals `null` in a test (kube-rs adds the
//! first finalizer that way), `replace` creates a missing member, and negative indices count from the end of a list.

use std::borrow::Cow;

use serde_json::Value;

use super::{PatchError, malformed};
use crate::codec::{is_deeper_than, json_kind};
use crate::limits;
use crate::tree::Object;

/// Applies `patch`, an array of operations, to `document`.
/// # Errors
/// Malformed patches, more than [`limits::JSON_PATCH_OPERATIONS`] operations, operations that do not fit the document.
pub fn json(mut document: Value, patch: &Value) -> Result<Value, PatchError> {
    let Value::Array(items) = patch else { return Err(wrong_type(patch, "value", "[]handlers.jsonPatchOp")) };
    if items.len() > limits::JSON_PATCH_OPERATIONS {
        return Err(PatchError::TooManyOperations { limit: limits::JSON_PATCH_OPERATIONS, got: items.len() });
    }
    let operations = items.iter().map(Operation::read).collect::<Result<Vec<_>, _>>()?;
    let mut work = Work::default();
    for operation in operations {
        operation.apply(&mut document, &mut work)?;
    }
    Ok(document)
}

struct Operation<'a> {
    kind: &'a str,
    path: Option<&'a str>,
    from: Option<&'a str>,
    value: Option<&'a Value>,
}

impl<'a> Operation<'a> {
    fn read(item: &'a Value) -> Result<Self, PatchError> {
        let fields = match item {
            Value::Object(fields) => fields,
            other => return Err(wrong_type(other, "value", "handlers.jsonPatchOp")),
        };
        let text = |name: &str| match fields.get(name) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) => Ok(Some(text.as_str())),
            Some(other) => Err(wrong_type(other, &format!("struct field jsonPatchOp.{name}"), "string")),
        };
        let kind = text("op")?.unwrap_or("unknown");
        Ok(Self { kind, path: text("path")?, from: text("from")?, value: fields.get("value") })
    }

    fn path(&self) -> Result<&'a str, PatchError> {
        let kind = self.kind;
        self.path.ok_or_else(|| refused(format!("{kind} operation failed to decode path: {MISSING}")))
    }

    fn from(&self) -> Result<&'a str, PatchError> {
        let kind = self.kind;
        self.from.ok_or_else(|| refused(format!("{kind} operation failed to decode from: {MISSING}")))
    }

    fn value(&self) -> Value {
        self.value.cloned().unwrap_or_default()
    }

    /// The container of the value at `path`, and its key there. `role` names which of the operation's paths it is, for
    /// messages.
    fn find<'d>(&self, document: &'d mut Value, path: &str, role: &str) -> Result<(Container<'d>, String), PatchError> {
        container(document, path).ok_or_else(|| {
            let position = match self.kind {
                "add" | "remove" => format!("doc is missing path: \"{path}\""),
                "test" => format!("is missing path: {path}"),
                _ => format!("doc is missing {role}path: {path}"),
            };
            refused(format!("{} operation does not apply: {position}: {MISSING}", self.kind))
        })
    }

    fn apply(&self, document: &mut Value, work: &mut Work) -> Result<(), PatchError> {
        match self.kind {
            "add" => {
                let path = self.path()?;
                let (mut holder, key) = self.find(document, path, "")?;
                let value = self.value();
                check_depth(path, &value)?;
                holder.add(&key, value, work).map_err(|error| at("add", path, error))
            }
            "remove" => {
                let path = self.path()?;
                let (mut holder, key) = self.find(document, path, "")?;
                holder.remove(&key, work).map(drop).map_err(|error| at("remove", path, error))
            }
            "replace" => self.replace(document),
            "move" => {
                let (from, path) = (self.from()?, self.path()?);
                let (mut holder, key) = self.find(document, from, "from ")?;
                let value = holder.remove(&key, work).map_err(|error| at("move", &key, error))?;
                let (mut holder, key) = self.find(document, path, "destination ")?;
                if depth_of(path) > depth_of(from) {
                    // The check visits every value, and a patch can move a large tree up and down thousands of times.
                    work.shift(count_values(&value))?;
                    check_depth(path, &value)?;
                }
                holder.add(&key, value, work).map_err(|error| at("move", path, error))
            }
            "copy" => {
                let (from, path) = (self.from()?, self.path()?);
                let (mut holder, key) = self.find(document, from, "from ")?;
                let value = holder.get(&key).map_err(|error| at("copy", from, error))?.cloned().unwrap_or_default();
                let (mut holder, key) = self.find(document, path, "destination ")?;
                check_depth(path, &value)?;
                work.copy(&value)?;
                holder.add(&key, value, work).map_err(|error| at("copy", path, error))
            }
            "test" => self.test(document),
            other => Err(refused(format!("Unexpected kind: {other}"))),
        }
    }

    fn replace(&self, document: &mut Value) -> Result<(), PatchError> {
        let path = self.path()?;
        check_depth(path, self.value.unwrap_or(&Value::Null))?;
        if path.is_empty() {
            let value = self.value();
            if !value.is_object() && !value.is_array() {
                return Err(refused("replace operation value must be object or array"));
            }
            *document = value;
            return Ok(());
        }
        let (mut holder, key) = self.find(document, path, "")?;
        if holder.get(&key).is_err() {
            return Err(refused(format!("replace operation does not apply: doc is missing key: {path}: {MISSING}")));
        }
        match &mut holder {
            Container::Map(map) => drop(map.insert(key, self.value())),
            Container::List(list) => {
                let position = index(&key, list.len(), list.len())?;
                list[position] = self.value();
            }
        }
        Ok(())
    }

    fn test(&self, document: &mut Value) -> Result<(), PatchError> {
        let path = self.path()?;
        let wanted = self.value.unwrap_or(&Value::Null);
        let equal = if path.is_empty() {
            document == wanted
        } else {
            let (mut holder, key) = self.find(document, path, "")?;
            holder.get(&key).map_err(|error| at("test", path, error))?.unwrap_or(&Value::Null) == wanted
        };
        if equal { Ok(()) } else { Err(PatchError::TestFailed(format!("testing value {path} failed: test failed"))) }
    }
}

/// Fails if `value` at `path` would make the document too deep.
fn check_depth(path: &str, value: &Value) -> Result<(), PatchError> {
    if is_deeper_than(value, limits::DEPTH_MAX.saturating_sub(depth_of(path))) {
        return Err(refused(format!("the patch nests the object more than {} levels deep", limits::DEPTH_MAX)));
    }
    Ok(())
}

/// The number of lists and objects around the value at `path`.
fn depth_of(path: &str) -> usize {
    path.matches('/').count()
}

fn count_values(value: &Value) -> usize {
    let nested: usize = match value {
        Value::Array(list) => list.iter().map(count_values).sum(),
        Value::Object(map) => map.values().map(count_values).sum(),
        _ => 0,
    };
    nested + 1
}

/// The suffix of messages about a missing value.
const MISSING: &str = "missing value";

fn refused(text: impl Into<String>) -> PatchError {
    PatchError::Unprocessable(text.into())
}

/// Adds the operation and path to an error.
fn at(kind: &str, path: &str, error: PatchError) -> PatchError {
    match error {
        PatchError::Unprocessable(why) => refused(format!("error in {kind} for path: '{path}': {why}")),
        other => other,
    }
}

fn wrong_type(got: &Value, position: &str, wanted: &str) -> PatchError {
    let got = json_kind(got);
    malformed(format!("error decoding patch: json: cannot unmarshal {got} into Go {position} of type {wanted}"))
}

/// The accumulated cost of one patch's operations.
#[derive(Default)]
struct Work {
    shifted: usize,
    copied: usize,
    copied_values: usize,
}

impl Work {
    /// Counts list elements that shift by one position, and values that move to a deeper level.
    fn shift(&mut self, elements: usize) -> Result<(), PatchError> {
        self.shifted = self.shifted.saturating_add(elements);
        if self.shifted > limits::JSON_PATCH_SHIFTS {
            return Err(PatchError::TooMuchWork { limit: limits::JSON_PATCH_SHIFTS });
        }
        Ok(())
    }

    fn copy(&mut self, value: &Value) -> Result<(), PatchError> {
        self.copied += value.to_string().len();
        if self.copied > limits::JSON_PATCH_COPY_BYTES {
            return Err(refused(format!(
                "Unable to complete the copy, the accumulated size increase of copy is {}, exceeding the limit {}",
                self.copied,
                limits::JSON_PATCH_COPY_BYTES
            )));
        }

        // A value takes far more memory than its text.
        self.copied_values += count_values(value);
        if self.copied_values > limits::VALUES_MAX {
            return Err(refused(format!("the patch copies more than {} values", limits::VALUES_MAX)));
        }
        Ok(())
    }
}

enum Container<'a> {
    Map(&'a mut Object),
    List(&'a mut Vec<Value>),
}

/// The container of the value at `path`, and its key there. Text before the first slash is ignored.
fn container<'a>(document: &'a mut Value, path: &str) -> Option<(Container<'a>, String)> {
    let (_, names) = path.split_once('/')?;
    let (parents, key) = match names.rsplit_once('/') {
        Some((parents, key)) => (Some(parents), key),
        None => (None, names),
    };
    let mut found = document;
    for name in parents.into_iter().flat_map(|parents| parents.split('/')) {
        found = match found {
            Value::Object(map) => map.get_mut(&*unescape(name))?,
            Value::Array(list) => {
                let position = index(&unescape(name), list.len(), list.len()).ok()?;
                &mut list[position]
            }
            _ => return None,
        };
    }
    let holder = match found {
        Value::Object(map) => Container::Map(map),
        Value::Array(list) => Container::List(list),
        _ => return None,
    };
    Some((holder, unescape(key).into_owned()))
}

fn unescape(name: &str) -> Cow<'_, str> {
    if name.contains('~') { name.replace("~1", "/").replace("~0", "~").into() } else { name.into() }
}

/// The list index that `key` names, which must be below `end`. A negative one counts back from `length`.
fn index(key: &str, length: usize, end: usize) -> Result<usize, PatchError> {
    let number: i64 = key.parse().map_err(|_| refused(format!("strconv.Atoi: parsing {key:?}: invalid syntax")))?;
    let position =
        if number < 0 { length.checked_sub(number.unsigned_abs() as usize) } else { usize::try_from(number).ok() };
    position
        .filter(|position| *position < end)
        .ok_or_else(|| refused(format!("Unable to access invalid index: {number}: invalid index referenced")))
}

impl Container<'_> {
    /// `None` for a member that is missing.
    fn get(&mut self, key: &str) -> Result<Option<&Value>, PatchError> {
        match self {
            Self::Map(map) => Ok(map.get(key)),
            Self::List(list) => index(key, list.len(), list.len()).map(|position| list.get(position)),
        }
    }

    fn add(&mut self, key: &str, value: Value, work: &mut Work) -> Result<(), PatchError> {
        match self {
            Self::Map(map) => drop(map.insert(key.to_owned(), value)),
            Self::List(list) if key == "-" => list.push(value),
            Self::List(list) => {
                // When adding, -1 is the position after the last element.
                let position = index(key, list.len() + 1, list.len() + 1)?;
                work.shift(list.len() - position)?;
                list.insert(position, value);
            }
        }
        Ok(())
    }

    fn remove(&mut self, key: &str, work: &mut Work) -> Result<Value, PatchError> {
        match self {
            Self::Map(map) => {
                map.remove(key).ok_or_else(|| refused(format!("Unable to remove nonexistent key: {key}: {MISSING}")))
            }
            Self::List(list) => {
                let position = index(key, list.len(), list.len())?;
                work.shift(list.len() - position)?;
                Ok(list.remove(position))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json as j;

    #[track_caller]
    fn check(document: Value, patch: Value, want: Value) {
        assert_eq!(json(document, &patch), Ok(want));
    }

    #[test]
    fn operations() {
        check(j!({"a": 1}), j!([{"op": "add", "path": "/b", "value": [1]}]), j!({"a": 1, "b": [1]}));
        check(j!({"a": [1, 2]}), j!([{"op": "add", "path": "/a/-", "value": 3}]), j!({"a": [1, 2, 3]}));
        check(j!({"a": [1, 2]}), j!([{"op": "remove", "path": "/a/0"}]), j!({"a": [2]}));
        check(
            j!({"a": {"x/y": 1}}),
            j!([{"op": "test", "path": "/a/x~1y", "value": 1}, {"op": "replace", "path": "/a/x~1y", "value": 2}]),
            j!({"a": {"x/y": 2}}),
        );
        check(j!({"a": 1}), j!([{"op": "move", "from": "/a", "path": "/b"}]), j!({"b": 1}));
    }

    #[test]
    fn kubernetes_own_readings_of_the_rfc() {
        // How kube-rs adds the first finalizer.
        let first = j!([{"op": "test", "path": "/metadata/finalizers", "value": null},
            {"op": "add", "path": "/metadata/finalizers", "value": ["x/y"]}]);
        check(j!({"metadata": {}}), first.clone(), j!({"metadata": {"finalizers": ["x/y"]}}));
        assert!(json(j!({"metadata": {"finalizers": []}}), &first).is_err());
        check(j!({"a": {}}), j!([{"op": "replace", "path": "/a/b", "value": 1}]), j!({"a": {"b": 1}}));
        check(j!([1, 2, 3]), j!([{"op": "remove", "path": "/-1"}]), j!([1, 2]));
        check(j!([1, 2]), j!([{"op": "add", "path": "/-1", "value": 3}]), j!([1, 2, 3]));
        check(j!({"a": 1}), j!([{"op": "copy", "from": "/b", "path": "/c"}]), j!({"a": 1, "c": null}));
        check(j!({"a": 1}), j!([{"op": "replace", "path": "", "value": {"b": 2}}]), j!({"b": 2}));
    }

    #[test]
    fn refusals_say_what_is_missing() {
        let refusal =
            |document: Value, operation: Value| json(document, &j!([operation])).expect_err("refused").to_string();
        for (document, operation, want) in [
            (
                j!({}),
                j!({"op": "remove", "path": "/a"}),
                "error in remove for path: '/a': Unable to remove nonexistent key: a: missing value",
            ),
            (
                j!({"a": null}),
                j!({"op": "add", "path": "/a/b", "value": 1}),
                "add operation does not apply: doc is missing path: \"/a/b\": missing value",
            ),
            (
                j!({}),
                j!({"op": "add", "path": "", "value": 1}),
                "add operation does not apply: doc is missing path: \"\": missing value",
            ),
            (
                j!({"a": [1]}),
                j!({"op": "add", "path": "/a/3", "value": 1}),
                "error in add for path: '/a/3': Unable to access invalid index: 3: invalid index referenced",
            ),
            (
                j!({"a": [1]}),
                j!({"op": "remove", "path": "/a/-2"}),
                "error in remove for path: '/a/-2': Unable to access invalid index: -2: invalid index referenced",
            ),
            (
                j!({"a": [1]}),
                j!({"op": "replace", "path": "/a/x", "value": 1}),
                "replace operation does not apply: doc is missing key: /a/x: missing value",
            ),
            (j!({"a": 1}), j!({"op": "test", "path": "/a", "value": 2}), "testing value /a failed: test failed"),
            (j!({}), j!({"op": "put", "path": "/a"}), "Unexpected kind: put"),
            (j!({}), j!({"op": "remove"}), "remove operation failed to decode path: missing value"),
            (
                j!({}),
                j!({"op": 1}),
                "error decoding patch: json: cannot unmarshal number into Go struct field jsonPatchOp.op of type string",
            ),
        ] {
            assert_eq!(refusal(document, operation), want);
        }
    }

    #[test]
    fn what_does_not_fit_is_refused() {
        let test = json(j!({"a": 1}), &j!([{"op": "test", "path": "/a", "value": 2}]));
        assert!(matches!(test, Err(PatchError::TestFailed(_))), "{test:?}");
        let path = json(j!({}), &j!([{"op": "remove", "path": "/a"}]));
        assert!(matches!(path, Err(PatchError::Unprocessable(_))), "{path:?}");
        let shape = json(j!({}), &j!({"op": "add"}));
        assert!(matches!(shape, Err(PatchError::Malformed(_))), "{shape:?}");
    }

    #[test]
    fn a_patch_is_bounded() {
        let many = Value::from(vec![j!({"op": "test", "path": "/a", "value": 1}); limits::JSON_PATCH_OPERATIONS + 1]);
        assert!(matches!(json(j!({"a": 1}), &many), Err(PatchError::TooManyOperations { .. })));
        let doubling = Value::from(vec![j!({"op": "copy", "from": "", "path": "/a"}); 100]);
        assert!(json(j!({"x": "y".repeat(1000)}), &doubling).is_err());
    }

    #[test]
    fn work_in_long_lists_is_bounded() {
        let list = || j!({"a": vec![0; 100_000], "b": {"c": [1, 2]}});
        let repeated = |operation: Value| Value::from(vec![operation; 1000]);
        for operation in [
            j!({"op": "add", "path": "/a/0", "value": 1}),
            j!({"op": "remove", "path": "/a/0"}),
            j!({"op": "copy", "from": "/b/c/0", "path": "/a/0"}),
            j!({"op": "move", "from": "/a/0", "path": "/a/99999"}),
            j!({"op": "move", "from": "/a/99999", "path": "/a/0"}),
        ] {
            let refused = json(list(), &repeated(operation.clone()));
            assert_eq!(refused, Err(PatchError::TooMuchWork { limit: limits::JSON_PATCH_SHIFTS }), "{operation}");
        }
        for operation in [
            j!({"op": "add", "path": "/a/-", "value": 1}),
            j!({"op": "replace", "path": "/a/0", "value": 1}),
            j!({"op": "move", "from": "/b/c/0", "path": "/b/c/1"}),
        ] {
            assert!(json(list(), &repeated(operation.clone())).is_ok(), "{operation}");
        }
    }

    #[test]
    fn no_operation_exceeds_the_depth_limit_even_temporarily() {
        let nested = |levels: usize| (0..levels).fold(j!(1), |inner, _| j!({"a": inner}));
        let path = "/a".repeat(100);

        for depth in [limits::DEPTH_MAX - 1, limits::DEPTH_MAX, limits::DEPTH_MAX + 1] {
            for op in ["add", "replace", "copy", "move"] {
                let value = nested(depth - 100);
                let document = j!({"a": nested(99), "b": value});
                let patch =
                    j!([{"op": op, "path": path, "from": "/b", "value": value}, {"op": "remove", "path": "/a"}]);

                let code = json(document, &patch).err().map(|error| error.to_status().code);
                assert_eq!(code, (depth > limits::DEPTH_MAX).then_some(422), "{op} to {depth} levels");
            }
        }
    }

    #[test]
    fn moving_a_large_tree_up_and_down_is_bounded() {
        let down = j!({"op": "move", "from": "/a", "path": "/b/a"});
        let up = j!({"op": "move", "from": "/b/a", "path": "/a"});
        let patch: Value = [down, up].into_iter().cycle().take(1000).collect();

        let result = json(j!({"a": vec![0; 100_000], "b": {}}), &patch);
        assert_eq!(result.err(), Some(PatchError::TooMuchWork { limit: limits::JSON_PATCH_SHIFTS }));
    }
}
