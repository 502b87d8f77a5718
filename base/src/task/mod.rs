//! Named groups of tasks. A task belongs to a group, stops by the group's token, and a panic in one is reported and
//! stops the group: a half-dead process is worse than a restarted one. Work on stored objects contains its panics
//! before they get that far: see `panics`.
//!
//! Always holds: after [`Group::stop`] returned `Ok`, no task of the group runs.

mod outage;
mod panics;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

#[doc(hidden)]
pub use outage::Outage;
#[doc(hidden)]
pub use panics::{Panic, catch, catch_async, supervise};

/// Cheap to clone; clones are the same group.
#[derive(Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

struct Inner {
    name: &'static str,
    stop: CancellationToken,
    tasks: TaskTracker,
    panicked: Mutex<Option<String>>,
    /// The group that a panic stops as well.
    dependent: Option<Arc<Inner>>,
}

impl Inner {
    fn fail(&self, panic: &str) {
        self.panicked.lock().get_or_insert_with(|| panic.to_owned());
        if let Some(dependent) = &self.dependent {
            dependent.fail(panic);
        }
        self.stop.cancel();
    }
}

/// Some tasks were still running when the stop timeout expired.
#[derive(Debug, thiserror::Error)]
#[error("{count} tasks of group {group} did not stop within {limit:?}")]
pub struct StopTimeout {
    pub group: &'static str,
    pub count: usize,
    pub limit: Duration,
}

impl Group {
    pub fn new(name: &'static str) -> Self {
        Self::with_token(name, CancellationToken::new(), None)
    }

    /// A group inside this one: stopped with it, or alone.
    pub fn child(&self, name: &'static str) -> Self {
        Self::with_token(name, self.inner.stop.child_token(), None)
    }

    /// Internal. A [`child`](Self::child) that this group cannot do without: a panic in it stops both.
    #[doc(hidden)]
    pub fn essential_child(&self, name: &'static str) -> Self {
        Self::with_token(name, self.inner.stop.child_token(), Some(Arc::clone(&self.inner)))
    }

    fn with_token(name: &'static str, stop: CancellationToken, dependent: Option<Arc<Inner>>) -> Self {
        Self { inner: Arc::new(Inner { name, stop, tasks: TaskTracker::new(), panicked: Mutex::new(None), dependent }) }
    }

    /// The token every task of the group watches.
    pub fn token(&self) -> CancellationToken {
        self.inner.stop.clone()
    }

    /// Spawns `future` under `name`. It must end soon after the group's token is cancelled.
    pub fn spawn<F>(&self, name: &'static str, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(name, Box::pin(future));
    }

    /// Not generic: tokio's task code would be compiled again for each of several hundred futures.
    fn spawn_boxed(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        let inner = Arc::clone(&self.inner);
        self.inner.tasks.spawn(async move {
            if let Err(panic) = catch_async(future).await {
                tracing::error!(group = inner.name, task = name, %panic, "task panicked");
                inner.fail(&format!("{}/{name}: {panic}", inner.name));
            }
        });
    }

    /// Spawns `future` and drops it at its next await once the group stops. For tasks with nothing to clean up.
    pub fn spawn_until_stopped<F>(&self, name: &'static str, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed_until_stopped(name, Box::pin(future));
    }

    fn spawn_boxed_until_stopped(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        let stop = self.token();
        self.spawn(name, async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => (),
                () = future => (),
            }
        });
    }

    /// Resolves when the group is cancelled, which a panic in one of its tasks does too.
    pub async fn stopping(&self) {
        self.inner.stop.cancelled().await;
    }

    /// The first panic seen, as `group/task: text`.
    pub fn panicked(&self) -> Option<String> {
        self.inner.panicked.lock().clone()
    }

    /// Cancels the token and waits for all tasks.
    ///
    /// # Errors
    /// [`StopTimeout`] if some still run after `limit`; they are left running.
    pub async fn stop(&self, limit: Duration) -> Result<(), StopTimeout> {
        self.inner.stop.cancel();
        self.inner.tasks.close();
        tokio::time::timeout(limit, self.inner.tasks.wait()).await.map_err(|_| StopTimeout {
            group: self.inner.name,
            count: self.inner.tasks.len(),
            limit,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stop_waits_for_tasks_that_watch_the_token() {
        let group = Group::new("test");
        let token = group.token();
        group.spawn("watcher", async move { token.cancelled().await });
        group.stop(Duration::from_secs(1)).await.expect("stops");
    }

    #[tokio::test(start_paused = true)]
    async fn stop_names_the_tasks_that_ignore_it() {
        let group = Group::new("test");
        group.spawn("stubborn", std::future::pending());
        let error = group.stop(Duration::from_secs(1)).await.expect_err("cannot stop");
        assert_eq!(error.count, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_stops_the_group() {
        let group = Group::new("test");
        group.spawn("broken", async { panic!("boom") });
        group.stopping().await;
        assert_eq!(group.panicked().as_deref(), Some("test/broken: boom"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_in_an_essential_child_stops_the_parent() {
        let parent = Group::new("parent");
        let child = parent.essential_child("child");
        child.spawn("broken", async { panic!("boom") });
        child.stopping().await;
        assert!(parent.token().is_cancelled());
        assert_eq!(parent.panicked().as_deref(), Some("child/broken: boom"));
    }
}
