//! Ownership of host names: a host belongs to the namespace whose Ingresses name it, unless they share it (ADR 45).

/// Annotation on an Ingress: the namespaces that may use its hosts too, separated by commas, or `*`.
pub const SHARED_WITH: &str = "pintle.io/share-hosts-with";

/// Annotation on the IngressClass [`CLASS`]: the cluster's [`Ownership`].
pub const OWNERSHIP: &str = "pintle.io/host-ownership";

/// The IngressClass that the servers create.
pub const CLASS: &str = "pintle";

/// How the hosts of one namespace are protected from the Ingresses of others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// Any Ingress may name any host.
    Off,
    /// The API server rejects an Ingress that adds a host of another namespace.
    Admission,
    /// In addition, broader rules of other namespaces get no requests for an owned host.
    Strict,
}

impl Ownership {
    /// The values of [`OWNERSHIP`].
    pub const VALUES: [&str; 3] = ["Strict", "Admission", "Off"];

    /// Reads the value of [`OWNERSHIP`]. Clusters of earlier releases have none, and must keep their routes.
    pub fn of(annotation: Option<&str>) -> Self {
        match annotation {
            Some("Off") => Self::Off,
            Some("Admission") | None => Self::Admission,
            Some(_) => Self::Strict,
        }
    }
}

/// Whether a value of [`SHARED_WITH`] includes `namespace`.
pub fn shares_with(annotation: Option<&str>, namespace: &str) -> bool {
    annotation.is_some_and(|list| list.split(',').map(str::trim).any(|one| one == "*" || one == namespace))
}

/// The wildcard that covers `host`: `*.example.com` for `a.example.com`. `None` for a wildcard or a single label.
pub fn wildcard_of(host: &str) -> Option<String> {
    host.split_once('.').filter(|(label, _)| *label != "*").map(|(_, domain)| format!("*.{domain}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_policy_protects_the_most() {
        let read = [None, Some("Off"), Some("off"), Some("Strict")].map(Ownership::of);
        assert_eq!(read, [Ownership::Admission, Ownership::Off, Ownership::Strict, Ownership::Strict]);
    }

    #[test]
    fn hosts_are_shared_with_the_listed_namespaces() {
        let shares = |list| shares_with(list, "b");
        assert_eq!(
            [None, Some(""), Some("ab"), Some("a, b"), Some("*")].map(shares),
            [false, false, false, true, true]
        );
    }
}
