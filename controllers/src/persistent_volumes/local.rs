//! The provisioner of the class `local`: directories on the node where the PVC's first pod runs, created and removed by
//! that node's agent.
//!
//! The agent is called through the API, under `nodes/NAME/proxy`, so it needs no permissions on volumes.
//!
//! Invariants: a PV is created after its directory and deleted after it. A directory is removed only if the PV's
//! reclaim policy says so and no PVC is bound to it, both as read from the API.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::Api;
use kube::api::{DeleteParams, PostParams, Preconditions};
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_client::nodes::has_kubelet;
use pintle_client::object::reference;
use pintle_client::{Key, Recorder, SharedReflector};
use pintle_rules::claims::{self, class_of_claim};
use serde_json::{Value, json};

use super::plan::{self, PendingEvent, VolumeStep, unfilled};
use super::{deleted, open, patch, patch_status, preconditions, read_claim, record};
use crate::limits;
use crate::node_lifecycle::plan::is_ready;
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, add_finalizer, api, is_already_exists, is_not_found,
    message, path_segment, remove_finalizer,
};

pub const PROVISIONER: &str = claims::LOCAL_PROVISIONER;
/// The finalizer of a PV whose directory still exists.
const FINALIZER: &str = "pintle.io/local-volume";
/// The annotation of a PV that was provisioned for a pod's ephemeral volume.
const EPHEMERAL: &str = "pintle.io/ephemeral";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// An operation on a volume's directory.
#[derive(Clone, Copy, Debug)]
enum DirectoryOperation<'a> {
    Make,
    /// Starts to copy this volume, or reports the progress. The response has a path once the copy is complete.
    Clone(&'a str),
    Remove,
}

/// Sends `operation` to the agent of `node`. The response to [`DirectoryOperation::Make`] has the directory's path.
async fn call_agent(
    lead: &Lead,
    node: &str,
    volume: &str,
    operation: DirectoryOperation<'_>,
) -> Result<Value, ReconcileError> {
    let (method, what, query) = match operation {
        DirectoryOperation::Make => (http::Method::PUT, "make", String::new()),
        // An agent of an earlier release refuses this method. With PUT, it would ignore the query.
        DirectoryOperation::Clone(source) => (http::Method::POST, "fill", format!("?{source}")),
        DirectoryOperation::Remove => (http::Method::DELETE, "remove", String::new()),
    };
    let what = format!("have node {node} {what} the directory of volume {volume}");
    let uri = format!("/api/v1/nodes/{}/proxy/volumes/{volume}{query}", path_segment(node));
    let request = http::Request::builder().method(method).uri(uri).body(Vec::new());
    let request = request.map_err(|error| ReconcileError::Invalid(format!("{what}: {error}")))?;
    match clock::timeout(limits::VOLUME_REQUEST_TIMEOUT, lead.client.request::<Value>(request)).await {
        Ok(result) => result.map_err(api(what)),
        Err(_) => Err(ReconcileError::Invalid(format!("{what}: it does not answer"))),
    }
}

/// Provisions local PVs for PVCs.
pub struct Provisioner {
    claims: SharedReflector<PersistentVolumeClaim>,
    volumes: SharedReflector<PersistentVolume>,
    classes: SharedReflector<StorageClass>,
    nodes: SharedReflector<Node>,
    /// The PVs that have a directory but could not be created, by their PVC and their name.
    unsaved: Mutex<BTreeMap<Key, BTreeMap<String, PersistentVolume>>>,
    recorder: Recorder,
}

