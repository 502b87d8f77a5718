//! Watches: from a resourceVersion to a stream of framed events.
//!
//! A stream starts with nothing, the current objects, or the events since the resourceVersion. Live events follow,
//! filtered by the selectors: an object that starts or stops matching is sent as ADDED or DELETED. A bookmark names
//! only a revision whose events have all been sent (I8). The stream ends on its timeout, when the client is too slow,
//! or at shutdown.

mod history;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use pintle_api::kinds::Kind;
use pintle_api::status::{FieldError, Path, Status};
use pintle_base::clock::{self, Instant};
use pintle_base::rng;
use pintle_crd::Definition;
use tokio_util::sync::CancellationToken;

use crate::endpoints::encode::Form;
use crate::endpoints::flow_control::Share;
use crate::limits;
use crate::protocol::request::Query;
use crate::registry::{ListOptions, Registry, VersionMatch};
use crate::storage::keys;
use crate::storage::watch_cache::{Cache, Change, Event, Interest, Next, Object, Snapshot, TooOld, Watcher};
use history::{History, Lost};

/// The options of a watch, other than its selectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchOptions {
    pub send_initial: Option<bool>,
    pub bookmarks: bool,
    pub timeout: Duration,
}

impl WatchOptions {
    /// # Errors
    /// 422 for combinations that upstream forbids, 400 for a bad timeout.
    pub fn of_query(query: &Query, list: &ListOptions) -> Result<Self, Status> {
        let send_initial =
            query.get("sendInitialEvents").filter(|v| !v.is_empty()).map(|_| query.flag("sendInitialEvents"));
        let forbidden = |field: &str, why: &str| {
            let error = FieldError::forbidden(&Path::new(field), why);
            Err(Status::invalid("meta.k8s.io", "ListOptions", "", &[error]))
        };
        match (send_initial, list.version_match) {
            (Some(_), VersionMatch::NotOlderThan) | (None, VersionMatch::Unset) => (),
            (Some(_), _) => {
                return forbidden(
                    "resourceVersionMatch",
                    "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
                );
            }
            (None, _) => {
                return forbidden(
                    "resourceVersionMatch",
                    "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
                );
            }
        }
        let timeout = match query.number("timeoutSeconds")? {
            Some(seconds) if seconds > 0 => {
                Duration::from_secs(u64::try_from(seconds).unwrap_or(0)).min(limits::WATCH_MAX)
            }
            _ => rng::jitter(limits::WATCH_MIN, 1.0),
        };
        Ok(Self { send_initial, bookmarks: query.flag("allowWatchBookmarks"), timeout })
    }
}

/// The initial events of a stream.
enum Start {
    /// The objects of a snapshot, then (if asked) the bookmark that ends them.
    Objects {
        objects: std::vec::IntoIter<Arc<Object>>,
        revision: i64,
        mark_end: bool,
    },
    /// An error, then nothing.
    Failed(Box<Status>),
    Done,
}

pub(crate) struct Session {
    registry: Registry,
    form: Form,
    /// The CRD at the start of the watch, to convert the events that are pending when it is deleted.
    definition: Option<Arc<Definition>>,
    list: ListOptions,
    start: Start,
    /// The charge for the objects of `start`, until they are sent.
    snapshot_share: Option<Share>,
    /// Replays events from the store's history, if the cache no longer has them all.
    history: Option<Box<History>>,
    watcher: Option<Watcher>,
    bookmarks: bool,
    next_bookmark: Instant,
    ends: Instant,
    stop: CancellationToken,
    /// The last revision sent to the client.
    last_sent: i64,
    /// True until the first event. Only the first table carries column definitions.
    first: bool,
    over: bool,
}

