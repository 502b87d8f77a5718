//! Merges a configuration into an object without tracking ownership, for mutating admission policies.

use serde_json::Value;

use super::built_in::KindVersions;
use super::check::check;
use super::element::Element;
use super::merge::merge;
use super::types::{Granularity, Type, granularity};
use super::versions::Versions;
use crate::kinds::Kind;

/// Merges `config` into `live`, an object of `kind`: the fields that it names are set, and all others stay.
///
/// # Errors
/// Upstream's message if `config` does not fit the kind, or names an atomic list, map or struct, because replacing that
/// would lose what others have set in it.
pub fn overlay(kind: &Kind, live: Value, config: &Value) -> Result<Value, String> {
    match kind.rules() {
        Some(rules) => rules.overlay(kind, live, config),
        None => overlay_on(&KindVersions::of_object(kind), &kind.api_version(), live, config),
    }
}

/// Like [`overlay()`], for an object in one of `versions`.
///
/// # Errors
/// The same as for [`overlay()`].
pub fn overlay_on<V: Versions>(versions: &V, api_version: &str, live: Value, config: &Value) -> Result<Value, String> {
    let ty = versions.root(api_version).ok_or_else(|| format!("no corresponding type for {api_version}"))?;
    check(ty, config).map_err(|why| format!("failed to convert patch object to typed object: {why}"))?;
    let (mut path, mut atomics) = (Vec::new(), Vec::new());
    find_atomics(ty, config, &mut path, &mut atomics);
    if !atomics.is_empty() {
        let atomics = atomics.join(", ");
        return Err(format!("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {atomics}"));
    }
    merge(ty, live, config).map_err(|error| format!("failed to merge patch: {error}"))
}

/// Finds the atomic lists, maps and structs.
fn find_atomics<'a, T: Type>(ty: T, value: &'a Value, path: &mut Vec<Element<'a>>, atomics: &mut Vec<String>) {
    if (value.is_object() || value.is_array()) && granularity(ty, value) == Some(Granularity::Whole) {
        atomics.push(path.iter().map(Element::to_string).collect());
    }
    match value {
        Value::Object(members) => {
            for (name, value) in members {
                // Only declared fields are checked, not the values of a map.
                if let Some(member) = ty.member(name).filter(|member| member.declared) {
                    path.push(Element::field(name));
                    find_atomics(member.ty, value, path, atomics);
                    path.pop();
                }
            }
        }
        Value::Array(items) => {
            for (at, item) in items.iter().enumerate() {
                path.push(Element::Index(i64::try_from(at).unwrap_or(i64::MAX)));
                find_atomics(ty.element(), item, path, atomics);
                path.pop();
            }
        }
        _ => (),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::by_gvk;

    #[track_caller]
    fn check(live: Value, config: Value, want: Result<Value, &str>) {
        let kind = by_gvk("apps", "v1", "Deployment").expect("a kind");
        let with = |mut object: Value| {
            object["apiVersion"] = "apps/v1".into();
            object["kind"] = "Deployment".into();
            object
        };
        assert_eq!(overlay(kind, with(live), &with(config)), want.map(with).map_err(str::to_owned));
    }

    #[test]
    fn what_a_configuration_names_is_set() {
        let container = |name: &str, image: &str| json!({"name": name, "image": image});
        let spec = |containers: Value| json!({"spec": {"template": {"spec": {"containers": containers}}}});
        check(
            spec(json!([container("a", "one"), container("b", "two")])),
            spec(json!([{"name": "b", "image": "three"}])),
            Ok(spec(json!([container("a", "one"), container("b", "three")]))),
        );
        check(
            json!({"metadata": {"annotations": {"a": "b"}}}),
            json!({"metadata": {"annotations": {"c": "d"}}, "spec": {"replicas": 3}}),
            Ok(json!({"metadata": {"annotations": {"a": "b", "c": "d"}}, "spec": {"replicas": 3}})),
        );
    }

    #[test]
    fn a_configuration_must_fit_and_take_nothing_away() {
        let start = "failed to convert patch object to typed object: ";
        check(
            json!({}),
            json!({"spec": {"none": 1}}),
            Err(&format!("{start}.spec.none: field not declared in schema")),
        );
        let selector = json!({"spec": {"selector": {"matchLabels": {"a": "b"}}}});
        let atomic = "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: ";
        check(json!({}), selector, Err(&format!("{atomic}.spec.selector")));
        let command = json!({"spec": {"template": {"spec": {"containers": [{"name": "a", "command": ["ls"]}]}}}});
        check(json!({}), command, Err(&format!("{atomic}.spec.template.spec.containers[0].command")));
    }
}
