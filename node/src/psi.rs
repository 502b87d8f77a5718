//! Publishes CPU, memory and I/O pressure (PSI) as a Node annotation, with the workloads that use most of each. The
//! scheduler's Interference plugin reads it.
//!
//! Flow: the kernel's PSI → under pressure only, the counters of each pod's cgroup → [`Report`] → the Node's
//! annotation.
//!
//! Invariants: the Node is written at most once per [`PAUSE`], and only on a change; a node without pressure or without
//! PSI has no annotation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_client::object::controller_of;
use pintle_client::{Key, SharedReflector};
use serde_json::json;

use crate::cgroups::Cgroup;
use crate::runtime::CgroupDriver;

/// Such as `cpu=40:UID,UID io=10`: per resource the pressure in percent, and the controllers of the pods that use most.
pub(crate) const ANNOTATION: &str = "pintle.io/pressure";

/// Sampling interval. It is long because every Node write goes to all watchers of nodes.
const PAUSE: Duration = Duration::from_secs(60);

/// Time between the first two counter readings when pressure begins.
const FIRST_WINDOW: Duration = Duration::from_secs(10);

/// The pressure levels that are reported: few, so that the annotation seldom changes.
const STEPS: [u64; 5] = [10, 20, 40, 60, 80];

/// Workloads that are named for one resource; the scheduler reads no more.
const NAMED: usize = 4;

struct Resource {
    /// The name in the annotation and in the kernel's file names.
    name: &'static str,
    /// Whether the counter is cumulative, so that usage is its growth per second.
    is_rate: bool,
    /// Minimum usage for a pod to be named, even if it is the largest on its node.
    least: u64,
}

/// In microseconds per second, bytes, and bytes per second.
const RESOURCES: [Resource; 3] = [
    Resource { name: "cpu", is_rate: true, least: 250_000 },
    Resource { name: "memory", is_rate: false, least: 256 << 20 },
    Resource { name: "io", is_rate: true, least: 1 << 20 },
];

/// One number for each of [`RESOURCES`].
type Amounts = [u64; 3];

/// Keeps the pressure annotation of the Node `name` up to date. Runs until dropped.
pub async fn run(
    client: kube::Client,
    name: String,
    cgroup_root: String,
    nodes: SharedReflector<Node>,
    pods: SharedReflector<Pod>,
) {
    let mut sampler = Sampler::new(Kernel { root: PathBuf::from("/"), cgroup_root }, pods);
    let (api, key) = (Api::<Node>::all(client), Key::cluster(&name));
    loop {
        clock::sleep(PAUSE).await;
        let wanted = sampler.sample().await;
        let Some(node) = nodes.get(&key) else { continue };
        if node.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION)) == wanted.as_ref() {
            continue;
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: wanted}}}));
        if let Err(error) = api.patch(&name, &PatchParams::default(), &patch).await {
            tracing::debug!(error = %Chain(&error), "cannot update the pressure annotation, will retry");
        }
    }
}

/// State carried from one sample to the next.
struct Sampler {
    kernel: Arc<Kernel>,
    pods: SharedReflector<Pod>,
    report: Report,
    /// The previous reading, if there was pressure.
    earlier: Option<Reading>,
}

impl Sampler {
    fn new(kernel: Kernel, pods: SharedReflector<Pod>) -> Self {
        Self { kernel: Arc::new(kernel), pods, report: Report::default(), earlier: None }
    }

    /// Takes a sample and returns the desired annotation.
    async fn sample(&mut self) -> Option<String> {
        self.report.press(self.read(Kernel::pressures).await);
        let earlier = self.earlier.take();
        if self.report.is_calm() {
            return None;
        }
        let earlier = match earlier {
            Some(earlier) => earlier,
            None => {
                let first = self.reading().await;
                clock::sleep(FIRST_WINDOW).await;
                first
            }
        };
        let latest = self.reading().await;
        self.report.name(&latest.uses_since(&earlier));
        self.earlier = Some(latest);
        Some(self.report.text())
    }

    async fn reading(&self) -> Reading {
        let pods = self.pods.list();
        let pods = self.read(move |kernel| pods.iter().filter_map(|pod| kernel.of_pod(pod)).collect()).await;
        Reading { at: clock::now(), pods }
    }

    async fn read<T: Default + Send + 'static>(&self, read: impl FnOnce(&Kernel) -> T + Send + 'static) -> T {
        let kernel = Arc::clone(&self.kernel);
        tokio::task::spawn_blocking(move || read(&kernel)).await.unwrap_or_default()
    }
}

