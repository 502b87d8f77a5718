//! AlwaysPullImages: every image of a pod is pulled, so the registry checks the pod's credentials each time.
//!
//! Unlike upstream's plugin, this one also covers ephemeral containers, which could otherwise run any cached image.

use std::collections::BTreeSet;

use pintle_api::status::{FieldError, Path, Status};
use serde_json::Value;

use super::{Chain, forbidden};
use crate::storage::lister::{items, text};
use crate::types::Review;

const ALWAYS: &str = "Always";
const EPHEMERAL: &str = "/spec/ephemeralContainers";
const CONTAINERS: [&str; 3] = ["/spec/initContainers", "/spec/containers", EPHEMERAL];

pub(super) fn set_policies(_: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    for field in policy_fields(review) {
        if let Some(Value::Object(parent)) = review.object.pointer_mut(&field.parent) {
            parent.insert(field.key.to_owned(), ALWAYS.into());
        }
    }
    Ok(())
}

/// Refuses a policy that a webhook has changed back.
pub(super) fn check(_: &Chain, review: &Review<'_>) -> Result<(), Status> {
    for PolicyField { parent, key, path } in policy_fields(review) {
        let policy = review.object.pointer(&format!("{parent}/{key}")).and_then(Value::as_str).unwrap_or_default();
        if policy != ALWAYS {
            let error = FieldError::not_supported(&path.child(key), policy, &[ALWAYS]);
            return Err(forbidden(review, &error.to_string()));
        }
    }
    Ok(())
}

struct PolicyField {
    /// The JSON pointer of the container or the image volume.
    parent: String,
    /// The same, as error messages show it.
    path: Path,
    key: &'static str,
}

/// The pull policies that this request must have at `Always`. Pods from before the plugin can still be updated, as long
/// as they get no new image.
fn policy_fields(review: &Review<'_>) -> Vec<PolicyField> {
    let pod = &review.object;
    let old = review.old.as_deref();
    let of_container = |list: &str, index: usize| PolicyField {
        parent: format!("{list}/{index}"),
        path: Path::new("spec").child(list.trim_start_matches("/spec/")).index(index),
        key: "imagePullPolicy",
    };

    if review.subresource == "ephemeralcontainers" {
        let known: BTreeSet<&str> =
            items(old.unwrap_or(&Value::Null), EPHEMERAL).map(|one| text(one, "/name")).collect();
        let added = items(pod, EPHEMERAL).enumerate().filter(|(_, one)| !known.contains(text(one, "/name")));
        return added.map(|(index, _)| of_container(EPHEMERAL, index)).collect();
    }
    if !review.subresource.is_empty() || old.is_some_and(|old| images(pod).is_subset(&images(old))) {
        return Vec::new();
    }

    let mut fields = Vec::new();
    for list in CONTAINERS {
        fields.extend((0..items(pod, list).count()).map(|index| of_container(list, index)));
    }
    for (index, volume) in items(pod, "/spec/volumes").enumerate() {
        if volume["image"].is_object() {
            let path = Path::new("spec").child("volumes").index(index).child("image");
            fields.push(PolicyField { parent: format!("/spec/volumes/{index}/image"), path, key: "pullPolicy" });
        }
    }
    fields
}

fn images(pod: &Value) -> BTreeSet<&str> {
    CONTAINERS.into_iter().flat_map(|list| items(pod, list)).map(|container| text(container, "/image")).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;

    fn pod(image: &str, ephemeral: &[&str]) -> Value {
        let container = |name: &&str| json!({"name": name, "image": image, "imagePullPolicy": "Never"});
        json!({"spec": {
            "initContainers": [container(&"init")],
            "containers": [container(&"app")],
            "ephemeralContainers": ephemeral.iter().map(container).collect::<Vec<_>>(),
            "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "image": {"reference": "data"}}],
        }})
    }

    #[test]
    fn new_images_are_always_pulled() {
        let chain = chain(FakeLister::default());
        let user = UserInfo::internal();
        for (subresource, new, old, changed) in [
            ("", pod("a", &[]), None, 3),
            ("", pod("a", &[]), Some(pod("a", &[])), 0),
            ("", pod("b", &[]), Some(pod("a", &[])), 3),
            ("status", pod("b", &[]), Some(pod("a", &[])), 0),
            ("ephemeralcontainers", pod("a", &["old", "new"]), Some(pod("a", &["old"])), 1),
        ] {
            let mut review = Review { subresource, old: old.map(Arc::new), ..creation(kind("", "pods"), &new, &user) };
            assert_eq!(check(&chain, &review).is_ok(), changed == 0, "{subresource} {new}");

            set_policies(&chain, &mut review).unwrap();
            assert_eq!(review.object.to_string().matches(ALWAYS).count(), changed, "{subresource} {new}");
            check(&chain, &review).unwrap();
        }
    }
}
