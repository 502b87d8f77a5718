//! The CRD controllers (naming, establishing and finalizer): sets accepted names and conditions, and deletes the custom
//! resources of deleted CRDs. The leader runs this, fenced by its term.
//!
//! A CRD is established as soon as its names are accepted. That is safe because a server that gets a request for an
//! unknown kind first catches up with the store. A failing CRD never blocks the others.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, FuturesUnordered};
use pintle_api::kinds::Kind;
use pintle_api::meta::{Meta, MetaMut, format_time};
use pintle_api::status::{Reason, Status};
use pintle_api::tree;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_crd::Definition;
use pintle_crd::conditions::{self, Taken};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::context::Ctx;
use crate::limits;
use crate::registry::crd::{CLEANUP, CRDS};
use crate::registry::{DeleteOptions, ListOptions, WriteOptions, now};
use crate::storage::keys;
use crate::storage::watch_cache::{Interest, Next};

/// Poll interval while a deleted CRD's objects wait for their finalizers.
const CLEANUP_POLL: Duration = Duration::from_millis(500);
/// Longest backoff after a failure with one CRD.
const RETRY: Duration = Duration::from_secs(5);

/// Concurrent status writes.
const WRITES: usize = 16;

/// Runs until dropped.
pub(crate) async fn run(ctx: &Ctx, term: u64) {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    loop {
        match follow(ctx, term).await {
            Ok(()) => backoff.reset(),
            Err(error) => tracing::warn!(error = %Chain(&error), "CRD controller failed, will retry"),
        }
        clock::sleep(backoff.next_delay()).await;
    }
}

/// Watches the CRDs until the cache is refilled.
async fn follow(ctx: &Ctx, term: u64) -> Result<(), Status> {
    let (Some(kind), options) = (CRDS.kind(), WriteOptions::fenced(term)) else { return Ok(()) };
    let Some(slot) = keys::slot(kind) else { return Ok(()) };
    ctx.registry.catch_up().await?;
    let (present, watcher) = ctx.cache.watch_from_now(slot, Interest::All);
    let mut due: BTreeSet<String> = present.objects.iter().map(|object| object.name().to_owned()).collect();
    let (mut failed, mut retry) = (BTreeSet::new(), clock::now());
    // Deleted CRDs are cleaned up concurrently with the rest.
    let permits = Semaphore::new(limits::CLEANUPS);
    let (mut ending, mut ends) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let (deleted, living): (BTreeSet<_>, BTreeSet<_>) =
            std::mem::take(&mut due).into_iter().partition(|name| is_terminating(ctx, kind, name));
        for name in deleted {
            if ending.insert(name.clone()) {
                ends.push(end(ctx, kind, name, &options, &permits));
            }
        }
        let mut unsettled = settle(ctx, kind, living, &options).await?;
        if !unsettled.is_empty() {
            failed.append(&mut unsettled);
            retry = clock::now() + RETRY;
            // The failed writes may have committed, and other CRDs' names are checked against them.
            ctx.registry.catch_up().await?;
        }
        tokio::select! {
            () = watcher.ready() => (),
            Some(name) = ends.next() => {
                ending.remove(&name);
                // A new CRD of that name may have been deleted while it was still in the set, so check again.
                failed.insert(name);
                retry = clock::now() + RETRY;
            }
            () = clock::sleep_until(retry), if !failed.is_empty() => due.append(&mut failed),
        }
        loop {
            match watcher.take() {
                Next::Event(event) => {
                    let name = event.object.name();
                    due.insert(name.to_owned());
                    // Its previous names may now be free for other CRDs.
                    let group = name.split_once('.').map_or("", |(_, group)| group);
                    let served = ctx.registry.served();
                    let others =
                        served.definitions().filter(|other| other.group == group && other.names != other.accepted);
                    due.extend(others.map(|other| other.name.clone()));
                }
                Next::Idle { .. } => break,
                Next::Ended => return Ok(()),
            }
        }
    }
}

async fn reach(ctx: &Ctx, revision: i64) -> Result<(), Status> {
    ctx.cache.wait(revision, limits::CACHE_WAIT).await.map(|_| ()).map_err(|behind| Status::timeout(behind, 1))
}