impl Provisioner {
    pub fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        let (claims, classes, nodes) = (reflectors.of(), reflectors.of(), reflectors.of());
        Self {
            claims,
            volumes: reflectors.of(),
            classes,
            nodes,
            unsaved: Mutex::default(),
            recorder: context.recorder(PROVISIONER),
        }
    }

    /// The name and the node of the volume that `claim` is a clone of.
    fn source(&self, claim: &PersistentVolumeClaim) -> Result<Option<(String, String)>, String> {
        let Some(key) = claims::clone_source(claim) else { return Ok(None) };
        let source = self.claims.get(&key).filter(|source| claims::is_bound(source));
        let volume = source.as_ref().and_then(|source| self.volumes.get(&Key::cluster(claims::volume_name(source)?)));
        // A PVC can name any PV, so only the PV's own reference shows whose data it is.
        let volume = volume.filter(|volume| source.is_some_and(|source| claims::is_reserved_for(volume, &source)));
        let volume = volume.ok_or_else(|| format!("the PVC {:?} to clone does not exist or is not bound", key.name))?;
        let node = claims::local_node(&volume)
            .ok_or_else(|| format!("the PVC {:?} to clone has no local volume", key.name))?;
        let size = claims::size_of(&volume);
        if claims::request_of(claim) < size {
            return Err(format!("a clone must request at least the {size} of its source"));
        }
        Ok(Some((volume.metadata.name.clone().unwrap_or_default(), node.to_owned())))
    }

    async fn provision(&self, claim: &PersistentVolumeClaim, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let class_name = class_of_claim(claim);
        // The PVC's annotation is no proof: it may have been copied from a PVC of another class.
        let class = self.classes.get(&Key::cluster(class_name)).filter(|class| class.provisioner == PROVISIONER);
        let Some(class) = class else { return Ok(Outcome::Done) };

        let failed = |why: &str| {
            let text = format!("failed to provision volume with StorageClass {class_name:?}: {why}");
            record(&self.recorder, claim, PendingEvent::warning("ProvisioningFailed", text));
            Outcome::Done
        };
        let source = match self.source(claim) {
            Ok(source) => source,
            Err(why) => {
                failed(&why);
                return Ok(Outcome::After(limits::RETRY_AWAITED));
            }
        };
        // The binder assigns no such PVC to this provisioner, but an earlier release or a copied annotation may have.
        if let Some(event) = unfilled(claim).filter(|_| source.is_none()) {
            record(&self.recorder, claim, event);
            return Ok(Outcome::Done);
        }
        if let Some(why) = impossible(claim) {
            return Ok(failed(why));
        }
        let Some(selected) = claims::annotation(&claim.metadata, claims::SELECTED_NODE) else {
            return Ok(failed("a class of this provisioner needs volumeBindingMode: WaitForFirstConsumer"));
        };
        let Some(node) = self.nodes.get(&Key::cluster(selected)).filter(|node| is_ready(node)) else {
            return reschedule(claim, lead).await;
        };
        if has_kubelet(&node) {
            failed(&format!("node {selected} runs a kubelet, and only pintle's agent creates local volumes"));
            return reschedule(claim, lead).await;
        }
        let operation = match &source {
            None => DirectoryOperation::Make,
            Some((volume, node)) if node == selected => DirectoryOperation::Clone(volume),
            Some((_, node)) => {
                failed(&format!("a clone must be on node {node}, which has its source"));
                return reschedule(claim, lead).await;
            }
        };
        let name = format!("pvc-{}", claim.metadata.uid.as_deref().unwrap_or_default());
        let made = call_agent(lead, selected, &name, operation).await.inspect_err(|error| {
            failed(&error_message(error));
        })?;
        let Some(path) = made["path"].as_str() else {
            let text = format!("Node {selected} is copying the source volume");
            record(&self.recorder, claim, PendingEvent::normal("Provisioning", text));
            return Ok(Outcome::After(limits::CLONE_POLL));
        };
        let volume = volume(claim, &class, &node, &name, path);
        let volume = serde_json::from_value(volume).map_err(|error| ReconcileError::Invalid(error.to_string()))?;
        self.save(&Key::of(&claim.metadata), &name, volume, lead).await?;

        let text = format!("Successfully provisioned volume {name}");
        record(&self.recorder, claim, PendingEvent::normal("ProvisioningSucceeded", text));
        Ok(Outcome::Done)
    }

    /// Creates a PV for the PVC at `key`, and remembers it until that succeeds.
    async fn save(&self, key: &Key, name: &str, volume: PersistentVolume, lead: &Lead) -> Result<(), ReconcileError> {
        let stored: Api<PersistentVolume> = Api::all(lead.client.clone());
        match stored.create(&PostParams::default(), &volume).await {
            Err(error) if !is_already_exists(&error) => {
                self.unsaved.lock().entry(key.clone()).or_default().insert(name.to_owned(), volume);
                Err(api(format!("create volume {name}"))(error))
            }
            _ => {
                self.forget_unsaved(key, name);
                Ok(())
            }
        }
    }

    fn forget_unsaved(&self, key: &Key, name: &str) {
        let mut unsaved = self.unsaved.lock();
        let Some(volumes) = unsaved.get_mut(key) else { return };
        volumes.remove(name);
        if volumes.is_empty() {
            unsaved.remove(key);
        }
    }

    /// Creates the PVs that `claim` no longer waits for. They are then released, so that their directories are reclaimed.
    async fn save_abandoned(
        &self,
        key: &Key,
        claim: Option<&PersistentVolumeClaim>,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let unsaved = self.unsaved.lock().get(key).cloned().unwrap_or_default();
        let mut result = Ok(());
        for (name, volume) in unsaved {
            let owner = claim.filter(|claim| claims::is_reserved_for(&volume, claim));
            let is_awaited = owner.is_some_and(|owner| claims::volume_name(owner).is_none());
            if owner.and_then(claims::volume_name) == Some(name.as_str()) {
                // A write with an unknown outcome has stored it.
                self.forget_unsaved(key, &name);
            } else if !is_awaited {
                result = result.and(self.save(key, &name, volume, lead).await);
            }
        }
        result
    }
}

