//! Tests of what counts as proof that an owner is gone.

use kube::api::ApiResource;
use kube::core::GroupVersionKind;
use kube::discovery::{ApiCapabilities, Scope};
use serde_json::Value;

use super::*;
use crate::runtime::fake_api::{FakeApi, Response, failure, not_found, not_served, ok};

/// Indexes of the resources, in the order of discovery.
const CRDS: usize = 0;
const SECRETS: usize = 1;
const VOLUMES: usize = 2;
const WIDGETS: usize = 3;

const DELETED: [&str; 1] = ["DELETE /api/v1/namespaces/ns/secrets/data"];

struct World {
    api: FakeApi,
    collector: Collector,
    watches: Watches,
    listing: Listing,
}

impl World {
    /// A collector that has discovered widgets in `v1`. `widgets` responds to the requests for them.
    fn new(widgets: impl Fn(&str) -> Response + Send + Sync + 'static) -> Self {
        let api = FakeApi::new(move |request, _| {
            if request.contains("/widgets/") {
                return widgets(request);
            }
            (200, json!({"metadata": {"uid": request.rsplit('/').next()}}))
        });
        let collector = Collector::new(api.lead.clone(), Departures::default(), Recorder::discarding());

        let mut world = Self { api, collector, watches: Watches::default(), listing: Listing::default() };
        world.discover(Some("v1"));
        world
    }

    /// Returns the number of watches that were started.
    fn discover(&mut self, widget_version: Option<&str>) -> usize {
        let resource = |group: &str, version: &str, kind: &str, scope: Scope| {
            let operations = ["list", "watch", "delete"].map(str::to_owned).to_vec();
            let api = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
            (api, ApiCapabilities { scope, subresources: Vec::new(), operations })
        };
        let mut resources = vec![
            resource("apiextensions.k8s.io", "v1", "CustomResourceDefinition", Scope::Cluster),
            resource("", "v1", "Secret", Scope::Namespaced),
            resource("", "v1", "PersistentVolume", Scope::Cluster),
        ];
        resources.extend(widget_version.map(|version| resource("example.com", version, "Widget", Scope::Namespaced)));

        let kinds = Kinds { resources, ..Kinds::default() };
        let change = self.watches.renew(&self.collector.resources, &kinds, &self.api.lead);
        self.collector.on_discovery(&change.gone, &mut self.listing);
        change.added.len()
    }

    /// Adds an object whose uid is its name.
    fn apply(&mut self, resource: usize, name: &str, mut metadata: Value) {
        metadata["name"] = json!(name);
        metadata["uid"] = json!(name);
        if matches!(resource, SECRETS | WIDGETS) {
            metadata["namespace"] = json!("ns");
        }
        let object = serde_json::from_value(json!({"metadata": metadata})).expect("metadata");
        self.collector.on_watch_event(resource, Ok(Event::Apply(object)), &mut self.listing);
    }

    fn delete(&mut self, resource: usize, uid: &str) {
        let object = serde_json::from_value(json!({"metadata": {"name": uid, "uid": uid}})).expect("metadata");
        self.collector.on_watch_event(resource, Ok(Event::Delete(object)), &mut self.listing);
    }

    /// Evaluates an object, and returns the writes.
    async fn collect(&self, uid: &str) -> Vec<String> {
        self.collector.attend(uid.to_owned()).await;
        self.api.take_writes()
    }
}

fn owned_by_widget(name: &str) -> Value {
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": name, "uid": name,
        "blockOwnerDeletion": true});
    json!({"ownerReferences": [owner]})
}

fn terminating(finalizer: &str) -> Value {
    json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [finalizer]})
}