/// Opens a watch. Errors that upstream sends as ERROR events are sent that way too.
///
/// # Errors
/// 504 if this server is behind the requested revision, 405 if the kind cannot be watched.
pub async fn open(
    registry: &Registry,
    cache: &Arc<Cache>,
    kind: &Arc<Kind>,
    list: ListOptions,
    options: WatchOptions,
    form: Form,
    stop: CancellationToken,
) -> Result<impl Stream<Item = Result<Bytes, std::convert::Infallible>> + Send + 'static, Status> {
    Ok(Session::open(registry, cache, kind, list, options, form, stop).await?.into_stream())
}

fn too_old(requested: i64, oldest: i64) -> Box<Status> {
    let number = |n: i64| u64::try_from(n).unwrap_or(0);
    Box::new(Status::resource_version_too_old(number(requested), number(oldest)))
}

/// What has happened to the CRD of a watched kind.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CrdState {
    /// The watch goes on. That includes a terminating CRD, which may be gone before a client could resume and see the
    /// deletions of its objects.
    Served,
    /// The watch ends, so that the client starts over.
    Changed,
    /// The watch ends after its pending events.
    Deleted,
}

impl Session {
    /// # Errors
    /// As [`open`].
    pub(crate) async fn open(
        registry: &Registry,
        cache: &Arc<Cache>,
        kind: &Arc<Kind>,
        list: ListOptions,
        options: WatchOptions,
        form: Form,
        stop: CancellationToken,
    ) -> Result<Self, Status> {
        let slot =
            keys::slot(kind).ok_or_else(|| Status::method_not_supported(kind.group(), kind.resource(), "watch"))?;
        let version = list.version()?;
        let definition = registry.served().definition(kind).cloned();
        registry.reach_kind(kind, &list).await?;
        let interest = list.interest(kind);
        let from_now = version == 0 || options.send_initial == Some(true);
        let mut last_sent = version;
        let mut history = None;
        let (start, watcher) = if from_now {
            let (Snapshot { revision, objects }, watcher) = cache.watch_from_now(slot, interest.clone());
            let wanted = options.send_initial != Some(false);
            let objects = if wanted { registry.present_all(kind, objects).await? } else { Vec::new() };
            let mark_end = options.send_initial == Some(true) && options.bookmarks;
            last_sent = 0;
            (Start::Objects { objects: objects.into_iter(), revision, mark_end }, Some(watcher))
        } else {
            match cache.watch_after(slot, interest.clone(), version) {
                Ok(watcher) => (Start::Done, Some(watcher)),
                Err(TooOld { oldest }) => {
                    history = History::after(version, kind, interest.clone(), registry.store(), cache).map(Box::new);
                    let start = if history.is_some() { Start::Done } else { Start::Failed(too_old(version, oldest)) };
                    (start, None)
                }
            }
        };
        registry.check_readable(kind, &interest)?;
        let now = clock::now();
        // A watch of a few objects advances only by bookmarks. Without an early one, a node that changes servers twice
        // within the interval would fall behind their history, and have to list.
        let resumes_few = !from_now && matches!(interest, Interest::Node(_) | Interest::Object(_));
        let first_bookmark = if resumes_few { Duration::ZERO } else { rng::jitter(limits::BOOKMARK, 0.25) };
        Ok(Self {
            registry: registry.clone(),
            form,
            definition,
            list,
            start,
            snapshot_share: None,
            history,
            watcher,
            bookmarks: options.bookmarks,
            next_bookmark: now + first_bookmark,
            ends: now + options.timeout,
            stop,
            last_sent,
            first: true,
            over: false,
        })
    }

    /// Charges the initial objects like a list: they stay in memory until they are sent, even if they are replaced.
    ///
    /// # Errors
    /// Those of `charge`.
    pub(crate) fn charge_snapshot(
        &mut self,
        charge: impl FnOnce(usize) -> Result<Share, Status>,
    ) -> Result<(), Status> {
        let Start::Objects { objects, .. } = &mut self.start else { return Ok(()) };
        let matching: Vec<_> = objects.filter(|object| self.list.matches(object)).collect();
        let bytes: usize = matching.iter().map(|object| object.size()).sum();
        *objects = matching.into_iter();
        // Less than that is encoded at once.
        if bytes >= limits::WATCH_CHUNK {
            self.snapshot_share = Some(charge(bytes)?);
        }
        Ok(())
    }