/// Has the scheduler choose the PVC's node again.
async fn reschedule(claim: &PersistentVolumeClaim, lead: &Lead) -> Result<Outcome, ReconcileError> {
    let mut metadata = preconditions(&claim.metadata);
    metadata["annotations"] = json!({claims::SELECTED_NODE: null});
    let (stored, change) = (super::claims_in(lead, claim), json!({"metadata": metadata}));
    patch(&stored, &claim.metadata, "clear the selected node of claim", change).await.map(|_| Outcome::Done)
}

/// The message of the server or the agent, without added context.
fn error_message(error: &ReconcileError) -> String {
    match error {
        ReconcileError::Api { source, .. } => message(source),
        other => other.to_string(),
    }
}

/// The reason why a directory on one node cannot satisfy the PVC, if any.
fn impossible(claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let spec = claim.spec.as_ref()?;
    let mut modes = spec.access_modes.iter().flatten();
    if modes.any(|mode| matches!(mode.as_str(), "ReadWriteMany" | "ReadOnlyMany")) {
        return Some("a local volume is used on one node: only ReadWriteOnce and ReadWriteOncePod are possible");
    }
    let selects = spec.selector.as_ref().is_some_and(|selector| {
        selector.match_labels.as_ref().is_some_and(|labels| !labels.is_empty())
            || selector.match_expressions.as_ref().is_some_and(|expressions| !expressions.is_empty())
    });
    if selects {
        return Some("a new local volume has no labels: a PVC with a selector needs an existing PersistentVolume");
    }
    if spec.volume_attributes_class_name.as_ref().is_some_and(|name| !name.is_empty()) {
        return Some("a local volume has no attributes: volumeAttributesClassName needs a CSI driver");
    }
    (spec.volume_mode.as_deref() == Some("Block")).then_some("a local volume is a directory, not a block device")
}

/// The object of a volume whose directory is at `path`.
fn volume(claim: &PersistentVolumeClaim, class: &StorageClass, node: &Node, name: &str, path: &str) -> Value {
    let node_name = node.metadata.name.as_deref().unwrap_or_default();
    let host = node.metadata.labels.as_ref().and_then(|labels| labels.get(HOSTNAME));
    let host = host.map_or(node_name, String::as_str);
    let spec = claim.spec.as_ref();
    let requests = spec.and_then(|spec| spec.resources.as_ref()).and_then(|resources| resources.requests.as_ref());

    let mut annotations = json!({claims::PROVISIONED_BY: PROVISIONER, claims::LOCAL_NODE: node_name});
    let mut owners = claim.metadata.owner_references.iter().flatten();
    if owners.any(|owner| owner.kind == "Pod" && owner.controller == Some(true)) {
        annotations[EPHEMERAL] = json!("true");
    }

    json!({
        "metadata": {"name": name, "finalizers": [FINALIZER], "annotations": annotations},
        "spec": {
            "capacity": {"storage": requests.and_then(|requests| requests.get("storage"))},
            "accessModes": spec.and_then(|spec| spec.access_modes.as_ref()),
            "volumeMode": "Filesystem", "storageClassName": class.metadata.name,
            "persistentVolumeReclaimPolicy": class.reclaim_policy.as_deref().unwrap_or("Delete"),
            "local": {"path": path}, "mountOptions": class.mount_options, "claimRef": reference(claim),
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [
                {"key": HOSTNAME, "operator": "In", "values": [host]},
            ]}]}},
        },
    })
}

