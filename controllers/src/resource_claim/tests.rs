//! Both controllers against an API server that keeps objects by their path.

use std::collections::BTreeMap;

use kube::client::Body;
use parking_lot::Mutex;
use serde_json::Value;

use super::*;

#[derive(Default)]
struct Stored {
    /// By `pods/NAME` or `resourceclaims/NAME`.
    objects: BTreeMap<String, Value>,
    writes: Vec<String>,
}

struct World {
    templates: Templates,
    reservations: Reservations,
    stored: Arc<Mutex<Stored>>,
    lead: Lead,
}

fn from<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("an object of its kind")
}

fn merge(into: &mut Value, patch: &Value) {
    let Value::Object(fields) = patch else { return into.clone_from(patch) };
    for (name, value) in fields {
        merge(&mut into[name], value);
    }
}

impl Stored {
    fn answer(&mut self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let error =
            |code: u16, reason| (code, json!({"status": "Failure", "code": code, "reason": reason, "message": "m"}));
        let path = path.split_once("/ns/").expect("a path in the namespace").1;
        let name = match method {
            "POST" => format!("{path}/{}", body["metadata"]["name"].as_str().expect("a name")),
            _ => path.trim_end_matches("/status").to_owned(),
        };
        let response = match (method, self.objects.get_mut(&name)) {
            ("POST", Some(_)) => return error(409, "AlreadyExists"),
            ("POST", None) => self.objects.entry(name).or_insert(body).clone(),
            (_, None) => return error(404, "NotFound"),
            ("GET", Some(object)) => return (200, object.clone()),
            ("DELETE", Some(_)) => self.objects.remove(&name).unwrap_or_default(),
            (_, Some(object)) => {
                merge(object, &body);
                object.clone()
            }
        };
        self.writes.push(format!("{method} {path}"));
        (200, response)
    }
}

impl World {
    fn new() -> Self {
        let stored: Arc<Mutex<Stored>> = Arc::default();
        let kept = Arc::clone(&stored);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let kept = Arc::clone(&kept);
            async move {
                let (head, body) = request.into_parts();
                let body = serde_json::from_slice(&body.collect_bytes().await?).unwrap_or_default();
                let (code, body) = kept.lock().answer(head.method.as_str(), head.uri.path(), body);
                Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(body.to_string())?)
            }
        });
        let (pods, claims) = (SharedReflector::detached(), SharedReflector::detached());
        Self {
            templates: Templates::over(
                pods.clone(),
                claims.clone(),
                SharedReflector::detached(),
                Recorder::discarding(),
            ),
            reservations: Reservations::over(pods, claims),
            lead: Lead { term: 1, client: pintle_client::Clients::in_process(service).unfenced() },
            stored,
        }
    }

    /// Changes a stored object, or makes it; the caches do not show it yet.
    fn put(&self, path: &str, patch: Value) {
        let name = path.split_once('/').expect("a kind and a name").1;
        let mut stored = self.stored.lock();
        let new = json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "spec": {"containers": []}});
        merge(stored.objects.entry(path.to_owned()).or_insert(new), &patch);
    }

    fn get(&self, path: &str) -> Value {
        self.stored.lock().objects.get(path).cloned().unwrap_or_default()
    }

    fn reflect(&self) {
        let objects = self.stored.lock().objects.clone();
        let of =
            |kind| objects.iter().filter(move |(path, _)| path.starts_with(kind)).map(|(_, object)| object.clone());
        // A cache passes over what has the version that it knows.
        self.templates.pods.replace(Vec::new());
        self.templates.pods.replace(of("pods/").map(from).collect());
        self.templates.claims.replace(of("resourceclaims/").map(from).collect());
    }

    /// The writes of one reconcile.
    async fn run(&self, controller: &impl Controller, name: &str) -> Vec<String> {
        controller.reconcile(&Key::new("ns", name), &self.lead).await.expect("a reconcile that goes well");
        std::mem::take(&mut self.stored.lock().writes)
    }

    async fn keep(&self) -> Vec<String> {
        self.reflect();
        self.run(&self.reservations, "c").await
    }

    fn consumers(&self) -> Vec<String> {
        plan::consumers(&from(self.get("resourceclaims/c"))).iter().map(|one| one.name.clone()).collect()
    }

    /// The claim `c` as the scheduler leaves it, and its pods.
    fn allocate(&self, pods: &[&str]) {
        let consumers: Value = pods.iter().map(|pod| json!({"resource": "pods", "name": pod, "uid": pod})).collect();
        let status = json!({"allocation": {"devices": {"results": []}}, "reservedFor": consumers});
        self.put("resourceclaims/c", json!({"metadata": {"finalizers": [plan::FINALIZER]}, "status": status}));
        pods.iter().for_each(|pod| self.user(pod, "n"));
    }

    fn user(&self, pod: &str, node: &str) {
        let spec = json!({"nodeName": node, "resourceClaims": [{"name": "g", "resourceClaimName": "c"}]});
        self.put(&format!("pods/{pod}"), json!({"spec": spec}));
    }

    /// The pod `p`, which names a template, and the name of its claim.
    fn templated(&self) -> String {
        self.put("pods/p", json!({"spec": {"resourceClaims": [{"name": "g", "resourceClaimTemplateName": "t"}]}}));
        self.reflect();
        plan::claim_name(&from(self.get("pods/p")), "g", 0)
    }

    fn add_template(&self) {
        let spec = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"devices": {"requests": [{"name": "r"}]}}});
        self.templates.templates.apply(from(json!({"metadata": {"namespace": "ns", "name": "t"}, "spec": spec})));
    }
}

