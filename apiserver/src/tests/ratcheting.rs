//! Tests of objects that an earlier release stored, and that validation now rejects.

use pintle_api::kinds::by_gvk;
use pintle_proto::etcdserverpb::PutRequest;
use serde_json::{Value, json};

use super::{Answer, ask, check, eventually, with_store};
use crate::storage::keys;

const MERGE: &str = "type=application/merge-patch+json";

/// Writes an object into the store without validation, and waits until it is served at `path`.
fn store(group: &str, path: &str, object: &Value) {
    let kind = by_gvk(group, "v1", object["kind"].as_str().expect("a kind")).expect("built in");
    let name = |key: &str| object["metadata"][key].as_str().unwrap_or_default();
    let key = keys::store_key(kind, name("namespace"), name("name"));
    let put = PutRequest { key: key.into(), value: object.to_string().into(), ..PutRequest::default() };
    with_store(async |store| store.put(put).await.expect("stored"));
    eventually("the cache has it", || ask(&format!("GET {path}?resourceVersion=0"), "").code == 200);
}

fn warnings(response: &Answer) -> String {
    format!("{:?}", response.headers.get_all("warning").iter().collect::<Vec<_>>())
}

#[test]
fn stored_invalid_object_allows_unrelated_updates_and_deletion() {
    let at = "/apis/storage.k8s.io/v1/csidrivers/old.example.com";
    let driver = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "spec": {"fsGroupPolicy": "Sometimes"},
        "metadata": {"name": "old.example.com", "uid": "u", "finalizers": ["example.com/hold"]},
    });
    let field = ["/details/causes/0/field"];
    check("POST /apis/storage.k8s.io/v1/csidrivers", &driver.to_string(), &field, "422 spec.fsGroupPolicy");
    store("storage.k8s.io", at, &driver);

    let patch = format!("PATCH {at} {MERGE}");
    let updated = check(&patch, r#"{"spec":{"podInfoOnMount":true}}"#, &["/spec/podInfoOnMount"], "200 true");
    assert!(warnings(&updated).contains("spec.fsGroupPolicy: Unsupported value"), "{}", warnings(&updated));
    check(&patch, r#"{"spec":{"fsGroupPolicy":"Never mind"}}"#, &field, "422 spec.fsGroupPolicy");
    check(&patch, r#"{"spec":{"attachRequired":false}}"#, &[], "422");

    check(&format!("DELETE {at}"), "", &[], "200");
    check(&patch, r#"{"metadata":{"finalizers":null}}"#, &[], "200");
    check(&format!("GET {at}"), "", &[], "404");
}

#[test]
fn stored_invalid_template_still_creates_pods() {
    let spec = |policy: &str| json!({"securityContext": {"seLinuxChangePolicy": policy}, "containers": [{"name": "c", "image": "i"}]});
    let labels = json!({"a": "b"});
    let set = json!({
        "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "old", "namespace": "ratchet", "uid": "u"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec("Odd")}},
    });
    store("apps", "/apis/apps/v1/namespaces/ratchet/replicasets/old", &set);
    let create = |uid: &str, policy: &str, want: &str| {
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "old", "uid": uid, "controller": true});
        let pod = json!({"metadata": {"generateName": "old-", "ownerReferences": [owner]}, "spec": spec(policy)});
        check("POST /api/v1/namespaces/ratchet/pods", &pod.to_string(), &[], want)
    };
    assert!(warnings(&create("u", "Odd", "201")).contains("tolerated"));
    create("u", "Odder", "422");
    create("another", "Odd", "422");
}
