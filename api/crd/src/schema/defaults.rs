//! Fills in the defaults of a schema.

use serde_json::Value;

use super::node::Node;
use crate::limits::{DEFAULT_BYTES_MAX, DEFAULT_VALUES_MAX};

/// The defaults would make the object too large, so some were not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the defaults of the object have more than {DEFAULT_VALUES_MAX} values or {DEFAULT_BYTES_MAX} bytes")]
pub struct TooManyDefaults;

/// Applies defaults and counts the values and bytes that it adds.
pub(super) struct Filler {
    values_left: usize,
    bytes_left: usize,
}

impl Filler {
    /// Defaults fields that are missing, or null but not nullable. Default values are defaulted in turn.
    pub fn run(value: &mut Value, node: &Node) -> Result<(), TooManyDefaults> {
        Self { values_left: DEFAULT_VALUES_MAX, bytes_left: DEFAULT_BYTES_MAX }.apply(value, node)
    }

    fn apply(&mut self, value: &mut Value, node: &Node) -> Result<(), TooManyDefaults> {
        if !node.below.defaults {
            return Ok(());
        }
        match value {
            Value::Object(fields) => {
                for (name, property) in &node.properties {
                    let Some(default) = property.default_value() else { continue };
                    if fields.get(&**name).is_none_or(|value| value.is_null() && !property.nullable) {
                        self.charge_text(name)?;
                        fields.insert(name.to_string(), self.copy(default)?);
                    }
                }
                for (name, value) in fields.iter_mut() {
                    match node.property(name) {
                        Some(property) => self.apply(value, property)?,
                        None => self.element(value, node.additional())?,
                    }
                }
            }
            Value::Array(items) => {
                for item in items {
                    self.element(item, node.items.as_deref())?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn element(&mut self, value: &mut Value, node: Option<&Node>) -> Result<(), TooManyDefaults> {
        let Some(node) = node else { return Ok(()) };
        if let (Value::Null, false, Some(default)) = (&*value, node.nullable, node.default_value()) {
            *value = self.copy(default)?;
        }
        self.apply(value, node)
    }

    fn copy(&mut self, default: &Value) -> Result<Value, TooManyDefaults> {
        self.charge(default)?;
        Ok(default.clone())
    }

    fn charge(&mut self, value: &Value) -> Result<(), TooManyDefaults> {
        self.values_left = self.values_left.checked_sub(1).ok_or(TooManyDefaults)?;
        match value {
            Value::String(text) => self.charge_text(text),
            Value::Array(items) => items.iter().try_for_each(|item| self.charge(item)),
            Value::Object(fields) => fields.iter().try_for_each(|(name, field)| {
                self.charge_text(name)?;
                self.charge(field)
            }),
            _ => Ok(()),
        }
    }

    fn charge_text(&mut self, text: &str) -> Result<(), TooManyDefaults> {
        self.bytes_left = self.bytes_left.checked_sub(text.len()).ok_or(TooManyDefaults)?;
        Ok(())
    }
}

/// Whether [`Filler`] would change nothing, except for the field `left_out` if it is missing.
pub(super) fn is_filled(value: &Value, node: &Node, left_out: Option<&str>) -> bool {
    if !node.below.defaults {
        return true;
    }
    let lacks = |value: Option<&Value>, node: &Node| {
        node.default_value().is_some() && value.is_none_or(|value| value.is_null() && !node.nullable)
    };
    let is_complete = |value: &Value, node: Option<&Node>| {
        node.is_none_or(|node| !lacks(Some(value), node) && is_filled(value, node, None))
    };
    match value {
        Value::Object(fields) => {
            let present = |(name, value): (&String, &Value)| {
                is_complete(value, node.property(name).or_else(|| node.additional()))
            };
            let is_missing = node.properties.iter().any(|(name, node)| {
                let value = fields.get(&**name);
                (left_out != Some(&**name) || value.is_some()) && lacks(value, node)
            });
            !is_missing && fields.iter().all(present)
        }
        Value::Array(items) => items.iter().all(|item| is_complete(item, node.items.as_deref())),
        _ => true,
    }
}
