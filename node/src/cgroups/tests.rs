//! Tests of the node's cgroups, on fake file systems and on the kernel's.

use std::fs;

use pintle_base::testing::skip;
use pintle_proto::cri_v1::{LinuxSandboxSecurityContext, NamespaceMode, NamespaceOption, PodSandboxConfig};
use serde_json::json;

use super::*;
use crate::pod_spec::extreme_pods::PODS;
use crate::runtime::{SimulatedRuntime, label};

const DEADLINE: Duration = Duration::from_secs(60);

fn write(root: &Path, path: &str, text: &str) {
    let path = root.join("sys/fs/cgroup").join(path);
    fs::create_dir_all(path.parent().expect("parent")).expect("mkdir");
    fs::write(path, text).expect("write");
}

fn node(root: &Path) -> Cgroups {
    Cgroups { hierarchy: Hierarchy::below(root), ..Cgroups::new("/k", &Amounts::of([("cpu", "1")]), None) }
}

#[tokio::test(start_paused = true)]
async fn a_missing_controller_makes_the_node_not_ready_until_it_is_there() {
    let root = tempfile::tempdir().expect("directory");
    write(root.path(), "cgroup.controllers", "cpuset cpu pids\n");
    for directory in ["", "k/", "k/burstable/", "k/besteffort/"] {
        for file in ["cgroup.subtree_control", "cpu.weight", "memory.max"] {
            write(root.path(), &format!("{directory}{file}"), "");
        }
    }
    let (cgroups, runtime) = (node(root.path()), SimulatedRuntime::default());
    let story = async {
        let mut changes = cgroups.readiness.changes();
        changes.wait_for(|problems| !problems.is_empty()).await.expect("open");
        let problem = cgroups.readiness.problems().concat();
        assert!(problem.contains("memory cgroup controller") && problem.contains("cgroup_enable=memory"), "{problem}");
        write(root.path(), "cgroup.controllers", "cpu memory\n");
        changes.wait_for(BTreeMap::is_empty).await.expect("open");
    };
    tokio::select! {
        () = cgroups.run(&runtime, Vec::new) => unreachable!("runs until dropped"),
        done = clock::timeout(DEADLINE, story) => done.expect("in time"),
    }
    assert_eq!(fs::read_to_string(cgroups.hierarchy.directory("cpu", "k/cpu.weight")).expect("read"), "39");
    assert!(missing_controller(&cgroups.hierarchy, Some(10)).is_some_and(|problem| problem.contains("pids")));
}

#[tokio::test]
async fn stray_process_in_the_cgroup_of_a_stopped_pod_is_killed() {
    let root = tempfile::tempdir().expect("directory");
    let mut stray = std::process::Command::new("sleep").arg("60").spawn().expect("started");
    write(root.path(), "cgroup.controllers", "cpu memory");
    write(root.path(), "k/podu/sandbox/cgroup.procs", &stray.id().to_string());

    node(root.path()).kill_strays("u").await;
    assert!(!stray.wait().expect("ended").success());
}

#[test]
fn the_systemd_driver_needs_systemd() {
    assert!(missing_systemd(CgroupDriver::Systemd, false).is_some_and(|problem| problem.contains("SystemdCgroup")));
    assert_eq!(
        [missing_systemd(CgroupDriver::Systemd, true), missing_systemd(CgroupDriver::Cgroupfs, false)],
        [None, None]
    );
}

