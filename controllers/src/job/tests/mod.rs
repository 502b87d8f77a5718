//! Scripted tests against a mock server with one Job: each step changes pods and checks the status.

mod gangs;

use std::collections::BTreeMap;

use kube::client::Body;
use pintle_client::Clients;
use serde_json::{Value, json};

use super::*;

#[derive(Default)]
struct Server {
    version: u64,
    job: Value,
    /// By the number of their creation.
    pods: BTreeMap<usize, Value>,
    made: usize,
    /// The Workload and the PodGroup, by their resource.
    parts: BTreeMap<String, Value>,
    /// Deleted pods stay until they are told to end.
    slow: bool,
    /// Writes until the connection breaks for good, and whether the last one is done.
    fault: Option<(usize, bool)>,
}

fn number_of(name: &str) -> usize {
    name.rsplit('-').next().and_then(|number| number.parse().ok()).expect("a pod's name ends in its number")
}

fn is_held(pod: &Value) -> bool {
    pod["metadata"]["finalizers"].as_array().is_some_and(|finalizers| !finalizers.is_empty())
}

impl Server {
    fn answer(&mut self, method: &str, path: &str, body: Value) -> Result<Value, &'static str> {
        let mut lost = false;
        if let Some((left, applied)) = &mut self.fault {
            if *left > 0 {
                *left -= 1;
            } else if std::mem::take(applied) {
                lost = true;
            } else {
                return Err("broken");
            }
        }
        let response = self.serve(method, path, body);
        if lost { Err("broken") } else { Ok(response) }
    }

    fn serve(&mut self, method: &str, path: &str, mut body: Value) -> Value {
        if let Some(rest) = path.strip_prefix("/apis/scheduling.k8s.io/v1alpha2/namespaces/ns/") {
            assert!(self.job["metadata"].get("annotations").is_some(), "a plain job asks for no group");
            return self.serve_part(method, rest.split('/').next().unwrap_or_default(), body);
        }
        self.version += 1;
        let name = path.rsplit('/').next().unwrap_or_default();
        match (method, name) {
            ("POST", "pods") => {
                if let Some(group) = body["metadata"]["ownerReferences"].get(1) {
                    assert_eq!(group["uid"], self.parts["podgroups"]["metadata"]["uid"], "a pod before its group");
                }
                let name = format!("{}{}", body["metadata"]["generateName"].as_str().expect("prefix"), self.made);
                body["metadata"]["name"] = json!(name);
                body["metadata"]["namespace"] = json!("ns");
                body["metadata"]["uid"] = json!(format!("pod-{}", self.made));
                body["status"] = json!({"phase": "Pending"});
                body["metadata"]["resourceVersion"] = json!(self.version.to_string());
                self.pods.insert(self.made, body.clone());
                self.made += 1;
                body
            }
            ("GET", "j") => json!({"metadata": self.job["metadata"]}),
            ("PATCH", "status") => {
                assert_eq!(body["metadata"]["resourceVersion"], self.job["metadata"]["resourceVersion"], "a conflict");
                self.job["status"] = crate::runtime::fake_api::patched(&self.job, &body)["status"].take();
                self.job["metadata"]["resourceVersion"] = json!(self.version.to_string());
                self.job.clone()
            }
            ("PATCH", pod) => self.change(pod, |pod| {
                assert_eq!(body["metadata"]["$deleteFromPrimitiveList/finalizers"], json!([facts::TRACKED]));
                pod["metadata"]["finalizers"] = json!([]);
            }),
            ("DELETE", pod) => {
                self.change(pod, |pod| pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z"))
            }
            (method, path) => panic!("unexpected {method} {path}"),
        }
    }

    fn change(&mut self, name: &str, change: impl FnOnce(&mut Value)) -> Value {
        let (number, version) = (number_of(name), self.version);
        let Some(pod) = self.pods.get_mut(&number) else {
            return json!({"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound", "message": name});
        };
        change(pod);
        pod["metadata"]["resourceVersion"] = json!(version.to_string());
        pod.clone()
    }

    /// Agents end what is deleted, and the store forgets what nobody holds.
    fn reap(&mut self) {
        let slow = self.slow;
        self.pods.retain(|_, pod| {
            let ended = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
            is_held(pod) || pod["metadata"].get("deletionTimestamp").is_none() || (slow && !ended)
        });
    }
}

