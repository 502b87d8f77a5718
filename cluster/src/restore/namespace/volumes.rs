//! Finds the data of a restored PVC, and binds the PVC to it again.
//!
//! The order is: the directory of a local volume, the PVC, the PersistentVolume. So no PVC waits for data that is gone,
//! and no volume is ever open to another PVC of the same name.
//!
//! Invariants: a PVC gets only the volume that was bound to it, by UID. Data counts as gone only on proof.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use http::Method;
use jiff::Timestamp;
use pintle_base::clock::{self, Instant};
use pintle_common::admin_client::segment;
use serde_json::{Value, json};

use super::api::Api;
use super::marker::MANAGER;
use super::plan::{self, Old, is_terminating, items, text};
use crate::limits;

const VOLUMES: &str = "/api/v1/persistentvolumes";

/// Where the data of a PVC is.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Data {
    /// The PVC had no volume, or has the same one.
    InPlace,
    /// In a PersistentVolume that still exists.
    Retained { name: String },
    /// In a directory on `node`. `volume` is the PersistentVolume as it was.
    OnNode { node: String, volume: Value },
    /// The PVC exists with another volume.
    Replaced,
    /// With the reason.
    Gone(String),
}

/// Finds the data of `claim`, which is `live` now. Waits until `deadline` for a volume that is being deleted.
pub(super) async fn find(
    api: &Api<'_>,
    claim: &Old,
    live: Option<&Value>,
    old_volumes: &BTreeMap<String, Value>,
    deadline: Instant,
) -> Result<Data> {
    let name = text(&claim.object["spec"]["volumeName"]);
    let old_volume = old_volumes.get(name);
    if !needs_volume(claim, live, old_volume) {
        return Ok(Data::InPlace);
    }

    let data = loop {
        let live_volume = api.get(&volume_path(name)).await?;
        if let Some(data) = decide(claim, live, old_volume, live_volume.as_ref()) {
            break data;
        }
        ensure!(
            clock::now() < deadline,
            "its volume {name} is still being deleted; check that the volume's node is Ready, and try again"
        );
        clock::sleep(limits::RESTORE_POLL).await;
    };

    if let Data::OnNode { node, volume } = &data
        && let Some(reason) = missing_on_node(api, node, volume).await?
    {
        return Ok(Data::Gone(reason));
    }
    Ok(data)
}

/// Whether the PVC had a volume, and has been deleted since.
fn needs_volume(claim: &Old, live: Option<&Value>, old_volume: Option<&Value>) -> bool {
    if claim.object["spec"]["volumeName"].is_null() || live.is_some_and(|live| plan::uid(live) == claim.uid()) {
        return false;
    }
    // A PVC can name any volume, so only the volume's own reference shows whose data it is.
    match old_volume {
        Some(volume) => volume["spec"]["claimRef"]["uid"] == claim.uid(),
        None => claim.object["status"]["phase"] == "Bound",
    }
}

/// Returns `None` while the PersistentVolume is being deleted.
fn decide(claim: &Old, live: Option<&Value>, old_volume: Option<&Value>, live_volume: Option<&Value>) -> Option<Data> {
    let name = text(&claim.object["spec"]["volumeName"]);
    if live.is_some_and(|live| live["spec"]["volumeName"] != name) {
        return Some(Data::Replaced);
    }

    let Some(volume) = live_volume else {
        return Some(match old_volume.and_then(|volume| Some((local_node(volume)?, volume))) {
            Some((node, volume)) => Data::OnNode { node: node.to_owned(), volume: volume.clone() },
            None => Data::Gone(format!("the PersistentVolume {name} was deleted")),
        });
    };

    let holder = &volume["spec"]["claimRef"];
    let metadata = &claim.object["metadata"];
    if live.is_some_and(|live| holder["uid"] == plan::uid(live)) {
        return Some(Data::InPlace);
    }
    if !holder.is_null() && (holder["namespace"] != metadata["namespace"] || holder["name"] != metadata["name"]) {
        let other = format!("{}/{}", text(&holder["namespace"]), text(&holder["name"]));
        return Some(Data::Gone(format!("the PersistentVolume {name} now belongs to the PVC {other}")));
    }

    let is_released = !text(&holder["uid"]).is_empty();
    let is_reclaimed = is_released && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete";
    if is_reclaimed && local_node(volume).is_none() {
        return Some(Data::Gone(format!("the PersistentVolume {name} is released, and has the reclaim policy Delete")));
    }
    if is_reclaimed || is_terminating(volume) {
        return None;
    }
    Some(Data::Retained { name: name.to_owned() })
}

fn local_node(volume: &Value) -> Option<&str> {
    let annotations = &volume["metadata"]["annotations"];
    if annotations["pv.kubernetes.io/provisioned-by"] != "pintle.io/local" {
        return None;
    }
    annotations["pintle.io/node"].as_str()
}

