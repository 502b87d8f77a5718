//! The declared schema of JSON data: the CEL types of its parts, their maximum sizes, and how lists compare.
//!
//! Follows upstream's `SchemaDeclType`: an expression cannot name a field that the schema does not describe.

use std::sync::{Arc, LazyLock};

use indexmap::IndexMap;
use serde_json::Value as Json;

use crate::escape::{escape, is_reserved};
use crate::limits::REQUEST_BYTES_MAX;
use crate::types::Type;

/// The shape of one value. Sizes are upstream's `MaxElements` and `MinSerializedSize`; -1 is "no limit".
#[derive(Clone, Debug)]
pub struct Schema {
    pub shape: Shape,
    pub nullable: bool,
    /// Most characters, elements or members; 0 for scalars.
    pub max_elements: i64,
    /// Fewest bytes of JSON.
    pub min_size: i64,
}

#[derive(Clone, Debug)]
pub enum Shape {
    /// Any JSON, typed by its content, such as the objects in admission.
    Dyn,
    IntOrString,
    Bool,
    Int,
    Double,
    String,
    /// Base64 text.
    Bytes,
    Date,
    DateTime,
    Duration,
    List(Arc<ListSchema>),
    Map(Arc<MapSchema>),
    Object(Arc<ObjectSchema>),
    /// A non-JSON type, passed as a [`crate::Value`].
    Other(Type),
}

#[derive(Clone, Debug)]
pub struct ListSchema {
    pub items: Schema,
    pub order: ListOrder,
}

/// `x-kubernetes-list-type`: how `==` and `+` see a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListOrder {
    Atomic,
    Set,
    /// The names of the fields that identify an element.
    Map(Vec<String>),
}

#[derive(Clone, Debug)]
pub struct MapSchema {
    pub keys: Schema,
    pub values: Schema,
}

#[derive(Clone, Debug)]
pub struct ObjectSchema {
    /// Unique among an expression's variables, because it identifies the type.
    pub name: String,
    /// Keyed by the name that expressions use, see [`escape`].
    pub fields: IndexMap<String, Field>,
    /// Whether every other field is allowed too, as `dyn`.
    pub open: bool,
}