struct World {
    server: Arc<Mutex<Server>>,
    jobs: Jobs,
    lead: Lead,
}

impl World {
    fn new(spec: Value) -> Self {
        let template = json!({"metadata": {"labels": {"job": "j"}}, "spec": {"containers": [{"name": "c"}], "restartPolicy": "Never"}});
        let mut whole = json!({"selector": {"matchLabels": {"job": "j"}}, "template": template, "parallelism": 1});
        whole.as_object_mut().expect("object").extend(spec.as_object().cloned().expect("object"));
        let metadata = json!({"namespace": "ns", "name": "j", "uid": "job", "resourceVersion": "0"});
        let server = Server { job: json!({"metadata": metadata, "spec": whole}), ..Server::default() };
        Self::lead(Arc::new(Mutex::new(server)))
    }

    /// A new leader, who knows what is stored and nothing else.
    fn lead(server: Arc<Mutex<Server>>) -> Self {
        let serving = Arc::clone(&server);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let serving = Arc::clone(&serving);
            async move {
                let (method, path) = (request.method().to_string(), request.uri().path().to_owned());
                let body = request.into_body().collect_bytes().await?;
                let body = serde_json::from_slice(&body).unwrap_or_default();
                let response = serving.lock().answer(&method, &path, body)?;
                let code = response["code"].as_u64().map_or(Ok(200), u16::try_from)?;
                Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(response.to_string())?)
            }
        });
        let jobs = Jobs::over(OwnedPods::detached(), SharedReflector::detached());
        jobs.watch(&Intake::default());
        Self { server, jobs, lead: Lead { term: 1, client: Clients::in_process(service).fenced(1) } }
    }

    /// The watches show what the server has.
    fn show(&self) {
        let mut server = self.server.lock();
        server.reap();
        self.jobs.owned.owners.replace(vec![serde_json::from_value(server.job.clone()).expect("job")]);
        let pods = server.pods.values().map(|pod| serde_json::from_value(pod.clone()).expect("pod"));
        self.jobs.owned.all.replace(pods.collect());
        let group = server.parts.get("podgroups").map(|group| serde_json::from_value(group.clone()).expect("group"));
        self.jobs.groups.replace(group.into_iter().collect());
    }

    async fn reconcile(&self) -> Result<Outcome, ReconcileError> {
        self.jobs.reconcile(&Key::new("ns", "j"), &self.lead).await
    }

    /// Until nothing is done any more, or an error.
    async fn settle(&self) -> Result<(), ReconcileError> {
        for _ in 0..20 {
            self.show();
            let before = self.server.lock().version;
            self.reconcile().await?;
            if self.server.lock().version == before {
                return Ok(());
            }
        }
        panic!("never at rest: {}", self.server.lock().job["status"]);
    }

    /// One command of a script.
    fn tell(&self, command: &str) {
        let mut server = self.server.lock();
        let words: Vec<&str> = command.split_whitespace().collect();
        let number = |at: usize| words.get(at).and_then(|word| word.parse::<usize>().ok()).expect("number");
        let ended = |code: usize| {
            let state = json!({"terminated": {"exitCode": code, "finishedAt": "2026-01-01T00:00:00Z"}});
            let container =
                json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
            json!({"phase": if code == 0 {"Succeeded"} else {"Failed"}, "containerStatuses": [container]})
        };
        match words[0] {
            "ok" => server.pods.get_mut(&number(1)).expect("pod")["status"] = ended(0),
            "fail" => {
                server.pods.get_mut(&number(1)).expect("pod")["status"] = ended(words.get(2).map_or(1, |_| number(2)))
            }
            "delete" => drop(server.serve("DELETE", words[1], Value::Null)),
            "hold" => server.pods.get_mut(&number(1)).expect("pod")["metadata"]["finalizers"] = json!(["a.b/c"]),
            "uncounted" => server.job["status"]["uncountedTerminatedPods"] = json!({"succeeded": [words[1]]}),
            "slow" => server.slow = true,
            "gang" => server.job["metadata"]["annotations"] = json!({gang::GANG: words[1]}),
            "start" => {
                let started = json!({"type": "PodGroupScheduled", "status": "True", "reason": "Scheduled", "message": "",
                    "lastTransitionTime": "2026-01-01T00:00:00Z"});
                server.parts.get_mut("podgroups").expect("group")["status"] = json!({"conditions": [started]});
            }
            "suspend" => server.job["spec"]["suspend"] = json!(number(1) == 1),
            "size" => {
                server.job["spec"]["parallelism"] = json!(number(1));
                server.job["spec"]["completions"] = json!(number(1));
            }
            "end" => server.job["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z"),
            other => panic!("unknown command {other}"),
        }
    }

    /// Pods there are, `-` for those that are deleted, then the status.
    fn summary(&self) -> String {
        let server = self.server.lock();
        let pods = server.pods.iter().map(|(number, pod)| {
            let sign = if pod["metadata"].get("deletionTimestamp").is_some() { "-" } else { "" };
            format!("{sign}{number}")
        });
        let status = &server.job["status"];
        let mut parts = vec![format!("[{}]", pods.collect::<Vec<_>>().join(" "))];
        for key in ["active", "terminating", "succeeded", "failed", "completedIndexes", "failedIndexes"] {
            if let Some(value) = status.get(key).filter(|value| **value != json!(0)) {
                parts.push(format!("{key}={}", value.to_string().trim_matches('"')));
            }
        }
        for condition in status["conditions"].as_array().into_iter().flatten() {
            let text = |key: &str| condition[key].as_str().unwrap_or_default().to_owned();
            let sign = if text("status") == "True" { "" } else { "!" };
            parts.push(format!("{sign}{}:{}", text("type"), text("reason")));
        }
        parts.join(" ")
    }
}

