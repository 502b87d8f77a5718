//! Impersonation through the `Impersonate-*` headers.
//!
//! Each requested attribute (user or service account, UID, each group, each extra value) is authorized separately with
//! the verb `impersonate`. If one is denied, the whole request is.

use http::header::HeaderMap;
use pintle_api::status::Status;

use super::proxied::extras;
use super::service_account::account_identity;
use super::{authenticated, bearer_token};
use crate::auth::authz::rules::Action;
use crate::auth::authz::{Authorizer, forbidden};
use crate::auth::tokens::account_of;
use crate::types::{ANONYMOUS, UNAUTHENTICATED, UserInfo};

const USER: &str = "impersonate-user";
const UID: &str = "impersonate-uid";
const GROUP: &str = "impersonate-group";
const EXTRA_PREFIX: &str = "impersonate-extra-";
const AUTHENTICATION: &str = "authentication.k8s.io";

/// True if any impersonation header is there.
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| name.as_str().starts_with("impersonate-"))
}

/// Returns the impersonated user, if `asker` is authorized for it.
pub(crate) fn impersonate(authorizer: &Authorizer, asker: &UserInfo, headers: &HeaderMap) -> Result<UserInfo, Status> {
    let requested = requested_user(headers)?;
    let actions = parts(&requested);
    for action in actions.iter().map(Part::action) {
        let verdict = authorizer.decide(asker, &action);
        if !verdict.allowed {
            return Err(forbidden(asker, &action, &verdict.reason));
        }
    }
    tracing::debug!(user = %asker.name, target = %requested.name, by_token = bearer_token(headers).is_some(), "impersonation");
    Ok(complete(requested))
}

/// Parses the requested identity, without its implicit groups.
fn requested_user(headers: &HeaderMap) -> Result<UserInfo, Status> {
    let read = |value: &http::HeaderValue| {
        value.to_str().map(str::to_owned).map_err(|_| Status::bad_request("an impersonation header cannot be read"))
    };
    let name = headers.get(USER).map(read).transpose()?.unwrap_or_default();
    if name.is_empty() {
        return Err(Status::bad_request("impersonation headers were sent without impersonating a user"));
    }
    Ok(UserInfo {
        name,
        uid: headers.get(UID).map(read).transpose()?.unwrap_or_default(),
        groups: headers.get_all(GROUP).iter().map(read).collect::<Result<_, _>>()?,
        extra: extras(headers, EXTRA_PREFIX)?,
    })
}

/// One attribute that must be authorized.
struct Part<'a> {
    group: &'static str,
    resource: &'static str,
    subresource: &'a str,
    namespace: &'a str,
    name: &'a str,
}

impl Part<'_> {
    fn action(&self) -> Action<'_> {
        Action {
            verb: "impersonate",
            group: self.group,
            resource: self.resource,
            subresource: self.subresource,
            namespace: self.namespace,
            name: self.name,
            ..Action::default()
        }
    }
}

fn parts(requested: &UserInfo) -> Vec<Part<'_>> {
    let plain = |group, resource, name| Part { group, resource, subresource: "", namespace: "", name };
    let mut parts = vec![match account_of(&requested.name) {
        Some((namespace, name)) => Part { namespace, ..plain("", "serviceaccounts", name) },
        None => plain("", "users", requested.name.as_str()),
    }];
    if !requested.uid.is_empty() {
        parts.push(plain(AUTHENTICATION, "uids", &requested.uid));
    }
    parts.extend(requested.groups.iter().map(|group| plain("", "groups", group)));
    for (key, values) in &requested.extra {
        let part = |value| Part { subresource: key, ..plain(AUTHENTICATION, "userextras", value) };
        parts.extend(values.iter().map(|value| part(value.as_str())));
    }
    parts
}