impl Controller for Provisioner {
    const NAME: &'static str = "local-volume-provisioner";
    const RETRY_LONGEST: Duration = limits::RETRY_AWAITED;

    fn watch(&self, intake: &Intake) {
        intake.every(&self.claims);
        let claims = self.claims.clone();
        intake.mapped(&self.classes, move |class| {
            open(&claims, |claim| Some(class_of_claim(claim)) == class.metadata.name.as_deref())
        });
    }

    fn all(&self) -> Vec<Key> {
        self.claims.keys()
    }

    fn begin(&self) {
        // Under another leader, such a PV may have been created, used and retained.
        self.unsaved.lock().clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let claim = self.claims.get(key).filter(|claim| {
            claims::annotation(&claim.metadata, claims::PROVISIONER[0]) == Some(PROVISIONER)
                && claim.metadata.deletion_timestamp.is_none()
        });
        let saved = self.save_abandoned(key, claim.as_deref(), lead).await;

        let outcome = match claim {
            Some(claim) if claims::is_bound(&claim) => grow(&claim, lead).await.map(|()| Outcome::Done),
            Some(claim) if claims::volume_name(&claim).is_none() => self.provision(&claim, lead).await,
            _ => Ok(Outcome::Done),
        };
        saved.and(outcome)
    }
}

/// Expands a PVC. A directory has no size, so the larger capacity is granted at once.
async fn grow(claim: &PersistentVolumeClaim, lead: &Lead) -> Result<(), ReconcileError> {
    let wanted = claims::request_of(claim);
    let has = claim.status.as_ref().and_then(|status| status.capacity.as_ref()?.get("storage")?.0.parse().ok());
    let (Some(has), Some(name)) = (has, claims::volume_name(claim)) else { return Ok(()) };
    if wanted <= has {
        return Ok(());
    }
    let volumes: Api<PersistentVolume> = Api::all(lead.client.clone());
    let Some(volume) = volumes.get_opt(name).await.map_err(api(format!("read volume {name}")))? else { return Ok(()) };
    if claims::local_node(&volume).is_none() || !claims::is_reserved_for(&volume, claim) {
        return Ok(());
    }

    let capacity = json!({"storage": wanted.to_string()});
    if claims::size_of(&volume) < wanted {
        let change = json!({"metadata": preconditions(&volume.metadata), "spec": {"capacity": capacity}});
        patch(&volumes, &volume.metadata, "grow volume", change).await?;
    }
    patch_status(&super::claims_in(lead, claim), &claim.metadata, json!({"capacity": capacity})).await
}

/// Deletes released local PVs and their directories.
pub struct Remover {
    claims: SharedReflector<PersistentVolumeClaim>,
    volumes: SharedReflector<PersistentVolume>,
    /// How long agents keep the directories for a restore.
    retention: Duration,
    recorder: Recorder,
}

impl Remover {
    pub fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        Self {
            claims: reflectors.of(),
            volumes: reflectors.of(),
            retention: Duration::ZERO,
            recorder: context.recorder(PROVISIONER),
        }
    }

    pub(crate) fn with_retention(self, retention: Duration) -> Self {
        Self { retention, ..self }
    }

    /// A PVC that is bound to the PV `name`, whatever the PV's `claimRef` says.
    fn bound_claim(&self, name: &str) -> Option<Key> {
        let all = self.claims.list();
        let claim = all.iter().find(|claim| claims::is_bound(claim) && claims::volume_name(claim) == Some(name))?;
        Some(Key::of(&claim.metadata))
    }

    async fn remove_directory(&self, volume: &PersistentVolume, name: &str, lead: &Lead) -> Result<(), ReconcileError> {
        let node = claims::annotation(&volume.metadata, claims::LOCAL_NODE).unwrap_or_default();
        let nodes: Api<Node> = Api::all(lead.client.clone());
        // With its node the directory is gone, too.
        if node.is_empty() || nodes.get_metadata_opt(node).await.map_err(api(format!("read node {node}")))?.is_none() {
            return Ok(());
        }

        let removal = async {
            if !self.retention.is_zero() {
                deleted::keep(lead, node, volume, retention_of(volume, self.retention)).await?;
            }
            // This finds a directory only if the agent has not kept it.
            call_agent(lead, node, name, DirectoryOperation::Remove).await.map(drop)
        };
        removal.await.inspect_err(|error| {
            record(&self.recorder, volume, PendingEvent::warning("VolumeFailedDelete", error_message(error)));
        })
    }
}

