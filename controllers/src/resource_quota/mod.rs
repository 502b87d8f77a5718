//! The ResourceQuota controller: recounts the usage of a namespace and writes it to each quota's status.
//!
//! Flow: a quota is created, or an object that it counts is deleted or finishes → list the limited resources →
//! [`Recount`] → status. The API server charges creations in the write itself, so this controller handles only initial
//! counts, releases and repair.
//!
//! Invariant: the lists are read after the quota, and the status replaces only the version that was read. A concurrent
//! charge makes the write fail, so no charge is ever lost.

mod events;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ResourceQuota, Service};
use kube::api::{ApiResource, DynamicObject, ListParams};
use kube::core::Request;
use kube::discovery::{Scope, verbs};
use kube::{Api, Resource as _};
use parking_lot::Mutex;
use pintle_api::quota::{Recount, Resource, ends_at, limited_resources};
use pintle_api::tree;
use pintle_base::clock::{self, Instant};
use pintle_client::object::time_now;
use pintle_client::{Key, SharedReflector};
use pintle_rules::pod_view::PodView;
use serde_json::Value;

use crate::garbage_collector::Departures;
use crate::limits;
use crate::runtime::{
    Context, Controller, Intake, Kinds, Lead, Outcome, ReconcileError, api, is_not_found, update_status,
};

pub struct ResourceQuotas {
    quotas: SharedReflector<ResourceQuota>,
    pods: SharedReflector<PodView>,
    services: SharedReflector<Service>,
    claims: SharedReflector<PersistentVolumeClaim>,
    departures: Departures,
    /// The cached discovery result, and its time.
    kinds: Mutex<Option<(Instant, Arc<Kinds>)>>,
    /// When the garbage collector last listed a resource. An earlier discovery may lack that resource.
    last_list: Arc<Mutex<Option<Instant>>>,
}

impl ResourceQuotas {
    pub fn new(context: &Context, departures: Departures) -> Self {
        let reflectors = &context.reflectors;
        let (quotas, pods, services) = (reflectors.of(), reflectors.of(), reflectors.of());
        Self {
            quotas,
            pods,
            services,
            claims: reflectors.of(),
            departures,
            kinds: Mutex::default(),
            last_list: Arc::default(),
        }
    }

    /// How `resource` is reached; `None` if no such resource is served.
    async fn find(&self, resource: Resource<'_>, lead: &Lead) -> Result<Option<ApiResource>, ReconcileError> {
        if resource.group.is_empty() {
            let (version, plural) = ("v1".to_owned(), resource.name.to_owned());
            let api_version = version.clone();
            return Ok(Some(ApiResource { group: String::new(), version, api_version, kind: String::new(), plural }));
        }
        let among = |kinds: &Kinds| {
            let is_named = |found: &ApiResource| found.group == resource.group && found.plural == resource.name;
            let (found, able) = kinds.resources.iter().find(|(found, _)| is_named(found))?;
            (able.scope == Scope::Namespaced && able.supports_operation(verbs::LIST)).then(|| found.clone())
        };
        let known = self.kinds.lock().clone();
        if let Some((at, kinds)) = known
            && (among(&kinds).is_some() || self.is_current(at))
        {
            return Ok(among(&kinds));
        }
        let at = clock::now();
        let kinds = Arc::new(Kinds::discover(&lead.client).await.map_err(api("discover resources"))?);
        *self.kinds.lock() = Some((at, Arc::clone(&kinds)));
        Ok(among(&kinds))
    }

    /// Whether a discovery that began at `began` still shows which resources are not served.
    fn is_current(&self, began: Instant) -> bool {
        let last_list = *self.last_list.lock();
        began.elapsed() < limits::KINDS_AGE && last_list.is_none_or(|listed| listed < began)
    }

