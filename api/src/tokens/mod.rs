//! Service account and bootstrap tokens: their formats, claims and signatures.
//!
//! Shared by the API server, which issues and verifies them, and by the controllers that populate and clean up Secrets.
//! The caller checks whether the objects that a token names still exist.

pub mod bootstrap;
pub mod jwt;
mod key;
pub mod legacy;

/// User name of a service account.
pub fn account_user(namespace: &str, name: &str) -> String {
    format!("system:serviceaccount:{namespace}:{name}")
}

/// Namespace and name of a service account's user name.
pub fn account_of(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    (!namespace.is_empty() && !name.is_empty() && !name.contains(':')).then_some((namespace, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_names_are_parsed_strictly() {
        assert_eq!(account_of("system:serviceaccount:a:b"), Some(("a", "b")));
        for bad in ["system:serviceaccount:a", "system:serviceaccount::b", "system:serviceaccount:a:b:c", "a:b", ""] {
            assert_eq!(account_of(bad), None, "{bad}");
        }
    }
}