/// The counters of all pods at one moment, by uid.
struct Reading {
    at: Instant,
    pods: BTreeMap<String, PodUsage>,
}

struct PodUsage {
    /// The uid of the pod's controller.
    workload: Option<String>,
    amounts: Amounts,
}

impl Reading {
    /// Returns the usage of each pod that is in both readings.
    fn uses_since(&self, earlier: &Self) -> Vec<PodUsage> {
        let seconds = self.at.saturating_duration_since(earlier.at).as_secs().max(1);
        let uses = self.pods.iter().filter_map(|(uid, now)| {
            let before = earlier.pods.get(uid)?;
            let amounts = std::array::from_fn(|at| match RESOURCES[at].is_rate {
                true => now.amounts[at].saturating_sub(before.amounts[at]) / seconds,
                false => now.amounts[at],
            });
            Some(PodUsage { workload: now.workload.clone(), amounts })
        });
        uses.collect()
    }
}

/// The contents of the annotation, for each of [`RESOURCES`]. No I/O.
#[derive(Default)]
struct Report {
    /// One of [`STEPS`], or 0.
    steps: Amounts,
    named: [BTreeSet<String>; 3],
}

impl Report {
    /// Updates the levels with hysteresis: a level is entered when the pressure reaches it, and left a quarter below
    /// it.
    fn press(&mut self, pressures: Amounts) {
        for ((step, named), pressure) in self.steps.iter_mut().zip(&mut self.named).zip(pressures) {
            let holds = |next: &u64| pressure >= if *next <= *step { next - next / 4 } else { *next };
            *step = STEPS.into_iter().rfind(holds).unwrap_or(0);
            if *step == 0 {
                named.clear();
            }
        }
    }

    fn is_calm(&self) -> bool {
        self.steps == Amounts::default()
    }

    /// Names the workloads with a pod that uses at least half as much as the largest. A workload that is already named
    /// counts double, to avoid flapping between equals.
    fn name(&mut self, uses: &[PodUsage]) {
        for (at, resource) in RESOURCES.iter().enumerate().filter(|(at, _)| self.steps[*at] > 0) {
            let enough = (uses.iter().map(|pod| pod.amounts[at]).max().unwrap_or(0) / 2).max(resource.least);
            let weighed = uses.iter().filter_map(|pod| {
                let workload = pod.workload.as_ref()?;
                let weight = pod.amounts[at].saturating_mul(if self.named[at].contains(workload) { 2 } else { 1 });
                (weight >= enough).then_some((Reverse(weight), workload))
            });
            let mut named = BTreeSet::new();
            for (_, workload) in weighed.collect::<BTreeSet<_>>() {
                if named.len() < NAMED {
                    named.insert(workload.clone());
                }
            }
            self.named[at] = named;
        }
    }

    fn text(&self) -> String {
        let pressed = RESOURCES.iter().zip(self.steps).zip(&self.named).filter(|((_, step), _)| *step > 0);
        let parts = pressed.map(|((resource, step), named)| {
            let named: Vec<&str> = named.iter().map(String::as_str).collect();
            format!("{}={step}{}{}", resource.name, if named.is_empty() { "" } else { ":" }, named.join(","))
        });
        parts.collect::<Vec<_>>().join(" ")
    }
}

/// Reads PSI and cgroup files. Unreadable values count as 0.
struct Kernel {
    /// `/`, except in tests.
    root: PathBuf,
    cgroup_root: String,
}

impl Kernel {
    /// Returns the percentage of the last minute in which some task stalled: for the pods on cgroup v2, otherwise for
    /// the host.
    fn pressures(&self) -> Amounts {
        RESOURCES.map(|Resource { name, .. }| {
            // After a change of the cgroup driver there are pods under both.
            let roots = CgroupDriver::ALL.map(|driver| Cgroup::new(driver, &self.cgroup_root).path());
            let of_pods =
                roots.iter().filter_map(|root| stalled(&self.group_file("", root, &format!("{name}.pressure"))));
            let of_machine = || stalled(&fs::read_to_string(self.root.join("proc/pressure").join(name)).ok()?);
            of_pods.max().or_else(of_machine).unwrap_or(0)
        })
    }

