//! Tests of static pods from their files to their mirror pods.

use std::fs;
use std::path::Path;

use pintle_base::task::Group;
use pintle_client::object::time_now;
use serde_json::{Value, json};

use super::*;
use crate::volumes::PodDirs;

fn data_dir() -> &'static Path {
    Path::new("/data")
}

fn text(volume: Value) -> String {
    let spec = json!({ "containers": [{ "name": "c", "image": "x" }], "volumes": [volume] });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "web" }, "spec": spec }).to_string()
}

fn manifest(node_name: &str) -> Pod {
    files::parse(&text(json!({ "name": "v" })), "web.yaml", node_name, data_dir()).expect("a pod")
}

fn static_pod() -> Pod {
    files::admit(&manifest("w1")).expect("valid")
}

fn mirror(pod: &Pod) -> Pod {
    let node: Node = serde_json::from_value(json!({ "metadata": { "name": "w1", "uid": "u" } })).expect("node");
    let mut mirror = mirrors::mirror_of(pod, &manifest("w1"), &node);
    mirror.metadata.uid = Some("mirror".to_owned());
    mirror
}

fn with_status(pod: Pod, status: Value) -> Pod {
    Pod { status: Some(serde_json::from_value(status).expect("a status")), ..pod }
}

#[test]
fn pods_follow_their_files() {
    let directory = tempfile::tempdir().expect("directory");
    let write = |file: &str, text: &str| fs::write(directory.path().join(file), text).expect("written");
    let read = || files::read(directory.path(), "w1", data_dir());
    let pod = static_pod();
    write("web.yaml", &text(json!({ "name": "v" })));
    write("notes.txt", "nothing");
    write("other.yaml", "kind: Service\r\n");
    assert_eq!(read().broken.into_keys().collect::<Vec<_>>(), ["other.yaml"]);
    assert!(!must_terminate(&pod, &read(), true));

    for (policy, reason, again) in [("Always", "OutOfcpu", true), ("Never", "", false), ("Never", "Terminated", true)] {
        let mut ended = with_status(static_pod(), json!({ "phase": "Failed", "reason": reason }));
        ended.spec.as_mut().expect("a spec").restart_policy = Some(policy.to_owned());
        assert_eq!(must_terminate(&ended, &read(), true), again, "{policy} {reason}");
        assert!(!must_terminate(&ended, &read(), false));
    }

    write("web.yaml", &text(json!({ "name": "w" })));
    assert!(must_terminate(&pod, &read(), false), "it has changed");
    write("copy.yaml", &text(json!({ "name": "v" })));
    assert!(read().overridden.contains_key("copy.yaml"));
    fs::remove_file(directory.path().join("copy.yaml")).expect("removed");
    write("web.yaml", "kind: [");
    assert!(!must_terminate(&pod, &read(), true), "somebody is writing it");
    fs::remove_file(directory.path().join("web.yaml")).expect("removed");
    assert!(must_terminate(&pod, &read(), false));
    assert!(!must_terminate(&pod, &files::read(&directory.path().join("none"), "w1", data_dir()), true));
}

#[test]
fn rejected_static_pod_is_retried_whatever_its_restart_policy() {
    let mut pod = with_status(static_pod(), json!({ "phase": "Failed", "message": "Pod was rejected: no room" }));
    pod.spec.as_mut().expect("a spec").restart_policy = Some("Never".to_owned());
    assert!(is_to_run_again(&pod));
}

#[test]
fn static_pod_must_be_valid_and_reference_no_api_objects() {
    let error = |volume| {
        files::admit(&files::parse(&text(volume), "f", "w1", data_dir()).expect("a pod")).expect_err("refused")
    };
    assert!(error(json!({ "name": "../v" })).contains("spec.volumes[0].name"));
    assert!(error(json!({ "name": "v", "secret": { "secretName": "s" } })).contains("may not reference"));
}

