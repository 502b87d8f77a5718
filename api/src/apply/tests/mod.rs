//! Sequences of writes, with the expected object and field ownership.

mod appliers;
mod cost;
mod lists;
mod model;
mod upstream;
mod versions;

use serde_json::Value;

use super::*;

/// A schema in a few lines. Also an example of what [`Type`] needs.
pub struct Sketch {
    pub shape: Shape,
    pub members: &'static [(&'static str, &'static Sketch)],
    /// Members of a map, or elements of a list.
    pub each: Option<&'static Sketch>,
    pub keys: &'static [&'static str],
    pub defaults: &'static [(&'static str, &'static str)],
}

impl Sketch {
    pub const fn of(shape: Shape) -> Self {
        Self { shape, members: &[], each: None, keys: &[], defaults: &[] }
    }

    pub const fn structure(members: &'static [(&'static str, &'static Sketch)]) -> Self {
        Self { members, ..Self::of(Shape::Map { whole: false }) }
    }

    pub const fn each(shape: Shape, each: &'static Sketch) -> Self {
        Self { each: Some(each), ..Self::of(shape) }
    }
}

pub static TEXT: Sketch = Sketch::of(Shape::Scalar(Scalar::Text));
pub static NUMBER: Sketch = Sketch::of(Shape::Scalar(Scalar::Number));
pub static UNKNOWN: Sketch = Sketch::of(Shape::Unknown);
pub static SET: Sketch = Sketch::each(Shape::List(ListType::Set), &NUMBER);
pub static WORDS: Sketch = Sketch::each(Shape::List(ListType::Set), &TEXT);
pub static ATOMIC: Sketch = Sketch::each(Shape::List(ListType::Atomic), &TEXT);
pub static MAP: Sketch = Sketch::each(Shape::Map { whole: false }, &TEXT);
pub static WHOLE: Sketch = Sketch::each(Shape::Map { whole: true }, &TEXT);
static ITEM: Sketch =
    Sketch::structure(&[("name", &TEXT), ("value", &NUMBER), ("words", &WORDS), ("map", &MAP), ("inner", &ITEMS)]);
pub static ITEMS: Sketch = Sketch { keys: &["name"], ..Sketch::each(Shape::List(ListType::Map), &ITEM) };
static PORT: Sketch = Sketch {
    defaults: &[("protocol", "\"TCP\"")],
    ..Sketch::structure(&[("port", &NUMBER), ("protocol", &TEXT), ("name", &TEXT)])
};
pub static PORTS: Sketch = Sketch { keys: &["port", "protocol"], ..Sketch::each(Shape::List(ListType::Map), &PORT) };
static STRUCT: Sketch = Sketch::structure(&[
    ("name", &TEXT),
    ("value", &NUMBER),
    ("field_v1", &TEXT),
    ("field_v2", &TEXT),
    ("field_v3", &TEXT),
]);
static MAPS: Sketch = Sketch::each(Shape::Map { whole: false }, &MAP);
static ROOT: Sketch = Sketch::structure(&[
    ("text", &TEXT),
    ("number", &NUMBER),
    ("set", &SET),
    ("list", &ITEMS),
    ("ports", &PORTS),
    ("atomic", &ATOMIC),
    ("whole", &WHOLE),
    ("map", &MAP),
    ("maps", &MAPS),
    ("struct", &STRUCT),
    ("free", &UNKNOWN),
]);

impl Type for &'static Sketch {
    fn shape(self) -> Shape {
        self.shape
    }

    fn member(self, name: &str) -> Option<Member<Self>> {
        let known = self.members.iter().find(|(member, _)| *member == name).map(|(_, ty)| *ty);
        let ty = known.or(self.each).or((self.shape == Shape::Unknown).then_some(&UNKNOWN))?;
        Some(Member { ty, declared: known.is_some(), nil: false })
    }

    fn element(self) -> Self {
        self.each.unwrap_or(&UNKNOWN)
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.iter().copied()
    }

    fn default(self, member: &str) -> Option<Value> {
        let (_, text) = self.defaults.iter().find(|(name, _)| *name == member)?;
        serde_json::from_str(text).ok()
    }
}

/// Versions v1, v2 and v3 of one kind; `field_v1` is called `field_v2` in v2. v4 is no longer served.
pub struct Kinds;

impl Versions for Kinds {
    type Type = &'static Sketch;

    fn root(&self, api_version: &str) -> Option<Self::Type> {
        (api_version != "v4").then_some(&ROOT)
    }

    fn convert(&self, object: &Value, from: &str, to: &str) -> Option<Value> {
        let text = object.to_string().replace(&format!("field_{from}\""), &format!("field_{to}\""));
        serde_json::from_str(&text).ok()
    }

    fn blank(&self) -> Value {
        serde_json::json!({})
    }

    fn reset(&self) -> Reset {
        Reset::These(&[])
    }
}

/// An object with managers, written to step by step.
#[derive(Default)]
pub struct State {
    object: Option<Value>,
    version: String,
    managed: String,
    steps: u32,
}

impl State {
    /// Carries out `apply NAME VERSION`, `force NAME VERSION` or `update NAME VERSION`.
    pub fn step(&mut self, what: &str, with: &Value) -> Result<(), String> {
        let mut words = what.split(' ');
        let (verb, manager, api_version) =
            (words.next().unwrap_or_default(), words.next().unwrap_or_default(), words.next().unwrap_or("v1"));
        self.steps += 1;
        let now = format!("2026-01-01T00:00:{:02}Z", self.steps % 60);
        let writer = Writer { manager, api_version, subresource: "", now: &now };
        let live =
            self.object.as_ref().map(|object| Kinds.convert(object, &self.version, api_version).expect("served"));
        let object = match verb {
            "update" => {
                if let Some(managed) = update(&Kinds, live.as_ref(), with, &self.managed, &writer).expect("valid") {
                    self.managed = managed;
                }
                with.clone()
            }
            _ => {
                let applied = apply(&Kinds, live.as_ref(), with, &self.managed, &writer, verb == "force");
                let applied = applied.map_err(|status| status.message)?;
                self.managed = applied.managed;
                applied.object.or(live).unwrap_or_else(|| with.clone())
            }
        };
        (self.object, self.version) = (Some(object), api_version.to_owned());
        Ok(())
    }

    /// `name Apply v1 {"f:...": {}}`, a line per manager.
    pub fn managers(&self) -> Vec<String> {
        let managers = Managers::read(&self.managed).expect("valid");
        let line = |manager: &super::managers::Manager<'_>| {
            let mut fields = String::new();
            super::wire::encode(&manager.fields(), &mut fields);
            let identity = &manager.identity;
            format!("{} {} {} {fields}", identity.name, identity.operation.text(), identity.api_version)
        };
        managers.list.iter().map(line).collect()
    }
}

/// Runs steps, each with its expected error if any, and compares the result with `want`.
#[track_caller]
pub fn check(steps: &[(&str, Value, &str)], want: Value, managers: &[&str]) -> State {
    let mut state = State::default();
    for (what, with, error) in steps {
        let result = state.step(what, with);
        assert_eq!(result.err().unwrap_or_default(), *error, "{what} {with}");
    }
    let object = state.object.as_ref().expect("an object");
    assert_eq!(object.to_string(), want.to_string());
    assert_eq!(state.managers(), managers);
    state
}
