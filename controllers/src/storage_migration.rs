//! StorageVersionMigrations: rewrites every object of a resource, so that it is stored in the current storage version
//! and with the current encryption key.
//!
//! Flow: Running → an empty patch of each object → for a CRD, trim `status.storedVersions` → Succeeded.
//!
//! Invariants: the API server rewrites only objects that need it, so an interrupted migration simply starts again.
//! `storedVersions` is trimmed only if the CRD is unchanged since the start of the pass.

use std::time::Duration;

use kube::api::{DynamicObject, ListParams, Patch, PatchParams};
use kube::core::{GroupVersionKind, PartialObjectMeta};
use kube::discovery::ApiResource;
use kube::{Api, ResourceExt};
use pintle_client::json::Lenient;
use pintle_client::object::time_now;
use pintle_client::{Key, SharedReflector};
use pintle_rules::promoted::StorageVersionMigration;
use serde_json::{Value, json};

use crate::runtime::{
    Context, Controller, Intake, Kinds, Lead, Outcome, ReconcileError, api, is_not_found, message, pods,
};

/// How long a migration waits for its resource, whose CRD may have been applied together with it.
const DISCOVERY_WAIT: Duration = Duration::from_mins(1);
const DISCOVERY_RETRY: Duration = Duration::from_secs(2);
const PAGE: u32 = 500;
/// The condition of a CRD whose objects are being migrated.
const MIGRATING: &str = "StorageMigrating";

pub(crate) struct Migrations {
    migrations: SharedReflector<StorageVersionMigration>,
}

impl Migrations {
    pub(crate) fn new(context: &Context) -> Self {
        Self { migrations: context.reflectors.of() }
    }
}

impl Controller for Migrations {
    const NAME: &'static str = "storage-version-migrator";
    const WORKERS: usize = 2;

    fn watch(&self, intake: &Intake) {
        intake.every(&self.migrations);
    }

    fn all(&self) -> Vec<Key> {
        self.migrations.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(migration) = self.migrations.get(key) else { return Ok(Outcome::Done) };
        let Some(wanted) = migration.spec.as_ref().map(|spec| &spec.resource) else { return Ok(Outcome::Done) };
        if is(&migration, "Succeeded") || is(&migration, "Failed") {
            return Ok(Outcome::Done);
        }
        let kinds = Kinds::discover(&lead.client).await.map_err(api("discover resources"))?;
        let found = kinds.resources.into_iter().find(|(resource, can)| {
            (&resource.group, &resource.plural) == (&wanted.group, &wanted.resource)
                && ["list", "patch"].iter().all(|verb| can.supports_operation(verb))
        });
        let Some((resource, _)) = found else {
            let age = migration.creation_timestamp().map_or(DISCOVERY_WAIT, |at| pods::since(pods::now(), at.0));
            if age < DISCOVERY_WAIT
                || kinds.failed.keys().any(|version| version.split('/').next() == Some(&wanted.group))
            {
                return Ok(Outcome::After(DISCOVERY_RETRY));
            }
            return report(&migration, "Failed", "the resource does not exist, or cannot be listed and patched", lead)
                .await;
        };
        if !is(&migration, "Running") {
            // The event of this write starts the migration.
            return report(&migration, "Running", "The migration is running", lead).await;
        }
        let definitions = definitions(lead);
        let name = format!("{}.{}", resource.plural, resource.group);
        let mut definition = definitions.get_opt(&name).await.map_err(api("read the CRD"))?;
        // Marking it again would make a concurrent migration's last write conflict.
        if let Some(crd) = &mut definition
            && !conditions_of(crd).any(|one| one["type"] == MIGRATING && one["status"] == "True")
        {
            let patch = crd_patch(crd, "Running", &format!("Migration {} is running", key.name));
            let marked = definitions.patch_status(&name, &PatchParams::default(), &Patch::Merge(patch)).await;
            *crd = marked.map_err(api("mark the CRD as migrating"))?;
        }

        let refusal = rewrite_all(&resource, lead).await?;
        let (state, summary) = if refusal.is_some() {
            ("Failed", "The migration has failed")
        } else {
            ("Succeeded", "The migration has succeeded and the stored versions have been updated")
        };
        if let Some(crd) = definition {
            let patch = Patch::Merge(crd_patch(&crd, state, summary));
            let written = definitions.patch_status(&name, &PatchParams::default(), &patch).await;
            written.map_err(api("record the migration in the CRD"))?;
        }
        report(&migration, state, refusal.as_deref().unwrap_or("Migration completed"), lead).await
    }
}

fn conditions_of(crd: &DynamicObject) -> impl Iterator<Item = &Value> {
    crd.data["status"]["conditions"].as_array().into_iter().flatten()
}

/// Records a migration's `state` in an unchanged CRD. Success also trims `storedVersions`.
fn crd_patch(crd: &DynamicObject, state: &str, message: &str) -> Value {
    let mut conditions: Vec<Value> = conditions_of(crd).filter(|one| one["type"] != MIGRATING).cloned().collect();
    conditions.push(json!({
        "type": MIGRATING,
        "status": if state == "Running" { "True" } else { "False" },
        "reason": format!("Migration{state}"),
        "message": message,
        "lastTransitionTime": time_now(),
        "observedGeneration": crd.metadata.generation,
    }));

    let mut status = json!({"conditions": conditions});
    if state == "Succeeded" {
        let versions = crd.data["spec"]["versions"].as_array().into_iter().flatten();
        let stored: Vec<&Value> = versions.filter(|one| one["storage"] == true).map(|one| &one["name"]).collect();
        status["storedVersions"] = json!(stored);
    }
    json!({"metadata": {"resourceVersion": crd.metadata.resource_version}, "status": status})
}

