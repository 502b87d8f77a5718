//! Sets up a pod's CSI volumes: gathers the mount parameters and calls the driver.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod, Volume};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::Api;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::Key;
use pintle_client::attachments::{attachment_name, unique_name};
use pintle_rules::claims::{claim_of, size_of};
use tokio_util::sync::CancellationToken;

use super::references::{Loaded, SECRET_AGE};
use super::slow::warn_if_slow;
use super::{Context, expansion};
use crate::csi::driver::MountParams;
use crate::csi::mounting::Ownership;
use crate::csi::source::{Policy, SecretName, Source, pod_info};
use crate::evictions::Eviction;
use crate::volumes::payload::TokenSpec;
use crate::volumes::{PodDirs, Stage, group_of, is_mounted};
use crate::{blocking, limits};

/// Why a pod has to wait for its volumes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unready {
    /// Another component is still working; this is not an error.
    #[error("{0}")]
    Awaited(String),
    #[error("{0}")]
    Failed(String),
}

impl From<String> for Unready {
    fn from(text: String) -> Self {
        Self::Failed(text)
    }
}

/// Returns the volume's CSI source, or `None` if the agent mounts it itself.
///
/// # Errors
/// A message for users if the volume's PVC is missing or unbound.
pub fn source(pod: &Pod, volume: &Volume, loaded: &Loaded) -> Result<Option<Source>, String> {
    let Some(claim) = claim_of(pod, volume) else { return Ok(Source::of_pod(pod, volume)) };
    let read_only = volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.read_only == Some(true));
    Ok(Source::of_claimed(&loaded.volume(pod, volume, &claim)?, read_only))
}

/// Publishes `volume`, or republishes or expands it if necessary. A hung publish is given up after `stop`.
pub async fn set_up(
    context: &Context,
    pod: &Pod,
    dirs: &PodDirs,
    (volume, source): (&Volume, &Source),
    loaded: &Loaded,
    stage: Stage,
    stop: &CancellationToken,
) -> Result<(), Unready> {
    let failed =
        |text: String| Unready::Failed(format!("MountVolume.SetUp failed for volume \"{}\" : {text}", source.name));
    let is_first = stage == Stage::Start;
    // The link shows that the volume has been published.
    if !is_first && tokio::fs::read_link(dirs.volume(&volume.name)).await.is_err() {
        return Ok(());
    }

    let policy = match is_first {
        true => context.references.driver_within(&source.driver, Duration::ZERO).await,
        false => context.references.driver(&source.driver).await,
    };
    let policy = policy.map_err(|error| failed(Chain(&error).to_string()))?;
    if is_first || policy.wants_to_publish_again() {
        policy.check(source).map_err(failed)?;
        let given = given(context, pod, source, &policy, is_first).await?;
        let ownership = ownership_of(pod).filter(|_| is_first && policy.gives_to_groups(source));
        let keeps_permit = is_exclusive_disk(source) && may_mount(stage, dirs.volume(&volume.name)).await;
        let permit = context.fencing.permit(pod).map_err(Unready::Awaited)?;
        // Many drivers wait for a server within the call.
        let _permit = keeps_permit.then_some(permit);
        let publishing = Box::pin(context.drivers.publish_until(dirs, &volume.name, source, given, ownership, stop));
        let (name, driver, seconds) = (&source.name, &source.driver, limits::DRIVER_SLOW.as_secs());
        let hung = format!(
            "volume \"{name}\" is not mounted after {seconds} s: CSI driver {driver} has not responded, or the volume \
             is slow; look at the driver's log"
        );
        let published = warn_if_slow(context, pod, "SlowMount", hung, publishing).await;
        published.map_err(|error| failed(Chain(&error).to_string()))?;
    }
    let Some(claim) = claim_of(pod, volume) else { return Ok(()) };
    let secrets = async || match &source.expand_secret {
        Some(secret) => secret_of(context, secret).await,
        None => Ok(BTreeMap::new()),
    };
    let known = expansion::KnownSize::of(dirs, &volume.name);
    let shared = loaded.shared_size(&claim);
    if loaded.grows(&claim) {
        let size = size_of(&loaded.volume(pod, volume, &claim)?);
        if expansion::grow(context, pod, dirs, source, (&claim, &size), secrets().await).await && shared.is_some() {
            known.set(&size).await.map_err(failed)?;
        }
    } else if let Some(size) = shared {
        let before = known.get().await;
        // Another node has expanded the volume, and has updated the PVC.
        let is_behind = before.is_some_and(|before| before < size);
        if before.is_none() || is_behind && expansion::follow(context, pod, dirs, source, &size, secrets().await).await
        {
            known.set(&size).await.map_err(failed)?;
        }
    }
    Ok(())
}

