//! Discovers the kinds whose objects can be owned, and watches each. Kinds come and go with CRDs and aggregated API
//! servers.
//!
//! Invariants: a resource keeps its index for the whole term, also when its version changes. A group whose discovery
//! fails keeps its watches.

use std::collections::HashMap;
use std::sync::Arc;

use futures::stream::{AbortHandle, BoxStream, abortable};
use futures::{FutureExt, StreamExt};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Api;
use kube::api::ApiResource;
use kube::discovery::{Scope, verbs};
use kube::runtime::watcher::{self, Event};
use parking_lot::RwLock;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use tokio::sync::{Notify, mpsc};

use super::Metadata;
use crate::limits;
use crate::runtime::{Kinds, Lead};

pub(super) const CRD_GROUP: &str = "apiextensions.k8s.io";
pub(super) const CRDS: &str = "customresourcedefinitions";

/// A resource whose objects can be owned, and how to reach them.
#[derive(Debug, PartialEq)]
pub(super) struct Resource {
    pub api: ApiResource,
    pub namespaced: bool,
}

impl Resource {
    /// True if `owner` refers to this resource, in any version: each resource is watched in one version, and references
    /// may name any.
    pub fn is_of(&self, owner: &OwnerReference) -> bool {
        let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
        // Upstream's RESTMapper also knows each kind in lowercase.
        self.api.group == group && (self.api.kind == owner.kind || self.api.kind.to_lowercase() == owner.kind)
    }

    /// True for CustomResourceDefinitions and APIServices: other kinds come and go with them.
    pub fn defines_kinds(&self) -> bool {
        matches!(
            (self.api.group.as_str(), self.api.plural.as_str()),
            (CRD_GROUP, CRDS) | ("apiregistration.k8s.io", "apiservices")
        )
    }
}

/// All resources there have been in this term, by index.
#[derive(Debug, Default)]
pub(super) struct Table(RwLock<Vec<Entry>>);

#[derive(Debug)]
struct Entry {
    /// As it was last discovered.
    resource: Arc<Resource>,
    is_served: bool,
}

impl Table {
    pub fn len(&self) -> usize {
        self.0.read().len()
    }

    pub fn get(&self, index: usize) -> Option<Arc<Resource>> {
        self.0.read().get(index).map(|entry| Arc::clone(&entry.resource))
    }

    pub fn index_of(&self, group: &str, plural: &str) -> Option<usize> {
        self.0.read().iter().position(|entry| entry.resource.api.group == group && entry.resource.api.plural == plural)
    }

    pub fn is_served(&self, index: usize) -> bool {
        self.0.read().get(index).is_some_and(|entry| entry.is_served)
    }

    /// The resource that `owner` is of. If its kind has moved to another resource, the served one counts.
    pub fn of_owner(&self, owner: &OwnerReference) -> Option<Arc<Resource>> {
        let entries = self.0.read();
        let matching = entries.iter().filter(|entry| entry.resource.is_of(owner));
        matching.max_by_key(|entry| entry.is_served).map(|entry| Arc::clone(&entry.resource))
    }

    /// Adds or updates a served resource, and returns its index.
    pub fn put(&self, resource: Resource) -> usize {
        let known = self.index_of(&resource.api.group, &resource.api.plural);
        let entry = Entry { resource: Arc::new(resource), is_served: true };

        let mut entries = self.0.write();
        if let Some(index) = known {
            entries[index] = entry;
            return index;
        }
        entries.push(entry);
        entries.len() - 1
    }

    fn mark_unserved(&self, index: usize) {
        if let Some(entry) = self.0.write().get_mut(index) {
            entry.is_served = false;
        }
    }
}

/// One item of a metadata watch.
pub(super) type WatchEvent = Result<Event<Metadata>, watcher::Error>;
type Stream = BoxStream<'static, (usize, WatchEvent)>;

/// The watches there are, by index of their resource.
#[derive(Default)]
pub(super) struct Watches(HashMap<usize, (Arc<Resource>, AbortHandle)>);

/// The watches that a new discovery added and removed.
pub(super) struct Change {
    pub added: Vec<Stream>,
    pub gone: Vec<usize>,
}

