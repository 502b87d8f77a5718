//! Warns the author of an Ingress that the agents will not serve it, because it asks for access control that pintle
//! does not enforce. This is an admission step because it depends on the IngressClass.

use pintle_api::ingress::Restrictions;
use pintle_api::tree;

use super::Chain;
use crate::auth::authz::node::is_own_ingress;
use crate::types::Review;

pub(super) fn warnings(chain: &Chain, review: &Review<'_>) -> Vec<String> {
    if !review.subresource.is_empty() || !is_own_ingress(&*chain.lister, &review.object) {
        return Vec::new();
    }
    let annotations = tree::entries(&review.object, "/metadata/annotations");
    let restrictions = Restrictions::of(annotations.filter_map(|(key, value)| Some((key, value.as_str()?))));
    restrictions.iter().map(ToString::to_string).collect()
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
    async fn only_a_restricted_ingress_of_our_class_gets_a_warning() {
        let class = |name, controller| json!({"metadata": {"name": name}, "spec": {"controller": controller}});
        let lister = FakeLister::default().with(INGRESS_CLASSES, class("pintle", CONTROLLER));
        let chain = chain(lister.with(INGRESS_CLASSES, class("nginx", "k8s.io/ingress-nginx")));
        let user = UserInfo::internal();
        for (class, name, count) in [("pintle", "auth-url", 1), ("nginx", "auth-url", 0), ("pintle", "app-root", 0)] {
            let key = format!("nginx.ingress.kubernetes.io/{name}");
            let metadata = json!({"namespace": "a", "name": "web", "annotations": {&key: "/x"}});
            let ingress = json!({"metadata": metadata, "spec": {"ingressClassName": class}});
            let review = creation(kind("networking.k8s.io", "ingresses"), &ingress, &user);
            let warnings = chain.validate(&review).await.expect("admitted");
            assert_eq!(warnings.len(), count, "{class} {name}");
            assert!(warnings.iter().all(|text| text.contains("not served") && text.contains(&key)), "{warnings:?}");
        }
    }
}
