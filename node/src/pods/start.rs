//! Starts a pod's sandbox and containers. Each step is idempotent.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use pintle_api::quantity::Quantity;
use pintle_base::error::Chain;
use pintle_client::Key;
use pintle_client::object::reference;
use pintle_proto::cri_v1 as api;
use pintle_proto::device_plugins::ContainerAllocateResponse;
use tokio::sync::{AcquireError, OwnedMutexGuard, Semaphore, SemaphorePermit};

use super::admission::{self, Allocation, Host};
use super::config::{self, Parts};
use super::container_files::{self, ContainerFiles};
use super::env_files::{FileValues, WithFiles};
use super::images::{self, ImageRequest, PresentImage, WaitingReason, about};
use super::observed::{Observed, ObservedSandbox};
use super::probes::Target;
use super::references::{Loaded, Part};
use super::sandbox_metadata::Metadata;
use super::security::Given;
use super::{Context, hooks, log_files, names, userns};
use crate::cgroups::Cgroup;
use crate::devices::allocator::DeviceRequest;
use crate::pod_spec::downward::DownwardContext;
use crate::pod_spec::env;
use crate::pod_spec::expanded_size;
use crate::pod_spec::members::{self, Member, Role};
use crate::pod_spec::resources;
use crate::runtime::RuntimeError;
use crate::volumes::{self, ByRuntime, PodDirs};
use crate::{blocking, limits};

/// Maximum age of referenced objects when a pod starts: fresh enough to see what was applied together with it.
pub(super) const START_AGE: Duration = Duration::from_secs(2);

pub(super) fn around(context: &Context, sandbox: Option<&ObservedSandbox>, pod: &Pod) -> DownwardContext {
    let on_host = pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true);
    let pod_ips =
        if on_host { context.host_ips.clone() } else { sandbox.map(|sandbox| sandbox.ips.clone()).unwrap_or_default() };
    DownwardContext {
        node_name: context.node_name.clone(),
        host_ips: context.host_ips.clone(),
        pod_ips,
        allocatable: context.allocatable.clone(),
    }
}

/// Returns the security settings that the node adds; the same for the sandbox and all containers.
async fn given(context: &Context, pod: &Pod, dirs: &PodDirs, handler: &str) -> Result<Given, String> {
    let mut given = Given { seccomp_default: context.facts.seccomp_default, ..Given::default() };
    if userns::is_wanted(pod) {
        check_user_namespaces(context, handler).await?;
    }
    if userns::is_wanted(pod) && context.runtime.is_real() {
        let (pod, dirs) = (pod.clone(), dirs.clone());
        let users = blocking::run(move || userns::of(&pod, dirs.root())).await;
        given.users = users.map_err(|error| format!("create user namespace: {error}"))?;
    }
    Ok(given)
}

async fn check_user_namespaces(context: &Context, handler: &str) -> Result<(), String> {
    let features = context.runtime.features().await.map_err(|error| Chain(&error).to_string())?;
    if features.user_namespaces.contains(handler) {
        return Ok(());
    }
    let who = if handler.is_empty() { "runtime".to_owned() } else { format!("RuntimeClass handler \"{handler}\"") };
    Err(format!("can't set `spec.hostUsers: false`, {who} does not support user namespaces"))
}

async fn handler(context: &Context, pod: &Pod) -> Result<String, String> {
    let loaded = context.references.load(pod, Part::Sandbox, START_AGE).await;
    loaded.map_err(|error| Chain(&error).to_string())?.handler(pod)
}

/// Whether the pod's runtime handler supports recursive read-only mounts. `None` after an error, which a start reports.
pub(super) async fn supports_recursive_read_only(context: &Context, pod: &Pod) -> Option<bool> {
    let handler = handler(context, pod).await.ok()?;
    Some(context.runtime.features().await.ok()?.recursive_read_only.contains(&handler))
}

