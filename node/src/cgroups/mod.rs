//! Manages the pod and QoS cgroups: one for each pod, below one for each QoS class, below one for all pods.
//!
//! Flow: the runtime's driver → [`Cgroup`] (name) and [`Limits`] → [`hierarchy`] (files) or [`systemd`] (slices).
//!
//! Invariants: a pod's cgroup has its limits before the sandbox starts; a pod has at most one cgroup, and keeps it
//! while its sandbox runs, even if the runtime changes its driver (docs/internals/adr/0035).

mod hierarchy;
pub(crate) mod hugepages;
mod limits;
mod name;
mod removals;
mod systemd;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock;
use pintle_proto::cri_v1::{HugepageLimit, LinuxContainerResources, PodSandboxState};
use tokio::sync::{Mutex, watch};

pub(crate) use self::hierarchy::Hierarchy;
use self::hugepages::PageSize;
pub(crate) use self::limits::Limits;
pub(crate) use self::name::Cgroup;
use self::removals::Removals;
use crate::pod_spec::resources::{self, Amounts, Qos};
use crate::pressure_signals::Observation;
use crate::readiness::Readiness;
use crate::runtime::{CgroupDriver, Runtime};
use crate::{blocking, metrics};

/// The name under which problems are reported to [`Readiness`].
const COMPONENT: &str = "cgroups";
/// How often the runtime's driver and the shared cgroups are checked, and how soon again after a failure.
const CHECK: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);
/// How long the runtime may still work on a cancelled start, and so recreate the cgroup of a stopped pod.
const LATE_START: Duration = Duration::from_secs(600);

/// The cgroups of one node.
pub(crate) struct Cgroups {
    hierarchy: Hierarchy,
    /// The parent of all pods, as a path of the cgroupfs driver.
    root: String,
    root_limits: Limits,
    pod_pids: Option<u64>,
    /// The sizes of huge pages that this machine can limit.
    page_sizes: Vec<PageSize>,
    /// CPU shares of the Burstable class.
    burstable: watch::Sender<i64>,
    /// The limits last given to the shared cgroups.
    applied: Mutex<BTreeMap<Cgroup, Limits>>,
    /// When the cgroups of pods were removed, by uid, for [`LATE_START`].
    removed: Mutex<Removals>,
    readiness: Readiness,
}

impl Cgroups {
    /// `memory` limits all pods together. Touches no file.
    pub(crate) fn new(root: &str, allocatable: &Amounts, memory: Option<i64>) -> Self {
        Self {
            hierarchy: Hierarchy::of_machine(),
            root: root.to_owned(),
            root_limits: Limits { memory, ..Limits::weighted(resources::shares_of(allocatable)) },
            pod_pids: None,
            page_sizes: Vec::new(),
            burstable: watch::Sender::new(resources::shares(0)),
            applied: Mutex::default(),
            removed: Mutex::default(),
            readiness: Readiness::default(),
        }
    }

    /// Adds the settings that only a running agent has.
    pub(crate) fn configure(
        &mut self,
        pod_pids: Option<u64>,
        page_sizes: impl Iterator<Item = PageSize>,
        readiness: Readiness,
    ) {
        self.page_sizes = page_sizes.filter(|_| self.hierarchy.has_controller("hugetlb")).collect();
        (self.pod_pids, self.readiness) = (pod_pids, readiness);
    }

    /// Keeps the record of removed cgroups in `data_dir`, so that it outlives the agent. Blocks.
    pub(crate) fn persist_removals(&mut self, data_dir: &Path) {
        self.removed = Mutex::new(Removals::open(data_dir));
    }

    /// The limits of the cgroup of `pod`.
    pub(crate) fn limits(&self, pod: &Pod) -> Limits {
        Limits::of_pod(pod, self.pod_pids, &self.page_sizes)
    }

    /// The cgroup that the pod with this uid has now.
    pub(crate) async fn pod_cgroup(&self, uid: &str) -> Option<Cgroup> {
        let (hierarchy, root, uid) = (self.hierarchy.clone(), self.root.clone(), uid.to_owned());
        blocking::run(move || hierarchy.find_pod(&root, &uid)).await
    }

