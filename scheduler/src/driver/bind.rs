//! The binding cycle: takes an assumed pod and binds it, or returns it to the queue.
//!
//! Invariants: no pod of a gang is bound before Permit and PreBind have succeeded for all of them. A pod that is not
//! bound releases everything that it reserved.

use futures::{StreamExt, stream};
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_base::task;
use pintle_client::object::reference;

use super::{Term, panics};
use crate::cycle::gang::Assignment;
use crate::cycle::unreserve;
use crate::framework::{BindError, Change, ClusterEvent, Permission, Permit, Profile, Reasons};
use crate::limits;
use crate::metrics::{self, Outcome};

/// Runs `work` for each of `items`, a bounded number at once; the results come in their order.
pub(super) async fn for_all<'a, T, F: Future>(items: &'a [T], work: impl Fn(&'a T) -> F) -> Vec<F::Output> {
    stream::iter(0..items.len()).map(|at| work(&items[at])).buffered(limits::GANG_WRITES).collect().await
}

impl Term {
    /// Binds one pod, or the pods of a gang. True if all are bound.
    pub(super) async fn bind(&self, profile: &Profile, assignments: Vec<Assignment>, started: Instant) -> bool {
        let prepared =
            for_all(&assignments, |assignment| self.contained(assignment, self.prepare(profile, assignment))).await;
        let failed = prepared.into_iter().find_map(Result::err);
        let settle = async |assignment: &Assignment| {
            let bound = match &failed {
                None => self.contained(assignment, self.write(profile, assignment)).await.map_err(Some),
                Some(_) => Err(None),
            };
            match bound.as_ref().err().and_then(|own| own.as_ref().or(failed.as_ref())) {
                None => self.confirm(profile, assignment),
                Some(error) => self.give_up(profile, assignment, error).await,
            }
            metrics::attempted(
                profile,
                if bound.is_ok() { Outcome::Scheduled } else { Outcome::Error },
                started.elapsed(),
            );
            bound.is_ok()
        };
        !for_all(&assignments, &settle).await.contains(&false)
    }

    /// Turns a panic of `step` into an error, so that the pod's reservations are released.
    async fn contained(
        &self,
        assignment: &Assignment,
        step: impl Future<Output = Result<(), BindError>>,
    ) -> Result<(), BindError> {
        task::catch_async(step).await.unwrap_or_else(|panic| {
            self.panics.record(&assignment.pod, &panic);
            Err(BindError::Refused { plugin: "Bind", reasons: panics::MESSAGE.to_owned() })
        })
    }

    async fn prepare(&self, profile: &Profile, assignment: &Assignment) -> Result<(), BindError> {
        for plugin in &profile.permit {
            let refused = |reasons: Reasons| BindError::Refused { plugin: plugin.name(), reasons: reasons.join(", ") };
            permitted(&**plugin, assignment).await.map_err(refused)?;
        }
        for plugin in &profile.pre_bind {
            plugin.pre_bind(&self.client, &assignment.state, &assignment.pod, &assignment.placement.node).await?;
        }
        Ok(())
    }

    async fn write(&self, profile: &Profile, assignment: &Assignment) -> Result<(), BindError> {
        for plugin in &profile.bind {
            if plugin.bind(&self.client, &assignment.state, &assignment.pod, &assignment.placement.node).await? {
                return Ok(());
            }
        }
        Err(BindError::Refused { plugin: "Bind", reasons: "no plugin binds this pod".to_owned() })
    }

    fn confirm(&self, profile: &Profile, Assignment { pod, placement, .. }: &Assignment) {
        let attempts = {
            let mut inner = self.shared.inner.lock();
            inner.cache.bound(&pod.uid);
            inner.queue.finish(&pod.uid)
        };
        metrics::bound(pod, attempts);
        self.panics.catch(pod, || profile.post_bind.iter().for_each(|plugin| plugin.post_bind(pod, &placement.node)));
        let message = format!("Successfully assigned {} to {}", pod.key, placement.node);
        self.recorder(pod).normal(reference(&*pod.pod), "Scheduled", message);
    }

    /// Handles a binding that failed, as far as is known: frees the node and retries after a backoff.
    ///
    /// If the pod was bound after all, the watch reports it, and the API refuses to bind it a second time.
    async fn give_up(&self, profile: &Profile, Assignment { pod, placement, state }: &Assignment, error: &BindError) {
        let node = placement.node.as_str();
        self.panics.catch(pod, || unreserve(profile, state, pod, node));
        self.shared.with(|inner| {
            let now = clock::now();
            inner.cache.forget(&pod.uid);
            match error {
                _ if is_gone(error) => _ = inner.queue.finish(&pod.uid),
                // Not for gang pods: they would keep waking each other with the capacity that each releases.
                BindError::Unready { plugin, .. } if pod.group().is_none() => {
                    inner.queue.put_back_unschedulable(&pod.uid, &[plugin], now)
                }
                _ => inner.queue.put_back_after_error(&pod.uid, now),
            }
            // Other pods may have been rejected because of the capacity that it held.
            let node = inner.cache.node(node).map(|node| &**node);
            inner.queue.on_change(&Change { event: ClusterEvent::POD_GONE, node, pod: Some(pod) }, now);
        });
        match error {
            _ if is_gone(error) => (),
            BindError::Unready { reasons, .. } => self.set_condition(pod, "Unschedulable", reasons.clone(), None).await,
            _ => {
                tracing::warn!(pod = %pod.key, node, error = %Chain(error), "pod not bound, will retry");
                let message = Chain(error).to_string();
                self.report(pod, "SchedulerError", message, None).await;
            }
        }
    }
}

/// Polls a Permit plugin until it allows, denies or times out.
async fn permitted(plugin: &dyn Permit, assignment: &Assignment) -> Result<(), Reasons> {
    let started = clock::now();
    loop {
        match plugin.permit(&assignment.state, &assignment.pod, &assignment.placement.node) {
            Permission::Granted => return Ok(()),
            Permission::Denied(rejection) => return Err(rejection.reasons),
            Permission::Wait(limit) if started.elapsed() >= limit => return Err(["timed out waiting".into()].into()),
            Permission::Wait(_) => clock::sleep(limits::PERMIT_PAUSE).await,
        }
    }
}

/// True if there is no pod to bind any more.
fn is_gone(error: &BindError) -> bool {
    matches!(error, BindError::Api { source, .. } if matches!(&**source, kube::Error::Api(status) if status.code == 404))
}
