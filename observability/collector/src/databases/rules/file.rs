//! Parses and validates Prometheus's rule files. Pure.

use std::collections::{BTreeMap, BTreeSet};

use pintle_metrics::series::Millis;
use serde::Deserialize;
use serde_json::Value;

use crate::limits;
use crate::names::Labels;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    groups: Vec<Group>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Group {
    pub name: String,
    #[serde(default)]
    pub interval: Span,
    #[serde(default)]
    pub query_offset: Span,
    /// The most series or alerts that one rule may produce; 0 for no limit.
    #[serde(default)]
    pub limit: usize,
    #[serde(default)]
    pub labels: BTreeMap<String, Text>,
    #[serde(default)]
    pub rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Rule {
    pub alert: Option<String>,
    pub record: Option<String>,
    pub expr: Text,
    #[serde(default, rename = "for")]
    pub hold: Span,
    #[serde(default)]
    pub keep_firing_for: Span,
    #[serde(default)]
    pub labels: BTreeMap<String, Text>,
    #[serde(default)]
    pub annotations: BTreeMap<String, Text>,
}

/// Any YAML scalar: `expr: 1` and `page: true` are text, too.
#[derive(Clone, Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct Text(pub String);

impl TryFrom<Value> for Text {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        match value {
            Value::String(text) => Ok(Self(text)),
            Value::Null => Ok(Self(String::new())),
            Value::Number(_) | Value::Bool(_) => Ok(Self(value.to_string())),
            Value::Array(_) | Value::Object(_) => Err("expected text; quote a value that begins with {"),
        }
    }
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(try_from = "Text")]
pub(super) struct Span(pub Millis);

impl TryFrom<Text> for Span {
    type Error = String;

    fn try_from(Text(text): Text) -> Result<Self, String> {
        let nanos = pintle_logs::logql::duration(&text);
        nanos.map(|nanos| Self(nanos / 1_000_000)).ok_or_else(|| format!("{text:.40} is not a duration such as 5m"))
    }
}

impl Rule {
    pub fn name(&self) -> &str {
        self.alert.as_deref().or(self.record.as_deref()).unwrap_or_default()
    }

    /// Its own labels, over those of its group.
    pub fn labels_in(&self, group: &Group) -> Labels {
        group.labels.iter().chain(&self.labels).map(|(name, Text(value))| (name.clone(), value.clone())).collect()
    }

    fn check(&self, group: &Group) -> Result<(), &'static str> {
        let is_name = |name: &str, others: &str| {
            let fits = |letter: char| letter.is_ascii_alphanumeric() || others.contains(letter);
            name.starts_with(|first: char| !first.is_ascii_digit()) && name.chars().all(fits)
        };
        let has_alert_fields = self.hold.0 > 0 || self.keep_firing_for.0 > 0 || !self.annotations.is_empty();
        let mut labels = group.labels.keys().chain(self.labels.keys());
        let problems = [
            (self.alert.is_some() == self.record.is_some() || self.name().is_empty(), "set either alert or record"),
            (self.record.is_some() && has_alert_fields, "for, keep_firing_for and annotations are only for alerts"),
            (self.record.is_some() && !is_name(self.name(), "_:"), "record is not a metric name"),
            (self.record.is_some() && self.name().starts_with("ALERTS"), "names that begin with ALERTS are reserved"),
            (
                group.labels.len() + self.labels.len() + self.annotations.len() > limits::RULE_FIELDS,
                "it has too many labels and annotations",
            ),
            (labels.any(|name| !is_name(name, "_") || name.starts_with("__")), "a label has an invalid name"),
        ];
        problems.into_iter().find(|(exists, _)| *exists).map_or(Ok(()), |(_, problem)| Err(problem))
    }
}

/// As in Prometheus, one invalid rule makes the whole file invalid. Expressions are checked when they are evaluated.
pub(super) fn parse(text: &str) -> Result<Vec<Group>, String> {
    let file: File = serde_saphyr::from_str(text).map_err(|error| {
        // The lines after the first quote the file.
        format!("{:.300}", error.to_string().lines().next().unwrap_or_default())
    })?;
    let mut names = BTreeSet::new();
    for group in &file.groups {
        if group.name.is_empty() || group.name.len() > limits::RULE_NAME_BYTES || !names.insert(&group.name) {
            return Err(format!("the group name \"{:.60}\" is empty, too long or repeated", group.name));
        }
        for (rule, number) in group.rules.iter().zip(1..) {
            let checked = if rule.name().len() > limits::RULE_NAME_BYTES {
                Err("its name is too long")
            } else {
                rule.check(group)
            };
            checked.map_err(|problem| format!("group {}, rule {number}: {problem}", group.name))?;
        }
    }
    Ok(file.groups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_limit_and_null_fields_are_accepted() {
        let groups = parse("groups: [{name: g, limit: '5', labels: null, rules: null}]").expect("a valid file");

        assert_eq!(groups[0].limit, 5);
    }

    #[test]
    fn a_wrong_file_is_refused_with_its_reason() {
        for (rule, words) in [
            ("{alert: A, expr: 1, for: 1h30m, labels: {page: true}}", ""),
            ("{expr: up}", "rule 1: set either alert or record"),
            ("{alert: A, record: b, expr: up}", "set either"),
            ("{record: a b, expr: up}", "not a metric name"),
            ("{record: a, expr: up, for: 1m}", "only for alerts"),
            ("{alert: A, expr: up, for: soon}", "not a duration"),
            ("{alert: A, expr: up, labels: {__name__: x}}", "invalid name"),
            ("{alert: A, expr: up, severity: x}", "severity"),
            ("{alert: A, expr: {job: x}}", "quote a value"),
        ] {
            let error = parse(&format!("groups: [{{name: g, rules: [{rule}]}}]")).err().unwrap_or_default();
            assert!(error.contains(words) && error.is_empty() == words.is_empty(), "{rule}: {error}");
        }
    }
}
