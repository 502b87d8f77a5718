//! Decides whether the node rejects or terminates a pod.

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use pintle_client::object::reference;

use super::{Arrival, Worker, nanos, pending_deadline, until_deleted};
use crate::evictions::{Cause, Eviction};
use crate::manifests::is_static;
use crate::pod_spec::is_over;
use crate::pods::admission::{self, Allocation, Host};
use crate::pods::observed::Observed;
use crate::pods::plan::{self, Verdict};
use crate::pods::preemption::{self, State, pending};
use crate::pods::{deferred, start};
use crate::runtime::RuntimeError;

/// What remains to be done for a pod that arrived before a server confirmed the pod list. An outdated checkpoint must
/// neither fail a pod nor evict one (I10).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Postponed {
    /// The pod does not fit. It has no allocation while it waits.
    Admission,
    /// The static pod has started without regard to the API's pods, because reaching a server may depend on it.
    Preemption,
}

impl Worker {
    /// Decides whether the agent itself terminates the pod: on eviction, failed admission or `activeDeadlineSeconds`.
    pub(super) async fn decide_termination(&mut self, pod: &Pod, observed: &Observed) -> Result<(), RuntimeError> {
        if self.memory.verdict.is_some() || is_over(pod) {
            return Ok(());
        }
        let mut requested = self.context.evictions.take_with_cause(&self.id.uid);
        // A finished pod keeps its result, even if the API lacks it so far.
        if self.context.terminated.contains(&self.id.uid) {
            requested = None;
        }
        let eviction =
            requested.or_else(|| preemption::interrupted_eviction(pod).map(|eviction| (eviction, Cause::Node)));
        if let Some((Eviction { reason, message, grace }, cause)) = eviction {
            self.context.recorder.warning(reference(pod), reason, message.clone());
            self.memory.verdict = Some(Verdict {
                reason: reason.to_owned(),
                message,
                evicted: Some(grace),
                is_disruption: cause == Cause::Node,
                ..Verdict::default()
            });
            return Ok(());
        }
        self.resume_postponed(pod, observed).await;
        self.decide_admission(pod, observed).await?;
        if let Some(verdict) = &self.memory.verdict {
            // At once, because later pods would be rejected until the API shows this one's end.
            self.context.claims.lock().remove(&self.id.uid);
            self.context.recorder.warning(reference(pod), &verdict.reason, verdict.message.clone());
            return Ok(());
        }
        if let Some(deadline) = pending_deadline(pod, observed, &self.memory)
            && deadline <= nanos()
        {
            let message = "Pod was active on the node longer than the specified deadline".to_owned();
            self.context.recorder.normal(reference(pod), "DeadlineExceeded", message.clone());
            self.memory.verdict =
                Some(Verdict { reason: "DeadlineExceeded".to_owned(), message, ..Verdict::default() });
        }
        Ok(())
    }

    async fn resume_postponed(&mut self, pod: &Pod, observed: &Observed) {
        match self.postponed {
            Some(Postponed::Admission) => {
                // The pod arrives again, after those that were admitted meanwhile.
                let mut claims = self.context.claims.lock();
                let earlier_pods = claims.keys().filter(|uid| **uid != self.id.uid).cloned().collect();
                let others = deferred::sum(&claims, &self.id.uid);
                claims.insert(self.id.uid.clone(), Allocation::of(pod));
                self.admission = Some(Arrival { earlier_pods, others, is_confirmed: false });
            }
            Some(Postponed::Preemption) if !self.memory.is_unconfirmed => {
                self.postponed = None;
                if !plan::is_ending(pod, observed, &self.memory) {
                    Box::pin(preemption::end_overcommitment(&self.context, &self.id.uid, pod)).await;
                }
                if self.context.runtime.is_real() {
                    pending::unmark(&self.dirs).await;
                }
            }
            Some(Postponed::Preemption) | None => (),
        }
    }