/// Prepares the pod's devices, then creates the sandbox. The volumes must be ready.
///
/// Sets `is_creating` before it creates anything. From then on, dropping the future can make the runtime leak a shim.
pub async fn sandbox(
    context: &Context,
    pod: &Arc<Pod>,
    dirs: &PodDirs,
    attempt: u32,
    is_creating: &AtomicBool,
) -> Result<(), String> {
    if context.runtime.is_real() {
        reserve_devices(context, pod).await?;
        context.dra.prepare(pod).await.map_err(|text| {
            let text = format!("Failed to prepare dynamic resources: {text}");
            context.recorder.warning(reference(pod.as_ref()), "FailedPrepareDynamicResources", text.clone());
            text
        })?;
    }
    run_sandbox(context, pod, dirs, attempt, is_creating).await.map_err(|text| {
        let text = format!("Failed to create pod sandbox: {text}");
        context.recorder.warning(reference(pod.as_ref()), "FailedCreatePodSandBox", text.clone());
        text
    })
}

/// A network plugin may read the pod's devices from the pod-resources socket while the sandbox is created.
async fn reserve_devices(context: &Context, pod: &Pod) -> Result<(), String> {
    let requests: Vec<_> = resources::containers(pod).map(|container| device_request(pod, container)).collect();
    for request in &requests {
        if let Err(error) = context.devices.reserve(request).await {
            let text = format!("Allocate failed due to {}", Chain(&error));
            context.recorder.warning(reference(pod), "Failed", text.clone());
            return Err(text);
        }
    }
    Ok(())
}

async fn run_sandbox(
    context: &Context,
    pod: &Pod,
    dirs: &PodDirs,
    attempt: u32,
    is_creating: &AtomicBool,
) -> Result<(), String> {
    let handler = handler(context, pod).await?;
    let given = given(context, pod, dirs, &handler).await?;
    let mut config = config::sandbox(pod, attempt, &context.facts, &given).map_err(|error| error.to_string())?;
    let (dns, warnings) = context.host_dns.pod_config(pod, &context.facts.dns);
    config.dns_config = Some(dns);
    for warning in warnings {
        context.recorder.warning(reference(pod), "DNSConfigForming", warning);
    }

    let omitted = Metadata::of(pod).omitted;
    if let Some(first) = omitted.first() {
        let text =
            format!("{} labels or annotations are too large to pass to the runtime, such as {first}", omitted.len());
        context.recorder.warning(reference(pod), "SandboxMetadataOmitted", text);
    }
    let _turn = sandbox_queue(context, pod).acquire().await;
    // A sandbox writes to no volume, and its CNI plugin may wait for a server.
    drop(context.fencing.permit(pod)?);
    is_creating.store(true, Ordering::Relaxed);
    if context.runtime.is_real() {
        let cgroup = create_cgroup(context, pod, dirs).await?;
        tokio::fs::create_dir_all(&config.log_directory)
            .await
            .map_err(|error| format!("make log directory: {error}"))?;
        config.linux.get_or_insert_default().cgroup_parent = cgroup.path();
    }
    context.guard.record_new_sandbox(pod.metadata.uid.as_deref().unwrap_or_default());
    let start = context.runtime.run_sandbox(config, &handler);
    let started = match &context.ipam {
        Some(ipam) => ipam.keeping_addresses(pod, start).await,
        None => start.await,
    };
    started.map(drop).map_err(|error| Chain(&error).to_string())
}

/// The semaphore that limits the creation of this pod's sandbox.
pub(super) fn sandbox_queue<'a>(context: &'a Context, pod: &Pod) -> &'a Semaphore {
    if names::has_host_network(pod) { &context.starts } else { &context.cni_starts }
}

/// Creates the pod's directory, and then its cgroup.
pub(super) async fn create_cgroup(context: &Context, pod: &Pod, dirs: &PodDirs) -> Result<Cgroup, String> {
    // The pod's directory is the record that its cgroup and its logs are this agent's to remove.
    tokio::fs::create_dir_all(dirs.root()).await.map_err(|error| format!("make pod directory: {error}"))?;
    let driver = context.runtime.cgroup_driver().await.map_err(|error| Chain(&error).to_string())?;
    let cgroup = context.cgroups.create_pod(driver, pod, &dirs.uid()).await;
    cgroup.map_err(|error| format!("create the pod's cgroup: {error}"))
}