/// The reason why the directory of the local `volume` cannot be had from `node`, if there is one.
async fn missing_on_node(api: &Api<'_>, node: &str, volume: &Value) -> Result<Option<String>> {
    let Some(live) = api.get(&format!("/api/v1/nodes/{}", segment(node))).await? else {
        return Ok(Some(format!("its node {node} has left the cluster")));
    };
    let is_ready = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
    ensure!(
        items(&live["status"]["conditions"]).iter().any(is_ready),
        "its node {node} is not Ready; bring it back, or delete the Node if it is lost"
    );

    let response = api.get(&directory_path(node, volume)).await;
    let response = response.with_context(|| format!("ask node {node} for its volume"))?;
    let Some(response) = response else {
        return Ok(Some(format!("the agent of node {node} runs an older release, which keeps no deleted volumes")));
    };

    match text(&response["state"]) {
        "kept" if is_older(volume, &response["deleted"]) => Ok(None),
        "kept" => Ok(Some(format!("node {node} has kept only an earlier volume of that name"))),
        "absent" => Ok(Some(format!("node {node} has not kept the deleted volume, or has discarded it"))),
        // An administrator may have given a retained directory to a PersistentVolume of another name.
        "present" => {
            let path = &volume["spec"]["local"]["path"];
            let has_directory = |other: &Value| {
                let is_same = other["spec"]["local"]["path"] == *path || other["spec"]["hostPath"]["path"] == *path;
                is_same.then(|| text(&other["metadata"]["name"]).to_owned())
            };
            let other = api.coordinator.list(VOLUMES, "", has_directory).await?.into_iter().flatten().next();
            Ok(other.map(|other| format!("its directory now belongs to the PersistentVolume {other}")))
        }
        other => bail!("node {node} reports the unknown state {other:?} for the volume"),
    }
}

/// Whether `volume` was created before `deleted`, in Unix seconds. A later one has merely taken the name.
fn is_older(volume: &Value, deleted: &Value) -> bool {
    let created = text(&volume["metadata"]["creationTimestamp"]).parse::<Timestamp>().ok();
    created.zip(deleted.as_i64()).is_some_and(|(created, deleted)| created.as_second() < deleted)
}

impl Data {
    /// Puts the directory of a local volume back in place. Returns when it was deleted, if it was among the kept ones.
    pub async fn recover(&mut self, api: &Api<'_>) -> Result<Option<i64>> {
        let Self::OnNode { node, volume } = self else { return Ok(None) };

        let before = api.get(&directory_path(node, volume)).await;
        let before = before.with_context(|| format!("ask node {node} for its volume"))?.unwrap_or_default();

        let response = api.call(Method::POST, &directory_path(node, volume), &Value::Null).await;
        let response = response.with_context(|| format!("recover its volume on node {node}"))?;
        ensure!(response["state"] == "present", "node {node} has just discarded its volume");

        // The agent's data directory may have moved.
        if let Some(path) = response.get("path") {
            volume["spec"]["local"]["path"] = path.clone();
        }
        Ok(before["deleted"].as_i64())
    }

    /// Undoes [`Self::recover`], unless the PersistentVolume exists. Without one, nothing would ever free the directory.
    pub async fn set_aside(&self, api: &Api<'_>, deleted: i64) -> Result<()> {
        let Self::OnNode { node, volume } = self else { return Ok(()) };
        if api.get(&volume_path(text(&volume["metadata"]["name"]))).await?.is_some() {
            return Ok(());
        }

        let seconds = api.coordinator.parts.backups.settings.history.max(limits::RESTORE_PAUSE).as_secs();

        let path = format!("{}?deleted={deleted}&seconds={seconds}", directory_path(node, volume));
        api.call(Method::PUT, &path, &Value::Null).await?;
        Ok(())
    }

    /// Reserves the volume for the live PVC `claim`. The PV controller completes the binding.
    pub async fn bind(&self, api: &Api<'_>, claim: &Value) -> Result<()> {
        let metadata = &claim["metadata"];
        let reference = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "namespace": metadata["namespace"], "name": metadata["name"], "uid": metadata["uid"],
        });

        match self {
            Self::Retained { name } => reserve(api, name, reference).await,
            Self::OnNode { volume, .. } => {
                let old = Old { resource: "persistentvolumes".to_owned(), object: volume.clone() };
                let mut body = old.body();
                body["spec"]["claimRef"] = reference.clone();
                match api.create(VOLUMES, MANAGER, &body).await {
                    Err(status) if status.code == 409 => reserve(api, old.name(), reference).await,
                    created => created.map(drop).context("create its PersistentVolume"),
                }
            }
            Self::InPlace | Self::Replaced | Self::Gone(_) => Ok(()),
        }
    }
}

