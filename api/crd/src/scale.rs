//! The scale subresource: the paths of a custom resource's replica counts and selector, and validation of their values.

use std::fmt::Write as _;

use pintle_api::kinds;
use pintle_api::status::FieldError;
use serde_json::Value;

use crate::lazy_path::{Errors, LazyPath};
use crate::version::pointer;

#[derive(Clone, Debug)]
pub(crate) struct Scale {
    /// The paths as JSON pointers.
    pub pointers: kinds::Scale,
    /// The paths as in the CRD (`.spec.replicas`), for errors.
    wanted: String,
    current: String,
    selector: Option<String>,
}

impl Scale {
    pub fn read(scale: &Value) -> Self {
        let text =
            |key: &str| scale.get(key).and_then(Value::as_str).filter(|path| !path.is_empty()).map(str::to_owned);
        let (wanted, current) = (text("specReplicasPath"), text("statusReplicasPath"));
        let (wanted, current) = (wanted.unwrap_or_default(), current.unwrap_or_default());
        let selector = text("labelSelectorPath");
        let pointers = kinds::Scale {
            wanted: pointer(&wanted),
            current: pointer(&current),
            selector: selector.as_deref().map(pointer).unwrap_or_default(),
        };
        Self { pointers, wanted, current, selector }
    }

    pub fn errors(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        for path in [&self.wanted, &self.current] {
            let at = LazyPath::Root(path);
            match find(object, path).map(|found| found.map(|value| (value, value.as_i64()))) {
                Err(error) => errors.invalid(&at, 0, error),
                Ok(Some((value, None))) => errors.invalid(&at, 0, wrong(path, value, "int64")),
                Ok(Some((_, Some(replicas @ ..0)))) => {
                    errors.invalid(&at, replicas, "should be a non-negative integer")
                }
                Ok(Some((_, Some(replicas)))) if i32::try_from(replicas).is_err() => {
                    errors.invalid(&at, replicas, format!("should be less than or equal to {}", i32::MAX));
                }
                Ok(_) => {}
            }
        }
        let Some(path) = &self.selector else { return errors.0 };
        match find(object, path) {
            Err(error) => errors.invalid(&LazyPath::Root(path), "", error),
            Ok(Some(value)) if !value.is_string() => {
                errors.invalid(&LazyPath::Root(path), "", wrong(path, value, "string"))
            }
            Ok(_) => {}
        }
        errors.0
    }
}

/// The value at a dotted path. Fails with upstream's message if the path crosses a non-object.
fn find<'a>(object: &'a Value, path: &str) -> Result<Option<&'a Value>, String> {
    let (mut value, mut way) = (object, String::new());
    for name in path.strip_prefix('.').unwrap_or(path).split('.') {
        let _ = write!(way, ".{name}");
        match value {
            Value::Null => return Ok(None),
            Value::Object(fields) => match fields.get(name) {
                Some(found) => value = found,
                None => return Ok(None),
            },
            other => return Err(wrong(&way, other, "map[string]interface{}")),
        }
    }
    Ok(Some(value))
}

fn wrong(way: &str, value: &Value, want: &str) -> String {
    let (text, ty) = match value {
        Value::Null => ("<nil>".to_owned(), "<nil>"),
        Value::Bool(flag) => (flag.to_string(), "bool"),
        Value::Number(number) => (number.to_string(), if number.is_i64() { "int64" } else { "float64" }),
        Value::String(text) => (text.clone(), "string"),
        Value::Array(_) => (value.to_string(), "[]interface {}"),
        Value::Object(_) => (value.to_string(), "map[string]interface {}"),
    };
    format!("{way} accessor error: {text} is of the type {ty}, expected {want}")
}