    /// The number of processes of this pod that the OOM killer has ended; 0 on cgroup v1.
    pub(crate) async fn oom_kills(&self, uid: &str) -> u64 {
        let Some(cgroup) = self.pod_cgroup(uid).await else { return 0 };
        let file = self.hierarchy.directory("memory", &cgroup.relative()).join("memory.events");
        let events = tokio::fs::read_to_string(file).await.unwrap_or_default();
        events.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok()).unwrap_or(0)
    }

    /// The working set of a pod in bytes, including the tmpfs files that its earlier containers wrote.
    pub(crate) async fn pod_memory(&self, uid: &str) -> Option<u64> {
        let cgroup = self.pod_cgroup(uid).await?;
        let directory = self.hierarchy.directory("memory", &cgroup.relative());
        u64::try_from(blocking::run(move || Self::working_set(&directory)).await?).ok()
    }

    /// The number of a pod's processes and threads.
    pub(crate) async fn pod_processes(&self, uid: &str) -> Option<u64> {
        let cgroup = self.pod_cgroup(uid).await?;
        let file = self.hierarchy.directory("pids", &cgroup.relative()).join("pids.current");
        tokio::fs::read_to_string(file).await.ok()?.trim().parse().ok()
    }

    /// The memory that is available below the limit of all pods together, if they have one.
    pub(crate) async fn memory_for_pods(&self) -> Option<Observation> {
        let whole = u64::try_from(self.root_limits.memory?).ok()?;
        let mut used: Option<u64> = None;
        for driver in CgroupDriver::ALL {
            let cgroup = Cgroup::new(driver, &Qos::Guaranteed.cgroup(&self.root));
            if !cgroup.is_root() {
                let hierarchy = self.hierarchy.clone();
                used = used.max(blocking::run(move || hierarchy.unreclaimable_memory(&cgroup)).await);
            }
        }
        Some(Observation { left: whole.saturating_sub(used?), whole })
    }

    /// Creates the cgroup for a new sandbox of `pod`. Nothing of the pod may be running.
    pub(crate) async fn create_pod(&self, driver: CgroupDriver, pod: &Pod, uid: &str) -> io::Result<Cgroup> {
        let _timer = metrics::time_cgroup("create");
        self.removed.lock().await.forget(uid).await;
        self.apply_shared(driver).await?;
        let cgroup = Cgroup::new(driver, &Qos::of(pod).cgroup_parent(&self.root, uid));
        for other in Cgroup::candidates(&self.root, uid) {
            if other != cgroup && self.hierarchy.has_cgroup(&other).await {
                self.remove(other).await?;
            }
        }
        self.apply(&cgroup, &self.limits(pod)).await?;
        Ok(cgroup)
    }

    /// Refuses to lower a pod's memory limit below what it uses, which would have its processes killed.
    pub(crate) async fn check_memory(&self, uid: &str, before: &Limits, wanted: &Limits) -> io::Result<()> {
        let Some(limit) = wanted.memory.filter(|limit| before.memory.is_none_or(|before| *limit < before)) else {
            return Ok(());
        };
        let Some(cgroup) = self.pod_cgroup(uid).await else { return Ok(()) };
        let directory = self.hierarchy.directory("memory", &cgroup.relative());
        match blocking::run(move || Self::working_set(&directory)).await {
            None => Err(io::Error::other("cannot lower the pod memory limit: the cgroup's memory usage is unreadable")),
            Some(used) if used >= limit => Err(io::Error::other(format!(
                "attempting to set pod memory limit ({limit}) below current usage ({used})"
            ))),
            Some(_) => Ok(()),
        }
    }

    /// The memory of a pod that the kernel cannot readily reclaim, in bytes.
    fn working_set(directory: &Path) -> Option<i64> {
        let read = |file: &str| std::fs::read_to_string(directory.join(file)).ok();
        let (used, key) = read("memory.current")
            .map(|used| (used, "inactive_file "))
            .or_else(|| Some((read("memory.usage_in_bytes")?, "total_inactive_file ")))?;
        let inactive: i64 = read("memory.stat")?.lines().find_map(|line| line.strip_prefix(key)?.parse().ok())?;
        Some(used.trim().parse::<i64>().ok()? - inactive)
    }

    /// Changes the limits of the pod with this uid, if it has a cgroup.
    pub(crate) async fn resize_pod(&self, uid: &str, limits: &Limits) -> io::Result<()> {
        let _timer = metrics::time_cgroup("update");
        match self.pod_cgroup(uid).await {
            Some(cgroup) => self.apply(&cgroup, limits).await,
            None => Ok(()),
        }
    }

    /// Removes the cgroup of a pod whose sandbox has stopped.
    pub(crate) async fn remove_pod(&self, uid: &str) -> io::Result<()> {
        let _timer = metrics::time_cgroup("destroy");
        self.removed.lock().await.record(uid).await;
        self.remove_candidates(uid).await
    }

    async fn remove_candidates(&self, uid: &str) -> io::Result<()> {
        for cgroup in Cgroup::candidates(&self.root, uid) {
            self.remove(cgroup).await?;
        }
        Ok(())
    }

    /// Removes the cgroups that have come back since [`Self::remove_pod`]: runc creates the missing parent of a
    /// container's cgroup, even if that start has been cancelled.
    async fn remove_recreated(&self, runtime: &dyn Runtime) {
        let uids = self.removed.lock().await.uids();
        for uid in uids {
            let Some(since) = self.removed.lock().await.time_of(&uid) else { continue };
            // On v1, a cgroup may come back in only some hierarchies. The last pass covers them all.
            let is_last_pass = since.elapsed() >= LATE_START;
            if !is_last_pass && self.pod_cgroup(&uid).await.is_none() {
                continue;
            }

            // The record can be stale, as after a rollback, and stopping a slice would kill the pod.
            let Ok(sandboxes) = runtime.sandboxes(Some(uid.as_str())).await else { return };
            if sandboxes.iter().any(|sandbox| sandbox.state == PodSandboxState::SandboxReady as i32) {
                continue;
            }

            // Held during the removal, because a static pod can start again with the same uid.
            let mut removed = self.removed.lock().await;
            if removed.time_of(&uid) != Some(since) {
                continue;
            }
            if let Err(error) = self.remove_candidates(&uid).await {
                tracing::warn!(%error, uid, "the cgroup of a stopped pod remains, will retry");
            } else if is_last_pass {
                removed.forget(&uid).await;
            }
        }
    }

    /// Kills what is left in the cgroup of a pod that the runtime has stopped. A runtime that crashes during a start can
    /// lose track of a process.
    pub(crate) async fn kill_strays(&self, uid: &str) {
        let (hierarchy, candidates) = (self.hierarchy.clone(), Cgroup::candidates(&self.root, uid));
        blocking::run(move || candidates.iter().for_each(|cgroup| hierarchy.kill_processes(cgroup))).await;
    }

    /// Removes the cgroups of the QoS classes and their parent, except those with somebody else's pods.
    pub(crate) async fn remove_shared(&self) -> io::Result<()> {
        for driver in CgroupDriver::ALL {
            for class in [Qos::BestEffort, Qos::Burstable, Qos::Guaranteed] {
                let cgroup = Cgroup::new(driver, &class.cgroup(&self.root));
                let (hierarchy, parent) = (self.hierarchy.clone(), cgroup.clone());
                if blocking::run(move || hierarchy.children(&parent)).await.is_empty() {
                    self.stop_slice(&cgroup).await?;
                    let hierarchy = self.hierarchy.clone();
                    blocking::run(move || hierarchy.remove_if_unused(&cgroup)).await;
                }
            }
        }
        Ok(())
    }

    /// Adds the kernel-dependent settings to a container's resources. `limits` are the container's; `pod` is its
    /// parent.
    pub(crate) async fn complete(&self, pod: &Cgroup, limits: &Amounts, resources: &mut LinuxContainerResources) {
        let pages = self.page_sizes.iter().map(|size| HugepageLimit {
            page_size: size.kernel_name(),
            limit: limits.units(&size.resource()).and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or(0),
        });
        resources.hugepage_limits = pages.collect();
        // The runtime refuses a file that the kernel lacks: both on v1, and the second without swap accounting.
        for (file, value) in [("memory.oom.group", "1"), ("memory.swap.max", "0")] {
            let path = self.hierarchy.directory("memory", &pod.relative()).join(file);
            if self.hierarchy.unified && tokio::fs::metadata(path).await.is_ok() {
                resources.unified.insert(file.to_owned(), value.to_owned());
            }
        }
    }

    /// Sets the CPU shares of the Burstable class; [`Self::run`] applies them.
    pub(crate) fn set_burstable_shares(&self, shares: i64) {
        self.burstable.send_if_modified(|old| std::mem::replace(old, shares) != shares);
    }

    /// Reconciles the shared cgroups, and keeps the node NotReady while that fails. Runs until dropped.
    ///
    /// `pods` lists the uids of the node's running pods.
    pub(crate) async fn run(&self, runtime: &dyn Runtime, pods: impl Fn() -> Vec<String>) {
        let mut shares = self.burstable.subscribe();
        let (mut last_driver, mut has_failed) = (None, false);
        let mut next_removal = clock::now();
        loop {
            // The heartbeat reports a runtime that is down.
            let Ok(driver) = runtime.cgroup_driver().await else {
                clock::sleep(RETRY).await;
                continue;
            };
            match last_driver.replace(driver) {
                None => tracing::info!(?driver, unified = self.hierarchy.unified, "using the runtime's cgroup driver"),
                Some(old) if old != driver => {
                    tracing::warn!(?old, new = ?driver, "the cgroup driver changed; running pods keep the old one");
                }
                Some(_) => (),
            }
            let applied = self.apply_shared(driver).await;
            match &applied {
                Ok(()) => self.readiness.clear(COMPONENT),
                // One failure may be a reload of systemd.
                Err(error) if has_failed => self.readiness.fail(COMPONENT, error.to_string()),
                Err(error) => tracing::warn!(%error, "cgroups are not ready, will retry"),
            }
            has_failed = applied.is_err();
            self.restore_oom_groups(pods()).await;
            if next_removal <= clock::now() {
                self.remove_recreated(runtime).await;
                next_removal = clock::now() + CHECK;
            }
            tokio::select! {
                () = clock::sleep(if has_failed { RETRY } else { CHECK }) => (),
                _ = shares.changed() => (),
            }
        }
    }

    /// systemd resets `memory.oom.group` whenever it applies a scope's properties again: runc sets none for it.
    async fn restore_oom_groups(&self, uids: Vec<String>) {
        if !self.hierarchy.unified {
            return;
        }
        let (hierarchy, root) = (self.hierarchy.clone(), self.root.clone());
        let restoring = blocking::run(move || {
            let pods = uids.iter().filter_map(|uid| hierarchy.find_pod(&root, uid));
            let slices = pods.filter(|pod| pod.driver == CgroupDriver::Systemd);
            for scope in slices.flat_map(|pod| hierarchy.children(&pod)) {
                if let Err(error) = hierarchy::write(&scope.join("memory.oom.group"), "1") {
                    tracing::debug!(%error, "memory.oom.group not set; the container may have ended");
                }
            }
        });
        restoring.await;
    }

    /// Creates the cgroups of all pods and of the QoS classes. The error names the fix.
    async fn apply_shared(&self, driver: CgroupDriver) -> io::Result<()> {
        let (hierarchy, pod_pids) = (self.hierarchy.clone(), self.pod_pids);
        let problem = blocking::run(move || missing_controller(&hierarchy, pod_pids)).await;
        let has_systemd = systemd::is_running().await;
        if let Some(problem) = problem.or_else(|| missing_systemd(driver, has_systemd)) {
            return Err(io::Error::other(problem));
        }
        let mut applied = self.applied.lock().await;
        let burstable = *self.burstable.borrow();
        let classes = [
            (Qos::Guaranteed, self.root_limits.clone()),
            (Qos::Burstable, Limits::weighted(burstable)),
            (Qos::BestEffort, Limits::weighted(resources::shares(0))),
        ];
        for (class, limits) in classes {
            let cgroup = Cgroup::new(driver, &class.cgroup(&self.root));
            if cgroup.is_root() || (applied.get(&cgroup) == Some(&limits) && self.hierarchy.has_cgroup(&cgroup).await) {
                continue;
            }
            self.apply(&cgroup, &limits).await.map_err(|error| {
                let fix = match driver {
                    _ if error.kind() == io::ErrorKind::ResourceBusy && limits.memory.is_some() => {
                        "pods use more memory than `reserved` leaves them: run `kubectl drain` for this node"
                    }
                    CgroupDriver::Cgroupfs => "run the agent as root, with /sys/fs/cgroup mounted read-write",
                    CgroupDriver::Systemd => {
                        "the systemd driver needs root and D-Bus: install dbus and run `systemctl start dbus`"
                    }
                };
                io::Error::other(format!("cannot set up cgroup {}: {error}; {fix}", cgroup.path()))
            })?;
            applied.insert(cgroup, limits);
        }
        Ok(())
    }

    async fn apply(&self, cgroup: &Cgroup, limits: &Limits) -> io::Result<()> {
        let settings = match cgroup.driver {
            CgroupDriver::Cgroupfs => limits.settings(self.hierarchy.unified),
            CgroupDriver::Systemd => {
                systemd::apply(&self.hierarchy, cgroup, limits).await?;
                limits.huge_page_settings(self.hierarchy.unified)
            }
        };
        let (hierarchy, cgroup) = (self.hierarchy.clone(), cgroup.clone());
        tokio::task::spawn_blocking(move || hierarchy.apply(&cgroup, &settings)).await?
    }

    async fn remove(&self, cgroup: Cgroup) -> io::Result<()> {
        self.stop_slice(&cgroup).await?;
        // systemd removes a slice only from the hierarchies that it manages.
        let hierarchy = self.hierarchy.clone();
        tokio::task::spawn_blocking(move || hierarchy.remove(&cgroup)).await?
    }

    async fn stop_slice(&self, cgroup: &Cgroup) -> io::Result<()> {
        let is_slice = cgroup.driver == CgroupDriver::Systemd && !cgroup.is_root();
        if is_slice && self.hierarchy.has_cgroup(cgroup).await && systemd::is_running().await {
            systemd::stop(cgroup).await?;
        }
        Ok(())
    }
}