/// A container that is ready to be created and started.
pub struct Prepared<'a> {
    sandbox: &'a ObservedSandbox,
    config: api::ContainerConfig,
    sandbox_config: api::PodSandboxConfig,
    _turn: Result<SemaphorePermit<'a>, AcquireError>,
    _sub_paths: Option<OwnedMutexGuard<()>>,
}

/// Prepares a container's image, files and configuration for the current sandbox in `observed`.
///
/// # Errors
/// [`WaitingReason`] for the container's status.
pub async fn prepare<'a>(
    context: &'a Arc<Context>,
    pod: &Arc<Pod>,
    container: &Member<'_>,
    dirs: &PodDirs,
    observed: &'a Observed,
    attempt: u32,
) -> Result<Option<Prepared<'a>>, WaitingReason> {
    let Some(sandbox) = observed.sandbox() else { return Ok(None) };
    let config_error = |text: String| {
        context.recorder.warning(about(pod, container), "Failed", format!("Error: {text}"));
        ("CreateContainerConfigError", text)
    };
    if !sandbox.ips.is_empty() {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        context.guard.admit(uid, &sandbox.ips).await.map_err(|text| ("ContainerCreating", text))?;
    }
    let loaded = context
        .references
        .load(pod, Part::Containers, START_AGE)
        .await
        .map_err(|error| config_error(Chain(&error).to_string()))?;
    let wish = ImageRequest {
        image: container.image.as_deref(),
        policy: container.image_pull_policy.as_deref(),
        about: about(pod, container),
    };
    let image = ensure(context, pod, &wish, &loaded).await?;
    let handler = handler(context, pod).await.map_err(config_error)?;
    let mut given = given(context, pod, dirs, &handler).await.map_err(config_error)?;
    let mut sandbox_config = config::sandbox(pod, sandbox.attempt, &context.facts, &given)
        .map_err(|error| config_error(error.to_string()))?;
    given.target = target_of(pod, container, observed).map_err(config_error)?;
    let environment = environment(context, pod, container, dirs, &loaded, sandbox).await.map_err(config_error)?;
    let termination = dirs.termination(&container.name, attempt);
    let ContainerFiles { mounts, devices, sub_paths } = if context.runtime.is_real() {
        let by_runtime = by_runtime(context, pod, container, dirs, &loaded, &handler).await?;
        container_files::resolve(context, pod, container, dirs, sandbox, attempt, environment.clone(), by_runtime)
            .await
            .map_err(config_error)?
    } else {
        ContainerFiles::default()
    };
    let needed = needed(context, pod, container).await.map_err(config_error)?;
    let parts = Parts {
        needed,
        devices,
        attempt,
        image: image.reference,
        image_user: image.user,
        environment,
        mounts,
        termination_file: context.runtime.is_real().then_some(termination.as_path()),
        given: &given,
    };
    let mut config =
        config::container(pod, container, &context.facts, parts).map_err(|error| config_error(error.to_string()))?;
    if context.runtime.is_real() {
        config.cdi_devices.extend(claimed_devices(context, pod, container).await.map_err(config_error)?);
        // The sandbox may be older than the runtime's driver, or than this agent's rule for the QoS class.
        let cgroup = context.cgroups.pod_cgroup(&dirs.uid()).await;
        let cgroup = cgroup.ok_or_else(|| config_error("the pod's cgroup is gone; delete the pod".to_owned()))?;
        sandbox_config.linux.get_or_insert_default().cgroup_parent = cgroup.path();
        let linux = config.linux.get_or_insert_default().resources.get_or_insert_default();
        context.cgroups.complete(&cgroup, &resources::container_limits(pod, container), linux).await;
    }
    Ok(Some(Prepared { sandbox, config, sandbox_config, _turn: context.starts.acquire().await, _sub_paths: sub_paths }))
}

