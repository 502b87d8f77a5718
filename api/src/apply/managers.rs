//! `metadata.managedFields`: which manager set which fields, by which operation, when and in which version.
//!
//! The list stays JSON text between writes. An entry is decoded only when a write touches it; the others are copied
//! unchanged.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::set::Set;
use super::wire;

/// Most `Update` entries (appliers do not count); upstream's limit. Older ones are merged.
pub const UPDATERS_MAX: usize = 10;

/// The manager name of merged entries.
const ANCIENT: &str = "ancient-changes";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Apply,
    Update,
}

impl Operation {
    pub fn text(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

/// The key of an entry. An applier keeps its entry when it changes the API version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity<'a> {
    pub name: Cow<'a, str>,
    pub operation: Operation,
    pub api_version: Cow<'a, str>,
    /// Empty for the object itself.
    pub subresource: Cow<'a, str>,
}

impl Identity<'_> {
    pub fn is(&self, other: &Identity<'_>) -> bool {
        self.name == other.name
            && self.operation == other.operation
            && self.subresource == other.subresource
            && (self.operation == Operation::Apply || self.api_version == other.api_version)
    }

    /// The text by which upstream orders managers.
    pub fn text(&self) -> String {
        let mut text = String::new();
        let version = if self.operation == Operation::Apply { "" } else { &*self.api_version };
        let fields = [
            ("manager", &*self.name),
            ("operation", self.operation.text()),
            ("apiVersion", version),
            ("subresource", &*self.subresource),
        ];
        for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
            text.push_str(if text.is_empty() { "{\"" } else { ",\"" });
            text.push_str(name);
            text.push_str("\":\"");
            wire::escape(value, true, &mut text);
            text.push('"');
        }
        text.push('}');
        text
    }
}

/// One entry.
#[derive(Clone, Debug)]
pub struct Manager<'a> {
    pub identity: Identity<'a>,
    /// RFC 3339 with seconds, so that strings sort like times; empty if unknown.
    pub time: Cow<'a, str>,
    fields: Fields<'a>,
}

#[derive(Clone, Debug)]
enum Fields<'a> {
    /// The undecoded text.
    Text(&'a str),
    Set(Set<'a>),
}

impl<'a> Manager<'a> {
    pub fn new(identity: Identity<'a>, time: &'a str, fields: Set<'a>) -> Self {
        Self { identity, time: Cow::Borrowed(time), fields: Fields::Set(fields) }
    }

    /// The fields of this manager; empty if their text is malformed.
    pub fn fields(&self) -> Set<'a> {
        match &self.fields {
            Fields::Text(text) => wire::decode(text).unwrap_or_default(),
            Fields::Set(set) => set.clone(),
        }
    }

    pub fn set_fields(&mut self, fields: Set<'a>) {
        self.fields = Fields::Set(fields);
    }

    pub fn owns_nothing(&self) -> bool {
        match &self.fields {
            Fields::Text(text) => *text == "{}",
            Fields::Set(set) => set.is_empty(),
        }
    }

    fn write(&self, out: &mut String) {
        let Identity { name, operation, api_version, subresource } = &self.identity;
        out.push('{');
        let field = |key: &str, value: &str, out: &mut String| {
            if !value.is_empty() {
                out.push('"');
                out.push_str(key);
                out.push_str("\":\"");
                wire::escape(value, false, out);
                out.push_str("\",");
            }
        };
        field("manager", name, out);
        field("operation", operation.text(), out);
        field("apiVersion", api_version, out);
        field("time", &self.time, out);
        out.push_str("\"fieldsType\":\"FieldsV1\",\"fieldsV1\":");
        match &self.fields {
            Fields::Text(text) => out.push_str(text),
            Fields::Set(set) => wire::encode(set, out),
        }
        if !subresource.is_empty() {
            out.push_str(",\"subresource\":\"");
            wire::escape(subresource, false, out);
            out.push('"');
        }
        out.push('}');
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Wire<'a> {
    #[serde(borrow, default)]
    manager: Cow<'a, str>,
    #[serde(borrow, default)]
    operation: Cow<'a, str>,
    #[serde(borrow, default)]
    api_version: Cow<'a, str>,
    #[serde(borrow, default)]
    time: Cow<'a, str>,
    #[serde(borrow, default)]
    fields_type: Cow<'a, str>,
    #[serde(borrow, default)]
    fields_v1: Option<&'a RawValue>,
    #[serde(borrow, default)]
    subresource: Cow<'a, str>,
}

/// The managers of one object.
#[derive(Clone, Debug, Default)]
pub struct Managers<'a> {
    pub list: Vec<Manager<'a>>,
}