#[tokio::test]
async fn containers_on_v2_are_killed_as_a_whole_and_do_not_swap() {
    let root = tempfile::tempdir().expect("directory");
    write(root.path(), "cgroup.controllers", "cpu memory");
    let mut cgroups = node(root.path());
    cgroups.page_sizes = vec![PageSize(2 << 20), PageSize(1 << 30)];
    let completed = async || {
        let mut resources = LinuxContainerResources::default();
        let pod = cgroups.pod_cgroup("u").await.expect("found");
        cgroups.complete(&pod, &Amounts::of([("hugepages-2Mi", "4Mi")]), &mut resources).await;
        let files: BTreeMap<String, String> = resources.unified.into_iter().collect();
        let pages = resources.hugepage_limits.into_iter().map(|pages| (pages.page_size, pages.limit.to_string()));
        files.into_iter().chain(pages).map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
    };
    write(root.path(), "k.slice/k-podu.slice/memory.oom.group", "0");
    assert_eq!(completed().await, "memory.oom.group=1 2MB=4194304 1GB=0", "no swap accounting");
    write(root.path(), "k.slice/k-podu.slice/memory.swap.max", "0");
    assert_eq!(completed().await, "memory.oom.group=1 memory.swap.max=0 2MB=4194304 1GB=0");

    write(root.path(), "k.slice/k-podu.slice/c.scope/memory.oom.group", "0");
    cgroups.restore_oom_groups(vec!["u".to_owned()]).await;
    let read = |path| fs::read_to_string(cgroups.hierarchy.directory("memory", path)).expect("read");
    assert_eq!(read("k.slice/k-podu.slice/c.scope/memory.oom.group"), "1");
    assert_eq!(read("k.slice/k-podu.slice/memory.oom.group"), "0", "one container's OOM kill spares the others");
    write(root.path(), "k.slice/k-podu.slice/memory.events", "oom 1\noom_kill 3\noom_group_kill 1\n");
    assert_eq!([cgroups.oom_kills("u").await, cgroups.oom_kills("other").await], [3, 0]);
}

#[tokio::test]
async fn the_kernel_takes_the_limits_and_a_pod_has_one_cgroup() {
    let root = format!("/pintle-unit-{}", std::process::id());
    let mut cgroups = Cgroups::new(&root, &Amounts::of([("cpu", "1")]), Some(1 << 30));
    cgroups.pod_pids = Some(50);
    if let Err(error) = cgroups.apply_shared(CgroupDriver::Cgroupfs).await {
        return skip(error);
    }
    let pod = |resources| {
        let spec = json!({ "resources": resources, "containers": [{ "name": "c" }] });
        serde_json::from_value::<Pod>(json!({ "spec": spec })).expect("pod")
    };
    let read = |cgroup: &Cgroup, controller, files: [&str; 2]| {
        let directory = cgroups.hierarchy.directory(controller, &cgroup.relative());
        fs::read_to_string(directory.join(files[usize::from(cgroups.hierarchy.unified)])).unwrap_or_default()
    };
    let story = async {
        let old = cgroups.create_pod(CgroupDriver::Cgroupfs, &pod(json!({})), "u").await?;
        let limited = pod(json!({ "limits": { "cpu": "100m", "memory": "32Mi" } }));
        let new = cgroups.create_pod(CgroupDriver::Cgroupfs, &limited, "u").await?;
        let values = [
            read(&new, "memory", ["memory.limit_in_bytes", "memory.max"]),
            read(&new, "cpu", ["cpu.cfs_quota_us", "cpu.max"]),
            read(&new, "pids", ["pids.max"; 2]),
        ];
        cgroups.remove_shared().await?;
        io::Result::Ok((
            values,
            cgroups.hierarchy.exists(&old),
            cgroups.pod_cgroup("u").await.map(|found| found.path()),
        ))
    };
    let seen = story.await;
    cgroups.remove_pod("u").await.expect("removed");
    cgroups.remove_shared().await.expect("removed");
    let (values, has_old, found) = seen.expect("applied");
    assert_eq!(values.each_ref().map(|value| value.split_whitespace().next()), ["33554432", "10000", "50"].map(Some));
    assert_eq!((has_old, found), (false, Some(format!("{root}/podu"))));
    assert!(!cgroups.hierarchy.exists(&Cgroup::new(CgroupDriver::Cgroupfs, &root)));
}

#[tokio::test]
async fn extreme_pods_get_cgroup_limits_that_cover_their_containers() {
    let root = tempfile::tempdir().expect("directory");
    let cgroups = Cgroups { page_sizes: vec![PageSize(2 << 20)], ..node(root.path()) };
    let parent = Cgroup::new(CgroupDriver::Cgroupfs, "/k/podu");
    for (change, pod) in PODS.iter() {
        let limits = cgroups.limits(pod);
        for unified in [false, true] {
            let is_in_range = |value: &str| !value.starts_with('-') || (value == "-1" && !unified);
            assert!(limits.settings(unified).iter().all(|setting| is_in_range(&setting.value)), "{change}");
            let properties = limits.properties(unified);
            assert!(properties.iter().all(|(name, value)| *value > 0 || *name == "MemorySwapMax"), "{change}");
        }

        for container in resources::containers(pod) {
            let mut own = resources::linux(pod, container, 1 << 30);
            cgroups.complete(&parent, &resources::container_limits(pod, container), &mut own).await;
            assert!((0..=limits.cpu_quota.unwrap_or(i64::MAX)).contains(&own.cpu_quota), "{change}");
            assert!((0..=limits.memory.unwrap_or(i64::MAX)).contains(&own.memory_limit_in_bytes), "{change}");
            assert!((-1000..=1000).contains(&own.oom_score_adj), "{change}");
        }
    }
}

