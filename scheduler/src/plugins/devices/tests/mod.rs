//! A cluster of a few nodes for the plugin, and an API server that stores claims.

mod allocator;
mod claims;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use kube::client::Body;
use serde_json::json;

use super::*;
use crate::plugins::{Budgets, SpreadDefaults};

/// The outcome of a write to a claim's status.
#[derive(Clone, Copy)]
enum Fate {
    Refused,
    /// It is stored, but the response is an error.
    Unanswered,
}

#[derive(Default)]
struct Stored {
    claims: BTreeMap<String, Value>,
    version: u64,
    fate: Option<Fate>,
    writes: usize,
}

struct World {
    sources: Sources,
    points: Points,
    nodes: Vec<NodeInfo>,
    stored: Arc<Mutex<Stored>>,
    wakes: Arc<AtomicUsize>,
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

/// A request for devices of the class `gpu`.
fn request(name: &str, more: Value) -> Value {
    let mut exactly = json!({"deviceClassName": "gpu"});
    merge(&mut exactly, &more);
    json!({"name": name, "exactly": exactly})
}

fn asking(more: Value) -> Value {
    json!({"requests": [request("r", more)]})
}

fn selecting(expression: &str) -> Value {
    json!({"selectors": [{"cel": {"expression": expression}}]})
}

fn plain(count: usize) -> Value {
    (0..count).map(|at| json!({"name": format!("d{at}")})).collect()
}

fn pod(name: &str, claims: &[&str]) -> PodInfo {
    let claims: Vec<_> = claims.iter().map(|claim| json!({"name": claim, "resourceClaimName": claim})).collect();
    let spec = json!({"containers": [], "resourceClaims": claims});
    PodInfo::new(Arc::new(from(json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "spec": spec}))))
}

impl World {
    /// The nodes `n0`, `n1`..., two to a rack, and the class `gpu`.
    fn new(nodes: u32) -> Self {
        let (sources, wakes) = (Sources::default(), Arc::new(AtomicUsize::new(0)));
        let count = Arc::clone(&wakes);
        sources.waker().connect(move |_| _ = count.fetch_add(1, Ordering::Relaxed));
        let node = |id| {
            let labels = Arc::new([("rack".to_owned(), format!("r{}", id / 2))].into());
            NodeInfo { id, name: format!("n{id}"), labels, ..NodeInfo::default() }
        };
        let points = DynamicResources::build(&Value::Null, &sources).expect("the defaults are valid");
        let world = Self { sources, points, nodes: (0..nodes).map(node).collect(), stored: Arc::default(), wakes };
        world.class("gpu", selecting("device.driver == 'gpu.io'"));
        world
    }

    fn class(&self, name: &str, spec: Value) {
        self.sources.of::<DeviceClass>().apply(from(json!({"metadata": {"name": name}, "spec": spec})));
    }

    /// A slice that is a pool of its own, unless `more` says otherwise.
    fn slice(&self, name: &str, more: Value) {
        let mut spec = json!({"driver": "gpu.io", "pool": {"name": name, "generation": 1, "resourceSliceCount": 1}});
        merge(&mut spec, &more);
        self.sources.of::<ResourceSlice>().apply(from(json!({"metadata": {"name": name}, "spec": spec})));
    }

    fn offer(&self, node: &str, devices: Value) {
        self.slice(node, json!({"nodeName": node, "devices": devices}));
    }

