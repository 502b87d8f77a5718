//! Graceful termination: preStop hooks, then signals, within the pod's grace period. A shorter grace period that
//! arrives later takes effect at once.
//!
//! All containers of a pod begin to terminate together, hooks first. A sidecar's signal is delayed until the containers
//! it serves have stopped, or the grace period is over.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{BoxFuture, Shared};
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_client::object::reference;
use tokio::sync::watch;

use super::images::about;
use super::observed::{Observed, ObservedContainer};
use super::plan::StopReason;
use super::start::target;
use super::{Context, Wanted, config, hooks};
use crate::limits;
use crate::pod_spec::members::{self, Member, Role};
use crate::runtime::RuntimeError;

fn seconds(value: i64) -> Duration {
    Duration::from_secs(u64::try_from(value).unwrap_or(0))
}

/// Returns when `deadline` is reached. The deadline may move meanwhile.
async fn expired(mut deadline: watch::Receiver<Instant>) {
    loop {
        let left = deadline.borrow_and_update().saturating_duration_since(clock::now());
        tokio::select! {
            () = clock::sleep(left) => return,
            Ok(()) = deadline.changed() => (),
        }
    }
}

/// The stop of one container that was under way when its pod began to terminate.
pub(super) struct EarlierStop {
    pub(super) id: String,
    pub(super) stopping: Shared<BoxFuture<'static, ()>>,
}

/// The termination of one or more containers of a pod.
struct Ending<'a> {
    context: &'a Context,
    pod: &'a Pod,
    observed: &'a Observed,
    /// The end of the grace period.
    deadline: watch::Receiver<Instant>,
    /// Names of the containers that still run.
    running: watch::Sender<BTreeSet<String>>,
    earlier: Option<EarlierStop>,
}

impl Ending<'_> {
    /// Runs the hook, waits for the containers named in `before`, then stops this one.
    async fn stop(
        &self,
        spec: Option<&Member<'_>>,
        current: &ObservedContainer,
        before: BTreeSet<String>,
    ) -> Result<(), RuntimeError> {
        match &self.earlier {
            // It continues within the pod's grace period, so that the hook is neither cut short nor repeated.
            Some(earlier) if earlier.id == current.id => tokio::select! {
                () = earlier.stopping.clone() => (),
                () = expired(self.deadline.clone()) => (),
            },
            _ => self.pre_stop(spec, current).await,
        }

        let mut running = self.running.subscribe();
        let turn = async { running.wait_for(|running| running.is_disjoint(&before)).await.is_ok() };
        tokio::select! {
            _ = turn => (),
            () = expired(self.deadline.clone()) => (),
        }
        self.signal(&current.id).await?;
        self.running.send_modify(|running| {
            running.remove(&current.name);
        });
        Ok(())
    }

    async fn pre_stop(&self, spec: Option<&Member<'_>>, current: &ObservedContainer) {
        let hook = spec.and_then(|spec| Some((spec, spec.lifecycle.as_ref()?.pre_stop.as_ref()?)));
        let Some((spec, hook)) = hook else { return };
        let left = self.deadline.borrow().saturating_duration_since(clock::now());
        if left.is_zero() {
            return;
        }
        let target = target(self.context, self.pod, spec, self.observed.sandbox(), current.id.clone());
        let ended = tokio::select! {
            ended = hooks::run(hook, &target, left) => ended,
            () = expired(self.deadline.clone()) => match hook.sleep {
                Some(_) => return,
                None => Err("the grace period is over".to_owned()),
            },
        };
        if let Err(text) = ended {
            // A hook's output may be secret, so it goes to the node's log and not into the event.
            tracing::warn!(container = %spec.name, error = text, "preStop hook failed");
            self.context.recorder.warning(about(self.pod, spec), "FailedPreStopHook", "PreStopHook failed".to_owned());
        }
    }

    /// Stops the container within the remaining grace period.
    async fn signal(&self, id: &str) -> Result<(), RuntimeError> {
        let mut deadline = self.deadline.clone();
        let mut calls = FuturesUnordered::new();
        loop {
            let left = deadline.borrow_and_update().saturating_duration_since(clock::now());
            // A further call with a shorter timeout speeds up the stop; all calls return when the container has exited.
            calls.push(self.context.runtime.stop_container(id, left.max(limits::STOP_GRACE_MIN)));
            tokio::select! {
                Some(result) = calls.next() => return result,
                Ok(()) = deadline.changed() => (),
            }
        }
    }
}