    fn of_pod(&self, pod: &Pod) -> Option<(String, PodUsage)> {
        let uid = pod.metadata.uid.clone()?;
        let workload = controller_of(&pod.metadata).map(|owner| owner.uid.clone()).filter(|uid| is_uid(uid));
        let cgroups = Cgroup::candidates(&self.cgroup_root, &uid);
        let mut counters = cgroups.iter().map(|cgroup| self.counters(&cgroup.path()));
        let amounts = counters.find(|amounts| *amounts != Amounts::default()).unwrap_or_default();
        Some((uid, PodUsage { workload, amounts }))
    }

    fn counters(&self, group: &str) -> Amounts {
        let read = |hierarchy, file, key| sum(&self.group_file(hierarchy, group, file), key);
        if self.root.join("sys/fs/cgroup/cgroup.controllers").exists() {
            return [
                read("", "cpu.stat", "usage_usec "),
                read("", "memory.current", "").saturating_sub(read("", "memory.stat", "inactive_file ")),
                read("", "io.stat", "rbytes=").saturating_add(read("", "io.stat", "wbytes=")),
            ];
        }
        let idle = read("memory", "memory.stat", "total_inactive_file ");
        [
            read("cpuacct", "cpuacct.usage", "") / 1000,
            read("memory", "memory.usage_in_bytes", "").saturating_sub(idle),
            read("blkio", "blkio.throttle.io_service_bytes_recursive", "Total "),
        ]
    }

    fn group_file(&self, hierarchy: &str, group: &str, file: &str) -> String {
        let path = self.root.join("sys/fs/cgroup").join(hierarchy).join(group.trim_start_matches('/')).join(file);
        fs::read_to_string(path).unwrap_or_default()
    }
}

/// Parses `some avg60` from a PSI file, in whole percent.
fn stalled(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("some "))?;
    line.split(' ').find_map(|field| field.strip_prefix("avg60="))?.split('.').next()?.parse().ok()
}

/// The sum of the numbers after `key`: at the start of a line, or of any word if it ends with `=`.
fn sum(text: &str, key: &str) -> u64 {
    let parts = text.split(|letter| letter == '\n' || (letter == ' ' && key.ends_with('=')));
    parts.filter_map(|part| part.strip_prefix(key)?.parse().ok()).fold(0, u64::saturating_add)
}

