//! The compiled form of one `openAPIV3Schema`: a tree that every other module of `schema` walks.
//!
//! Invariants: the tree is no deeper than [`SCHEMA_DEPTH_MAX`]; properties are sorted by name; checks are in the order
//! in which upstream's validator reports. Titles, descriptions and examples are dropped and equal patterns are shared,
//! so a tree is no larger than its text.

use std::collections::HashMap;
use std::sync::Arc;

use pintle_api::tree;
use serde_json::Value;

use super::format::{self, Format};
use super::pattern::Pattern;
use super::rules::Rules;
use crate::limits::SCHEMA_DEPTH_MAX;

/// The value of `type:`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Type {
    /// No type, or an unknown one.
    #[default]
    Any,
    Object,
    Array,
    String,
    Integer,
    Number,
    Boolean,
}

impl Type {
    pub fn parse(word: &str) -> Self {
        match word {
            "object" => Self::Object,
            "array" => Self::Array,
            "string" => Self::String,
            "integer" => Self::Integer,
            "number" => Self::Number,
            "boolean" => Self::Boolean,
            _ => Self::Any,
        }
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::Any => "",
            Self::Object => "object",
            Self::Array => "array",
            Self::String => "string",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Boolean => "boolean",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ListType {
    #[default]
    Atomic,
    Set,
    Map,
}

#[derive(Debug, Default)]
pub(crate) struct Node {
    /// Sorted by name.
    pub properties: Box<[(Box<str>, Node)]>,
    pub items: Option<Box<Node>>,
    pub additional: Additional,
    pub checks: Box<[Check]>,
    pub rare: Option<Box<Rare>>,
    pub ty: Type,
    pub list: ListType,
    /// `x-kubernetes-map-type: atomic`
    pub atomic_map: bool,
    pub nullable: bool,
    /// `x-kubernetes-preserve-unknown-fields`
    pub preserve: bool,
    /// `x-kubernetes-embedded-resource`
    pub embedded: bool,
    pub int_or_string: bool,
    pub below: Below,
}

/// The features that occur at or below a node, so that a walk can skip subtrees without them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Below {
    pub defaults: bool,
    /// Lists of type `set` or `map`.
    pub lists: bool,
    pub embedded: bool,
    pub rules: bool,
}

/// Fields that few nodes have.
#[derive(Debug, Default)]
pub(crate) struct Rare {
    pub default: Option<Value>,
    /// `x-kubernetes-list-map-keys`
    pub keys: Box<[Box<str>]>,
    pub rules: Option<Rules>,
}

#[derive(Debug, Default)]
pub(crate) enum Additional {
    #[default]
    Unset,
    Any(bool),
    Schema(Box<Node>),
}

/// One validation. The order of the variants is that of evaluation.
#[derive(Debug)]
pub(crate) enum Check {
    AnyOf(Box<[Node]>),
    OneOf(Box<[Node]>),
    AllOf(Box<[Node]>),
    Not(Box<Node>),
    MaxLength(i64),
    MinLength(i64),
    Pattern(Arc<Pattern>),
    Format(Box<Format>),
    MultipleOf(f64),
    Minimum { limit: f64, exclusive: bool },
    Maximum { limit: f64, exclusive: bool },
    MinItems(i64),
    MaxItems(i64),
    Enum(Box<[Value]>),
    MinProperties(i64),
    MaxProperties(i64),
    Required(Box<[Box<str>]>),
}

impl Node {
    pub fn property(&self, name: &str) -> Option<&Node> {
        let at = self.properties.binary_search_by(|(own, _)| (**own).cmp(name)).ok()?;
        Some(&self.properties[at].1)
    }

    /// The schema of `additionalProperties`.
    pub fn additional(&self) -> Option<&Node> {
        match &self.additional {
            Additional::Schema(node) => Some(node),
            _ => None,
        }
    }

    pub fn has_additional(&self) -> bool {
        !matches!(self.additional, Additional::Unset)
    }

    pub fn default_value(&self) -> Option<&Value> {
        self.rare.as_ref()?.default.as_ref()
    }

