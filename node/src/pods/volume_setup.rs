//! Sets up a pod's volumes, and keeps them up to date.
//!
//! Invariant: each volume of a running pod is refreshed by itself. One that fails keeps its files, and gets an Event.

use std::sync::Arc;

use futures::StreamExt;
use k8s_openapi::api::core::v1::{Container, Pod, Volume, VolumeMount};
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::catch_async;
use pintle_client::object::reference;
use pintle_rules::claims::claim_of;
use tokio::sync::{OwnedMutexGuard, watch};

use super::csi_volumes::{self, Unready};
use super::references::Loaded;
use super::{Context, certificates, start};
use crate::pod_spec::env::Variables;
use crate::pod_spec::{is_over, members};
use crate::volumes::payload::{Known, payload_with};
use crate::volumes::{self, ByRuntime, PodDirs, ReadyMount, Stage, VolumeError};
use crate::{limits, metrics};

/// Makes all volumes ready for a new sandbox.
pub async fn set_up_all(context: &Context, pod: &Arc<Pod>, dirs: &PodDirs) -> Result<(), Unready> {
    if !context.runtime.is_real() {
        return Ok(()); // nobody would read them
    }
    let _timer = metrics::time_mount();

    let mut result = Ok(());
    for volume in volumes_of(pod) {
        match (Setup { context, pod, dirs, volume, stage: Stage::Start }).run().await {
            // The certificates of the other volumes are requested meanwhile.
            Err(awaited @ Unready::Awaited(_)) if volumes::is_projected(volume) => result = result.and(Err(awaited)),
            other => other?,
        }
    }
    result
}

/// Publishes the CSI volumes that an ephemeral container is the first to use.
pub async fn publish_missing(
    context: &Context,
    pod: &Arc<Pod>,
    dirs: &PodDirs,
    container: &Container,
) -> Result<(), Unready> {
    if !context.runtime.is_real() {
        return Ok(());
    }
    for volume in volumes_of(pod) {
        let is_used = container.volume_mounts.iter().flatten().any(|mount| mount.name == volume.name);
        if is_used && may_be_csi(pod, volume) && tokio::fs::symlink_metadata(dirs.volume(&volume.name)).await.is_err() {
            Setup { context, pod, dirs, volume, stage: Stage::Refresh }.run().await?;
        }
    }
    Ok(())
}

/// Resolves a container's mounts and binds its sub-paths. Also returns the [lock](PodDirs::lock_sub_paths) of those.
///
/// The volumes' file systems may hang, so this runs on a thread of its own. That thread keeps the lock even if the
/// caller is cancelled, so the pod's files are not removed while it may still mount something.
pub(super) async fn resolve_mounts(
    context: &Context,
    pod: &Arc<Pod>,
    dirs: &PodDirs,
    container: &Container,
    environment: Variables,
    by_runtime: ByRuntime,
) -> Result<(Vec<ReadyMount>, OwnedMutexGuard<()>), String> {
    let lock = dirs.lock_sub_paths().await;
    let mut resolving = {
        let dirs = dirs.clone();
        let pod = Arc::clone(pod);
        let container = container.clone();
        tokio::task::spawn_blocking(move || {
            let mounts = volumes::mounts(&dirs, &pod, &container, &environment, &by_runtime);
            mounts.map(|mounts| (mounts, lock)).map_err(|error| Chain(&error).to_string())
        })
    };

    let joined = match clock::timeout(limits::DRIVER_SLOW, &mut resolving).await {
        Ok(joined) => joined,
        Err(_) => {
            let text = format!(
                "the volumes of container {:?} have not responded for {} s; check their file systems on the node",
                container.name,
                limits::DRIVER_SLOW.as_secs()
            );
            context.recorder.warning(reference(pod.as_ref()), "SlowMount", text);
            resolving.await
        }
    };
    joined.map_err(|error| error.to_string())?
}

/// Republishes and expands the CSI volumes that need it.
pub async fn refresh_csi(context: &Context, pod: &Arc<Pod>, dirs: &PodDirs) {
    if context.runtime.is_real() {
        let selected = volumes_of(pod).iter().filter(|volume| may_be_csi(pod, volume)).collect();
        refresh(context, pod, dirs, selected).await;
    }
}

/// Updates tokens, ConfigMaps and other projected files until dropped. It runs beside the pod's syncs, which can wait
/// for the runtime or a CSI driver for longer than a token lives.
pub async fn keep_files_current(context: Arc<Context>, latest: watch::Receiver<Arc<Pod>>, dirs: PodDirs) {
    if !context.runtime.is_real() {
        return std::future::pending().await;
    }
    let mut renewals = context.tokens.renewals();
    loop {
        tokio::select! {
            () = clock::sleep(limits::RESYNC) => (),
            Ok(()) = renewals.changed() => (),
        }
        let pod = Arc::clone(&latest.borrow());
        if !is_over(&pod) {
            Box::pin(refresh_files(&context, &pod, &dirs)).await;
        }
    }
}

pub(super) async fn refresh_files(context: &Context, pod: &Arc<Pod>, dirs: &PodDirs) {
    let mut selected = Vec::new();
    for volume in volumes_of(pod) {
        if volumes::is_projected(volume) && tokio::fs::try_exists(dirs.volume(&volume.name)).await.unwrap_or(true) {
            selected.push(volume);
        }
    }
    refresh(context, pod, dirs, selected).await;
}

async fn refresh(context: &Context, pod: &Arc<Pod>, dirs: &PodDirs, selected: Vec<&Volume>) {
    let mut refreshes = Vec::new();
    for volume in selected {
        refreshes.push(Setup { context, pod, dirs, volume, stage: Stage::Refresh }.run());
    }

    let mut results = futures::stream::iter(refreshes).buffer_unordered(limits::VOLUME_REFRESHES);
    while let Some(result) = results.next().await {
        if let Err(error) = result {
            tracing::warn!(pod = pod.metadata.name, namespace = pod.metadata.namespace, %error, "volume not refreshed");
        }
    }
}

