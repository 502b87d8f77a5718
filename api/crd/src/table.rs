//! The printer columns of `kubectl get` for custom resources: the CRD's `additionalPrinterColumns`, or the age.

use jiff::Timestamp;
use pintle_api::{codec, table, tree};
use serde_json::{Value, json};

use crate::jsonpath::{self, JsonPath};
use crate::limits::CELL_BYTES_MAX;

/// The columns of a version.
#[derive(Debug)]
pub(crate) struct Columns {
    /// The `columnDefinitions` of a Table.
    pub definitions: Vec<Value>,
    paths: Vec<JsonPath>,
}

const AGE: &str = "CreationTimestamp is a timestamp representing the server time when this object was created. It is not guaranteed to be set in happens-before order across separate operations. Clients may not set this value. It is represented in RFC3339 form and is in UTC.\n\nPopulated by the system. Read-only. Null for lists. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";

impl Columns {
    /// Reads the columns up to the first one whose path is malformed.
    pub fn read(columns: &[Value]) -> Self {
        let age =
            [json!({"name": "Age", "type": "date", "description": AGE, "jsonPath": ".metadata.creationTimestamp"})];
        let columns = if columns.is_empty() { &age[..] } else { columns };
        let paths = columns.iter().map_while(|column| JsonPath::parse(tree::text(column, "/jsonPath")).ok());
        let paths: Vec<JsonPath> = paths.collect();
        Self { definitions: columns.iter().take(paths.len()).map(definition).collect(), paths }
    }

    /// One cell for each column; ages are counted to `now`.
    pub fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let columns = self.definitions.iter().zip(&self.paths);
        columns.map(|(definition, path)| cell(tree::text(definition, "/type"), path, object, now)).collect()
    }
}

fn definition(column: &Value) -> Value {
    let text = |key: &str| column.get(key).and_then(Value::as_str).unwrap_or_default();
    let description = match text("description") {
        "" => format!("Custom resource definition column (in JSONPath format): {}", text("jsonPath")),
        own => own.to_owned(),
    };
    json!({
        "name": text("name"), "type": text("type"), "format": text("format"), "description": description,
        "priority": tree::int(column, "/priority").unwrap_or_default(),
    })
}

fn cell(ty: &str, path: &JsonPath, object: &Value, now: Timestamp) -> Value {
    let found = path.select(object).and_then(|values| values.first().copied());
    let Some(value) = found else { return Value::Null };
    match (ty, value) {
        ("string", value) => {
            let text = jsonpath::print(value);
            let end = (0..=text.len().min(CELL_BYTES_MAX)).rev().find(|end| text.is_char_boundary(*end));
            text[..end.unwrap_or_default()].into()
        }
        ("integer", Value::Number(number)) => match number.as_i64() {
            Some(int) => int.into(),
            #[allow(clippy::cast_possible_truncation)]
            None => (number.as_f64().unwrap_or_default() as i64).into(),
        },
        ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => value.clone(),
        ("date", Value::String(text)) if text.is_empty() || text == "null" => "<unknown>".into(),
        ("date", Value::String(text)) => match codec::parse_time(text) {
            Ok(then) => table::human(now.duration_since(then)).into(),
            Err(_) => "<invalid>".into(),
        },
        _ => Value::Null,
    }
}