/// Returns true if the CRD is terminating and still has the cleanup finalizer.
fn is_terminating(ctx: &Ctx, kind: &Kind, name: &str) -> bool {
    ctx.cache.get(kind, "", name).is_some_and(|object| {
        let tree = object.tree();
        let meta = Meta::of(&tree);
        meta.is_deleting() && meta.finalizers().any(|finalizer| finalizer == CLEANUP)
    })
}

/// Sets the accepted names and conditions of CRDs. Returns those for which that failed.
///
/// # Errors
/// If the cache does not catch up, because names that were just accepted could then be accepted again.
async fn settle(
    ctx: &Ctx,
    kind: &Arc<Kind>,
    names: BTreeSet<String>,
    options: &WriteOptions,
) -> Result<BTreeSet<String>, Status> {
    let served = ctx.registry.served();
    // The names in use per group, including those accepted in this pass. A released name is free only once that is
    // stored.
    let mut groups: HashMap<String, Taken> = HashMap::new();
    let mut plans = Vec::new();
    for name in names {
        let Some(object) = ctx.cache.get(kind, "", &name) else { continue };
        let tree = object.tree();
        if Meta::of(&tree).is_deleting() {
            continue;
        }
        let group = tree::text(&tree, "/spec/group");
        let taken = groups.entry(group.to_owned()).or_insert_with(|| {
            let others = served.definitions().filter(|definition| definition.group == group);
            let others: Vec<Value> = others.map(|definition| named(definition)).collect();
            Taken::of(group, &others)
        });
        if let Some(status) = conditions::status(&tree, taken, true, now()) {
            taken.add(&status);
            plans.push(Plan { name, observed: tree, status });
        }
    }
    let mut written =
        stream::iter(plans.into_iter().map(|plan| write(ctx, kind, plan, options))).buffer_unordered(WRITES);
    let (mut newest, mut failed) = (0, BTreeSet::new());
    while let Some((name, result)) = written.next().await {
        match result {
            Ok(revision) => newest = newest.max(revision),
            // The CRD has changed, and its event will queue it again.
            Err(status) if matches!(status.reason, Reason::NotFound | Reason::Conflict) => (),
            Err(status) => {
                tracing::warn!(name, error = %Chain(&status), "CRD status update failed, will retry");
                failed.insert(name);
            }
        }
    }
    // Wait for the cache, because the next pass checks names against those just accepted.
    reach(ctx, newest).await?;
    Ok(failed)
}

/// The desired status of a CRD.
struct Plan {
    name: String,
    /// The CRD that the status was computed from.
    observed: Arc<Value>,
    status: Value,
}

/// Writes a status, unless the CRD has changed since. Returns the name and the revision.
async fn write(ctx: &Ctx, kind: &Arc<Kind>, plan: Plan, options: &WriteOptions) -> (String, Result<i64, Status>) {
    let Plan { name, observed, status } = plan;
    let change = |old: &Value| {
        if ["spec", "status"].iter().any(|part| old.get(part) != observed.get(part)) {
            return Err(Status::object_modified(kind.group(), kind.resource(), &name));
        }
        let mut new = old.clone();
        tree::set(&mut new, "status", status.clone());
        Ok(new)
    };
    let written = ctx.registry.update_with(kind, "", &name, "status", change, options).await;
    let written = written.map(|written| written.object.revision);
    (name, written)
}

/// Builds a stub CRD with only the accepted names, for conflict checks.
fn named(definition: &Definition) -> Value {
    let names = &definition.accepted;
    json!({
        "spec": { "group": definition.group },
        "status": { "acceptedNames": {
            "plural": names.plural, "singular": names.singular, "shortNames": names.short_names,
            "kind": names.kind, "listKind": names.list_kind,
        } },
    })
}

/// Retries the cleanup of a deleted CRD until its finalizer is removed, and returns its name.
async fn end(ctx: &Ctx, kind: &Arc<Kind>, name: String, options: &WriteOptions, permits: &Semaphore) -> String {
    let mut backoff = Backoff::new(CLEANUP_POLL, RETRY);
    loop {
        let emptied = {
            let _permit = permits.acquire().await;
            clean_up(ctx, kind, &name, options).await
        };
        match emptied {
            Ok(true) => return name,
            Ok(false) => backoff.reset(),
            Err(error) => {
                tracing::warn!(name, error = %Chain(&error), "cleanup of a deleted CRD failed, will retry");
            }
        }
        clock::sleep(backoff.next_delay()).await;
    }
}

