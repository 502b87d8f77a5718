//! Warnings about CRDs and custom resources that are accepted anyway.

use std::collections::HashSet;

use pintle_api::{names, tree};
use serde_json::Value;

use crate::schema::is_enforced;

/// Warns about formats in a CRD that are not enforced. On an update, only about new ones.
pub fn of_definition(crd: &Value, old: Option<&Value>) -> Vec<String> {
    let known: HashSet<String> = old.map(unknown_formats).unwrap_or_default().into_iter().collect();
    let formats = unknown_formats(crd).into_iter().filter(|format| !known.contains(format));
    formats.take(pintle_api::limits::WARNINGS_MAX).map(|format| format!("unrecognized format {format:?}")).collect()
}

fn unknown_formats(crd: &Value) -> Vec<String> {
    let mut formats = Vec::new();
    for version in tree::list(crd, "/spec/versions") {
        if let Some(schema) = tree::at(version, "/schema/openAPIV3Schema") {
            collect(schema, &mut formats);
        }
    }
    formats
}

fn collect(schema: &Value, formats: &mut Vec<String>) {
    if let Some(format) =
        tree::some_text(schema, "/format").filter(|format| !is_enforced(tree::text(schema, "/type"), format))
    {
        formats.push(format.to_owned());
    }
    let single = ["/items", "/not", "/additionalProperties"].iter().filter_map(|key| tree::at(schema, key));
    let lists = ["/allOf", "/anyOf", "/oneOf"].iter().flat_map(|key| tree::list(schema, key));
    let properties = tree::entries(schema, "/properties").map(|(_, property)| property);
    single.filter(|value| value.is_object()).chain(lists).chain(properties).for_each(|schema| collect(schema, formats));
}

/// Warns about finalizer names of a custom resource that may collide with others. On an update, only about new ones.
pub fn of_object(object: &Value, old: Option<&Value>) -> Vec<String> {
    const AT: &str = "metadata.finalizers";
    let list = |object: &Value| -> Vec<String> {
        tree::list(object, "/metadata/finalizers").iter().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let known: HashSet<String> = old.map(list).unwrap_or_default().into_iter().collect();
    let mut new: Vec<String> = list(object).into_iter().filter(|name| !known.contains(name)).collect();
    new.sort_unstable();
    new.dedup();
    let mut warnings = Vec::new();
    for name in new.iter().take(pintle_api::limits::WARNINGS_MAX) {
        warnings.extend(names::qualified_name(name).into_iter().map(|wrong| format!("{AT}: {name:?}: {wrong}")));
        if !name.contains('/') && !matches!(name.as_str(), "orphan" | "foregroundDeletion" | "kubernetes") {
            let path = if name.contains('.') { " including a path (/)" } else { "" };
            warnings.push(format!(
                "{AT}: {name:?}: prefer a domain-qualified finalizer name{path} to avoid accidental conflicts with other finalizer writers"
            ));
        }
    }
    warnings
}
