//! Warnings about single fields that are stored but have no effect.
//!
//! A row names a field of a message, so it applies wherever that message occurs: in a Pod and in every template.
//! `audit` checks that every field of the API either has a row, has a test of its effect, or is only information.

mod alpha;
#[cfg(test)]
mod audit;
mod cluster;
mod pods;
mod storage;
mod workloads;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value;

use super::Warnings;
use crate::kinds::Kind;
use crate::schema::{self, Cardinality, Field, Message, MessageId};
use crate::status::Path;

pub use alpha::drop_alpha_fields;

struct Row {
    /// The message's short name, such as `core.v1.PodSpec`.
    message: &'static str,
    field: &'static str,
    /// Selects the values that get the warning. Others describe what pintle does anyway, as most defaults do.
    concerns: fn(&Value) -> bool,
    /// What does not happen.
    text: &'static str,
}

/// A row for a field that has no effect with any value except its zero value.
const fn row(message: &'static str, field: &'static str, text: &'static str) -> Row {
    Row { message, field, concerns: is_set, text }
}

impl Row {
    const fn when(self, concerns: fn(&Value) -> bool) -> Self {
        Self { concerns, ..self }
    }
}

fn rows() -> impl Iterator<Item = &'static Row> {
    [pods::ROWS, storage::ROWS, workloads::ROWS, cluster::ROWS].into_iter().flatten()
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
    }
}

/// A field that has a row, or leads to one.
struct Step {
    field: &'static Field,
    row: Option<&'static Row>,
}

/// The steps of each message that has any. A write looks at no other fields.
type Steps = BTreeMap<MessageId, Vec<Step>>;

static STEPS: LazyLock<Steps> = LazyLock::new(|| steps_to(rows()));

fn steps_to(rows: impl Iterator<Item = &'static Row>) -> Steps {
    let mut steps = Steps::new();
    for row in rows {
        let Some(field) = schema::message(row.message).and_then(|message| message.field(row.field)) else { continue };
        // Messages that inline this one have the same field.
        for message in schema::messages().iter().filter(|message| message.flat().any(|one| std::ptr::eq(one, field))) {
            steps.entry(message.id).or_default().push(Step { field, row: Some(row) });
        }
    }
    let mut added: Vec<MessageId> = steps.keys().copied().collect();
    while let Some(child) = added.pop() {
        for message in schema::messages() {
            for field in message.flat().filter(|field| field.message().is_some_and(|of| of.id == child)) {
                if !steps.contains_key(&message.id) {
                    added.push(message.id);
                }
                steps.entry(message.id).or_default().push(Step { field, row: None });
            }
        }
    }
    steps
}

/// Adds a warning for each field of `object` that has no effect.
pub(super) fn warn(kind: &Kind, object: &Value, warnings: &mut Warnings) {
    if let Some(message) = kind.schema() {
        visit(message, object, &Place::Root, warnings);
    }
}

fn visit(message: &Message, object: &Value, place: &Place<'_>, warnings: &mut Warnings) {
    for Step { field, row } in STEPS.get(&message.id).into_iter().flatten() {
        let Some(value) = crate::tree::get(object, field.json).filter(|value| !value.is_null()) else { continue };
        let place = Place::Field(place, field.json);
        match (row, field.message(), field.cardinality) {
            (Some(row), ..) if (row.concerns)(value) => warnings.at(&place.path(), row.text),
            (None, Some(child), Cardinality::List) => {
                for (index, item) in value.as_array().into_iter().flatten().enumerate() {
                    visit(child, item, &Place::Index(&place, index), warnings);
                }
            }
            (None, Some(child), Cardinality::Map) => {
                for (key, item) in value.as_object().into_iter().flatten() {
                    visit(child, item, &Place::Key(&place, key), warnings);
                }
            }
            (None, Some(child), _) => visit(child, value, &place, warnings),
            _ => (),
        }
    }
}

/// A position in an object. Unlike a [`Path`], it allocates nothing, and most writes get no warning.
enum Place<'a> {
    Root,
    Field(&'a Place<'a>, &'a str),
    Index(&'a Place<'a>, usize),
    Key(&'a Place<'a>, &'a str),
}

impl Place<'_> {
    fn path(&self) -> Path {
        match self {
            Self::Root => Path::new(""),
            Self::Field(Self::Root, name) => Path::new(*name),
            Self::Field(parent, name) => parent.path().child(name),
            Self::Index(parent, index) => parent.path().index(*index),
            Self::Key(parent, key) => parent.path().key(key),
        }
    }
}
