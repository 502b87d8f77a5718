//! Carries the changes of objects from the API server to the collector, which retains them.

use std::sync::Arc;
use std::time::Duration;

use pintle_apiserver::ApiServer;
use pintle_apiserver::registry::Change;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_collector::Records;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Each write syncs a file on the store's disk, so changes are gathered for this long, unless there are this many.
const GATHER: Duration = Duration::from_millis(500);
const BATCH: usize = 500;

/// Drop the guard when the API has completed its last request. The history then stores what is queued, and ends.
pub(super) fn start(api: &ApiServer, records: &Arc<Records>, group: &Group) -> DropGuard {
    let drained = CancellationToken::new();
    if records.open_changes_spool() {
        group.spawn("history", run(api.changes(), Arc::clone(records), drained.clone()));
    }
    drained.drop_guard()
}

async fn run(mut queue: mpsc::Receiver<Change>, records: Arc<Records>, drained: CancellationToken) {
    let (mut changes, mut is_failing) = (Vec::new(), false);
    loop {
        if drained.run_until_cancelled(queue.recv_many(&mut changes, BATCH)).await.is_none() {
            queue.close();
            queue.recv_many(&mut changes, BATCH).await;
        }
        if changes.is_empty() {
            return;
        }

        let (batch, records) = (std::mem::take(&mut changes), Arc::clone(&records));
        let store = move || {
            let uids = Change::namespace_uids(&batch);
            records.retain_changes(batch.iter().zip(&uids).map(|(change, uid)| {
                (
                    [change.namespace(), uid.as_str(), change.kind.group(), change.kind.resource()],
                    change.at,
                    change.line(),
                )
            }))
        };
        let stored = tokio::task::spawn_blocking(store).await.map_err(std::io::Error::other).flatten();
        if let (Err(error), false) = (&stored, is_failing) {
            tracing::warn!(%error, "changes are missing from the object history");
        }
        is_failing = stored.is_err();
        if queue.len() < BATCH {
            drained.run_until_cancelled(clock::sleep(GATHER)).await;
        }
    }
}
