//! Validates the listeners of a Gateway. Pure.

use std::collections::BTreeSet;

use pintle_client::Key;
use pintle_rules::gateways::api::{GROUP, Gateway, Listener, RouteKind};
use pintle_rules::gateways::{self, Attached};

use super::references::{Named, Problem};

/// The routes that can be attached.
const ROUTES: &str = "HTTPRoute";

/// A Gateway of this controller, with the state of its listeners.
pub struct GatewayState<'w> {
    pub key: Key,
    pub gateway: &'w Gateway,
    /// In the order of its listeners.
    pub listener_states: Vec<ListenerState<'w>>,
}

/// A listener with its validation results and attached routes.
pub struct ListenerState<'w> {
    pub listener: &'w Listener,
    /// The hostname in lower case; empty for all hosts.
    pub host: String,
    pub kinds: Vec<RouteKind>,
    /// Whether agents can serve it at all.
    pub accepted: Result<(), Problem>,
    /// Its conflict with another listener of this Gateway, if any.
    pub conflict: Option<Problem>,
    pub resolved: Result<(), Problem>,
    /// For a TLS listener, the usable certificates.
    pub certificates: Option<Vec<Key>>,
    pub attached: Vec<Attached>,
}

impl<'w> GatewayState<'w> {
    pub fn new(gateway: &'w Gateway, named: &Named<'_>) -> Self {
        let key = Key::of(&gateway.metadata);
        let all = &gateway.spec.listeners;
        let listener_states =
            all.iter().map(|listener| ListenerState::new(listener, all, &key.namespace, named)).collect();
        Self { key, gateway, listener_states }
    }
}

impl<'w> ListenerState<'w> {
    fn new(listener: &'w Listener, all: &[Listener], namespace: &str, named: &Named<'_>) -> Self {
        let secure = match (listener.protocol.as_str(), listener.tls.mode.as_deref()) {
            ("HTTP", _) => Ok(false),
            ("HTTPS", None | Some("Terminate")) => Ok(true),
            (protocol, _) => {
                Err(("UnsupportedProtocol", format!("protocol {protocol} is not served so, HTTP and HTTPS are")))
            }
        };
        let (kinds, mut resolved) = if secure.is_ok() { kinds(listener) } else { (Vec::new(), Ok(())) };
        let certificates = (secure == Ok(true)).then(|| {
            let mut found = Vec::new();
            for one in &listener.tls.certificate_refs {
                match named.certificate(namespace, one) {
                    Ok(key) => found.push(key),
                    Err(problem) => resolved = std::mem::replace(&mut resolved, Ok(())).and(Err(problem)),
                }
            }
            if listener.tls.certificate_refs.is_empty() {
                resolved = Err(("InvalidCertificateRef", "it names no certificate".to_owned()));
            }
            found
        });
        Self {
            listener,
            host: listener.hostname.as_deref().unwrap_or_default().to_ascii_lowercase(),
            kinds,
            accepted: secure.map(drop),
            conflict: conflict(listener, all),
            resolved,
            certificates,
            attached: Vec::new(),
        }
    }

    pub fn takes_http(&self) -> bool {
        self.kinds.iter().any(|kind| kind.kind == ROUTES)
    }

    /// Whether it is passed to the agents.
    pub fn is_served(&self) -> bool {
        let has_certificate = self.certificates.as_ref().is_none_or(|found| !found.is_empty());
        self.accepted.is_ok() && self.conflict.is_none() && has_certificate && self.takes_http()
    }

    /// The listener in the form that agents read.
    pub fn for_agents(&self) -> gateways::Listener {
        gateways::Listener {
            port: self.listener.port,
            host: self.host.clone(),
            certificates: self.certificates.as_ref().map(|keys| keys.iter().map(Key::to_string).collect()),
            attached: self.attached.clone(),
        }
    }
}

/// The kinds of routes that a listener takes.
fn kinds(listener: &Listener) -> (Vec<RouteKind>, Result<(), Problem>) {
    let ours = RouteKind { group: Some(GROUP.to_owned()), kind: ROUTES.to_owned() };
    let named = &listener.allowed_routes.kinds;
    let is_ours = |kind: &RouteKind| kind.kind == ROUTES && kind.group.as_deref().is_none_or(|group| group == GROUP);
    match named.iter().find(|kind| !is_ours(kind)) {
        None => (vec![ours], Ok(())),
        Some(other) => {
            let problem = ("InvalidRouteKinds", format!("routes of kind {} are not supported", other.kind));
            (named.iter().any(is_ours).then_some(ours).into_iter().collect(), Err(problem))
        }
    }
}

fn conflict(listener: &Listener, all: &[Listener]) -> Option<Problem> {
    let same = || all.iter().filter(|other| other.port == listener.port);
    let protocols: BTreeSet<&str> = same().map(|other| other.protocol.as_str()).collect();
    if protocols.len() > 1 {
        return Some(("ProtocolConflict", format!("listeners of port {} have different protocols", listener.port)));
    }
    let host = |listener: &Listener| listener.hostname.as_deref().unwrap_or_default().to_ascii_lowercase();
    let own = host(listener);
    (same().filter(|other| host(other) == own).count() > 1)
        .then(|| ("HostnameConflict", format!("another listener of port {} has the same host", listener.port)))
}
