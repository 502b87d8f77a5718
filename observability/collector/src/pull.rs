//! Pulls log lines from the spools of nodes (container logs) and of servers (audit events and changes of objects).

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Node;
use pintle_api::status::Status;
use pintle_base::{clock, rng};
use pintle_client::object::controller_of;
use pintle_client::{Key, SharedReflector};
use pintle_logs::spool::{PAGE_BYTES, Page};
use tokio::sync::Semaphore;

use crate::link::Payload;
use crate::names::RECORDS;
use crate::protocol::{Attribution, Call, Callback, Kind};
use crate::storage::FailureLog;
use crate::targets::{self, Target};
use crate::{Cluster, Context, limits};

struct Puller {
    context: Context,
    kind: Kind,
    pulls: Semaphore,
    appends: Semaphore,
}

/// The result of one pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pulled {
    /// Some lines, with more to come.
    Part,
    Lines,
    Nothing,
    /// The target has no spool.
    NoSpool,
}

pub(crate) async fn of_nodes(context: Context) {
    run(&context, Kind::Logs, Cluster::nodes).await;
}

pub(crate) async fn of_servers(context: Context, kind: Kind) {
    run(&context, kind, Cluster::servers).await;
}

/// The time in which all nodes are pulled once.
pub(crate) fn round(cluster: &Cluster) -> Duration {
    Duration::from_secs(cluster.reflectors.of::<Node>().len() as u64) / limits::PULLS_A_SECOND
}

async fn run(context: &Context, kind: Kind, all: fn(&Cluster) -> Vec<Target>) {
    let (pulls, appends) = (Semaphore::new(limits::PULLS), Semaphore::new(limits::APPENDS));
    let puller = Arc::new(Puller { context: context.clone(), kind, pulls, appends });
    let follow = targets::each(|| all(&context.1), |target| Arc::clone(&puller).follow(target));
    tokio::join!(context.0.maintain(kind), follow);
}

impl Puller {
    async fn follow(self: Arc<Self>, target: Target) {
        let (records, cluster) = &self.context;
        let (mut pause, mut failures) = (limits::PULL_BUSY, FailureLog::default());
        let round = || if self.kind == Kind::Changes { Duration::ZERO } else { round(cluster) };
        clock::sleep(Duration::from_millis(rng::below(round().as_millis() as u64 + 1))).await;
        while cluster.has(&target) {
            // Boxed, because there is a task for each node, and it mostly sleeps.
            let pulled =
                if records.storage.has_free_space() { Box::pin(self.pull(&target)).await } else { Ok(Pulled::Nothing) };
            pause = match failures.record(&target.to_string(), pulled) {
                Some(Pulled::Part) => continue,
                Some(Pulled::Lines) => limits::PULL_BUSY,
                Some(Pulled::Nothing) | None => (2 * pause).min(limits::PULL_QUIET),
                Some(Pulled::NoSpool) => (2 * pause).min(limits::PULL_ABSENT.max(10 * round())),
            }
            .max(round());
            clock::sleep(pause).await;
        }
    }

    async fn pull(&self, target: &Target) -> Result<Pulled, Status> {
        let (records, cluster) = &self.context;
        let _permit = self.pulls.acquire().await;
        let cursor: String = records.link.get(Call::Cursor { kind: self.kind, source: target.to_string() }).await?;
        let path = match target {
            Target::Node(name) if cluster.has_kubelet(name) => return Ok(Pulled::NoSpool),
            Target::Node(_) => format!("/kept/logs?{cursor}"),
            Target::Server(_) => format!("{RECORDS}/{}?cursor={cursor}", self.kind.name()),
        };
        let response = match cluster.fetch(target, &path, PAGE_BYTES, limits::REQUEST_TIMEOUT).await {
            Ok(response) => response,
            Err(status) if status.code == 404 => return Ok(Pulled::NoSpool),
            // The target is down or starting, or the quorum is lost. That is reported elsewhere, and the lines wait in
            // its spool.
            Err(status) if matches!(status.code, 429 | 503 | 504) => return Ok(Pulled::Nothing),
            Err(status) => return Err(status),
        };
        // This reads only the page's header, and decompresses nothing.
        let page = Page::decode(&response).map_err(|error| Status::bad_request(error.to_string()))?;
        if page.missed > 0 && !cursor.is_empty() && page.cursor != cursor {
            tracing::warn!(%target, batches = page.missed, "lines are lost: their spool was full before they were collected");
        }
        if page.cursor == cursor || (page.is_empty() && page.missed == 0) {
            return Ok(Pulled::Nothing);
        }
        let outcome = if page.has_more { Pulled::Part } else { Pulled::Lines };
        if !self.append(target, &response, UnknownPods::Defer).await? {
            records.placements.catch_up(cluster, target.name()).await?;
            self.append(target, &response, UnknownPods::Mark).await?;
        }
        if self.kind == Kind::Logs && cluster.server.features().exports_logs {
            records.export.queue(target.name(), &response);
        }
        Ok(outcome)
    }

    /// Returns whether the page was stored.
    async fn append(&self, target: &Target, page: &[u8], unknown: UnknownPods) -> Result<bool, Status> {
        let _permit = self.appends.acquire().await;
        let answers = |callback| answer(&self.context, target.name(), unknown, callback);
        self.context.0.link.write(Call::AppendPage(self.kind, target.clone()), Payload::One(page), &answers).await
    }
}

/// What happens to a page with lines of a pod that this server does not know on that node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnknownPods {
    /// It is not stored, because the server may be behind.
    Defer,
    /// Those lines are marked as unverified.
    Mark,
}

/// Answers the callbacks about the lines of `node`.
pub(crate) fn answer(
    (records, cluster): &Context,
    node: &str,
    unknown: UnknownPods,
    callback: Callback,
) -> Option<String> {
    let Callback::Attribute(claim) = callback else { return cron_job_of(&cluster.reflectors.of(), callback) };
    match records.placements.attribute(cluster, node, &claim) {
        Attribution::Unverified if unknown == UnknownPods::Defer => None,
        attribution => serde_json::to_string(&attribution).ok(),
    }
}

pub(crate) fn cron_job_of(jobs: &SharedReflector<Job>, callback: Callback) -> Option<String> {
    let Callback::CronJobOf { namespace, job } = callback else { return None };
    let job = jobs.get(&Key::new(&namespace, &job))?;
    controller_of(&job.metadata).filter(|owner| owner.kind == "CronJob").map(|owner| owner.name.clone())
}
