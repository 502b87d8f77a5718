//! Warns the author of an Ingress about annotations that have no effect, or keep it from being served. This is an
//! admission step because it depends on the IngressClass.

use pintle_api::ingress::Annotations;
use pintle_api::tree;

use super::Chain;
use crate::auth::authz::node::is_own_ingress;
use crate::types::Review;

pub(super) fn warnings(chain: &Chain, review: &Review<'_>) -> Vec<String> {
    if !review.subresource.is_empty() || !is_own_ingress(&*chain.lister, &review.object) {
        return Vec::new();
    }
    let annotations = tree::entries(&review.object, "/metadata/annotations");
    let annotations = annotations.filter_map(|(key, value)| Some((key, value.as_str()?)));
    let paths = tree::list(&review.object, "/spec/rules").iter().flat_map(|rule| tree::list(rule, "/http/paths"));
    let read = Annotations::read(review.namespace, annotations, paths.map(|path| tree::text(path, "/path")));
    read.restrictions.iter().map(ToString::to_string).chain(read.ignored).collect()
}

#[cfg(test)]
mod tests {
    use pintle_api::ingress::CONTROLLER;
    use serde_json::json;

    use super::super::tests::{chain, creation, kind};
    use crate::storage::lister::INGRESS_CLASSES;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::{Admit, UserInfo};

    #[tokio::test]
    async fn only_ingress_of_own_class_gets_warnings() {
        let class = |name, controller| json!({"metadata": {"name": name}, "spec": {"controller": controller}});
        let lister = FakeLister::default().with(INGRESS_CLASSES, class("pintle", CONTROLLER));
        let chain = chain(lister.with(INGRESS_CLASSES, class("nginx", "k8s.io/ingress-nginx")));
        let user = UserInfo::internal();
        for (class, name, expected) in [
            ("pintle", "auth-url", Some("not served")),
            ("pintle", "limit-rps", Some("has no effect")),
            ("nginx", "auth-url", None),
            ("pintle", "app-root", None),
        ] {
            let key = format!("nginx.ingress.kubernetes.io/{name}");
            let metadata = json!({"namespace": "a", "name": "web", "annotations": {&key: "/x"}});
            let ingress = json!({"metadata": metadata, "spec": {"ingressClassName": class}});
            let review = creation(kind("networking.k8s.io", "ingresses"), &ingress, &user);
            let warnings = chain.validate(&review).await.expect("admitted");
            assert_eq!(warnings.len(), expected.iter().len(), "{class} {name}");
            assert!(
                warnings.iter().all(|text| expected.is_some_and(|part| text.contains(part)) && text.contains(&key)),
                "{warnings:?}"
            );
        }
    }
}