/// Agents discard the volumes that expire first, so the ephemeral ones of many short pods push out no other.
fn retention_of(volume: &PersistentVolume, configured: Duration) -> Duration {
    match claims::annotation(&volume.metadata, EPHEMERAL) {
        Some(_) => configured.min(limits::EPHEMERAL_VOLUME_RETENTION),
        None => configured,
    }
}

/// The phase that the PV should have, according to the API. Returns `None` if the cached PV is outdated.
///
/// The stored phase is no proof: it still says `Released` right after an administrator has bound the PV to a new PVC.
async fn confirmed_step(volume: &PersistentVolume, lead: &Lead) -> Result<Option<VolumeStep>, ReconcileError> {
    let claim = read_claim(volume, lead).await?;

    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let stored: Api<PersistentVolume> = Api::all(lead.client.clone());
    let live = stored.get_opt(name).await.map_err(api(format!("read volume {name}")))?;
    let is_current = live.is_some_and(|live| live.metadata.resource_version == volume.metadata.resource_version);
    Ok(is_current.then(|| plan::volume(volume, claim.as_ref())))
}

/// Deletes the PV if it is still released, and unchanged.
async fn delete_released(volume: &PersistentVolume, lead: &Lead) -> Result<Outcome, ReconcileError> {
    if !matches!(confirmed_step(volume, lead).await?, Some(VolumeStep::Phase("Released", _))) {
        return Ok(Outcome::After(limits::RETRY_AWAITED));
    }

    let meta = &volume.metadata;
    let name = meta.name.as_deref().unwrap_or_default();
    let unchanged = Preconditions { uid: meta.uid.clone(), resource_version: meta.resource_version.clone() };
    let stored: Api<PersistentVolume> = Api::all(lead.client.clone());
    match stored.delete(name, &DeleteParams { preconditions: Some(unchanged), ..DeleteParams::default() }).await {
        Err(error) if !is_not_found(&error) => Err(api(format!("delete volume {name}"))(error)),
        _ => Ok(Outcome::Done),
    }
}

impl Controller for Remover {
    const NAME: &'static str = "local-volume-remover";
    const RETRY_LONGEST: Duration = limits::RETRY_AWAITED;

    fn watch(&self, intake: &Intake) {
        intake.every(&self.volumes);
    }