/// Each command, and what is seen when the controller is done after it.
async fn check(spec: Value, steps: &[(&str, &str)]) {
    let world = World::new(spec);
    for (command, want) in steps {
        command.split(';').filter(|command| !command.is_empty()).for_each(|command| world.tell(command));
        world.settle().await.expect("reconcile");
        assert_eq!(world.summary(), *want, "after {command:?}");
    }
}

#[tokio::test]
async fn job_runs_only_as_many_pods_as_completions_remain() {
    let complete = "[0 1 2] succeeded=3 SuccessCriteriaMet:CompletionsReached Complete:CompletionsReached";
    let steps = [
        ("", "[0 1] active=2"),
        ("ok 0", "[0 1 2] active=2 succeeded=1"),
        ("ok 2", "[0 1 2] active=1 succeeded=2"),
        ("ok 1", complete),
        ("", complete),
    ];
    check(json!({"parallelism": 2, "completions": 3}), &steps).await;
}

#[tokio::test]
async fn job_without_completions_creates_no_pods_after_first_success() {
    let steps = [
        ("", "[0 1] active=2"),
        ("ok 1", "[0 1] active=1 succeeded=1"),
        ("fail 0", "[0 1] succeeded=1 failed=1 SuccessCriteriaMet:CompletionsReached Complete:CompletionsReached"),
    ];
    check(json!({"parallelism": 2}), &steps).await;
}

#[tokio::test]
async fn job_fails_at_backoff_limit_and_deletes_its_pods() {
    let steps = [
        ("", "[0 1] active=2"),
        ("fail 0", "[0 1 2] active=2 failed=1"),
        ("slow;fail 1", "[0 1 -2] terminating=1 failed=3 FailureTarget:BackoffLimitExceeded"),
        ("fail 2", "[0 1] failed=3 FailureTarget:BackoffLimitExceeded Failed:BackoffLimitExceeded"),
    ];
    check(json!({"parallelism": 2, "completions": 2, "backoffLimit": 1}), &steps).await;
}

