//! Tests of the volume tasks, in a temporary directory and against a stub server.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::pods::dispatch::tests::{DEADLINE, Recording};

struct Fixture {
    agent: Recording,
    manager: VolumeManager,
    latest: watch::Sender<Arc<Pod>>,
    dirs: PodDirs,
    _data: TempDir,
}

impl Fixture {
    /// A pod that has the `others` first, and then the volume `info` with its name in a file.
    fn new(mut others: Vec<Value>) -> Self {
        let items = json!([{ "path": "name", "fieldRef": { "fieldPath": "metadata.name" } }]);
        others.push(json!({ "name": "info", "downwardAPI": { "items": items } }));
        let mount = |volume: &Value| json!({ "name": volume["name"], "mountPath": "/name", "subPath": "name" });
        let mounts: Vec<Value> = others.iter().map(mount).collect();
        // No container mounts this one, so nothing may wait for it.
        others.push(json!({ "name": "unused", "hostPath": { "path": "/nowhere/else", "type": "Directory" } }));
        let spec = json!({ "volumes": others, "containers": [{ "name": "c", "volumeMounts": mounts }] });
        let pod = json!({ "metadata": { "name": "old", "namespace": "ns", "uid": "a" }, "spec": spec });
        let latest = watch::Sender::new(Arc::new(serde_json::from_value::<Pod>(pod).expect("pod")));

        let agent = Recording::start();
        let data = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(data.path(), "a").expect("plain");
        let context = Arc::clone(&agent.context);
        let manager =
            VolumeManager::start(context, latest.subscribe(), dirs.clone(), Arc::default(), &agent.world.group);
        Self { agent, manager, latest, dirs, _data: data }
    }

    fn change_pod(&self) {
        self.latest.send_modify(|pod| Arc::make_mut(pod).metadata.name = Some("new".to_owned()));
    }

    fn content(&self) -> String {
        fs::read_to_string(self.dirs.volume("info").join("name")).unwrap_or_default()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.dirs.remove().unwrap_or_default();
    }
}

#[tokio::test(start_paused = true)]
async fn hung_and_failing_volumes_get_events_and_do_not_delay_the_others() {
    let mut fixture = Fixture::new(vec![
        json!({ "name": "hung", "hostPath": { "path": "/nowhere", "type": "Directory" } }),
        json!({ "name": "failing", "configMap": { "name": "c", "items": [{ "key": "gone", "path": "gone" }] } }),
    ]);
    let _hung = fixture.agent.context.host_paths.acquire("/nowhere").await;
    assert!(!fixture.manager.request_all());
    fixture.agent.until_sent("FailedMount").await;
    fixture.agent.until_sent("SlowMount").await;
    assert_eq!(fixture.content(), "old");

    fixture.change_pod();
    clock::sleep(DEADLINE).await;
    assert_eq!(fixture.content(), "new");
    assert!(!fixture.manager.request_all());

    let teardown = fixture.manager.tear_down();
    clock::sleep(DEADLINE).await;
    assert!(teardown.is_complete());
    assert_eq!(fixture.content(), "");
}

#[tokio::test(start_paused = true)]
async fn refresh_creates_no_volume() {
    let fixture = Fixture::new(Vec::new());
    clock::sleep(DEADLINE).await;
    assert!(!fixture.dirs.volume("info").exists());
}

#[tokio::test(start_paused = true)]
async fn refresh_waits_for_a_start_with_a_sub_path_but_not_for_ever() {
    let mut fixture = Fixture::new(Vec::new());
    fixture.manager.request_all();
    clock::sleep(limits::RESYNC / 2).await;

    let _starting = fixture.dirs.lock_sub_paths().await;
    fixture.change_pod();
    clock::sleep(limits::RESYNC).await;
    assert_eq!(fixture.content(), "old");
    clock::sleep(limits::RESYNC).await;
    assert_eq!(fixture.content(), "new");
}

#[tokio::test(start_paused = true)]
async fn hung_sub_path_keeps_no_empty_dir_and_setup_waits_for_the_teardown() {
    let mut fixture = Fixture::new(vec![json!({ "name": "scratch", "emptyDir": {} })]);
    fixture.manager.request_all();
    clock::sleep(limits::RESYNC / 2).await;
    assert!(fixture.manager.request_all());
    let scratch = fixture.dirs.found("scratch");

    let hung = fixture.dirs.lock_sub_paths().await;
    fixture.manager.tear_down().disk_freed().await;
    assert!(!scratch.exists());
    fixture.agent.until_sent("FailedUnmount").await;
    assert!(!fixture.manager.request_all());

    drop(hung);
    clock::sleep(DEADLINE).await;
    fixture.manager.request_all();
    clock::sleep(DEADLINE).await;
    assert!(fixture.manager.request_all() && scratch.exists());
}

#[tokio::test]
async fn new_sandbox_publishes_a_csi_volume_only_if_its_mount_is_gone() {
    let unmounted = tempfile::tempdir().expect("directory");
    let mounted = || PathBuf::from("/proc");
    let task = Task::default();
    assert_eq!(task.csi_stage(Stage::Start, mounted()).await, Stage::Start);

    task.is_set_up.store(true, Ordering::Relaxed);
    assert_eq!(task.csi_stage(Stage::Start, mounted()).await, Stage::Refresh);
    assert_eq!(task.csi_stage(Stage::Start, unmounted.path().to_owned()).await, Stage::Start);
    assert_eq!(task.csi_stage(Stage::Start, mounted()).await, Stage::Start, "that setup has not completed");
}