/// Allocates the devices that the container requests.
async fn needed(context: &Context, pod: &Pod, container: &Member<'_>) -> Result<ContainerAllocateResponse, String> {
    let wish = device_request(pod, container);
    if wish.amounts.is_empty() {
        return Ok(ContainerAllocateResponse::default());
    }
    context.devices.give(&wish).await.map_err(|error| format!("Allocate failed due to {}", Chain(&error)))
}

fn device_request<'a>(pod: &'a Pod, container: &'a Container) -> DeviceRequest<'a> {
    let limits = container.resources.iter().flat_map(|resources| resources.limits.iter().flatten());
    let amounts = limits.filter(|(name, _)| admission::is_extended(name)).filter_map(|(name, amount)| {
        let amount = usize::try_from(amount.0.parse::<Quantity>().ok()?.units()).ok()?;
        (amount > 0).then(|| (name.clone(), amount))
    });

    // Init containers run one after another, so the pod's request covers only the largest of them.
    let earlier =
        resources::containers(pod).zip(members::init(pod)).take_while(|(spec, _)| spec.name != container.name);
    let finished = earlier.filter(|(_, member)| member.role == Role::Init);
    DeviceRequest {
        uid: pod.metadata.uid.as_deref().unwrap_or_default(),
        container: &container.name,
        before: finished.map(|(spec, _)| spec.name.as_str()).collect(),
        amounts: amounts.collect(),
    }
}

/// The devices of the container's ResourceClaims.
async fn claimed_devices(context: &Context, pod: &Pod, container: &Container) -> Result<Vec<api::CdiDevice>, String> {
    let ids = context.dra.cdi_ids(pod, container).await?;
    // A runtime without CDI would start the container without its devices.
    if !ids.is_empty() && !context.runtime.supports_cdi().await.map_err(|error| Chain(&error).to_string())? {
        return Err("the container's devices need CDI: use containerd 2, or 1.7 with `enable_cdi = true`".to_owned());
    }
    Ok(ids.into_iter().map(|name| api::CdiDevice { name }).collect())
}

/// [`images::ensure`], with the events that name the reason of a failure.
async fn ensure(
    context: &Context,
    pod: &Pod,
    wish: &ImageRequest<'_>,
    loaded: &Loaded,
) -> Result<PresentImage, WaitingReason> {
    images::ensure(context, pod, wish, loaded).await.inspect_err(|(reason, text)| {
        if *reason != "ErrImagePull" {
            let event = if *reason == "ErrImageNeverPull" { *reason } else { "InspectFailed" };
            context.recorder.warning(wish.about.clone(), event, text.clone());
        }
        context.recorder.warning(wish.about.clone(), "Failed", format!("Error: {reason}"));
    })
}

/// Returns the id of an ephemeral container's target container.
fn target_of(pod: &Pod, container: &Member<'_>, observed: &Observed) -> Result<Option<String>, String> {
    let mut specs = pod.spec.iter().flat_map(|spec| spec.ephemeral_containers.iter().flatten());
    let spec = specs.find(|spec| container.role == Role::Ephemeral && spec.name == container.name);
    let Some(name) = spec.and_then(|spec| spec.target_container_name.as_deref()).filter(|name| !name.is_empty()) else {
        return Ok(None);
    };
    match observed.current(name) {
        Some(target) if target.running() => Ok(Some(target.id.clone())),
        Some(_) => Err(format!("target container {name} not running")),
        None => Err(format!("unable to find target container {name}")),
    }
}

