//! Warns the author of an Ingress about annotations that have no effect, or keep it from being served. This is an
//! admission step because it depends on the IngressClass. It also checks that `auth-url` is permitted (ADR 81).

use pintle_api::ingress::auth_urls::{ALLOWED_NAMESPACES, AuthUrlPolicy};
use pintle_api::ingress::settings::{AuthServer, ExternalAuth};
use pintle_api::ingress::{Annotations, hosts};
use pintle_api::meta::Meta;
use pintle_api::status::Status;
use pintle_api::tree;
use serde_json::Value;

use super::{Chain, forbidden};
use crate::auth::authz::node::is_own_ingress;
use crate::storage::lister::{INGRESS_CLASSES, Lister, SERVICES};
use crate::types::Review;

pub(super) fn warnings(chain: &Chain, review: &Review<'_>) -> Vec<String> {
    if !review.subresource.is_empty() || !is_own_ingress(&*chain.lister, &review.object) {
        return Vec::new();
    }
    let annotations = annotations(&review.object);
    let paths = tree::list(&review.object, "/spec/rules").iter().flat_map(|rule| tree::list(rule, "/http/paths"));
    let read = Annotations::read(review.namespace, annotations, paths.map(|path| tree::text(path, "/path")));
    read.restrictions.iter().map(ToString::to_string).chain(read.ignored).collect()
}

/// Warns of an `auth-url` that is not permitted. Where the proxies would follow it, rejects a new or changed one.
pub(super) async fn check_auth_url(chain: &Chain, review: &Review<'_>) -> Result<Vec<String>, Status> {
    let lister = &*chain.lister;
    let Some(auth) = external_auth(lister, review.namespace, &review.object) else { return Ok(Vec::new()) };
    let stored = review.old.as_deref().and_then(|old| external_auth(lister, review.namespace, old));
    let is_unchanged =
        stored.is_some_and(|old| old.server == auth.server && old.path == auth.path && old.method == auth.method);
    // A write of the status can change annotations too.
    if is_unchanged && !review.subresource.is_empty() {
        return Ok(Vec::new());
    }
    // Another server may have acknowledged the permission a moment ago.
    lister.catch_up(None).await;

    let class = lister.get(INGRESS_CLASSES, "", hosts::CLASS);
    let policy = AuthUrlPolicy::of(|key| Meta::of(class.as_deref()?).annotation(key));
    let service = match &auth.server {
        AuthServer::Service { namespace, name, .. } => lister.get(SERVICES, namespace, name),
        AuthServer::SameHost | AuthServer::Remote(_) => None,
    };
    let allowed = service.as_deref().and_then(|service| Meta::of(service).annotation(ALLOWED_NAMESPACES));
    let Err(missing) = policy.check(review.namespace, &auth.server, allowed) else { return Ok(Vec::new()) };

    if policy.is_enforced || is_unchanged {
        return Ok(vec![policy.describe(&missing)]);
    }
    Err(forbidden(review, &format!("auth-url is not permitted: {missing}")))
}

/// The external authentication of an Ingress that the agents serve.
fn external_auth(lister: &dyn Lister, namespace: &str, ingress: &Value) -> Option<ExternalAuth> {
    if !is_own_ingress(lister, ingress) {
        return None;
    }
    Annotations::read(namespace, annotations(ingress), []).settings.external_auth
}

fn annotations(ingress: &Value) -> impl Iterator<Item = (&str, &str)> {
    tree::entries(ingress, "/metadata/annotations").filter_map(|(key, value)| Some((key, value.as_str()?)))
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

    #[tokio::test]
    async fn status_write_cannot_add_an_auth_url_without_permission() {
        let class = json!({"metadata": {"name": "pintle"}, "spec": {"controller": CONTROLLER}});
        let chain = chain(FakeLister::default().with(INGRESS_CLASSES, class));
        let user = UserInfo::internal();
        let annotations = json!({"nginx.ingress.kubernetes.io/auth-url": "http://sso.other.svc/"});
        let metadata = json!({"namespace": "a", "name": "web", "annotations": annotations});
        let ingress = json!({"metadata": metadata, "spec": {"ingressClassName": "pintle"}});

        let mut review = creation(kind("networking.k8s.io", "ingresses"), &ingress, &user);
        review.subresource = "status";
        assert!(super::check_auth_url(&chain, &review).await.is_err());
        review.old = Some(ingress.clone().into());
        assert!(super::check_auth_url(&chain, &review).await.is_ok());
    }
}
