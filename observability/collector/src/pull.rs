//! Pulls log lines from the spools of nodes (container logs) and of servers (audit events).
//!
//! Invariants: lines are stored together with the cursor that follows them, so each is stored once. The labels `job`,
//! `node` and `server` are set here, whatever the sender claims.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Node;
use pintle_base::{clock, rng};
use pintle_client::object::controller_of;
use pintle_client::{Key, SharedReflector};
use pintle_logs::archive::Archive;
use pintle_logs::batch::{Batch, Labels};
use pintle_logs::spool::{PAGE_BYTES, Page};
use tokio::sync::Semaphore;

use crate::names::{AUDIT, PODS, RECORDS};
use crate::storage::{self, DataDir, FailureLog, blocking};
use crate::targets::{self, Target};
use crate::{Cluster, Context, limits};

/// The labels that a node may set.
const OF_NODES: [&str; 7] = ["namespace", "pod", "container", "stream", "workload", "workload_kind", "app"];

struct Puller {
    context: Context,
    archive: Arc<Archive>,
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
    run(&context, &context.0.storage.logs, Cluster::nodes).await;
}

pub(crate) async fn of_servers(context: Context) {
    run(&context, &context.0.storage.audit, Cluster::servers).await;
}

async fn run(context: &Context, dir: &DataDir<Archive>, all: fn(&Cluster) -> Vec<Target>) {
    let Some(archive) = dir.open().await else { return };
    let maintained = storage::maintain(dir.name, Arc::clone(&archive));
    let (pulls, appends) = (Semaphore::new(limits::PULLS), Semaphore::new(limits::APPENDS));
    let puller = Arc::new(Puller { context: context.clone(), archive, pulls, appends });
    tokio::join!(maintained, targets::each(|| all(&context.1), |target| Arc::clone(&puller).follow(target)));
}

impl Puller {
    async fn follow(self: Arc<Self>, target: Target) {
        let (records, cluster) = &self.context;
        let (mut pause, mut failures) = (limits::PULL_BUSY, FailureLog::default());
        let round = || Duration::from_secs(cluster.reflectors.of::<Node>().len() as u64) / limits::PULLS_A_SECOND;
        clock::sleep(Duration::from_millis(rng::below(round().as_millis() as u64 + 1))).await;
        while cluster.has(&target) {
            let pulled = if records.storage.has_free_space() { self.pull(&target).await } else { Ok(Pulled::Nothing) };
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

    async fn pull(&self, target: &Target) -> io::Result<Pulled> {
        let (cluster, source, archive) = (&self.context.1, target.to_string(), Arc::clone(&self.archive));
        let _permit = self.pulls.acquire().await;
        let owned = (Arc::clone(&archive), source.clone());
        let cursor = blocking(move || Ok(owned.0.cursor(&owned.1))).await?;
        let path = match target {
            Target::Node(_) => format!("/kept/logs?{cursor}"),
            Target::Server(_) => format!("{RECORDS}/audit?cursor={cursor}"),
        };
        let page = match cluster.fetch(target, &path, PAGE_BYTES, limits::REQUEST_TIMEOUT).await {
            Ok(response) => Page::decode(&response).map_err(io::Error::other)?,
            Err(status) if status.code == 404 => return Ok(Pulled::NoSpool),
            // The target is down or starting, or the quorum is lost. That is reported elsewhere, and the lines wait in
            // its spool.
            Err(status) if matches!(status.code, 429 | 503 | 504) => return Ok(Pulled::Nothing),
            Err(status) => return Err(io::Error::other(status.message)),
        };
        if page.missed > 0 && !cursor.is_empty() && page.cursor != cursor {
            tracing::warn!(%target, batches = page.missed, "lines are lost: their spool was full before they were collected");
        }
        if page.cursor == cursor || (page.is_empty() && page.missed == 0) {
            return Ok(Pulled::Nothing);
        }
        let outcome = if page.has_more { Pulled::Part } else { Pulled::Lines };
        let (target, jobs) = (target.clone(), cluster.reflectors.of::<Job>());
        let _append_permit = self.appends.acquire().await;
        let append = move || {
            let warn_lost = |error: &_| tracing::warn!(%target, %error, "lines are lost");
            let batches = page.batches().filter_map(|batch| batch.inspect_err(warn_lost).ok());
            match archive.append(&source, &page.cursor, &mut batches.map(|batch| labelled(batch, &target, &jobs))) {
                // Skip the page: it would be too large on every retry, and would block all later lines.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    tracing::warn!(%target, %error, "lines are lost");
                    archive.append(&source, &page.cursor, &mut std::iter::empty())
                }
                other => other,
            }
        };
        blocking(append).await.map(|()| outcome)
    }
}

fn labelled(mut batch: Batch, target: &Target, jobs: &SharedReflector<Job>) -> Batch {
    let (job, origin) = if matches!(target, Target::Node(_)) { (PODS, "node") } else { (AUDIT, "server") };
    for stream in &mut batch.streams {
        let labels = Arc::make_mut(&mut stream.labels);
        labels.retain(|name, _| OF_NODES.contains(&name.as_str()));
        let cron_job = cron_job(labels, jobs);
        let of_cron_job = cron_job.iter().flat_map(|name| [("workload", name.as_str()), ("workload_kind", "CronJob")]);
        let own = [("job", job), (origin, target.name())].into_iter().chain(of_cron_job);
        labels.extend(own.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    batch
}

/// Returns the CronJob that owns a stream's Job.
fn cron_job(labels: &Labels, jobs: &SharedReflector<Job>) -> Option<String> {
    labels.get("workload_kind").filter(|kind| *kind == "Job")?;
    let job = jobs.get(&Key::new(labels.get("namespace")?, labels.get("workload")?))?;
    controller_of(&job.metadata).filter(|owner| owner.kind == "CronJob").map(|owner| owner.name.clone())
}

#[cfg(test)]
mod tests {
    use pintle_logs::batch::{Lines, Stream};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_cannot_write_audit_events_or_for_another_node() {
        let jobs = SharedReflector::detached();
        let owner =
            json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "nightly", "uid": "u", "controller": true});
        let job = json!({"metadata": {"namespace": "a", "name": "nightly-1", "ownerReferences": [owner]}});
        jobs.replace(vec![serde_json::from_value(job).expect("a job")]);
        let sent = json!({"job": "audit", "server": "s1", "node": "w2", "namespace": "a", "workload": "nightly-1", "workload_kind": "Job"});
        let stream = Stream { labels: serde_json::from_value(sent).expect("labels"), lines: Lines::default() };
        let kept = labelled(Batch { streams: vec![stream] }, &Target::Node("w1".into()), &jobs);
        assert_eq!(
            json!(kept.streams[0].labels),
            json!({"job": "pods", "node": "w1", "namespace": "a", "workload": "nightly", "workload_kind": "CronJob"})
        );
    }
}