fn volumes_of(pod: &Pod) -> &[Volume] {
    pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default()
}

pub(super) fn has_sub_path(mount: &VolumeMount) -> bool {
    [&mount.sub_path, &mount.sub_path_expr].into_iter().flatten().any(|path| !path.is_empty())
}

fn is_used_with_sub_path(pod: &Pod, volume: &Volume) -> bool {
    members::all(pod).any(|container| {
        container.volume_mounts.iter().flatten().any(|mount| mount.name == volume.name && has_sub_path(mount))
    })
}

fn may_be_csi(pod: &Pod, volume: &Volume) -> bool {
    volume.csi.is_some() || claim_of(pod, volume).is_some()
}

/// One attempt to set up or refresh one volume.
#[derive(Clone, Copy)]
struct Setup<'a> {
    context: &'a Context,
    pod: &'a Arc<Pod>,
    dirs: &'a PodDirs,
    volume: &'a Volume,
    stage: Stage,
}

impl Setup<'_> {
    /// Also reports a failure as an Event.
    async fn run(self) -> Result<(), Unready> {
        let result = if volumes::is_projected(self.volume) {
            catch_async(Box::pin(self.write_files())).await
        } else {
            catch_async(Box::pin(self.mount())).await
        };
        let result = result.unwrap_or_else(|panic| {
            tracing::error!(%panic, pod = self.pod.metadata.name, volume = self.volume.name, "volume caused a panic");
            Err(self.failed("the agent panicked; report this bug with its log"))
        });

        if let Err(Unready::Failed(text)) = &result {
            self.context.recorder.warning(reference(self.pod.as_ref()), "FailedMount", text.clone());
        }
        result
    }

    async fn write_files(self) -> Result<(), Unready> {
        let Self { context, pod, dirs, volume, stage } = self;
        let loaded = self.load_references().await?;
        let tokens = match clock::timeout(limits::TOKEN_REQUEST, context.tokens.of_volume(pod, volume)).await {
            Ok(tokens) => tokens.map_err(|error| self.failed(Chain(&error)))?,
            Err(_) => return Err(self.failed("the API server has not responded to a token request")),
        };
        let (credentials, refreshed) = certificates::files(context, pod, dirs, volume, stage).await?;

        let payload = {
            let known = Known { sources: &loaded, around: &start::around(context, None, pod), tokens: &tokens };
            payload_with(pod, volume, &known, credentials).map_err(|error| self.failed(error))?
        };
        let _sub_paths = if is_used_with_sub_path(pod, volume) { Some(dirs.lock_sub_paths().await) } else { None };
        let written = self.blocking(move |dirs, pod, volume| {
            let _lock = dirs.lock();
            // The pod may have terminated since the refresh began.
            if stage == Stage::Refresh && !dirs.volume(&volume.name).exists() {
                return Ok(());
            }
            volumes::set_up(dirs, pod, volume, payload.as_ref(), stage)
        });
        written.await.and(refreshed)
    }

    async fn mount(self) -> Result<(), Unready> {
        let Self { context, pod, dirs, volume, stage } = self;
        let loaded = self.load_references().await?;
        let bound = claim_of(pod, volume).map(|claim| loaded.volume(pod, volume, &claim)).transpose()?;
        if let Some(bound) = &bound {
            volumes::uses::check_mode(pod, &volume.name, bound)?;
            if stage == Stage::Start {
                volumes::exclusive::take(dirs, bound)?;
            }
        }

        if let Some(source) = csi_volumes::source(pod, volume, &loaded)? {
            if !volumes::uses::is_used(pod, &volume.name) {
                return Ok(());
            }
            return csi_volumes::set_up(context, pod, dirs, (volume, &source), &loaded, stage).await;
        }
        // Other mounts need no refresh, and touching one would block if its file server hangs.
        if stage == Stage::Refresh {
            return Ok(());
        }

        let mounted = self.blocking(move |dirs, pod, volume| match &bound {
            Some(bound) => volumes::mounted::mount_claimed(dirs, pod, &volume.name, bound),
            None => volumes::set_up(dirs, pod, volume, None, stage).map(|()| None),
        });
        if let Some(warning) = mounted.await? {
            context.recorder.warning(reference(pod.as_ref()), "AlreadyMountedVolume", warning);
        }
        Ok(())
    }

    async fn load_references(self) -> Result<Loaded, Unready> {
        let age = match self.stage {
            Stage::Start => start::START_AGE,
            Stage::Refresh => limits::REFERENCE_AGE,
        };
        let loaded = self.context.references.load_volume(self.pod, self.volume, age).await;
        loaded.map_err(|error| self.failed(Chain(&error)))
    }

    async fn blocking<T: Send + 'static>(
        self,
        work: impl FnOnce(&PodDirs, &Pod, &Volume) -> Result<T, VolumeError> + Send + 'static,
    ) -> Result<T, Unready> {
        let dirs = self.dirs.clone();
        let pod = Arc::clone(self.pod);
        let volume = self.volume.clone();
        match tokio::task::spawn_blocking(move || work(&dirs, &pod, &volume)).await {
            Ok(result) => result.map_err(|error| Unready::Failed(Chain(&error).to_string())),
            Err(error) => Err(self.failed(error)),
        }
    }

    fn failed(self, cause: impl std::fmt::Display) -> Unready {
        Unready::Failed(format!("MountVolume.SetUp failed for volume \"{}\" : {cause}", self.volume.name))
    }
}