#[tokio::test]
async fn memory_for_pods_counts_caches_as_available() {
    let root = tempfile::tempdir().expect("directory");
    let limited =
        || Cgroups { hierarchy: Hierarchy::below(root.path()), ..Cgroups::new("/k", &Amounts::default(), Some(100)) };
    assert_eq!(limited().memory_for_pods().await, None);

    write(root.path(), "memory/k/memory.stat", "total_inactive_anon 30\ntotal_active_file 60\n");
    assert_eq!(limited().memory_for_pods().await, Some(Observation { left: 70, whole: 100 }));

    write(root.path(), "cgroup.controllers", "memory\n");
    write(root.path(), "k/memory.current", "90\n");
    write(root.path(), "k/memory.stat", "anon 60\nactive_file 20\ninactive_file 10\n");
    assert_eq!(limited().memory_for_pods().await, Some(Observation { left: 40, whole: 100 }));
    assert_eq!(node(root.path()).memory_for_pods().await, None);
}

#[tokio::test(start_paused = true)]
async fn cgroup_that_a_cancelled_start_recreates_is_removed() {
    let root = tempfile::tempdir().expect("directory");
    write(root.path(), "cgroup.controllers", "cpu memory\n");
    let cgroups = node(root.path());
    cgroups.remove_pod("deleted").await.expect("removed");
    cgroups.remove_pod("restarted").await.expect("removed");
    // This fails for lack of the kernel's files, but the pod has begun to start again.
    let _ = cgroups.create_pod(CgroupDriver::Cgroupfs, &Pod::default(), "restarted").await;

    let directories = ["deleted", "restarted", "foreign"]
        .map(|uid| cgroups.hierarchy.directory("memory", &format!("k/besteffort/pod{uid}")));
    for directory in &directories {
        fs::create_dir_all(directory).expect("mkdir");
    }

    let runtime = SimulatedRuntime::default();
    clock::timeout(2 * CHECK, cgroups.run(&runtime, Vec::new)).await.expect_err("runs until dropped");
    assert_eq!(directories.map(|directory| directory.exists()), [false, true, true]);
}

#[tokio::test(start_paused = true)]
async fn recreated_cgroup_is_removed_after_an_agent_restart() {
    let root = tempfile::tempdir().expect("directory");
    let start_agent = || {
        let mut cgroups = node(root.path());
        cgroups.persist_removals(root.path());
        cgroups
    };
    let earlier = start_agent();
    for uid in ["deleted", "partial", "running"] {
        earlier.remove_pod(uid).await.expect("removed");
    }
    let directories = [("memory", "deleted"), ("pids", "partial"), ("memory", "running"), ("memory", "foreign")]
        .map(|(controller, uid)| earlier.hierarchy.directory(controller, &format!("k/pod{uid}")));
    for directory in &directories {
        fs::create_dir_all(directory).expect("mkdir");
    }

    let runtime = SimulatedRuntime::default();
    let mut sandbox = PodSandboxConfig::default();
    sandbox.labels.insert(label::POD_UID.to_owned(), "running".to_owned());
    let namespace_options = Some(NamespaceOption { network: NamespaceMode::Node as i32, ..Default::default() });
    sandbox.linux.get_or_insert_default().security_context =
        Some(LinuxSandboxSecurityContext { namespace_options, ..Default::default() });
    runtime.run_sandbox(sandbox, "").await.expect("started");

    let cgroups = start_agent();
    cgroups.remove_recreated(&runtime).await;
    assert!(!directories[0].exists());

    clock::sleep(LATE_START).await;
    cgroups.remove_recreated(&runtime).await;
    assert_eq!(directories.map(|directory| directory.exists()), [false, false, true, true]);
    assert_eq!(Removals::open(root.path()).uids(), ["running"]);
}