/// Discovers the kinds of the API every [`limits::KINDS_PERIOD`], and soon after `redefined`; does not return. Runs
/// beside the watches, which must not wait for a slow group.
pub(super) async fn discover(lead: &Lead, redefined: &Notify, found: mpsc::Sender<Kinds>) {
    let mut ticker = clock::ticker(limits::KINDS_PERIOD);
    loop {
        tokio::select! {
            _ = ticker.tick() => (),
            // A CRD changes several times before it is served, and is rarely installed alone.
            () = redefined.notified() => {
                clock::sleep(limits::KINDS_RETRY).await;
                // This discovery covers the changes that came during the pause.
                let _ = redefined.notified().now_or_never();
            }
        }
        match Kinds::discover(&lead.client).await {
            Ok(kinds) => {
                for (version, why) in &kinds.failed {
                    tracing::debug!(version, why, "garbage collector cannot see the kinds of a group");
                }
                // The watches end with the term, as this does.
                let _ = found.send(kinds).await;
            }
            Err(error) => {
                tracing::warn!(error = %Chain(&error), "garbage collector cannot discover kinds, will retry");
                ticker.reset_after(limits::KINDS_RETRY);
            }
        }
    }
}

impl Watches {
    /// Starts watches for the new and changed ones of `kinds`, and stops those of kinds that are gone.
    pub fn renew(&mut self, table: &Table, kinds: &Kinds, lead: &Lead) -> Change {
        let able = kinds.resources.iter().filter(|(resource, able)| {
            // Events own nothing that must be collected in order.
            let is_events = resource.plural == "events" && matches!(resource.group.as_str(), "" | "events.k8s.io");
            !is_events && [verbs::DELETE, verbs::LIST, verbs::WATCH].iter().all(|verb| able.supports_operation(verb))
        });
        let served: Vec<usize> = able
            .map(|(api, able)| table.put(Resource { api: api.clone(), namespaced: able.scope == Scope::Namespaced }))
            .collect();
        let mut added = Vec::new();
        for index in &served {
            let Some(resource) = table.get(*index) else { continue };
            if self.0.get(index).is_some_and(|(watched, _)| *watched == resource) {
                continue;
            }

            let (stream, handle) = abortable(watch(*index, &resource, lead));
            if let Some((_, outdated)) = self.0.insert(*index, (resource, handle)) {
                outdated.abort();
            }
            added.push(stream.boxed());
        }
        let silent = |index: &usize| {
            table.get(*index).is_some_and(|resource| {
                let of_group = |version: &String| version.split('/').next() == Some(resource.api.group.as_str());
                kinds.failed.keys().any(of_group)
            })
        };
        let gone: Vec<usize> =
            self.0.keys().filter(|index| !served.contains(index) && !silent(index)).copied().collect();
        for index in &gone {
            table.mark_unserved(*index);
            if let Some((_, handle)) = self.0.remove(index) {
                handle.abort();
            }
        }
        if !added.is_empty() || !gone.is_empty() {
            tracing::debug!(new = added.len(), gone = gone.len(), "garbage collector watches other kinds");
        }
        Change { added, gone }
    }
}

/// Watches one resource, with exponential backoff after failures.
fn watch(index: usize, resource: &Resource, lead: &Lead) -> Stream {
    let objects: Api<Metadata> = Api::all_with(lead.client.clone(), &resource.api);
    let events = watcher::watcher(objects, watcher::Config::default());
    let backoff = Backoff::new(limits::KINDS_RETRY, limits::KINDS_PERIOD);
    let paced = events.boxed().scan(backoff, move |backoff, event| {
        let pause = match &event {
            // Each attempt to list begins with these, also one that fails.
            Ok(Event::Init | Event::InitApply(_)) => None,
            Ok(_) => {
                backoff.reset();
                None
            }
            Err(_) => Some(backoff.next_delay()),
        };
        async move {
            if let Some(pause) = pause {
                clock::sleep(pause).await;
            }
            Some((index, event))
        }
    });
    paced.boxed()
}

#[cfg(test)]
mod tests {
    use kube::client::Body;
    use kube::discovery::ApiCapabilities;
    use pintle_client::Clients;

