//! Node-pressure eviction and image garbage collection, as in the kubelet's eviction manager.
//!
//! Flow: [`pressure_signals`] → the Node's conditions; the remains of terminated pods and unused [`images`] are
//! removed; [`plan`] picks a pod by the usage from [`crate::usage`] and [`space`] → [`Evictions`] → its pod worker.
//!
//! Invariants: of the pods in the API, one is evicted at a time, and the next only after its resources are free, or a
//! timeout; critical and static pods are never evicted. No pod or image is removed for space that [`deleted_volumes`]
//! take.

mod deleted_volumes;
mod disks;
mod images;
mod plan;
mod space;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_client::object::reference;
use pintle_client::{Key, SharedReflector};

use crate::evictions::Cause;
pub use crate::evictions::{Eviction, Evictions, NodePressure};
use crate::pod_spec::is_over;
use crate::pods::terminated::Release;
use crate::pods::{Context, config};
use crate::pressure_signals::{self, Observation, Observations, Resource, Shortage, Signal};
pub use crate::pressure_signals::{Settings, Soft};
use crate::runtime::{RuntimeError, label};
use crate::usage::ContainerUsage;
use crate::volumes::PodDirs;
use crate::{blocking, limits, metrics};
use deleted_volumes::Discarder;
use disks::{Counted, Devices};
use images::Images;
use plan::Candidate;
use space::{Measurement, Spaces};

#[doc(hidden)]
pub use crate::compat::pressure::*;

/// Interval at which the progress of pod workers is checked.
const WORKER_POLL: Duration = Duration::from_millis(200);
/// Delay after a failed image garbage collection: enough for the runtime to restart.
const IMAGE_GC_RETRY: Duration = Duration::from_secs(30);

struct EvictionManager {
    context: Arc<Context>,
    pods: SharedReflector<Pod>,
    settings: Settings,
    deleted_volumes: Arc<Discarder>,
    images: Images,
    image_fs: Option<PathBuf>,
    image_gc_due: Instant,
    /// When the pods' ephemeral storage limits are checked next.
    limits_due: Instant,
    /// The unfinished measurement for that check. The checks of the node do not wait for it.
    measurement: Option<Measurement>,
    /// The latest reading of the memory that `reserved` leaves to pods.
    memory_for_pods: Option<Observation>,
    /// When each resource was last short.
    pressed: BTreeMap<Resource, Instant>,
    /// When each soft threshold was first crossed.
    crossed: BTreeMap<Signal, Instant>,
    /// When pods were evicted, by uid, for as long as disk evictions wait for their files.
    evicted: BTreeMap<String, Instant>,
    /// When the current shortage began.
    short_since: Option<Instant>,
    /// The files that the current shortage concerns.
    counted: Counted,
    /// The layers that were given up during the current shortage, by pod uid.
    removed_layers: BTreeMap<String, RemovedLayers>,
}

/// The writable layers of a pod, which the runtime may not have deleted yet.
struct RemovedLayers {
    at: Instant,
    bytes: u64,
    inodes: u64,
}

/// The writable layers of all containers, also of dead ones, by pod uid.
#[derive(Default)]
struct Layers {
    /// By container name.
    bytes: BTreeMap<String, BTreeMap<String, u64>>,
    inodes: BTreeMap<String, u64>,
}

/// Runs the eviction manager until dropped.
pub async fn run(context: Arc<Context>, pods: SharedReflector<Pod>, settings: Settings) {
    let discarder = Discarder::new(context.data_dir.clone(), settings.clone());
    let evictions = evict_pods(Arc::clone(&context), pods, settings, Arc::clone(&discarder));
    tokio::join!(evictions, discarder.run(&context));
}

