use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Service};
use pintle_client::{Leadership, SharedReflector};
use pintle_rules::pod_view::PodView;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

use super::*;

/// Has the keys `NAME0` to `NAME999`. As a follower, it has seen changes of the last 100.
struct Recording {
    name: &'static str,
    scan_time: Duration,
    log: mpsc::UnboundedSender<String>,
}

impl Recording {
    fn keys(&self) -> impl Iterator<Item = Key> {
        (0..1000).map(|number| Key::cluster(format!("{}{number}", self.name)))
    }
}

impl Controller for Recording {
    const NAME: &'static str = "recording";

    fn watch(&self, intake: &Intake) {
        self.keys().skip(900).for_each(|key| intake.add(key));
    }

    fn all(&self) -> Vec<Key> {
        std::thread::sleep(self.scan_time);
        self.log.send(format!("scan {}", self.name)).expect("the test listens");
        self.keys().collect()
    }

    async fn reconcile(&self, key: &Key, _: &Lead) -> Result<Outcome, ReconcileError> {
        self.log.send(key.name.clone()).expect("the test listens");
        Ok(Outcome::Done)
    }
}

#[tokio::test]
async fn new_leader_reconciles_recent_changes_before_full_resync() {
    let clients = Clients::in_process(tower::service_fn(|_: http::Request<kube::client::Body>| {
        std::future::pending::<Result<http::Response<String>, tower::BoxError>>()
    }));
    let (group, (log, mut lines)) = (task::Group::new("test"), mpsc::unbounded_channel());
    let context = Context::new(clients.clone(), Reflectors::new(clients.unfenced(), &group), group);
    let mut runtime = Runtime::new(context, LeaderLease::new("lease", "server"));
    runtime.add(Recording { name: "a", scan_time: Duration::from_millis(50), log: log.clone() });
    runtime.add(Recording { name: "b", scan_time: Duration::ZERO, log });
    let (_leadership, state) = watch::channel(Leadership { leading: true, term: 1 });
    runtime.start(LeaderGate::new(state));

    let mut seen = Vec::new();
    while seen.len() < 2 * (1 + limits::RECENT_KEYS + 1000) {
        seen.push(clock::timeout(Duration::from_secs(30), lines.recv()).await.expect("in time").expect("a line"));
    }
    let position = |wanted: &str| seen.iter().position(|line| line == wanted).expect(wanted);
    assert!(["a999", "a998", "a0", "a900"].map(position).is_sorted());
    assert!(["b999", "scan b", "b0", "b900"].map(position).is_sorted());
}

/// Reconciles PVCs, and fails or waits as their names say.
struct Fragile {
    claims: SharedReflector<PersistentVolumeClaim>,
    recorder: Recorder,
    reconciled: Arc<Mutex<Vec<String>>>,
}

impl Controller for Fragile {
    const NAME: &'static str = "fragile";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.claims);
    }

    fn all(&self) -> Vec<Key> {
        self.claims.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        if let Some(claim) = self.claims.get(key) {
            match key.name.as_str() {
                "poison" => panic!("planted"),
                "invalid" => return Err(ReconcileError::Invalid("the cause".to_owned())),
                "explained" => {
                    self.recorder.warning(pintle_client::object::reference(&*claim), "FailedCreate", "denied");
                    return Err(ReconcileError::Invalid("denied".to_owned()));
                }
                "long" => {
                    for _ in 0..5 {
                        assert!(lead.client.apiserver_version().await.is_err(), "the request times out");
                    }
                }
                name if name.starts_with("stuck") => std::future::pending::<()>().await,
                _ => (),
            }
        }
        self.reconciled.lock().push(key.name.clone());
        Ok(Outcome::Done)
    }
}

/// A leader with a [`Fragile`] controller.
struct Leader {
    context: Context,
    claims: SharedReflector<PersistentVolumeClaim>,
    reconciled: Arc<Mutex<Vec<String>>>,
    events: Arc<Mutex<Vec<Value>>>,
    _leadership: watch::Sender<Leadership>,
}

