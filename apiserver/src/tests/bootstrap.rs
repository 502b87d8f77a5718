//! The reconciliation of built-in objects that an operator has changed.

use std::future::ready;
use std::sync::Arc;

use futures::future::BoxFuture;
use pintle_api::status::Status;
use pintle_base::task::Group;
use serde_json::{Value, json};

use super::{DEADLINE, admin, config, free_address, harness, request, send_to, start};
use crate::ApiServer;
use crate::controllers::bootstrap::full_round;
use crate::hooks::{self, Hooks};
use crate::types::{Admit, Review};

const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
const SERVICE: &str = "/api/v1/namespaces/default/services/kubernetes";

/// Denies writes of the objects with this name.
struct Deny(&'static str);

impl Admit for Deny {
    fn mutate<'a>(&'a self, _: &'a mut Review<'_>) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(ready(Ok(())))
    }

    fn validate<'a>(&'a self, review: &'a Review<'_>) -> BoxFuture<'a, Result<Vec<String>, Status>> {
        let is_denied = review.object["metadata"]["name"] == self.0;
        Box::pin(ready(if is_denied { Err(Status::bad_request("denied")) } else { Ok(Vec::new()) }))
    }
}

async fn get(server: &ApiServer, path: &str) -> Option<Value> {
    let response = send_to(server, admin(), request(&format!("GET {path}"), "")).await;
    (response.code == 200).then(|| response.json())
}

async fn create(server: &ApiServer, path: &str, object: Value) {
    let response = send_to(server, admin(), request(&format!("POST {path}"), object.to_string())).await;
    assert_eq!(response.code, 201, "{}", response.json());
}

#[test]
fn bootstrap_skips_denied_objects_and_bindings_of_other_roles() {
    let dir = tempfile::tempdir().expect("directory");
    let group = Group::new("bootstrap");
    harness().runtime.block_on(async {
        let (_first, store) = start(dir.path(), &group).await;
        let hooks = Hooks { admission: Arc::new(Deny("cluster-admin")), ..hooks::closed() };
        let server = ApiServer::with_hooks(config(free_address()), store.clone(), hooks);
        server.start_cache(&group);
        server.ctx().cache.wait(1, DEADLINE).await.expect("cache fills");
        let name = "system:public-info-viewer";
        let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": "view"}});
        create(&server, BINDINGS, binding).await;
        let term = store.leadership().wait_for(|now| now.leading).await.expect("leader").term;

        assert!(full_round(server.ctx(), "", term).await.is_err());
        assert!(get(&server, &format!("{BINDINGS}/pintle:node-bootstrap")).await.is_some());
        let binding = get(&server, &format!("{BINDINGS}/{name}")).await.expect("kept");
        assert!(binding["subjects"][0].is_null(), "{binding}");
        assert!(get(&server, SERVICE).await.is_none(), "an incomplete new cluster must not become ready");

        let range = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/16"]}});
        create(&server, "/apis/networking.k8s.io/v1/servicecidrs", range).await;
        assert!(full_round(server.ctx(), "", term).await.is_err());
        assert!(get(&server, SERVICE).await.is_some());

        group.stop(DEADLINE).await.expect("stops");
    });
}