async fn evict_pods(context: Arc<Context>, pods: SharedReflector<Pod>, settings: Settings, discarder: Arc<Discarder>) {
    let mut manager = EvictionManager {
        context,
        pods,
        settings,
        deleted_volumes: discarder,
        images: Images::default(),
        image_fs: None,
        image_gc_due: clock::now(),
        limits_due: clock::now(),
        measurement: None,
        memory_for_pods: None,
        pressed: BTreeMap::new(),
        crossed: BTreeMap::new(),
        evicted: BTreeMap::new(),
        short_since: None,
        counted: Counted::ALL,
        removed_layers: BTreeMap::new(),
    };
    wait_for_pod_list(&manager.pods).await;
    let mut was_failing = false;
    loop {
        // The Node's conditions are also set while the runtime cannot measure containers.
        let of_limits = manager.check_limits().await;
        let result = manager.check_node().await.and(of_limits);
        if !was_failing && let Err(error) = &result {
            tracing::warn!(error = %Chain(error), "eviction check failed, will retry");
        }
        was_failing = result.is_err();
        clock::sleep(limits::EVICTION_INTERVAL).await;
    }
}

/// Prefers a server's list to the checkpoint's. But the checkpoint's pods run without a server, and may be filling the
/// disk that the server needs.
async fn wait_for_pod_list(pods: &SharedReflector<Pod>) {
    if clock::timeout(limits::EVICTION_INTERVAL, pods.ready()).await.is_err() {
        pods.known().await;
    }
}

impl EvictionManager {
    async fn check_limits(&mut self) -> Result<(), RuntimeError> {
        self.evicted.retain(|_, at| at.elapsed() < limits::EVICTION_DELETION_WAIT);
        self.removed_layers.retain(|_, layers| layers.at.elapsed() < limits::LAYER_DELETION_WAIT);
        if self.limits_due <= clock::now() {
            let evicted = self.enforce_storage_limits().await?;
            // These pods may also be the cause of a shortage.
            self.wait_for_release(&evicted, limits::EVICTION_WAIT).await;
        }
        Ok(())
    }

    async fn check_node(&mut self) -> Result<(), RuntimeError> {
        if self.settings.is_none() {
            return Ok(());
        }
        if self.image_fs.is_none() {
            self.image_fs = self.context.runtime.image_store().await?;
        }
        let mut observations = self.read_signals().await;
        self.update_conditions(&observations);
        if self.image_gc_due <= clock::now() {
            let delay = match self.collect_images(&observations).await {
                Ok(()) => limits::IMAGE_GC_INTERVAL,
                Err(error) => {
                    tracing::warn!(error = %Chain(&error), "image garbage collection failed, will retry");
                    IMAGE_GC_RETRY
                }
            };
            self.image_gc_due = clock::now() + delay;
            observations = self.read_signals().await;
        }
        let Some(mut short) = self.shortages(&observations).first().copied() else {
            self.short_since = None;
            self.removed_layers.clear();
            return Ok(());
        };
        self.short_since.get_or_insert_with(clock::now);

        let called = short.signal.called();
        if let Some(node) = self.context.nodes.get(&Key::cluster(self.context.node_name.clone())) {
            self.context.recorder.warning(
                reference(&*node),
                "EvictionThresholdMet",
                format!("Attempting to reclaim {called}"),
            );
        }
        if self.evict_orphans(&short).await {
            let observations = self.read_signals().await;
            let Some(remaining) = self.shortages(&observations).first().copied() else { return Ok(()) };
            short = remaining;
        }
        if short.signal.resource() == Resource::Disk {
            self.counted = self.files_on_short_disks().await;
            if self.evicted.keys().any(|uid| self.context.terminated.is_releasing(uid)) {
                return Ok(());
            }
            let Some(remaining) = self.free_disk(short.signal).await? else { return Ok(()) };
            short = remaining;
        }
        self.reclaim(short).await
    }

    /// Shortens the grace period of force-deleted pods, which may be the cause of the shortage. Returns whether there
    /// were any.
    async fn evict_orphans(&mut self, short: &Shortage) -> bool {
        let mut orphans = self.context.orphans.lock().clone();
        orphans.retain(|uid, pod| self.is_evictable(pod) && !self.evicted.contains_key(uid));
        if orphans.is_empty() {
            return false;
        }

        let layers = self.layers().await.unwrap_or_default();
        for (uid, pod) in &orphans {
            self.expect_deletion(uid, &layers);
            self.evict(
                pod,
                format!("The node was low on resource: {}. ", short.signal.called()),
                short.grace,
                Cause::Node,
            );
        }

        let uids: Vec<String> = orphans.into_keys().collect();
        let grace = Duration::from_secs(u64::try_from(short.grace).unwrap_or_default());
        self.wait_for_release(&uids, limits::EVICTION_WAIT + grace).await;
        true
    }

