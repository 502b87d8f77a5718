//! Selects the Ingresses that pintle serves itself, and defines the names that its controller and agents share.

use std::collections::BTreeSet;

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use pintle_api::ingress::{CONTROLLER, OLD_CLASS, Restrictions, class_of};

use crate::object::Key;
use crate::reflector::SharedReflector;

/// The Service in `kube-system` that routes clients to the agents.
pub const SERVICE: &str = "pintle-ingress";
/// Annotation of a Node: the port on which its agent serves Ingresses.
pub const PORT: &str = "pintle.io/ingress-port";
/// Annotation of that Service, whose value changes whenever a certificate changes.
pub const CERTIFICATES: &str = "pintle.io/certificates";

/// The key of the Service that routes clients to the agents.
pub fn service() -> Key {
    Key::new("kube-system", SERVICE)
}

/// True if the class of the Ingress names pintle as its controller.
pub fn is_ours(ingress: &Ingress, classes: &SharedReflector<IngressClass>) -> bool {
    let named = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
    let old = ingress.metadata.annotations.as_ref().and_then(|all| Some(all.get(OLD_CLASS)?.as_str()));
    let class = class_of(named, old).and_then(|name| classes.get(&Key::cluster(name)));
    class.is_some_and(|class| class.spec.as_ref().and_then(|spec| spec.controller.as_deref()) == Some(CONTROLLER))
}

/// The access control that an Ingress asks for and pintle does not enforce. Agents deny its requests.
pub fn restrictions(ingress: &Ingress) -> Option<Restrictions<'_>> {
    let annotations = ingress.metadata.annotations.iter().flatten();
    Restrictions::of(annotations.map(|(key, value)| (key.as_str(), value.as_str())))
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