impl ObjectSchema {
    /// The field that an expression selects. As upstream, a reserved word such as `namespace` needs no escaping there.
    pub(crate) fn field(&self, name: &str) -> Option<&Field> {
        match self.fields.get(name) {
            None if is_reserved(name) => self.fields.get(&escape(name)?),
            found => found,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Field {
    /// The name in JSON.
    pub name: String,
    pub schema: Schema,
}

/// Smallest JSON of a scalar, upstream's numbers.
const STRING_MIN: i64 = 2;
const DURATION_MIN: i64 = 3;
const DATE_SIZE: i64 = 12;
const DATE_TIME_MIN: i64 = 21;
/// Longest duration or time as a JSON string, and longest string of a request.
const TIME_MAX: i64 = 32;
const TEXT_MAX: i64 = REQUEST_BYTES_MAX - 2;

pub(crate) static DYN: LazyLock<Schema> = LazyLock::new(Schema::any);
pub(crate) static DYN_LIST: LazyLock<ListSchema> =
    LazyLock::new(|| ListSchema { items: Schema::any(), order: ListOrder::Atomic });

impl Schema {
    fn scalar(shape: Shape, min_size: i64, max_elements: i64) -> Self {
        Self { shape, nullable: false, max_elements, min_size }
    }

    /// Any JSON.
    pub fn any() -> Self {
        Self { nullable: true, ..Self::scalar(Shape::Dyn, 1, 0) }
    }

    pub fn bool() -> Self {
        Self::scalar(Shape::Bool, 4, 0)
    }

    pub fn int() -> Self {
        Self::scalar(Shape::Int, 1, 0)
    }

    pub fn double() -> Self {
        Self::scalar(Shape::Double, 1, 0)
    }

    /// A string of at most `max` bytes; 0 means unknown.
    pub fn string(max: i64) -> Self {
        Self::scalar(Shape::String, STRING_MIN, max)
    }

    pub fn timestamp() -> Self {
        Self::scalar(Shape::DateTime, DATE_SIZE, 0)
    }

    pub fn list(items: Self, max: i64) -> Self {
        Self::scalar(Shape::List(Arc::new(ListSchema { items, order: ListOrder::Atomic })), 2, max)
    }

    pub fn map(keys: Self, values: Self, max: i64) -> Self {
        Self::scalar(Shape::Map(Arc::new(MapSchema { keys, values })), 2, max)
    }

    /// An object with these fields, named as in JSON; fields whose names cannot be escaped are left out.
    pub fn object(name: &str, fields: impl IntoIterator<Item = (String, Self)>) -> Self {
        let known = |(name, schema): (String, Self)| escape(&name).map(|escaped| (escaped, Field { name, schema }));
        let fields = fields.into_iter().filter_map(known).collect();
        Self::scalar(Shape::Object(Arc::new(ObjectSchema { name: name.to_owned(), fields, open: false })), 2, 0)
    }

    /// The schema of a variable passed as a [`crate::Value`], such as an authorizer or the result of another
    /// expression.
    pub fn of(of: Type) -> Self {
        Self { nullable: true, ..Self::scalar(Shape::Other(of), 1, -1) }
    }

    /// The type that expressions see.
    pub fn expression_type(&self) -> Type {
        match &self.shape {
            Shape::Dyn | Shape::IntOrString => Type::Dyn,
            Shape::Bool => Type::Bool,
            Shape::Int => Type::Int,
            Shape::Double => Type::Double,
            Shape::String => Type::String,
            Shape::Bytes => Type::Bytes,
            Shape::Date | Shape::DateTime => Type::Timestamp,
            Shape::Duration => Type::Duration,
            Shape::List(list) => Type::list(list.items.expression_type()),
            Shape::Map(map) => Type::map(map.keys.expression_type(), map.values.expression_type()),
            Shape::Object(object) => Type::Object(object.clone()),
            Shape::Other(of) => of.clone(),
        }
    }

    /// Reads an OpenAPI v3 schema as JSON, with the `x-kubernetes-` extensions of structural schemas. `name` becomes
    /// the name of the type and the prefix of nested type names. `resource` marks the root of a resource, whose
    /// `apiVersion`, `kind`, `metadata.name` and `metadata.generateName` are known without being declared.
    ///
    /// Returns `None` for data that expressions cannot access: values of unknown type, and lists and maps of them.
    pub fn from_openapi(schema: &Json, name: &str, resource: bool) -> Option<Self> {
        let mut read = Self::read(schema, name, resource)?;
        read.nullable = schema["nullable"] == true;
        Some(read)
    }

    fn read(schema: &Json, name: &str, resource: bool) -> Option<Self> {
        let max = |key: &str| schema[key].as_i64().map(|max| max.max(0));
        let nested = |schema: &Json, suffix: &str| {
            let embedded = schema["x-kubernetes-embedded-resource"] == true;
            Self::from_openapi(schema, &format!("{name}.{suffix}"), embedded)
        };
        if schema["x-kubernetes-int-or-string"] == true {
            let size = max("maxLength").map_or(TEXT_MAX, |max| max.saturating_mul(4));
            return Some(Self::scalar(Shape::IntOrString, 1, size));
        }
        match schema["type"].as_str()? {
            "array" => {
                let items = nested(schema.get("items")?, "@idx")?;
                let size = max("maxItems").unwrap_or(TEXT_MAX / (items.min_size + 1));
                let list = ListSchema { items, order: order(schema) };
                Some(Self::scalar(Shape::List(Arc::new(list)), 2, size))
            }
            "object" => match schema.get("additionalProperties").filter(|values| values.is_object()) {
                Some(values) => {
                    let values = nested(values, "@elem")?;
                    let size = max("maxProperties").unwrap_or(TEXT_MAX / (values.min_size + 6));
                    Some(Self::map(Self::string(0), values, size))
                }
                None => Some(Self::read_object(schema, name, resource, nested)),
            },
            "string" => Some(match schema["format"].as_str() {
                Some("byte") => Self::scalar(Shape::Bytes, STRING_MIN, max("maxLength").unwrap_or(TEXT_MAX)),
                Some("duration") => Self::scalar(Shape::Duration, DURATION_MIN, TIME_MAX),
                Some("date") => Self::scalar(Shape::Date, DATE_SIZE, DATE_SIZE),
                Some("date-time") => Self::scalar(Shape::DateTime, DATE_TIME_MIN, TIME_MAX),
                _ => Self::string(match (max("maxLength"), schema["enum"].as_array()) {
                    // `maxLength` counts characters, sizes are bytes.
                    (Some(max), _) => max.saturating_mul(4),
                    (None, Some(values)) if !values.is_empty() => {
                        values.iter().filter_map(|value| Some(value.as_str()?.len() as i64)).max().unwrap_or(0)
                    }
                    _ => TEXT_MAX,
                }),
            }),
            "boolean" => Some(Self::bool()),
            "number" => Some(Self::double()),
            "integer" => Some(Self::int()),
            _ => None,
        }
    }

    fn read_object(schema: &Json, name: &str, resource: bool, nested: impl Fn(&Json, &str) -> Option<Self>) -> Self {
        let required = schema["required"].as_array().map_or(&[][..], Vec::as_slice);
        let mut fields = IndexMap::new();
        let mut min_size = 2;
        for (key, property) in schema["properties"].as_object().into_iter().flatten() {
            let escaped = escape(key);
            let Some(field) = nested(property, escaped.as_deref().unwrap_or(key)) else { continue };
            // Defaults are filled in by the server, so a request need not carry them.
            if property.get("default").is_none_or(Json::is_null) && required.iter().any(|name| name == key) {
                min_size += key.len() as i64 + field.min_size + 4;
            }
            if let Some(escaped) = escaped {
                fields.insert(escaped, Field { name: key.clone(), schema: field });
            }
        }
        if resource && !has_type_and_name(&schema["properties"]) {
            let text = || Self::string(TEXT_MAX);
            let names = [("name".to_owned(), text()), ("generateName".to_owned(), text())];
            let metadata = Self::object(&format!("{name}.metadata"), names);
            for (key, schema) in [("apiVersion", text()), ("kind", text()), ("metadata", metadata)] {
                fields.insert(key.to_owned(), Field { name: key.to_owned(), schema });
            }
        }
        let object = ObjectSchema { name: name.to_owned(), fields, open: false };
        Self::scalar(Shape::Object(Arc::new(object)), min_size, 0)
    }

    /// The schema of a part: a field by its escaped name, or `@items`, `@keys`, `@values`.
    pub(crate) fn part(&self, name: &str) -> Option<&Self> {
        match (&self.shape, name) {
            (Shape::List(list), "@items" | "@values") => Some(&list.items),
            (Shape::Map(map), "@items" | "@values") => Some(&map.values),
            (Shape::Map(map), "@keys") => Some(&map.keys),
            (Shape::Object(object), name) => object.field(name).map(|field| &field.schema),
            _ => None,
        }
    }
}

fn order(schema: &Json) -> ListOrder {
    match schema["x-kubernetes-list-type"].as_str() {
        Some("set") => ListOrder::Set,
        Some("map") => {
            let keys = schema["x-kubernetes-list-map-keys"].as_array().into_iter().flatten();
            ListOrder::Map(keys.filter_map(|key| key.as_str().map(str::to_owned)).collect())
        }
        _ => ListOrder::Atomic,
    }
}

/// Whether the schema itself declares the fields that every resource has.
fn has_type_and_name(properties: &Json) -> bool {
    let metadata = &properties["metadata"];
    properties["kind"]["type"] == "string"
        && properties["apiVersion"]["type"] == "string"
        && metadata["type"] == "object"
        && metadata["properties"]["name"]["type"] == "string"
        && metadata["properties"]["generateName"]["type"] == "string"
}