    async fn files_on_short_disks(&mut self) -> Counted {
        let observations = self.read_signals().await;
        let signals: Vec<Signal> = self.shortages(&observations).iter().map(|short| short.signal).collect();

        let context = Arc::clone(&self.context);
        let image_fs = self.image_fs.clone();
        let devices =
            blocking::run(move || Devices::read(image_fs.as_deref(), &context.data_dir, &context.facts.log_dir)).await;
        devices.affected_by(&signals)
    }

    /// Removes what no running pod needs, until the shortage is over. Returns the shortage that remains.
    async fn free_disk(&mut self, signal: Signal) -> Result<Option<Shortage>, RuntimeError> {
        self.wait_for_terminated_pods().await;
        let layers = self.layers().await?;
        let uids = self.context.terminated.request(Release::Containers);
        if !uids.is_empty() {
            tracing::warn!(pods = uids.len(), "the disk is full: removing the containers of terminated pods");
            self.wait_for_release(&uids, limits::EVICTION_WAIT).await;
            for uid in &uids {
                self.expect_deletion(uid, &layers);
            }
        }

        if self.counted.layers && self.settings.images.0 < 100 && self.shortage_of(signal).await.is_some() {
            let pods = self.pods.list();
            let pods: Vec<&Pod> = pods.iter().map(|pod| &**pod).collect();
            let freed = self.images.collect(&*self.context.runtime, &pods, u64::MAX).await?;
            if freed.images > 0 {
                tracing::warn!(?freed, "the disk is full: removed all images that are not used");
            }
        }

        if self.counted.logs && self.shortage_of(signal).await.is_some() {
            let uids = self.context.terminated.request(Release::Logs);
            if !uids.is_empty() {
                tracing::warn!(pods = uids.len(), "the disk is full: removing the logs of terminated pods");
                self.wait_for_release(&uids, limits::EVICTION_WAIT).await;
            }
        }
        Ok(self.shortage_of(signal).await)
    }

    /// Waits until the workers of terminated pods take requests. After the agent's start, they need a first sync.
    async fn wait_for_terminated_pods(&self) {
        let is_missing = |pod: &Arc<Pod>| {
            let uid = pod.metadata.uid.as_deref().unwrap_or_default();
            is_over(pod) && pod.metadata.deletion_timestamp.is_none() && !self.context.terminated.contains(uid)
        };
        let since = self.short_since.unwrap_or_else(clock::now);
        while since.elapsed() < limits::EVICTION_WAIT && self.pods.list().iter().any(is_missing) {
            clock::sleep(WORKER_POLL).await;
        }
    }

    fn expect_deletion(&mut self, uid: &str, layers: &Layers) {
        let Some(by_container) = layers.bytes.get(uid) else { return };
        let bytes = by_container.values().sum();
        let inodes = layers.inodes.get(uid).copied().unwrap_or(0);
        self.removed_layers.insert(uid.to_owned(), RemovedLayers { at: clock::now(), bytes, inodes });
    }

    /// Returns the shortage of a disk signal, unless it will end when the runtime deletes the removed layers.
    async fn shortage_of(&mut self, signal: Signal) -> Option<Shortage> {
        let observations = self.read_signals().await;
        let short = self.shortages(&observations).into_iter().find(|short| short.signal == signal)?;
        if !self.counted.layers {
            return Some(short);
        }

        let counts_inodes = matches!(signal, Signal::Inodes | Signal::ImageInodes);
        let pending =
            self.removed_layers.values().map(|layers| if counts_inodes { layers.inodes } else { layers.bytes });
        (short.left.saturating_add(pending.sum()) < short.least).then_some(short)
    }

