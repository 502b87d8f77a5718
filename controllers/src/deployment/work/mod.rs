//! Executes a Deployment's plan against the API.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus, ReplicaSet};
use kube::Api;
use kube::api::{DeleteParams, PostParams, Preconditions};
use pintle_client::object::{controller_of, reference};

use super::plan::{Plan, Write};
use super::rollback::{self, Rollback};
use super::{Deployments, now_in_seconds, revision, status};
use crate::runtime::{
    Lead, ReconcileError, api, is_already_exists, is_not_found, is_terminating, message, update, update_status,
};

const TEMPLATE_MUTATED: &str = "admission changes the pod template of the ReplicaSet, so that it differs from the \
    Deployment's; let the mutating webhook or policy match Deployments or pods instead";

impl Deployments {
    pub(super) async fn execute(
        &self,
        deployment: &Arc<Deployment>,
        plan: Plan,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let mut current = (**deployment).clone();
        let namespace = current.metadata.namespace.clone().unwrap_or_default();
        let sets: Api<ReplicaSet> = Api::namespaced(lead.client.clone(), &namespace);
        let mut new_revision = None;
        // An old ReplicaSet that cannot be deleted must not block the rollout or the status.
        let mut cleanup = Ok(());
        for write in plan.writes {
            match write {
                Write::Create(set) => {
                    if !self.create(&mut current, &sets, &set, lead).await? {
                        // The plan is from a stale cache. The set's watch event requeues the Deployment.
                        return Ok(());
                    }
                }
                Write::Update { old, new } => {
                    let name = old.metadata.name.as_deref().unwrap_or_default();
                    update(&sets, &old, &new).await.map_err(api(format!("update {name}")))?;
                }
                Write::Delete(set) => {
                    let deleted = delete(&sets, &set).await;
                    cleanup = cleanup.and(deleted);
                }
                Write::Revision(number) => new_revision = Some(number),
            }
        }
        for message in plan.scaled {
            self.recorder.normal(reference(&**deployment), "ScalingReplicaSet", message);
        }
        if plan.status.is_none() && new_revision.is_none() {
            return cleanup;
        }

        let mut changed = current.clone();
        changed.status = Some(plan.status.or(changed.status).unwrap_or_default());
        if let Some(number) = new_revision {
            // The annotation goes with the status. Writing it through the main resource would increment the generation.
            let annotations = changed.metadata.annotations.get_or_insert_default();
            annotations.insert(revision::REVISION.to_owned(), number.to_string());
        }
        let written = write_through_status(&mut current, &changed, lead).await;
        written.and(cleanup)
    }

    pub(super) async fn roll_back(
        &self,
        current: &Deployment,
        planned: Rollback,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let Rollback { deployment, reason, message } = planned;
        update(&deployments(current, lead), current, &deployment).await.map_err(api("roll back"))?;

        if reason == rollback::DONE {
            self.recorder.normal(reference(&deployment), reason, message);
        } else {
            self.recorder.warning(reference(&deployment), reason, message);
        }
        Ok(())
    }

    /// Creates the newest set. Returns false if an earlier reconcile already has. If its name is taken by a set of
    /// another template, the next try uses another hash.
    async fn create(
        &self,
        current: &mut Deployment,
        sets: &Api<ReplicaSet>,
        set: &ReplicaSet,
        lead: &Lead,
    ) -> Result<bool, ReconcileError> {
        let name = set.metadata.name.as_deref().unwrap_or_default();
        let error = match sets.create(&PostParams::default(), set).await {
            Ok(_) => return Ok(true),
            Err(error) => error,
        };
        if !is_already_exists(&error) {
            if !is_terminating(&error) {
                self.report_failure(current, name, &message(&error), lead).await?;
            }
            return Err(api(format!("create {name}"))(error));
        }

        let Some(taken) = sets.get_opt(name).await.map_err(api(format!("read {name}")))? else {
            return Err(api(format!("create {name}"))(error));
        };
        if controller_of(&taken.metadata).map(|owner| owner.uid.as_str()) == current.metadata.uid.as_deref() {
            if has_template_of(&taken, current) {
                return Ok(false);
            }
            // With another hash, upstream creates sets without end, because none ever has the Deployment's template.
            if !has_template_of(&as_admitted(sets, set).await?, current) {
                self.report_failure(current, name, TEMPLATE_MUTATED, lead).await?;
                return Err(ReconcileError::Invalid(format!("create {name}: {TEMPLATE_MUTATED}")));
            }
        }

        let mut next = current.status.clone().unwrap_or_default();
        next.collision_count = Some(next.collision_count.unwrap_or(0).saturating_add(1));
        write_status(current, next, lead).await?;
        Err(api(format!("create {name}"))(error))
    }

    async fn report_failure(
        &self,
        current: &mut Deployment,
        name: &str,
        cause: &str,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let message = format!("Failed to create new replica set {name:?}: {cause}");
        self.recorder.warning(reference(&*current), status::SET_FAILED, message.clone());
        if status::progress_deadline(current).is_none() {
            return Ok(());
        }
        let mut next = current.status.clone().unwrap_or_default();
        let condition =
            status::new_condition(status::PROGRESSING, "False", status::SET_FAILED, message, now_in_seconds());
        status::set_condition(next.conditions.get_or_insert_default(), condition);
        if current.status.as_ref() == Some(&next) { Ok(()) } else { write_status(current, next, lead).await }
    }
}

fn has_template_of(set: &ReplicaSet, deployment: &Deployment) -> bool {
    deployment.spec.as_ref().is_some_and(|spec| revision::runs_template(set, &spec.template))
}

/// Returns `set` as admission would store it under a free name.
async fn as_admitted(sets: &Api<ReplicaSet>, set: &ReplicaSet) -> Result<ReplicaSet, ReconcileError> {
    let mut unnamed = set.clone();
    unnamed.metadata.generate_name = unnamed.metadata.name.take();
    let dry_run = PostParams { dry_run: true, ..PostParams::default() };
    sets.create(&dry_run, &unnamed).await.map_err(api("create a ReplicaSet in a dry run"))
}

async fn delete(sets: &Api<ReplicaSet>, set: &ReplicaSet) -> Result<(), ReconcileError> {
    let name = set.metadata.name.as_deref().unwrap_or_default();
    // Delete only the version that was planned from: the set may have been scaled up since.
    let same = Preconditions { uid: set.metadata.uid.clone(), resource_version: set.metadata.resource_version.clone() };
    match sets.delete(name, &DeleteParams { preconditions: Some(same), ..DeleteParams::background() }).await {
        Ok(_) => Ok(()),
        Err(error) if is_not_found(&error) => Ok(()),
        Err(error) => Err(api(format!("delete {name}"))(error)),
    }
}

async fn write_status(current: &mut Deployment, status: DeploymentStatus, lead: &Lead) -> Result<(), ReconcileError> {
    let changed = Deployment { status: Some(status), ..current.clone() };
    write_through_status(current, &changed, lead).await
}

async fn write_through_status(
    current: &mut Deployment,
    changed: &Deployment,
    lead: &Lead,
) -> Result<(), ReconcileError> {
    match update_status(&deployments(current, lead), current, changed).await {
        Ok(written) => *current = written,
        Err(error) if is_not_found(&error) => (),
        Err(error) => return Err(api("write the status")(error)),
    }
    Ok(())
}

fn deployments(current: &Deployment, lead: &Lead) -> Api<Deployment> {
    Api::namespaced(lead.client.clone(), current.metadata.namespace.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests;
