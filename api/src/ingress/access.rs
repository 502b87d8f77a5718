//! Detects annotations with which Ingress controllers restrict access: authentication and source ranges.
//!
//! Serving an Ingress whose restrictions pintle does not enforce would publish what its author protected. So the API
//! server warns, the controller records an Event, and the agents respond with 403.

use std::fmt;

/// Annotation prefixes of the widespread controllers. Subdomains count: `ingress.kubernetes.io` covers ingress-nginx,
/// Traefik and the AWS load balancer controller.
const DOMAINS: &[&str] = &[
    "haproxy-ingress.github.io",
    "haproxy.com",
    "haproxy.org",
    "haproxy.router.openshift.io",
    "higress.io",
    "ingress.kubernetes.io",
    "ingress.pomerium.io",
    "k8s.apisix.apache.org",
    "konghq.com",
    "nginx.com",
    "nginx.org",
    "zalando.org",
];

/// Words in raw proxy configuration that reject or authenticate clients.
const DIRECTIVES: &[&str] = &["401", "403", "444", "deny", "internal", "reject", "silent-drop", "ssl_verify_client"];
const DIRECTIVE_PREFIXES: &[&str] = &["access_by_lua", "auth_", "http_auth", "secure_link"];

/// Most annotations that a message names.
const NAMED_MAX: usize = 5;

/// The scope that an annotation protects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// The paths of its own Ingress.
    Paths,
    /// All paths of its hosts, also those of other Ingresses: a client certificate is checked before there is a path.
    Hosts,
}

/// The access restrictions that an Ingress asks for and pintle does not enforce. Displays as the message for users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restrictions {
    annotations: Vec<String>,
    covers_hosts: bool,
}

impl Restrictions {
    /// Adds an annotation that pintle does not implement, if it restricts access. Returns whether it does.
    pub(super) fn detect(&mut self, key: &str, value: &str) -> bool {
        let Some(scope) = scope(key, value) else { return false };
        self.annotations.push(key.to_owned());
        self.covers_hosts |= scope == Scope::Hosts;
        true
    }

    /// Adds an annotation that pintle implements, but not with this value.
    pub(super) fn add_invalid(&mut self, key: &str, reason: &str) {
        self.annotations.push(format!("{key} ({reason})"));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.annotations.is_empty()
    }

    /// Whether they apply to whole hosts, and not only to the paths of the Ingress.
    pub fn covers_hosts(&self) -> bool {
        self.covers_hosts
    }
}

impl fmt::Display for Restrictions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.annotations[..self.annotations.len().min(NAMED_MAX)].join(", ");
        let more = if self.annotations.len() > NAMED_MAX { " and more" } else { "" };
        write!(
            f,
            "this Ingress is not served and its requests get 403: pintle does not enforce the access control of \
             {named}{more}. Correct these annotations, set spec.ingressClassName to a controller that enforces them, \
             or protect the application in another way and remove them"
        )
    }
}

/// Returns the name of an annotation that configures one of the widespread controllers.
pub(super) fn controller_annotation(key: &str) -> Option<&str> {
    let (domain, name) = key.split_once('/')?;
    let is_within = |known: &&str| domain.strip_suffix(known).is_some_and(|sub| sub.is_empty() || sub.ends_with('.'));
    DOMAINS.iter().any(is_within).then_some(name)
}

/// Whether a value switches its annotation off. Charts often write such values as defaults.
pub(super) fn is_off(value: &str) -> bool {
    ["", "false", "none", "off"].iter().any(|off| value.eq_ignore_ascii_case(off))
}