    pub fn keys(&self) -> &[Box<str>] {
        self.rare.as_ref().map(|rare| &*rare.keys).unwrap_or_default()
    }

    pub fn rules(&self) -> Option<&Rules> {
        self.rare.as_ref()?.rules.as_ref()
    }

    /// The format that values are checked against.
    pub fn format(&self) -> Option<&str> {
        self.checks.iter().find_map(|check| match check {
            Check::Format(format) => Some(&*format.name),
            _ => None,
        })
    }

    fn subtree_features(&self) -> Below {
        let properties = self.properties.iter().map(|(_, node)| node);
        let children = properties.chain(self.items.as_deref()).chain(self.additional());
        let own = Below {
            defaults: self.default_value().is_some(),
            lists: self.list != ListType::Atomic,
            embedded: self.embedded,
            rules: self.rules().is_some(),
        };
        children.map(|node| node.below).fold(own, |all, one| Below {
            defaults: all.defaults || one.defaults,
            lists: all.lists || one.lists,
            embedded: all.embedded || one.embedded,
            rules: all.rules || one.rules,
        })
    }

    pub fn required(&self) -> &[Box<str>] {
        self.checks
            .iter()
            .find_map(|check| match check {
                Check::Required(names) => Some(&**names),
                _ => None,
            })
            .unwrap_or_default()
    }
}

/// Why a schema cannot be compiled. The messages are upstream's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    #[error("OpenAPIV3Schema '{0}' is not supported")]
    Unsupported(&'static str),
    #[error("OpenAPIV3Schema 'items' must be a schema, but is an array")]
    ItemsArray,
    #[error("internal error: 'x-kubernetes-preserve-unknown-fields' must be true or undefined")]
    PreserveFalse,
    #[error("the schema is nested more than {SCHEMA_DEPTH_MAX} levels deep")]
    TooDeep,
}

const UNSUPPORTED: &[(&str, &str)] = &[
    ("id", "id"),
    ("$schema", "schema"),
    ("$ref", "$ref"),
    ("patternProperties", "patternProperties"),
    ("dependencies", "dependencies"),
    ("additionalItems", "additionalItems"),
    ("definitions", "definitions"),
];

/// Compiles a schema and everything below it.
pub(super) struct Compiler {
    patterns: HashMap<Box<str>, Arc<Pattern>>,
}

impl Compiler {
    pub fn compile(schema: &Value) -> Result<Node, CompileError> {
        Self { patterns: HashMap::new() }.node(schema, 0)
    }

