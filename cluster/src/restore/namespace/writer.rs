//! Creates the missing objects stage by stage, gives them their metadata, and lets the controllers in.
//!
//! Invariant: the pause ends only when no object has failed. Objects that need a webhook of this namespace are the
//! exception to "all objects first": that webhook runs only after the pause.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail, ensure};
use pintle_base::clock;
use pintle_common::admin_api::Action;
use serde_json::{Value, json};

use super::api::Api;
use super::marker::Marker;
use super::metadata::{self, MANAGER, Uids};
use super::plan::{self, Old, Stage, is_terminating, items, text};
use super::survey::{Item, NEEDS_PAUSE, State, Survey};
use super::volumes::Data;
use super::{Report, Request, services};
use crate::limits;

pub(super) async fn write(api: &Api<'_>, survey: Survey, request: &Request) -> Result<Report> {
    let has_work = survey.items.iter().any(|item| item.state == State::Missing || item.lacks_metadata);
    if !has_work && !survey.is_resumed {
        return Ok(survey.report(false));
    }

    let marker = Marker::new(api, request);
    let held_back = survey.items.iter().filter(|item| item.has_failed()).filter_map(awaiting_controller).collect();
    let mut writer = Writer { api, namespace: &request.namespace, survey, marker, is_paused: false, held_back };
    writer.is_paused = writer.begin().await?;
    for stage in Stage::order(writer.is_paused) {
        if !writer.survey.holds_back(stage) {
            writer.create_stage(stage).await?;
        }
    }

    // Controllers can work with an object that lacks some metadata.
    let has_all_objects = !writer.survey.has_failures();
    writer.restore_metadata().await?;
    if has_all_objects {
        writer.marker.end_pause().await?;
        writer.is_paused = false;
    }
    writer.retry_after_webhooks().await?;

    let Writer { survey, marker, .. } = writer;
    let is_paused = marker.is_paused();
    if !survey.has_failures() {
        marker.clear().await?;
    }
    Ok(survey.report(is_paused))
}

struct Writer<'a> {
    api: &'a Api<'a>,
    namespace: &'a str,
    survey: Survey,
    marker: Marker<'a>,
    /// The controllers have confirmed their pause.
    is_paused: bool,
    /// The old UIDs of the controllers whose dependents have failed. Once those exist, the next attempt would skip them.
    held_back: BTreeSet<String>,
}