/// Pulls the container's image volumes, and returns the mount features that the runtime provides.
async fn by_runtime(
    context: &Context,
    pod: &Pod,
    container: &Member<'_>,
    dirs: &PodDirs,
    loaded: &Loaded,
    handler: &str,
) -> Result<ByRuntime, WaitingReason> {
    let mounts = container.volume_mounts.as_deref().unwrap_or_default();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let images = volumes.filter_map(|volume| Some((&volume.name, volume.image.as_ref()?)));
    let images: Vec<_> = images.filter(|(name, _)| mounts.iter().any(|mount| mount.name == **name)).collect();
    let mut by_runtime = ByRuntime::default();
    if images.is_empty() && mounts.iter().all(|mount| mount.recursive_read_only.is_none()) {
        return Ok(by_runtime);
    }
    let features = context.runtime.features().await.map_err(|error| ("CreateContainerError", error.to_string()))?;
    by_runtime.recursive_read_only = features.recursive_read_only.contains(handler);
    for (name, source) in images {
        let wish = ImageRequest {
            image: source.reference.as_deref(),
            policy: source.pull_policy.as_deref(),
            about: about(pod, container),
        };
        let image = ensure(context, pod, &wish, loaded).await?;
        if features.image_mounts {
            by_runtime.images.insert(name.clone(), image.reference);
            continue;
        }
        let failed = |text: String| {
            let text = format!("MountVolume.SetUp failed for volume \"{name}\" : {text}");
            context.recorder.warning(reference(pod), "FailedMount", text.clone());
            ("CreateContainerError", text)
        };
        let (dirs, volume) = (dirs.clone(), name.clone());
        let inspected = blocking::run(move || {
            let target = dirs.found(&volume);
            volumes::is_mount_point(&target).map(|is_mounted| (target, is_mounted))
        });
        let (target, is_mounted) = inspected.await.map_err(|error| failed(error.to_string()))?;
        if !is_mounted {
            context.runtime.mount_image(&image.reference, &target).await.map_err(|error| failed(error.to_string()))?;
        }
    }
    Ok(by_runtime)
}

/// Creates and starts a container; returns its id. Must not be cancelled halfway, or the runtime would report a
/// container that failed to start.
///
/// # Errors
/// [`WaitingReason`] for the container's status.
pub async fn launch(
    context: &Context,
    pod: &Arc<Pod>,
    container: &Member<'_>,
    prepared: Prepared<'_>,
) -> Result<String, WaitingReason> {
    let Prepared { sandbox, config, sandbox_config, _turn, _sub_paths } = prepared;
    let _permit = context.fencing.permit(pod).map_err(|text| ("ContainerCreating", text))?;
    let log = Path::new(&sandbox_config.log_directory).join(&config.log_path);
    let id = context.runtime.create_container(&sandbox.id, config, sandbox_config).await.map_err(|error| {
        context.recorder.warning(about(pod, container), "Failed", format!("Error: {}", Chain(&error)));
        ("CreateContainerError", Chain(&error).to_string())
    })?;
    context.recorder.normal(about(pod, container), "Created", format!("Container created: {}", container.name));
    context.runtime.start_container(&id).await.map_err(|error| {
        context.recorder.warning(about(pod, container), "Failed", format!("Error: {}", Chain(&error)));
        ("RunContainerError", Chain(&error).to_string())
    })?;
    context.recorder.normal(about(pod, container), "Started", format!("Container started: {}", container.name));
    if let Some(links) = context.facts.log_links.clone() {
        let (pod, name, id) = (Arc::clone(pod), container.name.clone(), id.clone());
        if let Err(error) = blocking::run(move || log_files::announce(&links, &pod, &name, &id, &log)).await {
            tracing::warn!(%error, links = ?context.facts.log_links, "log of a container has no link for collectors");
        }
    }
    Ok(id)
}

