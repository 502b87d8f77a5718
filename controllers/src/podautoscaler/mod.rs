//! The HorizontalPodAutoscaler (HPA) controller: scales workloads by metrics.
//!
//! Flow, every 15 seconds: read the target's scale and, if needed, its metrics → [`plan`] → scale → status and Events.
//!
//! Invariant: recommendations and scale events are written with the status, in an annotation, and a new leader
//! continues from there. Without the annotation it starts with the current replicas as a recommendation, so it does not
//! scale down before a whole stabilization window has passed.

mod metric;
mod pace;
mod plan;
mod reading;
mod replicas;
mod target;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use pintle_api::selector::Labels;
use pintle_base::clock;
use pintle_client::object::{reference, time_now};
use pintle_client::{Key, ObjectEvent, Recorder, SharedReflector};
use pintle_rules::pod_view::PodView;
use serde_json::json;

use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, Written, api, is_not_found, message};
use pace::{Checkpoint, History};
use plan::{Course, MetricResults, Report};
use reading::Reader;
use replicas::{Tolerance, Workload};
use target::Target;

const HISTORY_ANNOTATION: &str = "pintle.io/scaling-history";

/// Requeue delay while the cache does not show the last status write.
const CACHE_POLL: Duration = Duration::from_millis(200);

pub struct Autoscalers {
    autoscalers: SharedReflector<HorizontalPodAutoscaler>,
    pods: SharedReflector<PodView>,
    memory: Mutex<HashMap<Key, Memory>>,
    written: Written,
    recorder: Recorder,
}

/// The in-memory state of one HPA.
struct Memory {
    uid: Option<String>,
    history: History,
    /// The target's replicas, as last read or written.
    replicas: i32,
    /// The last checkpoint and its text. Encoding it again could round its times differently, and cause a write.
    encoded: Option<(Checkpoint<clock::Instant>, Option<String>)>,
    /// The selector of the pods that it counted last.
    selector: Labels,
}

impl Autoscalers {
    pub fn new(context: &Context) -> Self {
        Self {
            autoscalers: context.reflectors.of(),
            pods: context.reflectors.of(),
            memory: Mutex::default(),
            written: Written::default(),
            recorder: context.recorder("horizontal-pod-autoscaler"),
        }
    }

    /// The pods that `selector` names, if no other autoscaler counts any of them too.
    fn own_pods(&self, key: &Key, selector: &str, report: &mut Report) -> Result<(Labels, Vec<Arc<PodView>>), String> {
        let mut refuse = |event, message: String, condition: Option<&str>| {
            let reason = if event == "AmbiguousSelector" { event } else { "InvalidSelector" };
            report.warn(event, message.clone());
            report.condition(plan::ACTIVE, false, reason, condition.unwrap_or(&message));
            message
        };
        if selector.is_empty() {
            let condition = "the HPA target's scale is missing a selector";
            return Err(refuse("SelectorRequired", "selector is required".to_owned(), Some(condition)));
        }
        let labels = Labels::parse(selector).map_err(|why| {
            let message = format!("couldn't convert selector into a corresponding internal selector object: {why}");
            refuse("InvalidSelector", message, None)
        })?;
        let mut pods = self.pods.in_namespace(&key.namespace);
        pods.retain(|pod| selects(&labels, pod));
        let mut memory = self.memory.lock();
        if let Some(own) = memory.get_mut(key) {
            own.selector = labels.clone();
        }
        let others = memory.iter().filter(|(other, _)| other.namespace == key.namespace);
        let counting = others.filter(|(_, other)| pods.iter().any(|pod| selects(&other.selector, pod)));
        let mut counting: Vec<String> = counting.map(|(other, _)| other.to_string()).collect();
        drop(memory);
        if counting.len() > 1 {
            counting.sort_unstable();
            let all = counting[..2].join(" ");
            let message = format!("pods by selector {selector} are controlled by more than one HPA (e.g. [{all}])");
            return Err(refuse("AmbiguousSelector", message, None));
        }
        Ok((labels, pods))
    }