/// Whether publishing may mount the volume at `path` again. A refresh does so if the mount has vanished. While a disk is
/// still mounted there, the machine resets before a fence anyway.
async fn may_mount(stage: Stage, path: PathBuf) -> bool {
    stage == Stage::Start || !blocking::run(move || is_mounted(&path)).await.unwrap_or(false)
}

/// Whether a mount could damage the volume if it went on after fencing has given that to another node. An inline
/// volume ends with its pod, and a shared one is made for several nodes.
fn is_exclusive_disk(source: &Source) -> bool {
    // This is only the first of the PV's modes, and it does not make the mount read-only.
    let mode = source.access_mode.as_str();
    let is_shared = mode == "ReadWriteMany" || (mode == "ReadOnlyMany" && source.read_only);
    !source.is_ephemeral && !is_shared
}

/// Gathers the mount parameters: publish context, secrets, pod info and tokens.
async fn given(
    context: &Context,
    pod: &Pod,
    source: &Source,
    policy: &Policy,
    is_first: bool,
) -> Result<MountParams, Unready> {
    let failed =
        |text: String| Unready::Failed(format!("MountVolume.SetUp failed for volume \"{}\" : {text}", source.name));
    let mut given = MountParams { group: group_of(pod), ..MountParams::default() };
    if !source.is_ephemeral && policy.needs_attachment() {
        let name = attachment_name(&source.driver, &source.handle, &context.node_name);
        if is_first {
            let _ = clock::timeout(limits::ATTACHMENT_WAIT, until_attached(context, source)).await; // the VolumeAttachment decides
        }
        let attached = context.references.attachment(&name).await.map_err(|error| failed(Chain(&error).to_string()))?;
        if attached.is_none() && policy.has_mutable_volume_limit() {
            leave_if_full(context, pod, source, &name).await;
        }
        let waits = || Unready::Awaited(format!("waiting for volume \"{}\" to be attached to this node", source.name));
        (given.context, given.is_attached) = (attached.ok_or_else(waits)?, true);
    }
    let secrets = [(&source.stage_secret, &mut given.stage_secrets), (&source.publish_secret, &mut given.secrets)];
    for (secret, slot) in secrets {
        if let Some(secret) = secret {
            *slot = secret_of(context, secret).await.map_err(failed)?;
        }
    }
    if policy.wants_pod_info() {
        given.attributes = pod_info(pod, source.is_ephemeral);
    }
    let spec = policy.0.as_ref();
    let wishes = spec
        .into_iter()
        .flat_map(|spec| spec.token_requests.iter().flatten())
        .map(|wish| TokenSpec { audience: wish.audience.clone(), seconds: wish.expiration_seconds.unwrap_or(3600) });
    let wishes: Vec<TokenSpec> = wishes.collect();
    if !wishes.is_empty() {
        let tokens =
            context.tokens.for_driver(pod, &wishes).await.map_err(|error| failed(Chain(&error).to_string()))?;
        let as_secret = spec.is_some_and(|spec| spec.service_account_token_in_secrets == Some(true));
        let slot = if as_secret { &mut given.secrets } else { &mut given.attributes };
        slot.insert("csi.storage.k8s.io/serviceAccount.tokens".to_owned(), tokens);
    }
    Ok(given)
}

