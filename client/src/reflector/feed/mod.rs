//! Feeds a reflector from the server: one list, then watches that each resume at the last resource version.
//!
//! The kind is listed again only when that version is compacted (410) or is from before a restore. Lists are streamed,
//! or read in pages from a server that does not stream them.

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ObjectReference;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::{self, Outage};
use serde_json::value::RawValue;

use super::Quarantined;
use super::sink::{Cache, Change, Sink};
use super::source::{Error, Event, Page, Selection, Source, Watch};
use crate::json::zero_values;
use crate::limits;

/// How to recover from an error.
#[derive(Debug, PartialEq, Eq)]
enum Remedy {
    /// Try again from the same version.
    Retry,
    Relist,
    /// The server does not stream lists.
    UsePages,
    /// The server has not reached this version: it is behind, or the store was restored from a backup. A watch that
    /// resumed there would miss all writes until the store reached that version again.
    Compare(u64),
}

/// Runs for ever. Boxed, so that the generic callers do not compile the future again.
pub(super) fn run(source: Source, new_sink: Box<dyn Fn() -> Box<dyn Sink> + Send>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let name = format!("{}-reflector", source.kind);
        task::supervise(Outage::INFORMERS, &name, move || Feed::run(source.clone(), new_sink())).await;
    })
}

struct Feed {
    source: Source,
    sink: Box<dyn Sink>,
    backoff: Backoff,
    streams_lists: bool,
    /// Where the next watch resumes; `None` while the cache needs a list.
    version: Option<String>,
}

impl Feed {
    async fn run(source: Source, sink: Box<dyn Sink>) {
        let backoff = Backoff::new(limits::RELIST_FIRST, limits::RELIST_MAX);
        let mut feed = Self { source, sink, backoff, streams_lists: true, version: None };
        loop {
            if let Err(error) = feed.follow().await {
                feed.recover(&error).await;
            }
        }
    }

    /// Lists if necessary, and follows one watch to its end.
    async fn follow(&mut self) -> Result<(), Error> {
        let started = clock::now();
        let mut watch = match &self.version {
            Some(version) => self.source.watch(Some(version)).await?,
            None if self.streams_lists => self.stream_list().await?,
            None => return self.read_pages().await,
        };
        let mut is_empty = true;
        while let Some(line) = watch.next_line().await? {
            match Event::parse(&line)? {
                Event::Applied(json) => self.apply(Change::Applied, json)?,
                Event::Deleted(json) => self.apply(Change::Deleted, json)?,
                Event::Bookmark { version, .. } => self.version = Some(version),
                Event::Omitted(keys) => {
                    keys.into_iter().for_each(|key| self.sink.omit(Change::Applied, key));
                    // Each watch repeats this event, so it must not reset the backoff.
                    continue;
                }
            }
            is_empty = false;
            self.backoff.reset();
        }
        if is_empty && started.elapsed() < limits::WATCH_SHORTEST {
            return Err(Error::Ended);
        }
        self.backoff.reset();
        Ok(())
    }

    /// Returns the watch, which goes on with the changes after the list.
    async fn stream_list(&mut self) -> Result<Watch, Error> {
        let mut watch = self.source.watch(None).await?;
        self.begin_list();
        loop {
            match Event::parse(&watch.next_line().await?.ok_or(Error::Ended)?)? {
                Event::Applied(json) => {
                    self.apply(Change::Listed, json)?;
                    // In process, a list never has to wait, and would hold the thread for seconds.
                    tokio::task::coop::consume_budget().await;
                }
                Event::Bookmark { version, ends_list: true } => {
                    self.end_list(version);
                    return Ok(watch);
                }
                Event::Omitted(keys) => keys.into_iter().for_each(|key| self.sink.omit(Change::Listed, key)),
                // A list has no deletions, and cannot be resumed in the middle.
                Event::Deleted(_) | Event::Bookmark { .. } => (),
            }
        }
    }

    async fn read_pages(&mut self) -> Result<(), Error> {
        let mut text = self.source.page(None).await?;
        self.begin_list();
        loop {
            let page: Page<&RawValue> = serde_json::from_str(&text)?;
            for item in page.items() {
                self.apply(Change::Listed, item.get())?;
            }
            let Some(token) = page.continue_token() else {
                self.end_list(page.version().ok_or(Error::NoResourceVersion)?);
                return Ok(());
            };
            text = self.source.page(Some(token)).await?;
        }
    }

    fn begin_list(&self) {
        // Costs the server work in proportion to the kind; must not happen when a watch merely moves to another server.
        tracing::info!(kind = %self.source.kind, "listing");
    }

    fn end_list(&mut self, version: String) {
        self.sink.commit_list(&version);
        self.version = Some(version);
        self.backoff.reset();
    }

    fn apply(&mut self, change: Change, json: &str) -> Result<(), Error> {
        let version = match self.decode(change, json) {
            Ok(version) => version,
            // Failing would keep every other object of the kind from the cache, too.
            Err(error) => {
                let about = self.source.reference(json)?;
                let pruned = self.accept_pruned_node(change, &about, json, &error);
                self.sink.quarantine(change, pruned.unwrap_or_else(|| Quarantined::undecodable(&about, json, &error)));
                about.resource_version
            }
        };
        if !matches!(change, Change::Listed) {
            self.version = version.filter(|version| !version.is_empty());
            self.version.as_ref().ok_or(Error::NoResourceVersion)?;
        }
        Ok(())
    }

