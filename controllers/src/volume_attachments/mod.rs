//! The attach/detach controller: attaches CSI volumes to the nodes of their pods, and detaches them when the pods are
//! gone. It writes VolumeAttachments, on which each driver's external attacher acts.
//!
//! [`plan`] makes the decisions.
//!
//! Invariants: a volume that a node has mounted is not detached unless the node is lost. A single-node volume is never
//! attached to a second node.

pub mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{AttachedVolume, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use pintle_base::clock;
use pintle_client::attachments::unique_name;
use pintle_client::object::reference;
use pintle_client::{Key, Recorder, SharedReflector};
use pintle_rules::claims::{self, claims_of};
use serde_json::json;

use self::plan::{Step, Users};
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, delete_same, is_already_exists};

/// Manages VolumeAttachments, with one key per PV.
pub struct Attachments {
    volumes: SharedReflector<PersistentVolume>,
    claims: SharedReflector<PersistentVolumeClaim>,
    pods: SharedReflector<Pod>,
    nodes: SharedReflector<Node>,
    drivers: SharedReflector<CSIDriver>,
    attachments: SharedReflector<VolumeAttachment>,
    recorder: Recorder,
}

fn volume_of(attachment: &VolumeAttachment) -> Option<Key> {
    attachment.spec.source.persistent_volume_name.as_deref().map(Key::cluster)
}

/// The node of a pod that may have its volumes mounted.
fn node_of(pod: &Pod) -> Option<&str> {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let node = pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())?;
    (!matches!(phase, Some("Succeeded" | "Failed"))).then_some(node)
}

impl Attachments {
    pub fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        Self {
            volumes: reflectors.of(),
            claims: reflectors.of(),
            pods: reflectors.of(),
            nodes: reflectors.of(),
            drivers: reflectors.of(),
            attachments: reflectors.of(),
            recorder: context.recorder("attachdetach-controller"),
        }
    }

    /// The pods that use a volume.
    fn pods(&self, volume: &PersistentVolume) -> Vec<Arc<Pod>> {
        let Some(claim) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return Vec::new() };
        let claim = Key::new(claim.namespace.clone().unwrap_or_default(), claim.name.clone().unwrap_or_default());
        let is_bound =
            self.claims.get(&claim).is_some_and(|claim| claims::volume_name(&claim) == volume.metadata.name.as_deref());
        if !is_bound {
            return Vec::new();
        }
        let mut pods = self.pods.in_namespace(&claim.namespace);
        pods.retain(|pod| node_of(pod).is_some() && claims_of(pod).contains_key(&claim));
        pods
    }

    fn is_attached(&self, driver: &str) -> bool {
        self.drivers.get(&Key::cluster(driver)).is_none_or(|driver| driver.spec.attach_required != Some(false))
    }

    fn record_event(&self, pods: &[Arc<Pod>], node: &str, message: &str) {
        for pod in pods.iter().filter(|pod| node_of(pod) == Some(node)) {
            self.recorder.warning(reference(&**pod), "FailedAttachVolume", message.to_owned());
        }
    }
}

impl Controller for Attachments {
    const NAME: &'static str = "attachdetach-controller";
    /// A write that keeps failing for one node must not postpone the recheck of the others.
    const RETRY_LONGEST: Duration = limits::ATTACHMENT_RECHECK;

    fn watch(&self, intake: &Intake) {
        intake.every(&self.volumes);
        intake.mapped(&self.attachments, volume_of);
        let claims = self.claims.clone();
        intake.mapped(&self.pods, move |pod| {
            let claims = claims_of(pod).into_keys().filter_map(|claim| claims.get(&claim));
            claims.filter_map(|claim| claims::volume_name(&claim).map(Key::cluster)).collect::<Vec<_>>()
        });
        intake.mapped(&self.claims, |claim| claims::volume_name(claim).map(Key::cluster));
        let volumes = self.volumes.clone();
        intake.mapped(&self.drivers, move |driver| {
            let of = |volume: &PersistentVolume| Some(volume.spec.as_ref()?.csi.as_ref()?.driver.clone());
            let own = volumes.list().into_iter().filter(|volume| of(volume) == driver.metadata.name);
            own.map(|volume| Key::of(&volume.metadata)).collect::<Vec<_>>()
        });
        let attachments = self.attachments.clone();
        intake.mapped(&self.nodes, move |node| {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            let here = attachments.list().into_iter().filter(|one| one.spec.node_name == name);
            here.filter_map(|one| volume_of(&one)).collect::<Vec<_>>()
        });
    }

