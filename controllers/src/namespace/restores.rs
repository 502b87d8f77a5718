//! Shows an unfinished restore of a namespace in its condition `RestoreIncomplete`, and as Events.
//!
//! The restore waits for the reason `ControllersPaused` before it writes objects. The condition comes from the cache
//! that the paused controllers read, so it proves that they know of the pause.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_client::object::{reference, time_now};
use pintle_client::{Key, Recorder, SharedReflector};
use serde_json::json;

use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_not_found, paused_until};

/// The annotation of a Namespace with the moment to which an unfinished restore returns it.
const RESTORING_TO: &str = "pintle.io/restoring-to";
const CONDITION: &str = "RestoreIncomplete";

pub(crate) struct Restores {
    namespaces: SharedReflector<Namespace>,
    recorder: Recorder,
}

impl Restores {
    pub(crate) fn new(context: &Context) -> Self {
        Self { namespaces: context.reflectors.of(), recorder: context.recorder(Self::NAME) }
    }
}

impl Controller for Restores {
    const NAME: &'static str = "namespace-restore";
    const RETRY_LONGEST: Duration = limits::RETRY_AWAITED;

    fn watch(&self, intake: &Intake) {
        intake.every(&self.namespaces);
    }

    fn all(&self) -> Vec<Key> {
        self.namespaces.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(namespace) = self.namespaces.get(key) else { return Ok(Outcome::Done) };
        let now = time_now();
        let wanted = describe(&namespace, now.0);

        let mut conditions = namespace.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
        let shown =
            conditions.iter().position(|condition| condition.type_ == CONDITION).map(|at| conditions.remove(at));
        let since = shown.as_ref().and_then(|shown| shown.last_transition_time.clone()).unwrap_or_else(|| now.clone());
        let shown = shown.map(|shown| (shown.reason.unwrap_or_default(), shown.message.unwrap_or_default()));

        if shown != wanted {
            conditions.extend(wanted.clone().map(|(reason, message)| NamespaceCondition {
                type_: CONDITION.to_owned(),
                status: "True".to_owned(),
                reason: Some(reason),
                message: Some(message),
                last_transition_time: Some(since.clone()),
            }));
            write_conditions(&namespace, &conditions, lead).await?;
        }

        let Some((_, message)) = wanted else { return Ok(Outcome::Done) };
        if now.0.duration_since(since.0).unsigned_abs() >= limits::RESTORE_REMINDER {
            self.recorder.warning(reference(&*namespace), CONDITION, message);
        }
        Ok(Outcome::After(limits::RESTORE_REMINDER))
    }
}

/// The reason and the message of the condition, or `None` if the namespace should have none.
fn describe(namespace: &Namespace, now: Timestamp) -> Option<(String, String)> {
    let name = namespace.metadata.name.as_deref()?;
    let moment = namespace.metadata.annotations.as_ref()?.get(RESTORING_TO)?;

    let (reason, state) = match paused_until(namespace, now) {
        Some(until) => ("ControllersPaused", format!("Its controllers are paused until {until:.0}.")),
        None => ("ControllersRunning", "Objects may be missing.".to_owned()),
    };
    let message = format!(
        "A restore of this namespace has not finished. {state} If the restore no longer runs, continue it with: \
         pintle restore --namespace {name} --to {moment}"
    );
    Some((reason.to_owned(), message))
}

async fn write_conditions(
    namespace: &Namespace,
    conditions: &[NamespaceCondition],
    lead: &Lead,
) -> Result<(), ReconcileError> {
    let name = namespace.metadata.name.as_deref().unwrap_or_default();
    let metadata = json!({"resourceVersion": namespace.metadata.resource_version});
    let patch = Patch::Merge(json!({"metadata": metadata, "status": {"conditions": conditions}}));

    let stored: Api<Namespace> = Api::all(lead.client.clone());
    match stored.patch_status(name, &PatchParams::default(), &patch).await {
        Err(error) if !is_not_found(&error) => Err(api("write the namespace's conditions")(error)),
        _ => Ok(()),
    }
}