/// Adds the implicit groups of the impersonated user.
fn complete(mut requested: UserInfo) -> UserInfo {
    if let Some((namespace, name)) = account_of(&requested.name)
        && requested.groups.is_empty()
    {
        requested.groups = account_identity(namespace, name).groups;
    }
    if requested.name == ANONYMOUS {
        if !requested.in_group(UNAUTHENTICATED) {
            requested.groups.push(UNAUTHENTICATED.into());
        }
        return requested;
    }
    if requested.in_group(UNAUTHENTICATED) { requested } else { authenticated(requested) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::storage::lister::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES};

    /// `ann` may be `bob`, any service account, and group `dev`.
    fn authorizer() -> Authorizer {
        let rules = json!([
            {"verbs": ["impersonate"], "apiGroups": [""], "resources": ["users"], "resourceNames": ["bob", ANONYMOUS]},
            {"verbs": ["impersonate"], "apiGroups": [""], "resources": ["serviceaccounts"]},
            {"verbs": ["impersonate"], "apiGroups": [""], "resources": ["groups"], "resourceNames": ["dev"]},
            {"verbs": ["impersonate"], "apiGroups": [AUTHENTICATION], "resources": ["userextras/scope"], "resourceNames": ["a"]}]);
        let lister =
            FakeLister::default().with(CLUSTER_ROLES, json!({"metadata": {"name": "r"}, "rules": rules})).with(
                CLUSTER_ROLE_BINDINGS,
                json!({"metadata": {"name": "b"}, "roleRef": {"kind": "ClusterRole", "name": "r"},
                       "subjects": [{"kind": "User", "name": "ann"}]}),
            );
        Authorizer::new(Arc::new(lister))
    }

    fn ask(asker: &str, lines: &[(&'static str, &str)]) -> Result<UserInfo, Status> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, value.parse().expect("header"));
        }
        assert!(is_requested(&headers));
        let asker = UserInfo { name: asker.into(), ..UserInfo::default() };
        impersonate(&authorizer(), &asker, &headers)
    }

    #[test]
    fn impersonated_user_gets_implied_groups() {
        let bob = ask("ann", &[(USER, "bob"), (GROUP, "dev")]).expect("allowed");
        assert_eq!(
            (bob.name.as_str(), bob.groups.as_slice()),
            ("bob", ["dev".to_owned(), "system:authenticated".into()].as_slice())
        );
        let bot = ask("ann", &[(USER, "system:serviceaccount:a:bot")]).expect("allowed");
        assert_eq!(bot.groups, ["system:serviceaccounts", "system:serviceaccounts:a", "system:authenticated"]);
        assert_eq!(ask("ann", &[(USER, ANONYMOUS)]).expect("allowed").groups, [UNAUTHENTICATED]);
        assert!(ask("ann", &[(USER, "bob"), ("impersonate-extra-scope", "a")]).is_ok());
    }

    #[test]
    fn one_unauthorized_attribute_denies_impersonation() {
        let table: [(&str, &[(&'static str, &str)]); 5] = [
            ("eve", &[(USER, "bob")]),
            ("ann", &[(USER, "root")]),
            ("ann", &[(USER, "bob"), (GROUP, "dev"), (GROUP, "system:masters")]),
            ("ann", &[(USER, "bob"), (UID, "1")]),
            ("ann", &[(USER, "bob"), ("impersonate-extra-scope", "b")]),
        ];
        for (asker, lines) in table {
            assert_eq!(ask(asker, lines).expect_err("refused").http_code(), 403, "{lines:?}");
        }
        let refused = ask("eve", &[(USER, "bob")]).expect_err("refused");
        assert_eq!(
            refused.message,
            r#"users "bob" is forbidden: User "eve" cannot impersonate resource "users" in API group "" at the cluster scope"#
        );
    }

    #[test]
    fn impersonating_groups_without_user_is_bad_request() {
        assert_eq!(ask("ann", &[(GROUP, "dev")]).expect_err("refused").http_code(), 400);
    }
}