    /// Waits until these pods have stopped, and their workers have removed what was requested.
    async fn wait_for_release(&self, uids: &[String], timeout: Duration) {
        let began = clock::now();
        while began.elapsed() < timeout && uids.iter().any(|uid| self.holds_resources(uid)) {
            clock::sleep(WORKER_POLL).await;
        }
    }

    fn holds_resources(&self, uid: &str) -> bool {
        if self.context.terminated.contains(uid) {
            return self.context.terminated.is_releasing(uid);
        }
        self.context.claims.lock().contains_key(uid) || self.context.orphans.lock().contains_key(uid)
    }

    /// Without a server, the API does not show that a pod has terminated.
    fn is_evictable(&self, pod: &Pod) -> bool {
        plan::is_evictable(pod) && !self.context.terminated.contains(pod.metadata.uid.as_deref().unwrap_or_default())
    }

    /// Returns the crossed hard thresholds, then the soft ones whose grace period is over. Hard ones come first,
    /// because they give pods no grace.
    fn shortages(&mut self, observations: &Observations) -> Vec<Shortage> {
        let Soft { thresholds, patience, grace } = &self.settings.soft;
        let soft = thresholds.shortages(observations);
        self.crossed.retain(|signal, _| soft.iter().any(|short| short.signal == *signal));

        // Pods reach their common limit while the machine still has its reserved memory.
        let of_pods: Observations = self.memory_for_pods.iter().map(|memory| (Signal::Memory, *memory)).collect();
        let mut found = self.settings.thresholds.shortages(&of_pods);
        found.extend(self.settings.thresholds.shortages(observations));
        for short in soft {
            let since = *self.crossed.entry(short.signal).or_insert_with(clock::now);
            let is_hard = found.iter().any(|hard| hard.signal == short.signal);
            if !is_hard && patience.get(&short.signal).is_none_or(|patience| since.elapsed() >= *patience) {
                found.push(Shortage { grace: *grace, ..short });
            }
        }
        found
    }

    /// Leaves out the disks while deleted volumes are discarded to make room.
    async fn read_signals(&mut self) -> Observations {
        self.memory_for_pods = self.context.cgroups.memory_for_pods().await;
        let data_dir = self.context.data_dir.clone();
        let image_fs = self.image_fs.clone();
        let deleted_volumes = Arc::clone(&self.deleted_volumes);
        blocking::run(move || {
            // Before and after, because the last volume may go, or the disk may fill, during the reading.
            let was_freeing_space = deleted_volumes.is_freeing_space();
            let mut observations = pressure_signals::read(&data_dir, image_fs.as_deref());
            if was_freeing_space || deleted_volumes.is_freeing_space() {
                observations.retain(|signal, _| signal.resource() != Resource::Disk);
            }
            observations
        })
        .await
    }

    /// Sets the Node's pressure conditions. They stay set for a while, so that pods do not return at once.
    fn update_conditions(&mut self, observations: &Observations) {
        for short in self.shortages(observations) {
            self.pressed.insert(short.signal.resource(), clock::now());
        }
        let is = |resource| self.pressed.get(&resource).is_some_and(|at| at.elapsed() < limits::PRESSURE_HOLD);
        let now = NodePressure { memory: is(Resource::Memory), disk: is(Resource::Disk), pids: is(Resource::Pids) };
        self.context.pressed.send_if_modified(|pressed| std::mem::replace(pressed, now) != now);
    }

    async fn collect_images(&mut self, observations: &Observations) -> Result<(), RuntimeError> {
        let pods = self.pods.list();
        let pods: Vec<&Pod> = pods.iter().map(|pod| &**pod).collect();
        let wanted = observations
            .get(&Signal::ImageDisk)
            .map_or(0, |observation| surplus(observation.left, observation.whole, self.settings.images));
        if wanted == 0 {
            return self.images.record_use(&*self.context.runtime, &pods).await.map(|_| ());
        }
        let freed = self.images.collect(&*self.context.runtime, &pods, wanted).await?;
        tracing::info!(?freed, wanted, "image garbage collection removed unused images");
        if freed.bytes < wanted
            && let Some(node) = self.context.nodes.get(&Key::cluster(self.context.node_name.clone()))
        {
            let text = format!(
                "Failed to garbage collect required amount of images. Attempted to free {wanted} bytes, but only found {} bytes eligible to free.",
                freed.bytes
            );
            self.context.recorder.warning(reference(&*node), "FreeDiskSpaceFailed", text);
        }
        Ok(())
    }

