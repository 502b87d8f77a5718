//! Transport between members: gRPC over mutual TLS, or in plain text if the options say so. This is the client
//! side and what both sides share; [`crate::server`] receives.
//!
//! Each peer has up to three connections, each opened on first use: `control` (votes, heartbeats, read index), `bulk`
//! (append streams, forwarded proposals) and `snapshot`. So bulk data cannot delay a heartbeat. Frequent requests
//! (heartbeats, read index, proposals) share one stream per connection (`exchange`). HTTP/2 pings detect a dead
//! connection within two seconds, and the next request opens a new one at once.
//!
//! Always holds: a message is processed only if it names this cluster, group, member and history. With named
//! certificates, its sender must also match the certificate of its connection, and a connection is used only if the
//! server's certificate names the expected member.

pub(crate) mod address_check;
pub(crate) mod client;
mod connection;
mod dial;
mod exchange;
pub(crate) mod log_hint;
pub(crate) mod network;
mod outgoing;
pub(crate) mod peer_policy;
mod reachability;
mod resolve;
pub(crate) mod throttle;
pub(crate) mod tls;

use std::sync::Arc;

use pintle_proto::raft_v1 as pb;

use crate::history::{History, Tag};
use crate::options::Options;

pub(crate) use client::{Leadership, Links};
pub(crate) use connection::{over_tcp, was_not_sent};
pub(crate) use tls::Caller;
pub(crate) use {connection::Broken, connection::Dial, tls::ConnectError};

/// Metadata of a probe's response: the sender's sync time in microseconds. Releases up to `98433dc5` send none.
pub(crate) const SYNC_TIME_KEY: &str = "pintle-sync-micros";

/// Metadata of a probe's response: the sender's applied index. Releases up to `98433dc5` send none.
pub(crate) const APPLIED_KEY: &str = "pintle-applied-index";

/// Metadata of a probe's response: the sender's wall clock in Unix milliseconds. Releases up to `98433dc5` send none.
pub(crate) const CLOCK_KEY: &str = "pintle-clock-millis";

/// Metadata of an exchange's response: the sender [delays its votes](crate::lease). Releases up to `98433dc5` do not.
pub(crate) const DELAYS_VOTES_KEY: &str = "pintle-delays-votes";

/// This member as its messages name it.
#[derive(Clone, Debug)]
pub(crate) struct Me {
    pub cluster_id: u64,
    pub group_id: u64,
    pub id: u64,
    pub name: String,
    pub history: Arc<History>,
}

impl Me {
    pub fn new(options: &Options, name: String, tag: Tag) -> Self {
        let history = Arc::new(History::new(options.data_dir.clone(), tag));
        Self { cluster_id: options.cluster_id, group_id: options.group_id, id: options.id, name, history }
    }

    /// Releases without history ids compare only the cluster id. Members of any other history than theirs invert it, so
    /// that those releases refuse them, too.
    pub fn header(&self, to: u64) -> pb::Header {
        let is_legacy = self.history.tag().id == Tag::LEGACY.id;
        pb::Header { cluster_id: if is_legacy { self.cluster_id } else { !self.cluster_id }, ..self.plain_header(to) }
    }

    /// A header that every release accepts. An empty member probes with it, since it does not know its history yet.
    pub fn plain_header(&self, to: u64) -> pb::Header {
        pb::Header {
            cluster_id: self.cluster_id,
            group_id: self.group_id,
            from: self.id,
            to,
            from_name: self.name.clone(),
        }
    }
}
