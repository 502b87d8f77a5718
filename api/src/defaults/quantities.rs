//! Stores every quantity of the schema in canonical form (`0.5` is `500m`). Resource lists are rounded
//! up to milli-units, the finest that a node can account for.

use serde_json::Value;

use crate::quantity::Quantity;
use crate::schema::{Cardinality, Message, Shape};

/// Rewrites every quantity in `value`. One that does not parse stays as it is, for validation to report.
pub(super) fn canonicalize(value: &mut Value, schema: &'static Message) {
    if schema.shape == Shape::Quantity {
        if let Ok(quantity) = Quantity::from_value(value) {
            *value = Value::from(quantity.to_string());
        }
        return;
    }
    let Value::Object(object) = value else { return };
    for (name, child) in object.iter_mut() {
        let Some(field) = schema.field(name) else { continue };
        let Some(message) = field.message() else { continue };
        match (field.cardinality, child) {
            (Cardinality::List, Value::Array(items)) => items.iter_mut().for_each(|item| canonicalize(item, message)),
            (Cardinality::Map, Value::Object(entries))
                if message.shape == Shape::Quantity && schema.package().short == "core.v1" =>
            {
                entries.values_mut().for_each(round_to_milli);
            }
            (Cardinality::Map, Value::Object(entries)) => {
                entries.values_mut().for_each(|entry| canonicalize(entry, message));
            }
            (Cardinality::One | Cardinality::Optional, child) => canonicalize(child, message),
            _ => {}
        }
    }
}

fn round_to_milli(amount: &mut Value) {
    if let Ok(quantity) = Quantity::from_value(amount) {
        *amount = Value::from(quantity.rounded_to_milli().to_string());
    }
}