/// Makes the node NotReady if the kernel lacks a controller. For the time before [`Cgroups::run`] starts.
pub(crate) fn check_controllers(pod_pids: Option<u64>, readiness: &Readiness) {
    if let Some(problem) = missing_controller(&Hierarchy::of_machine(), pod_pids) {
        readiness.fail(COMPONENT, problem);
    }
}

/// The bytes of huge pages that the node offers, by size: none unless the kernel can limit their use.
pub(crate) fn huge_pages() -> BTreeMap<PageSize, i64> {
    let mut pools = hugepages::pools(Path::new(hugepages::POOLS));
    if pools.values().any(|bytes| *bytes > 0) && !Hierarchy::of_machine().has_controller("hugetlb") {
        tracing::warn!("huge pages are not offered to pods, because the hugetlb cgroup controller is not available");
        pools.values_mut().for_each(|bytes| *bytes = 0);
    }
    pools
}

fn missing_controller(hierarchy: &Hierarchy, pod_pids: Option<u64>) -> Option<String> {
    let mut needed = ["cpu", "memory"].into_iter().chain(pod_pids.map(|_| "pids"));
    let name = needed.find(|name| !hierarchy.has_controller(name))?;
    Some(format!(
        "the {name} cgroup controller is not available in /sys/fs/cgroup, so pods cannot be limited: remove \
         cgroup_disable={name} from the kernel command line (on a Raspberry Pi, add cgroup_enable={name}) and run `reboot`"
    ))
}

fn missing_systemd(driver: CgroupDriver, is_running: bool) -> Option<String> {
    let problem = "the container runtime uses the systemd cgroup driver, but systemd is not running: set \
                   `SystemdCgroup = false` in /etc/containerd/config.toml (CRI-O: `cgroup_manager = \"cgroupfs\"`) and \
                   restart the runtime";
    (driver == CgroupDriver::Systemd && !is_running).then(|| problem.to_owned())
}

#[cfg(test)]
mod tests;
