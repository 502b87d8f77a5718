//! Which Ingresses and certificates are the agents' to serve. The controllers, the agents and the authorizer of nodes go by the same rules.

mod access;

pub use access::Restrictions;

/// What an IngressClass names as its controller if agents are to serve its Ingresses.
pub const CONTROLLER: &str = "pintle.io/ingress";

/// Names the class of an Ingress from before there were IngressClasses.
pub const OLD_CLASS: &str = "kubernetes.io/ingress.class";

/// On a Service of the namespace `kube-system`: the Secrets whose certificates agents show to its clients, as `namespace/name` with commas between.
pub const SECRETS: &str = "pintle.io/certificate-secrets";

/// What names of annotations on such a Service begin with that hold answers to challenges of ACME: `token.thumbprint`, with spaces between.
pub const CHALLENGES: &str = "challenges.pintle.io/";

/// The name of an Ingress's class, by its field and by the annotation [`OLD_CLASS`].
pub fn class_of<'a>(field: Option<&'a str>, annotation: Option<&'a str>) -> Option<&'a str> {
    field.filter(|name| !name.is_empty()).or(annotation).filter(|name| !name.is_empty())
}

/// Whether a text of [`SECRETS`] names a Secret.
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
