//! The observability collector of a server: retains metrics, container logs, the audit log, Events and changes of
//! objects, raises alerts, and exports to external storage.
//!
//! Flow: [`scrape`], [`apps`], [`state`] and [`rules`] → time series; [`pull`] and [`events`] → log archives; both →
//! [`routes`] and [`export`]. [`alerts`] checks the servers themselves, and notifies the webhook. The server only finds
//! targets and moves bytes. Parsing, storing and querying happen
//! in [`databases`], behind a [`link`], in a supervised child [`process`] with a memory limit (ADR 46).
//!
//! Invariants: each server retains everything, and none of this goes through Raft, so it neither slows the store
//! nor needs it for queries (ADR 31). Nothing is written while the disk is nearly full, and no failure here, not even a
//! panic, stops the server.

mod alerts;
mod apps;
mod compat;
mod databases;
mod events;
mod export;
mod gaps;
mod limits;
mod link;
mod names;
mod namespaces;
mod permissions;
mod placements;
mod process;
mod protocol;
mod pull;
mod reports;
mod routes;
mod rules;
mod sample_batch;
mod scrape;
mod startup;
mod state;
mod storage;
mod targets;
#[cfg(test)]
mod testing;
mod warnings;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_base::task::{Group, supervise};
use pintle_client::{Clients, LeaderGate, Recorder, Reflectors};
use pintle_kinds as _;
use pintle_logs::batch::{Batch, Lines, Stream};
use serde::{Deserialize, Serialize};
use tokio::sync::{OnceCell, Semaphore};

pub use alerts::{Certificate, Health};
#[doc(hidden)]
pub use compat::*;
use databases::Databases;
pub use export::Sink;
pub use limits::{
    APPLICATION_SERIES, LEAST_BYTES, LEAST_MEMORY_BYTES, TENANT_QUERIES, TENANT_QUERIES_QUEUED, default_memory_bytes,
};
use link::{Link, Location};
pub use permissions::Visitor;
pub use process::run_child;
use process::{Settings, Supervisor};
use protocol::{Call, Kind};
pub use routes::{PATHS, QUERY_PATHS, Response};
use startup::after_startup;
use storage::{FailureLog, Storage};
pub use targets::Target;

/// The start of an audit event that the API server has found to exceed its user's budget.
const AUDIT_OVERFLOW_PREFIX: &[u8] = br#"{"overflow":true,"#;

/// Retention limits and alert thresholds. A size of 0 disables that kind of data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

/// What the collector does besides retaining the cluster's own metrics and logs.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Features {
    /// The active series that the applications and rules of one namespace may have; 0 scrapes no applications.
    pub namespace_series: usize,
    /// Whether the built-in rules about workloads are evaluated.
    pub workload_alerts: bool,
    pub exports_metrics: bool,
    pub exports_logs: bool,
    /// The labels that exported series and streams get.
    pub export_labels: BTreeMap<String, String>,
}