#[tokio::test]
async fn suspend_deletes_pods_without_counting_failures() {
    let world = World::new(json!({"completions": 1, "suspend": true}));
    world.settle().await.expect("reconcile");
    assert_eq!(world.summary(), "[] Suspended:JobSuspended");
    assert_eq!(world.server.lock().job["status"].get("startTime"), None);
    let steps = [
        ("", "[0] active=1"),
        ("suspend 1", "[] Suspended:JobSuspended"),
        ("suspend 0", "[1] active=1 !Suspended:JobResumed"),
        (
            "ok 1",
            "[1] succeeded=1 !Suspended:JobResumed SuccessCriteriaMet:CompletionsReached Complete:CompletionsReached",
        ),
    ];
    check(json!({"completions": 1}), &steps).await;
}

#[tokio::test]
async fn indexed_job_has_one_pod_per_index_and_can_be_resized() {
    let steps = [
        ("", "[0 1 2] active=3"),
        ("ok 1", "[0 1 2] active=2 succeeded=1 completedIndexes=1"),
        ("fail 0", "[0 1 2 3] active=2 succeeded=1 failed=1 completedIndexes=1"),
        ("size 2", "[0 1 3] active=1 succeeded=1 failed=1 completedIndexes=1"),
        ("size 4", "[0 1 3 4 5] active=3 succeeded=1 failed=1 completedIndexes=1"),
        ("ok 3;ok 5", "[0 1 3 4 5] active=1 succeeded=3 failed=1 completedIndexes=0,1,3"),
    ];
    check(json!({"completionMode": "Indexed", "parallelism": 3, "completions": 3}), &steps).await;
}

#[tokio::test]
async fn backoff_limit_per_index_fails_indexes_independently() {
    let spec = json!({"completionMode": "Indexed", "parallelism": 3, "completions": 3, "backoffLimitPerIndex": 1,
        "backoffLimit": i32::MAX});
    let steps = [
        ("", "[0 1 2] active=3 failedIndexes="),
        ("fail 1", "[0 1 2 3] active=3 failed=1 failedIndexes="),
        ("fail 3", "[0 1 2 3] active=2 failed=2 failedIndexes=1"),
        ("ok 0", "[0 1 2 3] active=1 succeeded=1 failed=2 completedIndexes=0 failedIndexes=1"),
        (
            "ok 2",
            "[0 1 2 3] succeeded=2 failed=2 completedIndexes=0,2 failedIndexes=1 FailureTarget:FailedIndexes Failed:FailedIndexes",
        ),
    ];
    check(spec.clone(), &steps).await;
    let mut few = spec;
    few["maxFailedIndexes"] = json!(0);
    few["backoffLimitPerIndex"] = json!(0);
    let end = "FailureTarget:MaxFailedIndexesExceeded Failed:MaxFailedIndexesExceeded";
    let steps =
        [("", "[0 1 2] active=3 failedIndexes="), ("fail 1", &format!("[1] failed=3 failedIndexes=1 {end}") as &str)];
    check(few, &steps).await;
}

#[tokio::test]
async fn policies_ignore_failures_or_finish_the_job() {
    let rule = |action: &str, code: i32| json!({"action": action, "onExitCodes": {"operator": "In", "values": [code]}});
    let rules = json!({"rules": [rule("Ignore", 3), rule("FailJob", 4)]});
    let steps = [
        ("", "[0] active=1"),
        ("fail 0 3", "[0 1] active=1"),
        ("fail 1 4", "[0 1] failed=1 FailureTarget:PodFailurePolicy Failed:PodFailurePolicy"),
    ];
    check(json!({"completions": 1, "backoffLimit": 0, "podFailurePolicy": rules}), &steps).await;
    let enough = json!({"rules": [{"succeededIndexes": "0"}]});
    let steps = [
        ("", "[0 1] active=2"),
        ("ok 0", "[0] succeeded=1 completedIndexes=0 SuccessCriteriaMet:SuccessPolicy Complete:SuccessPolicy"),
    ];
    let spec = json!({"completionMode": "Indexed", "parallelism": 2, "completions": 2, "successPolicy": enough});
    check(spec, &steps).await;
}