    /// Reads and evaluates the metrics of `autoscaler` for `target`.
    async fn evaluate(
        &self,
        key: &Key,
        autoscaler: &HorizontalPodAutoscaler,
        target: &Target,
        report: &mut Report,
        lead: &Lead,
    ) -> MetricResults {
        let (selector, pods) = self.own_pods(key, target.selector(), report)?;
        let reader = Reader { client: &lead.client, namespace: &key.namespace, selector: &selector };
        let metrics = plan::metrics(&autoscaler.spec);
        let readings = join_all(metrics.iter().map(|metric| in_time(reader.read(metric)))).await;
        let workload = Workload {
            wanted: target.wanted(),
            current: target.current(),
            pods: &pods,
            tolerance: Tolerance::of(&autoscaler.spec),
            now: time_now().0,
        };
        let evaluated = metrics.iter().zip(readings);
        Ok(evaluated.map(|(metric, reading)| metric::evaluate(metric, reading, &workload, &key.namespace)).collect())
    }

    async fn scale(&self, key: &Key, autoscaler: &HorizontalPodAutoscaler, report: &mut Report, lead: &Lead) {
        let spec = &autoscaler.spec;
        let found = in_time(Target::find(&lead.client, &key.namespace, &spec.scale_target_ref)).await;
        let mut target = match found {
            Ok(target) => target,
            Err(why) => return report.no_scale(&why),
        };
        report.has_scale();
        let replicas = target.wanted();
        self.remember(key, autoscaler, replicas);
        let evaluated = match report.course(spec, replicas) {
            Course::Metrics => self.evaluate(key, autoscaler, &target, report, lead).await,
            Course::Rest | Course::Bound(..) => Ok(Vec::new()),
        };
        let resize = {
            let mut memory = self.memory.lock();
            let Some(own) = memory.get_mut(key) else { return };
            plan::plan(spec, replicas, evaluated, &mut own.history, clock::now(), report)
        };
        let Some(resize) = resize else { return };
        if resize.to == 0 {
            // Store the condition first. Without it, the next leader would take the workload for paused by a user.
            let mut intent = report.clone();
            intent.notes.clear();
            intent.set_scaled_to_zero(true);
            if let Err(error) = self.write_status(key, autoscaler, intent, lead).await {
                return report.not_scaled(&resize, &pintle_base::error::Chain(&error).to_string());
            }
        }
        match in_time(target.resize(resize.to)).await {
            Ok(()) => {
                report.scaled(&resize);
                if let Some(own) = self.memory.lock().get_mut(key) {
                    own.history.note(replicas, resize.to, clock::now());
                    own.replicas = resize.to;
                }
            }
            Err(why) => report.not_scaled(&resize, &why),
        }
    }

    fn remember(&self, key: &Key, autoscaler: &HorizontalPodAutoscaler, replicas: i32) {
        let uid = &autoscaler.metadata.uid;
        let mut memory = self.memory.lock();
        if let Some(own) = memory.get_mut(key).filter(|own| own.uid == *uid) {
            own.replicas = replicas;
            return;
        }

        let now = clock::now();
        let restored = stored_history(autoscaler)
            .and_then(|text| History::restore(text, uid.as_deref()?, replicas, now, clock::unix_seconds()));
        let mut history = restored.unwrap_or_else(|| History::new(replicas, now));
        if autoscaler.spec.behavior.is_none() {
            // Such an HPA scales up to its highest recent recommendation. The latest stored one may be of any age: the
            // metrics may have failed since, the target may have been paused, or the cluster restored.
            history.cap(replicas);
        }
        let own = Memory { uid: uid.clone(), history, replicas, encoded: None, selector: Labels::nothing() };
        memory.insert(key.clone(), own);
    }

    /// The value that [`HISTORY_ANNOTATION`] should have.
    fn history_to_store(&self, key: &Key, autoscaler: &HorizontalPodAutoscaler) -> Option<String> {
        let mut memory = self.memory.lock();
        let Some(own) = memory.get_mut(key).filter(|own| own.uid == autoscaler.metadata.uid) else {
            return stored_history(autoscaler).map(str::to_owned);
        };
        let checkpoint = own.history.checkpoint(own.uid.as_deref()?, own.replicas);
        if let Some((last, text)) = &own.encoded
            && *last == checkpoint
        {
            return text.clone();
        }

        let text = checkpoint.encode(clock::now(), clock::unix_seconds());
        own.encoded = Some((checkpoint, text.clone()));
        text
    }