    pub(crate) fn into_stream(self) -> impl Stream<Item = Result<Bytes, std::convert::Infallible>> + Send + 'static {
        // Each node has several idle watches. What they rarely need is boxed, and the future would hold `self` twice.
        futures::stream::unfold(Box::new(self), |mut session| async move {
            let chunk = session.next_chunk().await?;
            Some((Ok(chunk), session))
        })
    }

    /// The next bytes; `None` ends the stream. Waits only while there is nothing to send.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        if self.over {
            return None;
        }
        let mut out = Vec::new();
        if self.is_due() {
            self.finish(&mut out).await;
        }
        self.send_start(&mut out);
        let mut turn = 0;
        while out.len() < limits::WATCH_CHUNK && !self.over {
            if matches!(self.start, Start::Objects { .. }) {
                break;
            }
            // Check before every event, because a busy watch never reaches the wait below.
            if self.is_due() {
                self.finish(&mut out).await;
                break;
            }
            let crd = self.crd_state();
            if crd == CrdState::Changed || (crd == CrdState::Deleted && self.history.is_some()) {
                self.over = true;
                break;
            }
            if self.history.is_some() {
                Box::pin(self.send_past(&mut out)).await;
                continue;
            }
            let Some(watcher) = &self.watcher else { break };
            match watcher.take() {
                Next::Idle { .. } if crd == CrdState::Deleted => self.over = true,
                Next::Event(event) => {
                    self.send(event, &mut out).await;
                    turn += 1;
                    if turn % limits::WATCH_TURN == 0 {
                        tokio::task::yield_now().await;
                    }
                }
                Next::Ended => self.over = true,
                Next::Idle { revision } if clock::now() >= self.next_bookmark => {
                    self.next_bookmark = clock::now() + limits::BOOKMARK;
                    self.send_bookmark(revision, &mut out);
                }
                Next::Idle { .. } if !out.is_empty() => break,
                Next::Idle { .. } => self.wait().await,
            }
        }
        (!out.is_empty()).then(|| Bytes::from(out))
    }

    /// Sends a batch from the store's history, and switches to the cache once it can.
    async fn send_past(&mut self, out: &mut Vec<u8>) {
        let Some(history) = &mut self.history else { return };
        let next = async {
            let events = history.next().await?;
            Ok((events, history.switch_to_cache().await))
        };
        let next = tokio::select! {
            biased;
            () = self.stop.cancelled() => return,
            next = next => next,
            () = clock::sleep_until(self.ends) => return,
        };
        let goes_on = match next {
            Ok((events, goes_on)) => {
                for event in events {
                    if !self.send(Arc::new(event), out).await {
                        return;
                    }
                }
                goes_on
            }
            Err(lost) => Err(lost),
        };
        match goes_on {
            Ok(None) => (),
            Ok(watcher) => (self.watcher, self.history) = (watcher, None),
            Err(lost) => {
                self.over = true;
                if matches!(lost, Lost::TooOld) {
                    self.form.error(&too_old(self.last_sent, self.last_sent), out);
                }
            }
        }
    }

    /// Returns true if the watch must end, even with events pending.
    fn is_due(&self) -> bool {
        self.stop.is_cancelled() || clock::now() >= self.ends
    }

    /// Ends the watch with the pending events that fit, and a bookmark from which the client can resume. Unsent initial
    /// objects are dropped; the client knows that it has not seen their end.
    async fn finish(&mut self, out: &mut Vec<u8>) {
        self.over = true;
        if matches!(self.start, Start::Objects { .. }) {
            self.start = Start::Done;
            return;
        }
        for _ in 0..limits::WATCHER_EVENTS {
            match self.watcher.as_ref().map(Watcher::take) {
                Some(Next::Event(event)) if out.len() < limits::WATCH_CHUNK => {
                    if !self.send(event, out).await {
                        return;
                    }
                }
                Some(Next::Idle { revision }) => return self.send_bookmark(revision, out),
                Some(Next::Event(_) | Next::Ended) | None => return,
            }
        }
    }

    fn crd_state(&self) -> CrdState {
        let kind = &self.form.kind;
        let Some(rules) = kind.rules() else { return CrdState::Served };
        let served = self.registry.served();
        let current = served.kinds.by_resource(kind.group(), kind.version(), kind.resource());
        if current.and_then(|current| current.rules()).is_some_and(|current| Arc::ptr_eq(current, rules)) {
            return CrdState::Served;
        }

        match served.definition(kind) {
            None => CrdState::Deleted,
            Some(definition) if definition.deleting && current.is_some() => CrdState::Served,
            Some(_) => CrdState::Changed,
        }
    }

    /// Sends an event. Returns false if its conversion failed, which ends the watch. A stopping server does not wait
    /// for a webhook.
    async fn send(&mut self, event: Arc<Event>, out: &mut Vec<u8>) -> bool {
        if self.form.kind.rules().is_none() {
            self.send_event(&event, out);
            return true;
        }
        let shown = tokio::select! {
            biased;
            shown = Box::pin(self.registry.present_event(self.definition.as_ref(), &self.form.kind, event)) => Some(shown),
            () = self.stop.cancelled() => None,
        };
        match shown {
            Some(Ok(event)) => {
                self.send_event(&event, out);
                return true;
            }
            Some(Err(status)) => self.form.error(&status, out),
            None => (),
        }
        self.over = true;
        false
    }

    /// Waits for an event, the next bookmark or the end. For custom resources, it also wakes to check the CRD.
    async fn wait(&mut self) {
        let Some(watcher) = &self.watcher else { return };
        let look = match self.form.kind.rules() {
            Some(_) => clock::now() + limits::CRD_POLL,
            None => self.ends,
        };
        tokio::select! {
            biased;
            () = self.stop.cancelled() => (),
            () = watcher.ready() => (),
            () = clock::sleep_until(self.next_bookmark.min(self.ends).min(look)) => (),
        }
    }

    fn send_start(&mut self, out: &mut Vec<u8>) {
        match std::mem::replace(&mut self.start, Start::Done) {
            Start::Done => (),
            Start::Failed(status) => {
                self.form.error(&status, out);
                self.over = true;
            }
            Start::Objects { mut objects, revision, mark_end } => {
                for object in objects.by_ref() {
                    if self.list.matches(&object) {
                        self.form.event("ADDED", &object, self.first, out);
                        self.first = false;
                    }
                    if out.len() >= limits::WATCH_CHUNK {
                        self.start = Start::Objects { objects, revision, mark_end };
                        return;
                    }
                }
                self.snapshot_share = None;
                self.last_sent = revision;
                if mark_end {
                    self.form.bookmark(revision, true, out);
                }
            }
        }
    }

    fn send_event(&mut self, event: &Event, out: &mut Vec<u8>) {
        let now = event.change != Change::Deleted && self.list.matches(&event.object);
        let before = event.previous.as_ref().is_some_and(|previous| self.list.matches(previous));
        let (change, object) = match (event.change, before, now) {
            (_, false, false) => return,
            (_, false, true) => ("ADDED", Arc::clone(&event.object)),
            (_, true, true) => ("MODIFIED", Arc::clone(&event.object)),
            (Change::Deleted, true, false) => ("DELETED", Arc::clone(&event.object)),
            // The object no longer matches: send its previous state as DELETED, at the event's revision.
            (_, true, false) => match &event.previous {
                Some(previous) => ("DELETED", Arc::new(previous.deleted_at(event.revision))),
                None => return,
            },
        };
        self.form.now = crate::registry::now();
        self.form.event(change, &object, self.first, out);
        self.first = false;
        self.last_sent = event.revision;
    }

    fn send_bookmark(&mut self, revision: i64, out: &mut Vec<u8>) {
        if self.bookmarks && revision > self.last_sent {
            self.last_sent = revision;
            self.form.bookmark(revision, false, out);
        }
    }
}