    fn all(&self) -> Vec<Key> {
        let attached = self.attachments.list();
        let all: BTreeSet<Key> = attached.iter().filter_map(|one| volume_of(one)).chain(self.volumes.keys()).collect();
        all.into_iter().collect()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let volume = self.volumes.get(key);
        let source = volume.as_ref().and_then(|volume| volume.spec.as_ref()?.csi.as_ref());
        if volume.is_some() && source.is_none() {
            return Ok(Outcome::Done); // not a CSI volume
        }
        if volume.is_none() {
            let volumes: Api<PersistentVolume> = Api::all(lead.client.clone());
            if volumes.get_opt(&key.name).await.map_err(api(format!("read volume {key}")))?.is_some() {
                // Only the cache lacks the PV, so its pods are unknown.
                return Ok(Outcome::After(limits::ATTACHMENT_RECHECK));
            }
        }

        let pods = match (&volume, source) {
            (Some(volume), Some(source)) if self.is_attached(&source.driver) => self.pods(volume),
            _ => Vec::new(),
        };
        let mut users = Users::new();
        for pod in &pods {
            let name = pod.metadata.name.clone().unwrap_or_default();
            users.entry(node_of(pod).unwrap_or_default().to_owned()).or_default().push(name);
        }
        let mut attachments = self.attachments.list();
        attachments.retain(|one| volume_of(one).as_ref() == Some(key));
        let names = attachments.iter().map(|one| one.spec.node_name.as_str());
        let nodes: Vec<Arc<Node>> = names.filter_map(|name| self.nodes.get(&Key::cluster(name))).collect();
        let node = |name: &str| nodes.iter().find(|node| node.metadata.name.as_deref() == Some(name)).map(Arc::as_ref);
        let present: Vec<&VolumeAttachment> = attachments.iter().map(Arc::as_ref).collect();
        let steps = match &volume {
            Some(volume) => plan::plan(volume, &users, &present, node, clock::unix_seconds()),
            None => plan::plan_gone(&present, node, clock::unix_seconds()),
        };
        for failed in &attachments {
            let error = failed.status.as_ref().and_then(|status| status.attach_error.as_ref()?.message.as_ref());
            if let Some(error) = error.filter(|_| users.contains_key(&failed.spec.node_name)) {
                let message = format!("AttachVolume.Attach failed for volume \"{}\" : {error}", key.name);
                self.record_event(&pods, &failed.spec.node_name, &message);
            }
        }
        let stored: Api<VolumeAttachment> = Api::all(lead.client.clone());
        let mut waits = attachments.iter().any(|one| !users.contains_key(&one.spec.node_name));
        let mut result = Ok(());
        for step in steps {
            match step {
                Step::Attach { node, name } => {
                    let driver = source.map(|source| source.driver.as_str()).unwrap_or_default();
                    let attachment = attachment(name, node, driver, &key.name);
                    match stored.create(&PostParams::default(), &attachment).await {
                        Err(error) if !is_already_exists(&error) => {
                            result = result.and(Err(api(format!("have volume {key} attached"))(error)));
                        }
                        _ => (),
                    }
                }
                Step::Detach { name } => {
                    if let Some(attachment) = attachments.iter().find(|one| one.metadata.name.as_ref() == Some(&name)) {
                        let detached = detach(attachment, key, lead).await;
                        result = result.and(detached);
                    }
                }
                Step::Refuse { node, message } => {
                    self.record_event(&pods, &node, &message);
                    waits = true;
                }
            }
        }
        result?;

        // Requeue, because a node becomes lost by timeout and without an event.
        Ok(if waits { Outcome::After(limits::ATTACHMENT_RECHECK) } else { Outcome::Done })
    }
}

/// Deletes the attachment, unless the API shows a mount on its node that the cache did not.
async fn detach(attachment: &VolumeAttachment, volume: &Key, lead: &Lead) -> Result<(), ReconcileError> {
    let name = &attachment.spec.node_name;
    let nodes: Api<Node> = Api::all(lead.client.clone());
    let node = nodes.get_opt(name).await.map_err(api(format!("read node {name}")))?;
    if plan::keeps(node.as_ref(), attachment, clock::unix_seconds()) {
        return Ok(());
    }

    let stored: Api<VolumeAttachment> = Api::all(lead.client.clone());
    let deleted = delete_same(&stored, &attachment.metadata, DeleteParams::default()).await;
    deleted.map(drop).map_err(api(format!("have volume {volume} detached")))
}