    /// Caches a Node without the fields that do not decode, because other objects depend on it: its pod CIDR must stay
    /// reserved, and its pods must be evicted if it is lost. In other kinds, a missing field could lift a restriction.
    fn accept_pruned_node(
        &mut self,
        change: Change,
        about: &ObjectReference,
        json: &str,
        error: &str,
    ) -> Option<Quarantined> {
        if self.source.kind != "Node" {
            return None;
        }
        let decodes = |part: &str| task::catch(|| self.sink.decodes(part)).unwrap_or(false);
        let pruned = crate::json::prune(json, &decodes)?;

        // Before the previous quarantine ends, or each heartbeat would be reported as a new failure.
        let quarantined = Quarantined::pruned(about, json, error);
        self.decode(change, &pruned).ok()?;
        Some(quarantined)
    }

    /// Decodes an object into the sink. Returns its resource version, or why it does not decode.
    fn decode(&mut self, change: Change, json: &str) -> Result<Option<String>, String> {
        let decoded = task::catch(|| {
            self.sink.accept(change, json).or_else(|error| {
                let filled = self.source.schema().and_then(|schema| zero_values::fill(schema, json)).ok_or(error)?;
                self.sink.accept(change, &filled)
            })
        });
        match decoded {
            Ok(Ok(version)) => Ok(version),
            // The decoder's errors quote values.
            _ if self.source.kind == "Secret" => Err("a field has an invalid value".to_owned()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(panic) => Err(panic.to_string()),
        }
    }

    async fn recover(&mut self, error: &Error) {
        self.sink.discard_list();
        let kind = &self.source.kind;
        match remedy(error) {
            Remedy::Retry => tracing::debug!(%kind, error = %Chain(error), "watch interrupted"),
            Remedy::Relist => {
                tracing::info!(%kind, "resource version is compacted; relisting");
                self.version = None;
            }
            Remedy::UsePages => {
                tracing::info!(%kind, error = %Chain(error), "request refused; relisting in pages");
                (self.version, self.streams_lists) = (None, false);
            }
            Remedy::Compare(seen) => {
                if self.source.current_version().await.is_some_and(|current| current < seen) {
                    tracing::warn!(%kind, seen, "the store has gone back, as after a restore");
                    wait_for_restore(&self.source, self.sink.cache()).await;
                    self.sink.cache().renumber();
                    self.version = None;
                }
            }
        }
        clock::sleep(self.backoff.next_delay()).await;
    }
}

/// Waits until the restored store holds all cached objects, or until a timeout. Servers are empty while a backup is
/// loaded into them, and an agent that trusted them then would stop every pod.
async fn wait_for_restore(source: &Source, cache: &dyn Cache) {
    let deadline = clock::now() + limits::REFILL;
    while clock::now() < deadline {
        if source.versions().await.is_ok_and(|(listed, _)| cache.keys().iter().all(|key| listed.contains_key(key))) {
            return;
        }
        clock::sleep(limits::RELIST_MAX).await;
    }
}

fn remedy(error: &Error) -> Remedy {
    let Error::Status(status) = error else { return Remedy::Retry };
    match status.code {
        410 => Remedy::Relist,
        400 | 422 => Remedy::UsePages,
        _ => not_reached(&status.message).map_or(Remedy::Retry, Remedy::Compare),
    }
}

/// Parses the requested version from a "Too large resource version" error. Only the message contains it.
fn not_reached(message: &str) -> Option<u64> {
    message.split_once("Too large resource version: ")?.1.split(',').next()?.parse().ok()
}

/// Resolves once `cache` is at least as new as a consistent list that starts now.
///
/// A new leader calls this before it decides anything, because its cache may lag behind its predecessor's last writes.
/// Listing a large kind takes seconds, so it is enough to have seen the kind's last change, or to have been listed after
/// it. A server may report a later revision than that of the change, so the cache is also compared with the list.
pub(super) fn catch_up(source: Source, cache: &dyn Cache) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let is_large = source.selection == Selection::all() && cache.len() > limits::LIST_PAGE as usize;
        let changed = if is_large { source.last_change().await } else { None };
        let Some(changed) = changed else { return cover_list(&source, cache).await };
        tokio::select! {
            biased;
            () = cache.changes().reach(changed) => (),
            () = cover_list(&source, cache) => (),
        }
    })
}

async fn cover_list(source: &Source, cache: &dyn Cache) {
    let mut backoff = Backoff::new(limits::RELIST_FIRST, limits::RELIST_MAX);
    loop {
        let (listed, version) = match source.versions().await {
            Ok(list) => list,
            Err(error) => {
                tracing::warn!(kind = %source.kind, error = %Chain(&error), "consistent list failed, will retry");
                clock::sleep(backoff.next_delay()).await;
                continue;
            }
        };

        let covered = async {
            let mut changes = cache.changes();
            while !cache.covers(&listed, version) {
                changes.changed().await;
            }
        };
        // A cache that relists meanwhile never sees a listed object that has been deleted since.
        if clock::timeout(limits::CATCH_UP_ATTEMPT, covered).await.is_ok() {
            return;
        }
        tracing::warn!(kind = %source.kind, version, "cache has not caught up with a consistent list, will retry");
    }
}

#[cfg(test)]
mod tests;
