//! The databases of metrics and logs, and the handlers of the [`protocol`]'s calls.
//!
//! Everything whose memory grows with the collected data or with a query happens here, so that it can run in a
//! [child process](crate::process). The code blocks, with one thread per call, and starts no work by itself.

mod aliases;
mod apps;
mod budget;
mod caller;
mod directory;
mod export;
mod lines;
mod queries;
mod rules;
mod samples;
#[cfg(test)]
mod tests;
mod visible;

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::priority;
use pintle_logs::archive::{self, Archive};
use pintle_logs::spool::Page;
use pintle_metrics::tsdb::{self, Tsdb};
use serde::Serialize;

use crate::names::{JSON, TEXT};
use crate::protocol::{self, Call, Kind, RuleFile};
use crate::storage::{now_millis, now_nanos};
use crate::{Options, Response, Target, limits};
use budget::Budgets;
use caller::Caller;
use directory::Directory;
use rules::Rules;

pub(crate) struct Databases {
    metrics: Directory<Tsdb>,
    logs: Directory<Archive>,
    audit: Directory<Archive>,
    audit_overflow: Directory<Archive>,
    events: Directory<Archive>,
    changes: Directory<Archive>,
    budgets: Mutex<Budgets>,
    rules: Rules,
    /// Cancels the running queries while it is set.
    pub is_short_of_memory: AtomicBool,
}

impl Databases {
    /// Each database is opened by the first call that needs it.
    pub fn new(directory: &Path, options: &Options) -> Self {
        let series = |path: &Path, bytes, age| Tsdb::open(path, tsdb::Options { bytes, age, series: limits::SERIES });
        let lines = |kind| {
            let open = |path: &Path, bytes, age| Archive::open(path, archive::Options { bytes, age });
            Directory::new(directory, kind, options, open)
        };
        Self {
            metrics: Directory::new(directory, Kind::Metrics, options, series),
            logs: lines(Kind::Logs),
            audit: lines(Kind::Audit),
            audit_overflow: lines(Kind::AuditOverflow),
            events: lines(Kind::Events),
            changes: lines(Kind::Changes),
            budgets: Mutex::default(),
            rules: Rules::default(),
            is_short_of_memory: AtomicBool::new(false),
        }
    }

    /// Serves the call on `stream` in a new thread, which holds `guard`. A panic only closes the connection.
    pub fn serve_in_thread(self: Arc<Self>, stream: UnixStream, guard: impl Send + 'static) -> io::Result<()> {
        let serve = move || {
            let _guard = guard;
            let served = Caller::accept(stream).and_then(|(call, caller)| caller.reply(self.handle(call, &caller)));
            if let Err(error) = served {
                tracing::debug!(%error, "the server has cancelled a call");
            }
        };
        std::thread::Builder::new().name("records".to_owned()).spawn(serve).map(drop)
    }

    fn handle(&self, call: Call, caller: &Arc<Caller>) -> Result<Response, Status> {
        let payload = || caller.only_payload().map_err(failed);
        match call {
            Call::Scrapes { at, targets } => result(samples::store_scrapes(self.metrics.open()?, at, &targets, caller)),
            Call::EndTargets { at, targets } => result(samples::end_targets(self.metrics.open()?, at, &targets)),
            Call::ScrapePod(scrape) => {
                result(apps::store(self.metrics.open()?, &self.budgets, &scrape, payload()?.as_deref()))
            }
            Call::EndPod { labels, at } => result(apps::end(self.metrics.open()?, &self.budgets, &labels, at)),
            Call::EvaluateRules(scope) => {
                let files: Vec<RuleFile> = protocol::decode(&payload()?.unwrap_or_default()).map_err(failed)?;
                priority::set_niceness(limits::QUERY_NICENESS);
                let is_cancelled = || self.is_short_of_memory.load(Ordering::Relaxed);
                result(self.rules.evaluate((self.metrics.open()?, &self.budgets), &scope, &files, &is_cancelled))
            }
            Call::RemoteWrite { time, labels } => frames(export::remote_write(self.metrics.open()?, time, &labels)),
            Call::LokiPush { node, labels } => {
                let page = Page::decode(&payload()?.unwrap_or_default()).map_err(io::Error::other).map_err(failed)?;
                let target = Target::Node(node);
                let batches = lines::batches(&page, Kind::Logs, &target, caller);
                let batches = batches.ok_or_else(|| Status::service_unavailable("the server has not answered"))?;
                frames(export::loki_push(batches, &labels))
            }
            Call::ScrapeObjects { at } => result(samples::store_objects(self.metrics.open()?, at, caller)),
            Call::Gaps => result(Ok(self.metrics.open()?.gaps(now_millis()))),
            Call::Export(time) => {
                let export = self.metrics.open()?.export(time).map_err(failed)?;
                let body = [&export.until.to_be_bytes()[..], &export.block].concat();
                Ok(Response { code: 200, media_type: TEXT, body })
            }
            Call::Import(time) => result(self.metrics.open()?.import(time, &payload()?.unwrap_or_default())),
            Call::Cursor { kind, source } => result(Ok(self.archive(kind)?.cursor(&source))),
            Call::AppendPage(kind, target) => {
                result(lines::append_page(self.archive(kind)?, kind, &target, &payload()?.unwrap_or_default(), caller))
            }
            Call::AppendEvents { cursor, lines } => result(lines::append_events(self.events.open()?, &cursor, &lines)),
            Call::Maintain(Kind::Metrics) => {
                self.budgets.lock().expire(now_millis());
                result(self.metrics.open()?.maintain(now_millis()))
            }
            Call::Maintain(kind) => result(self.archive(kind)?.maintain(now_nanos())),
            Call::Usage => result(Ok(self.usage()?)),
            Call::PromQl { path, parameters } => queries::metrics(self, caller, &path, &parameters),
            Call::LogQl { path, parameters } => queries::logs(self, caller, &path, &parameters),
        }
    }

    fn archives(&self) -> [&Directory<Archive>; 5] {
        [&self.logs, &self.audit, &self.audit_overflow, &self.events, &self.changes]
    }

    fn archive(&self, kind: Kind) -> Result<&Archive, Status> {
        let directory = self.archives().into_iter().find(|directory| directory.kind == kind);
        directory.ok_or_else(|| Status::internal(format!("{} have no archive", kind.name())))?.open()
    }

    /// # Errors
    /// 503 if a database cannot be opened.
    fn usage(&self) -> Result<Vec<(&'static str, u64)>, Status> {
        let mut usage = Vec::new();
        for directory in self.archives() {
            usage.extend(directory.peek()?.map(|archive| (directory.kind.name(), archive.usage().bytes)));
        }
        usage.extend(self.metrics.peek()?.map(|tsdb| (Kind::Metrics.name(), tsdb.usage().bytes)));
        Ok(usage)
    }
}

fn result(outcome: io::Result<impl Serialize>) -> Result<Response, Status> {
    let body = outcome.and_then(|value| protocol::encode(&value)).map_err(failed)?;
    Ok(Response { code: 200, media_type: JSON, body })
}

fn frames(body: io::Result<Vec<u8>>) -> Result<Response, Status> {
    Ok(Response { code: 200, media_type: TEXT, body: body.map_err(failed)? })
}

fn failed(error: io::Error) -> Status {
    Status::internal(error.to_string())
}