fn scope(key: &str, value: &str) -> Option<Scope> {
    let name = controller_annotation(key).filter(|_| !is_off(value))?;
    let paths_if = |restricts: bool| restricts.then_some(Scope::Paths);
    match name {
        // Passwords, tokens and external authentication services.
        "auth-type" | "auth-secret" | "auth-url" | "auth-uri" | "enable-global-auth" | "oauth" => Some(Scope::Paths),
        "basic-auth-secret" | "jwt-key" | "allow_any_authenticated_user" | "policy" => Some(Scope::Paths),
        "allowed_users" | "allowed_groups" | "allowed_domains" | "allowed_idp_claims" => Some(Scope::Paths),
        // Client certificates.
        "auth-tls-secret" | "auth-tls-verify-client" | "client-ca" | "mutual-authentication" => Some(Scope::Hosts),
        // Source addresses.
        "whitelist-source-range" | "allowlist-source-range" | "whitelist" | "allow-list" | "inbound-cidrs" => {
            paths_if(!allows_everybody(value))
        }
        "ip_whitelist" | "ip_allowlist" => paths_if(!allows_everybody(value)),
        "denylist-source-range" | "blocklist-source-range" | "blacklist-source-range" => Some(Scope::Paths),
        "blacklist" | "deny-list" | "security-groups" | "security-group-prefix-lists" => Some(Scope::Paths),
        // References to objects that pintle cannot read. They are how these controllers configure authentication.
        "router.middlewares" | "plugins" | "plugin-config-name" | "policies" => Some(Scope::Paths),
        // Raw configuration.
        "server-snippet" | "server-snippets" => rejects_clients(value).then_some(Scope::Hosts),
        "configuration-snippet" | "location-snippets" | "backend-config-snippet" | "config-backend" => {
            paths_if(rejects_clients(value))
        }
        "skipper-filter" => paths_if(["auth", "Auth", "jwt"].iter().any(|part| value.contains(part))),
        "skipper-predicate" => paths_if(["Source", "ClientIP", "JWT"].iter().any(|part| value.contains(part))),
        _ => paths_if(name.starts_with("conditions.") && value.contains("source-ip")),
    }
}

/// Charts often default an allow list to `0.0.0.0/0`, which means that there is none.
pub(super) fn allows_everybody(ranges: &str) -> bool {
    let ranges = || ranges.split([',', ' ', '\n']).filter(|range| !range.is_empty());
    ranges().any(|range| range == "0.0.0.0/0") && ranges().all(|range| matches!(range, "0.0.0.0/0" | "::/0"))
}

fn rejects_clients(snippet: &str) -> bool {
    // Case matters: `X-Frame-Options: DENY` is a header, not a directive.
    let mut words = snippet.split(|c: char| c.is_whitespace() || ";{}()".contains(c));
    words.any(|word| DIRECTIVES.contains(&word) || DIRECTIVE_PREFIXES.iter().any(|prefix| word.starts_with(prefix)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detected<'a>(annotations: impl IntoIterator<Item = (&'a str, &'a str)>) -> Option<Restrictions> {
        let mut found = Restrictions::default();
        annotations.into_iter().filter(|(key, value)| found.detect(key, value)).count().gt(&0).then_some(found)
    }

    #[test]
    fn access_control_of_other_controllers_is_detected() {
        for (key, value) in [
            ("nginx.ingress.kubernetes.io/configuration-snippet", "allow 10.0.0.0/8;deny all;"),
            ("ingress.kubernetes.io/auth-secret", "users"),
            ("traefik.ingress.kubernetes.io/router.middlewares", "default-login@kubernetescrd"),
            ("alb.ingress.kubernetes.io/auth-type", "oidc"),
            ("alb.ingress.kubernetes.io/conditions.web", r#"[{"field":"source-ip"}]"#),
            ("haproxy.org/allow-list", "192.0.2.1"),
            ("haproxy.org/backend-config-snippet", "http-request auth unless { http_auth(users) }"),
            ("haproxy-ingress.github.io/oauth", "oauth2_proxy"),
            ("haproxy.router.openshift.io/ip_allowlist", "192.0.2.1 192.0.2.2"),
            ("nginx.org/basic-auth-secret", "users"),
            ("konghq.com/plugins", "key-auth"),
            ("k8s.apisix.apache.org/blocklist-source-range", "192.0.2.1"),
        ] {
            let found = detected([("a", "b"), (key, value)]).unwrap_or_else(|| panic!("{key}"));
            assert!(found.to_string().contains(&format!("access control of {key}. Correct")), "{found}");
            assert!(!found.covers_hosts(), "{key}");
        }
        let certificates = detected([("nginx.ingress.kubernetes.io/auth-tls-secret", "ns/ca")]);
        assert!(certificates.is_some_and(|found| found.covers_hosts()));
    }

    #[test]
    fn annotations_that_restrict_nothing_are_ignored() {
        let harmless = [
            ("nginx.ingress.kubernetes.io/proxy-body-size", "1m"),
            ("nginx.ingress.kubernetes.io/auth-url", ""),
            ("nginx.ingress.kubernetes.io/enable-global-auth", "false"),
            ("nginx.ingress.kubernetes.io/whitelist-source-range", "0.0.0.0/0, ::/0"),
            ("nginx.ingress.kubernetes.io/configuration-snippet", r#"more_set_headers "X-Frame-Options: DENY";"#),
            ("alb.ingress.kubernetes.io/auth-type", "none"),
            ("example.com/auth-type", "basic"),
            ("mynginx.org/auth-type", "basic"),
            ("auth-type", "basic"),
        ];
        assert_eq!(detected(harmless), None);
    }
}