/// Points the PersistentVolume at the PVC in `reference`, unless another PVC has taken it since the survey.
async fn reserve(api: &Api<'_>, name: &str, mut reference: Value) -> Result<()> {
    let path = volume_path(name);
    reference["resourceVersion"] = Value::Null;

    for _ in 0..limits::RESTORE_CONFLICT_RETRIES {
        let volume = api.get(&path).await?.with_context(|| format!("its PersistentVolume {name} has been deleted"))?;
        let holder = &volume["spec"]["claimRef"];
        let is_own = holder["namespace"] == reference["namespace"] && holder["name"] == reference["name"];
        ensure!(holder.is_null() || is_own, "its PersistentVolume {name} now belongs to another PVC");

        let unchanged = json!({"resourceVersion": volume["metadata"]["resourceVersion"]});
        match api.patch(&path, MANAGER, &json!({"metadata": unchanged, "spec": {"claimRef": reference}})).await {
            Err(status) if status.code == 409 => (),
            patched => return patched.map(drop).with_context(|| format!("bind its PersistentVolume {name}")),
        }
    }
    bail!("its PersistentVolume {name} keeps changing")
}

fn volume_path(name: &str) -> String {
    format!("{VOLUMES}/{}", segment(name))
}

fn directory_path(node: &str, volume: &Value) -> String {
    // The agent does not decode its part of the path. A PersistentVolume's name is a DNS subdomain, so that is safe.
    format!("/api/v1/nodes/{}/proxy/deleted-volumes/{}", segment(node), text(&volume["metadata"]["name"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(uid: &str, volume: &str) -> Value {
        json!({"metadata": {"namespace": "shop", "name": "data", "uid": uid}, "spec": {"volumeName": volume}})
    }

    fn old_claim() -> Old {
        Old { resource: "persistentvolumeclaims".to_owned(), object: claim("old", "pv") }
    }

    /// A PersistentVolume for the PVC `shop/NAME` with `uid`.
    fn volume(provisioner: &str, policy: &str, name: &str, uid: &str) -> Value {
        let annotations = json!({"pv.kubernetes.io/provisioned-by": provisioner, "pintle.io/node": "w1"});
        let holder = json!({"namespace": "shop", "name": name, "uid": uid});
        json!({"metadata": {"annotations": annotations}, "spec": {"persistentVolumeReclaimPolicy": policy, "claimRef": holder}})
    }

    fn check(live: Option<Value>, old_volume: &Value, live_volume: Option<&Value>) -> &'static str {
        match decide(&old_claim(), live.as_ref(), Some(old_volume), live_volume) {
            None => "wait",
            Some(Data::InPlace) => "in place",
            Some(Data::Retained { .. }) => "retained",
            Some(Data::OnNode { .. }) => "on node",
            Some(Data::Replaced) => "replaced",
            Some(Data::Gone(_)) => "gone",
        }
    }

    #[test]
    fn pvc_that_only_named_a_volume_does_not_get_it() {
        assert!(needs_volume(&old_claim(), None, Some(&volume("csi", "Delete", "data", "old"))));
        assert!(!needs_volume(&old_claim(), None, Some(&volume("csi", "Delete", "data", "another"))));
        assert!(!needs_volume(&old_claim(), None, None));
    }

    #[test]
    fn data_is_gone_unless_its_volume_is_retained_or_local() {
        let local = volume("pintle.io/local", "Delete", "data", "old");
        let deleted = volume("csi", "Delete", "data", "old");
        let retained = volume("csi", "Retain", "data", "old");

        assert_eq!(check(None, &local, None), "on node");
        assert_eq!(check(None, &local, Some(&local)), "wait");
        assert_eq!(check(None, &deleted, None), "gone");
        assert_eq!(check(None, &deleted, Some(&deleted)), "gone");
        assert_eq!(check(None, &retained, Some(&retained)), "retained");
        assert_eq!(check(None, &retained, Some(&volume("csi", "Retain", "other", "x"))), "gone");
        assert_eq!(check(Some(claim("new", "another")), &local, None), "replaced");
    }

    #[test]
    fn interrupted_binding_is_continued() {
        let local = volume("pintle.io/local", "Delete", "data", "old");
        let retained = volume("csi", "Retain", "data", "old");
        let bound = volume("pintle.io/local", "Delete", "data", "new");

        assert_eq!(check(Some(claim("new", "pv")), &local, None), "on node");
        assert_eq!(check(Some(claim("new", "pv")), &retained, Some(&retained)), "retained");
        assert_eq!(check(Some(claim("new", "pv")), &local, Some(&bound)), "in place");
    }
}
