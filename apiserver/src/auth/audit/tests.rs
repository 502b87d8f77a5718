//! Tests of audit events and their backends.

use std::time::Duration;

use serde_json::json;

use super::*;
use crate::webhook::kubeconfig::tests::file;
use crate::webhook::tests::Webhook;

const POLICY: &str = "apiVersion: audit.k8s.io/v1
kind: Policy
omitManagedFields: true
rules:
- {level: None, verbs: [list]}
- {level: Metadata, resources: [{group: '', resources: [secrets]}]}
- {level: Request, verbs: [delete]}
- {level: RequestResponse}
";

/// Auditing by these settings, beside a policy.
fn audit(directory: &std::path::Path, mut settings: Value, group: &Group) -> Audit {
    let policy = directory.join("policy.yaml");
    std::fs::write(&policy, POLICY).expect("written");
    settings["audit-policy-file"] = json!(policy);
    Audit::start(&serde_json::from_value(settings).expect("settings"), group).expect("starts")
}

fn info(verb: &str, resource: &str) -> RequestInfo {
    let (verb, resource, namespace) = (verb.into(), resource.into(), "a".into());
    RequestInfo { verb, is_resource: true, resource, namespace, version: "v1".into(), ..RequestInfo::default() }
}

/// Audits a request by `ann` as the handler does.
async fn request(audit: &Audit, verb: &str, resource: &str, streams: bool) -> Response {
    let uri = format!("/api/v1/namespaces/a/{resource}?x=y");
    let request =
        http::Request::builder().uri(uri).header("audit-id", "id").header("x-forwarded-for", "192.0.2.7, 10.0.0.1");
    let record = audit.begin(&request.body(Body::empty()).expect("request")).expect("recorded");
    let ann = UserInfo { name: "ann".into(), groups: vec!["g".into()], ..UserInfo::default() };
    let object = json!({"metadata": {"name": "n", "managedFields": [{}]}, "data": "hush"});
    let work = async {
        impersonated_by(&ann);
        let bob = UserInfo { name: "bob".into(), ..UserInfo::default() };
        current().expect("a record").received(&bob, &info(verb, resource)).await.expect("received");
        annotate("example.com/why", "because");
        annotate("example.com/why", "no");
        requested(&object);
    };
    record.during(work).await;
    let response =
        http::Response::builder().header(CONTENT_TYPE, "application/json").body(Body::from(object.to_string()));
    record.observe_response(response.expect("response"), streams, true).await
}

#[tokio::test]
async fn denied_impersonation_is_no_failed_authentication() {
    let (directory, group) = (tempfile::tempdir().expect("directory"), Group::new("test"));
    let audit = audit(directory.path(), json!({"audit-log-path": directory.path().join("audit.log")}), &group);
    let record = audit.begin(&http::Request::new(Body::empty())).expect("recorded");
    let ann = UserInfo { name: "ann".into(), ..UserInfo::default() };
    record.during(async { impersonated_by(&ann) }).await;
    record.received_but_refused(&info("get", "things")).await.expect("received");

    let state = record.state.lock();
    assert_eq!(state.event.user.name, "ann");
    assert!(state.event.impersonated_user.is_none());
    assert!(!state.nobody);
}

#[tokio::test]
async fn proxied_response_is_forwarded_unread() {
    let (directory, group) = (tempfile::tempdir().expect("directory"), Group::new("test"));
    let audit = audit(directory.path(), json!({"audit-log-path": directory.path().join("audit.log")}), &group);
    let request = http::Request::builder().uri("/apis/example.com/v1/things/a").body(Body::empty()).expect("request");
    let record = audit.begin(&request).expect("recorded");
    record.received(&UserInfo::internal(), &info("get", "things")).await.expect("received");
    let endless = Body::from_stream(futures::stream::pending::<Result<bytes::Bytes, io::Error>>());
    let recorded =
        clock::timeout(Duration::from_secs(60), record.observe_response(Response::new(endless), false, false));
    assert!(recorded.await.is_ok());
}

#[tokio::test]
async fn large_list_is_not_copied_into_event() {
    let (directory, group) = (tempfile::tempdir().expect("directory"), Group::new("test"));
    let audit = audit(directory.path(), json!({"audit-log-path": directory.path().join("audit.log")}), &group);
    let record = audit.begin(&http::Request::new(Body::empty())).expect("recorded");
    record.received(&UserInfo::internal(), &info("get", "things")).await.expect("received");
    let mut list = Response::new(Body::from_stream(futures::stream::pending::<Result<bytes::Bytes, io::Error>>()));
    list.extensions_mut().insert(response_body::Buffered(crate::limits::AUDITED_RESPONSE_BYTES + 1));
    let recorded = clock::timeout(Duration::from_secs(60), Arc::clone(&record).observe_response(list, false, true));
    assert!(recorded.await.is_ok());
    assert_eq!(record.state.lock().event.annotations[event::TRUNCATED], "true");
}

