//! Selects the Ingresses that pintle serves itself, and defines the names that its controller and agents share.

#[doc(hidden)]
pub mod budget;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressClass};
use pintle_api::ingress::auth_urls::AuthUrlPolicy;
use pintle_api::ingress::class_options::NODE_SELECTOR;
use pintle_api::ingress::hosts::{self, Ownership};
use pintle_api::ingress::nodes::NodeSelector;
use pintle_api::ingress::{self, Annotations, CONTROLLER, OLD_CLASS, class_of};

use crate::object::Key;
use crate::reflector::SharedReflector;

/// The Service in `kube-system` that routes clients to the agents.
pub const SERVICE: &str = "pintle-ingress";
/// Annotation of a Node: the port on which its agent serves Ingresses.
pub const PORT: &str = pintle_api::node_agent::INGRESS_PORT;
/// Annotation of that Service, whose value changes whenever a Secret of an Ingress changes.
pub const CERTIFICATES: &str = "pintle.io/certificates";

/// The key of the Service that routes clients to the agents.
pub fn service() -> Key {
    Key::new("kube-system", SERVICE)
}

/// True if the class of the Ingress names pintle as its controller.
pub fn is_ours(ingress: &Ingress, classes: &SharedReflector<IngressClass>) -> bool {
    let class = class_name(ingress).and_then(|name| classes.get(&Key::cluster(name)));
    class.is_some_and(|class| class.spec.as_ref().and_then(|spec| spec.controller.as_deref()) == Some(CONTROLLER))
}

/// The name of the Ingress's class, from its field or the legacy annotation.
pub fn class_name(ingress: &Ingress) -> Option<&str> {
    class_of(ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref()), annotation(ingress, OLD_CLASS))
}

/// The cluster's policy for the ownership of hosts.
pub fn ownership(classes: &SharedReflector<IngressClass>) -> Ownership {
    let class = classes.get(&Key::cluster(hosts::CLASS));
    Ownership::of(
        class.as_ref().and_then(|class| Some(class.metadata.annotations.as_ref()?.get(hosts::OWNERSHIP)?.as_str())),
    )
}

/// Internal. The nodes that may serve Ingresses and Gateways.
#[doc(hidden)]
pub fn node_selector(classes: &SharedReflector<IngressClass>) -> NodeSelector {
    NodeSelector::of(class_options(classes).get(NODE_SELECTOR).map(String::as_str))
}

/// Internal. The cluster's rules for `auth-url`.
#[doc(hidden)]
pub fn auth_url_policy(classes: &SharedReflector<IngressClass>) -> AuthUrlPolicy {
    let options = class_options(classes);
    AuthUrlPolicy::of(|key| options.get(key).map(String::as_str))
}

/// The annotations of the IngressClass `pintle`.
fn class_options(classes: &SharedReflector<IngressClass>) -> BTreeMap<String, String> {
    classes.get(&Key::cluster(hosts::CLASS)).and_then(|class| class.metadata.annotations.clone()).unwrap_or_default()
}

pub fn annotation<'a>(ingress: &'a Ingress, key: &str) -> Option<&'a str> {
    Some(ingress.metadata.annotations.as_ref()?.get(key)?)
}

/// Reads what the annotations of an Ingress ask for. Compiles its regular expressions.
pub fn annotations(ingress: &Ingress) -> Annotations {
    read_annotations(ingress, paths(ingress).filter_map(|(_, path)| path.path.as_deref()))
}

/// Internal. As [`annotations`], but neither compiles nor checks the paths.
#[doc(hidden)]
pub fn annotations_without_patterns(ingress: &Ingress) -> Annotations {
    read_annotations(ingress, [])
}

fn read_annotations<'a>(ingress: &'a Ingress, paths: impl IntoIterator<Item = &'a str>) -> Annotations {
    let all = ingress.metadata.annotations.iter().flatten().map(|(key, value)| (key.as_str(), value.as_str()));
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    Annotations::read(namespace, all, paths)
}

pub fn is_canary(ingress: &Ingress) -> bool {
    ingress::is_canary(|key| annotation(ingress, key))
}

/// The paths of all rules, each with its rule's host, which may be empty.
pub fn paths(ingress: &Ingress) -> impl Iterator<Item = (&str, &HTTPIngressPath)> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    rules.flat_map(|rule| {
        rule.http.iter().flat_map(|http| &http.paths).map(|path| (rule.host.as_deref().unwrap_or_default(), path))
    })
}

/// The Secret with the users for basic authentication.
pub fn auth_secret(ingress: &Ingress) -> Option<Key> {
    let namespace = ingress.metadata.namespace.as_deref()?;
    Some(Key::new(namespace, ingress::auth_secret(namespace, |key| annotation(ingress, key))?))
}

/// The Secrets that an Ingress takes its certificates from, which are in its own namespace.
pub fn secrets(ingress: &Ingress) -> BTreeSet<Key> {
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    let names = tls.filter_map(|tls| tls.secret_name.as_deref()).filter(|name| !name.is_empty());
    names.map(|name| Key::new(namespace, name)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_class_decides_who_serves() {
        let classes = SharedReflector::detached();
        for (name, controller) in [("ours", CONTROLLER), ("nginx", "k8s.io/ingress-nginx")] {
            let class = json!({ "metadata": { "name": name }, "spec": { "controller": controller } });
            classes.apply(serde_json::from_value(class).expect("class"));
        }
        for (class, annotation, expected) in [
            (Some("ours"), None, true),
            (Some("nginx"), Some("ours"), false),
            (None, Some("ours"), true),
            (None, None, false),
            (Some("none"), None, false),
        ] {
            let mut ingress: Ingress =
                serde_json::from_value(json!({ "metadata": {}, "spec": { "ingressClassName": class } }))
                    .expect("ingress");
            ingress.metadata.annotations =
                annotation.map(|name: &str| [(OLD_CLASS.to_owned(), name.to_owned())].into());
            assert_eq!(is_ours(&ingress, &classes), expected, "{class:?} {annotation:?}");
        }
    }
}