impl Default for Features {
    fn default() -> Self {
        Self {
            namespace_series: limits::NAMESPACE_SERIES,
            workload_alerts: true,
            exports_metrics: false,
            exports_logs: false,
            export_labels: BTreeMap::new(),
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
    /// Internal. The state of this server's damaged files in a few words, if it has any.
    #[doc(hidden)]
    fn damage(&self) -> Option<String> {
        None
    }
    /// Internal. Like [`Server::damage`], for a witness. It has a timeout of its own.
    #[doc(hidden)]
    fn reported_damage<'a>(&'a self, _server: &'a str) -> BoxFuture<'a, Option<String>> {
        Box::pin(std::future::ready(None))
    }
    /// Internal. What fails of this server's backups, such as `upload`. Verification is not included.
    #[doc(hidden)]
    fn failing_backup_jobs(&self) -> Vec<String> {
        Vec::new()
    }
    /// Internal. Whether this server's verification of the backups has failed, or is overdue.
    #[doc(hidden)]
    fn has_unverified_backups(&self) -> bool {
        false
    }
    /// Internal. Whether the syncs of this server's Raft log are persistently slow, or have stalled.
    #[doc(hidden)]
    fn has_slow_syncs(&self) -> bool {
        false
    }
    /// Internal. Whether this server has recently seen more elections than maintenance explains.
    #[doc(hidden)]
    fn has_frequent_elections(&self) -> bool {
        false
    }
    /// Internal. The UID, resourceVersion and creation time of a namespace, at least as new as what authorization and
    /// the reflectors know.
    #[doc(hidden)]
    fn namespace(&self, _name: &str) -> Option<ObjectMeta> {
        None
    }
    /// Whether nodes wait for this server.
    fn is_overloaded(&self) -> bool {
        false
    }
    /// For how long overload has paused this server's detection of node failures.
    fn node_detection_paused_for(&self) -> Duration {
        Duration::ZERO
    }
    /// Sends `GET path` to `target`, and returns a body of up to `most` bytes. It has no timeout.
    fn ask<'a>(&'a self, target: &'a Target, path: &'a str, most: usize) -> BoxFuture<'a, Result<Bytes, Status>>;
    /// As [`Server::ask`], for the pod `[SCHEME:]NAME[:PORT]`, with `host` as the `Host` header.
    fn ask_pod<'a>(
        &'a self,
        _namespace: &'a str,
        _pod: &'a str,
        _host: &'a str,
        _path: &'a str,
        _most: usize,
    ) -> BoxFuture<'a, Result<Bytes, Status>> {
        Box::pin(std::future::ready(Err(Status::no_such_path())))
    }
    /// The name of the server that holds the session of `node`, by this server's possibly stale view.
    fn session_holder<'a>(&'a self, _node: &'a str) -> BoxFuture<'a, Option<String>> {
        Box::pin(std::future::ready(None))
    }
    /// Whether the store of another server follows a leader. It has no timeout.
    fn takes_part<'a>(&'a self, _server: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }
    fn features(&self) -> Features {
        Features::default()
    }
    /// Posts `body` to external storage, and returns the status code and the start of the response.
    fn export(&self, _sink: Sink, _body: Bytes) -> BoxFuture<'_, Result<(u16, String), String>> {
        Box::pin(std::future::ready(Err("there is no receiver".to_owned())))
    }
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
    storage: Arc<Storage>,
    placements: Arc<placements::Placements>,
    link: Link,
    alerts: Mutex<alerts::Report>,
    reports: Mutex<reports::Reports>,
    export: export::Export,
    scrapes: scrape::SharedScrapes,
    /// Set when the collector starts.
    recorder: OnceLock<Recorder>,
    /// Set when the wait for the server's [`startup`] has ended.
    started: OnceCell<()>,
    /// Permits for concurrent queries.
    queries: Arc<Semaphore>,
}

impl Records {
    /// Returns a collector whose databases are in this process, without a memory limit. Nothing is read or written
    /// yet.
    pub fn new(directory: PathBuf, options: Options) -> Arc<Self> {
        let location = Location::InProcess(Arc::new(Databases::new(&directory, &options)));
        Self::with(directory, options, location)
    }

    /// As [`Records::new`], but the databases are in a child process that may use `memory_bytes`. With `arguments`, this
    /// process's own executable must call [`run_child`].
    pub fn isolated(directory: PathBuf, options: Options, memory_bytes: u64, arguments: Vec<OsString>) -> Arc<Self> {
        let settings = Settings { directory: directory.clone().into(), options: options.clone(), memory_bytes };
        Self::with(directory, options, Location::Child(Arc::new(Supervisor::new(settings, arguments))))
    }

    fn with(directory: PathBuf, options: Options, location: Location) -> Arc<Self> {
        Arc::new(Self {
            options,
            storage: Arc::new(Storage::new(directory)),
            placements: Arc::default(),
            link: Link::new(location),
            alerts: Mutex::default(),
            reports: Mutex::default(),
            export: export::Export::default(),
            scrapes: scrape::SharedScrapes::default(),
            recorder: OnceLock::new(),
            started: OnceCell::new(),
            queries: Arc::new(Semaphore::new(limits::QUERIES)),
        })
    }

