//! Compares the objects of a moment with the cluster, and decides what happens to each. It writes nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, Result, anyhow, bail, ensure};
use pintle_base::clock::{self, Instant};
use pintle_common::admin_api::{Action, RestoredObject};
use pintle_common::admin_client::segment;
use serde_json::Value;

use super::api::Api;
use super::metadata::{self, Uids};
use super::moment::Moment;
use super::plan::{self, Old, Stage, is_terminating, items, text};
use super::volumes::{self, Data};
use super::{Outcome, Report, Request, marker, services};
use crate::limits;

/// Why a StatefulSet with a [held revision](Old::held_revision) fails while its controller runs.
pub(super) const NEEDS_PAUSE: &str = "its partition held pods at an older revision, but all would get the new one; \
                                      it can be restored only into a namespace that does not exist";

/// An old object, and how far its restore has come.
pub(super) struct Item {
    pub old: Old,
    pub state: State,
    pub detail: String,
    pub data: Data,
    /// It was recreated, and lacks its old owners and field managers.
    pub lacks_metadata: bool,
    /// It is a Service whose address from the pool is taken.
    pub has_lost_address: bool,
    /// The caller may not read it, so the report does not name it.
    is_hidden: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Missing,
    /// It is missing, and its webhook runs in this namespace.
    AwaitsWebhook,
    Done(Action),
}

impl Item {
    pub fn has_failed(&self) -> bool {
        self.state == State::Done(Action::Failed)
    }

    pub fn fail(&mut self, error: &anyhow::Error) {
        self.state = State::Done(Action::Failed);
        self.detail = format!("{error:#}");
    }

    /// Notes that the object exists as `live`.
    pub fn compare(&mut self, live: &Value) {
        let fields = self.old.differences(live);
        self.state = State::Done(if fields.is_empty() { Action::Unchanged } else { Action::Differs });
        self.detail = fields.join(", ");
        self.lacks_metadata = metadata::is_unfinished(live);
    }

    fn skip(&mut self, reason: &str) {
        self.state = State::Done(Action::Skipped);
        reason.clone_into(&mut self.detail);
    }
}

pub(super) struct Survey {
    /// The Namespace comes first.
    pub items: Vec<Item>,
    /// The objects that cannot be decoded.
    pub unreadable: Vec<RestoredObject>,
    pub uids: Uids,
    /// The data of a PVC is gone or out of reach, and the caller has not accepted that.
    pub lacks_volumes: bool,
    /// The Namespace shows an unfinished restore.
    pub is_resumed: bool,
    pub warnings: Vec<String>,
}

impl Survey {
    pub async fn take(api: &Api<'_>, moment: Moment, request: &Request) -> Result<Self> {
        let Moment { mut objects, unreadable, volumes, succeeded_later, revoked, warnings } = moment;
        let unreadable = unreadable.iter().map(|(resource, name)| unreadable_row(resource, name, request)).collect();
        let survey = Self {
            items: Vec::new(),
            unreadable,
            uids: Uids::new(),
            lacks_volumes: false,
            is_resumed: false,
            warnings,
        };

        let mut surveyor = Surveyor {
            api,
            request,
            survey,
            volumes,
            succeeded_later,
            revoked,
            inside: objects.iter().map(|old| old.uid().to_owned()).collect(),
            left_out: BTreeSet::new(),
            resources: HashMap::new(),
            namespace_exists: true,
            is_paused: false,
            missing_claims: Vec::new(),
            volume_deadline: clock::now() + limits::RESTORE_VOLUME_WAIT,
            balancer_addresses: None,
        };
        plan::sort_owners_first(&mut objects);
        for old in objects {
            let is_hidden = !api.may_get(&old.path());
            let mut item = Item {
                old,
                state: State::Missing,
                detail: String::new(),
                data: Data::InPlace,
                lacks_metadata: false,
                has_lost_address: false,
                is_hidden,
            };
            match surveyor.examine(&mut item).await {
                Ok(()) => (),
                Err(error) if item.old.is_namespace() => return Err(error),
                Err(error) => item.fail(&error),
            }
            surveyor.survey.items.push(item);
        }

        let mut survey = surveyor.survey;
        if !request.allow_empty_volumes {
            survey.refuse_empty_replacements(&surveyor.missing_claims);
        }
        survey.warn_of_new_namespace();
        Ok(survey)
    }

