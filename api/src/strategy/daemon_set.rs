//! The template generation of a DaemonSet, which identified the pods of a template before revision hashes existed.

use serde_json::Value;

use crate::meta::{Meta, MetaMut};
use crate::{quantity, tree};

const GENERATION: &str = "deprecated.daemonset.template.generation";

/// Updates the template generation annotation of `set`. Only the server increments it, but a new object may bring its
/// own value.
pub(super) fn count_template(set: &mut Value, old: Option<&Value>) {
    let count = |set: &Value| Meta::of(set).annotation(GENERATION).and_then(|text| text.parse().ok()).unwrap_or(0_i64);
    let template = |set: &Value| tree::at(set, "/spec/template").cloned().map(quantity::normalized);
    let now = match old {
        None => count(set).max(1),
        Some(old) => count(old).saturating_add(i64::from(!tree::same(template(set).as_ref(), template(old).as_ref()))),
    };
    MetaMut::of(set).set_annotation(GENERATION, &now.to_string());
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn templates_are_counted_by_the_server() {
        let set = |image: &str, count: &str| json!({"metadata": {"annotations": {GENERATION: count}}, "spec": {"template": {"spec": {"image": image}}}});
        let check = |mut new: Value, old: Option<Value>, want: &str| {
            count_template(&mut new, old.as_ref());
            assert_eq!(Meta::of(&new).annotation(GENERATION), Some(want));
        };
        check(json!({"spec": {}}), None, "1");
        check(set("a", "7"), None, "7");
        check(set("a", "7"), Some(set("a", "2")), "2");
        check(set("b", "7"), Some(set("a", "2")), "3");
        check(set("b", "x"), Some(set("a", "x")), "1");
    }

    #[test]
    fn other_notation_of_a_quantity_is_the_same_template() {
        let set = |size: &str| json!({"metadata": {}, "spec": {"template": {"spec": {"overhead": {"memory": size}}}}});
        let mut new = set("1024");
        count_template(&mut new, Some(&set("1Ki")));
        assert_eq!(Meta::of(&new).annotation(GENERATION), Some("0"));
    }
}