#[cfg(test)]
mod tests {
    use pintle_api::kinds;
    use pintle_api::table::Include;
    use serde_json::json;

    use super::*;
    use crate::protocol::negotiate::Accepted;
    use crate::storage::watch_cache::Interest;

    /// A watch of all config maps that ends in a second, and its cache.
    fn session(stop: &CancellationToken) -> (Session, Arc<Cache>, tempfile::TempDir) {
        let dir = tempfile::tempdir().expect("directory");
        let (store, _) = pintle_store::Store::open(dir.path(), pintle_store::StoreOptions::default()).expect("store");
        let kind = kinds::by_gvk("", "v1", "ConfigMap").expect("served");
        let cache = Cache::stuck(1, Vec::new());
        let (_, watcher) = cache.watch_from_now(keys::slot(kind).expect("stored"), Interest::All);
        let accepted = Accepted::of(&http::HeaderMap::new(), false).expect("anything");
        let now = clock::now();
        let session = Session {
            registry: Registry::new(store, Arc::clone(&cache)),
            form: Form { kind: Arc::clone(kind), accepted, include: Include::default(), now: crate::registry::now() },
            definition: None,
            list: ListOptions::default(),
            start: Start::Done,
            snapshot_share: None,
            history: None,
            watcher: Some(watcher),
            bookmarks: true,
            next_bookmark: now + limits::BOOKMARK,
            ends: now + Duration::from_secs(1),
            stop: stop.clone(),
            last_sent: 1,
            first: true,
            over: false,
        };
        (session, cache, dir)
    }

