//! Decides which Ingresses and certificates the agents serve. The controllers, the agents and the node authorizer share
//! these rules.

mod access;
mod annotations;
#[doc(hidden)]
pub mod auth_urls;
#[doc(hidden)]
pub mod budget;
#[doc(hidden)]
pub mod class_options;
pub mod hosts;
#[doc(hidden)]
pub mod nodes;
#[doc(hidden)]
pub mod secrets;
pub mod settings;
pub mod template;
mod values;

pub use access::Restrictions;
pub use annotations::{Annotations, auth_secret, is_canary};

/// The `spec.controller` of an IngressClass whose Ingresses the agents serve.
pub const CONTROLLER: &str = "pintle.io/ingress";

/// The legacy annotation that names the class of an Ingress.
pub const OLD_CLASS: &str = "kubernetes.io/ingress.class";

/// Annotation on a Service in `kube-system`: the Secrets whose certificates agents present to its clients, as
/// comma-separated `namespace/name`.
pub const SECRETS: &str = "pintle.io/certificate-secrets";

/// Prefix of the annotations on such a Service that hold ACME challenge responses, as space-separated
/// `token.thumbprint`.
pub const CHALLENGES: &str = "challenges.pintle.io/";

/// The name of an Ingress's class, by its field and by the annotation [`OLD_CLASS`].
pub fn class_of<'a>(field: Option<&'a str>, annotation: Option<&'a str>) -> Option<&'a str> {
    field.filter(|name| !name.is_empty()).or(annotation).filter(|name| !name.is_empty())
}

/// Whether a value of [`SECRETS`] lists the Secret.
pub fn names_secret(text: &str, namespace: &str, name: &str) -> bool {
    text.split(',').any(|one| one.split_once('/') == Some((namespace, name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_field_goes_before_the_annotation() {
        assert_eq!(class_of(Some("a"), Some("b")), Some("a"));
        assert_eq!(class_of(Some(""), Some("b")), Some("b"));
        assert_eq!(class_of(None, Some("")), None);
        assert!(names_secret("a/b,c/d", "c", "d") && !names_secret("a/b,c/d", "a", "d") && !names_secret("", "", ""));
    }
}
