//! The observability collector of a server: retains metrics, container logs, the audit log and Events, and raises
//! alerts.
//!
//! Flow: [`scrape`] and [`state`] → time series; [`pull`] and [`events`] → log archives; both → [`routes`]. [`alerts`]
//! checks the servers themselves.
//!
//! Invariants: each server collects independently, and none of this goes through Raft, so it neither slows the store
//! nor needs it for queries (ADR 31). Nothing is written while the disk is nearly full, and no failure here stops the
//! server.

mod alerts;
mod compat;
mod events;
mod gaps;
mod limits;
mod names;
mod permissions;
mod pull;
mod routes;
mod scrape;
mod state;
mod storage;
mod targets;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::task::Group;
use pintle_client::{Clients, LeaderGate, Reflectors};
use pintle_kinds as _;
use tokio::sync::Semaphore;

pub use alerts::{Certificate, Health};
#[doc(hidden)]
pub use compat::*;
pub use limits::LEAST_BYTES;
pub use permissions::Visitor;
pub use routes::{PATHS, Response};
use storage::Storage;
pub use targets::Target;

/// Retention limits and alert thresholds. A size of 0 disables that kind of data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    pub metrics_bytes: u64,
    pub logs_bytes: u64,
    pub audit_bytes: u64,
    pub events_bytes: u64,
    pub age: Duration,
    /// The scrape interval.
    pub interval: Duration,
    /// How long a condition must hold before its alert fires.
    pub alert_after: Duration,
    /// The maximum age of the last backup; zero disables that alert.
    pub backup_age: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            metrics_bytes: 2 << 30,
            logs_bytes: 2 << 30,
            audit_bytes: 512 << 20,
            events_bytes: 128 << 20,
            age: Duration::from_secs(14 * 86_400),
            interval: Duration::from_secs(30),
            alert_after: Duration::from_secs(30),
            backup_age: Duration::from_secs(2 * 86_400),
        }
    }
}

/// The server that runs the collector, and its connections to other servers and nodes.
pub trait Server: Send + Sync + 'static {
    fn name(&self) -> &str;
    /// Returns all servers, including this one.
    fn members(&self) -> Vec<Member>;
    /// Returns the names of the witnesses, which have no API, metrics or logs.
    fn witnesses(&self) -> Vec<String> {
        Vec::new()
    }
    /// Describes each key that one server uses and another lacks.
    fn key_conflicts(&self) -> Vec<String> {
        Vec::new()
    }
    /// The store's keys whose values this server cannot decode or decrypt.
    fn unreadable_keys(&self) -> Vec<String> {
        Vec::new()
    }
    /// Sends `GET path` to `target`, and returns a body of up to `most` bytes. It has no timeout.
    fn ask<'a>(&'a self, target: &'a Target, path: &'a str, most: usize) -> BoxFuture<'a, Result<Bytes, Status>>;
    /// The alarms and certificates that this server knows of.
    fn standing(&self) -> Health;
    /// Whether a leader confirms a linearizable read (ReadIndex). It has no timeout.
    fn reaches_leader(&self) -> BoxFuture<'_, bool>;
    /// Returns the store's metrics, in the Prometheus text format.
    fn store_metrics(&self) -> String;
    /// Backups that were taken of this server since it started.
    fn backups(&self) -> u64;
    /// Posts a document to the webhook for alerts, if there is one. The error says why it may not have arrived.
    fn tell(&self, document: Bytes) -> BoxFuture<'_, Result<(), String>>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub name: String,
    pub is_voter: bool,
}

/// The collector's access to the cluster: the server, and the clients and caches of its controllers.
#[derive(Clone)]
pub struct Cluster {
    pub server: Arc<dyn Server>,
    pub clients: Clients,
    pub reflectors: Reflectors,
    pub gate: LeaderGate,
}

pub struct Records {
    options: Options,
    storage: Storage,
    alerts: Mutex<alerts::Report>,
    /// Permits for concurrent queries.
    queries: Arc<Semaphore>,
}

impl Records {
    /// Nothing is read or written before [`Records::start`] or [`Records::keep_audit`].
    pub fn new(directory: PathBuf, options: Options) -> Arc<Self> {
        let (storage, queries) = (Storage::new(directory, &options), Arc::new(Semaphore::new(limits::QUERIES)));
        Arc::new(Self { options, storage, alerts: Mutex::default(), queries })
    }

    /// Opens the retained data and starts collecting in the background, until `group` stops.
    pub fn start(self: &Arc<Self>, cluster: &Cluster, group: &Group) {
        let context = || (Arc::clone(self), cluster.clone());
        group.spawn_until_stopped("kept-metrics", scrape::run(context()));
        group.spawn_until_stopped("kept-metrics-gaps", gaps::run(context()));
        group.spawn_until_stopped("kept-logs", pull::of_nodes(context()));
        group.spawn_until_stopped("kept-audit", pull::of_servers(context()));
        group.spawn_until_stopped("kept-events", events::run(context()));
        group.spawn_until_stopped("alerts", alerts::run(context(), group.clone()));
    }

    /// Appends this server's audit events, each with its time in nanoseconds, to the spool from which all servers pull
    /// them. Blocks.
    ///
    /// # Errors
    /// Writing to the file system fails.
    pub fn keep_audit(&self, events: &[(i64, Bytes)]) -> io::Result<()> {
        self.storage.spool_audit(events)
    }
}

/// The state that each task gets.
type Context = (Arc<Records>, Cluster);
