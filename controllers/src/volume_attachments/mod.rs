//! The attach/detach controller: attaches volumes to the nodes of their pods, and detaches them when the pods are gone.
//!
//! One reconcile owns both a node's VolumeAttachments, on which CSI attachers act, and its `status.volumesAttached`,
//! which permits the kubelet to mount. [`plan`] makes the decisions.
//!
//! Invariants:
//! - A volume leaves `volumesAttached` before it is detached, in the version of the Node that was evaluated.
//! - A mounted volume is detached only from a node that is out of service, or not Ready after six minutes' wait.
//! - An attached volume counts as mounted if its Node was deleted before this leader saw it.
//! - A single-node disk is never attached to a second node, whichever PVs name it.

mod caches;
pub(crate) mod disk;
pub mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{AttachedVolume, Node, NodeStatus};
use k8s_openapi::api::storage::v1::{VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use pintle_base::liveness::LivenessClock;
use pintle_client::attachments::parse_unique_name;
use pintle_client::json::Lenient;
use pintle_client::object::reference;
use pintle_client::{Key, ObjectEvent, Recorder};
use serde_json::{Value, json};

use self::caches::Caches;
use self::plan::{Need, NodeVolumes};
pub use crate::compat::volume_attachments::AttachedVolumes;
use crate::limits;
use crate::node_lifecycle::countdowns::{Countdowns, Progress};
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, delete_same, is_already_exists, is_not_found,
    message,
};

const CHECKPOINT: &str = "pintle.io/detach-timers";

/// Attaches and detaches volumes, with one key per node.
pub struct Attachments {
    caches: Arc<Caches>,
    state: Arc<Mutex<State>>,
    /// How long each unneeded volume has stayed mounted.
    countdowns: Countdowns,
    recorder: Recorder,
}

#[derive(Default)]
struct State {
    /// The node that was granted each single-node disk, until the caches show that.
    reserved: BTreeMap<String, String>,
    /// The nodes that wait for another node's disk.
    waiting: BTreeSet<String>,
    /// The last `volumesInUse` of each node with attachments. Deleting a Node unmounts nothing.
    in_use: BTreeMap<String, Vec<String>>,
}

impl Controller for Attachments {
    const NAME: &'static str = "attachdetach-controller";
    /// A write that keeps failing for one volume must not postpone the recheck of the others.
    const RETRY_LONGEST: Duration = limits::ATTACHMENT_RECHECK;

    fn watch(&self, intake: &Intake) {
        self.caches.watch(intake);

        let state = Arc::clone(&self.state);
        let sink = intake.clone();
        let wake_waiting = move || {
            let waiting = std::mem::take(&mut state.lock().waiting);
            waiting.into_iter().for_each(|node| sink.add(Key::cluster(node)));
        };
        let wake = wake_waiting.clone();
        self.caches.attachments.on_event(move |event| {
            if event.is_deleted() {
                wake();
            }
        });
        self.caches.nodes.on_event(move |event| match event {
            ObjectEvent::Updated { old, new } if plan::listed(old) == plan::listed(new) => (),
            _ => wake_waiting(),
        });
    }

    fn all(&self) -> Vec<Key> {
        self.caches.nodes_with_volumes()
    }