    fn all(&self) -> Vec<Key> {
        self.volumes.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let is_ours = |volume: &PersistentVolume| {
            claims::annotation(&volume.metadata, claims::PROVISIONED_BY) == Some(PROVISIONER)
        };
        let Some(volume) = self.volumes.get(key).filter(|volume| is_ours(volume)) else { return Ok(Outcome::Done) };
        let stored: Api<PersistentVolume> = Api::all(lead.client.clone());
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
        let is_held = volume.metadata.finalizers.iter().flatten().any(|name| name == FINALIZER);
        let is_for_once =
            volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()) == Some("Delete");
        if volume.metadata.deletion_timestamp.is_none() {
            match phase {
                "Released" if is_for_once && is_held => return delete_released(&volume, lead).await,
                "Released" if is_for_once => add_finalizer(stored, &*volume, FINALIZER).await?,
                _ => (),
            }
            return Ok(Outcome::Done);
        }
        if !is_held || phase == "Bound" {
            return Ok(Outcome::Done);
        }
        if is_for_once {
            match confirmed_step(&volume, lead).await? {
                None | Some(VolumeStep::Phase("Bound", _)) => return Ok(Outcome::After(limits::RETRY_AWAITED)),
                Some(VolumeStep::Phase("Released", _)) => (),
                // A PV whose `claimRef` was cleared is Available until the binder restores it, while pods still use it.
                Some(_) => {
                    if let Some(claim) = self.bound_claim(&key.name) {
                        let text = format!("the volume is still bound to PVC {claim}");
                        record(&self.recorder, &*volume, PendingEvent::warning("VolumeFailedDelete", text));
                        return Ok(Outcome::After(limits::RETRY_AWAITED));
                    }
                }
            }
            self.remove_directory(&volume, &key.name, lead).await?;
        }
        remove_finalizer(stored, &*volume, FINALIZER).await.map(|()| Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(modes: &[&str], volume_mode: &str) -> PersistentVolumeClaim {
        let spec =
            json!({"accessModes": modes, "volumeMode": volume_mode, "resources": {"requests": {"storage": "5Gi"}}});
        let claim = json!({"metadata": {"namespace": "a", "name": "data", "uid": "u"}, "spec": spec});
        serde_json::from_value(claim).expect("a claim")
    }

    #[test]
    fn only_single_node_filesystem_pvcs_are_provisioned() {
        assert_eq!(impossible(&claim(&["ReadWriteOnce"], "Filesystem")), None);
        assert_eq!(impossible(&claim(&["ReadWriteOncePod"], "Filesystem")), None);
        assert!(impossible(&claim(&["ReadWriteOnce", "ReadWriteMany"], "Filesystem")).is_some());
        assert!(impossible(&claim(&["ReadWriteOnce"], "Block")).is_some());
    }

    #[test]
    fn volume_has_affinity_to_the_node_of_its_directory() {
        let node = json!({"metadata": {"name": "w1", "labels": {HOSTNAME: "host-1"}}});
        let node: Node = serde_json::from_value(node).expect("a node");
        let class = StorageClass { provisioner: PROVISIONER.to_owned(), ..StorageClass::default() };
        let made = volume(&claim(&["ReadWriteOnce"], "Filesystem"), &class, &node, "pvc-u", "/data/pvc-u");
        let made: PersistentVolume = serde_json::from_value(made).expect("a volume");
        let labels = |host: &str| [(HOSTNAME.to_owned(), host.to_owned())].into();
        let reaches = |host| claims::reaches(&made, claims::NodeLabels { name: "any", labels: &labels(host) });
        assert!(reaches("host-1") && !reaches("w1"));
        assert!(claims::is_reserved_for(&made, &claim(&["ReadWriteOnce"], "Filesystem")));
        assert_eq!(claims::size_of(&made).to_string(), "5Gi");
    }

    #[test]
    fn ephemeral_volume_is_kept_for_a_shorter_time() {
        let day = Duration::from_secs(86_400);
        let retention = |owner: &str| {
            let owners = json!([{"apiVersion": "v1", "kind": owner, "name": "o", "uid": "1", "controller": true}]);
            let mut claim = claim(&["ReadWriteOnce"], "Filesystem");
            claim.metadata.owner_references = serde_json::from_value(owners).expect("owners");
            let made = volume(&claim, &StorageClass::default(), &Node::default(), "pvc-u", "/data/pvc-u");
            retention_of(&serde_json::from_value(made).expect("a volume"), day)
        };
        assert_eq!(retention("Pod"), limits::EPHEMERAL_VOLUME_RETENTION);
        assert_eq!(retention("StatefulSet"), day);
    }

    #[test]
    fn pvc_selector_and_attributes_class_are_not_ignored() {
        let is_refused =
            |spec: Value| impossible(&serde_json::from_value(json!({"spec": spec})).expect("a claim")).is_some();
        assert!(is_refused(json!({"selector": {"matchLabels": {"disk": "fast"}}})));
        assert!(is_refused(json!({"selector": {"matchExpressions": [{"key": "disk", "operator": "Exists"}]}})));
        assert!(is_refused(json!({"volumeAttributesClassName": "fast"})));
        assert!(!is_refused(json!({"selector": {}, "volumeAttributesClassName": ""})));
    }

    #[test]
    fn volume_inherits_reclaim_policy_and_mount_options_from_storage_class() {
        let class = json!({"provisioner": PROVISIONER, "reclaimPolicy": "Retain", "mountOptions": ["noexec"]});
        let class: StorageClass = serde_json::from_value(class).expect("a class");
        let made = volume(&claim(&["ReadWriteOnce"], "Filesystem"), &class, &Node::default(), "pvc-u", "/data/pvc-u");
        assert_eq!(made["spec"]["persistentVolumeReclaimPolicy"], "Retain");
        assert_eq!(made["spec"]["mountOptions"], json!(["noexec"]));
    }
}
