//! The scheduling loop: pops pods, runs cycles and binds, while this server leads.
//!
//! Invariants: cycles run one at a time; a bounded number of bindings and preemptions run concurrently with them. A
//! failed binding frees the node before the pod is retried. A preemptor is not retried before its victims' deletions
//! were sent.

mod attempt;
mod bind;
mod lanes;
mod panics;
mod preempt;
mod report;

use std::panic::resume_unwind;
use std::sync::Arc;

use futures::future::{FutureExt, join_all};
use pintle_base::clock;
use pintle_base::task::Outage;
use pintle_client::watchdog::Watchdog;
use pintle_client::{Clients, LeaderGate, LeaderLease, Recorder, Reflectors, progress};
use tokio_util::sync::CancellationToken;

use self::attempt::Attempts;
use self::panics::Panics;
use crate::cycle::gang::Member;
use crate::framework::{Gang, Profile};
use crate::intake::Shared;
use crate::options::Options;
use crate::state::PodInfo;
use crate::{limits, metrics, published};

pub(crate) struct Driver {
    clients: Clients,
    reflectors: Reflectors,
    /// One for each profile, in their order.
    recorders: Arc<[Recorder]>,
    shared: Shared,
    lease: LeaderLease,
    percentage: Option<u8>,
    configuration: Option<String>,
}

impl Driver {
    pub fn new(
        clients: Clients,
        reflectors: Reflectors,
        recorders: Vec<Recorder>,
        shared: Shared,
        options: &Options,
    ) -> Self {
        let percentage = Some(options.percentage_of_nodes_to_score).filter(|percentage| *percentage > 0);
        let lease = LeaderLease::new("kube-scheduler", &options.server);
        let configuration = options.configuration.as_ref().map(|given| given.without_extenders());
        Self { clients, reflectors, recorders: recorders.into(), shared, lease, percentage, configuration }
    }

    pub async fn run(self, gate: LeaderGate, stop: CancellationToken) {
        let this = Arc::new(self);
        let watchdog = Watchdog::new(Outage::SCHEDULER, "scheduling-loop");
        let lead = move |term| {
            let driver = Arc::clone(&this);
            let scheduling = watchdog.run(move || Arc::clone(&driver).lead(term).boxed());
            let this = Arc::clone(&this);
            async move {
                tokio::select! {
                    () = this.lease.hold(this.clients.fenced(term)) => (),
                    () = scheduling => (),
                }
            }
        };
        gate.run(stop, lead).await;
    }

    /// Schedules during one term.
    async fn lead(self: Arc<Self>, term: u64) {
        // That wait reports an outage of its own.
        progress::idle_while(|| true, self.reflectors.sync_for(Outage::SCHEDULER)).await;
        self.shared.with(|inner| {
            inner.cache.expire_assumed(true);
            inner.queue.restart(clock::now());
        });
        tracing::info!(term, "scheduler leads");
        let (shared, recorders) = (self.shared.clone(), Arc::clone(&self.recorders));
        let term = Term { client: self.clients.fenced(term), shared, recorders, panics: Panics::default() };
        let look = || {
            let make = self.shared.inner.lock().cache.copy();
            make()
        };
        let profiles = self.shared.profiles.all().iter().zip(&*self.recorders);
        let rebalancing = profiles.filter_map(|(profile, recorder)| {
            Some(profile.rebalance.as_ref()?.run(&term.client, recorder, profile, &look))
        });
        let publishing = published::write(&term.client, self.configuration.as_deref());
        tokio::join!(self.schedule(term.clone()), join_all(rebalancing), publishing);
    }

    async fn schedule(&self, term: Term) {
        let mut attempts = Attempts::new(term, self.percentage);
        let mut flush = clock::ticker(limits::UNSCHEDULABLE_CHECK);
        loop {
            // An idle scheduler gets here with each flush.
            progress::note();
            tokio::select! {
                biased;
                _ = flush.tick() => {
                    self.shared.with(|inner| {
                        inner.cache.expire_assumed(false);
                        inner.queue.flush_unschedulable(clock::now());
                        metrics::pending(inner.queue.counts());
                    });
                    attempts.tidy();
                }
                Some(ended) = attempts.tasks.join_next() => rethrow(ended),
                Some((lane, result)) = attempts.lanes.next_result() => attempts.advised(lane, result).await,
                pod = self.next() => {
                    attempts.begin(pod).await;
                    // Yield, so that a long run of pods does not monopolize the thread.
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    /// Returns the next pod to schedule. Cancel safe: a pod is popped only by the poll that returns it.
    async fn next(&self) -> Arc<PodInfo> {
        loop {
            let changed = self.shared.changed.notified();
            let due = {
                let mut inner = self.shared.inner.lock();
                if let Some(waiting) = inner.queue.pop(clock::now()) {
                    return waiting.pod;
                }
                inner.queue.next_due()
            };
            match due {
                Some(due) => tokio::select! {
                    () = changed => (),
                    () = clock::sleep_until(due) => (),
                },
                None => changed.await,
            }
        }
    }
}

fn rethrow(ended: Result<(), tokio::task::JoinError>) {
    match ended {
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        Ok(()) | Err(_) => (),
    }
}

/// The state shared by all attempts of one leader term. Cheap to clone.
#[derive(Clone)]
struct Term {
    client: kube::Client,
    shared: Shared,
    recorders: Arc<[Recorder]>,
    panics: Panics,
}

impl Term {
    /// Events come from the profile that the pod names.
    fn recorder(&self, pod: &PodInfo) -> &Recorder {
        let mut profiles = self.shared.profiles.all().iter();
        &self.recorders[profiles.position(|profile| profile.scheduler_name == pod.scheduler_name()).unwrap_or(0)]
    }
}

/// The subject of one attempt: a pod, or the waiting pods of a gang. All of them are in flight.
struct Unit {
    profile: Arc<Profile>,
    members: Vec<Member>,
    gang: Option<Gang>,
}

#[cfg(test)]
mod tests;
