//! The controller against a server that keeps one cron job and its jobs.

use kube::client::Body;
use parking_lot::Mutex;
use pintle_client::Clients;
use serde_json::{Value, json};

use super::*;

#[derive(Default)]
struct Server {
    version: u64,
    cron_job: Value,
    jobs: Vec<Value>,
    log: Vec<String>,
    /// Refuses the next write of the status.
    conflict: bool,
}

fn refusal(code: u16, reason: &str) -> (u16, Value) {
    (code, json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": reason}))
}

impl Server {
    fn answer(&mut self, method: &str, path: &str, mut body: Value) -> (u16, Value) {
        self.version += 1;
        let name = path.rsplit('/').next().unwrap_or_default();
        let found = self.jobs.iter().position(|job| job["metadata"]["name"] == name);
        match (method, found) {
            ("PATCH", _) if std::mem::take(&mut self.conflict) => refusal(409, "Conflict"),
            ("PATCH", _) => {
                self.cron_job["status"] = crate::runtime::fake_api::patched(&self.cron_job, &body)["status"].take();
                self.cron_job["metadata"]["resourceVersion"] = json!(self.version.to_string());
                (200, self.cron_job.clone())
            }
            ("POST", _) if self.jobs.iter().any(|job| job["metadata"]["name"] == body["metadata"]["name"]) => {
                refusal(409, "AlreadyExists")
            }
            ("POST", _) => {
                self.log.push("create".to_owned());
                body["metadata"]["uid"] = body["metadata"]["name"].clone();
                self.jobs.push(body.clone());
                (201, body)
            }
            ("GET", Some(at)) => (200, self.jobs[at].clone()),
            ("DELETE", Some(at)) => {
                self.log.push("delete".to_owned());
                (200, self.jobs.remove(at))
            }
            _ => refusal(404, "NotFound"),
        }
    }
}

struct World {
    server: Arc<Mutex<Server>>,
    cron_jobs: CronJobs,
    lead: Lead,
}

impl World {
    fn new(policy: &str) -> Self {
        let template = json!({"spec": {"template": {}}});
        let spec = json!({"schedule": "* * * * *", "concurrencyPolicy": policy, "jobTemplate": template});
        let metadata = json!({"namespace": "ns", "name": "c", "uid": "c", "resourceVersion": "0",
            "creationTimestamp": "2026-01-01T00:00:00Z"});
        let server = Server { cron_job: json!({"metadata": metadata, "spec": spec}), ..Server::default() };
        let server = Arc::new(Mutex::new(server));
        let serving = Arc::clone(&server);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let serving = Arc::clone(&serving);
            async move {
                let (method, path) = (request.method().to_string(), request.uri().path().to_owned());
                let body = request.into_body().collect_bytes().await?;
                let (code, response) =
                    serving.lock().answer(&method, &path, serde_json::from_slice(&body).unwrap_or_default());
                Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(response.to_string())?)
            }
        });
        let cron_jobs =
            CronJobs::over(SharedReflector::detached(), SharedReflector::detached(), Recorder::discarding());
        Self { server, cron_jobs, lead: Lead { term: 1, client: Clients::in_process(service).fenced(1) } }
    }

    /// One reconcile with caches that show everything; what was done, and how many jobs are active then.
    async fn reconcile(&self) -> String {
        {
            let server = self.server.lock();
            self.cron_jobs.cron_jobs.replace(vec![serde_json::from_value(server.cron_job.clone()).expect("cron job")]);
            let jobs = server.jobs.iter().map(|job| serde_json::from_value(job.clone()).expect("job"));
            self.cron_jobs.jobs.replace(jobs.collect());
        }
        let result = self.cron_jobs.reconcile(&Key::new("ns", "c"), &self.lead).await;
        let mut server = self.server.lock();
        let mut log = std::mem::take(&mut server.log);
        log.extend(result.err().map(|_| "error".to_owned()));
        log.push(server.cron_job["status"]["active"].as_array().map_or(0, Vec::len).to_string());
        log.join(" ")
    }

    /// As if the last run had been long ago.
    fn turn_back(&self) {
        self.server.lock().cron_job["status"]["lastScheduleTime"] = json!("2026-01-01T00:00:00Z");
        for job in &mut self.server.lock().jobs {
            job["metadata"]["name"] = json!("c-1");
        }
        self.server.lock().cron_job["status"]["active"][0]["name"] = json!("c-1");
    }
}

#[tokio::test]
async fn job_is_created_once_despite_failed_status_update() {
    let world = World::new("Allow");
    world.server.lock().conflict = true;
    assert_eq!(world.reconcile().await, "create error 0");
    let noted = world.reconcile().await;
    // A minute may have begun meanwhile.
    assert!(noted == "1" || noted == "create 1", "{noted}");
}

#[tokio::test]
async fn concurrency_policy_replaces_active_job_or_forbids_new_one() {
    let world = World::new("Replace");
    assert_eq!(world.reconcile().await, "create 1");
    world.turn_back();
    assert_eq!(world.reconcile().await, "delete create 1");
    let world = World::new("Forbid");
    assert_eq!(world.reconcile().await, "create 1");
    world.turn_back();
    assert_eq!(world.reconcile().await, "1");
    world.server.lock().jobs.clear();
    assert_eq!(world.reconcile().await, "create 1", "the one that was active is gone");
}

#[tokio::test]
async fn job_of_another_namespace_does_not_count_for_the_history() {
    let world = World::new("Allow");
    for namespace in ["ns", "other"] {
        let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "c", "uid": "c", "controller": true});
        let metadata = json!({"namespace": namespace, "name": namespace, "uid": namespace, "ownerReferences": [owner]});
        let status = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        world.server.lock().jobs.push(json!({"metadata": metadata, "status": status}));
    }
    world.server.lock().cron_job["spec"]["successfulJobsHistoryLimit"] = json!(1);

    assert_eq!(world.reconcile().await, "create 1");
}

#[tokio::test]
async fn incomplete_active_entry_forbids_a_run_only_while_its_job_exists() {
    for (entry, want) in [
        (json!({"kind": "Job"}), "create 1"),
        (json!({"name": "gone"}), "create 1"),
        (json!({"uid": "gone"}), "create 1"),
        (json!({"name": "there"}), "1"),
    ] {
        let world = World::new("Forbid");
        world.server.lock().jobs.push(json!({"metadata": {"namespace": "ns", "name": "there", "uid": "u"}}));
        world.server.lock().cron_job["status"] = json!({"active": [entry]});
        assert_eq!(world.reconcile().await, want, "{entry}");
    }
}