impl Writer<'_> {
    /// Creates or marks the Namespace. Returns whether its controllers are known to be paused.
    async fn begin(&mut self) -> Result<bool> {
        let item = self.survey.items.first_mut().context("the Namespace is missing")?;
        if item.state == State::Missing {
            let mut body = request_body(item, &self.survey.uids);
            self.marker.add_to(&mut body);
            create(self.api, item, body, &mut self.survey.uids).await.context("create the namespace")?;
        }

        self.marker.set().await?;
        if !self.marker.is_paused() {
            return Ok(false);
        }

        let is_confirmed = self.marker.is_confirmed().await?;
        if !is_confirmed {
            self.survey.warnings.push(
                "the controllers did not confirm their pause, so workloads may have started before all objects were \
                 written; the leader may run an older release, or lack namespace-restore-controller"
                    .to_owned(),
            );
        }
        Ok(is_confirmed)
    }

    async fn create_stage(&mut self, stage: Stage) -> Result<()> {
        let objects: Vec<&Old> = self.survey.items.iter().map(|item| &item.old).collect();
        let mut order = plan::creation_order(&objects, stage);
        order.retain(|at| self.survey.items[*at].state == State::Missing);
        // Such a Service takes the first free address, which may be the old one of another.
        let takes_any_address = |item: &Item| item.has_lost_address || services::lacks_pool_address(&item.old);
        order.sort_by_key(|at| takes_any_address(&self.survey.items[*at]));

        for at in order {
            self.marker.renew().await?;
            if !self.held_back.contains(self.survey.items[at].old.uid()) {
                self.restore(at).await;
            }
            self.held_back.extend(awaiting_controller(&self.survey.items[at]));
        }
        if stage == Stage::Quotas {
            self.wait_for_quotas().await?;
        }
        Ok(())
    }

    async fn restore(&mut self, at: usize) {
        let item = &mut self.survey.items[at];
        if item.old.held_revision().is_some() && !self.is_paused {
            return item.fail(&anyhow!(NEEDS_PAUSE));
        }
        let Err(error) = restore(self.api, item, &mut self.survey.uids).await else { return };

        let needs_own_webhook = plan::is_webhook_of(self.namespace, &format!("{error:#}"));
        let may_wait = needs_own_webhook && item.old.stage() != Stage::Configuration;
        item.fail(&error);
        if may_wait {
            item.state = State::AwaitsWebhook;
        }
    }

    /// A quota limits nothing until its controller has counted the namespace's objects.
    async fn wait_for_quotas(&mut self) -> Result<()> {
        let began = clock::now();
        for item in &self.survey.items {
            if item.old.stage() != Stage::Quotas || !item.lacks_metadata {
                continue;
            }
            while !self.api.get(&item.old.path()).await?.is_none_or(|quota| plan::is_counted(&quota)) {
                if began.elapsed() > limits::RESTORE_CONTROLLER_WAIT {
                    self.survey
                        .warnings
                        .push(format!("{} is not counted yet, so pods may exceed it", item.old.label()));
                    break;
                }
                clock::sleep(limits::RESTORE_POLL).await;
            }
        }
        Ok(())
    }

    /// Creates the objects whose webhook was not running, once it does.
    async fn retry_after_webhooks(&mut self) -> Result<()> {
        let is_waiting = |item: &Item| item.state == State::AwaitsWebhook;
        let waiting: Vec<usize> =
            (0..self.survey.items.len()).filter(|at| is_waiting(&self.survey.items[*at])).collect();
        if waiting.is_empty() {
            return Ok(());
        }

        // No webhook starts while other objects hold back the workloads.
        let may_start = !self.marker.is_paused() && !self.survey.lacks_configuration();
        let began = clock::now();
        // Dependents first, as in a stage.
        for at in waiting.into_iter().rev() {
            while may_start && self.survey.items[at].state == State::AwaitsWebhook {
                self.survey.items[at].detail.clear();
                self.restore(at).await;
                if self.survey.items[at].state != State::AwaitsWebhook || began.elapsed() > limits::RESTORE_WEBHOOK_WAIT
                {
                    break;
                }
                clock::sleep(limits::RESTORE_WEBHOOK_POLL).await;
            }

            let item = &mut self.survey.items[at];
            if may_start && item.state == State::AwaitsWebhook {
                item.state = State::Done(Action::Failed);
            }
        }
        self.restore_metadata().await
    }

    /// Gives the recreated objects their owners and field managers. One whose owner is still to come is left for later.
    async fn restore_metadata(&mut self) -> Result<()> {
        let is_to_come =
            |item: &&Item| item.state != State::Done(Action::Skipped) && !self.survey.uids.contains_key(item.old.uid());
        let to_come: BTreeSet<String> =
            self.survey.items.iter().filter(is_to_come).map(|item| item.old.uid().to_owned()).collect();

        for item in &mut self.survey.items {
            let awaits_owner = item.old.owners().iter().any(|owner| to_come.contains(text(&owner["uid"])));
            if !item.lacks_metadata || item.has_failed() || awaits_owner {
                continue;
            }

            self.marker.renew().await?;
            match restore_metadata(self.api, &item.old, &self.survey.uids).await {
                Ok(()) => item.lacks_metadata = false,
                Err(error) => item.fail(&error.context("it exists, but lacks its owners or field managers")),
            }
        }
        Ok(())
    }
}

/// The old UID of the controller of `item`, if `item` has failed or is held back itself. Configuration is restored
/// whether or not its controller exists.
fn awaiting_controller(item: &Item) -> Option<String> {
    let is_absent = item.has_failed() || item.state == State::Missing;
    let controller = item.old.controller().filter(|_| is_absent && item.old.stage() != Stage::Configuration);
    controller.map(str::to_owned)
}

/// Creates an object, with the volume of a PVC.
async fn restore(api: &Api<'_>, item: &mut Item, uids: &mut Uids) -> Result<()> {
    let deleted = item.data.recover(api).await?;

    let result = create_and_connect(api, item, uids).await;
    if result.is_err()
        && let Some(deleted) = deleted
        && let Err(error) = item.data.set_aside(api, deleted).await
    {
        return result.context(format!("its directory stays on its node until the restore is continued ({error:#})"));
    }
    result
}

async fn create_and_connect(api: &Api<'_>, item: &mut Item, uids: &mut Uids) -> Result<()> {
    let body = request_body(item, uids);
    let live = create(api, item, body, uids).await?;

    if item.lacks_metadata
        && let Some(revision) = item.old.held_revision()
    {
        let status = json!({"status": {"currentRevision": revision}});
        api.patch(&format!("{}/status", item.old.path()), MANAGER, &status).await.context("write its revision")?;
    }
    if matches!(item.data, Data::Retained { .. } | Data::OnNode { .. }) {
        let has_its_volume = live["spec"]["volumeName"] == item.old.object["spec"]["volumeName"];
        ensure!(has_its_volume, "it was just created without its old volume; delete it and its workloads");
        item.data.bind(api, &live).await?;
    }
    Ok(())
}

