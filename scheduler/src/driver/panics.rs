//! Confines a panic to the pods of the attempt in which it happened. They are retried after their backoff.

use std::sync::Arc;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::task::{self, Panic};
use pintle_client::failures::Failure;
use pintle_client::object::reference;

use super::Term;
use crate::limits;
use crate::state::{Map, PodInfo};

/// The message in such a pod's `PodScheduled` condition.
pub(super) const MESSAGE: &str = "the scheduler panicked on this pod; the leader's log has the cause";

/// The pods that have caused a panic recently, by UID. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Panics(Arc<Mutex<Map<String, (Instant, Failure)>>>);

impl Panics {
    pub fn record(&self, pod: &PodInfo, panic: &Panic) {
        let failure = Failure::panicked("scheduler", reference(&*pod.pod), panic);
        self.0.lock().insert(pod.uid.clone(), (clock::now(), failure));
    }

    /// Runs a step whose panic must not keep the rest of a gang from being bound or unreserved.
    pub fn catch(&self, pod: &PodInfo, step: impl FnOnce()) {
        if let Err(panic) = task::catch(step) {
            self.record(pod, &panic);
        }
    }

    pub fn expire(&self) {
        self.0.lock().retain(|_, (at, _)| at.elapsed() < limits::PANIC_REPORTED);
    }
}

impl Term {
    /// Ends an attempt that panicked: frees the nodes of its pods, and requeues them.
    pub(super) async fn abandon(&self, pods: &[Arc<PodInfo>], panic: &Panic) {
        for pod in pods {
            self.panics.record(pod, panic);
            let was_in_flight = self.shared.with(|inner| {
                let is_in_flight = inner.queue.current(&pod.uid).is_some();
                if is_in_flight {
                    inner.cache.forget(&pod.uid);
                    inner.denominate_and_wake(pod, clock::now());
                }
                is_in_flight
            });
            if was_in_flight {
                self.set_condition(pod, "SchedulerError", MESSAGE.to_owned(), Some(None)).await;
                self.put_back_after_error(pod);
            }
        }
    }
}