#[test]
fn static_pod_gets_its_defaults_without_a_server() {
    let container = json!({ "name": "c", "image": "x", "resources": { "limits": { "cpu": "1" } } });
    let spec = json!({ "containers": [container], "priorityClassName": "system-node-critical" });
    let text = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "web" }, "spec": spec }).to_string();
    let pod = json!(files::admit(&files::parse(&text, "f", "w1", data_dir()).expect("a pod")).expect("valid"));
    assert_eq!(pod["spec"]["priority"], 2_000_001_000);
    assert_eq!(pod["spec"]["containers"][0]["resources"]["requests"]["cpu"], "1");
}

#[test]
fn uid_depends_only_on_manifest_and_node() {
    let pod = static_pod();
    assert_eq!(pod.metadata.uid, static_pod().metadata.uid);
    assert_ne!(pod.metadata.uid, files::admit(&manifest("w2")).expect("valid").metadata.uid);
}

#[test]
fn clusters_on_one_machine_share_no_uid() {
    let other = files::parse(&text(json!({ "name": "v" })), "web.yaml", "w1", Path::new("/other")).expect("a pod");
    assert_ne!(static_pod().metadata.uid, files::admit(&other).expect("valid").metadata.uid);
}

#[test]
fn mirror_pod_is_deleted_unless_it_shows_a_static_pod() {
    let pod = static_pod();
    let mut stored = mirror(&pod);
    assert!(!mirrors::must_delete(&Pod::default(), None));
    assert!(!mirrors::must_delete(&stored, Some(&pod)));
    assert!(mirrors::must_delete(&stored, None));
    assert!(mirrors::must_delete(&mirror(&Pod::default()), Some(&pod)));
    assert!(mirrors::must_delete(&with_status(mirror(&pod), json!({ "phase": "Failed" })), Some(&pod)));

    stored.metadata.deletion_timestamp = Some(time_now());
    assert!(mirrors::must_delete(&stored, Some(&pod)));
}

#[tokio::test]
async fn pod_of_an_earlier_release_keeps_the_uid_of_its_mirror_pod() {
    let data = tempfile::tempdir().expect("directory");
    let mut started = manifest("w1");
    started.metadata.uid = Some("old".to_owned());
    let started = Arc::new(started);
    let store = StaticPods::new(data.path());
    store.adopt_started_mirrors(vec![Arc::clone(&started)]).await;
    assert!(store.pods.is_empty(), "it never ran here");

    fs::create_dir_all(PodDirs::new(data.path(), "old").expect("plain").root()).expect("created");
    store.adopt_started_mirrors(vec![Arc::clone(&started)]).await;
    store.save_pods().await;
    let restarted = StaticPods::new(data.path());
    restarted.restore_pods().await;
    restarted.add_pod(&manifest("w1")).expect("valid");
    assert!(restarted.holds(&started));
    assert!(mirrors::is_mirror_of(&started, &started) && mirrors::is_mirror_of(&mirror(&started), &started));
}

#[tokio::test]
async fn static_pod_replaces_its_mirror_pod_in_the_view_but_no_other_pod() {
    let store = StaticPods::new(Path::new("/nowhere"));
    let bound = SharedReflector::detached();
    let group = Group::new("test");
    let all = view::start(&store, &bound, &group);
    store.add_pod(&manifest("w1")).expect("valid");
    let mut stored = mirror(&static_pod());
    stored.metadata.labels = Some([("added".to_owned(), "later".to_owned())].into());
    bound.replace(vec![stored.clone()]);
    all.ready().await;

    let shown = all.get(&Key::new("default", "web-w1")).expect("a pod");
    assert!(store.holds(&shown));
    assert_eq!(view::api_uid(&shown), stored.metadata.uid.as_ref());
    assert_eq!(shown.metadata.labels, stored.metadata.labels);

    stored.metadata.annotations = None;
    bound.apply(stored.clone());
    assert_eq!(all.len(), 2);
    bound.remove(stored);
    assert_eq!(all.len(), 1);
}
