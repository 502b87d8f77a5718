//! How the requests of an Ingress are proxied, as its ingress-nginx annotations say.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use super::template::Template;

/// The settings of one Ingress. The default is an Ingress without annotations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    pub ssl_redirect: SslRedirect,
    /// The status and location with which every request is redirected.
    pub redirect: Option<(u16, Template)>,
    /// Where requests for `/` are redirected.
    pub app_root: Option<String>,
    pub sources: SourceRanges,
    pub basic_auth: Option<BasicAuth>,
    pub external_auth: Option<ExternalAuth>,
    pub use_regex: bool,
    pub rewrite_target: Option<Template>,
    pub forwarded_prefix: Option<Template>,
    pub upstream_host: Option<String>,
    /// Overrides what the Service port says.
    pub backend_protocol: Option<BackendProtocol>,
    /// Largest request body, in bytes.
    pub body_size: Option<u64>,
    pub timeouts: Timeouts,
    pub cors: Option<Cors>,
    pub affinity: Option<CookieAffinity>,
    pub canary: Option<Canary>,
}

impl Settings {
    /// Whether some clients may be refused.
    pub fn restricts_access(&self) -> bool {
        self.requires_login() || self.sources != SourceRanges::default()
    }

    pub fn requires_login(&self) -> bool {
        self.basic_auth.is_some() || self.external_auth.is_some()
    }

    /// The rewrite target for a rule's path. As in ingress-nginx, a target that equals the path rewrites nothing.
    pub fn rewrite_of(&self, path: &str) -> Option<&Template> {
        self.rewrite_target.as_ref().filter(|target| target.literal() != Some(path))
    }

    /// Whether a rule's path is a regular expression, which ignores case and is anchored only at its start.
    pub fn is_pattern(&self, path: &str) -> bool {
        self.use_regex || self.rewrite_of(path).is_some()
    }
}

/// Which plain HTTP requests are redirected to HTTPS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SslRedirect {
    #[default]
    Never,
    /// Those for hosts that have TLS.
    TlsHosts,
    Always,
}

/// The client addresses that may use an Ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceRanges {
    /// `None` allows all addresses.
    pub(super) allowed: Option<Vec<IpNet>>,
    pub(super) denied: Vec<IpNet>,
}

impl SourceRanges {
    pub fn allows(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        let contains = |ranges: &Vec<IpNet>| ranges.iter().any(|range| range.contains(&client));
        !contains(&self.denied) && self.allowed.as_ref().is_none_or(contains)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BasicAuth {
    /// The name of a Secret in the namespace of the Ingress.
    pub secret: String,
    /// Whether the Secret's keys are user names. Otherwise its key `auth` is an htpasswd file.
    pub is_map: bool,
    pub realm: String,
}

/// A service that decides about each request, by the status of its response.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExternalAuth {
    pub server: AuthServer,
    /// The path and query of `auth-url`.
    pub path: Template,
    pub method: String,
    /// Where clients are sent instead of getting 401.
    pub signin: Option<Template>,
    /// The value of `X-Auth-Request-Redirect`, if that is not the request's target.
    pub request_redirect: Option<Template>,
    /// Headers of the service's response that are passed to the backend.
    pub response_headers: Vec<String>,
}

/// The scheme and authority of `auth-url`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthServer {
    /// `$host`: another rule of the host that the client requested.
    SameHost,
    /// `NAME.NAMESPACE.svc`, with or without the cluster's domain.
    Service {
        namespace: String,
        name: String,
        origin: Origin,
    },
    Remote(Origin),
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origin {
    pub is_tls: bool,
    /// As in the URL, for the `Host` header.
    pub authority: String,
    /// A DNS name, or an IP address without brackets.
    pub host: String,
    pub port: u16,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum BackendProtocol {
    #[default]
    Http,
    Https,
    /// HTTP/2 without TLS (h2c).
    Grpc,
    /// HTTP/2 with TLS.
    Grpcs,
}

impl BackendProtocol {
    /// Internal. The protocol of a Service port, for an Ingress without `backend-protocol`. Many TLS ports have no
    /// `appProtocol`, and are recognised by name or number.
    #[doc(hidden)]
    pub fn of_port(app_protocol: &str, name: &str, number: i64) -> Self {
        match app_protocol.to_ascii_lowercase().as_str() {
            "kubernetes.io/h2c" | "grpc" => Self::Grpc,
            "https" | "kubernetes.io/wss" => Self::Https,
            "" if number == 443 || name.starts_with("https") => Self::Https,
            _ => Self::Http,
        }
    }
}

/// Timeouts towards a pod. `None` is the agent's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeouts {
    pub connect: Option<Duration>,
    /// Longest pause while the request is sent.
    pub send: Option<Duration>,
    /// Longest pause before and within the response.
    pub read: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cors {
    /// In lower case. One may be `*`, or have `*` as the first label of its host.
    pub(super) origins: Vec<String>,
    pub methods: String,
    pub headers: String,
    pub expose_headers: Option<String>,
    pub credentials: bool,
    pub max_age: u64,
}

impl Cors {
    pub fn allows_any_origin(&self) -> bool {
        self.origins.iter().any(|origin| origin == "*")
    }

    /// Whether the value of an `Origin` header is allowed.
    pub fn allows(&self, origin: &str) -> bool {
        let origin = origin.to_ascii_lowercase();
        let is_label = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        self.origins.iter().any(|allowed| match allowed.split_once('*') {
            None => *allowed == origin,
            Some(("", "")) => true,
            Some((start, end)) => {
                origin.strip_prefix(start).and_then(|rest| rest.strip_suffix(end)).is_some_and(is_label)
            }
        })
    }
}

/// The cookie that keeps a client with one pod.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CookieAffinity {
    pub name: String,
    /// `None` is the path of the rule.
    pub path: Option<String>,
    pub domain: Option<String>,
    pub same_site: Option<String>,
    /// Whether the cookie is `Secure` also over plain HTTP.
    pub secure: bool,
    /// In seconds. `None` lasts until the browser is closed.
    pub max_age: Option<u64>,
}

/// Which requests of another Ingress's rule go to this one's backend instead. The fields are in order of precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Canary {
    /// A header whose value is `always` or `never`, or else `header_value`.
    pub header: Option<String>,
    pub header_value: Option<String>,
    /// A cookie whose value is `always` or `never`.
    pub cookie: Option<String>,
    pub weight: u64,
    /// Above 0.
    pub weight_total: u64,
}