    /// More events than fit in a dozen chunks.
    fn flood(cache: &Cache) {
        let kind = kinds::by_gvk("", "v1", "ConfigMap").expect("served");
        for revision in 2..1002 {
            let tree = json!({"metadata": {"namespace": "a", "name": "m"}, "data": {"text": "x".repeat(1024)}});
            cache.hear(kind, "a/m", revision, tree);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn busy_watch_ends_at_timeout() {
        let (mut session, cache, _dir) = session(&CancellationToken::new());
        flood(&cache);
        assert!(session.next_chunk().await.is_some_and(|chunk| chunk.len() >= limits::WATCH_CHUNK));
        clock::sleep(Duration::from_secs(2)).await;
        assert!(session.next_chunk().await.is_some(), "what fits at the end");
        assert!(session.next_chunk().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn busy_watch_ends_at_shutdown() {
        let stop = CancellationToken::new();
        let (mut session, cache, _dir) = session(&stop);
        flood(&cache);
        assert!(session.next_chunk().await.is_some());
        stop.cancel();
        assert!(session.next_chunk().await.is_some(), "what fits at the end");
        assert!(session.next_chunk().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn final_bookmark_does_not_skip_unsent_events() {
        let (mut session, cache, _dir) = session(&CancellationToken::new());
        let kind = kinds::by_gvk("", "v1", "ConfigMap").expect("served");
        cache.hear(kind, "a/m", 2, json!({"metadata": {"namespace": "a", "name": "m"}}));
        clock::sleep(Duration::from_secs(2)).await;
        let last = session.next_chunk().await.expect("an event");
        assert_eq!(last.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).count(), 1, "{last:?}");
        assert!(session.next_chunk().await.is_none());
    }

    #[tokio::test]
    async fn idle_watch_uses_little_memory() {
        let (session, _cache, _dir) = session(&CancellationToken::new());
        let bytes = size_of_val(&session) + size_of_val(&session.into_stream());
        assert!(bytes <= 1_536, "{bytes}");
    }
}