impl Leader {
    /// The server has `pods`, and cannot list Services. `more` adds other controllers.
    async fn start(pods: Vec<Value>, more: impl FnOnce(&mut Runtime)) -> Self {
        let end = json!({"metadata": {"resourceVersion": "9", "annotations": {"k8s.io/initial-events-end": "true"}}});
        let mut stream: Vec<_> = pods.iter().map(|pod| json!({"type": "ADDED", "object": pod}).to_string()).collect();
        stream.push(json!({"type": "BOOKMARK", "object": end}).to_string());
        let list = json!({"metadata": {"resourceVersion": "9"}, "items": pods});

        let events = Arc::new(Mutex::new(Vec::<Value>::new()));
        let recorded = Arc::clone(&events);
        let clients = Clients::in_process(tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let (stream, list, recorded) = (stream.join("\n"), list.to_string(), Arc::clone(&recorded));
            async move {
                let uri = request.uri().to_string();
                let body = if uri.contains("/events") {
                    let event = request.into_body().collect_bytes().await?;
                    recorded.lock().push(serde_json::from_slice(&event)?);
                    "{}".to_owned()
                } else if uri.contains("/services") {
                    "unreadable".to_owned()
                } else if uri.contains("sendInitialEvents") {
                    stream
                } else if uri.contains("limit=") {
                    list
                } else {
                    std::future::pending().await
                };
                Ok::<_, tower::BoxError>(http::Response::new(body))
            }
        }));

        let group = task::Group::new("test");
        let context = Context::new(clients.clone(), Reflectors::new(clients.unfenced(), &group), group);
        context.reflectors.of::<PodView>();
        let claims = SharedReflector::detached();
        let reconciled = Arc::default();
        let mut runtime = Runtime::new(context.clone(), LeaderLease::new("lease", "server"));
        more(&mut runtime);
        let fragile = Fragile {
            claims: claims.clone(),
            recorder: context.recorder("fragile"),
            reconciled: Arc::clone(&reconciled),
        };
        runtime.register(fragile).waits_for(dependencies::user_of_claim);

        let (leadership, state) = watch::channel(Leadership { leading: true, term: 1 });
        runtime.start(LeaderGate::new(state));
        clock::sleep(Duration::from_secs(1)).await;
        Self { context, claims, reconciled, events, _leadership: leadership }
    }

    /// Replaces the PVCs, and returns the keys that are then reconciled.
    async fn set_claims(&self, names: &[&str]) -> Vec<String> {
        let claim = |name| serde_json::from_value(json!({"metadata": {"namespace": "ns", "name": name, "uid": name}}));
        self.claims.replace(names.iter().map(|name| claim(name).expect("a PVC")).collect());
        clock::sleep(Duration::from_secs(20)).await;
        std::mem::take(&mut *self.reconciled.lock())
    }
}

#[tokio::test(start_paused = true)]
async fn panic_in_reconcile_fails_and_reports_one_object() {
    let leader = Leader::start(Vec::new(), |_| ()).await;
    let is_reported = || failures::current().contains(&"PersistentVolumeClaim ns/poison (fragile)".to_owned());
    assert_eq!(leader.set_claims(&["poison", "sound"]).await, ["sound"]);
    assert!(is_reported());

    tokio::spawn(failures::record_events(leader.context.recorder("test")));
    assert_eq!(leader.set_claims(&["later", "poison", "sound"]).await, ["later"]);
    let is_about_it = |event: &Value| event["involvedObject"]["uid"] == "poison" && event["reason"] == "InternalError";
    assert!(leader.events.lock().iter().any(is_about_it));

    assert_eq!(leader.set_claims(&["later", "sound"]).await, ["poison"]);
    assert!(!is_reported());
}

#[tokio::test(start_paused = true)]
async fn failing_reconcile_gets_an_event_unless_the_controller_records_one() {
    let leader = Leader::start(Vec::new(), |_| ()).await;
    assert_eq!(leader.set_claims(&["explained", "invalid", "sound"]).await, ["sound"]);

    let mut events = leader.events.lock().clone();
    events.retain(|event| event["reason"] == "FailedReconcile");
    assert_eq!(events.len(), 1, "{events:?}");
    assert_eq!(events[0]["involvedObject"]["uid"], "invalid");
    assert_eq!(events[0]["message"], "the cause");
}