    /// Fails the workloads that would get an empty PVC in place of one that is left out.
    fn refuse_empty_replacements(&mut self, claims: &[Old]) {
        for item in self.items.iter_mut().filter(|item| item.state == State::Missing) {
            if let Some(claim) = claims.iter().find(|claim| item.old.recreates(claim)) {
                item.fail(&anyhow!("it would get an empty volume in place of {}, which is skipped", claim.label()));
                self.lacks_volumes = true;
            }
        }
    }

    fn warn_of_new_namespace(&mut self) {
        let Some(Item { old, .. }) = self.items.first() else { return };
        let is_another = self.uids.get(old.uid()).is_some_and(|uid| uid != old.uid());
        if is_another && !self.is_resumed && self.items.iter().any(|item| item.state == State::Missing) {
            self.warnings.push(format!(
                "namespace {} was deleted and made again since that time; its current users get the restored objects",
                old.name()
            ));
        }
    }

    pub fn has_failures(&self) -> bool {
        self.has_unreadable() || self.items.iter().any(Item::has_failed)
    }

    /// Whether something that a workload may need has failed.
    pub fn lacks_configuration(&self) -> bool {
        let is_needed = |item: &Item| item.has_failed() && item.old.stage() == Stage::Configuration;
        self.has_unreadable() || self.items.iter().any(is_needed)
    }

    fn has_unreadable(&self) -> bool {
        self.unreadable.iter().any(|row| row.action == Action::Failed)
    }

    /// Whether the missing objects of `stage` have to wait for failed ones.
    pub fn holds_back(&self, stage: Stage) -> bool {
        match stage {
            Stage::Namespace | Stage::Configuration | Stage::Other => false,
            Stage::Quotas | Stage::Workloads | Stage::CustomResources => self.lacks_configuration(),
            // No pause keeps a pod from starting.
            Stage::Pods => self.has_failures(),
        }
    }

    /// The report of a dry run.
    pub fn forecast(mut self) -> Report {
        let held_back: Vec<Stage> = Stage::order(false).into_iter().filter(|stage| self.holds_back(*stage)).collect();
        for item in &mut self.items {
            // After a refusal, it is more useful to see what the restore would bring back.
            if item.state == State::Missing && (self.lacks_volumes || !held_back.contains(&item.old.stage())) {
                item.state = State::Done(Action::Created);
            }
        }
        self.report(false)
    }

    /// The report of a restore that does not begin.
    pub fn refusal(mut self) -> Report {
        self.items.retain(Item::has_failed);
        self.report(false)
    }

    pub fn report(self, is_paused: bool) -> Report {
        let outcome = if self.lacks_volumes {
            Outcome::Refused
        } else if is_paused {
            Outcome::Paused
        } else if self.has_failures() {
            Outcome::Incomplete
        } else {
            Outcome::Complete
        };

        let row = |item: Item| {
            let (action, detail) = match item.state {
                State::Done(action) => (action, item.detail),
                State::Missing | State::AwaitsWebhook => {
                    (Action::Skipped, "it waits for the failed objects".to_owned())
                }
            };
            if item.is_hidden {
                let kind = text(&item.old.object["kind"]).to_lowercase();
                let detail = format!("you may not read it; `--skip {kind}` leaves out all of its kind");
                return RestoredObject { object: format!("{kind}/*"), action, detail };
            }
            RestoredObject { object: item.old.label(), action, detail }
        };
        let objects = self.items.into_iter().map(row).chain(self.unreadable).collect();
        Report { objects, warnings: self.warnings, outcome: Some(outcome) }
    }
}

/// A misspelt pattern would restore what the caller meant to leave out.
pub(super) fn check_patterns(moment: &Moment, patterns: &[String]) -> Result<()> {
    for pattern in patterns {
        let names_object = moment.objects.iter().any(|old| old.matches(pattern) && !old.is_namespace());
        let names_unreadable = moment.unreadable.iter().any(|(resource, name)| plan::matches(pattern, resource, name));
        ensure!(
            names_object || names_unreadable,
            "--skip {pattern} names no object in the namespace at that time; write it as --dry-run lists it"
        );
    }
    Ok(())
}

fn unreadable_row(resource: &str, name: &str, request: &Request) -> RestoredObject {
    let (action, detail) = if request.skip.iter().any(|pattern| plan::matches(pattern, resource, name)) {
        (Action::Skipped, "--skip names it")
    } else {
        (Action::Failed, "its stored value cannot be decoded; try an earlier time")
    };
    RestoredObject { object: format!("{resource}/{name}"), action, detail: detail.to_owned() }
}