    /// Admits or rejects a pod that has not run yet, or postpones the decision.
    async fn decide_admission(&mut self, pod: &Pod, observed: &Observed) -> Result<(), RuntimeError> {
        let Some(arrival) = &self.admission else { return Ok(()) };
        let began = |status: &PodStatus| {
            status.container_statuses.iter().flatten().any(|container| container.container_id.is_some())
        };

        let mut postponed = None;
        if observed.sandboxes.is_empty() && !pod.status.as_ref().is_some_and(began) {
            let host = start::host(&self.context, pod, arrival.others.clone()).await?;
            let earlier_pods = arrival.earlier_pods.clone();
            if arrival.is_confirmed || !self.memory.is_unconfirmed {
                self.memory.verdict = Box::pin(self.admit(pod, host, &earlier_pods)).await;
            } else {
                postponed = Box::pin(self.admit_without_server(pod, host, earlier_pods)).await;
            }
        }

        if is_static(pod) && self.context.runtime.is_real() {
            if postponed == Some(Postponed::Preemption) {
                pending::mark(&self.dirs).await;
            } else if pending::is_marked(&self.dirs).await {
                postponed = Some(Postponed::Preemption);
                // A server may have responded already.
                self.wake.notify_one();
            }
        }

        self.postponed = postponed;
        if postponed != Some(Postponed::Admission) {
            self.admission = None;
        }
        Ok(())
    }

    /// Sets the verdict if the pod is rejected.
    async fn admit_without_server(
        &mut self,
        pod: &Pod,
        mut host: Host,
        mut earlier_pods: Vec<String>,
    ) -> Option<Postponed> {
        if is_static(pod) {
            if admission::lack(pod, &host).is_some() {
                let static_pods = self.context.static_pods.pods.list();
                earlier_pods.retain(|uid| static_pods.iter().any(|other| other.metadata.uid.as_ref() == Some(uid)));
                host.others.amounts =
                    preemption::allocation_after_admission(&self.context, &earlier_pods).await.amounts;
            }
            self.memory.verdict = admission::refusal_without_server(pod, &host);
            return self.memory.verdict.is_none().then_some(Postponed::Preemption);
        }

        self.memory.verdict = admission::refusal_without_server(pod, &host);
        if self.memory.verdict.is_some() || admission::has_room(pod, &host) {
            return None;
        }
        host.others = preemption::allocation_after_admission(&self.context, &earlier_pods).await;
        if admission::has_room(pod, &host) {
            return None;
        }

        if self.postponed.is_none() {
            tracing::warn!("pod does not fit beside the checkpoint's other pods; it waits for room or for a server");
        }
        self.context.claims.lock().remove(&self.id.uid);
        Some(Postponed::Admission)
    }

    /// Returns why the node rejects the pod. A critical pod waits here for the pods that it preempts.
    async fn admit(&mut self, pod: &Pod, mut host: Host, earlier_pods: &[String]) -> Option<Verdict> {
        if !admission::has_room(pod, &host) {
            self.context.pod_states.record(&self.id.uid, State::Undecided, &self.wanted);
            host.others = preemption::allocation_after_admission(&self.context, earlier_pods).await;
        }

        let deferred = preemption::defer_resource_check(pod, &mut host);
        let mut refusal = admission::refusal(pod, &host);
        // The agent's copy of the node may lack labels that the scheduler has seen.
        if refusal.as_ref().is_some_and(admission::is_about_node)
            && let Some(node) = self.context.fresh_node().await
        {
            refusal = admission::refusal(pod, &Host { node: Some(node), ..host });
        }
        if refusal.is_some() {
            return refusal;
        }

        let allocatable = deferred?;
        // A pod that was deleted during the waits above needs no victims.
        if self.wanted.borrow().pod.metadata.deletion_timestamp.is_some() {
            return None;
        }
        let preempting = preemption::make_room(&self.context, &self.id.uid, pod, &allocatable);
        until_deleted(&mut self.wanted, preempting).await.flatten()
    }
}
