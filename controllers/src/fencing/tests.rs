use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::*;
use crate::runtime::fake_api::{self, FakeApi};

const WAIT: Duration = Duration::from_secs(23);

fn object<K: DeserializeOwned>(value: Value) -> K {
    serde_json::from_value(value).expect("an object")
}

fn disk(name: &str) -> String {
    pintle_client::attachments::unique_name("driver", name)
}

/// A controller for the armed node `n1`, which has the pods `db` and `exempt` with a disk each.
fn controller() -> Fencing {
    let context = fake_api::context();
    for name in ["db", "exempt"] {
        let claim = json!({"metadata": {"namespace": "a", "name": name}, "spec": {"volumeName": name}});
        context.reflectors.of::<PersistentVolumeClaim>().apply(object(claim));
        let volume = json!({"metadata": {"name": name}, "spec": {"csi": {"driver": "driver", "volumeHandle": name}}});
        context.reflectors.of::<PersistentVolume>().apply(object(volume));
    }

    let fencing = Fencing::new(&context, Some(Arc::new(|| Servers { voters: 3, history: "h".to_owned() })));
    fencing.nodes.replace(["n1", "n2"].map(|name| object::<Node>(json!({"metadata": {"name": name}}))).into());
    let record = json!({"state": "Armed", "history": "h", "waitSeconds": WAIT.as_secs(), "exempt": ["u-exempt"]});
    fencing.leases.apply(object(lease(object::<Record>(record).patch(&ObjectMeta::default()))));
    fencing
}

fn lease(mut patch: Value) -> Value {
    patch["metadata"]["namespace"] = json!(NAMESPACE);
    patch["metadata"]["name"] = json!("n1");
    patch["metadata"]["resourceVersion"] = json!("7");
    patch
}

/// Reconciles `n1`. Returns the deletions, and the `volumesInUse` that was written.
async fn reconcile(fencing: &Fencing, has_renewed: bool) -> (Vec<String>, Value) {
    let pods = ["db", "exempt"].map(|name| {
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "s", "uid": "s", "controller": true});
        json!({
            "metadata": {"namespace": "a", "name": name, "uid": format!("u-{name}"), "ownerReferences": [owner]},
            "spec": {"containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]},
        })
    });
    let in_use = Arc::new(Mutex::new(Value::Null));
    let written = Arc::clone(&in_use);
    let server = FakeApi::new(move |request, body| match request {
        "GET /api/v1/pods" => (200, json!({"metadata": {}, "items": pods})),
        "GET /api/v1/nodes/n1" => {
            (200, json!({"metadata": {}, "status": {"volumesInUse": [disk("db"), disk("exempt")]}}))
        }
        _ if request.contains("/leases/") => {
            assert_eq!(body["metadata"]["resourceVersion"], "7");
            if has_renewed { fake_api::failure(409, "Conflict") } else { (200, lease(body.clone())) }
        }
        _ => {
            if let Some(disks) = body.pointer("/status/volumesInUse") {
                written.lock().clone_from(disks);
            }
            fake_api::ok()
        }
    });

    let result = fencing.reconcile(&Key::cluster("n1"), &server.lead).await;
    assert_eq!(result.is_err(), has_renewed, "{result:?}");
    let deletions = server.take_writes().into_iter().filter(|write| write.starts_with("DELETE")).collect();
    (deletions, in_use.lock().take())
}

#[tokio::test(start_paused = true)]
async fn only_promised_pods_and_disks_are_released_after_a_whole_wait() {
    let fencing = controller();
    let nothing = (Vec::<String>::new(), Value::Null);
    assert_eq!(reconcile(&fencing, false).await, nothing);

    clock::sleep(WAIT).await;
    fencing.begin();
    assert_eq!(reconcile(&fencing, false).await, nothing, "after an outage, a new leader waits for the agents");

    clock::sleep(WAIT).await;
    assert_eq!(reconcile(&fencing, true).await, nothing, "the cache has missed a renewal");
    let (deletions, in_use) = reconcile(&fencing, false).await;
    assert_eq!(deletions, ["DELETE /api/v1/namespaces/a/pods/db"]);
    assert_eq!(in_use, json!([disk("exempt")]));
}

#[tokio::test(start_paused = true)]
async fn election_does_not_prolong_the_wait() {
    let fencing = controller();
    fencing.watch(&Intake::default());
    let second = Duration::from_secs(1);
    clock::sleep(3 * second).await;
    fencing.begin();

    clock::sleep(WAIT - 4 * second).await;
    assert!(reconcile(&fencing, false).await.0.is_empty());
    clock::sleep(second).await;
    assert_eq!(reconcile(&fencing, false).await.0.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn end_of_a_long_refusal_of_writes_fences_no_node() {
    let fencing = controller();
    fencing.watch(&Intake::default());
    clock::sleep(3 * WAIT).await;
    assert!(reconcile(&fencing, false).await.0.is_empty());
}

#[test]
fn too_few_machines_are_refused() {
    for (voters, nodes, want) in [(2, 3, "TooFewMachines"), (3, 1, "TooFewMachines"), (3, 2, "NotArmed")] {
        let mode = Mode::of(Some(Servers { voters, history: "h".to_owned() }), nodes);
        assert_eq!(plan::condition(&mode, None).map(|(reason, _)| reason), Some(want));
    }
}