    fn claim(&self, name: &str, devices: Value) {
        self.stored.lock().claims.remove(name);
        self.edit(
            name,
            json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "spec": {"devices": devices}}),
        );
        self.reflect(name);
    }

    /// Changes the stored claim; the reflector does not show it yet.
    fn edit(&self, name: &str, patch: Value) {
        self.stored.lock().write(name, &patch);
    }

    fn reflect(&self, name: &str) {
        self.sources.of::<ResourceClaim>().apply(from(self.stored(name)));
    }

    fn stored(&self, name: &str) -> Value {
        self.stored.lock().claims[name].clone()
    }

    fn tracker(&self) -> Arc<Mutex<ClaimTracker>> {
        self.sources.shared(|| unreachable!("the plugin has made it"))
    }

    fn woken(&self) -> bool {
        self.wakes.swap(0, Ordering::Relaxed) > 0
    }

    /// The state after Filter, and for each node `fits` or the reason.
    fn filter(&self, pod: &PodInfo) -> Result<(CycleState, Vec<String>), String> {
        let mut state = CycleState::default();
        let (before, filter) =
            (self.points.pre_filter.as_ref().expect("a point"), self.points.filter.as_ref().expect("a point"));
        before.pre_filter(&mut state, pod, &Snapshot::default()).map_err(|why| why.reasons.join(", "))?;
        let verdict =
            |node| filter.filter(&state, pod, node).map_or_else(|why| why.reasons.join(", "), |()| "fits".to_owned());
        let verdicts = self.nodes.iter().map(verdict).collect();
        Ok((state, verdicts))
    }

    /// Reserves on the first node that fits; the error is the reason of the first node.
    fn reserve(&self, pod: &PodInfo) -> Result<(CycleState, String), String> {
        let (mut state, verdicts) = self.filter(pod)?;
        let node = format!("n{}", verdicts.iter().position(|one| one == "fits").ok_or_else(|| verdicts[0].clone())?);
        self.points
            .reserve
            .as_ref()
            .expect("a point")
            .reserve(&mut state, pod, &node)
            .map_err(|why| why.reasons.join(", "))?;
        Ok((state, node))
    }

    fn unreserve(&self, state: &CycleState, pod: &PodInfo) {
        self.points.reserve.as_ref().expect("a point").unreserve(state, pod, "");
    }

    fn allocation(&self, claim: &str) -> Value {
        json!(self.tracker().lock().get(&Key::new("ns", claim)).and_then(Entry::allocation))
    }

    /// Makes a claim and a pod for it, and reserves: `node request=device...`, or the reason.
    fn give(&self, name: &str, devices: Value) -> String {
        self.claim(name, devices);
        let node = match self.reserve(&pod(name, &[name])) {
            Ok((_, node)) => node,
            Err(why) => return why,
        };
        let allocation = from(self.allocation(name));
        results(&allocation).iter().fold(node, |line, result| format!("{line} {}={}", result.request, result.device))
    }

    async fn pre_bind(&self, (state, node): &(CycleState, String), pod: &PodInfo) -> Result<(), String> {
        let point = self.points.pre_bind.as_ref().expect("a point");
        point.pre_bind(&self.client(), state, pod, node).await.map_err(|error| error.to_string())
    }

    /// A cycle without a node, and what follows it.
    async fn fail(&self, pod: &PodInfo) -> String {
        let (state, verdicts) = self.filter(pod).expect("the claims are there");
        assert!(!verdicts.contains(&"fits".to_owned()), "{verdicts:?}");
        let profile = Profile::standard("s", SpreadDefaults::none(), Budgets::none());
        let point = self.points.post_filter.as_ref().expect("a point");
        let attempt = point.post_filter(&profile, &state, pod, &Snapshot::default(), &[]);
        point.follow_up(&self.client(), &state, pod).await;
        let Attempt::Declined(message) = attempt else { panic!("no room is made: {attempt:?}") };
        message
    }

    fn client(&self) -> kube::Client {
        let stored = Arc::clone(&self.stored);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let stored = Arc::clone(&stored);
            async move {
                let path = request.uri().path().to_owned();
                let patch = serde_json::from_slice(&request.into_body().collect_bytes().await?).ok();
                let (code, body) = stored.lock().answer(&path, patch);
                Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(body.to_string())?)
            }
        });
        pintle_client::Clients::in_process(service).unfenced()
    }
}

impl Stored {
    fn write(&mut self, name: &str, patch: &Value) {
        self.version += 1;
        let claim = self.claims.entry(name.to_owned()).or_default();
        merge(claim, patch);
        claim["metadata"]["resourceVersion"] = self.version.to_string().into();
    }

    fn answer(&mut self, path: &str, patch: Option<Value>) -> (u16, Value) {
        let error = |code: u16| {
            (code, json!({"kind": "Status", "status": "Failure", "code": code, "reason": "r", "message": "m"}))
        };
        let (name, is_status) = (path.split('/').nth(7).expect("the path of a claim"), path.ends_with("/status"));
        let Some(claim) = self.claims.get(name) else { return error(404) };
        let Some(patch) = patch else { return (200, claim.clone()) };
        self.writes += 1;
        if ["uid", "resourceVersion"].iter().any(|field| patch["metadata"][field] != claim["metadata"][field]) {
            return error(409);
        }
        let fate = self.fate.take_if(|_| is_status);
        if matches!(fate, Some(Fate::Refused)) {
            return error(403);
        }
        let part = if is_status { "status" } else { "metadata" };
        self.write(name, &json!({part: patch[part]}));
        if fate.is_some() { error(504) } else { (200, self.claims[name].clone()) }
    }
}
