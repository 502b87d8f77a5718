//! A configuration value with its field path, so that every error names its field as upstream's do.
//!
//! Invariants: null equals absent. A value of the wrong type is not quoted in the error, because it may be a misplaced
//! private key.

use std::fmt::Display;

use serde_json::Value;

#[derive(Clone)]
pub(crate) struct Field<'a> {
    pub path: String,
    pub value: &'a Value,
}

impl<'a> Field<'a> {
    pub fn root(value: &'a Value) -> Self {
        Self { path: String::new(), value }
    }

    /// A plugin's `args`, which have only the `known` fields besides their own kind.
    pub fn arguments(args: &'a Value, known: &[&str]) -> Result<Self, String> {
        Self::root(args).only(&[known, &["kind", "apiVersion"]].concat())
    }

    /// This field, if it is absent or an object of `known` fields.
    pub fn only(self, known: &[&str]) -> Result<Self, String> {
        let fields = self.typed("an object", Value::as_object)?;
        match fields.into_iter().flatten().find(|(name, _)| !known.contains(&name.as_str())) {
            Some((name, _)) => Err(self.get(name).error("unknown field")),
            None => Ok(self),
        }
    }

    pub fn get(&self, name: &str) -> Self {
        let dot = if self.path.is_empty() { "" } else { "." };
        Self { path: format!("{}{dot}{name}", self.path), value: &self.value[name] }
    }

    pub fn is_given(&self) -> bool {
        !self.value.is_null()
    }

    pub fn items(&self) -> Result<Vec<Self>, String> {
        let items = self.typed("a list", Value::as_array)?.into_iter().flatten().enumerate();
        Ok(items.map(|(at, value)| Self { path: format!("{}[{at}]", self.path), value }).collect())
    }

    /// Empty if absent.
    pub fn text(&self) -> Result<&'a str, String> {
        self.typed("a string", Value::as_str).map(Option::unwrap_or_default)
    }

    /// A text that is not empty.
    pub fn name(&self) -> Result<&'a str, String> {
        Some(self.text()?).filter(|text| !text.is_empty()).ok_or_else(|| self.error("Required value"))
    }

    /// A text that passes one of the checks of [`pintle_api::names`].
    pub fn checked(&self, check: fn(&str) -> Vec<String>) -> Result<&'a str, String> {
        let text = self.text()?;
        check(text).first().map_or(Ok(text), |why| Err(self.invalid(why)))
    }

    /// Looks this field's text up in `table`.
    pub fn one_of<T: Copy>(&self, table: &[(&str, T)]) -> Result<T, String> {
        let text = self.text()?;
        table.iter().find(|(name, _)| *name == text).map(|(_, value)| *value).ok_or_else(|| {
            let names: Vec<String> = table.iter().map(|(name, _)| format!("{name:?}")).collect();
            self.error(format!("Unsupported value: {text:?}: supported values: {}", names.join(", ")))
        })
    }

    /// Reads a 32-bit integer, so that sums and products of a few do not overflow. As upstream, `30.0` counts as one.
    pub fn integer(&self) -> Result<Option<i64>, String> {
        let whole = |number: &f64| f64::from(*number as i32) == *number;
        self.typed("an integer of 32 bits", |value| value.as_f64().filter(whole).map(|number| number as i64))
    }

    pub fn typed<T>(&self, kind: &str, read: impl FnOnce(&'a Value) -> Option<T>) -> Result<Option<T>, String> {
        self.is_given().then(|| read(self.value).ok_or_else(|| self.error(format!("must be {kind}")))).transpose()
    }

    pub fn invalid(&self, why: impl Display) -> String {
        self.error(format!("Invalid value: {}: {why}", self.value))
    }

    pub fn duplicate(&self) -> String {
        self.error(format!("Duplicate value: {}", self.value))
    }

    pub fn error(&self, text: impl Display) -> String {
        if self.path.is_empty() { text.to_string() } else { format!("{}: {text}", self.path) }
    }

    /// An `error` about something inside this field, which may begin with the rest of the path.
    pub fn within(&self, error: &str) -> String {
        let has_path = error.split(' ').next().is_some_and(|word| word.ends_with(':'));
        if has_path { format!("{}.{error}", self.path) } else { self.error(error) }
    }
}