/// Waits until the volume is in the Node's `volumesAttached`.
async fn until_attached(context: &Context, source: &Source) {
    let (name, mut changes) = (unique_name(&source.driver, &source.handle), context.nodes.changes());
    let is_named = |node: Arc<Node>| {
        node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten()).any(|one| one.name == name)
    };
    while !context.nodes.get(&Key::cluster(context.node_name.clone())).is_some_and(is_named) {
        changes.changed().await;
    }
}

/// Evicts the pod if attaching failed because the node's volume limit is lower than the scheduler assumed, so that its
/// replacement goes elsewhere.
async fn leave_if_full(context: &Context, pod: &Pod, source: &Source, attachment: &str) {
    let found = Api::<VolumeAttachment>::all(context.client.clone()).get(attachment).await;
    let error = found.ok().and_then(|found| found.status?.attach_error);
    let Some(error) = error.filter(|error| error.error_code == Some(tonic::Code::ResourceExhausted as i32)) else {
        return;
    };
    context.drivers.refresh_volume_limit(&source.driver).await;
    let message = format!("Node has no room for volume \"{}\": {}", source.name, error.message.unwrap_or_default());
    let eviction = Eviction { reason: "VolumeAttachmentLimitExceeded", message, grace: 0 };
    context.evictions.request(pod.metadata.uid.as_deref().unwrap_or_default(), eviction);
}

async fn secret_of(context: &Context, secret: &SecretName) -> Result<BTreeMap<String, String>, String> {
    context.references.secret(secret, SECRET_AGE).await.map_err(|error| Chain(&error).to_string())?
}

/// Returns how the files of a volume are given to the pod's `fsGroup`, if it has one.
fn ownership_of(pod: &Pod) -> Option<Ownership> {
    let change = pod.spec.as_ref()?.security_context.as_ref()?.fs_group_change_policy.as_deref();
    Some(Ownership { group: group_of(pod)?, unless_right: change == Some("OnRootMismatch") })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_change_policy_decides_whether_a_volume_with_the_right_root_is_skipped() {
        let with = |policy: &str| {
            let security = json!({ "fsGroup": 5, "fsGroupChangePolicy": policy });
            let pod = json!({ "spec": { "containers": [], "securityContext": security } });
            let ownership = ownership_of(&serde_json::from_value(pod).expect("pod")).expect("ownership");
            (ownership.group, ownership.unless_right)
        };
        assert_eq!(["Always", "OnRootMismatch"].map(with), [(5, false), (5, true)]);
    }

    #[test]
    fn only_the_mount_of_a_single_node_volume_can_cost_a_reset() {
        let source = |mode: &str| Source { access_mode: mode.to_owned(), ..Source::default() };
        assert!(is_exclusive_disk(&source("ReadWriteOnce")));
        assert!(is_exclusive_disk(&source("ReadWriteOncePod")));
        assert!(is_exclusive_disk(&source("ReadOnlyMany")));
        assert!(!is_exclusive_disk(&Source { read_only: true, ..source("ReadOnlyMany") }));
        assert!(!is_exclusive_disk(&source("ReadWriteMany")));
        assert!(!is_exclusive_disk(&Source { is_ephemeral: true, ..source("ReadWriteOnce") }));
    }

    #[tokio::test]
    async fn refresh_counts_as_a_mount_only_if_the_mount_has_vanished() {
        let unmounted = tempfile::tempdir().expect("directory");
        assert!(may_mount(Stage::Refresh, unmounted.path().to_owned()).await);
        assert!(!may_mount(Stage::Refresh, "/proc".into()).await);
        assert!(may_mount(Stage::Start, "/proc".into()).await);
    }
}
