//! Restores a namespace's deleted objects into the running cluster, as they were at a point in time.
//!
//! Flow: backup and changes → stored values → [`plan`] → the API, as the caller. Invariant: only missing objects are
//! created, and none is deleted or overwritten, so the restore can be repeated.

pub mod plan;

use std::collections::{HashMap, HashSet};

use anyhow::{Context, Result, anyhow, bail, ensure};
use http::Method;
use jiff::Timestamp;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_apiserver::storage::keys;
use pintle_apiserver::storage::watch_cache::Object;
use pintle_common::admin_api::{Action, NamespaceRestore, RestoreReport, RestoredObject};
use pintle_common::admin_client::segment;
use serde_json::{Value, json};

use self::plan::Old;
use super::stored;
use crate::coordinator::Coordinator;

impl Coordinator {
    /// Unpacks a whole backup into one directory, so the caller runs one restore at a time.
    pub async fn restore_namespace(&self, user: UserInfo, request: NamespaceRestore) -> Result<RestoreReport> {
        let (objects, unreadable) = self.old_objects(&request.namespace, request.time).await?;

        let mut restore = Restore::new(self, user, request.dry_run);
        restore.run(&objects).await?;
        restore.report.objects.extend(unreadable);
        Ok(restore.report)
    }

    /// The objects of the namespace at `time`, in the order of their creation, and a report of undecodable ones.
    async fn old_objects(&self, namespace: &str, time: Timestamp) -> Result<(Vec<Old>, Vec<RestoredObject>)> {
        let mut objects = Vec::new();
        let mut unreadable = Vec::new();
        for (key, value) in stored::namespace_at(&self.parts, namespace, time).await? {
            let Some((_, resource)) = keys::resource(&key) else { continue };
            let Some((slot, local)) = keys::split(&key) else { continue };
            if resource == "persistentvolumes" {
                continue;
            }
            match Object::decode(slot, local, 0, &value) {
                Ok(object) => objects.push(Old { resource: resource.to_owned(), object: object.managed_tree() }),
                Err(error) if local == namespace => return Err(error).context("decode the Namespace"),
                Err(_) => unreadable.push(RestoredObject {
                    object: key.escape_ascii().to_string(),
                    action: Action::Failed,
                    detail: "its stored value cannot be decoded; try an earlier time".into(),
                }),
            }
        }
        objects.retain(|old| !old.is_derived());
        plan::sort(&mut objects);
        match objects.first().filter(|first| first.is("v1", "namespaces")).map(Old::skip_reason) {
            Some(None) => Ok((objects, unreadable)),
            Some(Some(_)) => {
                bail!("namespace {namespace} was already being deleted at {time:.0}; choose an earlier time")
            }
            None => bail!("namespace {namespace} did not exist at {time:.0}"),
        }
    }
}

struct Restore<'a> {
    coordinator: &'a Coordinator,
    user: UserInfo,
    dry_run: bool,
    /// The UID that each old object has now.
    uids: HashMap<String, String>,
    report: RestoreReport,
}

impl<'a> Restore<'a> {
    fn new(coordinator: &'a Coordinator, user: UserInfo, dry_run: bool) -> Self {
        Self { coordinator, user, dry_run, uids: HashMap::new(), report: RestoreReport::default() }
    }

    async fn run(&mut self, objects: &[Old]) -> Result<()> {
        let mut created = HashSet::new();
        for old in objects {
            let (action, detail) = match old.skip_reason() {
                Some(reason) => (Action::Skipped, reason.to_owned()),
                None => match self.restore(old).await {
                    Ok(outcome) => outcome,
                    Err(error) if old.is("v1", "namespaces") => return Err(error),
                    Err(error) => (Action::Failed, format!("{error:#}")),
                },
            };
            if action == Action::Created {
                created.insert(old.uid());
            }
            self.report.objects.push(RestoredObject { object: old.label(), action, detail });
        }
        for (at, old) in objects.iter().enumerate() {
            let owners = self.owners(old);
            if !self.dry_run && old.is_data() && created.contains(old.uid()) && !owners.is_empty() {
                let patch = json!({"metadata": {"ownerReferences": owners}});
                if let Err(status) = self.call(Method::PATCH, &path(old), &patch).await {
                    self.report.objects[at].detail = format!("without its owners: {status}");
                }
            }
        }
        Ok(())
    }