/// A pod's author chooses the owner uid, and could otherwise inject text into the annotation.
fn is_uid(text: &str) -> bool {
    (1..=40).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn uses(pods: &[(&str, Amounts)]) -> Vec<PodUsage> {
        let workload = |name: &str| (!name.is_empty()).then(|| name.to_owned());
        pods.iter().map(|(name, amounts)| PodUsage { workload: workload(name), amounts: *amounts }).collect()
    }

    fn write(kernel: &Kernel, files: &[(&str, &str)]) {
        for (path, text) in files {
            let path = kernel.root.join(path.replace("CG", "sys/fs/cgroup").replace("POD", "kubepods/besteffort/podu"));
            fs::create_dir_all(path.parent().expect("parent")).expect("mkdir");
            fs::write(path, text).expect("write");
        }
    }

    fn kernel(root: &tempfile::TempDir, files: &[(&str, &str)]) -> Kernel {
        let kernel = Kernel { root: root.path().to_owned(), cgroup_root: "/kubepods".to_owned() };
        write(&kernel, files);
        kernel
    }

    fn stalls(percent: &str) -> String {
        format!(
            "some avg10=99.00 avg60={percent} avg300=1.00 total=5\nfull avg10=0.00 avg60=3.00 avg300=0.00 total=0\n"
        )
    }

    #[test]
    fn slices_of_the_systemd_driver_are_read() {
        let (root, pressure) = (tempfile::tempdir().expect("directory"), stalls("41.50"));
        let files = [
            ("CG/cgroup.controllers", "cpu"),
            ("CG/kubepods.slice/cpu.pressure", pressure.as_str()),
            ("CG/kubepods.slice/kubepods-poda_b.slice/cpu.stat", "usage_usec 7\n"),
        ];
        let kernel = kernel(&root, &files);
        let pod = serde_json::from_value(json!({ "metadata": { "uid": "a-b" } })).expect("pod");
        assert_eq!((kernel.pressures()[0], kernel.of_pod(&pod).map(|(_, taken)| taken.amounts[0])), (41, Some(7)));
    }

    #[test]
    fn a_pressure_that_wavers_keeps_its_step() {
        let mut report = Report::default();
        let steps = [9, 10, 8, 19, 41, 39, 31, 29, 100, 50, 7].map(|pressure| {
            report.press([pressure, 0, 0]);
            report.steps[0]
        });
        assert_eq!(steps, [0, 10, 10, 10, 40, 40, 40, 20, 80, 60, 0]);
    }

    /// The scheduler's tests read the same text.
    #[test]
    fn the_note_names_the_largest_users_of_what_is_short() {
        let mut report = Report::default();
        report.press([45, 12, 20]);
        report.name(&uses(&[
            ("b-2", [2_000_000, MIB, 0]),
            ("a-1", [1_100_000, MIB, 0]),
            ("a-1", [1_000_000, MIB, 0]),
            ("c-3", [600_000, 100 * MIB, 50 * MIB]),
            ("", [1_500_000, MIB, 60 * MIB]),
        ]));
        assert_eq!(report.text(), "cpu=40:a-1,b-2 memory=10 io=20:c-3");
    }

    #[test]
    fn equal_workloads_do_not_take_turns() {
        let mut report = Report::default();
        report.press([10, 0, 0]);
        let mut named = |cores: [u64; 5]| {
            let pods: Vec<_> = ["a", "b", "c", "d", "e"].into_iter().zip(cores.map(|n| [n * 100_000, 0, 0])).collect();
            report.name(&uses(&pods));
            report.text()
        };
        assert_eq!(named([11, 11, 11, 11, 10]), "cpu=10:a,b,c,d");
        assert_eq!(named([8, 10, 10, 10, 12]), "cpu=10:a,b,c,d");
        assert_eq!(named([1, 10, 10, 10, 12]), "cpu=10:b,c,d,e");
    }

    #[test]
    fn both_kinds_of_hierarchy_are_read() {
        let (root, group) = (tempfile::tempdir().expect("directory"), "/kubepods/besteffort/podu");
        let kernel = kernel(
            &root,
            &[
                ("proc/pressure/cpu", &stalls("21.92")),
                ("proc/pressure/io", &stalls("100.00")),
                ("CG/cpuacct/POD/cpuacct.usage", "7000\n"),
                ("CG/memory/POD/memory.usage_in_bytes", "100\n"),
                ("CG/memory/POD/memory.stat", "inactive_file 1\ntotal_inactive_file 30\n"),
                ("CG/blkio/POD/blkio.throttle.io_service_bytes_recursive", "8:0 Read 4\n8:0 Total 9\nTotal 9\n"),
            ],
        );
        assert_eq!((kernel.pressures(), kernel.counters(group)), ([21, 0, 100], [7, 70, 9]));
        write(
            &kernel,
            &[
                ("CG/cgroup.controllers", "cpu"),
                ("CG/kubepods/cpu.pressure", &stalls("55.10")),
                ("CG/POD/cpu.stat", "usage_usec 8\nuser_usec 5\n"),
                ("CG/POD/memory.current", "200\n"),
                ("CG/POD/memory.stat", "inactive_file 50\n"),
                ("CG/POD/io.stat", "8:0 rbytes=1 wbytes=2 rios=9\n8:1 rbytes=10 wbytes=20 dbytes=7\n"),
            ],
        );
        assert_eq!((kernel.pressures(), kernel.counters(group)), ([55, 0, 100], [8, 150, 33]));
    }

    #[tokio::test(start_paused = true)]
    async fn there_is_a_note_only_while_there_is_pressure() {
        let (root, pods) = (tempfile::tempdir().expect("directory"), SharedReflector::<Pod>::detached());
        let own = |uid: &str| {
            let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": uid, "controller": true});
            let pod = json!({"metadata": {"name": "p", "uid": "u", "ownerReferences": [owner]}});
            pods.apply(serde_json::from_value(pod).expect("pod"));
        };
        own("job");
        let mut sampler = Sampler::new(kernel(&root, &[]), pods.clone());
        assert_eq!(sampler.sample().await, None, "this kernel counts no stalls");
        write(
            &sampler.kernel,
            &[("proc/pressure/cpu", &stalls("25.00")), ("CG/cpuacct/POD/cpuacct.usage", "9000000000")],
        );
        assert_eq!(sampler.sample().await.as_deref(), Some("cpu=20"), "the pod was busy earlier only");
        for (owner, nanos, want) in [("job", "69000000000", "cpu=20:job"), ("a io=80", "129000000000", "cpu=20")] {
            own(owner);
            clock::sleep(PAUSE).await;
            write(&sampler.kernel, &[("CG/cpuacct/POD/cpuacct.usage", nanos)]);
            assert_eq!(sampler.sample().await.as_deref(), Some(want));
        }
        write(&sampler.kernel, &[("proc/pressure/cpu", &stalls("2.00"))]);
        assert_eq!(sampler.sample().await, None);
    }
}
