//! A reflector against a server that follows a script.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::client::Body;
use parking_lot::Mutex;
use pintle_api::meta::CHANGED_HEADER;
use pintle_base::task;

use super::*;
use crate::object::{Key, resource_version};
use crate::{SharedReflector, in_process};

fn start_failed(code: u16) -> Error {
    let mut status = kube::core::response::Status::failure("refused", "Because");
    status.code = code;
    kube::Error::Api(status.boxed()).into()
}

#[test]
fn only_a_compacted_version_is_listed_again() {
    assert_eq!(remedy(&start_failed(410)), Remedy::Relist);
    assert_eq!(remedy(&start_failed(422)), Remedy::UsePages);
    assert_eq!(remedy(&start_failed(503)), Remedy::Retry);
    assert_eq!(remedy(&Error::NoResourceVersion), Remedy::Retry);
}

fn object(name: &str, version: u64) -> String {
    format!(r#"{{"metadata":{{"namespace":"ns","name":"{name}","uid":"{name}","resourceVersion":"{version}"}}}}"#)
}

fn event(kind: &str, name: &str, version: u64) -> String {
    format!("{{\"type\":\"{kind}\",\"object\":{}}}\n", object(name, version))
}

fn end_of_list(version: u64) -> String {
    let metadata = format!(r#"{{"resourceVersion":"{version}","annotations":{{"k8s.io/initial-events-end":"true"}}}}"#);
    format!(
        "{{\"type\":\"BOOKMARK\",\"object\":{{\"kind\":\"ConfigMap\",\"apiVersion\":\"v1\",\"metadata\":{metadata}}}}}\n"
    )
}

fn list(version: u64, objects: &[String]) -> String {
    format!(r#"{{"metadata":{{"resourceVersion":"{version}"}},"items":[{}]}}"#, objects.join(","))
}

fn status(code: u16) -> String {
    format!(r#"{{"kind":"Status","apiVersion":"v1","status":"Failure","message":"m","reason":"R","code":{code}}}"#)
}

/// The error of a server that has not reached the version of a watch.
fn not_reached(requested: u64, current: u64) -> String {
    status(504).replace("\"m\"", &format!("\"Timeout: Too large resource version: {requested}, current: {current}\""))
}

/// A substring of the expected request, and the status code and body of the response.
type Step = (&'static str, u16, String);

/// Runs a reflector through `steps`; later requests are not answered. Returns the reflector and the requests that did
/// not fit their step.
async fn run(steps: Vec<Step>) -> (SharedReflector<ConfigMap>, Vec<String>) {
    let (done, mut finished) = tokio::sync::watch::channel(false);
    let (script, wrong) = (Arc::new(Mutex::new(VecDeque::from(steps))), Arc::new(Mutex::new(Vec::new())));
    let faults = Arc::clone(&wrong);
    let service = tower::service_fn(move |request: Request<Body>| {
        let (step, query) = (script.lock().pop_front(), request.uri().to_string());
        let (faults, done) = (Arc::clone(&faults), done.clone());
        async move {
            let Some((wanted, code, body)) = step else {
                done.send_replace(true);
                return std::future::pending().await;
            };
            if !query.contains(wanted) {
                faults.lock().push(format!("{query} is not {wanted}"));
            }
            Response::builder().status(code).body(Full::new(Bytes::from(body))).map_err(tower::BoxError::from)
        }
    });
    let group = task::Group::new("test");
    let reflector = SharedReflector::start(in_process(service, None), Selection::all(), &group);
    clock::timeout(Duration::from_secs(600), finished.wait_for(|done| *done)).await.expect("in time").expect("served");
    group.stop(Duration::from_secs(1)).await.expect("stops");
    let wrong = wrong.lock().clone();
    (reflector, wrong)
}

fn content(reflector: &SharedReflector<ConfigMap>) -> Vec<String> {
    reflector
        .list()
        .iter()
        .map(|map| format!("{}@{}", Key::of(&map.metadata).name, resource_version(&map.metadata)))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_broken_watch_resumes_at_its_last_version() {
    let initial = event("ADDED", "a", 1) + &event("ADDED", "b", 2) + &end_of_list(5) + &event("MODIFIED", "a", 6);
    let (reflector, wrong) = run(vec![
        ("sendInitialEvents=true", 200, initial),
        ("resourceVersion=6", 200, event("DELETED", "b", 7)),
        ("resourceVersion=7", 503, status(503)),
        ("resourceVersion=7", 200, event("ADDED", "c", 9)),
        ("resourceVersion=9", 200, String::new()),
    ])
    .await;
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(content(&reflector), ["a@6", "c@9"]);
    assert!(reflector.is_ready());
}

#[tokio::test(start_paused = true)]
async fn a_compacted_version_leads_to_a_new_list() {
    let (reflector, wrong) = run(vec![
        ("sendInitialEvents=true", 200, event("ADDED", "a", 1) + &end_of_list(5)),
        ("resourceVersion=5", 410, status(410)),
        ("sendInitialEvents=true", 200, event("ADDED", "b", 8) + &end_of_list(9)),
    ])
    .await;
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(content(&reflector), ["b@8"]);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_was_restored_from_a_backup_is_listed_again() {
    let (reflector, wrong) = run(vec![
        ("sendInitialEvents=true", 200, event("ADDED", "a", 40) + &end_of_list(50)),
        ("resourceVersion=50", 504, not_reached(50, 7)),
        ("limit=1", 200, list(8, &[])),
        // Not yet copied into it, and then it is.
        ("limit=500", 200, list(8, &[])),
        ("limit=500", 200, list(12, &[object("a", 11)])),
        ("sendInitialEvents=true", 200, event("ADDED", "a", 11) + &event("ADDED", "b", 13) + &end_of_list(14)),
        ("resourceVersion=14", 200, event("ADDED", "c", 15)),
    ])
    .await;
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(content(&reflector), ["a@11", "b@13", "c@15"]);
}

#[tokio::test(start_paused = true)]
async fn what_a_restored_store_never_gets_back_is_gone_in_the_end() {
    let mut steps = vec![
        ("sendInitialEvents=true", 200, event("ADDED", "a", 40) + &end_of_list(50)),
        ("resourceVersion=50", 504, not_reached(50, 7)),
        ("limit=1", 200, list(8, &[])),
    ];
    let looks = limits::REFILL.as_secs() / limits::RELIST_MAX.as_secs();
    steps.extend((0..looks).map(|_| ("limit=500", 200, list(8, &[]))));
    steps.push(("sendInitialEvents=true", 200, event("ADDED", "b", 3) + &end_of_list(9)));
    let (reflector, _) = run(steps).await;
    assert_eq!(content(&reflector), ["b@3"]);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_is_only_behind_is_waited_for() {
    let (reflector, wrong) = run(vec![
        ("sendInitialEvents=true", 200, event("ADDED", "a", 40) + &end_of_list(50)),
        ("resourceVersion=50", 504, not_reached(50, 7)),
        ("limit=1", 200, list(50, &[])),
        ("resourceVersion=50", 200, event("ADDED", "b", 51)),
    ])
    .await;
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(content(&reflector), ["a@40", "b@51"]);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_cannot_stream_lists_is_asked_for_pages() {
    let (reflector, wrong) = run(vec![
        ("sendInitialEvents=true", 422, status(422)),
        ("limit=500", 200, list(3, &[object("a", 1)])),
        ("resourceVersion=3", 200, event("ADDED", "b", 4)),
    ])
    .await;
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(content(&reflector), ["a@1", "b@4"]);
}

#[tokio::test(start_paused = true)]
async fn pages_are_joined_and_a_list_that_expired_is_discarded() {
    let continued = |page: String| page.replacen(r#"{"resourceVersion""#, r#"{"continue":"next","resourceVersion""#, 1);
    let (reflector, wrong) = run(vec![
        ("sendInitialEvents=true", 422, status(422)),
        ("limit=500", 200, continued(list(3, &[object("gone", 1)]))),
        ("continue=next", 410, status(410)),
        ("limit=500", 200, continued(list(9, &[object("a", 2)]))),
        ("continue=next", 200, list(9, &[object("b", 8)])),
        ("resourceVersion=9", 200, String::new()),
    ])
    .await;
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(content(&reflector), ["a@2", "b@8"]);
}

#[tokio::test(start_paused = true)]
async fn a_streamed_list_that_breaks_off_is_discarded() {
    let broken = || ("sendInitialEvents=true", 200, event("ADDED", "gone", 1));
    let (reflector, _) = run(vec![broken()]).await;
    assert!(!reflector.is_ready() && reflector.is_empty());

    let whole = ("sendInitialEvents=true", 200, event("ADDED", "a", 2) + &end_of_list(5));
    let (reflector, wrong) = run(vec![broken(), whole]).await;
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(content(&reflector), ["a@2"]);
}

#[tokio::test(start_paused = true)]
async fn an_error_event_counts_like_an_error_response() {
    let error = |code| format!("{{\"type\":\"ERROR\",\"object\":{}}}\n", status(code));
    let (reflector, wrong) = run(vec![
        ("sendInitialEvents=true", 200, event("ADDED", "a", 1) + &end_of_list(5) + &error(500)),
        ("resourceVersion=5", 200, error(410)),
        ("sendInitialEvents=true", 200, event("ADDED", "b", 8) + &end_of_list(9)),
    ])
    .await;
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(content(&reflector), ["b@8"]);
}

#[tokio::test(start_paused = true)]
async fn a_watch_resumes_at_a_bookmark_and_before_an_event_that_was_cut_off() {
    let bookmark = "{\"object\":{\"metadata\":{\"resourceVersion\":\"7\"}},\"type\":\"BOOKMARK\"}\n";
    let (reflector, wrong) = run(vec![
        ("sendInitialEvents=true", 200, end_of_list(5) + bookmark + &event("ADDED", "a", 8)[..40]),
        ("resourceVersion=7", 200, event("ADDED", "a", 8)),
    ])
    .await;
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(content(&reflector), ["a@8"]);
}

#[tokio::test(start_paused = true)]
async fn an_object_that_cannot_be_decoded_does_not_hide_the_others() {
    let invalid = |version| event("ADDED", "invalid", version).replace(r#"{"metadata""#, r#"{"data":5,"metadata""#);
    let (reflector, wrong) = run(vec![
        ("sendInitialEvents=true", 200, invalid(1) + &event("ADDED", "a", 2) + &end_of_list(5) + &invalid(6)),
        ("resourceVersion=6", 200, event("ADDED", "b", 7)),
    ])
    .await;
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(content(&reflector), ["a@2", "b@7"]);
}

#[tokio::test(start_paused = true)]
async fn watches_that_end_at_once_are_repeated_with_backoff() {
    let started = clock::now();
    let mut steps = vec![("sendInitialEvents=true", 200, end_of_list(5))];
    steps.extend((0..10).map(|_| ("resourceVersion=5", 200, String::new())));
    let (_, wrong) = run(steps).await;
    assert_eq!(wrong, Vec::<String>::new());
    assert!(started.elapsed() > limits::RELIST_MAX, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_cache_catches_up_with_a_consistent_list() {
    let reflector = SharedReflector::<ConfigMap>::detached();
    reflector.replace(serde_json::from_str(&format!("[{}]", object("a", 1))).expect("objects"));
    let response = list(5, &[object("b", 4)]);
    let service = tower::service_fn(move |_: Request<Body>| {
        let response = response.clone();
        async move { Ok::<_, tower::BoxError>(Response::new(Full::new(Bytes::from(response)))) }
    });
    let (watched, client) = (reflector.clone(), in_process(service, None));
    let waiting = tokio::spawn(async move { watched.catch_up(client).await });
    reflector.apply(serde_json::from_str(&object("b", 4)).expect("object"));
    clock::sleep(Duration::from_secs(1)).await;
    assert!(!waiting.is_finished(), "a is deleted, and the cache does not know it yet");
    reflector.remove(serde_json::from_str(&object("a", 5)).expect("object"));
    clock::timeout(Duration::from_secs(5), waiting).await.expect("in time").expect("ends");
}

#[tokio::test(start_paused = true)]
async fn a_large_cache_catches_up_by_the_last_change_of_its_kind() {
    let parsed = |name: &str, version| serde_json::from_str::<ConfigMap>(&object(name, version)).expect("object");
    let reflector = SharedReflector::detached();
    reflector.replace((1..=1000).map(|number| parsed(&number.to_string(), number)).collect());
    let service = tower::service_fn(|request: Request<Body>| async move {
        if !request.uri().to_string().ends_with("limit=1") {
            std::future::pending::<()>().await; // a whole list takes for ever
        }
        Response::builder().header(CHANGED_HEADER, "1002").body(Full::new(Bytes::from(list(1005, &[]))))
    });
    let (watched, client) = (reflector.clone(), in_process(service, None));
    let waiting = tokio::spawn(async move { watched.catch_up(client).await });
    reflector.apply(parsed("1", 1001));
    clock::sleep(Duration::from_secs(1)).await;
    assert!(!waiting.is_finished(), "one change is still on its way");
    reflector.remove(parsed("2", 1002));
    clock::timeout(Duration::from_secs(5), waiting).await.expect("in time").expect("ends");
}

#[tokio::test(start_paused = true)]
async fn a_large_cache_that_was_listed_after_the_last_change_has_caught_up() {
    let objects: String = (1..=1000).map(|number| event("ADDED", &number.to_string(), number)).collect();
    let (reflector, _) = run(vec![("sendInitialEvents=true", 200, objects + &end_of_list(3000))]).await;
    for (changed, has_caught_up) in [(3000, true), (3001, false)] {
        let service = tower::service_fn(move |request: Request<Body>| async move {
            if !request.uri().to_string().ends_with("limit=1") {
                std::future::pending::<()>().await;
            }
            Response::builder().header(CHANGED_HEADER, changed).body(Full::new(Bytes::from(list(3005, &[]))))
        });
        let caught_up = clock::timeout(Duration::from_secs(5), reflector.catch_up(in_process(service, None))).await;
        assert_eq!(caught_up.is_ok(), has_caught_up);
    }
}

#[tokio::test]
async fn a_long_list_that_never_waits_yields_to_other_tasks() {
    let objects: String = (1..=2_000).map(|version| event("ADDED", &format!("a{version}"), version)).collect();
    let (body, requested) = (Bytes::from(objects + &end_of_list(2_000)), tokio::sync::watch::Sender::new(false));
    let mut is_requested = requested.subscribe();
    let service = tower::service_fn(move |_: Request<Body>| {
        let body = if requested.send_replace(true) { Bytes::new() } else { body.clone() };
        std::future::ready(Ok::<_, tower::BoxError>(Response::new(Full::new(body))))
    });
    let group = task::Group::new("test");
    let reflector = SharedReflector::<ConfigMap>::start(in_process(service, None), Selection::all(), &group);
    is_requested.changed().await.expect("a request");
    let mut turns = 0;
    while !reflector.is_ready() && turns < 10_000 {
        turns += 1;
        tokio::task::yield_now().await;
    }
    assert_eq!(reflector.len(), 2_000);
    assert!(turns >= 8, "this task ran {turns} times during the list");
    group.stop(Duration::from_secs(1)).await.expect("stops");
}

fn undecodable(kind: &str, name: &str, version: u64) -> String {
    event(kind, name, version).replace(r#""uid""#, r#""generation":"x","uid""#)
}

/// Feeds a reflector with `lists`, each of which replaces the one before. `listed` is the server's final content.
async fn check_quarantine(lists: &[String], cached: &[&str], quarantined: &[&str], listed: &[(&str, u64)]) {
    let steps = |list: &String| [("sendInitialEvents=true", 200, list.clone()), ("resourceVersion", 410, status(410))];
    let (reflector, wrong) = run(lists.iter().flat_map(steps).collect()).await;
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(content(&reflector), cached);
    assert_eq!(reflector.quarantined().iter().map(|one| one.uid.clone()).collect::<Vec<_>>(), quarantined);

    let listed = listed.iter().map(|(name, version)| (Key::new("ns", *name), *version)).collect();
    assert!(reflector.covers(&listed, 9), "a new leader would wait for ever");
}

#[tokio::test(start_paused = true)]
async fn an_undecodable_object_keeps_its_last_state_and_does_not_block_catching_up() {
    let good = || event("ADDED", "a", 1) + &end_of_list(2);
    let bad = || undecodable("ADDED", "a", 3) + &end_of_list(4);
    check_quarantine(&[good() + &undecodable("MODIFIED", "a", 3)], &["a@1"], &["a"], &[("a", 3)]).await;
    check_quarantine(&[good(), bad()], &["a@1"], &["a"], &[("a", 3)]).await;
    check_quarantine(&[bad()], &[], &["a"], &[("a", 3)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_quarantine_ends_when_the_object_is_corrected_or_deleted() {
    let bad = || event("ADDED", "a", 1) + &end_of_list(2) + &undecodable("MODIFIED", "a", 3);
    check_quarantine(&[bad() + &undecodable("DELETED", "a", 4)], &[], &[], &[]).await;
    check_quarantine(&[bad() + &event("MODIFIED", "a", 4)], &["a@4"], &[], &[("a", 4)]).await;
    check_quarantine(&[bad(), end_of_list(5)], &[], &[], &[]).await;
    check_quarantine(&[bad(), event("ADDED", "a", 4) + &end_of_list(5)], &["a@4"], &[], &[("a", 4)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_time_with_a_negative_year_decodes() {
    let object = event("ADDED", "a", 1).replace(r#""uid""#, r#""creationTimestamp":"-001-12-31T23:00:00Z","uid""#);
    check_quarantine(&[object + &end_of_list(2)], &["a@1"], &[], &[("a", 1)]).await;
}

#[tokio::test(start_paused = true)]
async fn an_object_that_the_server_cannot_read_stays_until_it_is_repaired_or_deleted() {
    let omitted = || r#"{"type":"OMITTED","object":[["ns","a"]]}"#.to_owned() + "\n";
    let good = || event("ADDED", "a", 1) + &end_of_list(2);
    let bad = || omitted() + &end_of_list(4);
    check_quarantine(&[good(), bad()], &["a@1"], &["a"], &[]).await;
    check_quarantine(&[good() + &omitted()], &["a@1"], &["a"], &[]).await;
    check_quarantine(&[bad()], &[], &[""], &[]).await;
    check_quarantine(&[good(), bad() + &event("ADDED", "a", 5)], &["a@5"], &[], &[("a", 5)]).await;
    check_quarantine(&[good(), bad(), end_of_list(5)], &[], &[], &[]).await;
}
