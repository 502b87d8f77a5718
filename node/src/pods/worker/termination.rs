//! Decides whether the node rejects or terminates a pod.

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use pintle_client::object::reference;

use super::{Worker, nanos, pending_deadline, until_deleted};
use crate::evictions::{Cause, Eviction};
use crate::pod_spec::is_over;
use crate::pods::admission::{self, Host};
use crate::pods::observed::Observed;
use crate::pods::plan::Verdict;
use crate::pods::preemption::{self, State};
use crate::pods::start;
use crate::runtime::RuntimeError;

impl Worker {
    /// Decides whether the agent itself terminates the pod: on eviction, failed admission or `activeDeadlineSeconds`.
    pub(super) async fn decide_termination(&mut self, pod: &Pod, observed: &Observed) -> Result<(), RuntimeError> {
        if self.memory.verdict.is_some() || is_over(pod) {
            return Ok(());
        }
        let requested = self.context.evictions.take_with_cause(&self.id.uid);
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
        if let Some(arrival) = &self.admission {
            let began = |status: &PodStatus| {
                status.container_statuses.iter().flatten().any(|container| container.container_id.is_some())
            };
            if observed.sandboxes.is_empty() && !pod.status.as_ref().is_some_and(began) {
                let host = start::host(&self.context, pod, arrival.others.clone()).await?;
                self.memory.verdict = if arrival.is_confirmed {
                    let earlier_pods = arrival.earlier_pods.clone();
                    Box::pin(self.admit(pod, host, &earlier_pods)).await
                } else {
                    admission::refusal_without_server(pod, host)
                };
            }
            self.admission = None;
        }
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