    use super::*;
    use crate::runtime::fake_api::{self, FakeApi};

    fn kinds(plurals: &[&str], failed: &[&str]) -> Kinds {
        let resource = |name: &&str| {
            let api = ApiResource {
                group: "example.com".into(),
                version: "v1".into(),
                api_version: "example.com/v1".into(),
                kind: (*name).into(),
                plural: (*name).into(),
            };
            let operations = ["list", "watch", "delete"].map(str::to_owned).to_vec();
            (api, ApiCapabilities { scope: Scope::Namespaced, subresources: Vec::new(), operations })
        };
        let failed = failed.iter().map(|version| ((*version).to_owned(), "down".to_owned())).collect();
        Kinds { resources: plurals.iter().map(resource).collect(), failed, ..Kinds::default() }
    }

    #[tokio::test]
    async fn watches_follow_discovery_and_survive_unavailable_api_group() {
        let service = tower::service_fn(|_: http::Request<Body>| async {
            Ok::<_, tower::BoxError>(http::Response::new(String::new()))
        });
        let lead = Lead { term: 1, client: Clients::in_process(service).fenced(1) };
        let (table, mut watches) = (Table::default(), Watches::default());
        let mut renew = |kinds: Kinds| {
            let change = watches.renew(&table, &kinds, &lead);
            (change.added.len(), change.gone)
        };
        assert_eq!(renew(kinds(&["a", "b"], &[])), (2, vec![]));
        assert_eq!(renew(kinds(&["a", "b", "c"], &[])), (1, vec![]));
        assert_eq!(renew(kinds(&[], &["example.com/v1"])), (0, vec![]));
        assert_eq!(renew(kinds(&["a", "c"], &[])), (0, vec![1]));
        assert_eq!(renew(kinds(&["a", "b", "c"], &[])), (1, vec![]), "it came back");
        assert_eq!(table.len(), 3);
        let owner = |api_version: &str| OwnerReference {
            api_version: api_version.into(),
            kind: "b".into(),
            ..OwnerReference::default()
        };
        assert!(table.of_owner(&owner("example.com/v9")).is_some(), "one resource, whichever version is named");
        assert!(table.of_owner(&owner("example.org/v1")).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn discovery_is_refreshed_soon_after_crd_change() {
        let service = tower::service_fn(|_: http::Request<Body>| async {
            Ok::<_, tower::BoxError>(http::Response::new(r#"{"items": []}"#.to_owned()))
        });
        let lead = Lead { term: 1, client: Clients::in_process(service).fenced(1) };
        let (redefined, (found, mut kinds)) = (Notify::new(), mpsc::channel(1));
        let begin = clock::now();
        let look = async {
            kinds.recv().await.expect("at the start");
            redefined.notify_one();
            redefined.notify_one();
            kinds.recv().await.expect("after the change");
            assert_eq!(begin.elapsed(), limits::KINDS_RETRY);
            kinds.recv().await.expect("as always");
            assert_eq!(begin.elapsed(), limits::KINDS_PERIOD);
        };
        tokio::select! {
            () = discover(&lead, &redefined, found) => (),
            () = look => (),
        }
    }

    #[tokio::test]
    async fn only_built_in_events_are_ignored() {
        let server = FakeApi::new(|_, _| fake_api::ok());
        for (group, watches) in [("", 0), ("events.k8s.io", 0), ("example.com", 1)] {
            let mut found = kinds(&["events"], &[]);
            found.resources[0].0.group = group.to_owned();
            let change = Watches::default().renew(&Table::default(), &found, &server.lead);
            assert_eq!(change.added.len(), watches, "{group}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failing_list_is_retried_with_growing_delays() {
        let server = FakeApi::new(|_, _| fake_api::failure(403, "Forbidden"));
        let (api, _) = kinds(&["a"], &[]).resources.remove(0);
        let events = watch(0, &Resource { api, namespaced: true }, &server.lead);
        let failures = events.filter(|(_, event)| std::future::ready(event.is_err()));

        let begin = clock::now();
        assert_eq!(failures.take(3).count().await, 3);
        assert!(begin.elapsed() >= limits::KINDS_RETRY * (1 + 2 + 4));
    }
}
