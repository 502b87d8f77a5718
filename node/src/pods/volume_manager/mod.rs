//! The volume manager of one pod. Each volume has a task that [sets it up](setup) and refreshes it, with its own
//! backoff and Events. [`teardown`] removes each volume once its task has ended.
//!
//! Invariants: a volume has at most one operation in flight, which is never cancelled, so a hung volume holds one
//! thread and is not removed during its setup. No task waits for the pod's worker. A volume whose refresh fails keeps
//! its files. Only a hung NodePublishVolume, which holds no thread, is given up for the teardown.

mod setup;
mod teardown;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use parking_lot::Mutex;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::Group;
use pintle_rules::claims::claim_of;
use tokio::sync::{Notify, OwnedMutexGuard, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use self::setup::Setup;
use self::teardown::Teardown;
use super::Context;
use super::csi_volumes::Unready;
use crate::pod_spec::{is_over, resources};
use crate::volumes::{self, PodDirs, Stage};
use crate::{blocking, limits};

/// The worker's handle of its pod's volume tasks.
pub(super) struct VolumeManager {
    shared: Arc<Shared>,
    group: Group,
    teardown: Option<Teardown>,
}

/// What the tasks of one pod share.
struct Shared {
    context: Arc<Context>,
    latest: watch::Receiver<Arc<Pod>>,
    dirs: PodDirs,
    /// Wakes the pod's worker.
    wake: Arc<Notify>,
    /// By volume name.
    tasks: BTreeMap<String, Task>,
    /// Cancelled when the teardown begins.
    stop: CancellationToken,
    /// Bounds the operations on projected volumes and emptyDirs.
    local_permits: Semaphore,
    /// Bounds those on other volumes, which can hang, so that one pod cannot use up the agent's threads.
    external_permits: Semaphore,
    /// Bounds the requests that precede refreshes.
    fetch_permits: Semaphore,
}

/// The state of one volume's task.
#[derive(Default)]
struct Task {
    state: watch::Sender<State>,
    /// The volume's name among the pod's CSI volumes. Set before the driver is first called.
    csi_name: OnceLock<String>,
    /// Whether a setup has completed, and its mount has not been found missing since.
    is_set_up: AtomicBool,
    ended: CancellationToken,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// No container waits for the volume. It is refreshed if it exists.
    #[default]
    Idle,
    Requested,
    Ready,
}

impl VolumeManager {
    /// Starts the tasks. `latest` has the pod from which projected files are made.
    pub(super) fn start(
        context: Arc<Context>,
        latest: watch::Receiver<Arc<Pod>>,
        dirs: PodDirs,
        wake: Arc<Notify>,
        group: &Group,
    ) -> Self {
        let pod = Arc::clone(&latest.borrow());
        let shared = Arc::new(Shared {
            context,
            latest,
            dirs,
            wake,
            tasks: volumes_of(&pod).iter().map(|volume| (volume.name.clone(), Task::default())).collect(),
            stop: CancellationToken::new(),
            local_permits: Semaphore::new(limits::VOLUME_OPERATIONS),
            external_permits: Semaphore::new(limits::VOLUME_OPERATIONS),
            fetch_permits: Semaphore::new(limits::VOLUME_OPERATIONS),
        });
        for name in shared.tasks.keys() {
            group.spawn_until_stopped("volume", Arc::clone(&shared).run_task(name.clone()));
        }
        Self { shared, group: group.clone(), teardown: None }
    }

    /// Requests the volumes that containers use, and returns whether they are ready. If not, the worker is woken later.
    pub(super) fn request_all(&mut self) -> bool {
        // A pod can seem finished by an outdated checkpoint.
        if let Some(teardown) = &self.teardown {
            if !teardown.is_complete() {
                return false;
            }
            let Shared { context, latest, dirs, wake, .. } = &*self.shared;
            *self = Self::start(Arc::clone(context), latest.clone(), dirs.clone(), Arc::clone(wake), &self.group);
        }

        let mut are_ready = true;
        let pod = self.shared.pod();
        for (name, task) in &self.shared.tasks {
            if volumes::uses::is_used(&pod, name) {
                are_ready &= task.request();
            }
        }
        are_ready
    }

    /// Requests the volumes that an ephemeral container may be the first to use. Returns one that is not ready.
    pub(super) fn request_for_ephemeral(&self, pod: &Pod, container: &Container) -> Option<String> {
        let mut unready = None;
        for volume in volumes_of(pod) {
            let uses = |container: &Container| {
                container.volume_mounts.iter().flatten().any(|mount| mount.name == volume.name)
                    || container.volume_devices.iter().flatten().any(|device| device.name == volume.name)
            };
            let is_new = uses(container) && !resources::containers(pod).any(uses);
            if is_new && self.shared.tasks.get(&volume.name).is_some_and(|task| !task.request()) {
                unready = Some(volume.name.clone());
            }
        }
        unready
    }

    /// Makes the next request set the volumes up again. Whatever ends a sandbox may also take its mounts away.
    pub(super) fn forget_requests(&self) {
        for task in self.shared.tasks.values() {
            task.state.send_replace(State::Idle);
        }
    }

    /// Begins the teardown, unless it has begun. No container of the pod may be running.
    pub(super) fn tear_down(&mut self) -> &Teardown {
        self.teardown.get_or_insert_with(|| Teardown::begin(Arc::clone(&self.shared), &self.group))
    }
}

impl Task {
    /// Returns whether the volume is ready.
    fn request(&self) -> bool {
        // Only the worker leaves `Idle`, so the state cannot change in between.
        let state = *self.state.borrow();
        if state == State::Idle {
            self.state.send_replace(State::Requested);
        }
        state == State::Ready
    }

    /// Turns the start of a CSI volume that is still mounted at `path` into a refresh. As on a kubelet, a new sandbox
    /// then repeats neither NodePublishVolume nor the `fsGroup` change.
    async fn csi_stage(&self, stage: Stage, path: PathBuf) -> Stage {
        if stage == Stage::Refresh || !self.is_set_up.load(Ordering::Relaxed) {
            return stage;
        }
        // If in doubt, publish: the call is idempotent.
        let is_mounted = blocking::run(move || volumes::is_mounted(&path)).await.unwrap_or(false);
        self.is_set_up.store(is_mounted, Ordering::Relaxed);
        if is_mounted { Stage::Refresh } else { Stage::Start }
    }
}

impl Shared {
    fn pod(&self) -> Arc<Pod> {
        Arc::clone(&self.latest.borrow())
    }

    async fn run_task(self: Arc<Self>, name: String) {
        let task = &self.tasks[&name];
        let mut state = task.state.subscribe();
        let mut renewals = self.context.tokens.renewals();
        let is_refreshed = needs_refresh(&self.pod(), &name);
        // An adopted volume has missed its refreshes while no agent ran.
        let mut next_delay = limits::START_RECHECK;

        while !self.stop.is_cancelled() {
            let delay = std::mem::replace(&mut next_delay, limits::RESYNC);
            let is_requested = *state.borrow_and_update() == State::Requested;
            if is_requested {
                self.retry_until_ready(&name, task).await;
                continue;
            }

            tokio::select! {
                () = self.stop.cancelled() => break,
                _ = state.changed() => continue,
                () = clock::sleep(delay), if is_refreshed => (),
                Ok(()) = renewals.changed(), if is_refreshed => (),
            }
            tokio::select! {
                () = self.stop.cancelled() => break,
                true = async { state.wait_for(|state| *state == State::Requested).await.is_ok() } => continue,
                () = Box::pin(self.update_caches(&name)) => (),
            }
            self.refresh_volume(&name).await;
        }
        task.ended.cancel();
    }

    async fn retry_until_ready(&self, name: &str, task: &Task) {
        let mut backoff = Backoff::new(limits::VOLUME_RETRY, limits::RESYNC);
        while let Err(unready) = self.attempt(name, Stage::Start).await {
            if matches!(unready, Unready::Awaited(_)) {
                backoff.reset();
            }
            if clock::timeout(backoff.next_delay(), self.stop.cancelled()).await.is_ok() {
                return;
            }
        }

        task.is_set_up.store(true, Ordering::Relaxed);
        task.state.send_replace(State::Ready);
        if self.tasks.values().all(|task| *task.state.borrow() != State::Requested) {
            self.wake.notify_one();
        }
    }

    /// Fetches what a refresh needs. The refresh itself cannot be cancelled, so it soon falls back to the caches, and
    /// would never get anything from a slow server.
    async fn update_caches(&self, name: &str) {
        let pod = self.pod();
        let Some(volume) = find_volume(&pod, name).filter(|_| !is_over(&pod)) else { return };
        let updating = async {
            let Context { tokens, references, .. } = &*self.context;
            let _permit = self.fetch_permits.acquire().await;
            tokens.renew_volume(&pod, volume).await.map_err(|error| Chain(&error).to_string())?;
            references.reload_volume(&pod, volume).await.map_err(|error| Chain(&error).to_string())
        };

        let error = match clock::timeout(limits::REFERENCE_READ, updating).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error,
            Err(_) => "the API server has not responded".to_owned(),
        };
        tracing::warn!(
            pod = pod.metadata.name,
            namespace = pod.metadata.namespace,
            volume = name,
            error,
            "volume may be outdated, will retry"
        );
    }

    async fn refresh_volume(&self, name: &str) {
        let pod = self.pod();
        if is_over(&pod) {
            return;
        }
        if let Err(error) = self.attempt(name, Stage::Refresh).await {
            tracing::warn!(pod = pod.metadata.name, namespace = pod.metadata.namespace, %error, "volume not refreshed");
        }
    }

    async fn attempt(&self, name: &str, stage: Stage) -> Result<(), Unready> {
        let pod = self.pod();
        let Some(volume) = find_volume(&pod, name) else { return Ok(()) };
        // Boxed, so that an idle task stays small.
        Box::pin(Setup { shared: self, pod: &pod, volume, stage }.run()).await
    }

    fn permits(&self, volume: Option<&Volume>) -> &Semaphore {
        let is_local = volume.is_some_and(|volume| volumes::is_projected(volume) || volume.empty_dir.is_some());
        if is_local { &self.local_permits } else { &self.external_permits }
    }
}

/// Serializes the checks of each `hostPath` on this node. A pod can be deleted while its check hangs, and each of its
/// replacements would take another thread.
#[derive(Default)]
pub(super) struct HostPathLocks(Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl HostPathLocks {
    async fn acquire(&self, path: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.0.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(path).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(path.to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }
}

fn volumes_of(pod: &Pod) -> &[Volume] {
    pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default()
}

fn find_volume<'a>(pod: &'a Pod, name: &str) -> Option<&'a Volume> {
    volumes_of(pod).iter().find(|volume| volume.name == name)
}

fn needs_refresh(pod: &Pod, name: &str) -> bool {
    find_volume(pod, name).is_some_and(|volume| volumes::is_projected(volume) || may_be_csi(pod, volume))
}

fn may_be_csi(pod: &Pod, volume: &Volume) -> bool {
    volume.csi.is_some() || claim_of(pod, volume).is_some()
}