struct Surveyor<'a> {
    api: &'a Api<'a>,
    request: &'a Request,
    survey: Survey,
    volumes: BTreeMap<String, Value>,
    succeeded_later: BTreeSet<String>,
    revoked: BTreeSet<String>,
    /// The old UIDs of all objects.
    inside: BTreeSet<String>,
    /// The old UIDs of the objects that are missing, and stay so.
    left_out: BTreeSet<String>,
    /// The discovered resources, by API version.
    resources: HashMap<String, Value>,
    namespace_exists: bool,
    /// Whether the controllers will be paused.
    is_paused: bool,
    /// The PVCs that had a volume, and are left out.
    missing_claims: Vec<Old>,
    volume_deadline: Instant,
    /// The addresses of all load balancers, once they are listed.
    balancer_addresses: Option<BTreeSet<String>>,
}

impl Surveyor<'_> {
    /// Examines an object after its owners.
    async fn examine(&mut self, item: &mut Item) -> Result<()> {
        let is_excluded = self.request.skip.iter().any(|pattern| item.old.matches(pattern));
        if is_excluded && !item.old.is_namespace() {
            // A PVC that exists is not replaced.
            let exists =
                item.old.is_claim() && self.api.get(&item.old.path()).await?.is_some_and(|live| !is_terminating(&live));
            self.leave_out(item, "--skip names it", exists);
            return Ok(());
        }

        let registry = &self.api.coordinator.api.ctx().registry;
        let converted = registry.to_served_version(&item.old.resource, &item.old.object).await;
        let advice =
            "convert it from its stored version; if the webhook runs in this namespace, --skip it and repeat this";
        if let Some(converted) = converted.context(advice)? {
            item.old.object = converted;
        }

        let live = if self.namespace_exists { self.api.get(&item.old.path()).await? } else { None };
        if item.old.is_namespace() {
            self.namespace_exists = live.is_some();
            self.survey.is_resumed = live.as_ref().is_some_and(marker::is_marked);
            self.is_paused = live.as_ref().is_none_or(marker::is_paused);
        }

        let is_deleted = live.as_ref().is_none_or(is_terminating);
        // A PVC that is being deleted stays for as long as a pod uses it, which may be months.
        let is_lost_claim = item.old.is_claim() && live.is_none();
        if is_deleted
            && !is_lost_claim
            && let Some(reason) = self.skip_reason(&item.old)
        {
            self.leave_out(item, reason, false);
            return Ok(());
        }

        match &live {
            Some(_) if is_deleted => bail!("it is still being deleted; run this command again when it is gone"),
            Some(live) if item.old.is_replaced_by_placeholder(live) => {
                "in place of the empty one that a controller made".clone_into(&mut item.detail);
            }
            Some(live) => {
                self.survey.uids.insert(item.old.uid().to_owned(), plan::uid(live).to_owned());
                item.compare(live);
            }
            None => {
                ensure!(!item.is_hidden, "you may not read it");
                self.check_served(&item.old).await?;
                self.check_pool_addresses(item).await?;
                if item.old.has_started() {
                    "it had not finished, and starts from the beginning".clone_into(&mut item.detail);
                }
            }
        }

        if item.old.held_revision().is_some() {
            // An interrupted restore has created it, but not written its status.
            if item.lacks_metadata && live.as_ref().is_some_and(|live| live["status"]["currentRevision"].is_null()) {
                item.state = State::Missing;
            }
            ensure!(self.is_paused || item.state != State::Missing, NEEDS_PAUSE);
        }
        if item.state == State::Missing || item.lacks_metadata {
            self.find_outside_owners(&item.old).await?;
        }
        if item.old.is_claim() {
            let found = self.find_data(item, live.as_ref()).await;
            self.survey.lacks_volumes |= found.is_err();
            found?;
        }
        Ok(())
    }

    fn leave_out(&mut self, item: &mut Item, reason: &str, exists: bool) {
        self.left_out.insert(item.old.uid().to_owned());
        if item.old.is_claim() && !exists && !item.old.object["spec"]["volumeName"].is_null() {
            self.missing_claims.push(item.old.clone());
        }
        item.skip(reason);
    }

    /// The reason why a missing object must not be recreated, if there is one.
    fn skip_reason(&self, old: &Old) -> Option<&'static str> {
        if let Some(reason) = old.skip_reason() {
            return Some(reason);
        }
        if self.revoked.contains(old.uid()) {
            return Some("it was revoked");
        }
        if self.succeeded_later.contains(&old.label()) {
            return Some("it completed after that time, and would run again");
        }
        if old.stage() == Stage::Configuration {
            return None;
        }

        let controller = old.controller().filter(|uid| self.inside.contains(*uid))?;
        if self.left_out.contains(controller) {
            return Some("its controller is not restored");
        }
        // An old ReplicaSet would start its pods beside those of the running Deployment.
        self.survey.uids.contains_key(controller).then_some("its controller exists, and creates what it needs")
    }

    async fn find_data(&self, item: &mut Item, live: Option<&Value>) -> Result<()> {
        item.data = volumes::find(self.api, &item.old, live, &self.volumes, self.volume_deadline).await?;

        let is_empty_allowed = self.request.allow_empty_volumes;
        item.detail = match &item.data {
            Data::InPlace => return Ok(()),
            Data::Retained { .. } => "with its retained volume".to_owned(),
            Data::OnNode { node, .. } => format!("with its volume, which node {node} has kept"),
            Data::Replaced if is_empty_allowed => "it has another volume, WITHOUT the old data".to_owned(),
            Data::Replaced => bail!("it exists without its old volume; delete it and its workloads to get that back"),
            Data::Gone(reason) if live.is_some() => bail!("its data is gone: {reason}; delete this PVC"),
            Data::Gone(reason) if is_empty_allowed => format!("EMPTY, and bound like any new PVC: {reason}"),
            Data::Gone(reason) => bail!("its data is gone: {reason}"),
        };

        // An interrupted restore has created the PVC, but not bound it.
        if matches!(item.data, Data::Retained { .. } | Data::OnNode { .. }) {
            item.state = State::Missing;
        }
        Ok(())
    }

    /// Notes if another Service has taken an address that this one had from `load-balancer-pool`.
    async fn check_pool_addresses(&mut self, item: &mut Item) -> Result<()> {
        let addresses = services::pool_addresses(&item.old);
        if addresses.is_empty() {
            return Ok(());
        }

        if self.balancer_addresses.is_none() {
            let all = self.api.coordinator.list("/api/v1/services", "", services::balancer_addresses).await?;
            self.balancer_addresses = Some(all.into_iter().flatten().collect());
        }
        let is_taken = |address: &String| self.balancer_addresses.as_ref().is_some_and(|all| all.contains(address));
        if let Some(address) = addresses.into_iter().find(is_taken) {
            item.detail = format!("WITHOUT its old load balancer address, because {address} is taken");
            item.has_lost_address = true;
        }
        Ok(())
    }

    async fn check_served(&mut self, old: &Old) -> Result<()> {
        let version = text(&old.object["apiVersion"]);
        let is_served = self.resources(version).await?.iter().any(|resource| resource["name"] == old.resource);
        ensure!(is_served, "the cluster does not serve {} in {version}; install their CRD", old.resource);
        Ok(())
    }

    /// Looks up the cluster-scoped owners of `old`.
    async fn find_outside_owners(&mut self, old: &Old) -> Result<()> {
        for owner in old.owners() {
            let uid = text(&owner["uid"]);
            if self.inside.contains(uid) || self.survey.uids.contains_key(uid) {
                continue;
            }

            let version = text(&owner["apiVersion"]);
            let is_its_resource = |resource: &&Value| {
                resource["kind"] == owner["kind"]
                    && resource["namespaced"] == false
                    && !text(&resource["name"]).contains('/')
            };
            let Some(resource) = self.resources(version).await?.iter().find(is_its_resource) else { continue };
            let path =
                format!("{}/{}/{}", plan::api_root(version), text(&resource["name"]), segment(text(&owner["name"])));

            if let Some(live) = self.api.get(&path).await?.filter(|live| !is_terminating(live)) {
                self.survey.uids.insert(uid.to_owned(), plan::uid(&live).to_owned());
            }
        }
        Ok(())
    }

    async fn resources(&mut self, api_version: &str) -> Result<&[Value]> {
        if !self.resources.contains_key(api_version) {
            let list = self.api.get(&plan::api_root(api_version)).await?.unwrap_or_default();
            self.resources.insert(api_version.to_owned(), list);
        }
        Ok(items(&self.resources[api_version]["resources"]))
    }
}
