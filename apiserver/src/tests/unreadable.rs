//! Whatever is stored can be read back, and a stored value that does not decode affects only its own object.

use std::sync::Arc;

use pintle_api::codec::RESERVED_KEY;
use pintle_api::meta::ACCEPT_OMITTED_HEADER;
use pintle_base::task::Group;
use pintle_proto::etcdserverpb::PutRequest;
use serde_json::{Value, json};

use super::crds::establish;
use super::watches::open_on;
use super::{DEADLINE, admin, ask, check, eventually, harness, request, send_to, server_with, start, with_store};
use crate::controllers::unreadable;
use crate::hooks::{self, Hooks};
use crate::limits::OBJECT_DEPTH;
use crate::types::{Authorize, Decision, RequestInfo, UserInfo};

const JSON_PATCH: &str = "type=application/json-patch+json";
const MERGE_PATCH: &str = "type=application/merge-patch+json";

/// Objects nested `levels` deep, which are also a valid `fieldsV1`.
fn nested(levels: usize) -> Value {
    (1..levels).fold(json!({}), |inner, _| json!({"f:a": inner}))
}

/// `managedFields` that make their object `depth` levels deep.
fn managers(depth: usize) -> Value {
    let fields = nested(depth - 4);
    json!([{"manager": "m", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": fields}])
}

/// Writes below `/registry/` without the API server, and waits for its cache.
fn store(key: &str, value: &str) {
    let key = format!("/registry/{key}").into();
    let put = PutRequest { key, value: value.to_owned().into(), ..PutRequest::default() };
    with_store(async |store| {
        store.put(put).await.expect("stored");
        harness().server.ctx().registry.catch_up().await.expect("cached");
    });
}

/// Defines a kind with free-form content, and returns the path of its objects.
fn define_blobs(group: &str) -> String {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    establish(&json!({
        "metadata": {"name": format!("blobs.{group}")},
        "spec": {
            "group": group, "scope": "Cluster", "names": {"plural": "blobs", "kind": "Blob"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    }));
    format!("/apis/{group}/v1/blobs")
}

#[test]
fn object_at_depth_limit_is_listed_after_restart() {
    let maps = "/api/v1/namespaces/depth/configmaps";
    check(&format!("POST {maps}"), r#"{"metadata":{"name":"one"}}"#, &[], "201");

    for (depth, code) in [(OBJECT_DEPTH - 1, "200"), (OBJECT_DEPTH, "200"), (OBJECT_DEPTH + 1, "422")] {
        let patch = json!([{"op": "add", "path": "/metadata/managedFields", "value": managers(depth)}]);
        check(&format!("PATCH {maps}/one {JSON_PATCH}"), &patch.to_string(), &[], code);
    }

    let restarted = server_with(hooks::closed());
    let list = harness().runtime.block_on(send_to(&restarted, admin(), request(&format!("GET {maps}"), "")));
    assert_eq!(list.json()["items"][0]["metadata"]["managedFields"], managers(OBJECT_DEPTH));
}

#[test]
fn no_verb_stores_undecodable_object() {
    let blobs = define_blobs("verbs.example.com");
    let created = check(&format!("POST {blobs}"), r#"{"metadata":{"name":"one"},"spec":{}}"#, &[], "201");

    // Only the generated managedFields exceed the limit.
    let mut blob = json!({"apiVersion": "verbs.example.com/v1", "kind": "Blob", "metadata": {"name": "one"}});
    blob["spec"] = nested(OBJECT_DEPTH - 1);
    let apply = format!("PATCH {blobs}/one?fieldManager=m&force=true type=application/apply-patch+yaml");
    for line in [format!("POST {blobs}"), format!("PATCH {blobs}/one {MERGE_PATCH}"), apply] {
        assert!(check(&line, &blob.to_string(), &[], "422").at("/message").contains("levels deep"));
    }
    blob["metadata"]["resourceVersion"] = created.at("/metadata/resourceVersion").into();
    check(&format!("PUT {blobs}/one"), &blob.to_string(), &[], "422");

    let patch = json!([{"op": "add", "path": format!("/spec/{RESERVED_KEY}"), "value": "x"}]);
    check(&format!("PATCH {blobs}/one {JSON_PATCH}"), &patch.to_string(), &[], "422");
    check(&format!("GET {blobs}/one"), "", &["/spec"], "200 {}");
}

#[test]
fn deep_objects_of_earlier_release_can_be_read_and_deleted() {
    let blobs = define_blobs("released.example.com");
    let metadata = json!({"name": "one", "uid": "1", "finalizers": ["a.io/b"], "managedFields": managers(130)});
    let blob =
        json!({"apiVersion": "released.example.com/v1", "kind": "Blob", "metadata": metadata, "spec": nested(125)});
    store("released.example.com/blobs/one", &blob.to_string());

    check(&format!("GET {blobs}/one"), "", &["/metadata/uid", "/metadata/managedFields"], "200 1 -");
    check(&format!("PATCH {blobs}/one {MERGE_PATCH}"), &json!({"spec": nested(126)}).to_string(), &[], "422");
    check(&format!("DELETE {blobs}/one"), "", &[], "200");
    check(&format!("PATCH {blobs}/one {MERGE_PATCH}"), r#"{"metadata":{"finalizers":null}}"#, &[], "200");
    check(&format!("GET {blobs}/one"), "", &[], "404");
}

#[test]
fn unreadable_object_is_not_reported_absent_until_deleted() {
    let maps = "/api/v1/namespaces/damaged/configmaps";
    let one = format!("{maps}/one");
    let body = r#"{"metadata":{"name":"one"}}"#;
    check(&format!("POST {maps}"), body, &[], "201");
    let mut events = open_on(&harness().server, &format!("GET {maps}?watch=true"));
    events.check("ADDED one");

    store("configmaps/damaged/one", "{");
    check(&format!("GET {one}"), "", &[], "500");
    check(&format!("GET {maps}?fieldSelector=metadata.name%3Done"), "", &[], "500");
    check(&format!("PUT {one}"), body, &[], "500");
    check(&format!("POST {maps}"), body, &[], "409");
    check(&format!("DELETE {one}"), r#"{"preconditions":{"uid":"1"}}"#, &[], "500");
    check(&format!("DELETE {one}?dryRun=All"), "", &[], "200");

    check(&format!("POST {maps}"), r#"{"metadata":{"name":"two"}}"#, &[], "201");
    events.check("ADDED two");
    let list = check(&format!("GET {maps}"), "", &["/items/0/metadata/name", "/items/1/metadata/name"], "200 one two");
    assert!(list.headers["warning"].to_str().expect("text").contains("damaged/one cannot be decoded"));

    check(&format!("DELETE {one}"), "", &[], "200");
    events.check("DELETED one");
    check(&format!("GET {one}"), "", &[], "404");
}

#[test]
fn node_sees_unreadable_pod_as_deleted_only_after_deletion() {
    // A store of its own, because the deletion ends the pod watches of other tests.
    let directory = tempfile::tempdir().expect("directory");
    let group = Group::new("omitted");
    let runtime = &harness().runtime;
    let (server, store) = runtime.block_on(start(directory.path(), &group));
    let send = |user: &UserInfo, line: &str| runtime.block_on(send_to(&server, user.clone(), request(line, "")));
    let put = PutRequest { key: "/registry/pods/shop/db".into(), value: "{".into(), ..PutRequest::default() };
    runtime.block_on(store.put(put)).expect("stored");

    let pods = "GET /api/v1/pods?fieldSelector=spec.nodeName%3Dn1";
    let version = send(&admin(), pods).at("/metadata/resourceVersion");
    let mut kubelet = admin();
    kubelet.groups.push("system:nodes".into());
    for line in [pods.to_owned(), format!("{pods}&watch=1")] {
        assert!(send(&kubelet, &line).at("/message").contains("shop/db cannot be decoded"));
    }

    let accept = format!("{ACCEPT_OMITTED_HEADER}=true");
    assert_eq!(send(&kubelet, &format!("{pods} {accept}")).code, 200);
    let streamed = format!(
        "{pods}&watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true {accept}"
    );
    let resumed = format!("{pods}&watch=1&resourceVersion={version} {accept}");
    assert_eq!(open_on(&server, &streamed).check("OMITTED -")["object"], json!([["shop", "db"]]));
    open_on(&server, &streamed.replace("/pods", "/namespaces/other/pods")).check("BOOKMARK -");
    let mut events = open_on(&server, &resumed);
    events.check("OMITTED -");

    assert_eq!(send(&admin(), "DELETE /api/v1/namespaces/shop/pods/db").code, 200);
    assert_eq!(events.next(), None);
    assert_eq!(open_on(&server, &resumed).check("ERROR -")["object"]["code"], 410);
    open_on(&server, &streamed).check("BOOKMARK -");
    assert_eq!(send(&kubelet, pods).code, 200);
    runtime.block_on(group.stop(DEADLINE)).expect("stops");
}

struct OnlyDelete;

impl Authorize for OnlyDelete {
    fn authorize(&self, _: &UserInfo, info: &RequestInfo) -> Decision {
        if info.verb == "delete" { Decision::Allow } else { Decision::Deny { reason: String::new() } }
    }
}

#[test]
fn unreadable_object_is_reported_and_blocks_namespace_deletion() {
    let namespace = "/api/v1/namespaces/reported";
    let body = r#"{"metadata":{"name":"reported"}}"#;
    check("POST /api/v1/namespaces", body, &[], "201");
    store("podtemplates/reported/one", &json!({"metadata": {"name": "one"}, "x": {RESERVED_KEY: "x"}}).to_string());

    let reporter = harness().runtime.spawn(unreadable::run(harness().server.ctx()));
    let events = format!("GET {namespace}/events");
    eventually("the Event", || ask(&events, "").at("/items/0/reason") == "Unreadable");
    reporter.abort();
    check(&events, "", &["/items/0/involvedObject/kind", "/items/0/involvedObject/name"], "200 PodTemplate one");

    let restarted = server_with(Hooks { authz: Arc::new(OnlyDelete), ..hooks::closed() });
    let delete = request(&format!("DELETE {namespace}/podtemplates/one"), "");
    let refusal = harness().runtime.block_on(send_to(&restarted, admin(), delete));
    assert!(refusal.at("/message").contains("cannot unsafe-delete-ignore-read-errors"));

    check(&format!("DELETE {namespace}"), "", &[], "200");
    check(&format!("PUT {namespace}/finalize"), body, &[], "500");
    check(&format!("DELETE {namespace}/podtemplates"), "", &[], "200");
    check(&format!("GET {namespace}/podtemplates/one"), "", &[], "404");
    check(&format!("PUT {namespace}/finalize"), body, &[], "200");
}

#[test]
fn unreadable_quota_blocks_writes_only_in_its_namespace() {
    let body = r#"{"metadata":{"name":"one"}}"#;
    store("resourcequotas/unknown-quota/q", "[]");
    check("POST /api/v1/namespaces/unknown-quota/configmaps", body, &[], "500");
    check("POST /api/v1/namespaces/without-quota/configmaps", body, &[], "201");

    store("resourcequotas/unknown-quota/q", r#"{"metadata":{"namespace":"unknown-quota","name":"q"}}"#);
    check("POST /api/v1/namespaces/unknown-quota/configmaps", body, &[], "201");
}
