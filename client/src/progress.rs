//! Internal. Tells work that is slow from work that is stuck.
//!
//! Work runs in the scope of a [`Progress`]. Each API request that ends in that scope is a step, whatever its result,
//! and so is each call of [`note`]. A failing webhook or a long migration therefore never looks stuck.
//!
//! Invariant: time without a step is counted in checks, so a process that was suspended loses only one.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use pintle_base::clock;

use crate::limits;

tokio::task_local! {
    static CURRENT: Arc<Progress>;
}

/// What a task, or its work on one object, has done.
#[derive(Default)]
pub(crate) struct Progress {
    has_step: AtomicBool,
    has_failure_event: AtomicBool,
    /// The object whose [`attempt`] is being polled.
    polled: Mutex<Option<Arc<ObjectReference>>>,
    /// The task that an attempt belongs to.
    parent: Option<Arc<Progress>>,
}

impl Progress {
    pub fn scope<F: Future>(self: Arc<Self>, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// Whether there was a step since the last call.
    pub fn take_step(&self) -> bool {
        self.has_step.swap(false, Ordering::Relaxed)
    }

    pub fn polled(&self) -> Option<ObjectReference> {
        self.polled.lock().as_deref().cloned()
    }

    fn current() -> Arc<Self> {
        CURRENT.try_with(Arc::clone).unwrap_or_default()
    }

    fn step(&self) {
        self.has_step.store(true, Ordering::Relaxed);
        if let Some(parent) = &self.parent {
            parent.step();
        }
    }
}

/// Records a step of the calling work. Does nothing if that is not watched.
pub fn note() {
    let _ = CURRENT.try_with(|progress| progress.step());
}

pub(crate) fn note_failure_event() {
    let _ = CURRENT.try_with(|progress| progress.has_failure_event.store(true, Ordering::Relaxed));
}

/// Makes the steps of `work` count for the caller, although another task runs it.
pub fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
    Progress::current().scope(work)
}

/// Runs `work` without counting its steps. Periodic requests would otherwise hide that the rest of their task is stuck.
pub fn uncounted<F: Future>(work: F) -> impl Future<Output = F::Output> {
    Arc::new(Progress::default()).scope(work)
}

/// Runs `work`, which needs no steps while `is_idle` returns true. It still must not block its thread.
pub async fn idle_while<F: Future>(is_idle: impl Fn() -> bool, work: F) -> F::Output {
    let mut work = pin!(work);
    loop {
        if let Ok(output) = clock::timeout(limits::PROGRESS_CHECK, &mut work).await {
            return output;
        }
        if is_idle() {
            note();
        }
    }
}

/// An [`attempt`] that has run to its end.
pub struct Finished<T> {
    pub output: T,
    /// Whether it recorded a Warning Event with `Failed` in its reason, which is how upstream names errors.
    pub has_failure_event: bool,
}

/// Runs `work` on the object `about` for as long as it makes progress. Returns `None` if it was stuck and is dropped.
pub async fn attempt<F: Future>(about: &Arc<ObjectReference>, work: F) -> Option<Finished<F::Output>> {
    let task = Progress::current();
    let own = Arc::new(Progress { parent: Some(Arc::clone(&task)), ..Progress::default() });
    let mut work = pin!(Arc::clone(&own).scope(work));
    let mut marked = poll_fn(|context| {
        *task.polled.lock() = Some(Arc::clone(about));
        let poll = work.as_mut().poll(context);
        *task.polled.lock() = None;
        poll
    });

    let mut quiet_checks = 0;
    while quiet_checks < limits::ATTEMPT_STUCK_CHECKS {
        if let Ok(output) = clock::timeout(limits::PROGRESS_CHECK, &mut marked).await {
            task.step();
            return Some(Finished { output, has_failure_event: own.has_failure_event.load(Ordering::Relaxed) });
        }
        quiet_checks = if own.take_step() { 0 } else { quiet_checks + 1 };
    }
    None
}
