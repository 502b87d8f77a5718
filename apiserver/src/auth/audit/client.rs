//! What a request's head says about its client. It is formatted only for requests that get an event.

use std::net::IpAddr;

use http::header::{AUTHORIZATION, USER_AGENT};
use http::uri::PathAndQuery;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Uri};
use indexmap::IndexSet;
use pintle_base::rng;

use super::default_policy::Origin;
use super::event::Event;
use crate::types::identities::FromServer;
use crate::types::{PeerAddr, PeerCerts};

/// The header with a request's audit ID, chosen by the client or else by the server.
pub(super) const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// Longest user agent that is recorded. Upstream's figure.
const AGENT_BYTES: usize = 1024;
/// Longest audit ID that a client may choose.
const ID_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct ClientInfo {
    uri: Option<PathAndQuery>,
    id: Option<HeaderValue>,
    agent: Option<HeaderValue>,
    authorization: Option<HeaderValue>,
    forwarded_for: Option<HeaderValue>,
    real_ip: Option<HeaderValue>,
    peer: Option<IpAddr>,
    has_certificate: bool,
    is_forwarded: bool,
}

impl ClientInfo {
    pub fn of(uri: &Uri, headers: &HeaderMap, extensions: &Extensions) -> Self {
        let header = |name: HeaderName| headers.get(name).cloned();
        Self {
            uri: uri.path_and_query().cloned(),
            id: header(AUDIT_ID),
            agent: header(USER_AGENT),
            authorization: header(AUTHORIZATION),
            forwarded_for: header(FORWARDED_FOR),
            real_ip: header(REAL_IP),
            peer: extensions.get::<PeerAddr>().map(|peer| peer.0.ip().to_canonical()),
            has_certificate: extensions.get::<PeerCerts>().is_some(),
            is_forwarded: extensions.get::<FromServer>().is_some(),
        }
    }

    pub fn origin(&self) -> Origin {
        match self.peer {
            None => Origin::InProcess,
            Some(_) if self.is_forwarded => Origin::Forwarded,
            Some(_) => Origin::Network,
        }
    }

    /// The authentication method that the client attempted; empty if none.
    pub fn attempted(&self) -> &'static str {
        let scheme = text(&self.authorization).split(' ').next().unwrap_or_default();
        match scheme.to_ascii_lowercase().as_str() {
            "bearer" => "bearer",
            "basic" => "basic",
            _ if self.has_certificate => "x509",
            _ => "",
        }
    }

    /// Sets the event's ID, URI, user agent and source addresses, unless it has them.
    pub fn describe(&self, event: &mut Event) {
        if !event.id.is_empty() {
            return;
        }
        event.id = match text(&self.id) {
            "" => rng::uuid().into(),
            chosen => chosen[..chosen.len().min(ID_BYTES)].into(),
        };
        event.uri = self.uri.as_ref().map(ToString::to_string).unwrap_or_default();
        event.user_agent = match text(&self.agent) {
            agent if agent.len() > AGENT_BYTES => format!("{}...TRUNCATED", &agent[..AGENT_BYTES]),
            agent => agent.to_owned(),
        };
        event.sources = self.sources();
    }

    /// The addresses in proxy headers, and then the connection's peer, which is the last whatever those claim.
    fn sources(&self) -> Vec<String> {
        let claimed = text(&self.forwarded_for).split(',').chain([text(&self.real_ip)]);
        let claimed: IndexSet<IpAddr> = claimed.filter_map(|address| address.trim().parse().ok()).collect();
        let others = claimed.into_iter().filter(|address| Some(*address) != self.peer);
        others.chain(self.peer).map(|address| address.to_string()).collect()
    }
}

/// A header's value; empty unless it is ASCII.
fn text(value: &Option<HeaderValue>) -> &str {
    value.as_ref().and_then(|value| value.to_str().ok()).unwrap_or_default()
}