    fn begin(&self) {
        *self.state.lock() = State::default();
        self.countdowns.clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let mut stored = self.caches.nodes.get(key);
        let mut volumes = stored.as_deref().map(|node| self.caches.volumes_of(node));
        // Only the API can prove that a volume is unmounted, or that its node is gone.
        if volumes.as_ref().is_none_or(|volumes| !volumes.unneeded.is_empty()) {
            stored = read_node(&key.name, lead).await?.map(Arc::new);
            volumes = None;
        }
        let exists = stored.is_some();
        let mut node = stored.unwrap_or_else(|| Arc::new(self.deleted_node(&key.name)));
        let volumes = volumes.unwrap_or_else(|| self.caches.volumes_of(&node));
        if exists || volumes.attachments.is_empty() {
            self.remember_mounts(&node, &volumes);
        }
        let holder = checkpoint_holder(&volumes);
        let held = holder.and_then(|holder| holder.annotations().get(CHECKPOINT));
        if !exists && let Some(checkpoint) = held {
            Arc::make_mut(&mut node).annotations_mut().insert(CHECKPOINT.to_owned(), checkpoint.clone());
        }

        let mut result = self.release_reservations(&key.name, &volumes, lead).await;
        let (detaching, progress) = self.plan_detaches(&node, &volumes);
        if exists {
            let mut granted = BTreeSet::new();
            result = result.and(self.attach(&node, &volumes, &mut granted, lead).await);
            self.write_report(&node, &volumes, volumes.report(&node, &granted, &detaching), lead).await?;
            result = result.and(self.countdowns.save(&node, &progress, lead).await);
        }

        // A Node that has registered again holds its own checkpoint.
        let checkpoint = if exists { held.map(|_| Value::Null) } else { progress.checkpoint.clone() };
        if let (Some(holder), Some(checkpoint)) = (holder, checkpoint) {
            result = result.and(write_checkpoint(holder, checkpoint, lead).await);
        }

        let attachments: Api<VolumeAttachment> = Api::all(lead.client.clone());
        for id in &detaching {
            if let Some(attachment) = volumes.attachments.get(id) {
                let deleted = delete_same(&attachments, &attachment.metadata, DeleteParams::default()).await;
                result = result.and(deleted.map(drop).map_err(api(format!("delete VolumeAttachment {id}"))));
            }
        }
        result?;

        // The end of a quarantine or of a reservation has no event.
        let waits = !volumes.uncertain.is_empty() || self.state.lock().waiting.contains(&key.name);
        let recheck = waits.then_some(limits::ATTACHMENT_RECHECK);
        Ok(progress.next.into_iter().chain(recheck).min().map_or(Outcome::Done, Outcome::After))
    }
}

impl Attachments {
    pub fn new(context: &Context) -> Self {
        Self {
            caches: Arc::new(Caches::new(&context.reflectors)),
            state: Arc::default(),
            countdowns: Countdowns::new(CHECKPOINT, LivenessClock::default()),
            recorder: context.recorder(Self::NAME),
        }
    }

    /// Measures the wait for an unmount with `liveness`.
    pub(crate) fn with_clock(self, liveness: LivenessClock) -> Self {
        Self { countdowns: Countdowns::new(CHECKPOINT, liveness), ..self }
    }

    /// Updates the node's `volumesAttached` without attaching or detaching anything.
    pub(crate) async fn report_only(&self, key: &Key, lead: &Lead) -> Result<(), ReconcileError> {
        let Some(node) = self.caches.nodes.get(key) else { return Ok(()) };
        let volumes = self.caches.volumes_of(&node);
        let entries = volumes.report(&node, &BTreeSet::new(), &BTreeSet::new());
        self.write_report(&node, &volumes, entries, lead).await
    }