async fn environment(
    context: &Context,
    pod: &Arc<Pod>,
    container: &Member<'_>,
    dirs: &PodDirs,
    loaded: &Loaded,
    sandbox: &ObservedSandbox,
) -> Result<env::Variables, String> {
    let files = if context.runtime.is_real() {
        let (pod, container, dirs) = (Arc::clone(pod), Container::clone(container), dirs.clone());
        blocking::run(move || FileValues::read_files(&pod, &container, &dirs)).await?
    } else {
        FileValues::default()
    };
    let sources = WithFiles { objects: loaded, files };

    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let mut services = context.services.in_namespace(namespace);
    if namespace != "default" {
        services.extend(context.services.get(&pintle_client::Key::new("default", "kubernetes")));
    }
    let services = env::service_links(pod, services.iter().map(Arc::as_ref));
    let around = around(context, Some(sandbox), pod);
    expanded_size::check(pod, container, &services, &sources, &around).map_err(|error| error.to_string())?;
    env::environment(pod, container, &services, &sources, &around).map_err(|error| error.to_string())
}

/// Runs the postStart hook, if any. Returns false if it fails.
pub async fn post_start(context: &Context, pod: &Pod, container: &Member<'_>, observed: &Observed, id: String) -> bool {
    let Some(hook) = container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.as_ref()) else {
        return true;
    };
    let target = target(context, pod, container, observed.sandbox(), id);
    let Err(text) = hooks::run(hook, &target, limits::POST_START).await else { return true };
    // A hook's output may be secret, so it goes to the node's log and not into the event.
    tracing::warn!(container = %container.name, error = text, "postStart hook failed");
    context.recorder.warning(about(pod, container), "FailedPostStartHook", "PostStartHook failed");
    false
}

/// Builds the target of a container's hooks. Its address is empty if the pod has lost its sandbox: the old one may
/// belong to another pod by now.
pub fn target(
    context: &Context,
    pod: &Pod,
    container: &Container,
    sandbox: Option<&ObservedSandbox>,
    id: String,
) -> Target {
    let ip = around(context, sandbox, pod).pod_ips.into_iter().next().unwrap_or_default();
    Target { runtime: Arc::clone(&context.runtime), container_id: id, ip, container: container.clone() }
}

/// Gathers the node state for admitting `pod`. `others` is the allocation of all other pods.
pub async fn host(context: &Context, pod: &Pod, others: Allocation) -> Result<Host, RuntimeError> {
    let security = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let strict = security.is_some_and(|security| security.supplemental_groups_policy.is_some());
    let own = context.nodes.get(&Key::cluster(context.node_name.clone()));
    let host = Host {
        allocatable: context.allocatable.clone(),
        others,
        apparmor: !context.runtime.is_real() || has_apparmor().await,
        // Query the runtime only if the pod sets the policy: most do not, and it is busy when many pods start at once.
        strict_groups: strict && context.runtime.features().await?.strict_groups,
        sysctls: context.facts.sysctls.clone(),
        pressed: *context.pressed.borrow(),
        node: None,
    };
    Ok(host.with_node(own))
}

async fn has_apparmor() -> bool {
    tokio::fs::read("/sys/module/apparmor/parameters/enabled").await.is_ok_and(|text| text.starts_with(b"Y"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::devices::allocator::DeviceAllocator;
    use crate::pod_spec::extreme_pods::PODS;

    const GPU: &str = "example.com/gpu";

    #[test]
    fn extreme_pods_get_their_devices_exactly_if_their_request_fits_the_node() {
        let healthy = BTreeSet::from(["a", "b", "c"].map(str::to_owned));
        for (change, pod) in PODS.iter().filter(|(change, _)| change.contains("gpu")) {
            let data = tempfile::tempdir().expect("directory");
            let mut allocator = DeviceAllocator::open(data.path());
            let is_served = members::all(pod).all(|container| {
                let request = device_request(pod, &container);
                let Some(&wanted) = request.amounts.get(GPU) else { return true };
                let ids = allocator.free(&request, GPU, &healthy).choose(wanted, &[]);
                if ids.len() < wanted {
                    return false;
                }
                allocator.record(&request, GPU, ids, &ContainerAllocateResponse::default()).expect("recorded");
                true
            });
            assert_eq!(is_served, resources::pod_requests(pod).units(GPU).unwrap_or(0) <= 3, "{change}");
        }
    }
}