fn request_body(item: &Item, uids: &Uids) -> Value {
    let mut body = item.old.body();
    if matches!(item.data, Data::Gone(_)) {
        plan::release_volume(&mut body);
    }
    services::prefer_pool_addresses(&item.old, &mut body);

    let owners = metadata::owners(&item.old, &[], uids);
    if !owners.is_empty() {
        body["metadata"]["ownerReferences"] = owners.into();
    }
    body
}

/// Creates the object, unless it exists by now. Returns it as it is then.
async fn create(api: &Api<'_>, item: &mut Item, mut body: Value, uids: &mut Uids) -> Result<Value> {
    let collection = item.old.collection();
    let mut created = api.create(&collection, MANAGER, &body).await;
    let mut released = Vec::new();
    while let Err(status) = &created
        && status.code == 422
        && item.old.is("v1", "services")
    {
        // After an attempt with an unknown outcome, the Service itself may have the addresses.
        let fields = services::release_refused(&mut body, &status.message);
        if fields.is_empty() {
            break;
        }
        released.extend(fields);
        created = api.create(&collection, MANAGER, &body).await;
    }
    if created.is_ok() && !released.is_empty() {
        let separator = if item.detail.is_empty() { "" } else { "; " };
        item.detail += &format!("{separator}with a new {}", released.join(", "));
    }

    let (live, is_own) = match created {
        Ok(live) => (live, true),
        Err(status) if status.code == 409 => {
            let live = api.get(&item.old.path()).await?.ok_or(status)?;
            ensure!(!is_terminating(&live), "it is still being deleted; run this command again when it is gone");
            if item.old.is_replaced_by_placeholder(&live) {
                body["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
                (api.patch(&item.old.path(), MANAGER, &body).await?, true)
            } else {
                let is_own = metadata::is_unfinished(&live);
                (live, is_own)
            }
        }
        Err(status) => return Err(status.into()),
    };

    uids.insert(item.old.uid().to_owned(), plan::uid(&live).to_owned());
    if is_own {
        item.state = State::Done(Action::Created);
        item.lacks_metadata = true;
    } else {
        item.compare(&live);
    }
    Ok(live)
}

async fn restore_metadata(api: &Api<'_>, old: &Old, uids: &Uids) -> Result<()> {
    let path = old.path();
    list_active_jobs(api, old, uids).await.context("list its running Jobs")?;

    for _ in 0..limits::RESTORE_CONFLICT_RETRIES {
        // A Job with a time to live may be gone already.
        let Some(live) = api.get(&path).await? else { return Ok(()) };
        let present = items(&live["metadata"]["ownerReferences"]);
        let owners = metadata::owners(old, present, uids);

        // The managers come last and alone, because the writer of any other change becomes a manager.
        let has_owners = owners.len() == present.len();
        let mut change = if has_owners {
            json!({"managedFields": metadata::managed_fields(old, &live, uids)})
        } else {
            json!({"ownerReferences": owners})
        };
        change["resourceVersion"] = live["metadata"]["resourceVersion"].clone();

        match api.patch(&path, MANAGER, &json!({"metadata": change})).await {
            Ok(_) if has_owners => return Ok(()),
            Ok(_) => (),
            Err(status) if status.code == 409 => clock::sleep(limits::RESTORE_POLL).await,
            Err(status) => return Err(status.into()),
        }
    }
    bail!("it keeps changing")
}

/// Without this, a CronJob would start its next Job beside the restored one, whatever its concurrency policy says.
async fn list_active_jobs(api: &Api<'_>, old: &Old, uids: &Uids) -> Result<()> {
    let restored = metadata::active_jobs(old, uids);
    if restored.is_empty() {
        return Ok(());
    }

    let path = old.path();
    for _ in 0..limits::RESTORE_CONFLICT_RETRIES {
        let Some(live) = api.get(&path).await? else { return Ok(()) };
        let is_other = |listed: &&Value| restored.iter().all(|job| job["uid"] != listed["uid"]);
        let active: Vec<&Value> = items(&live["status"]["active"]).iter().filter(is_other).chain(&restored).collect();

        let unchanged = json!({"resourceVersion": live["metadata"]["resourceVersion"]});
        let change = json!({"metadata": unchanged, "status": {"active": active}});
        match api.patch(&format!("{path}/status"), MANAGER, &change).await {
            Err(status) if status.code == 409 => clock::sleep(limits::RESTORE_POLL).await,
            patched => return patched.map(drop).map_err(Into::into),
        }
    }
    bail!("it keeps changing")
}