    /// Opens the retained data and starts collecting in the background, until `group` stops.
    pub fn start(self: &Arc<Self>, cluster: &Cluster, group: &Group) {
        if let (Location::Child(supervisor), true) = (&self.link.location, self.retains_anything()) {
            group.spawn("collector-process", Arc::clone(supervisor).run(group.clone()));
        }
        self.recorder
            .get_or_init(|| Recorder::start(cluster.clients.unfenced(), "pintle", cluster.server.name(), group));
        let (features, metrics) = (cluster.server.features(), self.retains(Kind::Metrics));
        if metrics || self.retains(Kind::Logs) {
            self.placements.watch(cluster, self.retains(Kind::Logs));
        }

        let tasks: [(_, _, fn(Context) -> BoxFuture<'static, ()>); 13] = [
            ("alerts", true, |context| alerts::run(context).boxed()),
            ("kept-metrics", metrics, |context| after_startup(context, scrape::run).boxed()),
            ("kept-metrics-gaps", metrics, |context| after_startup(context, gaps::run).boxed()),
            ("kept-logs", self.retains(Kind::Logs), |context| after_startup(context, pull::of_nodes).boxed()),
            ("kept-audit", self.retains(Kind::Audit), |context| pull::of_servers(context, Kind::Audit).boxed()),
            ("kept-audit-overflow", self.retains(Kind::Audit), |context| {
                pull::of_servers(context, Kind::AuditOverflow).boxed()
            }),
            ("deleted-pods", self.retains(Kind::Logs), |context| placements::run(context).boxed()),
            ("kept-changes", self.retains(Kind::Changes), |context| pull::of_servers(context, Kind::Changes).boxed()),
            ("kept-events", self.retains(Kind::Events), |context| after_startup(context, events::run).boxed()),
            ("application-metrics", metrics && features.namespace_series > 0, |context| {
                after_startup(context, apps::run).boxed()
            }),
            ("rules", metrics, |context| after_startup(context, rules::run).boxed()),
            ("export-metrics", features.exports_metrics, |context| {
                after_startup(context, export::metrics::run).boxed()
            }),
            ("export-logs", features.exports_logs, |context| export::logs::run(context).boxed()),
        ];
        for (name, _, run) in tasks.into_iter().filter(|(_, is_wanted, _)| *is_wanted) {
            let context = (Arc::clone(self), cluster.clone());
            group.spawn_until_stopped(name, supervise("collector", name, move || run(context.clone())));
        }
    }

    fn retains(&self, kind: Kind) -> bool {
        kind.bytes(&self.options) > 0
    }

    fn retains_anything(&self) -> bool {
        Kind::ALL.into_iter().any(|kind| self.retains(kind))
    }

    /// Syncs an archive and deletes expired lines periodically, until dropped.
    async fn maintain(&self, kind: Kind) {
        let (mut ticker, mut failures) = (clock::ticker(limits::ARCHIVE_SYNC), FailureLog::default());
        loop {
            ticker.tick().await;
            failures.record(kind.name(), self.link.get::<()>(Call::Maintain(kind)).await);
        }
    }

    /// Opens the audit spool of a server that has an audit policy. Otherwise the first event opens it, and until then
    /// the servers poll this one only every few minutes, and do not get the events from before a restart. Blocks.
    pub fn open_audit_spool(&self) {
        if self.retains(Kind::Audit)
            && let Err(error) = self.storage.open_spool(Kind::Audit).and(self.storage.open_spool(Kind::AuditOverflow))
        {
            tracing::warn!(%error, "cannot open the audit spool, will retry with the next audit event");
        }
    }

    /// Appends this server's audit events, each with its time in nanoseconds, to the spool from which all servers pull
    /// them. Blocks.
    ///
    /// # Errors
    /// Writing to the file system fails.
    pub fn keep_audit(&self, events: &[(i64, Bytes)]) -> io::Result<()> {
        let mut main = Lines::default();
        let mut overflow = Lines::default();
        for (at, text) in events {
            let lines = if text.starts_with(AUDIT_OVERFLOW_PREFIX) { &mut overflow } else { &mut main };
            lines.push(*at, text);
        }

        for (kind, lines) in [(Kind::Audit, main), (Kind::AuditOverflow, overflow)] {
            if !lines.is_empty() {
                self.storage.append(kind, &Batch { streams: vec![Stream { labels: Arc::default(), lines }] })?;
            }
        }
        Ok(())
    }

    /// Opens the spool of this server's changes of objects, and returns whether they are retained. Blocks.
    pub fn open_changes_spool(&self) -> bool {
        if self.retains(Kind::Changes)
            && let Err(error) = self.storage.open_spool(Kind::Changes)
        {
            tracing::warn!(%error, "cannot open the spool of the object history, will retry with the next change");
        }
        self.retains(Kind::Changes)
    }

    /// Internal. As [`Records::keep_audit`], for changes of objects. Each has its
    /// `[namespace, namespace's UID, group, resource]`.
    ///
    /// # Errors
    /// Writing to the file system fails.
    #[doc(hidden)]
    pub fn retain_changes<'a>(&self, changes: impl Iterator<Item = ([&'a str; 4], i64, String)>) -> io::Result<()> {
        let stream = |(place, lines): ([&str; 4], Lines)| {
            let labels = ["namespace", names::NAMESPACE_UID, "group", "resource"]
                .into_iter()
                .zip(place)
                .filter(|(_, value)| !value.is_empty());
            Stream { labels: Arc::new(labels.map(|(name, value)| (name.into(), value.into())).collect()), lines }
        };
        let (mut changes, mut streams, mut bytes) = (changes.peekable(), BTreeMap::<_, Lines>::new(), 0);
        while let Some((place, at, line)) = changes.next() {
            bytes += line.len();
            streams.entry(place).or_default().push(at, line.as_bytes());
            if changes.peek().is_none() || bytes > pintle_logs::batch::BATCH_BYTES / 4 {
                bytes = 0;
                let streams = std::mem::take(&mut streams).into_iter().map(stream).collect();
                self.storage.append(Kind::Changes, &Batch { streams })?;
            }
        }
        Ok(())
    }
}

/// The state that each task gets.
type Context = (Arc<Records>, Cluster);