    /// Records the events and writes the status, if it says anything new.
    async fn write_status(
        &self,
        key: &Key,
        autoscaler: &HorizontalPodAutoscaler,
        report: Report,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        for note in report.notes {
            let about = reference(autoscaler);
            if note.warning {
                self.recorder.warning(about, note.reason, note.message);
            } else {
                self.recorder.normal(about, note.reason, note.message);
            }
        }
        let status = report.status;
        let history = self.history_to_store(key, autoscaler);
        let is_stored = autoscaler.status.as_ref() == Some(&status) && stored_history(autoscaler) == history.as_deref();
        if is_stored && !self.written.is_ahead_of(&autoscaler.metadata) {
            return Ok(());
        }
        let metadata = json!({"uid": autoscaler.metadata.uid, "annotations": {HISTORY_ANNOTATION: history}});
        // Only this controller writes the status, so a patch loses nothing and needs no retry when the object changes.
        let patch = json!({"metadata": metadata, "status": {
            "conditions": status.conditions, "currentMetrics": status.current_metrics,
            "currentReplicas": status.current_replicas, "desiredReplicas": status.desired_replicas,
            "lastScaleTime": status.last_scale_time, "observedGeneration": status.observed_generation,
        }});
        let stored: Api<HorizontalPodAutoscaler> = Api::namespaced(lead.client.clone(), &key.namespace);
        match stored.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(error) if !is_not_found(&error) => {
                self.recorder.warning(reference(autoscaler), "FailedUpdateStatus", message(&error));
                Err(api("write the status of an autoscaler")(error))
            }
            Err(_) => Ok(()),
            Ok(stored) => {
                self.written.note(&stored.metadata);
                Ok(())
            }
        }
    }
}

fn stored_history(autoscaler: &HorizontalPodAutoscaler) -> Option<&str> {
    autoscaler.metadata.annotations.as_ref()?.get(HISTORY_ANNOTATION).map(String::as_str)
}

/// Applies the request timeout, so that a stalled server does not block the other HPAs.
async fn in_time<T>(request: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let result = clock::timeout(limits::AUTOSCALER_REQUEST_TIMEOUT, request).await;
    result.unwrap_or_else(|_| Err(format!("no response within {} s", limits::AUTOSCALER_REQUEST_TIMEOUT.as_secs())))
}

fn selects(selector: &Labels, pod: &PodView) -> bool {
    let labels = pod.metadata.labels.as_ref();
    selector.holds_for(|key| labels.and_then(|labels| labels.get(key)).map(String::as_str))
}

impl Controller for Autoscalers {
    const NAME: &'static str = "horizontal-pod-autoscaler-controller";

    fn watch(&self, intake: &Intake) {
        let intake = intake.clone();
        self.autoscalers.on_event(move |event| match event {
            // Only a new spec counts at once. Each status write would otherwise cause another sync.
            ObjectEvent::Updated { old, new } if old.spec == new.spec => (),
            ObjectEvent::Added(autoscaler)
            | ObjectEvent::Deleted(autoscaler)
            | ObjectEvent::Updated { new: autoscaler, .. } => {
                intake.add(Key::of(&autoscaler.metadata));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.autoscalers.keys()
    }

    fn begin(&self) {
        self.memory.lock().clear();
        self.written.clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(autoscaler) = self.autoscalers.get(key) else {
            self.memory.lock().remove(key);
            self.written.forget(key);
            return Ok(Outcome::Done);
        };
        // The next status is derived from the last one.
        if self.written.is_ahead_of(&autoscaler.metadata) {
            return Ok(Outcome::After(CACHE_POLL));
        }
        let mut report = Report::new(&autoscaler, time_now().0);
        self.scale(key, &autoscaler, &mut report, lead).await;
        if let Err(error) = self.write_status(key, &autoscaler, report, lead).await {
            tracing::debug!(autoscaler = %key, error = %pintle_base::error::Chain(&error), "status not written");
        }
        Ok(Outcome::After(limits::AUTOSCALER_PERIOD))
    }
}

#[cfg(test)]
mod tests;