    /// Stands in for a deleted Node: it is not Ready, and has the mounts that it last reported.
    fn deleted_node(&self, name: &str) -> Node {
        let volumes_in_use = self.state.lock().in_use.get(name).cloned();
        Node {
            metadata: ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() },
            spec: None,
            status: Some(NodeStatus { volumes_in_use, ..NodeStatus::default() }),
        }
    }

    fn remember_mounts(&self, node: &Node, volumes: &NodeVolumes) {
        let mut state = self.state.lock();
        if volumes.attachments.is_empty() {
            state.in_use.remove(&node.name_any());
        } else {
            let in_use = node.status.as_ref().and_then(|status| status.volumes_in_use.clone());
            state.in_use.insert(node.name_any(), in_use.unwrap_or_default());
        }
    }

    /// Returns the attachments to end now, and runs a timer for each unneeded one that is still mounted.
    fn plan_detaches(&self, node: &Node, volumes: &NodeVolumes) -> (BTreeSet<String>, Progress) {
        let name = node.name_any();
        let are_mounts_known = self.state.lock().in_use.contains_key(&name);
        let may_be_mounted =
            |id: &String| plan::is_mounted(node, &name, id) || (!are_mounts_known && volumes.is_attached(id));
        let (mounted, mut detaching): (BTreeSet<String>, BTreeSet<String>) =
            volumes.unneeded.iter().cloned().partition(may_be_mounted);
        let timers = mounted.iter().map(|id| (id.clone(), plan::FORCE_DETACH_AFTER)).collect();
        let progress = self.countdowns.update(node, &checkpoint_cause(node), timers);

        for id in mounted {
            if plan::forces_detach(node, progress.expired.contains(&id)) {
                tracing::warn!(attachment = %id, "detaching a volume that a lost node has not unmounted");
                detaching.insert(id);
            }
        }
        (detaching, progress)
    }

    /// Creates the missing VolumeAttachments, and adds the in-tree disks that the node may have to `granted`.
    async fn attach(
        &self,
        node: &Node,
        volumes: &NodeVolumes,
        granted: &mut BTreeSet<String>,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let name = node.name_any();
        let stored: Api<VolumeAttachment> = Api::all(lead.client.clone());
        let mut result = Ok(());
        for (id, need) in &volumes.needs {
            if let Some(attachment) = volumes.attachments.get(id) {
                let error =
                    attachment.status.as_ref().and_then(|status| status.attach_error.as_ref()?.message.as_ref());
                if let Some(error) = error {
                    self.record_failure(need, error);
                }
                continue;
            }
            // A CSI disk that has lost its VolumeAttachment leaves the list first.
            if volumes.uncertain.contains(id) || plan::is_listed(node, &need.disk) {
                continue;
            }
            if need.is_exclusive
                && let Err(holders) = self.reserve(&need.disk, &name)
            {
                self.record_waiting(need, &holders);
                continue;
            }

            let Some((driver, _)) = parse_unique_name(&need.disk) else {
                granted.insert(id.clone());
                continue;
            };
            match stored.create(&PostParams::default(), &attachment(id, &name, driver, &need.volume)).await {
                Err(error) if !is_already_exists(&error) => {
                    self.record_failure(need, &message(&error));
                    result = result.and(Err(api(format!("attach volume {}", need.volume))(error)));
                }
                _ => (),
            }
        }
        result
    }

    /// Reserves a single-node disk for `node`, or returns the other nodes that have it.
    fn reserve(&self, disk: &str, node: &str) -> Result<(), BTreeSet<String>> {
        let mut state = self.state.lock();
        let mut holders = self.caches.holders(disk);
        holders.extend(state.reserved.get(disk).cloned());
        holders.remove(node);

        if !holders.is_empty() {
            state.waiting.insert(node.to_owned());
            return Err(holders);
        }
        state.reserved.insert(disk.to_owned(), node.to_owned());
        Ok(())
    }

    /// Ends the node's reservations that the caches show as attachments, or that were never used and are not needed.
    async fn release_reservations(&self, node: &str, volumes: &NodeVolumes, lead: &Lead) -> Result<(), ReconcileError> {
        let reserved: Vec<String> = {
            let mut state = self.state.lock();
            state.waiting.remove(node);
            state.reserved.iter().filter(|(_, holder)| *holder == node).map(|(disk, _)| disk.clone()).collect()
        };

        for disk in reserved {
            let id = disk::attachment_id(&disk, node);
            // For a CSI disk, an entry in the cached Node may be left from an earlier attachment.
            let is_cached = self.caches.holders(&disk).contains(node)
                && (disk::is_in_tree(&disk) || volumes.attachments.contains_key(&id));
            let is_needed = volumes.needs.contains_key(&id);
            if is_cached || (!is_needed && !is_stored(&disk, node, lead).await?) {
                self.state.lock().reserved.remove(&disk);
            }
        }
        Ok(())
    }

    async fn write_report(
        &self,
        node: &Node,
        volumes: &NodeVolumes,
        entries: Vec<AttachedVolume>,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        if entries == plan::listed(node) {
            return Ok(());
        }

        // The version fails the write if the kubelet has reported a mount meanwhile.
        let metadata = json!({"resourceVersion": node.metadata.resource_version});
        let patch = Patch::Merge(json!({"metadata": metadata, "status": {"volumesAttached": entries}}));
        let nodes: Api<Lenient<Node>> = Api::all(lead.client.clone());
        let written = nodes.patch_status(&node.name_any(), &PatchParams::default(), &patch).await;
        written.map_err(api("update the attached volumes of a node"))?;

        for need in volumes.needs.values() {
            if !plan::is_listed(node, &need.disk) && entries.iter().any(|entry| entry.name == need.disk) {
                for pod in &need.pods {
                    let text = format!("AttachVolume.Attach succeeded for volume {:?} ", need.volume);
                    self.recorder.normal(reference(&**pod), "SuccessfulAttachVolume", text);
                }
            }
        }
        Ok(())
    }

    fn record_failure(&self, need: &Need, error: &str) {
        for pod in &need.pods {
            let text = format!("AttachVolume.Attach failed for volume {:?} : {error}", need.volume);
            self.recorder.warning(reference(&**pod), "FailedAttachVolume", text);
        }
    }

    fn record_waiting(&self, need: &Need, holders: &BTreeSet<String>) {
        let others = holders.iter().flat_map(|holder| self.caches.needs_of(holder).0.into_values());
        let users: Vec<_> = others.filter(|other| other.disk == need.disk).flat_map(|other| other.pods).collect();
        for pod in &need.pods {
            let text = plan::waiting_message(&need.volume, pod, &users);
            self.recorder.warning(reference(&**pod), "FailedAttachVolume", text);
        }
    }
}

