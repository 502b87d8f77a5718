use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::*;
use crate::runtime::fake_api::{self, FakeApi};

const WAIT: Duration = Duration::from_secs(23);
const GRACE: Duration = limits::FENCING_GRACE;
const SECOND: Duration = Duration::from_secs(1);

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
    fencing.leases.apply(object(lease(object::<Record>(record).patch(&ObjectMeta::default()), 7)));
    fencing
}

fn stored(fencing: &Fencing) -> Arc<Lease> {
    fencing.leases.get(&Key::new(NAMESPACE, "n1")).expect("a Lease")
}

fn lease(mut patch: Value, version: u64) -> Value {
    patch["metadata"]["namespace"] = json!(NAMESPACE);
    patch["metadata"]["name"] = json!("n1");
    patch["metadata"]["resourceVersion"] = json!(version.to_string());
    patch
}

/// Reconciles `n1`. Returns the deletions, and the `volumesInUse` that was written.
async fn reconcile(fencing: &Fencing, is_refused: bool) -> (Vec<String>, Value) {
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
    let current = Arc::new(Mutex::new(Lease::clone(&stored(fencing))));
    let swapped = Arc::clone(&current);
    let server = FakeApi::new(move |request, body| match request {
        "GET /api/v1/pods" => (200, json!({"metadata": {}, "items": pods})),
        "GET /api/v1/nodes/n1" => {
            (200, json!({"metadata": {}, "status": {"volumesInUse": [disk("db"), disk("exempt")]}}))
        }
        _ if request.contains("/leases/") && is_refused => fake_api::failure(409, "Conflict"),
        _ if request.contains("/leases/") => {
            let version = resource_version(&swapped.lock().metadata);
            assert_eq!(body["metadata"]["resourceVersion"], json!(version.to_string()));
            let next = lease(body.clone(), version + 1);
            *swapped.lock() = object(next.clone());
            (200, next)
        }
        _ => {
            if let Some(disks) = body.pointer("/status/volumesInUse") {
                written.lock().clone_from(disks);
            }
            fake_api::ok()
        }
    });

    let result = fencing.reconcile(&Key::cluster("n1"), &server.lead).await;
    assert_eq!(result.is_err(), is_refused, "{result:?}");
    fencing.leases.apply(current.lock().clone());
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
    assert_eq!(reconcile(&fencing, false).await, nothing, "the test write");
    clock::sleep(GRACE).await;
    let (deletions, in_use) = reconcile(&fencing, false).await;
    assert_eq!(deletions, ["DELETE /api/v1/namespaces/a/pods/db"]);
    assert_eq!(in_use, json!([disk("exempt")]));
}

/// Reconciles every second until a pod is deleted.
async fn time_until_release(fencing: &Fencing) -> Duration {
    for seconds in 0..60 {
        if !reconcile(fencing, false).await.0.is_empty() {
            return Duration::from_secs(seconds);
        }
        clock::sleep(SECOND).await;
    }
    Duration::MAX
}

/// A controller that has seen one version of the record for this long.
async fn controller_after(silence: Duration) -> Fencing {
    let fencing = controller();
    fencing.watch(&Intake::default());
    clock::sleep(silence).await;
    fencing
}

#[tokio::test(start_paused = true)]
async fn election_does_not_prolong_the_wait() {
    let fencing = controller_after(3 * SECOND).await;
    fencing.begin();
    assert_eq!(time_until_release(&fencing).await, WAIT - 3 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn agents_get_time_to_renew_after_a_refusal_of_writes() {
    for (refusal, want) in [(22, GRACE), (23, GRACE), (32, GRACE), (70, WAIT)] {
        let fencing = controller_after(Duration::from_secs(refusal)).await;
        reconcile(&fencing, true).await;
        assert_eq!(time_until_release(&fencing).await, want, "{refusal}");
    }
}

#[tokio::test(start_paused = true)]
async fn renewal_after_the_test_write_gets_a_whole_wait() {
    let fencing = controller_after(WAIT - GRACE).await;
    reconcile(&fencing, false).await;
    let tested = stored(&fencing);
    assert_eq!(resource_version(&tested.metadata), 8);

    fencing.leases.apply(object(lease(Record::of(&tested).patch(&tested.metadata), 9)));
    assert_eq!(time_until_release(&fencing).await, WAIT);
}

#[tokio::test(start_paused = true)]
async fn refused_fence_needs_another_test_write() {
    let fencing = controller_after(WAIT - GRACE).await;
    reconcile(&fencing, false).await;
    clock::sleep(GRACE).await;
    reconcile(&fencing, true).await;
    assert_eq!(time_until_release(&fencing).await, WAIT - GRACE);
}

#[test]
fn too_few_machines_are_refused() {
    for (voters, nodes, want) in [(2, 3, "TooFewMachines"), (3, 1, "TooFewMachines"), (3, 2, "NotArmed")] {
        let mode = Mode::of(Some(Servers { voters, history: "h".to_owned() }), nodes);
        assert_eq!(plan::condition(&mode, None).map(|(reason, _)| reason), Some(want));
    }
}
