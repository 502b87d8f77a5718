//! Internal. Where `auth-url` may lead. Its requests come from the node, which the tenant's NetworkPolicies do not bind
//! (ADR 81).

use std::net::{IpAddr, SocketAddr};

use super::class_options::{AUTH_URL_HOSTS, AUTH_URL_POLICY};
use super::settings::{AuthServer, Origin};
use super::{hosts, values};

/// Annotation of a Service: the other namespaces whose `auth-url` may name it, separated by commas, or `*`.
pub const ALLOWED_NAMESPACES: &str = "pintle.io/auth-url-from";

/// The ports of an allowed host that is listed without one.
pub const HTTP_PORTS: [u16; 2] = [80, 443];

/// The cluster's rules for `auth-url`.
#[derive(Debug, Default)]
pub struct AuthUrlPolicy {
    /// If false, as in the clusters of earlier releases, stored Ingresses keep their `auth-url`, and the API server
    /// rejects a new one that is not permitted.
    pub is_enforced: bool,
    hosts: Vec<AllowedHost>,
}

impl AuthUrlPolicy {
    /// `annotation` looks up an annotation of the IngressClass `pintle`. What is invalid permits nothing.
    pub fn of<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> Self {
        let items = values::list(annotation(AUTH_URL_HOSTS).unwrap_or_default());
        Self {
            is_enforced: annotation(AUTH_URL_POLICY).is_some_and(|mode| mode != "Admission"),
            hosts: items.filter_map(|item| AllowedHost::parse(item).ok()).collect(),
        }
    }

    /// Checks the `auth-url` of an Ingress in `namespace`. `allowed` is [`ALLOWED_NAMESPACES`] of the Service it names.
    ///
    /// # Errors
    /// The missing permission. The text does not tell whether the Service exists.
    pub fn check(&self, namespace: &str, server: &AuthServer, allowed: Option<&str>) -> Result<(), String> {
        match server {
            AuthServer::Service { namespace: other, name, .. }
                if other != namespace && !hosts::shares_with(allowed, namespace) =>
            {
                Err(format!("Service {other}/{name} must list {namespace} in its annotation {ALLOWED_NAMESPACES}"))
            }
            AuthServer::Remote(origin) if !self.lists(origin) => {
                let item = match origin.host.parse::<IpAddr>() {
                    Ok(address) => SocketAddr::new(address, origin.port).to_string(),
                    Err(_) => format!("{}:{}", origin.host, origin.port),
                };
                Err(format!(
                    "an administrator must list {item} in the annotation {AUTH_URL_HOSTS} of the IngressClass pintle"
                ))
            }
            // For `$host`, the proxy checks the rule that a request leads to.
            _ => Ok(()),
        }
    }

    /// The message for a stored Ingress that lacks the permission `missing`.
    pub fn describe(&self, missing: &str) -> String {
        if self.is_enforced {
            format!("auth-url is not permitted, so requests get 403: {missing}")
        } else {
            format!("auth-url works only until {AUTH_URL_POLICY} is Enforce: {missing}")
        }
    }

    /// Whether the allow list has this host and port.
    pub fn lists(&self, origin: &Origin) -> bool {
        self.hosts.iter().any(|allowed| allowed.covers(origin))
    }

    pub fn has_hosts(&self) -> bool {
        !self.hosts.is_empty()
    }
}

/// Validates [`AUTH_URL_HOSTS`].
///
/// # Errors
/// The text completes "the annotation … ".
pub fn validate_hosts(text: &str) -> Result<(), String> {
    values::list(text).try_for_each(|item| AllowedHost::parse(item).map(drop))
}

/// Whether only the node itself can reach an address. Clouds serve their metadata at link-local ones.
pub fn is_node_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local() || v4.octets()[0] == 0,
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unspecified(),
    }
}

#[derive(Debug)]
struct AllowedHost {
    /// A name, an address, or a wildcard for one label.
    host: String,
    port: Option<u16>,
}

impl AllowedHost {
    fn parse(item: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "must list names, *.DOMAIN or IP addresses (IPv6 in brackets), each with an optional port, separated by \
                 commas; {:?} is none",
                values::shortened(item)
            )
        };
        let domain = item.strip_prefix("*.");
        let Origin { host, port, .. } = values::origin(false, domain.unwrap_or(item)).ok_or_else(invalid)?;

        match host.parse::<IpAddr>() {
            Ok(address) if domain.is_some() || address.is_ipv6() != item.starts_with('[') => return Err(invalid()),
            Ok(address) if is_node_local(address) => {
                return Err(format!("must not have the loopback or link-local address {address}"));
            }
            Ok(_) => (),
            // Resolvers read such a name as an address.
            Err(_) if host.rsplit('.').next().is_some_and(|last| last.starts_with(|c: char| c.is_ascii_digit())) => {
                return Err(invalid());
            }
            Err(_) => (),
        }

        let host = if domain.is_some() { format!("*.{host}") } else { host };
        if host.split('.').nth(2) == Some("svc") {
            return Err(format!("must not have the Service {host}; give that the annotation {ALLOWED_NAMESPACES}"));
        }
        let has_port = item.contains(':') && !item.ends_with(']');
        Ok(Self { host, port: has_port.then_some(port) })
    }

    fn covers(&self, origin: &Origin) -> bool {
        let is_host = match origin.host.parse::<IpAddr>() {
            Ok(address) => self.host.parse() == Ok(address),
            Err(_) => self.host == origin.host || hosts::wildcard_of(&origin.host).as_ref() == Some(&self.host),
        };
        is_host && self.port.map_or(HTTP_PORTS.contains(&origin.port), |port| port == origin.port)
    }
}
