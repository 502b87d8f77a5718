//! Releases the Leases of nodes that have lost their session, so that the controllers notice.
//!
//! Every Lease renewal is a disk write on each server, so an agent with a session renews rarely. Its failure is
//! detected through the session instead, which closes with the process or goes silent with the machine. The leader runs
//! this from the directory's changes, so it also notices the nodes of a dead server.
//!
//! Invariants: a Lease that was renewed after the session ended is not touched. Time in which any server is overloaded
//! does not count as absence.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pintle_api::kinds::Kind;
use pintle_api::status::Status;
use pintle_base::backoff::Backoff;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_base::liveness::LivenessClock;
use pintle_proto::mvccpb::{self, event::EventType};
use pintle_store::{StoreError, WatchError, WatchOptions};
use serde_json::Value;

use crate::context::Ctx;
use crate::registry::WriteOptions;
use crate::storage::lister::GroupResource;
use crate::subresources::node_session::directory::{Directory, SESSIONS, SESSIONS_END};
use crate::subresources::node_session::limits;

const LEASES: GroupResource = GroupResource("coordination.k8s.io", "leases");
const NAMESPACE: &str = "kube-node-lease";

#[derive(Debug, thiserror::Error)]
enum AbsenceError {
    #[error("watch the sessions of nodes")]
    Watch(#[source] WatchError),
    #[error("look for a node's session")]
    Read(#[source] StoreError),
    #[error("release its Lease")]
    Write(#[source] Box<Status>),
}

/// A node without a session.
struct Absent {
    /// When to release its Lease, by the liveness clock.
    due: Instant,
    /// Revision of its Lease when the session ended.
    lease: i64,
}

/// Releases Leases, and pauses `liveness` while any server is overloaded. Runs until dropped.
pub(crate) async fn run(ctx: &Ctx, liveness: &LivenessClock, term: u64) {
    let directory = Directory::new(ctx.store.clone(), ctx.config.server_id, ctx.config.advertise);
    let releases = async {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        loop {
            if let Err(error) = follow(ctx, &directory, liveness, term).await {
                tracing::warn!(error = %Chain(&error), "watching node sessions failed, will retry");
            }
            clock::sleep(backoff.next_delay()).await;
        }
    };
    tokio::select! {
        () = liveness.monitor(|| directory.is_any_overloaded()) => (),
        () = releases => (),
    }
}

async fn follow(ctx: &Ctx, directory: &Directory, liveness: &LivenessClock, term: u64) -> Result<(), AbsenceError> {
    let Some(kind) = LEASES.kind() else { return Ok(()) };
    let start = (ctx.store.revision() - limits::ABSENCE_HISTORY).max(ctx.store.compact_revision()).max(0) + 1;
    let options = WatchOptions {
        key: SESSIONS.into(),
        range_end: SESSIONS_END.into(),
        start_revision: start,
        ..WatchOptions::default()
    };
    let mut watcher = ctx.store.watch(options).map_err(AbsenceError::Watch)?;
    // An empty cache would show no Lease to release, and the short grace period of a small cluster.
    ctx.cache.wait_until_ready().await;
    let mut absent: HashMap<String, Absent> = HashMap::new();
    loop {
        let next = absent.values().map(|absent| absent.due).min();
        let delay = next.map(|due| liveness.delay(due.saturating_duration_since(liveness.now())));
        tokio::select! {
            batch = watcher.next() => {
                for event in batch.map_err(AbsenceError::Watch)?.events.iter() {
                    note(ctx, kind, event, liveness.now(), &mut absent);
                }
            }
            () = after(delay) => {
                let now = liveness.now();
                let due: Vec<(String, i64)> =
                    absent.extract_if(|_, absent| absent.due <= now).map(|(node, absent)| (node, absent.lease)).collect();
                for (node, lease) in due {
                    if let Err(error) = release_lease(ctx, kind, directory, &node, lease, term).await {
                        tracing::warn!(node, error = %Chain(&error), "node without a session keeps its Lease, will retry");
                        absent.insert(node, Absent { due: liveness.now() + limits::Pace::USUAL.absence, lease });
                    }
                }
            }
        }
    }
}

async fn after(delay: Option<Duration>) {
    match delay {
        Some(delay) => clock::sleep(delay).await,
        None => std::future::pending().await,
    }
}

fn note(ctx: &Ctx, kind: &Kind, event: &mvccpb::Event, now: Instant, absent: &mut HashMap<String, Absent>) {
    let key = event.kv.as_ref().and_then(|kv| std::str::from_utf8(&kv.key).ok());
    let Some(node) = key.and_then(|key| key.strip_prefix(SESSIONS)) else { return };
    if event.r#type == EventType::Delete as i32 {
        let lease = ctx.cache.get(kind, NAMESPACE, node).map_or(0, |lease| lease.revision);
        let due = now + crate::subresources::node_session::pace(&ctx.cache).absence;
        absent.insert(node.to_owned(), Absent { due, lease });
    } else {
        absent.remove(node);
    }
}

/// Clears the holder of the node's Lease, unless the node has a session again or the Lease was written after
/// `revision`.
async fn release_lease(
    ctx: &Ctx,
    kind: &Arc<Kind>,
    directory: &Directory,
    node: &str,
    revision: i64,
    term: u64,
) -> Result<(), AbsenceError> {
    if directory.holder(node).await.map_err(AbsenceError::Read)?.is_some() {
        return Ok(());
    }
    let seen = revision.to_string();
    let change = |lease: &Value| {
        let mut lease = lease.clone();
        let same = lease["metadata"]["resourceVersion"] == seen;
        if let Some(spec) = lease["spec"].as_object_mut().filter(|_| same) {
            spec.shift_remove("holderIdentity");
        }
        Ok(lease)
    };
    match ctx.registry.update_with(kind, NAMESPACE, node, "", change, &WriteOptions::fenced(term)).await {
        Err(status) if status.code != 404 => Err(AbsenceError::Write(Box::new(status))),
        _ => {
            tracing::info!(node, "node has no session any more");
            Ok(())
        }
    }
}