#[tokio::test(start_paused = true)]
async fn only_a_response_about_the_owner_proves_its_absence() {
    let is_collected = async |response: Response| {
        let mut world = World::new(move |_| response.clone());
        world.apply(SECRETS, "data", owned_by_widget("w"));
        world.collect("data").await == DELETED
    };

    assert!(is_collected(not_found("w")).await);
    assert!(is_collected((200, json!({"metadata": {"name": "w", "uid": "successor"}}))).await);
    assert!(!is_collected((200, json!({"metadata": {"name": "w", "uid": "w"}}))).await);
    assert!(!is_collected(not_served()).await);
    assert!(!is_collected(not_found("another")).await);
    assert!(!is_collected((404, json!("404 page not found"))).await);
    assert!(!is_collected(failure(503, "ServiceUnavailable")).await);
}

#[tokio::test(start_paused = true)]
async fn replaced_version_keeps_dependents_until_the_owner_is_deleted() {
    let mut world = World::new(|_| not_served());
    world.apply(WIDGETS, "w", json!({}));
    world.apply(SECRETS, "data", owned_by_widget("w"));

    assert_eq!(world.discover(Some("v2")), 1);
    assert!(world.collect("data").await.is_empty());

    world.delete(WIDGETS, "w");
    assert_eq!(world.collect("data").await, DELETED);
}