    fn node(&mut self, schema: &Value, depth: usize) -> Result<Node, CompileError> {
        if depth > SCHEMA_DEPTH_MAX {
            return Err(CompileError::TooDeep);
        }
        if let Some((_, name)) = UNSUPPORTED.iter().find(|(key, _)| is_set(schema.get(key))) {
            return Err(CompileError::Unsupported(name));
        }
        let flag = |key: &str| schema.get(key).and_then(Value::as_bool).unwrap_or_default();
        let text = |key: &str| schema.get(key).and_then(Value::as_str).unwrap_or_default();
        if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false)) {
            return Err(CompileError::PreserveFalse);
        }
        let items = match schema.get("items") {
            Some(Value::Array(list)) if !list.is_empty() => return Err(CompileError::ItemsArray),
            Some(items @ Value::Object(_)) => Some(Box::new(self.node(items, depth + 1)?)),
            _ => None,
        };
        let mut properties = Vec::new();
        for (name, property) in tree::entries(schema, "/properties") {
            properties.push((Box::from(name), self.node(property, depth + 1)?));
        }
        properties.sort_by(|(a, _): &(Box<str>, Node), (b, _)| a.cmp(b));
        let additional = match schema.get("additionalProperties") {
            Some(Value::Bool(allowed)) => Additional::Any(*allowed),
            Some(values @ Value::Object(_)) => Additional::Schema(Box::new(self.node(values, depth + 1)?)),
            _ => Additional::Unset,
        };
        let rare = Rare {
            default: schema.get("default").filter(|value| !value.is_null()).cloned(),
            keys: texts(schema, "/x-kubernetes-list-map-keys"),
            rules: Rules::compile(schema, depth == 0 || flag("x-kubernetes-embedded-resource")),
        };
        let mut node = Node {
            properties: properties.into(),
            items,
            additional,
            checks: self.checks(schema, depth)?.into(),
            rare: (rare.default.is_some() || !rare.keys.is_empty() || rare.rules.is_some()).then(|| Box::new(rare)),
            ty: Type::parse(text("type")),
            list: match text("x-kubernetes-list-type") {
                "set" => ListType::Set,
                "map" => ListType::Map,
                _ => ListType::Atomic,
            },
            atomic_map: text("x-kubernetes-map-type") == "atomic",
            nullable: flag("nullable"),
            preserve: flag("x-kubernetes-preserve-unknown-fields"),
            embedded: flag("x-kubernetes-embedded-resource"),
            int_or_string: flag("x-kubernetes-int-or-string"),
            below: Below::default(),
        };
        node.below = node.subtree_features();
        Ok(node)
    }

    fn checks(&mut self, schema: &Value, depth: usize) -> Result<Vec<Check>, CompileError> {
        let mut checks = Vec::new();
        for (key, make) in JUNCTORS {
            let mut nodes = Vec::new();
            for part in tree::list(schema, key) {
                nodes.push(self.node(part, depth + 1)?);
            }
            if !nodes.is_empty() {
                checks.push(make(nodes.into()));
            }
        }
        if let Some(not) = schema.get("not").filter(|not| not.is_object()) {
            checks.push(Check::Not(Box::new(self.node(not, depth + 1)?)));
        }
        let count = |key: &str| schema.get(key).and_then(Value::as_i64);
        let number = |key: &str| schema.get(key).and_then(Value::as_f64);
        let flag = |key: &str| schema.get(key).and_then(Value::as_bool).unwrap_or_default();
        checks.extend(count("maxLength").map(Check::MaxLength));
        checks.extend(count("minLength").map(Check::MinLength));
        if let Some(pattern) = tree::some_text(schema, "/pattern") {
            let known = self.patterns.entry(pattern.into()).or_insert_with(|| Arc::new(Pattern::new(pattern)));
            checks.push(Check::Pattern(known.clone()));
        }
        let both = flag("x-kubernetes-int-or-string");
        let ty = if both { "" } else { tree::text(schema, "/type") };
        checks.extend(format::of(ty, tree::text(schema, "/format")).map(|found| Check::Format(Box::new(found))));
        checks.extend(number("multipleOf").map(Check::MultipleOf));
        let exclusive = flag("exclusiveMinimum");
        checks.extend(number("minimum").map(|limit| Check::Minimum { limit, exclusive }));
        let exclusive = flag("exclusiveMaximum");
        checks.extend(number("maximum").map(|limit| Check::Maximum { limit, exclusive }));
        checks.extend(count("minItems").map(Check::MinItems));
        checks.extend(count("maxItems").map(Check::MaxItems));
        let allowed = tree::list(schema, "/enum");
        if !allowed.is_empty() {
            checks.push(Check::Enum(allowed.into()));
        }
        checks.extend(count("minProperties").map(Check::MinProperties));
        checks.extend(count("maxProperties").map(Check::MaxProperties));
        let required = texts(schema, "/required");
        if !required.is_empty() {
            checks.push(Check::Required(required));
        }
        Ok(checks)
    }
}

type Junctor = fn(Box<[Node]>) -> Check;
const JUNCTORS: [(&str, Junctor); 3] = [("/anyOf", Check::AnyOf), ("/oneOf", Check::OneOf), ("/allOf", Check::AllOf)];

fn texts(schema: &Value, pointer: &str) -> Box<[Box<str>]> {
    tree::list(schema, pointer).iter().filter_map(Value::as_str).map(Box::from).collect()
}

/// Whether a schema field is set, meaning that Go would not omit it.
fn is_set(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => false,
        Some(Value::String(text)) => !text.is_empty(),
        Some(Value::Object(map)) => !map.is_empty(),
        Some(_) => true,
    }
}