    /// Evicts pods that exceed their ephemeral storage limits. Returns those that were not evicted before.
    async fn enforce_storage_limits(&mut self) -> Result<Vec<String>, RuntimeError> {
        let pods = self.pods.list();
        let limited: Vec<&Pod> =
            pods.iter().map(|pod| &**pod).filter(|pod| plan::is_limited(pod) && self.is_evictable(pod)).collect();
        if limited.is_empty() && self.measurement.is_none() {
            return Ok(Vec::new());
        }

        let mut measurement = self.measurement.take().unwrap_or_else(|| self.begin_measurement(&limited, Counted::ALL));
        let Some((spaces, next_due)) = measurement.result_unless_slow().await else {
            self.measurement = Some(measurement);
            return Ok(Vec::new());
        };
        self.limits_due = next_due;

        let mut uids = Vec::new();
        for candidate in self.candidates(&limited, spaces).await? {
            if let Some(why) = plan::excess(&candidate) {
                let layers = self.layers().await.unwrap_or_default();
                self.expect_deletion(candidate.pod.metadata.uid.as_deref().unwrap_or_default(), &layers);
                uids.extend(candidate.pod.metadata.uid.clone().filter(|uid| !self.evicted.contains_key(uid)));
                self.evict(candidate.pod, why, limits::EVICTION_GRACE, Cause::PodLimit);
            }
        }
        Ok(uids)
    }

    async fn reclaim(&mut self, short: Shortage) -> Result<(), RuntimeError> {
        let pods = self.pods.list();
        let there: Vec<&Pod> = pods.iter().map(|pod| &**pod).filter(|pod| self.is_evictable(pod)).collect();
        let spaces = match short.signal.resource() {
            Resource::Disk => self.begin_measurement(&there, self.counted).result().await.0,
            Resource::Memory | Resource::Pids => Spaces::new(),
        };
        let mut candidates = self.candidates(&there, spaces).await?;

        // A container that fills the disk often exits because of that.
        let counts_layers = short.signal.resource() == Resource::Disk && self.counted.layers;
        let layers = if counts_layers { self.layers().await? } else { Layers::default() };
        for candidate in &mut candidates {
            let uid = candidate.pod.metadata.uid.as_deref().unwrap_or_default();
            candidate.written = layers.bytes.get(uid).cloned().unwrap_or_default();
            candidate.pod_memory = self.context.cgroups.pod_memory(uid).await;
            candidate.processes = self.context.cgroups.pod_processes(uid).await.unwrap_or(0);
        }

        let chosen = match short.signal {
            Signal::Inodes | Signal::ImageInodes => plan::first_for_inodes(&candidates, &layers.inodes),
            signal => plan::first(&candidates, signal.resource()),
        };
        let Some(chosen) = chosen else {
            tracing::warn!(
                called = short.signal.called(),
                left = short.left,
                least = short.least,
                "an eviction threshold is crossed, but no pod can be evicted"
            );
            return Ok(());
        };

        // If this pod does not explain a new shortage, the runtime may not have measured the cause yet.
        if matches!(short.signal, Signal::Disk | Signal::ImageDisk)
            && chosen.taken(Resource::Disk) < short.least.saturating_sub(short.left)
            && self.short_since.is_some_and(|since| since.elapsed() < limits::LAYER_USAGE_AGE)
        {
            return Ok(());
        }
        if let Some(text) = plan::unexplained_shortage(&candidates, &short)
            && let Some(node) = self.context.nodes.get(&Key::cluster(self.context.node_name.clone()))
        {
            self.context.recorder.warning(reference(&*node), "EvictionInsufficient", text.to_owned());
        }
        self.evict(chosen.pod, plan::reason(chosen, &short), short.grace, Cause::Node);

        let uid = chosen.pod.metadata.uid.clone().unwrap_or_default();
        let time = Duration::from_secs(u64::try_from(short.grace).unwrap_or_default());
        self.expect_deletion(&uid, &layers);
        self.wait_for_release(&[uid], limits::EVICTION_WAIT + time).await;
        Ok(())
    }