/// Stops one container that is to be replaced.
pub async fn one(
    context: &Context,
    pod: &Pod,
    observed: &Observed,
    current: &ObservedContainer,
    why: &StopReason,
) -> Result<(), RuntimeError> {
    let spec = members::find(pod, &current.name);
    if let Some(spec) = &spec {
        let text = match why {
            StopReason::Liveness(_) => format!("Container {} failed liveness probe, will be restarted", spec.name),
            StopReason::Startup(_) => format!("Container {} failed startup probe, will be restarted", spec.name),
            StopReason::PostStartFailed => "FailedPostStartHook".to_owned(),
            StopReason::SpecChanged => format!("Container {} definition changed, will be restarted", spec.name),
            StopReason::Resized => format!("Container {} resize requires restart", spec.name),
            StopReason::RestartAll => format!("Container {} is stopped to restart all containers", spec.name),
            StopReason::Unknown => format!("Container {} is in an unknown state, will be restarted", spec.name),
        };
        context.recorder.normal(about(pod, spec), "Killing", text);
    }
    if *why == StopReason::RestartAll {
        return context.runtime.stop_container(&current.id, Duration::ZERO).await; // as the kubelet: no hook, no grace period
    }
    let (_fixed, deadline) = watch::channel(clock::now() + seconds(grace_period(pod, spec.as_ref(), why)));
    let ending = Ending { context, pod, observed, deadline, running: watch::Sender::default(), earlier: None };
    ending.stop(spec.as_ref(), current, BTreeSet::new()).await
}

/// Returns the grace period in seconds: that of the failed probe if it has one, or else the pod's.
fn grace_period(pod: &Pod, container: Option<&Member<'_>>, why: &StopReason) -> i64 {
    let probe = container.and_then(|container| match why {
        StopReason::Liveness(_) => container.liveness_probe.as_ref(),
        StopReason::Startup(_) => container.startup_probe.as_ref(),
        StopReason::PostStartFailed
        | StopReason::SpecChanged
        | StopReason::Resized
        | StopReason::RestartAll
        | StopReason::Unknown => None,
    });
    let own = probe.and_then(|probe| probe.termination_grace_period_seconds);
    own.map_or_else(|| config::grace(pod), |seconds| seconds.clamp(0, config::GRACE_MAX))
}

/// Returns the containers that must stop before `member`: for a sidecar, the app containers and all later sidecars.
fn before(pod: &Pod, member: &Member<'_>) -> BTreeSet<String> {
    if member.role != Role::Sidecar {
        return BTreeSet::new();
    }
    let later = members::init(pod).skip_while(|other| other.name != member.name).skip(1);
    let sidecars = later.filter(|other| other.role == Role::Sidecar);
    members::apps(pod).chain(sidecars).map(|other| other.name.clone()).collect()
}

