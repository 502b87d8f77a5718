//! Internal. Restarts a leader's task that panics or makes no [progress](crate::progress), and reports an [`Outage`].
//!
//! Invariant: a run starts only after the previous one has ended, even that of an earlier term. An endless loop cannot
//! be cancelled, and each restart would take another thread from the API server.

use std::sync::Arc;

use futures::future::BoxFuture;
use pintle_base::clock;
use pintle_base::task::{self, Outage};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::AbortHandle;
use tokio_util::task::AbortOnDropHandle;

use crate::failures::Failure;
use crate::limits;
use crate::progress::{self, Progress};

/// The component of the [`Outage`] for a cancelled run that does not end. Readiness ignores it: the loop's cause follows
/// the leadership, and would take every server out of its load balancer.
pub const THREADS: &str = "threads";

type Start = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// Watches one task in all terms. Cheap to clone.
#[derive(Clone)]
pub struct Watchdog {
    component: &'static str,
    name: &'static str,
    progress: Arc<Progress>,
    running: Arc<Mutex<()>>,
}

impl Watchdog {
    pub fn new(component: &'static str, name: &'static str) -> Self {
        Self { component, name, progress: Arc::default(), running: Arc::default() }
    }

    /// Runs the future that `start` returns in a task of its own, until it ends. Dropping the result cancels the task.
    pub fn run(&self, start: impl Fn() -> BoxFuture<'static, ()> + Send + Sync + 'static) -> BoxFuture<'static, ()> {
        Box::pin(self.clone().watch(Arc::new(start)))
    }

    async fn watch(self, start: Start) {
        let mut run = self.spawn(Arc::clone(&start));
        let mut checks = Checks::default();
        let mut _reported = None;
        while clock::timeout(limits::PROGRESS_CHECK, &mut run.task).await.is_err() {
            match checks.record(self.progress.take_step()) {
                Verdict::Undecided => (),
                Verdict::Working => _reported = None,
                Verdict::Stalled => {
                    _reported = Some(self.report());
                    run = self.spawn(Arc::clone(&start));
                    checks = Checks::default();
                }
            }
        }
    }

    fn spawn(&self, start: Start) -> Run {
        let Self { component, name, progress, running } = self.clone();
        let start = move || {
            // A task that keeps panicking is reported as such.
            progress::note();
            start()
        };
        let spawned = tokio::spawn(progress.scope(async move {
            let _running = running.lock().await;
            task::supervise(component, name, start).await;
        }));
        Run { name, task: AbortOnDropHandle::new(spawned) }
    }

    /// Reports the stall, and the object that blocks the task's thread, if one does.
    fn report(&self) -> (Outage, Option<Failure>) {
        tracing::error!(component = self.component, task = self.name, "task makes no progress, will restart");
        let outage = Outage::begin(self.component, format!("the task {} makes no progress", self.name));
        (outage, self.progress.polled().map(|about| Failure::stuck(self.name, about)))
    }
}

/// Dropping a run cancels its task, and checks that it ends. That check outlives the term.
struct Run {
    name: &'static str,
    task: AbortOnDropHandle<()>,
}

impl Drop for Run {
    fn drop(&mut self) {
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(report_until_ended(self.name, self.task.abort_handle()));
        }
    }
}

async fn report_until_ended(name: &'static str, cancelled: AbortHandle) {
    for _ in 0..limits::TASK_STALLED_CHECKS {
        clock::sleep(limits::PROGRESS_CHECK).await;
        if cancelled.is_finished() {
            return;
        }
    }

    tracing::error!(task = name, "cancelled task still occupies a thread; restart this server");
    let _outage = Outage::begin(THREADS, format!("the cancelled task {name} does not end; restart this server"));
    while !cancelled.is_finished() {
        clock::sleep(limits::PROGRESS_CHECK).await;
    }
}

/// The checks of one run.
#[derive(Default)]
struct Checks {
    total: u32,
    since_step: u32,
}

enum Verdict {
    Undecided,
    Working,
    Stalled,
}

