//! Parses a `clientConfig` into the target of a call.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::kubeconfig::Credentials;
use pintle_api::tree::text;

/// Upstream's default, for URLs and Services.
const PORT: u16 = 443;
const PLAIN_PORT: u16 = 80;

/// A server and the webhook's path on it. Equal targets share connections.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Target {
    /// The TLS server name. It is also the address to dial, unless the target is a Service.
    pub host: String,
    pub port: u16,
    /// `host[:port]` as the configuration has it.
    pub authority: String,
    path: String,
    /// Namespace and name of the Service.
    pub service: Option<(String, String)>,
    /// The CA bundle in PEM. If empty, the system's CAs are used.
    pub bundle: Vec<u8>,
    /// True for `insecureSkipTLSVerify`.
    pub is_unverified: bool,
    /// True for an aggregated API server, which gets this server's client certificate.
    pub is_api_server: bool,
    /// True for plain HTTP. Never set for a target from an API object.
    pub plain: bool,
    /// Client credentials. Always empty for a target from an API object.
    pub shown: Credentials,
}

impl Target {
    /// # Errors
    /// If the configuration is invalid.
    pub fn read(config: &Value) -> Result<Self, String> {
        let bundle = bundle(config)?;
        if config["service"].is_object() {
            return Self::of_service(&config["service"], bundle);
        }
        match text(config, "/url") {
            "" => Err("webhook configuration must have either service or URL".into()),
            url => Self::of_url(url, bundle),
        }
    }

    /// The API server that the `spec` of an APIService names.
    ///
    /// # Errors
    /// As [`Target::read`].
    pub fn of_api_service(spec: &Value) -> Result<Self, String> {
        let target = Self::of_service(&spec["service"], bundle(spec)?)?;
        Ok(Self { is_unverified: spec["insecureSkipTLSVerify"] == true, is_api_server: true, ..target })
    }

    fn of_service(service: &Value, bundle: Vec<u8>) -> Result<Self, String> {
        let (namespace, name) = (text(service, "/namespace"), text(service, "/name"));
        if namespace.is_empty() || name.is_empty() {
            return Err("cannot resolve an empty service name or namespace or port".into());
        }
        let port = match &service["port"] {
            Value::Null => PORT,
            port => port.as_u64().and_then(|port| u16::try_from(port).ok()).ok_or("the service's port is not valid")?,
        };
        let port = if port == 0 { PORT } else { port };
        let host = format!("{name}.{namespace}.svc");
        Ok(Self {
            authority: format!("{host}:{port}"),
            host,
            port,
            path: clean(text(service, "/path")),
            service: Some((namespace.to_owned(), name.to_owned())),
            bundle,
            is_unverified: false,
            is_api_server: false,
            plain: false,
            shown: Credentials::default(),
        })
    }

    fn of_url(url: &str, bundle: Vec<u8>) -> Result<Self, String> {
        let parsed: http::Uri = url.parse().map_err(|error| format!("Unparsable URL: {error}"))?;
        if parsed.scheme() != Some(&http::uri::Scheme::HTTPS) {
            return Err("'https' is the only allowed URL scheme".into());
        }
        Self::at(&parsed, bundle)
    }

    /// Splits a URL into its server and its path with query.
    pub(super) fn of_document(url: &str, bundle: &[u8]) -> Result<(Self, String), String> {
        let target = Self::of_url(url, bundle.to_vec())?;
        let parsed: http::Uri = url.parse().map_err(|error| format!("Unparsable URL: {error}"))?;
        let document_path = parsed.path_and_query().map_or("/", http::uri::PathAndQuery::as_str).to_owned();
        // One connection serves all documents.
        Ok((Self { path: String::new(), ..target }, document_path))
    }

    /// A server that the administrator names in a file.
    pub(super) fn of_administrator(url: &str, bundle: Vec<u8>, shown: Credentials) -> Result<Self, String> {
        let parsed: http::Uri = url.parse().map_err(|error| format!("Unparsable URL: {error}"))?;
        let plain = match parsed.scheme_str() {
            Some("https") => false,
            Some("http") => true,
            _ => return Err("the server's URL must begin with https:// or http://".into()),
        };
        let port = parsed.port_u16().unwrap_or(if plain { PLAIN_PORT } else { PORT });
        Ok(Self { port, plain, shown, ..Self::at(&parsed, bundle)? })
    }

    fn at(parsed: &http::Uri, bundle: Vec<u8>) -> Result<Self, String> {
        let authority = parsed.authority().map(http::uri::Authority::as_str).unwrap_or_default();
        if authority.contains('@') {
            return Err("user information is not permitted in the URL".into());
        }
        let host = parsed.host().filter(|host| !host.is_empty()).ok_or("host must be specified")?;
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        Ok(Self {
            host: host.to_owned(),
            port: parsed.port_u16().unwrap_or(PORT),
            authority: authority.to_owned(),
            path: clean(parsed.path()),
            service: None,
            bundle,
            is_unverified: false,
            is_api_server: false,
            plain: false,
            shown: Credentials::default(),
        })
    }

    /// Path and query of a call. The query tells the server how long it has, in whole seconds.
    pub fn path_for(&self, timeout: Duration) -> String {
        let seconds = timeout.as_secs() + u64::from(timeout.subsec_nanos() > 0);
        format!("{}?timeout={seconds}s", self.path)
    }
}

fn bundle(config: &Value) -> Result<Vec<u8>, String> {
    match &config["caBundle"] {
        Value::String(encoded) => STANDARD.decode(encoded).map_err(|error| format!("caBundle: {error}")),
        _ => Ok(Vec::new()),
    }
}

/// Begins with a slash, and ends with one only if it is nothing else.
fn clean(path: &str) -> String {
    format!("/{}", path.trim_matches('/'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn client_config_resolves_to_server_and_path() {
        let read = |config: Value| match Target::read(&config) {
            Ok(target) => {
                let path = target.path_for(Duration::from_millis(9_500));
                format!("{}:{} {} {path}", target.host, target.port, target.authority)
            }
            Err(why) => why,
        };
        let service = |more: Value| {
            let mut service = json!({"namespace": "a", "name": "web"});
            service.as_object_mut().expect("map").extend(more.as_object().expect("map").clone());
            json!({ "service": service })
        };
        for (config, want) in [
            (service(json!({})), "web.a.svc:443 web.a.svc:443 /?timeout=10s"),
            (service(json!({"path": "/x/y/", "port": 8443})), "web.a.svc:8443 web.a.svc:8443 /x/y?timeout=10s"),
            (service(json!({"port": 70_000})), "the service's port is not valid"),
            (json!({"url": "https://hooks.example/x"}), "hooks.example:443 hooks.example /x?timeout=10s"),
            (json!({"url": "https://[::1]:8443"}), "::1:8443 [::1]:8443 /?timeout=10s"),
            (json!({"url": "http://hooks.example/x"}), "'https' is the only allowed URL scheme"),
            (json!({"url": "https://ann:secret@hooks.example/x"}), "user information is not permitted in the URL"),
            (json!({"url": "hooks.example"}), "'https' is the only allowed URL scheme"),
            (json!({}), "webhook configuration must have either service or URL"),
        ] {
            assert_eq!(read(config.clone()), want, "{config}");
        }
    }
}
