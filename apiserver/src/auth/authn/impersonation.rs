//! Impersonation through the `Impersonate-*` headers.
//!
//! Each requested attribute (user, UID, each group, each extra value) is authorized separately. If one is denied, the
//! whole request is. The verb `impersonate` permits any request as that user. Constrained impersonation needs the verb
//! `impersonate:MODE` on the attributes, and `impersonate-on:MODE:VERB` on the target of the request.

use http::header::HeaderMap;
use pintle_api::names;
use pintle_api::status::Status;

use super::proxied::extras;
use super::service_account::account_identity;
use super::{authenticated, bearer_token};
use crate::auth::authz::node::{NODE_USER_PREFIX, NODES_GROUP};
use crate::auth::authz::rules::Action;
use crate::auth::authz::{Authorizer, forbidden};
use crate::auth::{audit, tokens};
use crate::types::{ANONYMOUS, MASTERS, SERVERS, UNAUTHENTICATED, UserInfo};

const USER: &str = "impersonate-user";
const UID: &str = "impersonate-uid";
const GROUP: &str = "impersonate-group";
const EXTRA_PREFIX: &str = "impersonate-extra-";
const AUTHENTICATION: &str = "authentication.k8s.io";
/// The extra with the node of a pod's service account token.
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";
/// From this many groups or extra values on, a constrained rule for the name `*` covers them all. Upstream's value.
const WILDCARD_FROM: usize = 4;

/// True if any impersonation header is there.
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| name.as_str().starts_with("impersonate-"))
}

/// Returns the impersonated user, if `asker` is authorized to make `request` as that user.
pub(crate) async fn impersonate(
    authorizer: &Authorizer,
    asker: &UserInfo,
    headers: &HeaderMap,
    request: &Action<'_>,
) -> Result<UserInfo, Status> {
    let mut requested = requested_user(headers)?;
    let constraint = Check { authorizer, asker, requested: &requested }.any_mode(request).await?;
    tracing::debug!(user = %asker.name, target = %requested.name, by_token = bearer_token(headers).is_some(), "impersonation");

    if let Some(verb) = constraint {
        audit::impersonation_constrained(&verb);
        if node_of(&requested.name).is_some() {
            requested.groups = vec![NODES_GROUP.into()];
        }
    }
    Ok(complete(requested))
}

/// Parses the requested identity, without its implicit groups.
fn requested_user(headers: &HeaderMap) -> Result<UserInfo, Status> {
    let read = |value: &http::HeaderValue| {
        String::from_utf8(value.as_bytes().to_vec())
            .map_err(|_| Status::bad_request("an impersonation header cannot be read"))
    };
    let name = headers.get(USER).map(read).transpose()?.unwrap_or_default();
    if name.is_empty() {
        return Err(Status::bad_request("impersonation headers were sent without impersonating a user"));
    }
    Ok(UserInfo {
        name,
        uid: headers.get(UID).map(read).transpose()?.unwrap_or_default(),
        groups: headers.get_all(GROUP).iter().map(read).collect::<Result<_, _>>()?,
        extra: extras(headers, EXTRA_PREFIX, read)?,
    })
}

/// The question whether `asker` may impersonate `requested`.
struct Check<'a> {
    authorizer: &'a Authorizer,
    asker: &'a UserInfo,
    requested: &'a UserInfo,
}

