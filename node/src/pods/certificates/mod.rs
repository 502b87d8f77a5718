//! The files of the projected volume sources `clusterTrustBundle` ([`bundles`]) and `podCertificate` ([`requests`]).
//!
//! Invariants: a pod starts only with all of them. A running pod keeps a file that cannot be refreshed. A private key
//! exists only in memory and in the volume's tmpfs.

mod bundles;
mod keys;
mod requests;

use k8s_openapi::api::core::v1::{Pod, Volume, VolumeProjection};
use pintle_base::clock;

use super::Context;
use super::csi_volumes::Unready;
use crate::limits;
use crate::volumes::payload::{PayloadBuilder, credential_paths};
use crate::volumes::{PodDirs, Stage};

pub(super) use requests::Certificates;

/// Returns the files of these sources in `volume`, and the first error of a refresh.
///
/// # Errors
/// If a file is neither available nor left from before.
pub(super) async fn files(
    context: &Context,
    pod: &Pod,
    dirs: &PodDirs,
    volume: &Volume,
    stage: Stage,
) -> Result<(PayloadBuilder, Result<(), Unready>), Unready> {
    let mut payload = PayloadBuilder::default();
    let mut refreshed = Ok(());
    let mut missing = Ok(());

    let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
    for (index, source) in sources.enumerate().filter(|(_, source)| credential_paths(source).next().is_some()) {
        let fetched = fetch(context, pod, volume, (index, source), stage).await;
        let files = match fetched.map_err(|unready| about(volume, unready)) {
            Ok(files) => files,
            // The other certificates of a starting pod are requested meanwhile.
            Err(unready @ Unready::Awaited(_)) if stage == Stage::Start => {
                missing = missing.and(Err(unready));
                continue;
            }
            Err(unready) if stage == Stage::Start => return Err(unready),
            Err(unready) => {
                let Some(files) = written(dirs, volume, source).await else { return Err(unready) };
                refreshed = refreshed.and(Err(unready));
                files
            }
        };
        for (path, data) in files {
            let added = payload.add_credential(pod, volume, path, data);
            added.map_err(|error| about(volume, Unready::Failed(error.to_string())))?;
        }
    }
    missing.map(|()| (payload, refreshed))
}

type Files<'a> = Vec<(&'a str, Vec<u8>)>;

async fn fetch<'a>(
    context: &Context,
    pod: &Pod,
    volume: &Volume,
    (index, source): (usize, &'a VolumeProjection),
    stage: Stage,
) -> Result<Files<'a>, Unready> {
    if let Some(source) = &source.cluster_trust_bundle {
        // A running pod has the file already, and its worker must not wait long for a server that is down.
        let timeout = if stage == Stage::Start { limits::REFERENCE_READ } else { limits::REFERENCE_WAIT };
        let read = clock::timeout(timeout, bundles::read(&context.client, source)).await;
        let anchors = read.map_err(|_| "timed out while getting ClusterTrustBundle".to_owned())??;
        return Ok(vec![(&source.path, anchors.into_bytes())]);
    }
    let Some(source) = &source.pod_certificate else { return Ok(Vec::new()) };
    let (key, chain) = context.certificates.get(context, pod, (&volume.name, index), source).await?;
    let both = format!("{key}{chain}");
    let files =
        [(&source.credential_bundle_path, both), (&source.key_path, key), (&source.certificate_chain_path, chain)];
    let named = files.into_iter().filter_map(|(path, text)| Some((path.as_deref()?, text.into_bytes())));
    Ok(named.filter(|(path, _)| !path.is_empty()).collect())
}

/// The files of `source` as they are in the volume now.
async fn written<'a>(dirs: &PodDirs, volume: &Volume, source: &'a VolumeProjection) -> Option<Files<'a>> {
    let mut files = Vec::new();
    for path in credential_paths(source).collect::<Vec<_>>() {
        files.push((path, tokio::fs::read(dirs.volume(&volume.name).join(path)).await.ok()?));
    }
    Some(files)
}

fn about(volume: &Volume, unready: Unready) -> Unready {
    let text = format!("MountVolume.SetUp failed for volume \"{}\" : {unready}", volume.name);
    match unready {
        Unready::Awaited(_) => Unready::Awaited(text),
        Unready::Failed(_) => Unready::Failed(text),
    }
}