#[tokio::test(start_paused = true)]
async fn vanished_kind_loses_only_the_dependents_of_deleted_owners() {
    let mut world = World::new(|_| not_served());
    for (owner, dependent) in [("deleted", "data"), ("hidden", "kept")] {
        world.apply(WIDGETS, owner, json!({}));
        world.apply(SECRETS, dependent, owned_by_widget(owner));
    }

    world.delete(WIDGETS, "deleted");
    world.discover(None);

    assert_eq!(world.collect("data").await, DELETED);
    assert!(world.collect("kept").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn dangling_reference_to_an_unserved_version_deletes_nothing() {
    let mut world = World::new(|request| if request.contains("/v2/") { not_found("w") } else { not_served() });
    world.discover(Some("v2"));
    world.apply(SECRETS, "data", owned_by_widget("w"));

    assert!(world.collect("data").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn cluster_scoped_object_outlives_a_namespaced_owner() {
    let mut world = World::new(|_| not_found("w"));
    world.apply(VOLUMES, "pv", owned_by_widget("w"));
    assert!(world.collect("pv").await.is_empty());

    world.apply(WIDGETS, "w", terminating(graph::FOREGROUND));
    assert!(world.collect("pv").await.is_empty());
    assert_eq!(world.collector.graph.lock().evaluate("w", &BTreeSet::new()), Verdict::Finish(graph::FOREGROUND));

    world.delete(WIDGETS, "w");
    assert!(world.collect("pv").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn orphaning_waits_for_an_unserved_dependent_and_releases_the_others() {
    let mut world = World::new(|_| not_served());
    let owned = json!({"ownerReferences": [{"apiVersion": "v1", "kind": "Secret", "name": "owner", "uid": "owner"}]});
    world.apply(CRDS, "widgets.example.com", json!({}));
    world.apply(WIDGETS, "a", owned.clone());
    world.apply(SECRETS, "b", owned);
    world.discover(None);

    world.apply(SECRETS, "owner", terminating(graph::ORPHAN));
    assert_eq!(world.collect("owner").await, ["PATCH /api/v1/namespaces/ns/secrets/b"]);
    world.apply(SECRETS, "b", json!({}));
    assert!(world.collect("owner").await.is_empty());

    world.delete(CRDS, "widgets.example.com");
    world.discover(None);
    assert_eq!(world.collect("owner").await, ["PATCH /api/v1/namespaces/ns/secrets/owner"]);
}

#[tokio::test(start_paused = true)]
async fn orphaning_waits_for_a_built_in_kind_that_cannot_be_listed() {
    let mut world = World::new(|_| not_served());
    for resource in [VOLUMES, WIDGETS] {
        let error = kube::runtime::watcher::Error::NoResourceVersion;
        world.collector.on_watch_event(resource, Err(error), &mut world.listing);
    }
    world.apply(SECRETS, "owner", terminating(graph::ORPHAN));
    assert!(world.collect("owner").await.is_empty());

    world.collector.on_watch_event(VOLUMES, Ok(Event::InitDone), &mut world.listing);
    assert_eq!(world.collect("owner").await, ["PATCH /api/v1/namespaces/ns/secrets/owner"]);
}

#[tokio::test(start_paused = true)]
async fn owner_name_is_escaped() {
    let owner = (200, json!({"metadata": {"uid": "w?x"}}));
    let mut world = World::new(move |request| if request.ends_with("/w%3Fx") { owner.clone() } else { ok() });
    world.apply(SECRETS, "data", owned_by_widget("w?x"));

    assert!(world.collect("data").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn force_deleted_crd_keeps_the_dependents_of_its_objects() {
    let mut world = World::new(|_| not_served());
    world.apply(CRDS, "widgets.example.com", json!({}));
    world.apply(WIDGETS, "w", json!({}));
    world.apply(SECRETS, "data", owned_by_widget("w"));

    world.delete(CRDS, "widgets.example.com");
    world.discover(None);

    assert!(world.collect("data").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn panic_is_confined_to_its_object() {
    let mut world = World::new(|request| not_found(request.rsplit('/').next().unwrap_or_default()));
    world.collector.departures.on_departure(|_, _| panic!("planted"));
    world.apply(WIDGETS, "bad", owned_by_widget("w"));
    world.apply(SECRETS, "data", owned_by_widget("w"));

    world.collect("bad").await;

    assert!(world.collector.panicked.lock().contains_key("bad"));
    assert_eq!(world.collect("data").await, DELETED);
}

#[tokio::test(start_paused = true)]
async fn dependent_that_is_listed_after_an_orphan_deletion_is_released() {
    let mut world = World::new(|_| not_found("w"));
    world.apply(WIDGETS, "w", terminating(graph::ORPHAN));
    world.collect("w").await;
    world.delete(WIDGETS, "w");

    world.apply(SECRETS, "data", owned_by_widget("w"));

    assert_eq!(world.collect("data").await, ["PATCH /api/v1/namespaces/ns/secrets/data"]);
}

#[tokio::test(start_paused = true)]
async fn lowercase_owner_kind_is_resolved() {
    let mut world = World::new(|_| not_found("w"));
    let mut metadata = owned_by_widget("w");
    metadata["ownerReferences"][0]["kind"] = json!("widget");
    world.apply(SECRETS, "data", metadata);

    assert_eq!(world.collect("data").await, DELETED);
}

#[tokio::test(start_paused = true)]
async fn foreground_deletion_also_deletes_dependents_that_do_not_block() {
    let mut world = World::new(|_| (200, json!({"metadata": {"name": "w", "uid": "w"}})));
    let mut dependent = owned_by_widget("w");
    dependent["ownerReferences"][0]["blockOwnerDeletion"] = json!(false);
    world.apply(SECRETS, "data", dependent);
    world.apply(WIDGETS, "w", terminating(graph::FOREGROUND));

    let writes = world.collect("w").await;
    assert_eq!(writes, [DELETED[0], "PATCH /apis/example.com/v1/namespaces/ns/widgets/w"]);
}

#[tokio::test(start_paused = true)]
async fn listed_crd_triggers_a_discovery() {
    let mut world = World::new(|_| (200, json!({})));
    let crd = serde_json::from_value(json!({"metadata": {"name": "new", "uid": "new"}})).expect("metadata");
    world.collector.on_watch_event(CRDS, Ok(Event::InitApply(crd)), &mut world.listing);
    assert!(clock::timeout(limits::KINDS_RETRY, world.collector.redefined.notified()).await.is_ok());
}

#[tokio::test]
async fn complete_list_is_reported_to_subscribers() {
    let mut world = World::new(|_| ok());
    let listed: Arc<Mutex<Vec<String>>> = Arc::default();
    let log = Arc::clone(&listed);
    world.collector.departures.on_list(move |resource| log.lock().push(resource.plural.clone()));

    world.collector.on_watch_event(WIDGETS, Ok(Event::InitDone), &mut world.listing);
    assert_eq!(*listed.lock(), ["widgets"]);
}