/// One cleanup pass. Returns true if no other is needed.
pub(crate) async fn clean_up(ctx: &Ctx, kind: &Arc<Kind>, name: &str, options: &WriteOptions) -> Result<bool, Status> {
    // Since the last pass, an operator may have removed the finalizer and installed the CRD again.
    ctx.registry.catch_up().await?;
    if !is_terminating(ctx, kind, name) {
        return Ok(true);
    }

    let emptied = empty(ctx, kind, name, options).await;
    let (status, reason, message) = match &emptied {
        Ok(true) => ("False", "InstanceDeletionCompleted", "removed all instances".to_owned()),
        Ok(false) => ("True", "InstanceDeletionInProgress", "CustomResource deletion is in progress".to_owned()),
        Err(error) => ("True", "InstanceDeletionFailed", format!("could not issue all deletes: {}", error.message)),
    };
    let condition = json!({ "type": "Terminating", "status": status, "reason": reason, "message": message });
    if let Err(error) = report(ctx, kind, name, &condition, options).await
        && error.reason != Reason::NotFound
    {
        tracing::warn!(name, error = %Chain(&error), "cannot write the condition of a deleted CRD");
    }
    emptied
}

/// Updates a condition of a CRD, if it has changed.
async fn report(
    ctx: &Ctx,
    kind: &Arc<Kind>,
    name: &str,
    condition: &Value,
    options: &WriteOptions,
) -> Result<(), Status> {
    let Some(cached) = ctx.cache.get(kind, "", name).map(|object| object.tree()) else { return Ok(()) };
    if with_condition(&cached, condition) == *cached {
        return Ok(());
    }
    let change = |old: &Value| Ok(with_condition(old, condition));
    ctx.registry.update_with(kind, "", name, "status", change, options).await.map(drop)
}

/// Replaces the condition of the same type. It adds none, so a new CRD of the same name stays as it is.
fn with_condition(crd: &Value, condition: &Value) -> Value {
    let mut crd = crd.clone();
    let conditions = crd.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
    if let Some(old) = conditions.into_iter().flatten().find(|old| old.get("type") == condition.get("type")) {
        if old.get("status") != condition.get("status") {
            tree::set(old, "lastTransitionTime", format_time(now()));
        }
        for field in ["status", "reason", "message"] {
            tree::set(old, field, condition[field].clone());
        }
    }
    crd
}

/// Deletes a CRD's objects, and removes its finalizer once none are left. Returns false if some remain.
pub(crate) async fn empty(ctx: &Ctx, kind: &Arc<Kind>, name: &str, options: &WriteOptions) -> Result<bool, Status> {
    let served = ctx.registry.served();
    let definition = served.by_name(name).filter(|definition| definition.established);
    if let Some((definition, storage)) = definition.and_then(|definition| Some((definition, definition.storage()?))) {
        let custom = definition.kind(storage);
        let how = DeleteOptions::default();
        // As upstream, bypass admission. A webhook whose server was deleted first would block the cleanup forever.
        let admitted = WriteOptions { admitted: true, ..options.clone() };
        ctx.registry.delete_collection(&custom, &ListOptions::default(), &how, &admitted).await?;
        let left = ctx.registry.list(&custom, &ListOptions::default()).await?;
        if !left.objects.is_empty() {
            return Ok(false);
        }
    }
    let release = |old: &Value| {
        let mut new = old.clone();
        let others: Vec<&str> = Meta::of(old).finalizers().filter(|finalizer| *finalizer != CLEANUP).collect();
        MetaMut::of(&mut new).set_finalizers(&others);
        Ok(new)
    };
    // As upstream, write to the status: admission or validation may reject every other update of this CRD.
    match ctx.registry.update_with(kind, "", name, "status", release, options).await {
        Err(status) if status.reason != Reason::NotFound => Err(status),
        _ => Ok(true),
    }
}
