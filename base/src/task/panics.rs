//! Contains panics: around the work on one object, and around a task that can start again.
//!
//! Ending the process is no remedy for a panic that a stored object causes. The next process would read the same object,
//! and the API that is needed to delete it would be down.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;

use super::Outage;
use crate::backoff::Backoff;
use crate::clock;

/// The pause before a restart. A start may list whole kinds, so it must not repeat quickly.
const RESTART_FIRST: Duration = Duration::from_secs(1);
const RESTART_MAX: Duration = Duration::from_secs(30);

/// A restarted task has recovered after this long. Periodic loops complete a round sooner.
const RECOVERED_AFTER: Duration = Duration::from_secs(60);

/// Internal. The message of a caught panic.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Panic(String);

impl Panic {
    fn of(payload: Box<dyn Any + Send>) -> Self {
        if let Some(text) = payload.downcast_ref::<&str>() {
            return Self((*text).to_owned());
        }
        Self(payload.downcast_ref::<String>().cloned().unwrap_or_else(|| "unknown panic".to_owned()))
    }
}

/// Internal. Runs `work`, and returns its panic as an error. State that it was changing may be half updated.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(work)).map_err(Panic::of)
}

/// Internal. As [`catch`], for a future.
pub async fn catch_async<F: Future>(work: F) -> Result<F::Output, Panic> {
    AssertUnwindSafe(work).catch_unwind().await.map_err(Panic::of)
}

/// Internal. Runs the future that `start` returns to its end, and starts another after each panic. From a panic until
/// the task has recovered, `component` has an [`Outage`].
pub async fn supervise<F: Future<Output = ()>>(component: &'static str, task: &str, mut start: impl FnMut() -> F) {
    let mut backoff = Backoff::new(RESTART_FIRST, RESTART_MAX);
    let mut outage = None;
    loop {
        let mut run = pin!(catch_async(start()));
        let ended = match clock::timeout(RECOVERED_AFTER, &mut run).await {
            Ok(ended) => ended,
            Err(_) => {
                outage = None;
                backoff.reset();
                run.await
            }
        };
        let Err(panic) = ended else { return };

        tracing::error!(component, task, %panic, "task panicked, will restart");
        outage.get_or_insert_with(|| Outage::begin(component, format!("the task {task} panicked")));
        clock::sleep(backoff.next_delay()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_supervised_task_restarts_and_has_an_outage_until_it_recovers() {
        let mut starts = 0;
        let task = tokio::spawn(supervise("supervised", "flaky", move || {
            starts += 1;
            async move {
                assert!(starts > 2, "planted");
                std::future::pending().await
            }
        }));

        clock::sleep(RECOVERED_AFTER / 2).await;
        assert_eq!(Outage::of("supervised"), ["the task flaky panicked"]);

        clock::sleep(RECOVERED_AFTER).await;
        assert!(Outage::of("supervised").is_empty());
        assert!(!task.is_finished());
    }
}