    fn evict(&mut self, pod: &Pod, message: String, grace: i64, cause: Cause) {
        let (namespace, name) = (&pod.metadata.namespace, &pod.metadata.name);
        tracing::warn!(namespace, name, why = message, "evicting a pod");
        metrics::pod_evicted();
        let eviction = Eviction { reason: "Evicted", message, grace };
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        self.context.evictions.request_with_cause(&uid, eviction, cause);
        self.evicted.insert(uid, clock::now());
    }

    async fn layers(&self) -> Result<Layers, RuntimeError> {
        let mut layers = Layers::default();
        for stats in self.context.runtime.usage().await? {
            let (Some(attributes), Some(layer)) = (stats.attributes, stats.writable_layer) else { continue };
            let value_of = |label: &str| attributes.labels.get(label).cloned().unwrap_or_default();

            let of_pod = layers.bytes.entry(value_of(label::POD_UID)).or_default();
            let bytes = of_pod.entry(value_of(label::CONTAINER_NAME)).or_default();
            *bytes = bytes.saturating_add(layer.used_bytes.unwrap_or_default().value);

            let inodes = layers.inodes.entry(value_of(label::POD_UID)).or_default();
            *inodes = inodes.saturating_add(layer.inodes_used.unwrap_or_default().value);
        }
        Ok(layers)
    }

    fn begin_measurement(&self, pods: &[&Pod], counted: Counted) -> Measurement {
        let with_directories = pods.iter().filter_map(|&pod| {
            let dirs = PodDirs::new(&self.context.data_dir, pod.metadata.uid.as_deref()?)?;
            Some((pod.clone(), dirs, config::log_directory(&self.context.facts, pod)))
        });
        Measurement::begin(with_directories.collect(), counted)
    }

    /// Returns `pods` with their usage.
    async fn candidates<'p>(&self, pods: &[&'p Pod], mut spaces: Spaces) -> Result<Vec<Candidate<'p>>, RuntimeError> {
        let containers = self.context.usage.containers().await?;
        let mut candidates = Vec::new();
        for pod in pods {
            let uid = pod.metadata.uid.as_deref().unwrap_or_default();
            let own = || containers.iter().filter(|container| container.pod_uid == uid);
            let of = |amount: fn(&ContainerUsage) -> u64| own().map(|one| (one.name.clone(), amount(one))).collect();
            let space = spaces.remove(uid).unwrap_or_default();
            let (memory, written) = (of(|one| one.taken.working_set), of(|one| one.written));
            candidates.push(Candidate { pod, memory, written, space, pod_memory: None, processes: 0 });
        }
        Ok(candidates)
    }
}

/// Bytes of images to remove, if more than `high` percent of the disk are used.
fn surplus(left: u64, whole: u64, (high, low): (u8, u8)) -> u64 {
    let part = |percent: u8| u64::try_from(u128::from(whole) * u128::from(percent) / 100).unwrap_or(u64::MAX);
    let used = whole.saturating_sub(left);
    if high < 100 && used >= part(high) { used.saturating_sub(part(low)) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_go_from_one_mark_down_to_the_other() {
        for (left, want) in [(100, 0), (16, 0), (15, 5), (0, 20)] {
            assert_eq!(surplus(left, 100, (85, 80)), want, "{left}");
        }
        assert_eq!(surplus(0, 100, (100, 80)), 0);
        assert_eq!(surplus(0, 0, (85, 80)), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn eviction_starts_from_a_checkpoint_without_a_server() {
        let pods = SharedReflector::<Pod>::detached();
        let deadline = 2 * limits::EVICTION_INTERVAL;
        assert!(clock::timeout(deadline, wait_for_pod_list(&pods)).await.is_err());

        pods.seed(Vec::new());
        assert!(clock::timeout(deadline, wait_for_pod_list(&pods)).await.is_ok());
    }
}