#[tokio::test(start_paused = true)]
async fn stuck_reconciles_hold_up_no_others_and_a_long_one_finishes() {
    let leader = Leader::start(Vec::new(), |_| ()).await;
    let mut names = vec!["long", "stuck1", "stuck2", "stuck3", "stuck4", "stuck5"];
    assert!(leader.set_claims(&names).await.is_empty());
    names.push("sound");
    assert_eq!(leader.set_claims(&names).await, ["sound"]);

    clock::sleep(Duration::from_secs(400)).await;
    assert_eq!(*leader.reconciled.lock(), ["long"]);
    assert!(failures::current().contains(&"PersistentVolumeClaim ns/stuck1 (fragile)".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn panicking_loop_is_an_outage_and_other_controllers_continue() {
    let leader = Leader::start(Vec::new(), |runtime| runtime.add_loop("broken", |_| async { panic!("planted") })).await;
    assert_eq!(leader.set_claims(&["a"]).await, ["a"]);
    assert!(Outage::of(Outage::CONTROLLERS).contains(&"the task broken panicked".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn unreadable_kind_holds_up_only_the_controllers_that_read_it() {
    let (log, mut lines) = mpsc::unbounded_channel();
    let recording = |name| Recording { name, scan_time: Duration::ZERO, log: log.clone() };
    let add = |runtime: &mut Runtime| {
        runtime.scope(|runtime, context| {
            context.reflectors.of::<Service>();
            runtime.add(recording("services"));
            runtime.build(|_| recording("nested"));
        });
        runtime.add(recording("unscoped"));
        runtime.build(|context| {
            context.reflectors.of::<PodView>();
            recording("pods")
        });
    };
    let _leader = Leader::start(Vec::new(), add).await;
    clock::sleep(Duration::from_secs(20)).await;

    let scans: Vec<String> =
        std::iter::from_fn(|| lines.try_recv().ok()).filter(|line| line.starts_with("scan")).collect();
    assert_eq!(scans, ["scan pods"]);
}

#[tokio::test(start_paused = true)]
async fn restart_waits_for_a_cache_that_has_fallen_behind() {
    let (log, mut starts) = mpsc::unbounded_channel();
    let add = |runtime: &mut Runtime| {
        let reflectors = runtime.context.reflectors.clone();
        runtime.add_loop("behind", move |_| {
            log.send(()).expect("the test listens");
            reflectors.of::<Service>();
            async { panic!("planted") }
        });
    };
    let _leader = Leader::start(Vec::new(), add).await;
    clock::sleep(Duration::from_secs(20)).await;
    assert_eq!(std::iter::from_fn(|| starts.try_recv().ok()).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn loop_is_restarted_if_only_its_polling_goes_on() {
    let (log, mut starts) = mpsc::unbounded_channel();
    let run = move |_: Lead| {
        log.send(()).expect("the test listens");
        progress::uncounted(progress::idle_while(|| true, std::future::pending::<()>()))
    };
    let _leader = Leader::start(Vec::new(), |runtime| runtime.add_watched_loop("hanging", run)).await;
    for _ in 0..2 {
        clock::timeout(Duration::from_secs(200), starts.recv()).await.expect("in time").expect("a start");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_keys_that_depend_on_an_undecodable_object_wait() {
    let pod = json!({
        "metadata": {"namespace": "ns", "name": "p", "uid": "p", "resourceVersion": "3",
            "ownerReferences": [{"kind": "PersistentVolumeClaim", "name": "owner"}]},
        "spec": {"priority": "high", "volumes": [{"persistentVolumeClaim": {"claimName": "used"}}]},
    });
    let leader = Leader::start(vec![pod], |_| ()).await;
    assert_eq!(leader.set_claims(&["other", "owner", "p-scratch", "used"]).await, ["other"]);
}

#[tokio::test]
async fn denied_adoption_or_release_does_not_block_the_others() {
    let server = fake_api::FakeApi::new(|line, _| {
        if line.ends_with("denied") { fake_api::failure(403, "Forbidden") } else { fake_api::ok() }
    });
    let pod = |name: &str| -> Arc<PodView> {
        serde_json::from_value(json!({"metadata": {"namespace": "ns", "name": name}})).expect("a pod")
    };
    let adopt = vec![pod("denied"), pod("adopted")];
    let release = vec![pod("also-denied"), pod("released")];

    let claim = ownership::Claim { owned: Vec::new(), adopt, release };
    assert!(ownership::settle(&*pod("owner"), claim, &server.lead).await.is_err());
    assert_eq!(server.take_writes().len(), 4);
}

#[tokio::test]
async fn keys_wait_for_an_object_of_which_only_the_name_is_known() {
    let omitted = |namespace: &str| [json!({"type": "OMITTED", "object": [[namespace, "db-x"]]})];
    let keys = [Key::new("ns", "db"), Key::new("ns", "web")];

    let caches = fake_api::context_with::<PodView>(&omitted("ns")).await.reflectors;
    let jobs = Subjects::default();
    jobs.keyed_by(caches.of::<Job>());
    assert_eq!(keys.each_ref().map(|key| jobs.must_wait(key, &caches.quarantined()[0])), [true, false]);

    let caches = fake_api::context_with::<PersistentVolume>(&omitted("")).await.reflectors;
    let claim = json!({"metadata": {"namespace": "ns", "name": "db"}, "spec": {"volumeName": "db-x"}});
    caches.of::<PersistentVolumeClaim>().apply(serde_json::from_value(claim).expect("a PVC"));
    let waits = dependencies::volume_of_claim(&caches);
    assert_eq!(keys.each_ref().map(|key| waits(key, &caches.quarantined()[0])), [true, false]);

    let caches = fake_api::context_with::<Service>(&omitted("ns")).await.reflectors;
    assert!(dependencies::holder_of_address(&caches)(&keys[1], &caches.quarantined()[0]));
}