/// Stops every container, then the sandbox. Uses the pod's grace period, capped at `most` seconds.
pub(super) async fn pod(
    context: &Context,
    wanted: &mut watch::Receiver<Wanted>,
    observed: &Observed,
    most: i64,
    earlier: Option<EarlierStop>,
) -> Result<(), RuntimeError> {
    let pod = Arc::clone(&wanted.borrow().pod);
    let mut grace = config::grace(&pod).min(most);
    let (moved, deadline) = watch::channel(clock::now() + seconds(grace));
    let running: Vec<&ObservedContainer> = observed.containers.iter().filter(|container| container.running()).collect();
    let names = running.iter().map(|one| one.name.clone()).collect();
    let ending = Ending { context, pod: &pod, observed, deadline, running: watch::Sender::new(names), earlier };
    let mut stopping: FuturesUnordered<_> = running
        .into_iter()
        .map(|one| {
            let ending = &ending;
            async move {
                let spec = members::find(ending.pod, &one.name);
                let before = spec.as_ref().map(|spec| before(ending.pod, spec)).unwrap_or_default();
                // An orphan has no spec.
                let about = spec.as_ref().map_or_else(
                    || ObjectReference {
                        field_path: Some(format!("spec.containers{{{}}}", one.name)),
                        ..reference(ending.pod)
                    },
                    |spec| about(ending.pod, spec),
                );
                context.recorder.normal(about, "Killing", format!("Stopping container {}", one.name));
                ending.stop(spec.as_ref(), one, before).await
            }
        })
        .collect();
    let mut failed = None;
    while !stopping.is_empty() {
        tokio::select! {
            Some(result) = stopping.next() => {
                // Continue, so that one container's failure does not cut off the others' hooks.
                if let Err(error) = result {
                    tracing::debug!(error = %Chain(&error), "container not stopped");
                    failed.get_or_insert(error);
                }
            }
            Ok(()) = wanted.changed() => {
                let newer = config::grace(&wanted.borrow_and_update().pod);
                if newer < grace {
                    grace = newer;
                    moved.send_replace(clock::now() + seconds(newer));
                }
            }
        }
    }
    if let Some(error) = failed {
        return Err(error);
    }
    for sandbox in &observed.sandboxes {
        context.runtime.stop_sandbox(&sandbox.id).await?;
    }
    Ok(())
}

/// Waits for an eviction of a pod that is already stopping, and kills its containers after the eviction's grace period.
pub async fn kill_if_evicted(context: &Context, uid: &str, observed: &Observed) -> Result<(), RuntimeError> {
    let grace = loop {
        match context.evictions.grace(uid) {
            Some(grace) => break grace,
            None => clock::sleep(limits::RELIST).await,
        }
    };
    clock::sleep(grace.max(limits::STOP_GRACE_MIN)).await;

    for container in &observed.containers {
        context.runtime.stop_container(&container.id, Duration::ZERO).await?;
    }
    for sandbox in &observed.sandboxes {
        context.runtime.stop_sandbox(&sandbox.id).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn sidecars_wait_for_the_apps_and_for_later_sidecars() {
        let pod: Pod = serde_json::from_value(json!({ "spec": {
            "initContainers": [
                { "name": "s1", "restartPolicy": "Always" }, { "name": "i" }, { "name": "s2", "restartPolicy": "Always" },
            ],
            "containers": [{ "name": "a" }, { "name": "b", "restartPolicy": "Always" }],
        } }))
        .expect("pod");
        let waits = |name: &str| {
            let member = members::find(&pod, name).expect("there");
            before(&pod, &member).into_iter().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(["s1", "s2", "a", "b", "i"].map(waits), ["a b s2", "a b", "", "", ""]);
    }

    #[test]
    fn the_grace_period_of_a_failed_probe_overrides_the_pods() {
        let pod: Pod = serde_json::from_value(json!({ "spec": { "terminationGracePeriodSeconds": 60, "containers": [{
            "name": "a",
            "livenessProbe": { "terminationGracePeriodSeconds": 5 },
            "startupProbe": { "terminationGracePeriodSeconds": i64::MAX },
        }] } }))
        .expect("pod");
        let member = members::find(&pod, "a");
        let reasons =
            [StopReason::Liveness(String::new()), StopReason::Startup(String::new()), StopReason::SpecChanged];
        assert_eq!(reasons.map(|why| grace_period(&pod, member.as_ref(), &why)), [5, config::GRACE_MAX, 60]);
    }
}
