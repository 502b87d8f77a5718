//! DefaultStorageClass, DefaultIngressClass and StorageObjectInUseProtection: default classes and protection finalizers
//! for new PVCs, Ingresses and volumes.

use std::cmp::Reverse;
use std::sync::Arc;

use pintle_api::meta::{Meta, MetaMut};
use pintle_api::status::Status;
use serde_json::Value;

use super::{Chain, child};
use crate::storage::lister::{GroupResource, INGRESS_CLASSES, STORAGE_CLASSES, name_of, text};
use crate::types::Review;

const STORAGE_DEFAULT: &[&str] =
    &["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
const INGRESS_DEFAULT: &[&str] = &["ingressclass.kubernetes.io/is-default-class"];

/// Returns the newest class that is marked as the default.
fn default_class(chain: &Chain, classes: GroupResource, annotations: &[&str]) -> Option<Arc<Value>> {
    let is_default = |class: &Arc<Value>| annotations.iter().any(|key| Meta::of(class).annotation(key) == Some("true"));
    let age = |class: &Arc<Value>| {
        (Reverse(text(class, "/metadata/creationTimestamp").to_owned()), name_of(class).to_owned())
    };
    chain.lister.list(classes, None).into_iter().filter(is_default).min_by_key(age)
}

/// Sets `field` of the spec to the default class, unless the object names a class there or in the legacy annotation.
fn complete(
    chain: &Chain,
    review: &mut Review<'_>,
    field: &str,
    old_way: &str,
    classes: GroupResource,
    annotations: &[&str],
) {
    let named = review.object.get("spec").and_then(|spec| spec.get(field)).is_some_and(|class| !class.is_null());
    if !review.subresource.is_empty() || named || Meta::of(&review.object).annotation(old_way).is_some() {
        return;
    }
    if let Some(class) = default_class(chain, classes, annotations)
        && let Some(spec) = child(&mut review.object, "spec")
    {
        spec[field] = name_of(&class).into();
    }
}

pub(super) fn complete_claim(chain: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    let old_way = "volume.beta.kubernetes.io/storage-class";
    complete(chain, review, "storageClassName", old_way, STORAGE_CLASSES, STORAGE_DEFAULT);
    Ok(())
}

pub(super) fn complete_ingress(chain: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    let old_way = "kubernetes.io/ingress.class";
    complete(chain, review, "ingressClassName", old_way, INGRESS_CLASSES, INGRESS_DEFAULT);
    Ok(())
}

/// Adds the protection finalizer, which a controller removes once the object is no longer in use.
pub(super) fn protect(_: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    let finalizer = match review.kind.resource() {
        "persistentvolumes" => "kubernetes.io/pv-protection",
        "persistentvolumeclaims" => "kubernetes.io/pvc-protection",
        "volumeattributesclasses" => "kubernetes.io/vac-protection",
        _ => return Ok(()),
    };
    if review.subresource.is_empty() && !Meta::of(&review.object).has_finalizer(finalizer) {
        MetaMut::of(&mut review.object).add_finalizer(finalizer);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;

    fn completed(lister: FakeLister, of: (&str, &str), object: Value) -> Value {
        let user = UserInfo::internal();
        let mut review = creation(kind(of.0, of.1), &object, &user);
        let step = if of.1 == "ingresses" { complete_ingress } else { complete_claim };
        step(&chain(lister), &mut review).expect("admitted");
        review.object["spec"].clone()
    }

    #[test]
    fn newest_default_class_is_selected() {
        let lister = || {
            let class = |name: &str, day: &str, default: &str| {
                json!({"metadata": {"name": name, "creationTimestamp": format!("2026-01-{day}T00:00:00Z"),
                    "annotations": {"storageclass.kubernetes.io/is-default-class": default}}})
            };
            let all = [
                class("old", "01", "true"),
                class("b", "02", "true"),
                class("a", "02", "true"),
                class("no", "03", "false"),
            ];
            all.into_iter().fold(FakeLister::default(), |lister, class| lister.with(STORAGE_CLASSES, class))
        };
        let claims = ("", "persistentvolumeclaims");
        assert_eq!(completed(lister(), claims, json!({"spec": {}})), json!({"storageClassName": "a"}));
        let none = json!({"storageClassName": ""});
        assert_eq!(completed(lister(), claims, json!({"spec": none})), none, "the empty name is a wish");
        assert_eq!(completed(FakeLister::default(), claims, json!({"spec": {}})), json!({}));
        let ingresses = ("networking.k8s.io", "ingresses");
        let class = json!({"metadata": {"name": "web", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}}});
        let lister = || FakeLister::default().with(INGRESS_CLASSES, class.clone());
        assert_eq!(completed(lister(), ingresses, json!({"spec": {}})), json!({"ingressClassName": "web"}));
        let old = json!({"metadata": {"annotations": {"kubernetes.io/ingress.class": "x"}}, "spec": {}});
        assert_eq!(completed(lister(), ingresses, old), json!({}));
    }

    #[test]
    fn pvc_protection_finalizer_is_added_once() {
        let (claim, user) = (json!({"metadata": {"name": "c"}}), UserInfo::internal());
        let mut review = creation(kind("", "persistentvolumeclaims"), &claim, &user);
        let chain = chain(FakeLister::default());
        protect(&chain, &mut review).expect("admitted");
        protect(&chain, &mut review).expect("admitted");
        assert_eq!(review.object["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    }
}
