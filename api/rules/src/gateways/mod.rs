//! The configuration that the Gateway controller passes to agents: a [`GatewayConfig`], stored in an annotation
//! of the Service that routes clients to them.
//!
//! So agents need no permissions for the Gateway API, know the configuration while no server is reachable, as they know
//! Services, and see each change atomically. Always holds: a configuration names only what its Gateway may use, and
//! readers bound its size.

pub mod api;

use std::io::{Read, Write};

use api::HttpRule;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::gateways::*;

/// The `controllerName` of a GatewayClass whose Gateways the agents serve.
pub const CONTROLLER: &str = "pintle.io/gateway";
/// Annotation of a Service in `kube-system`: the [`GatewayConfig`], as compressed JSON.
pub const GATE: &str = "pintle.io/gate";
/// Annotation of that Service: its Gateway, as `namespace/name`.
pub const OF: &str = "pintle.io/gateway";

/// Size limit of the encoded annotation. All annotations of an object may have 256 KiB together.
pub const GATE_TEXT: usize = 200 << 10;
/// Size limit of the decompressed JSON. Text that is repeated in thousands of rules compresses to a hundredth.
const GATE_JSON: u64 = 32 << 20;

/// The resolved configuration of a Gateway: its listeners and routes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GatewayConfig {
    pub listeners: Vec<Listener>,
    /// The oldest first.
    pub routes: Vec<Route>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Listener {
    pub port: u16,
    /// Lowercase. Empty matches all hosts, and `*.example.com` all subdomains.
    pub host: String,
    /// With TLS: the Secrets of its certificates, as `namespace/name`.
    pub certificates: Option<Vec<String>>,
    pub attached: Vec<Attached>,
}

/// A route attached to a listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attached {
    pub route: usize,
    /// The host names that route and listener have in common, in the form of [`Listener::host`].
    pub hosts: Vec<String>,
}

/// The rules of a route, with the namespaces of their Services filled in. A reference without a name has no backend: it
/// is not permitted, or invalid.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Route {
    pub rules: Vec<HttpRule>,
}

impl GatewayConfig {
    /// Encodes the value of [`GATE`]. Returns `None` if it is too long.
    pub fn encode(&self) -> Option<String> {
        let json = serde_json::to_vec(self).ok()?;
        let mut zip = GzEncoder::new(Vec::new(), Compression::default());
        zip.write_all(&json).ok()?;
        let text = STANDARD.encode(zip.finish().ok()?);
        (text.len() <= GATE_TEXT && json.len() as u64 <= GATE_JSON).then_some(text)
    }

    /// Decodes the value of [`GATE`].
    ///
    /// # Errors
    /// A message, if the value is invalid.
    pub fn decode(text: &str) -> Result<Self, String> {
        let zipped = STANDARD.decode(text).map_err(|error| error.to_string())?;
        let mut json = Vec::new();
        let read = GzDecoder::new(&*zipped).take(GATE_JSON + 1).read_to_end(&mut json);
        if read.map_err(|error| error.to_string())? as u64 > GATE_JSON {
            return Err("it is too long".to_owned());
        }
        serde_json::from_slice(&json).map_err(|error| error.to_string())
    }
}

/// Whether a lowercase host matches `pattern`: an exact name, a `*.` wildcard, or empty for all hosts.
pub fn covers(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(end) => host.len() > end.len() && host.ends_with(end),
        None => pattern.is_empty() || pattern == host,
    }
}

/// The intersection of two host patterns, which is the more specific one.
pub fn common<'a>(one: &'a str, other: &'a str) -> Option<&'a str> {
    // A narrower wildcard has the suffix of the wider one: `*.a.example.com` and `*.example.com`.
    if one == other || covers(one, other) { Some(other) } else { covers(other, one).then_some(one) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gates_are_reported_whole_or_not_at_all() {
        let rule: HttpRule = serde_json::from_value(serde_json::json!({
            "matches": [{ "path": { "type": "PathPrefix", "value": "/a" } }],
            "backendRefs": [{ "name": "web", "namespace": "ns", "port": 80, "unknown": 1 }],
        }))
        .expect("a rule");
        let attached = vec![Attached { route: 0, hosts: vec!["a.org".into()] }];
        let listener = Listener { port: 80, attached, ..Listener::default() };
        let gate = GatewayConfig { listeners: vec![listener], routes: vec![Route { rules: vec![rule; 10_000] }] };
        let text = gate.encode().expect("ten thousand equal rules are short");
        assert_eq!(GatewayConfig::decode(&text), Ok(gate));
        let random = |_| pintle_base::rng::u64().to_string();
        let listener = Listener { host: (0..20_000).map(random).collect(), ..Listener::default() };
        assert_eq!(GatewayConfig { listeners: vec![listener], routes: Vec::new() }.encode(), None);
        for text in ["", "x", "AAAA", "e30="] {
            assert!(GatewayConfig::decode(text).is_err(), "{text}");
        }
    }

    #[test]
    fn patterns_of_hosts_meet_in_the_more_precise_one() {
        for (one, other, expected) in [
            ("", "", Some("")),
            ("", "*.a.org", Some("*.a.org")),
            ("a.org", "a.org", Some("a.org")),
            ("*.a.org", "b.a.org", Some("b.a.org")),
            ("*.a.org", "c.b.a.org", Some("c.b.a.org")),
            ("*.a.org", "*.b.a.org", Some("*.b.a.org")),
            ("*.a.org", "a.org", None),
            ("*.a.org", "*.b.org", None),
            ("a.org", "b.org", None),
            ("*.a.org", "xa.org", None),
        ] {
            assert_eq!(common(one, other), expected, "{one} {other}");
            assert_eq!(common(other, one), expected, "{other} {one}");
        }
    }
}
