//! Validates an applied configuration against its schema. The messages are upstream's, because users search for them.

use serde_json::Value;

use super::element::Element;
use super::types::{ListType, Scalar, Shape, Type, element_of};
use crate::limits;
use crate::patch::go_value;

/// Checks that `value` is of type `ty`.
///
/// # Errors
/// One message that lists all violations.
pub fn check<T: Type>(ty: T, value: &Value) -> Result<(), String> {
    let mut check = Check { path: Vec::new(), faults: Vec::new() };
    check.value(ty, value);
    match check.faults.as_slice() {
        [] => Ok(()),
        [one] => Err(one.clone()),
        many => Err(format!("errors:\n  {}", many.join("\n  "))),
    }
}

struct Check<'a> {
    path: Vec<Element<'a>>,
    faults: Vec<String>,
}

impl<'a> Check<'a> {
    fn fault(&mut self, text: impl std::fmt::Display) {
        if self.faults.len() < limits::FIELD_REPORTS_MAX {
            let path: String = self.path.iter().map(Element::to_string).collect();
            self.faults.push(if path.is_empty() { text.to_string() } else { format!("{path}: {text}") });
        }
    }

    fn value<T: Type>(&mut self, ty: T, value: &'a Value) {
        match (ty.shape(), value) {
            (_, Value::Null) | (Shape::Opaque, _) => (),
            (Shape::Scalar(scalar), value) => {
                if let Some(fault) = scalar_fault(scalar, value) {
                    self.fault(fault);
                }
            }
            (Shape::Map { .. } | Shape::Unknown, Value::Object(members)) => {
                for (name, value) in members {
                    self.path.push(Element::field(name));
                    match ty.member(name) {
                        Some(member) => self.value(member.ty, value),
                        None => self.fault("field not declared in schema"),
                    }
                    self.path.pop();
                }
            }
            (Shape::Unknown, _) => (),
            (Shape::Map { .. }, other) => self.fault(format_args!("expected map, got &{{{}}}", go_value(other))),
            (Shape::List(of), Value::Array(items)) => self.list(ty, of, items),
            (Shape::List(_), other) => self.fault(format_args!("expected list, got &{{{}}}", go_value(other))),
        }
    }

    fn list<T: Type>(&mut self, ty: T, of: ListType, items: &'a [Value]) {
        let mut seen = Vec::new();
        for (at, item) in items.iter().enumerate() {
            let element = match of {
                ListType::Atomic => Element::Index(i64::try_from(at).unwrap_or(i64::MAX)),
                ListType::Set | ListType::Map => match element_of(ty, item) {
                    Ok(element) => {
                        seen.push(element.clone());
                        element
                    }
                    Err(error) => return self.fault(format_args!("element {at}: {error}")),
                },
            };
            self.path.push(element);
            self.value(ty.element(), item);
            self.path.pop();
        }
        seen.sort();
        for pair in seen.windows(2).filter(|pair| pair[0] == pair[1]) {
            self.fault(format_args!("duplicate entries for key {}", pair[0]));
        }
    }
}

fn scalar_fault(scalar: Scalar, value: &Value) -> Option<String> {
    let go_type = match value {
        Value::Bool(_) => "bool",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
        Value::Number(_) | Value::Null => "",
    };
    match (scalar, value) {
        (Scalar::Number, Value::Number(_))
        | (Scalar::Text, Value::String(_))
        | (Scalar::Flag, Value::Bool(_))
        | (Scalar::Any, Value::Number(_) | Value::String(_) | Value::Bool(_)) => None,
        (Scalar::Number, _) => Some(format!("expected numeric (int or float), got {go_type}")),
        (Scalar::Text, _) => {
            Some(format!("expected string, got &value.valueUnstructured{{Value:{}}}", go_value(value)))
        }
        (Scalar::Flag, _) => Some(format!("expected boolean, got &{{{}}}", go_value(value))),
        (Scalar::Any, _) => Some(format!("expected any scalar, got &{{{}}}", go_value(value))),
    }
}