const DELETED: &str = "2026-01-01T00:00:00Z";

#[tokio::test]
async fn pod_gets_one_resource_claim_from_template_despite_stale_caches() {
    let world = World::new();
    let name = world.templated();
    let missing = world.templates.reconcile(&Key::new("ns", "p"), &world.lead).await.expect_err("no template");
    assert_eq!(missing.to_string(), "resource claim template \"t\": not found");
    world.add_template();
    assert_eq!(world.run(&world.templates, "p").await, ["POST resourceclaims", "PATCH pods/p/status"]);
    assert_eq!(world.run(&world.templates, "p").await, ["PATCH pods/p/status"]);
    assert_eq!(
        world.get("pods/p")["status"]["resourceClaimStatuses"],
        json!([{"name": "g", "resourceClaimName": name}])
    );
    let claim = world.get(&format!("resourceclaims/{name}"));
    assert_eq!(
        (&claim["metadata"]["labels"]["a"], &claim["spec"]["devices"]["requests"][0]["name"]),
        (&json!("b"), &json!("r"))
    );
    world.reflect();
    assert!(world.run(&world.templates, "p").await.is_empty());
    world.stored.lock().objects.remove(&format!("resourceclaims/{name}"));
    world.reflect();
    assert_eq!(world.run(&world.templates, "p").await, ["POST resourceclaims"]);
}

#[tokio::test]
async fn foreign_resource_claim_is_never_recorded() {
    let world = World::new();
    let name = world.templated();
    world.add_template();
    world.put(&format!("resourceclaims/{name}"), json!({}));
    assert_eq!(world.run(&world.templates, "p").await, ["POST resourceclaims", "PATCH pods/p/status"]);
    assert_ne!(world.get("pods/p")["status"]["resourceClaimStatuses"][0]["resourceClaimName"], name);
}

#[test]
fn generated_name_is_valid_for_long_pod_names() {
    let pod = from(json!({"metadata": {"name": format!("{}.{}", "a".repeat(56), "b".repeat(100)), "uid": "u"}}));
    let name = plan::claim_name(&pod, "g", 0);
    assert!(name.len() <= 63 && !name.contains(".-") && name != plan::claim_name(&pod, "h", 0), "{name}");
}

