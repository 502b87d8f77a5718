//! The PodDisruptionBudget (PDB) controller: counts the pods that a PDB selects, and writes to its status how many may
//! be disrupted.
//!
//! Flow: events of PDBs and pods → [`plan`] → PDB status → evictions decrement it (`pods/eviction`) → the pod's
//! deletion triggers the next reconcile.
//!
//! Invariants: the status is written with the resourceVersion that it was computed from, so a concurrent eviction is
//! never forgotten. A PDB whose pods cannot be counted allows no disruption.

pub mod plan;
mod scale;
mod stale;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::Api;
use pintle_base::error::Chain;
use pintle_client::object::{reference, time_now};
use pintle_client::{Key, LabelQuery, ObjectEvent, Recorder, SharedReflector};
use pintle_rules::pod_view::PodView;

pub use stale::StaleTargets;

use crate::endpoints::Membership;
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_not_found, update_status};
use scale::Scales;

pub struct Disruptions {
    budgets: SharedReflector<PodDisruptionBudget>,
    pods: SharedReflector<PodView>,
    members: Membership,
    scales: Scales,
    recorder: Recorder,
}

impl Disruptions {
    pub(crate) fn with(context: &Context, members: Membership) -> Self {
        Self {
            budgets: context.reflectors.of(),
            // With another cache, an event could start a count before the index has the change.
            pods: members.pods().clone(),
            members,
            scales: Scales::new(context),
            recorder: context.recorder("controllermanager"),
        }
    }

    /// The pods that `budget` protects.
    fn protected(&self, budget: &PodDisruptionBudget) -> Result<Vec<Arc<PodView>>, ReconcileError> {
        let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        let query = LabelQuery::compile(selector).map_err(|error| ReconcileError::Invalid(error.to_string()))?;
        let namespace = budget.metadata.namespace.as_deref().unwrap_or_default();
        // Look the pods up by one required label, to avoid scanning the namespace.
        let label = selector.and_then(|selector| selector.match_labels.as_ref()?.first_key_value());
        let mut pods = match label {
            Some((key, value)) => self.members.pods_with(namespace, key, value),
            None => self.pods.in_namespace(namespace),
        };
        pods.retain(|pod| query.matches(pod.metadata.labels.as_ref()));
        Ok(pods)
    }

    /// How many pods there should be, and how many of them must stay.
    async fn demand(
        &self,
        budget: &PodDisruptionBudget,
        pods: &[Arc<PodView>],
        lead: &Lead,
    ) -> Result<plan::Demand, ReconcileError> {
        let spec = budget.spec.clone().unwrap_or_default();
        let Some(rule) = plan::Rule::of(&spec) else { return Ok(plan::Demand::default()) };
        let expected = if rule.needs_scale() {
            let found = self.scales.of_all(pods, lead).await?;
            if found.unmanaged {
                self.recorder.warning(reference(budget), "UnmanagedPods", unmanaged(spec.selector.as_ref()));
            }
            found.wanted
        } else {
            i32::try_from(pods.len()).unwrap_or(i32::MAX)
        };
        rule.demand(expected).map_err(ReconcileError::Invalid)
    }

    async fn count(&self, budget: &PodDisruptionBudget, lead: &Lead) -> Result<plan::Recount, ReconcileError> {
        let pods = self.protected(budget)?;
        if pods.is_empty() {
            self.recorder.normal(reference(budget), "NoPods", "No matching pods found");
        }
        let demand = self.demand(budget, &pods, lead).await.inspect_err(|error| {
            let message = format!("Failed to calculate the number of expected pods: {}", Chain(error));
            self.recorder.warning(reference(budget), "CalculateExpectedPodCountFailed", message);
        })?;
        let count = plan::recount(budget, &pods, demand, time_now().0);
        for pod in &count.stayed {
            let key = Key::of(&budget.metadata);
            let message = format!("Pod was expected by PDB {key} to be deleted but it wasn't");
            self.recorder.warning(reference(&**pod), "NotDeleted", message);
        }
        Ok(count)
    }