impl<'a> Managers<'a> {
    /// Parses the text of `managedFields`. An empty text has no managers.
    ///
    /// # Errors
    /// An entry is invalid.
    pub fn read(text: &'a str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let entries: Vec<Wire<'a>> = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let mut list: Vec<Manager<'a>> = Vec::with_capacity(entries.len());
        for (index, entry) in entries.into_iter().enumerate() {
            let operation = match &*entry.operation {
                "Apply" => Operation::Apply,
                "Update" => Operation::Update,
                _ => return Err("operation must be `Apply` or `Update`".to_owned()),
            };
            match &*entry.fields_type {
                _ if entry.api_version.is_empty() => return Err("apiVersion must not be empty".to_owned()),
                "FieldsV1" => (),
                "" => return Err(format!("missing fieldsType in managed fields entry {index}")),
                other => return Err(format!("invalid fieldsType {other:?} in managed fields entry {index}")),
            }
            let (name, api_version, subresource) = (entry.manager, entry.api_version, entry.subresource);
            let identity = Identity { name, operation, api_version, subresource };
            let fields = Fields::Text(entry.fields_v1.map_or("{}", RawValue::get));
            let manager = Manager { identity, time: entry.time, fields };
            match list.iter_mut().find(|other| other.identity.is(&manager.identity)) {
                Some(twin) => *twin = manager,
                None => list.push(manager),
            }
        }
        Ok(Self { list })
    }

    /// Parses `managedFields` sent by a client. Every field set is decoded, and later re-encoded.
    ///
    /// # Errors
    /// An entry is invalid.
    pub fn check(text: &'a str) -> Result<Self, String> {
        let mut managers = Self::read(text)?;
        for manager in &mut managers.list {
            if let Fields::Text(text) = manager.fields {
                let fields = wire::decode(text).map_err(|error| format!("error decoding set: {error}"))?;
                manager.set_fields(fields);
            }
        }
        Ok(managers)
    }

    pub fn position(&self, identity: &Identity<'_>) -> Option<usize> {
        self.list.iter().position(|manager| manager.identity.is(identity))
    }

    /// The text of `managedFields`: appliers first, then by time. Empty if there are none.
    pub fn text(mut self) -> String {
        if self.list.is_empty() {
            return String::new();
        }
        self.list.sort_by(|a, b| {
            let (one, other) = (&a.identity, &b.identity);
            (one.operation, &a.time, &one.name, &one.api_version, &one.subresource).cmp(&(
                other.operation,
                &b.time,
                &other.name,
                &other.api_version,
                &other.subresource,
            ))
        });
        let mut out = String::with_capacity(1024);
        for (index, manager) in self.list.iter().enumerate() {
            out.push(if index == 0 { '[' } else { ',' });
            manager.write(&mut out);
        }
        out.push(']');
        out
    }

    /// Merges the oldest updaters of each version until at most [`UPDATERS_MAX`] remain.
    pub fn cap(&mut self) {
        let is_updater = |manager: &Manager<'_>| manager.identity.operation == Operation::Update;
        let mut count = self.list.iter().filter(|manager| is_updater(manager)).count();
        if count <= UPDATERS_MAX {
            return;
        }
        let (mut updaters, appliers): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.list).into_iter().partition(is_updater);
        updaters.sort_by_cached_key(|manager| (manager.time.clone(), manager.identity.text()));
        let mut kept: Vec<Manager<'a>> = Vec::new();
        for manager in updaters {
            let first = kept.iter_mut().find(|other| other.identity.api_version == manager.identity.api_version);
            match first.filter(|_| count > UPDATERS_MAX) {
                None => kept.push(manager),
                Some(bucket) => {
                    bucket.set_fields(manager.fields().union(bucket.fields()));
                    bucket.identity.name = Cow::Borrowed(ANCIENT);
                    bucket.identity.subresource = Cow::Borrowed("");
                    bucket.time = manager.time;
                    count -= 1;
                }
            }
        }
        self.list = appliers;
        self.list.append(&mut kept);
    }
}

/// The text of a `managedFields` list that came in an object; empty for none.
pub fn text_of(list: &Value) -> String {
    match list {
        Value::Array(entries) if !entries.is_empty() => list.to_string(),
        _ => String::new(),
    }
}

/// Whether two texts of `managedFields` are equal apart from their times.
pub fn same(left: &str, right: &str) -> bool {
    left == right
        || match (Managers::read(left), Managers::read(right)) {
            (Ok(left), Ok(right)) => {
                left.list.len() == right.list.len()
                    && left.list.iter().all(|manager| {
                        right.position(&manager.identity).is_some_and(|at| {
                            let other = &right.list[at];
                            manager.identity == other.identity && manager.fields() == other.fields()
                        })
                    })
            }
            _ => false,
        }
}