#[tokio::test]
async fn pod_deleted_for_suspension_does_not_match_pod_failure_policy() {
    let rule = json!({"action": "FailJob", "onExitCodes": {"operator": "NotIn", "values": [42]}});
    let steps = [
        ("", "[0] active=1"),
        ("slow;suspend 1", "[-0] terminating=1 Suspended:JobSuspended"),
        ("hold 0;fail 0 143", "[-0] Suspended:JobSuspended"),
    ];
    check(json!({"completions": 1, "podFailurePolicy": {"rules": [rule]}}), &steps).await;
}

#[tokio::test]
async fn succeeded_pod_that_turns_failed_is_counted_once() {
    let steps = [("", "[0] active=1"), ("uncounted pod-0;fail 0", "[0 1] active=1 succeeded=1")];
    check(json!({"completions": 2, "backoffLimit": 0}), &steps).await;
}

#[tokio::test]
async fn deleted_pod_is_replaced_according_to_pod_replacement_policy() {
    let steps = [("", "[0] active=1"), ("slow;delete j-0", "[-0 1] active=1 terminating=1 failed=1")];
    check(json!({"completions": 1, "podReplacementPolicy": "TerminatingOrFailed"}), &steps).await;
    let steps = [("", "[0] active=1"), ("slow;delete j-0", "[-0] terminating=1"), ("fail 0", "[1] active=1 failed=1")];
    check(json!({"completions": 1, "podReplacementPolicy": "Failed"}), &steps).await;
}

#[tokio::test]
async fn terminating_job_removes_pod_finalizers() {
    let steps = [("", "[0 1] active=2"), ("end;delete j-0;delete j-1", "[] failed=2")];
    check(json!({"parallelism": 2, "completions": 2}), &steps).await;
}

#[tokio::test]
async fn job_fails_after_active_deadline() {
    let world = World::new(json!({"completions": 1, "activeDeadlineSeconds": 3600}));
    world.show();
    let again = world.reconcile().await.expect("reconcile");
    assert!(matches!(again, Outcome::After(wait) if wait > Duration::from_secs(3500)), "{again:?}");
    world.server.lock().job["status"]["startTime"] = json!("2026-01-01T00:00:00Z");
    world.settle().await.expect("reconcile");
    assert_eq!(world.summary(), "[] failed=1 FailureTarget:DeadlineExceeded Failed:DeadlineExceeded");
}

#[tokio::test]
async fn backoff_survives_a_leader_change_but_not_the_job() {
    let world = World::new(json!({"completions": 1}));
    world.settle().await.expect("reconcile");
    world.tell("fail 0");
    let ended = "/status/containerStatuses/0/state/terminated/finishedAt";
    // None of the backoff has passed while the failure is in the future, however slowly the test runs.
    let future = pods::now().checked_add(jiff::SignedDuration::from_secs(3600)).expect("time");
    *world.server.lock().pods.get_mut(&0).and_then(|pod| pod.pointer_mut(ended)).expect("pod") =
        json!(facts::stamp(future));
    world.show();
    let again = world.reconcile().await.expect("reconcile");
    assert!(matches!(again, Outcome::After(wait) if wait > Duration::from_secs(5)), "{again:?}");
    assert_eq!(world.summary(), "[0] failed=1");

    let world = World::lead(world.server);
    world.settle().await.expect("reconcile");
    assert_eq!(world.summary(), "[0] failed=1");

    world.server.lock().job["metadata"]["uid"] = json!("recreated");
    world.server.lock().job["status"] = json!({});
    world.settle().await.expect("reconcile");
    assert_eq!(world.summary(), "[0 1] active=1");
}

/// Whichever write is the last of a leader, done or not: its successor counts every pod once.
#[tokio::test]
async fn leader_change_counts_each_pod_exactly_once() {
    for (spec, want) in [
        (json!({"parallelism": 3, "completions": 4}), "succeeded=2 failed=1"),
        (
            json!({"parallelism": 3, "completions": 4, "completionMode": "Indexed"}),
            "succeeded=2 failed=1 completedIndexes=0,2",
        ),
    ] {
        for fault in 0..12 {
            for applied in [false, true] {
                let world = World::new(spec.clone());
                world.settle().await.expect("reconcile");
                ["ok 0", "fail 1", "ok 2"].into_iter().for_each(|command| world.tell(command));
                world.server.lock().fault = Some((fault, applied));
                let _ = world.settle().await;
                world.server.lock().fault = None;
                let world = World::lead(world.server);
                world.settle().await.expect("reconcile");
                assert_eq!(world.summary(), format!("[0 1 2 3 4] active=2 {want}"), "write {fault}, done: {applied}");
            }
        }
    }
}