fn attachment(name: String, node: String, driver: &str, volume: &str) -> VolumeAttachment {
    VolumeAttachment {
        metadata: ObjectMeta { name: Some(name), ..ObjectMeta::default() },
        spec: VolumeAttachmentSpec {
            attacher: driver.to_owned(),
            node_name: node,
            source: VolumeAttachmentSource {
                persistent_volume_name: Some(volume.to_owned()),
                ..VolumeAttachmentSource::default()
            },
        },
        status: None,
    }
}

/// Maintains each Node's `status.volumesAttached`, which kubelets wait for.
pub struct AttachedVolumes {
    volumes: SharedReflector<PersistentVolume>,
    nodes: SharedReflector<Node>,
    attachments: SharedReflector<VolumeAttachment>,
}

impl AttachedVolumes {
    pub fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        Self { volumes: reflectors.of(), nodes: reflectors.of(), attachments: reflectors.of() }
    }
}

impl Controller for AttachedVolumes {
    const NAME: &'static str = "attached-volumes";

    fn watch(&self, intake: &Intake) {
        intake.mapped(&self.attachments, |attachment| [Key::cluster(attachment.spec.node_name.clone())]);
    }

    fn all(&self) -> Vec<Key> {
        let nodes = self.nodes.list().into_iter();
        let named = nodes.filter(|node| node.status.as_ref().is_some_and(|status| status.volumes_attached.is_some()));
        let attached = self.attachments.list().into_iter().map(|one| Key::cluster(one.spec.node_name.clone()));
        let all: BTreeSet<Key> = named.map(|node| Key::of(&node.metadata)).chain(attached).collect();
        all.into_iter().collect()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(node) = self.nodes.get(key) else { return Ok(Outcome::Done) };
        let attached =
            self.attachments.list().into_iter().filter(|one| {
                one.spec.node_name == key.name && one.status.as_ref().is_some_and(|status| status.attached)
            });
        let volumes = attached.filter_map(|one| self.volumes.get(&volume_of(&one)?));
        let names = volumes.filter_map(|volume| {
            let source = volume.spec.as_ref()?.csi.as_ref()?;
            Some(unique_name(&source.driver, &source.volume_handle))
        });
        let names: BTreeSet<String> = names.collect();
        let known = node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten());
        if known.map(|volume: &AttachedVolume| &volume.name).eq(names.iter()) {
            return Ok(Outcome::Done);
        }
        let volumes: Vec<_> = names.iter().map(|name| json!({"name": name, "devicePath": ""})).collect();
        let change = json!({"metadata": {"uid": node.metadata.uid}, "status": {"volumesAttached": volumes}});
        let stored: Api<Node> = Api::all(lead.client.clone());
        let patched = stored.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(change)).await;
        patched.map(|_| Outcome::Done).map_err(api(format!("update the attached volumes of node {key}")))
    }
}

#[cfg(test)]
mod tests {
    use pintle_client::attachments::attachment_name;

    use super::*;
    use crate::runtime::fake_api::{self, FakeApi, Response, failure, not_found, ok};

    /// Counts the attempts to detach a PV from two nodes, which all fail. The caches lack the PV and the nodes.
    async fn detach_attempts(volume: Response, node: Response) -> usize {
        let controller = Attachments::new(&fake_api::context());
        for node in ["a", "b"] {
            controller.attachments.apply(attachment(
                attachment_name("csi", "disk", node),
                node.to_owned(),
                "csi",
                "pv",
            ));
        }
        let api = FakeApi::new(move |request, _| match request {
            "GET /api/v1/persistentvolumes/pv" => volume.clone(),
            "GET /api/v1/nodes/a" | "GET /api/v1/nodes/b" => node.clone(),
            _ => failure(403, "Forbidden"),
        });

        let result = controller.reconcile(&Key::cluster("pv"), &api.lead).await;
        let attempts = api.take_writes().len();
        assert_eq!(result.is_err(), attempts > 0);
        attempts
    }

    #[tokio::test]
    async fn cache_miss_detaches_nothing() {
        let mounted = (200, json!({"status": {"volumesInUse": [unique_name("csi", "disk")]}}));
        assert_eq!(detach_attempts(not_found("pv"), mounted).await, 0);
        assert_eq!(detach_attempts(ok(), ok()).await, 0);
    }

    #[tokio::test]
    async fn failed_detach_does_not_block_other_nodes() {
        assert_eq!(detach_attempts(not_found("pv"), ok()).await, 2);
    }
}