    /// Records an Event for each pod that cannot be evicted because several PDBs select it.
    fn report_overlaps(&self, budget: &PodDisruptionBudget) {
        let namespace = budget.metadata.namespace.as_deref().unwrap_or_default();
        if self.budgets.in_namespace(namespace).len() < 2 {
            return;
        }
        for pod in self.protected(budget).unwrap_or_default() {
            let names: Vec<String> = budgets_of(&self.budgets, &pod).into_iter().map(|key| key.name).collect();
            if names.len() > 1 {
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                let names = names.join(", ");
                let message = format!(
                    "Pod {namespace:?}/{name:?} matches multiple PodDisruptionBudgets: {names}. It cannot be evicted."
                );
                self.recorder.warning(reference(&*pod), "MultiplePodDisruptionBudgets", message);
            }
        }
    }
}

fn unmanaged(selector: Option<&LabelSelector>) -> String {
    let selector = serde_json::to_string(&selector).unwrap_or_default();
    format!(
        "Pods selected by this PodDisruptionBudget (selector: {selector}) were found to be unmanaged. As a result, the status \
         of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods please \
         set \".spec.minAvailable\" field of the PDB to an integer value."
    )
}

/// The keys of the budgets that protect `pod`.
fn budgets_of(budgets: &SharedReflector<PodDisruptionBudget>, pod: &PodView) -> Vec<Key> {
    let protects = |budget: &Arc<PodDisruptionBudget>| {
        let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        LabelQuery::compile(selector).is_ok_and(|query| query.matches(pod.metadata.labels.as_ref()))
    };
    let here = budgets.in_namespace(pod.metadata.namespace.as_deref().unwrap_or_default());
    here.iter().filter(|budget| protects(budget)).map(|budget| Key::of(&budget.metadata)).collect()
}

impl Controller for Disruptions {
    const NAME: &'static str = "disruption";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.budgets);
        let (budgets, intake) = (self.budgets.clone(), intake.clone());
        // Every update counts, as upstream: nothing else makes a PDB notice that its workload was scaled.
        self.pods.on_event(move |event| {
            let mut keys = match event {
                ObjectEvent::Updated { old, new } if old.metadata.labels != new.metadata.labels => {
                    budgets_of(&budgets, old)
                }
                _ => Vec::new(),
            };
            keys.extend(budgets_of(&budgets, event.object()));
            for key in keys {
                let size = budgets.get(&key).and_then(|budget| budget.status.as_ref()?.expected_pods);
                intake.add_after(key, pause(size.unwrap_or(0)));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.budgets.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(budget) = self.budgets.get(key) else { return Ok(Outcome::Done) };
        let (status, again) = match self.count(&budget, lead).await {
            Ok(count) => (count.status, count.again),
            Err(error) => {
                tracing::debug!(budget = %key, error = %Chain(&error), "cannot count the PDB's pods; no disruption is allowed");
                (Some(plan::failed(&budget, &Chain(&error).to_string(), time_now())), Some(limits::DISRUPTION_RETRY))
            }
        };
        if let Some(status) = status.filter(|status| budget.status.as_ref() != Some(status)) {
            self.report_overlaps(&budget);
            write(&budget, status, lead).await?;
        }
        Ok(again.map_or(Outcome::Done, Outcome::After))
    }
}

/// The batching delay for pod changes of a PDB that expects `size` pods.
fn pause(size: i32) -> Duration {
    limits::REPLICAS_PAUSE.saturating_mul(u32::try_from(size).unwrap_or(0)).min(limits::REPLICAS_PAUSE_MAX)
}

/// Writes the status with the resourceVersion of `budget`, so that it conflicts with any eviction since then.
async fn write(
    budget: &PodDisruptionBudget,
    status: PodDisruptionBudgetStatus,
    lead: &Lead,
) -> Result<(), ReconcileError> {
    let key = Key::of(&budget.metadata);
    let changed = PodDisruptionBudget { status: Some(status), ..budget.clone() };
    let stored: Api<PodDisruptionBudget> = Api::namespaced(lead.client.clone(), &key.namespace);
    match update_status(&stored, budget, &changed).await {
        Err(error) if !is_not_found(&error) => Err(api("write the status of a disruption budget")(error)),
        _ => Ok(()),
    }
}

/// Pods whose disruption was granted, and when.
type Disrupted = BTreeMap<String, k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>;

#[cfg(test)]
mod tests;
