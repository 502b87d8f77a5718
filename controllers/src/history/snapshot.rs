//! A pod template as a ControllerRevision stores it: a strategic merge patch that restores it.

use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use pintle_api::codec::{self, FieldValidation};
use pintle_api::{defaults, kinds, tree};
use serde::Serialize;
use serde_json::{Map, Value, json};

/// The patch that makes an object run one template.
#[derive(Debug)]
pub(crate) struct Snapshot {
    data: Value,
}

impl Snapshot {
    pub fn of(template: &PodTemplateSpec) -> Self {
        Self::of_tree(serde_json::to_value(template).unwrap_or_default())
    }

    fn of_tree(mut template: Value) -> Self {
        tree::set(&mut template, "$patch", "replace");
        Self { data: sorted(json!({"spec": {"template": template}})) }
    }

    pub fn data(&self) -> &Value {
        &self.data
    }

    pub fn is_of(&self, revision: &ControllerRevision) -> bool {
        revision.data.as_ref().is_some_and(|data| data.0 == self.data)
    }

    /// The hash that upstream gives the same data, in the alphabet of generated names. `collisions` is
    /// `status.collisionCount`.
    pub fn hash(&self, collisions: i32) -> String {
        const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
        let (data, probe) = (go_text(&self.data), collisions.to_string());
        let bytes = data.bytes().chain(probe.bytes());
        let hash = bytes.fold(0x811c_9dc5_u32, |hash, byte| hash.wrapping_mul(0x0100_0193) ^ u32::from(byte));
        hash.to_string().bytes().map(|digit| char::from(ALPHABET[usize::from(digit) % ALPHABET.len()])).collect()
    }

    /// True if rolling `owner` back to `revision` would give the current template, because they differ only in
    /// defaults.
    pub fn is_restored_by<O: Serialize>(&self, owner: &O, revision: &ControllerRevision) -> bool {
        restored(owner, revision).is_some_and(|template| Self::of_tree(template).data == self.data)
    }
}

/// The template that the API would store for `owner` after a return to `revision`.
fn restored<O: Serialize>(owner: &O, revision: &ControllerRevision) -> Option<Value> {
    let mut object = serde_json::to_value(owner).ok()?;
    let (group, version) = kinds::split_api_version(tree::text(&object, "/apiVersion"))?;
    let kind = kinds::by_gvk(group, version, tree::text(&object, "/kind"))?;
    let mut template = revision.data.as_ref()?.0.pointer("/spec/template")?.clone();
    tree::remove(&mut template, "$patch");
    tree::set(object.get_mut("spec")?, "template", template);
    let mut object = codec::conform(kind, object, FieldValidation::Ignore).ok()?.object;
    defaults::apply(kind, &mut object);
    object.pointer_mut("/spec/template").map(Value::take)
}

/// The template a revision holds; `None` if it is none that a controller wrote.
pub(crate) fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let template = revision.data.as_ref()?.0.pointer("/spec/template")?;
    serde_json::from_value(template.clone()).ok()
}

/// The same value with the members of objects in the order Go writes maps in.
fn sorted(value: Value) -> Value {
    match value {
        Value::Object(members) => {
            let mut members: Vec<(String, Value)> = members.into_iter().collect();
            members.sort_by(|(a, _), (b, _)| a.cmp(b));
            Value::Object(members.into_iter().map(|(key, value)| (key, sorted(value))).collect::<Map<_, _>>())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(sorted).collect()),
        other => other,
    }
}

/// Encodes JSON as Go does. The additional characters that Go escapes occur only inside strings.
fn go_text(value: &Value) -> String {
    let escapes =
        [('<', "\\u003c"), ('>', "\\u003e"), ('&', "\\u0026"), ('\u{2028}', "\\u2028"), ('\u{2029}', "\\u2029")];
    escapes.iter().fold(value.to_string(), |text, (plain, escaped)| text.replace(*plain, escaped))
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::StatefulSet;
    use k8s_openapi::apimachinery::pkg::runtime::RawExtension;

    fn template(value: Value) -> PodTemplateSpec {
        serde_json::from_value(value).expect("template")
    }

    fn set(template: Value) -> StatefulSet {
        let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": template});
        serde_json::from_value(json!({"metadata": {"name": "web"}, "spec": spec})).expect("set")
    }

    #[test]
    fn data_is_the_patch_that_replaces_the_template() {
        let snapshot = Snapshot::of(&template(json!({"spec": {"containers": [{"name": "a", "image": "x<y"}]},
            "metadata": {"labels": {"b": "1", "a": "2"}}})));
        let want = r#"{"spec":{"template":{"$patch":"replace","metadata":{"labels":{"a":"2","b":"1"}},"spec":{"containers":[{"image":"x\u003cy","name":"a"}]}}}}"#;
        assert_eq!(go_text(snapshot.data()), want);
    }

    /// The hash is what upstream's own code (k8s.io/api v0.36.3) makes of the same template.
    #[test]
    fn revision_hash_matches_upstream() {
        let container = json!({"name": "a", "image": "x<y", "resources": {}});
        let one = template(json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}}));
        assert_eq!(Snapshot::of(&one).hash(0), "66b8cd8cc6");
        assert_ne!(Snapshot::of(&one).hash(1), "66b8cd8cc6");
    }

    #[test]
    fn revision_written_by_older_server_is_still_current() {
        let plain =
            json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "a", "image": "x"}]}});
        let old = Snapshot::of(&template(plain.clone()));
        let revision = ControllerRevision { data: Some(RawExtension(old.data)), ..ControllerRevision::default() };
        let full = restored(&set(plain), &revision).expect("restored");
        let full = Snapshot::of(&template(full));
        assert!(!full.is_of(&revision) && full.is_restored_by(&set(json!({})), &revision));
        let other =
            json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "a", "image": "y"}]}});
        assert!(!Snapshot::of(&template(other)).is_restored_by(&set(json!({})), &revision));
    }

    #[test]
    fn template_is_restored_from_revision() {
        let one = template(json!({"metadata": {"labels": {"app": "web"}}}));
        let data = Some(RawExtension(Snapshot::of(&one).data));
        assert_eq!(template_of(&ControllerRevision { data, ..ControllerRevision::default() }), Some(one));
        assert_eq!(template_of(&ControllerRevision::default()), None);
    }
}