fn events(log: &std::path::Path) -> Vec<Value> {
    let text = std::fs::read_to_string(log).expect("log");
    text.lines().map(|line| serde_json::from_str(line).expect("an event")).collect()
}

#[tokio::test]
async fn event_content_follows_audit_level() {
    let (directory, group) = (tempfile::tempdir().expect("directory"), Group::new("test"));
    let log = directory.path().join("audit.log");
    let audit = audit(directory.path(), json!({"audit-log-path": log}), &group);
    for (verb, resource) in [("list", "pods"), ("create", "secrets"), ("delete", "pods"), ("create", "pods")] {
        let response = request(&audit, verb, resource, false).await;
        assert_eq!(response.headers()["audit-id"], "id");
        assert!(to_bytes(response.into_body(), 1000).await.is_ok_and(|body| body.ends_with(b"\"hush\"}")));
    }
    let events = events(&log);
    let lines: Vec<String> = events
        .iter()
        .map(|event| {
            let held = ["requestObject", "responseObject"].map(|name| event.get(name).is_some());
            format!("{} {} {held:?}", event["level"].as_str().unwrap_or(""), event["stage"].as_str().unwrap_or(""))
        })
        .collect();
    let want = |level: &str, held: &str| {
        [format!("{level} RequestReceived [false, false]"), format!("{level} ResponseComplete {held}")]
    };
    let want =
        [want("Metadata", "[false, false]"), want("Request", "[true, false]"), want("RequestResponse", "[true, true]")];
    assert_eq!(lines, want.concat());
    let mut last = events[5].clone();
    for time in ["requestReceivedTimestamp", "stageTimestamp"] {
        let text = last[time].take();
        assert_eq!(text.as_str().map(str::len), Some("2026-01-01T00:00:00.000000Z".len()), "{text}");
    }
    let object = json!({"metadata": {"name": "n"}, "data": "hush"});
    let want = json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "RequestResponse", "auditID": "id",
        "stage": "ResponseComplete", "requestURI": "/api/v1/namespaces/a/pods?x=y", "verb": "create",
        "user": {"username": "ann", "groups": ["g"]}, "impersonatedUser": {"username": "bob"},
        "sourceIPs": ["192.0.2.7", "10.0.0.1"],
        "objectRef": {"resource": "pods", "namespace": "a", "name": "n", "apiVersion": "v1"},
        "responseStatus": {"metadata": {}, "code": 200}, "requestObject": object, "responseObject": object,
        "requestReceivedTimestamp": null, "stageTimestamp": null, "annotations": {"example.com/why": "because"},
    });
    assert_eq!(last, want);
}