    /// Adds the namespace's objects of `resource` to `recount`. Returns the earliest time at which one of them stops
    /// counting without an event.
    async fn count(
        &self,
        namespace: &str,
        resource: Resource<'_>,
        recount: &mut Recount<'_>,
        lead: &Lead,
    ) -> Result<Option<Timestamp>, ReconcileError> {
        let Some(found) = self.find(resource, lead).await? else { return Ok(None) };
        let mut page = ListParams::default();
        if resource.is_only_counted() {
            page = page.limit(1);
        }
        let Some(mut list) = self.list(namespace, &found, &page, lead).await? else { return Ok(None) };
        // An aggregated server need not say how many objects follow the page.
        if !tree::text(&list, "/metadata/continue").is_empty()
            && tree::int(&list, "/metadata/remainingItemCount").is_none()
        {
            let Some(whole) = self.list(namespace, &found, &ListParams::default(), lead).await? else {
                return Ok(None);
            };
            list = whole;
        }

        let objects = tree::list(&list, "/items");
        if resource.is_only_counted() {
            let rest = tree::int(&list, "/metadata/remainingItemCount").unwrap_or(0);
            recount.number(resource, objects.len() + usize::try_from(rest).unwrap_or(0));
            return Ok(None);
        }
        recount.objects(resource, objects);
        let now = time_now().0;
        Ok(objects.iter().filter_map(ends_at).filter(|end| *end >= now).min())
    }

    /// Lists objects. Returns `None` if the core group has no such resource.
    async fn list(
        &self,
        namespace: &str,
        resource: &ApiResource,
        page: &ListParams,
        lead: &Lead,
    ) -> Result<Option<Value>, ReconcileError> {
        let what = format!("list the {} of a quota", resource.plural);
        let request = Request::new(DynamicObject::url_path(resource, Some(namespace))).list(page);
        let request = request.map_err(|error| ReconcileError::Invalid(format!("{what}: {error}")))?;

        let list = lead.client.request::<Value>(request).await;
        if list.as_ref().is_err_and(is_not_found) {
            if resource.group.is_empty() {
                return Ok(None);
            }
            // The discovered version is no longer served. The retry discovers its successor.
            *self.kinds.lock() = None;
        }
        list.map(Some).map_err(api(what))
    }
}

impl Controller for ResourceQuotas {
    const NAME: &'static str = "resourcequota";

    fn watch(&self, intake: &Intake) {
        events::watch(self, intake);
    }

    fn all(&self) -> Vec<Key> {
        self.quotas.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(quota) = self.quotas.get(key) else { return Ok(Outcome::Done) };
        let tree = serde_json::to_value(&*quota).map_err(|error| ReconcileError::Invalid(error.to_string()))?;
        let mut recount = Recount::new(&tree, time_now().0);
        let (mut failure, mut end) = (None, None);
        for resource in limited_resources(&tree) {
            match self.count(&key.namespace, resource, &mut recount, lead).await {
                Ok(ends) => end = [end, ends].into_iter().flatten().min(),
                // One kind that cannot be read does not keep the others from being counted.
                Err(error) => drop(failure.get_or_insert(error)),
            }
        }
        if let Some(status) = recount.status() {
            write(&quota, status, lead).await?;
        }
        match failure {
            Some(error) => Err(error),
            None => Ok(Outcome::After(pause_until(end))),
        }
    }
}

/// The delay until an object stops counting at `end`, or until the periodic resync.
fn pause_until(end: Option<Timestamp>) -> Duration {
    let left = end.map(|end| end.duration_since(time_now().0).as_secs()).and_then(|left| u64::try_from(left).ok());
    left.map_or(limits::QUOTA_PERIOD, |left| Duration::from_secs(left + 1).min(limits::QUOTA_PERIOD))
}

/// Writes the status with the resourceVersion of `quota`, so that it conflicts with any charge since then.
async fn write(quota: &ResourceQuota, status: Value, lead: &Lead) -> Result<(), ReconcileError> {
    let status = serde_json::from_value(status).map_err(|error| ReconcileError::Invalid(error.to_string()))?;
    let key = Key::of(&quota.metadata);
    let changed = ResourceQuota { status: Some(status), ..quota.clone() };
    let stored: Api<ResourceQuota> = Api::namespaced(lead.client.clone(), &key.namespace);
    match update_status(&stored, quota, &changed).await {
        Err(error) if !is_not_found(&error) => Err(api("write the status of a quota")(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