impl Check<'_> {
    /// Returns the constrained verb that permits the request, or `None` if only `impersonate` does.
    ///
    /// # Errors
    /// The denial of the first mode that applies, as upstream.
    async fn any_mode(&self, request: &Action<'_>) -> Result<Option<String>, Status> {
        let mut denial = None;
        for (mode, user) in self.modes() {
            let verb = format!("impersonate:{mode}");
            let on_request = format!("impersonate-on:{mode}:{}", request.verb);
            let mut result = self.require(&Action { verb: &on_request, ..*request }).await;
            if result.is_ok() {
                result = self.constrained(Action { verb: &verb, group: AUTHENTICATION, ..user }).await;
            }
            match result {
                Ok(()) => return Ok(Some(verb)),
                Err(status) => denial = denial.or(Some(status)),
            }
        }
        self.unconstrained().await.map(|()| None).map_err(|status| denial.unwrap_or(status))
    }

    /// Returns the constrained modes that apply, each with the resource that stands for the user.
    fn modes(&self) -> Vec<(&'static str, Action<'_>)> {
        let UserInfo { name, uid, groups, extra } = self.requested;
        let node = node_of(name);
        if node.is_none() && account_of(name).is_none() {
            return vec![("user-info", self.user())];
        }
        // The other attributes of nodes and service accounts are fixed.
        if !uid.is_empty() || !groups.is_empty() || !extra.is_empty() {
            return Vec::new();
        }
        let Some(node) = node else { return vec![("serviceaccount", self.user())] };

        let nodes = Action { resource: "nodes", ..Action::default() };
        let mut modes = Vec::new();
        if account_of(&self.asker.name).is_some() && self.asker.extra.get(NODE_NAME).is_some_and(|own| *own == [node]) {
            modes.push(("associated-node", Action { name: "*", ..nodes }));
        }
        modes.push(("arbitrary-node", Action { name: node, ..nodes }));
        modes
    }

    fn user(&self) -> Action<'_> {
        match account_of(&self.requested.name) {
            Some((namespace, name)) => Action { resource: "serviceaccounts", namespace, name, ..Action::default() },
            None => Action { resource: "users", name: &self.requested.name, ..Action::default() },
        }
    }

    async fn unconstrained(&self) -> Result<(), Status> {
        let verb = "impersonate";
        self.require(&Action { verb, ..self.user() }).await?;
        self.require_uid(verb).await?;
        self.require_groups(Action { group: "", ..attribute(verb, "groups") }).await?;
        self.require_extras(attribute(verb, "userextras")).await
    }

    async fn constrained(&self, user: Action<'_>) -> Result<(), Status> {
        self.require(&user).await?;
        self.require_uid(user.verb).await?;

        let groups = attribute(user.verb, "groups");
        if let Some(name) = ["", MASTERS, SERVERS].into_iter().find(|name| self.requested.in_group(name)) {
            let shown = if name.is_empty() { "empty string" } else { name };
            let why = format!("impersonating the {shown} group is not allowed");
            return Err(forbidden(self.asker, &Action { name, ..groups }, &why));
        }
        if !self.has_wildcard(groups, self.requested.groups.len()).await {
            self.require_groups(groups).await?;
        }

        let extras = attribute(user.verb, "userextras");
        if let Some(what) = self.requested.extra.iter().find_map(|(key, values)| invalid_extra(key, values)) {
            return Err(forbidden(self.asker, &extras, &format!("impersonating {what} in extra is not allowed")));
        }
        let values = self.requested.extra.values().map(Vec::len).sum();
        if !self.has_wildcard(Action { subresource: "*", ..extras }, values).await {
            self.require_extras(extras).await?;
        }
        Ok(())
    }

    async fn has_wildcard(&self, action: Action<'_>, count: usize) -> bool {
        count >= WILDCARD_FROM && self.require(&Action { name: "*", ..action }).await.is_ok()
    }

    async fn require_uid(&self, verb: &str) -> Result<(), Status> {
        match self.requested.uid.as_str() {
            "" => Ok(()),
            name => self.require(&Action { name, ..attribute(verb, "uids") }).await,
        }
    }

    async fn require_groups(&self, action: Action<'_>) -> Result<(), Status> {
        for name in &self.requested.groups {
            self.require(&Action { name, ..action }).await?;
        }
        Ok(())
    }

    async fn require_extras(&self, action: Action<'_>) -> Result<(), Status> {
        for (key, values) in &self.requested.extra {
            for name in values {
                self.require(&Action { subresource: key, name, ..action }).await?;
            }
        }
        Ok(())
    }

    async fn require(&self, action: &Action<'_>) -> Result<(), Status> {
        let verdict = self.authorizer.ask(self.asker, action, "").await;
        if verdict.allowed { Ok(()) } else { Err(forbidden(self.asker, action, &verdict.reason)) }
    }
}