#[tokio::test]
async fn stream_is_audited_at_start_and_completion() {
    let (directory, group) = (tempfile::tempdir().expect("directory"), Group::new("test"));
    let log = directory.path().join("audit.log");
    let audit = audit(directory.path(), json!({"audit-log-path": log, "audit-log-mode": "batch"}), &group);
    let response = request(&audit, "watch", "pods", true).await;
    let stages = || events(&log).iter().map(|event| event["stage"].to_string()).collect::<Vec<_>>().join(" ");
    let until = async |want: &str| {
        while stages() != want {
            tokio::task::yield_now().await;
        }
    };
    until(r#""RequestReceived" "ResponseStarted""#).await;
    drop(response);
    until(r#""RequestReceived" "ResponseStarted" "ResponseComplete""#).await;
    group.stop(Duration::from_secs(60)).await.expect("stops");
}

#[tokio::test]
async fn stream_ends_only_after_a_blocking_log_has_its_final_event() {
    let (directory, group) = (tempfile::tempdir().expect("directory"), Group::new("test"));
    let log = directory.path().join("audit.log");
    let audit = audit(directory.path(), json!({"audit-log-path": log}), &group);

    let response = request(&audit, "watch", "pods", true).await;
    to_bytes(response.into_body(), 1000).await.expect("the body");

    let stages: Vec<Value> = events(&log).iter().map(|event| event["stage"].clone()).collect();
    assert_eq!(stages, ["RequestReceived", "ResponseStarted", "ResponseComplete"]);
    group.stop(Duration::from_secs(60)).await.expect("stops");
}

#[tokio::test(start_paused = true)]
async fn final_event_reaches_every_backend_if_the_client_leaves_meanwhile() {
    let blocking = || Options::default().log().expect("options");
    let (slow, mut slow_entries) = Backend::new("slow", blocking());
    let (other, mut other_entries) = Backend::new("other", blocking());
    let inner = Inner { rules: Rules::BuiltIn, backends: vec![slow, other], ..Inner::default() };
    let record = Arc::new(Record::new(Arc::new(inner), ClientInfo::default()));
    let ann = UserInfo { name: "ann".into(), ..UserInfo::default() };
    record.received(&ann, &info("delete", "pods")).await.expect("received");

    let responding = record.observe_response(Response::new(Body::empty()), false, true);
    assert!(clock::timeout(Duration::from_secs(1), responding).await.is_err());
    backend::notify(vec![slow_entries.recv().await.expect("an entry")], true);

    let entry = other_entries.recv().await.expect("an entry");
    let event: Value = serde_json::from_slice(&entry.text).expect("JSON");
    assert_eq!(event["stage"], "ResponseComplete");
}

#[tokio::test]
async fn webhook_gets_batches_and_slow_webhook_blocks_no_request() {
    let (lists, mut received) = tokio::sync::mpsc::unbounded_channel();
    let webhook = Webhook::start(move |_, document| {
        let sent = lists.send(document);
        async move {
            sent.expect("heard");
            std::future::pending::<()>().await;
            (200, Vec::new())
        }
    })
    .await;
    let (directory, group) = (tempfile::tempdir().expect("directory"), Group::new("test"));
    let file = file(&format!("https://{}/events", webhook.address), &webhook.bundle, "token: abc");
    let settings = json!({"audit-webhook-config-file": file.path(), "audit-webhook-batch-max-size": 4, "audit-webhook-batch-buffer-size": 8});
    let audit = audit(directory.path(), settings, &group);
    for _ in 0..100 {
        request(&audit, "create", "secrets", false).await;
    }
    let list = received.recv().await.expect("a list");
    assert_eq!((&list["kind"], list["items"].as_array().map(Vec::len)), (&json!("EventList"), Some(4)));
}

#[test]
fn oversized_events_drop_objects_first() {
    let mut event = Event::new("id".into(), now());
    event.level = Level::Request;
    event.request_object = Some(Arc::new("x".repeat(1000).into()));
    assert!(event.json_within(10_000).is_some_and(|text| text.len() > 1000));
    let text = String::from_utf8(event.json_within(1000).expect("smaller")).expect("text");
    assert!(text.contains(r#""annotations":{"audit.k8s.io/truncated":"true"}"#) && !text.contains("xxx"));
    assert_eq!(event.json_within(100), None);
}

#[test]
fn invalid_settings_are_rejected() {
    for (settings, want) in [
        (
            json!({"audit-log-mode": "lazy"}),
            "invalid audit log mode lazy, allowed modes are \"batch,blocking,blocking-strict\"",
        ),
        (json!({"audit-log-format": "xml"}), "invalid audit log format xml, allowed formats are \"legacy,json\""),
        (json!({"audit-log-batch-buffer-size": 0}), "invalid audit batch log buffer size 0, must be a positive number"),
    ] {
        let options: Options = serde_json::from_value(settings).expect("settings");
        assert_eq!(options.log().map(drop), Err(want.to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_request_gets_its_final_event() {
    let (sender, mut events) = tokio::sync::mpsc::unbounded_channel();
    let sink: Sink = Arc::new(move |batch| sender.send(batch.to_vec()).map_err(io::Error::other));
    let group = Group::new("test");
    let audit = Audit::start_with_default_policy(&Options::default(), Some(sink), &group).expect("starts");

    let record = audit.begin(&http::Request::new(Body::empty())).expect("recorded");
    let ann = UserInfo { name: "ann".into(), ..UserInfo::default() };
    record.received(&ann, &info("delete", "pods")).await.expect("received");
    drop(record);

    let batch = clock::timeout(Duration::from_secs(60), events.recv()).await.ok().flatten().expect("a batch");
    let event: Value = serde_json::from_slice(&batch[0].1).expect("JSON");
    assert_eq!(
        json!([batch.len(), event["stage"], event["responseStatus"]["code"]]),
        json!([1, "ResponseComplete", 504])
    );
}