#[tokio::test]
async fn resource_claim_of_finished_pod_is_deleted_and_not_recreated() {
    let world = World::new();
    let name = world.templated();
    world.add_template();
    world.run(&world.templates, "p").await;
    world.reflect();
    assert!(world.run(&world.reservations, &name).await.is_empty());
    world.put("pods/p", json!({"status": {"phase": "Succeeded"}}));
    world.reflect();
    assert_eq!(world.run(&world.reservations, &name).await, [format!("DELETE resourceclaims/{name}")]);
    world.reflect();
    assert!(world.run(&world.templates, "p").await.is_empty());
}

#[tokio::test]
async fn reservations_end_with_their_pods_and_last_one_deallocates() {
    let world = World::new();
    world.allocate(&["ended", "gone", "replaced", "unplaced", "stopping"]);
    assert!(world.keep().await.is_empty());
    world.put("pods/ended", json!({"status": {"phase": "Failed"}}));
    world.stored.lock().objects.remove("pods/gone");
    world.put("pods/replaced", json!({"metadata": {"uid": "new"}, "spec": {"nodeName": null}}));
    world.put("pods/unplaced", json!({"metadata": {"deletionTimestamp": DELETED}, "spec": {"nodeName": null}}));
    world.put("pods/stopping", json!({"metadata": {"deletionTimestamp": DELETED}}));
    assert_eq!(world.keep().await, ["PATCH resourceclaims/c/status"]);
    assert_eq!(world.consumers(), ["stopping"]);
    world.stored.lock().objects.remove("pods/stopping");
    assert_eq!(world.keep().await, ["PATCH resourceclaims/c/status", "PATCH resourceclaims/c"]);
    let claim = world.get("resourceclaims/c");
    assert_eq!((&claim["status"]["allocation"], &claim["metadata"]["finalizers"]), (&Value::Null, &json!([])));
}

#[tokio::test]
async fn reservation_is_kept_on_cache_miss_or_for_non_pod_consumer() {
    let world = World::new();
    world.allocate(&["p"]);
    world.reflect();
    world.templates.pods.replace(Vec::new());
    assert!(world.run(&world.reservations, "c").await.is_empty());
    let other = json!({"apiGroup": "x.io", "resource": "things", "name": "t", "uid": "t"});
    world.put("resourceclaims/c", json!({"status": {"reservedFor": [other]}}));
    world.stored.lock().objects.remove("pods/p");
    assert!(world.keep().await.is_empty());
}

#[tokio::test]
async fn allocated_resource_claim_is_reserved_for_prebound_pods() {
    let world = World::new();
    world.put("resourceclaims/c", json!({}));
    world.user("placed", "n");
    world.user("pending", "");
    assert!(world.keep().await.is_empty());
    world.allocate(&[]);
    world.keep().await;
    assert_eq!(world.consumers(), ["placed"]);
}

#[tokio::test]
async fn unreserved_resource_claim_keeps_finalizer_until_deleted() {
    let world = World::new();
    world.allocate(&[]);
    assert!(world.keep().await.is_empty());
    world.put("resourceclaims/c", json!({"metadata": {"deletionTimestamp": DELETED}}));
    assert_eq!(world.keep().await, ["PATCH resourceclaims/c/status", "PATCH resourceclaims/c"]);
}

#[tokio::test]
async fn unrecorded_claim_of_the_pod_is_used_whatever_its_name() {
    let world = World::new();
    world.templated();
    world.add_template();
    let claim = plan::new_claim(&ResourceClaimTemplate::default(), &from(world.get("pods/p")), "g", "random");
    world.templates.claims.apply(claim);

    assert_eq!(world.run(&world.templates, "p").await, ["PATCH pods/p/status"]);
    assert_eq!(world.get("pods/p")["status"]["resourceClaimStatuses"][0]["resourceClaimName"], "random");
}

#[test]
fn pod_leads_to_its_extended_resource_claim() {
    let status = json!({"extendedResourceClaimStatus": {"resourceClaimName": "c", "requestMappings": []}});
    let pod: PodView = from(json!({"metadata": {"namespace": "ns", "name": "p"}, "status": status}));

    assert_eq!(plan::claim_keys(&pod), [Key::new("ns", "c")]);
}
