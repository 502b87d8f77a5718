//! Prepares the files that one container mounts: its volumes and sub-paths, /etc/hosts and the termination message.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, VolumeMount};
use pintle_base::error::Chain;
use pintle_proto::cri_v1::Device;
use tokio::sync::OwnedMutexGuard;

use super::observed::ObservedSandbox;
use super::slow::warn_if_slow;
use super::{Context, config, names};
use crate::pod_spec::env::Variables;
use crate::volumes::{self, ByRuntime, PodDirs, ReadyMount};
use crate::{blocking, limits};

#[derive(Default)]
pub(super) struct ContainerFiles {
    pub(super) mounts: Vec<ReadyMount>,
    pub(super) devices: Vec<Device>,
    /// The [lock](PodDirs::lock_sub_paths) of the container's sub-paths, if it has any.
    pub(super) sub_paths: Option<OwnedMutexGuard<()>>,
}

/// Resolves a container's mounts and devices, and binds its sub-paths.
///
/// The volumes' file systems may hang. The thread keeps the lock even if the caller is cancelled, so the pod's
/// directory is not removed while it may still mount something.
pub(super) async fn resolve(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    container: &Container,
    dirs: &PodDirs,
    sandbox: &ObservedSandbox,
    attempt: u32,
    environment: Variables,
    by_runtime: ByRuntime,
) -> Result<ContainerFiles, String> {
    let lock = dirs.lock_sub_paths().await;
    let resolving = {
        let context = Arc::clone(context);
        let pod = Arc::clone(pod);
        let container = container.clone();
        let dirs = dirs.clone();
        let sandbox = sandbox.clone();
        blocking::run(move || -> Result<ContainerFiles, String> {
            let mounts = volumes::mounts(&dirs, &pod, &container, &environment, &by_runtime)
                .map_err(|error| Chain(&error).to_string())?;
            let termination = dirs.termination(&container.name, attempt);
            Ok(ContainerFiles {
                mounts: add_managed_files(&context, &pod, &container, &dirs, &sandbox, mounts, &termination)?,
                devices: volumes::devices(&dirs, &pod, &container).map_err(|error| Chain(&error).to_string())?,
                sub_paths: container.volume_mounts.iter().flatten().any(has_sub_path).then_some(lock),
            })
        })
    };

    let hung = format!(
        "the volumes of container {:?} have not responded for {} s; check their file systems on the node",
        container.name,
        limits::DRIVER_SLOW.as_secs()
    );
    warn_if_slow(context, pod, "SlowMount", hung, Box::pin(resolving)).await
}

pub(super) fn has_sub_path(mount: &VolumeMount) -> bool {
    [&mount.sub_path, &mount.sub_path_expr].into_iter().flatten().any(|path| !path.is_empty())
}

/// Adds /etc/hosts and the termination message file to the mounts, and makes the log's directory.
fn add_managed_files(
    context: &Context,
    pod: &Pod,
    container: &Container,
    dirs: &PodDirs,
    sandbox: &ObservedSandbox,
    mut mounts: Vec<ReadyMount>,
    termination: &Path,
) -> Result<Vec<ReadyMount>, String> {
    let io = |what: &'static str| move |error: std::io::Error| format!("{what}: {error}");
    if !mounts.iter().any(|mount| mount.container_path == "/etc/hosts") {
        let text = if pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true) {
            names::hosts_file_on_host(pod, &node_hosts().map_err(io("read the node's hosts file"))?)
        } else {
            names::hosts_file(pod, &sandbox.ips, &context.facts.dns.domain)
        };
        let hosts = dirs.hosts();
        if let Some(parent) = hosts.parent() {
            fs::create_dir_all(parent).map_err(io("make pod directory"))?;
        }
        // Rewritten for each container and never read, because containers may have modified it.
        fs::write(&hosts, text).map_err(io("write hosts file"))?;
        let container_path = "/etc/hosts".to_owned();
        mounts.push(ReadyMount { container_path, host_path: hosts, relabel: true, ..ReadyMount::default() });
    }
    let path =
        container.termination_message_path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/dev/termination-log");
    if let Some(parent) = termination.parent() {
        fs::create_dir_all(parent).map_err(io("make container directory"))?;
    }
    fs::write(termination, b"").map_err(io("make termination file"))?;
    // Any user in the container must be able to write the termination message.
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o666);
    fs::set_permissions(termination, open).map_err(io("open termination file"))?;
    mounts.push(ReadyMount {
        container_path: path.to_owned(),
        host_path: termination.to_path_buf(),
        relabel: true,
        ..ReadyMount::default()
    });
    let logs = config::log_directory(&context.facts, pod).join(&container.name);
    fs::create_dir_all(logs).map_err(io("make log directory"))?;
    Ok(mounts)
}

fn node_hosts() -> std::io::Result<String> {
    let mut text = Vec::new();
    fs::File::open("/etc/hosts")?.take(limits::HOSTS_FILE).read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}