fn attribute<'a>(verb: &'a str, resource: &'a str) -> Action<'a> {
    Action { verb, group: AUTHENTICATION, resource, ..Action::default() }
}

/// Returns namespace and name of a service account. A name that no service account can have is an ordinary user's.
fn account_of(user: &str) -> Option<(&str, &str)> {
    tokens::account_of(user)
        .filter(|(namespace, name)| names::dns_label(namespace).is_empty() && names::dns_subdomain(name).is_empty())
}

fn node_of(user: &str) -> Option<&str> {
    user.strip_prefix(NODE_USER_PREFIX).filter(|name| names::dns_subdomain(name).is_empty())
}

/// Says what is wrong with an extra. Its key must be a domain-prefixed path in lower case.
fn invalid_extra(key: &str, values: &[String]) -> Option<&'static str> {
    let (domain, path) = key.split_once('/').unwrap_or_default();
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "/-._~%!$&'()*+,;=:".contains(c);
    if path.is_empty() || !path.chars().all(is_plain) || !names::dns_subdomain(domain).is_empty() {
        return Some("an invalid key");
    }
    values.iter().any(String::is_empty).then_some("the empty string value")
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
    use futures::FutureExt;
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::storage::lister::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES};

    /// `ann` may be `bob`, any service account, and group `dev`. To list pods, she may also be `cy` with any groups.
    fn authorizer() -> Authorizer {
        let rules = json!([
            {"verbs": ["impersonate:user-info"], "apiGroups": [AUTHENTICATION], "resources": ["users"], "resourceNames": ["cy"]},
            {"verbs": ["impersonate:user-info"], "apiGroups": [AUTHENTICATION], "resources": ["groups"]},
            {"verbs": ["impersonate-on:user-info:list"], "apiGroups": [""], "resources": ["pods"]},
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
        ask_to("list", asker, lines)
    }

    fn ask_to(verb: &str, asker: &str, lines: &[(&'static str, &str)]) -> Result<UserInfo, Status> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, value.parse().expect("header"));
        }
        assert!(is_requested(&headers));
        let asker = UserInfo { name: asker.into(), ..UserInfo::default() };
        impersonate(&authorizer(), &asker, &headers, &Action { verb, resource: "pods", ..Action::default() })
            .now_or_never()
            .expect("no webhook to wait for")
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
            r#"pods is forbidden: User "eve" cannot impersonate-on:user-info:list resource "pods" in API group "" at the cluster scope"#
        );
    }

    #[test]
    fn impersonating_groups_without_user_is_bad_request() {
        assert_eq!(ask("ann", &[(GROUP, "dev")]).expect_err("refused").http_code(), 400);
    }

    #[test]
    fn constrained_impersonation_excludes_other_verbs_and_privileged_groups() {
        for (verb, group, want) in
            [("list", "ops", true), ("delete", "ops", false), ("list", MASTERS, false), ("list", SERVERS, false)]
        {
            assert_eq!(ask_to(verb, "ann", &[(USER, "cy"), (GROUP, group)]).is_ok(), want, "{verb} {group}");
        }
    }

    #[test]
    fn header_values_are_utf8_without_escapes() {
        let mut headers = HeaderMap::new();
        for name in [USER, GROUP, "impersonate-extra-scope"] {
            headers.append(name, http::HeaderValue::from_bytes("José%41".as_bytes()).expect("header"));
        }
        let user = requested_user(&headers).expect("readable");
        assert_eq!([user.name.as_str(), user.groups[0].as_str(), user.extra["scope"][0].as_str()], ["José%41"; 3]);
    }
}
