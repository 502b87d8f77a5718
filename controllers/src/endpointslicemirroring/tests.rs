//! The controller against a server that keeps the slices it is given.

use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::client::Body;
use parking_lot::Mutex;
use pintle_base::task;
use pintle_client::{Clients, Reflectors};
use serde_json::{Value, json};

use super::*;

struct World {
    mirrors: Mirrors,
    slices: SharedReflector<EndpointSlice>,
    lead: Lead,
    /// The writes, as method and addresses.
    log: Arc<Mutex<Vec<String>>>,
}

fn world() -> World {
    let slices: SharedReflector<EndpointSlice> = SharedReflector::detached();
    let log: Arc<Mutex<Vec<String>>> = Arc::default();
    let (stored, seen) = (slices.clone(), Arc::clone(&log));
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let (stored, seen) = (stored.clone(), Arc::clone(&seen));
        async move {
            let method = request.method().to_string();
            let name = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
            let body = request.into_body().collect_bytes().await?;
            let mut slice: Value = serde_json::from_slice(&body).unwrap_or_default();
            let addresses: Vec<&str> = slice["endpoints"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|endpoint| endpoint["addresses"][0].as_str())
                .collect();
            seen.lock().push(format!("{method} {}", addresses.join(",")));
            if method == "DELETE" {
                let gone = stored.get(&Key::new("ns", name));
                gone.into_iter().for_each(|slice| stored.remove((*slice).clone()));
                return Ok::<_, tower::BoxError>(http::Response::new(
                    json!({"kind": "Status", "status": "Success"}).to_string(),
                ));
            }
            if method == "POST" {
                slice["metadata"]["name"] = json!("web-x");
                slice["metadata"]["uid"] = json!("x");
            }
            stored.apply(serde_json::from_value(slice.clone())?);
            Ok(http::Response::new(slice.to_string()))
        }
    });
    let clients = Clients::in_process(service);
    let group = task::Group::new("test");
    let context = Context::new(clients.clone(), Reflectors::for_controllers(clients.unfenced(), &group), group);
    let mirrors = Mirrors {
        endpoints: SharedReflector::detached(),
        services: SharedReflector::detached(),
        slices: Slices::over(&context, slices.clone(), plan::MANAGER),
        recorder: Recorder::discarding(),
    };
    mirrors.watch(&Intake::default());
    World { mirrors, slices, lead: Lead { term: 1, client: clients.fenced(1) }, log }
}

impl World {
    fn service(&self, selector: Value) {
        let service = json!({"metadata": {"namespace": "ns", "name": "web"}, "spec": {"selector": selector}});
        self.mirrors.services.apply(serde_json::from_value(service).expect("service"));
    }

    fn endpoints(&self, address: &str) {
        let subsets = json!([{"addresses": [{"ip": address}], "ports": [{"port": 80}]}]);
        let value = json!({"metadata": {"namespace": "ns", "name": "web", "uid": "e"}, "subsets": subsets});
        self.mirrors.endpoints.apply(serde_json::from_value(value).expect("endpoints"));
    }

    /// Reconciles once and returns the writes.
    async fn look(&self) -> String {
        let outcome = self.mirrors.reconcile(&Key::new("ns", "web"), &self.lead).await.expect("reconciled");
        assert_eq!(outcome, Outcome::Done);
        std::mem::take(&mut *self.log.lock()).join("; ")
    }
}

#[tokio::test]
async fn slices_follow_endpoints_of_services_without_selector() {
    let world = world();
    world.endpoints("10.1.2.3");
    assert_eq!(world.look().await, "", "there is no service");
    world.service(json!(null));
    assert_eq!(world.look().await, "POST 10.1.2.3");
    assert_eq!(world.look().await, "");
    world.endpoints("10.1.2.4");
    assert_eq!(world.look().await, "PUT 10.1.2.4");
    world.service(json!({"app": "web"}));
    assert_eq!(world.look().await, "DELETE ");
    assert!(world.slices.is_empty());
    world.service(json!(null));
    assert_eq!(world.look().await, "POST 10.1.2.4");
    let endpoints = world.mirrors.endpoints.get(&Key::new("ns", "web")).expect("endpoints");
    world.mirrors.endpoints.remove((*endpoints).clone());
    assert_eq!(world.look().await, "DELETE ");
}