fn is(migration: &StorageVersionMigration, state: &str) -> bool {
    let mut conditions = migration.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == state && condition.status == "True")
}

fn definitions(lead: &Lead) -> Api<DynamicObject> {
    let kind = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    Api::all_with(lead.client.clone(), &ApiResource::from_gvk(&kind))
}

/// Whether the object is invalid, or admission denies the write.
fn is_final(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, 400 | 403 | 405 | 413 | 422))
}

/// Patches every object. Returns the reason if the API server refuses one, which a retry would not change.
async fn rewrite_all(resource: &ApiResource, lead: &Lead) -> Result<Option<String>, ReconcileError> {
    let all: Api<Lenient<PartialObjectMeta>> = Api::all_with(lead.client.clone(), resource);
    // All names are listed first, because a continue token would expire during the patches.
    let (mut objects, mut params) = (Vec::new(), ListParams::default().limit(PAGE));
    loop {
        let page = all.list(&params).await.map_err(api("list the objects to migrate"))?;
        objects.extend(page.items.iter().map(|object| (object.namespace(), object.name_any())));
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            break;
        }
    }
    for (namespace, name) in objects {
        let scoped =
            namespace.map_or_else(|| all.clone(), |at| Api::namespaced_with(lead.client.clone(), &at, resource));
        match scoped.patch(&name, &PatchParams::default(), &Patch::Merge(json!({}))).await {
            Err(error) if is_not_found(&error) => (),
            Err(error) if is_final(&error) => return Ok(Some(format!("cannot rewrite {name}: {}", message(&error)))),
            Err(error) => return Err(api(format!("rewrite {name}"))(error)),
            Ok(_) => (),
        }
    }
    Ok(None)
}

/// Makes `state` the migration's only true condition.
async fn report(
    migration: &StorageVersionMigration,
    state: &str,
    message: &str,
    lead: &Lead,
) -> Result<Outcome, ReconcileError> {
    let condition = |kind: &str| {
        let (reason, message) = match (kind, state) {
            ("Running", "Running") => ("MigrationRunning".to_owned(), message),
            ("Running", _) => ("MigrationCompleted".to_owned(), "Migration completed"),
            _ => (format!("StorageVersionMigration{state}"), message),
        };
        json!({"type": kind, "status": if kind == state { "True" } else { "False" }, "reason": reason, "message": message,
            "lastTransitionTime": time_now(), "observedGeneration": migration.metadata.generation})
    };
    let conditions: Vec<Value> =
        (state != "Running").then_some("Running").into_iter().chain([state]).map(condition).collect();
    // Every object that is older than the migration is rewritten.
    let known = migration.status.as_ref().and_then(|status| status.resource_version.as_ref());
    let version = &migration.metadata.resource_version;
    let status = json!({"conditions": conditions, "resourceVersion": known.or(version.as_ref())});
    let patch = Patch::Merge(json!({"metadata": {"resourceVersion": version}, "status": status}));
    let stored: Api<StorageVersionMigration> = Api::all(lead.client.clone());
    match stored.patch_status(&migration.name_any(), &PatchParams::default(), &patch).await {
        Err(error) if !is_not_found(&error) => Err(api("write the status of a migration")(error)),
        _ => Ok(Outcome::Done),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake_api::FakeApi;

    #[test]
    fn crd_shows_the_migration_and_only_success_trims_stored_versions() {
        let spec = json!({"versions": [{"name": "v1"}, {"name": "v2", "storage": true}]});
        let status = json!({"conditions": [{"type": MIGRATING}, {"type": "Established"}]});
        let crd: DynamicObject =
            serde_json::from_value(json!({"metadata": {}, "spec": spec, "status": status})).expect("a CRD");

        for (state, migrating, stored) in
            [("Running", "True", Value::Null), ("Failed", "False", Value::Null), ("Succeeded", "False", json!(["v2"]))]
        {
            let patch = crd_patch(&crd, state, "");
            assert_eq!(patch["status"]["conditions"][0]["type"], "Established");
            assert_eq!(patch["status"]["conditions"][1]["status"], migrating);
            assert_eq!(patch["status"]["storedVersions"], stored);
        }
    }

    #[tokio::test]
    async fn object_with_undecodable_metadata_is_migrated() {
        let api = FakeApi::new(|request, _| {
            let old = json!({"metadata": {"name": "old", "creationTimestamp": "-001-12-31T23:00:00Z"}});
            (200, if request.starts_with("GET") { json!({"items": [old, {"metadata": {"name": "new"}}]}) } else { old })
        });
        let nodes = ApiResource::from_gvk(&GroupVersionKind::gvk("", "v1", "Node"));

        assert_eq!(rewrite_all(&nodes, &api.lead).await.expect("migrated"), None);
        assert_eq!(api.take_writes(), ["PATCH /api/v1/nodes/old", "PATCH /api/v1/nodes/new"]);
    }
}