#[tokio::test]
async fn stale_caches_cause_no_action() {
    let world = World::new(json!({"parallelism": 2, "completions": 2}));
    world.show();
    world.reconcile().await.expect("reconcile");
    let before = world.server.lock().version;
    for _ in 0..3 {
        world.reconcile().await.expect("reconcile");
    }
    assert_eq!(world.server.lock().version, before);
    assert_eq!(world.summary(), "[0 1] active=2");
}

#[tokio::test]
async fn orphaned_pods_lose_tracking_finalizer() {
    let world = World::new(json!({"completions": 1}));
    world.settle().await.expect("reconcile");
    let orphans = Orphans::over(world.jobs.owned.owners.clone(), world.jobs.owned.all.clone());
    let key = Key::new("ns", "j-0");
    orphans.reconcile(&key, &world.lead).await.expect("reconcile");
    assert!(is_held(&world.server.lock().pods[&0]), "its job will count it");
    world.server.lock().pods.get_mut(&0).expect("pod")["metadata"]["ownerReferences"] = json!([]);
    world.show();
    assert_eq!(orphans.all(), std::slice::from_ref(&key));
    orphans.reconcile(&key, &world.lead).await.expect("reconcile");
    assert!(!is_held(&world.server.lock().pods[&0]));
}

#[tokio::test]
async fn job_managed_by_another_controller_is_ignored() {
    check(json!({"managedBy": "example.com/queue"}), &[("", "[]")]).await;
    check(json!({"managedBy": "kubernetes.io/job-controller"}), &[("", "[0] active=1")]).await;
}

#[tokio::test]
async fn pod_of_an_uncached_job_keeps_its_finalizer() {
    let world = World::new(json!({"completions": 1}));
    world.settle().await.expect("reconcile");
    let orphans = Orphans::over(SharedReflector::detached(), world.jobs.owned.all.clone());
    let key = Key::new("ns", "j-0");

    orphans.reconcile(&key, &world.lead).await.expect("reconcile");
    assert!(is_held(&world.server.lock().pods[&0]));

    world.server.lock().job["metadata"]["uid"] = json!("recreated");
    orphans.reconcile(&key, &world.lead).await.expect("reconcile");
    assert!(!is_held(&world.server.lock().pods[&0]));
}

#[tokio::test]
async fn scaling_down_deletes_the_youngest_pod() {
    let world = World::new(json!({"parallelism": 3, "completions": 3}));
    world.settle().await.expect("reconcile");
    for (pod, second) in world.server.lock().pods.values_mut().zip([1, 3, 2]) {
        pod["metadata"]["creationTimestamp"] = json!(format!("2020-01-01T00:00:0{second}Z"));
    }

    world.tell("size 2");
    world.settle().await.expect("reconcile");
    assert_eq!(world.summary(), "[0 2] active=2");
}

#[tokio::test]
async fn inflated_counter_of_indexed_job_is_kept_and_skips_no_index() {
    let world = World::new(json!({"completionMode": "Indexed", "completions": 2}));
    world.server.lock().job["status"] = json!({"succeeded": 5});
    world.settle().await.expect("reconcile");
    assert_eq!(world.summary(), "[0] active=1 succeeded=5");
}

#[tokio::test]
async fn index_keeps_its_first_result() {
    let cases = [("failedIndexes", "ok 0", "completedIndexes"), ("completedIndexes", "fail 0", "failedIndexes")];
    for (first, command, other) in cases {
        let world = World::new(json!({"completionMode": "Indexed", "completions": 2, "backoffLimitPerIndex": 0}));
        world.settle().await.expect("reconcile");
        world.server.lock().job["status"][first] = json!("0");
        world.tell(command);
        world.settle().await.expect("reconcile");

        let status = world.server.lock().job["status"].clone();
        assert_eq!(status[first], "0");
        assert_ne!(status[other], "0");
    }
}