impl Checks {
    fn record(&mut self, has_step: bool) -> Verdict {
        self.total = self.total.saturating_add(1);
        self.since_step = if has_step { 0 } else { self.since_step + 1 };
        if self.since_step >= limits::TASK_STALLED_CHECKS {
            Verdict::Stalled
        } else if has_step && self.total >= limits::TASK_RECOVERED_CHECKS {
            Verdict::Working
        } else {
            Verdict::Undecided
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use futures::FutureExt;
    use k8s_openapi::api::core::v1::ObjectReference;

    use super::*;

    /// Starts a task whose first `stalls` runs hang, and whose next one is idle. Returns the number of runs.
    fn start(watchdog: &Watchdog, stalls: u32) -> Arc<AtomicU32> {
        let runs = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&runs);
        tokio::spawn(watchdog.run(move || {
            let is_idle = counted.fetch_add(1, Ordering::Relaxed) >= stalls;
            progress::idle_while(move || is_idle, pending::<()>()).boxed()
        }));
        runs
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_task_is_restarted_and_an_outage_until_it_works() {
        let runs = start(&Watchdog::new("stalling", "t"), 2);
        clock::sleep(Duration::from_secs(130)).await;
        for _ in 0..15 {
            assert_eq!(Outage::of("stalling"), ["the task t makes no progress"]);
            clock::sleep(Duration::from_secs(10)).await;
        }

        clock::sleep(Duration::from_secs(3600)).await;
        assert!(Outage::of("stalling").is_empty());
        assert_eq!(runs.load(Ordering::Relaxed), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn run_that_cannot_be_cancelled_gets_no_second_thread() {
        let watchdog = Watchdog::new("blocked", "t");
        let _earlier_run = watchdog.running.lock().await;
        let runs = start(&watchdog, 0);
        clock::sleep(Duration::from_secs(3600)).await;
        assert_eq!(runs.load(Ordering::Relaxed), 0);
        assert_eq!(Outage::of("blocked").len(), 1);
    }

    #[tokio::test]
    async fn stall_names_the_object_that_occupies_the_thread() {
        let watchdog = Watchdog::new("looping", "t");
        let about = serde_json::json!({"kind": "Job", "namespace": "ns", "name": "loop"});
        let about: Arc<ObjectReference> = Arc::new(serde_json::from_value(about).expect("a reference"));

        // The report is made in the middle of a poll, as it is during an endless loop.
        let attempt = progress::attempt(&about, async { watchdog.report() });
        let _reported = Arc::clone(&watchdog.progress).scope(attempt).await;
        assert!(crate::failures::current().contains(&"Job ns/loop (t)".to_owned()));
    }

    #[tokio::test(start_paused = true)]
    async fn run_that_outlives_its_term_is_reported_until_it_ends() {
        let is_reported = |name: &str| Outage::of(THREADS).concat().contains(name);
        // Nothing drives this runtime, so its task ignores the cancellation, as an endless loop does.
        let blocked = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        drop(Run { name: "endless", task: AbortOnDropHandle::new(blocked.spawn(pending::<()>())) });
        drop(Run { name: "ordinary", task: AbortOnDropHandle::new(tokio::spawn(pending::<()>())) });
        clock::sleep(Duration::from_secs(3600)).await;
        assert!(is_reported("endless"));
        assert!(!is_reported("ordinary"));

        std::thread::spawn(move || drop(blocked)).join().expect("shut down");
        clock::sleep(Duration::from_secs(12)).await;
        assert!(!is_reported("endless"));
    }

    #[tokio::test(start_paused = true)]
    async fn suspended_process_is_no_stall() {
        let runs = start(&Watchdog::new("suspended", "t"), 1);
        clock::sleep(Duration::from_secs(12)).await;
        tokio::time::advance(Duration::from_secs(3600)).await;
        clock::sleep(Duration::from_secs(12)).await;
        assert_eq!(runs.load(Ordering::Relaxed), 1);
    }
}