/// Identifies the node's outage, so that a checkpoint whose removal was missed does not shorten the wait in a later one.
/// A Ready node can unmount and mount again without a transition, so there it identifies the last status report.
fn checkpoint_cause(node: &Node) -> String {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let ready = conditions.find(|condition| condition.type_ == "Ready");
    let changed = ready.and_then(|condition| match condition.status.as_str() {
        "True" => condition.last_heartbeat_time.as_ref(),
        _ => condition.last_transition_time.as_ref(),
    });
    changed.map(|time| time.0.to_string()).unwrap_or_default()
}

/// The VolumeAttachment that holds the checkpoint of the node's timers while the Node is deleted.
fn checkpoint_holder(volumes: &NodeVolumes) -> Option<&VolumeAttachment> {
    let annotated = volumes.attachments.values().find(|attachment| attachment.annotations().contains_key(CHECKPOINT));
    annotated.or_else(|| volumes.unneeded.iter().find_map(|id| volumes.attachments.get(id))).map(Arc::as_ref)
}

async fn write_checkpoint(holder: &VolumeAttachment, checkpoint: Value, lead: &Lead) -> Result<(), ReconcileError> {
    let patch = json!({"metadata": {"uid": holder.metadata.uid, "annotations": {CHECKPOINT: checkpoint}}});
    let stored: Api<VolumeAttachment> = Api::all(lead.client.clone());
    match stored.patch(&holder.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await {
        Err(error) if !is_not_found(&error) => Err(api(format!("write the annotation {CHECKPOINT}"))(error)),
        _ => Ok(()),
    }
}

async fn read_node(name: &str, lead: &Lead) -> Result<Option<Node>, ReconcileError> {
    let nodes: Api<Lenient<Node>> = Api::all(lead.client.clone());
    let found = nodes.get_opt(name).await.map_err(api(format!("read node {name}")))?;
    Ok(found.map(|Lenient(node)| node))
}

/// Whether the API has an attachment of `disk` to `node`.
async fn is_stored(disk: &str, node: &str, lead: &Lead) -> Result<bool, ReconcileError> {
    if disk::is_in_tree(disk) {
        return Ok(read_node(node, lead).await?.is_some_and(|node| plan::is_listed(&node, disk)));
    }

    let id = disk::attachment_id(disk, node);
    let stored: Api<VolumeAttachment> = Api::all(lead.client.clone());
    let found = stored.get_opt(&id).await.map_err(api(format!("read VolumeAttachment {id}")))?;
    Ok(found.is_some())
}

fn attachment(name: &str, node: &str, driver: &str, volume: &str) -> VolumeAttachment {
    VolumeAttachment {
        metadata: ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() },
        spec: VolumeAttachmentSpec {
            attacher: driver.to_owned(),
            node_name: node.to_owned(),
            source: VolumeAttachmentSource {
                persistent_volume_name: Some(volume.to_owned()),
                ..VolumeAttachmentSource::default()
            },
        },
        status: None,
    }
}