    async fn restore(&mut self, old: &Old) -> Result<(Action, String)> {
        if let Some(outcome) = self.compare(old).await? {
            return Ok(outcome);
        }
        let mut body = old.body();
        if !old.is_data() {
            body["metadata"]["ownerReferences"] = self.owners(old).into();
        }
        let mut detail = if old.is("v1", "persistentvolumeclaims") { self.rebind(old, &mut body).await? } else { "" };
        if self.dry_run {
            return Ok((Action::Created, detail.to_owned()));
        }
        let mut created = self.call(Method::POST, &old.collection(), &body).await;
        if old.is("v1", "services") && created.as_ref().is_err_and(|status| status.code == 422) {
            plan::release_addresses(&mut body);
            (created, detail) =
                (self.call(Method::POST, &old.collection(), &body).await, "with a new IP and node ports");
        }
        match created {
            Ok(live) => self.remember(old, &live),
            // A controller was faster.
            Err(status) if status.code == 409 => return self.compare(old).await?.ok_or_else(|| anyhow!(status)),
            Err(status) => return Err(status.into()),
        }
        Ok((Action::Created, detail.to_owned()))
    }

    /// `None` if the object is missing.
    async fn compare(&mut self, old: &Old) -> Result<Option<(Action, String)>> {
        let Some(live) = self.get(&path(old)).await? else { return Ok(None) };
        let is_deleted = !live["metadata"]["deletionTimestamp"].is_null();
        ensure!(!is_deleted, "{} is still being deleted; run this command again when it is gone", old.label());
        self.remember(old, &live);
        let fields = old.differences(live);
        Ok(Some((if fields.is_empty() { Action::Unchanged } else { Action::Differs }, fields.join(", "))))
    }

    /// Rebinds a PVC to its volume if that was retained; otherwise it gets a new one. Returns a note for the user.
    async fn rebind(&self, claim: &Old, body: &mut Value) -> Result<&'static str> {
        let Some(name) = body["spec"]["volumeName"].as_str() else { return Ok("") };
        let path = format!("/api/v1/persistentvolumes/{}", segment(name));
        let volume = self.get(&path).await?.unwrap_or_default();
        let (holder, metadata) = (&volume["spec"]["claimRef"], &claim.object["metadata"]);
        let is_reserved = holder["name"] == metadata["name"] && holder["namespace"] == metadata["namespace"];
        if !is_reserved || volume["spec"]["persistentVolumeReclaimPolicy"] != "Retain" {
            plan::remove(body, "/spec", &["volumeName"]);
            plan::remove(body, "/metadata/annotations", &["volume.kubernetes.io/selected-node"]);
            return Ok("its volume was not retained: it gets a new, EMPTY one");
        }
        if !self.dry_run {
            self.call(Method::PATCH, &path, &json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}}))
                .await?;
        }
        Ok("with its retained volume")
    }

    /// Returns the owner references with current UIDs. References to missing owners are dropped, because they would get
    /// the object garbage collected.
    fn owners(&self, old: &Old) -> Vec<Value> {
        let current = |owner: &Value| {
            let mut owner = owner.clone();
            owner["uid"] = json!(self.uids.get(owner["uid"].as_str()?)?);
            Some(owner)
        };
        old.owners().iter().filter_map(current).collect()
    }

    fn remember(&mut self, old: &Old, live: &Value) {
        self.uids.insert(old.uid().to_owned(), live["metadata"]["uid"].as_str().unwrap_or_default().to_owned());
    }

    async fn get(&self, path: &str) -> Result<Option<Value>, Status> {
        match self.call(Method::GET, path, &Value::Null).await {
            Err(status) if status.code == 404 => Ok(None),
            found => found.map(Some),
        }
    }

    async fn call(&self, method: Method, path: &str, body: &Value) -> Result<Value, Status> {
        self.coordinator.call(&self.user, method, path, body).await
    }
}

fn path(old: &Old) -> String {
    format!("{}/{}", old.collection(), segment(old.name()))
}
