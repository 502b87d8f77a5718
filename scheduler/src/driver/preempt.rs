//! Carries out preemption: sets the preemptor's nominated node, marks the victims and deletes them.
//!
//! Invariants: victims are deleted through the API, by uid and with their grace period. If any victim cannot be
//! evicted, the preemptor loses its nomination and is retried.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, Patch, Preconditions};
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::object::time_now;
use serde_json::json;

use super::Term;
use super::bind::for_all;
use crate::cycle::Misfit;
use crate::framework::{Preemption, Profile};
use crate::metrics;
use crate::plugins::{DISRUPTION_TARGET, PREEMPTED};
use crate::requests::Object;
use crate::state::{Map, PodInfo};

/// The preemption for one pod, or for each pod of a gang.
type Ways = Vec<(Arc<PodInfo>, Preemption)>;

impl Term {
    /// Records the nominations before the next cycle. If one of the pods was deleted meanwhile, none is nominated and
    /// nothing is preempted.
    pub(super) fn nominate(&self, ways: Ways) -> Ways {
        self.shared.with(|inner| {
            if ways.iter().any(|(pod, _)| inner.queue.is_gone(&pod.uid)) {
                ways.iter().for_each(|(pod, _)| inner.queue.put_back(&pod.uid));
                return Vec::new();
            }
            // A gang pod also waits for the victims of the other members on its node.
            let mut victims: Map<&str, BTreeSet<String>> = Map::default();
            for (_, way) in &ways {
                victims.entry(&way.node).or_default().extend(way.victims.iter().map(|victim| victim.uid.clone()));
            }
            ways.iter().for_each(|(pod, way)| inner.cache.nominate(pod, &way.node, victims[way.node.as_str()].clone()));
            ways
        })
    }

    /// Carries out the preemptions and then requeues their pods, which stay in flight until the victims' deletions were
    /// sent.
    pub(super) async fn preempt(&self, profile: &Profile, ways: Ways, misfit: &Misfit, message: String) {
        let pods: Vec<_> = ways.iter().map(|(pod, _)| Arc::clone(pod)).collect();
        let (ways, mut failed) = match self.agreed(profile, ways).await {
            Ok(ways) => (ways, false),
            Err(refusal) => {
                self.report_all(&pods, &format!("{message} preemption: {refusal}"), true).await;
                (Vec::new(), true)
            }
        };
        failed |= for_all(&ways, |(pod, way)| self.evict_victims(pod, way, &message)).await.contains(&false);
        let displaced = ways.iter().flat_map(|(_, way)| &way.displaced);
        let void: Vec<_> = displaced.chain(pods.iter().filter(|_| failed)).collect();
        for_all(&void, |pod| self.clear_nomination(pod)).await;
        self.shared.with(|inner| {
            let (now, plugins) = (clock::now(), misfit.rejected_by.iter().copied().collect::<Vec<_>>());
            for pod in &pods {
                match failed {
                    true => inner.queue.put_back_after_error(&pod.uid, now),
                    false => inner.queue.put_back_unschedulable(&pod.uid, &plugins, now),
                }
            }
            // A pod that lost its nomination may fit elsewhere, or preempt elsewhere.
            void.iter().for_each(|other| inner.queue.retry(&other.uid, now));
        });
    }

    /// Lets the extenders choose among the candidates and narrow their victims.
    async fn agreed(&self, profile: &Profile, ways: Ways) -> Result<Ways, String> {
        let (mut agreed, mut is_asked) = (Vec::new(), false);
        for (pod, mut way) in ways {
            let extender =
                profile.extender.as_ref().filter(|one| !way.victims.is_empty() && one.judges_preemption(&pod));
            if let Some(extender) = extender {
                let others = std::mem::take(&mut way.others);
                way = extender.choose(&self.client, &pod, [way].into_iter().chain(others).collect()).await?;
                is_asked = true;
            }
            agreed.push((pod, way));
        }
        Ok(if is_asked { self.nominate(agreed) } else { agreed })
    }

    /// Nominates the node and evicts the victims. Returns false if an eviction failed.
    async fn evict_victims(&self, pod: &PodInfo, way: &Preemption, message: &str) -> bool {
        let node = way.node.as_str();
        if !way.victims.is_empty() {
            tracing::info!(pod = %pod.key, node, victims = way.victims.len(), "preempts");
            metrics::preempted(way.victims.len());
        }
        self.report(pod, "Unschedulable", message.to_owned(), Some(Some(node))).await;
        let gone = join_all(way.victims.iter().map(|victim| self.evict(pod, victim, node))).await;
        let failed = gone.into_iter().find_map(Result::err);
        failed
            .inspect(
                |error| tracing::warn!(pod = %pod.key, node, error = %Chain(error), "preemption failed, will retry"),
            )
            .is_none()
    }

    /// Sets the victim's `DisruptionTarget` condition, and deletes it with its grace period.
    async fn evict(&self, pod: &PodInfo, victim: &Arc<PodInfo>, node: &str) -> Result<(), kube::Error> {
        let stored = Object::of::<Pod>(&self.client, &victim.key);
        if !victim.is_terminating() {
            let message = format!("{}: preempting to accommodate a higher priority pod", pod.scheduler_name());
            let condition = json!({"type": DISRUPTION_TARGET, "status": "True", "reason": PREEMPTED, "message": message,
                "lastTransitionTime": time_now(), "observedGeneration": victim.pod.metadata.generation});
            let patch = json!({"metadata": {"uid": victim.uid}, "status": {"conditions": [condition]}});
            let marked = stored.patch_status(&Patch::Strategic(&patch)).await.map(drop);
            absent_is_fine(marked, &stored, victim).await?;
            let same = Preconditions { uid: Some(victim.uid.clone()), ..Preconditions::default() };
            let params = DeleteParams { preconditions: Some(same), ..DeleteParams::default() };
            let deleted = stored.delete(&params).await.map(drop);
            absent_is_fine(deleted, &stored, victim).await?;
        }
        let message = format!("Preempted by pod {} on node {node}", pod.uid);
        self.recorder(pod).normal(victim.reference(), "Preempted", message);
        Ok(())
    }

    async fn clear_nomination(&self, pod: &PodInfo) {
        self.shared.with(|inner| inner.denominate_and_wake(pod, clock::now()));
        let patch = json!({"metadata": {"uid": pod.uid}, "status": {"nominatedNodeName": null}});
        if let Err(error) = Object::of::<Pod>(&self.client, &pod.key).patch_status(&Patch::Strategic(&patch)).await {
            tracing::debug!(pod = %pod.key, error = %Chain(&error), "cannot clear nominatedNodeName");
        }
    }
}

/// Treats a victim that is gone, or was replaced by a pod of the same name, as evicted. Only a read proves that,
/// because admission can deny a write with the same status codes.
async fn absent_is_fine(
    result: Result<(), kube::Error>,
    stored: &Object<'_>,
    victim: &PodInfo,
) -> Result<(), kube::Error> {
    if !matches!(&result, Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409 | 422)) {
        return result;
    }

    let is_gone = match stored.get::<Pod>().await {
        Ok(pod) => pod.metadata.uid.as_ref() != Some(&victim.uid),
        Err(error) => matches!(error, kube::Error::Api(status) if status.code == 404),
    };
    if is_gone { Ok(()) } else { result }
}
