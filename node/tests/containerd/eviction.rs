//! Disk pressure, on a small data directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use pintle_node::pressure_signals::Thresholds;
use serde_json::{Value, json};

use super::world::{self, World};

#[test]
fn only_the_pod_that_fills_the_disk_is_evicted() {
    if let Some(missing) = world::missing() {
        pintle_base::testing::skip(missing);
        return;
    }
    world::run(super::DEADLINE, |mut world| async move {
        let disk = use_small_disk(&mut world);
        world = world.with_a_new_agent().await;

        world.apply(writer("job", "echo x > /scratch/file; echo result > /dev/termination-log"));
        world.apply(writer("filler", "sleep 1000"));
        world.apply(writer("idle", "sleep 1000"));
        let finished = world.until("job", |status| status["phase"] == "Succeeded").await;
        until_removed(&world, "job", &disk).await;
        assert!(has_containers(&world, "job").await, "they stay while there is room");
        for name in ["filler", "idle"] {
            world.until(name, |status| status["phase"] == "Running").await;
        }
        world.printed("filler", "main", "busybox dd if=/dev/zero of=/scratch/file bs=1M").await;

        world.eviction.thresholds = half_of_the_disk();
        world = world.with_a_new_agent().await;
        world.until("filler", |status| status["reason"] == "Evicted").await;
        until_removed(&world, "filler", &disk).await;
        while has_containers(&world, "filler").await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(!has_containers(&world, "job").await);
        assert!(world.options.log_dir.join("ns_filler_uid-filler/main/0.log").exists());

        // A new agent checks the disk at once, and knows the removed containers only from the API.
        world = world.with_a_new_agent().await;
        world.apply(writer("next", "true"));
        world.until("next", |status| status["phase"] == "Succeeded").await;
        assert_eq!(world.status("idle")["phase"], "Running");
        assert_eq!(world.status("job")["containerStatuses"], finished["containerStatuses"]);
        world.stop().await;
    });
}

#[test]
fn a_failed_pod_does_not_run_again_after_a_full_disk_and_an_api_outage() {
    if let Some(missing) = world::missing() {
        pintle_base::testing::skip(missing);
        return;
    }
    world::run(super::DEADLINE, |mut world| async move {
        let runs = world.options.data_dir.join("runs");
        let disk = use_small_disk(&mut world);
        world.eviction.thresholds = half_of_the_disk();
        world = world.with_a_new_agent().await;

        world.set_api_available(false);
        let mut pod = writer("job", "echo run >> /scratch/log; exit 3");
        pod["spec"]["volumes"] =
            json!([{ "name": "scratch", "hostPath": { "path": runs, "type": "DirectoryOrCreate" } }]);
        world.apply(pod);
        world.until("job", |_| runs.join("log").exists()).await;
        std::fs::write(disk.join("ballast"), vec![1; 12 << 20]).expect("write");
        while has_containers(&world, "job").await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }

        std::fs::remove_file(disk.join("ballast")).expect("remove");
        world = world.with_a_new_agent().await;
        world.set_api_available(true);
        let status = world.until("job", |status| status["phase"] == "Failed").await;
        assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["exitCode"], 3, "{status}");
        assert_eq!(std::fs::read_to_string(runs.join("log")).expect("read"), "run\n");
        world.stop().await;
    });
}

#[test]
fn a_force_deleted_pod_that_fills_the_disk_evicts_no_other() {
    if let Some(missing) = world::missing() {
        pintle_base::testing::skip(missing);
        return;
    }
    world::run(super::DEADLINE, |mut world| async move {
        let disk = use_small_disk(&mut world);
        world.eviction.thresholds = half_of_the_disk();
        world = world.with_a_new_agent().await;

        let mut filler = writer("filler", "trap '' TERM; sleep 1000");
        filler["spec"]["terminationGracePeriodSeconds"] = json!(1000);
        world.apply(filler);
        world.apply(writer("idle", "sleep 1000"));
        for name in ["filler", "idle"] {
            world.until(name, |status| status["phase"] == "Running").await;
        }
        world.force_delete("filler");
        world.printed("filler", "main", "busybox dd if=/dev/zero of=/scratch/file bs=1M").await;

        until_removed(&world, "filler", &disk).await;
        assert_eq!(world.status("idle")["phase"], "Running");
        world.stop().await;
    });
}

#[test]
fn files_on_another_disk_do_not_count_for_eviction() {
    if let Some(missing) = world::missing() {
        pintle_base::testing::skip(missing);
        return;
    }
    world::run(super::DEADLINE, |mut world| async move {
        use_small_disk(&mut world);
        world = world.with_a_new_agent().await;

        world.apply(writer("logger", "sleep 1000"));
        world.apply(writer("filler", "sleep 1000"));
        for name in ["logger", "filler"] {
            world.until(name, |status| status["phase"] == "Running").await;
        }
        let rotated_log = world.options.log_dir.join("ns_logger_uid-logger/main/ballast");
        std::fs::write(rotated_log, vec![1; 20 << 20]).expect("write");
        world.printed("filler", "main", "busybox dd if=/dev/zero of=/scratch/file bs=1M").await;

        world.eviction.thresholds = half_of_the_disk();
        world = world.with_a_new_agent().await;
        world.until("filler", |status| status["reason"] == "Evicted").await;
        assert_eq!(world.status("logger")["phase"], "Running");
        world.stop().await;
    });
}

/// Gives the next agent a data directory of 16 MiB, and returns it.
fn use_small_disk(world: &mut World) -> PathBuf {
    let disk = world.options.data_dir.join("small");
    std::fs::create_dir(&disk).expect("mkdir");
    mount(Some("tmpfs"), &disk, Some("tmpfs"), MsFlags::empty(), Some("size=16m")).expect("mount");
    world.options.data_dir.clone_from(&disk);
    disk
}

fn half_of_the_disk() -> Thresholds {
    Thresholds::only(&[("nodefs.available".to_owned(), "50%".to_owned())].into()).expect("thresholds")
}

fn writer(name: &str, script: &str) -> Value {
    let mounts = json!([{ "name": "scratch", "mountPath": "/scratch" }]);
    let mut pod = world::sleeper(name, json!({ "command": ["sh", "-c", script], "volumeMounts": mounts }));
    pod["spec"]["volumes"] = json!([{ "name": "scratch", "emptyDir": {} }]);
    pod["spec"]["restartPolicy"] = json!("Never");
    pod
}

async fn until_removed(world: &World, name: &str, disk: &Path) {
    let volume = disk.join(format!("pods/uid-{name}/volumes/kubernetes.io~empty-dir/scratch"));
    world.until(name, |_| !volume.exists()).await;
}

async fn has_containers(world: &World, name: &str) -> bool {
    !world.runtime.containers(Some(&format!("uid-{name}"))).await.expect("list").is_empty()
}
