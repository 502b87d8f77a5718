//! Converts a pod spec into the CRI configuration of its sandbox and containers. No I/O.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use pintle_proto::cri_v1 as api;
use pintle_proto::device_plugins::ContainerAllocateResponse;

use super::names;
use super::plan;
use super::sandbox_metadata::Metadata;
use super::security::{self, Given, ImageUser};
use crate::limits;
use crate::pod_spec::env;
use crate::pod_spec::members::Member;
use crate::pod_spec::resources::{self, Qos};
use crate::pod_spec::sysctls::{Allowed, dotted};
use crate::runtime::label;

pub use super::names::{DnsSettings, HostResolver};
pub use crate::volumes::ReadyMount;

#[doc(hidden)]
pub use super::names::{dns, fqdn, hostname, hosts_file};

/// The node's settings that go into pod configurations.
#[derive(Clone, Debug, Default)]
pub struct NodeFacts {
    pub cgroup_root: String,
    pub memory: i64,
    /// The memory limit of all pods together, if some is reserved for the system.
    pub memory_bound: Option<i64>,
    pub log_dir: PathBuf,
    /// Directory of symlinks to the logs, for log collectors.
    pub log_links: Option<PathBuf>,
    pub dns: DnsSettings,
    /// Whether containers without a seccomp profile get `RuntimeDefault`.
    pub seccomp_default: bool,
    /// Unsafe sysctls that pods may set.
    pub sysctls: Allowed,
}

/// Why a spec cannot be run. The messages are the kubelet's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("container's runAsUser breaks non-root policy {0}")]
    RootBySpec(String),
    #[error("container has runAsNonRoot and image will run as root {0}")]
    RootByImage(String),
    #[error(
        "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root {about}"
    )]
    NamedUser { name: String, about: String },
    #[error("localhostProfile must be set if seccompProfile type is Localhost")]
    Seccomp,
    #[error("missing localhost apparmor profile name")]
    AppArmor,
    /// An invalid host name or user ID, with the whole message.
    #[error("{0}")]
    Name(String),
}

fn text(value: Option<&String>) -> String {
    value.cloned().unwrap_or_default()
}

fn identity(pod: &Pod) -> (String, String, String) {
    let meta = &pod.metadata;
    (text(meta.namespace.as_ref()), text(meta.name.as_ref()), text(meta.uid.as_ref()))
}

fn labels(pod: &Pod) -> HashMap<String, String> {
    let (namespace, name, uid) = identity(pod);
    [(label::POD_NAME, name), (label::POD_NAMESPACE, namespace), (label::POD_UID, uid)]
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
}

/// Directory of the pod's container logs.
pub fn log_directory(node: &NodeFacts, pod: &Pod) -> PathBuf {
    let (namespace, name, uid) = identity(pod);
    node.log_dir.join(format!("{namespace}_{name}_{uid}"))
}

/// Log of one container instance below the pod's log directory.
pub fn log_name(container: &str, attempt: u32) -> String {
    format!("{container}/{attempt}.log")
}

/// Builds the configuration of the pod's sandbox.
///
/// # Errors
/// [`ConfigError`] if the pod's host name is too long for the kernel.
pub fn sandbox(pod: &Pod, attempt: u32, node: &NodeFacts, given: &Given) -> Result<api::PodSandboxConfig, ConfigError> {
    let (namespace, name, uid) = identity(pod);
    let spec = pod.spec.as_ref();
    let sysctls = spec.and_then(|spec| spec.security_context.as_ref()?.sysctls.as_deref()).unwrap_or_default();
    let host_network = spec.and_then(|spec| spec.host_network) == Some(true);
    let hostname = if host_network {
        String::new()
    } else {
        names::kernel_name(pod, &node.dns.domain).map_err(ConfigError::Name)?
    };
    let mut metadata = Metadata::of(pod);
    // Last, so that a pod's own labels cannot make its sandbox look like another pod's.
    metadata.labels.extend(labels(pod));
    Ok(api::PodSandboxConfig {
        hostname,
        log_directory: log_directory(node, pod).to_string_lossy().into_owned(),
        dns_config: Some(names::dns(pod, &node.dns)),
        port_mappings: if host_network { Vec::new() } else { port_mappings(pod) },
        labels: metadata.labels,
        annotations: metadata.annotations,
        linux: Some(api::LinuxPodSandboxConfig {
            cgroup_parent: Qos::of(pod).cgroup_parent(&node.cgroup_root, &uid),
            security_context: Some(security::sandbox(pod, given)),
            sysctls: sysctls.iter().map(|sysctl| (dotted(&sysctl.name), sysctl.value.clone())).collect(),
            ..Default::default()
        }),
        metadata: Some(api::PodSandboxMetadata { name, uid, namespace, attempt }),
    })
}

/// Host ports; the container's own ports need no mapping.
fn port_mappings(pod: &Pod) -> Vec<api::PortMapping> {
    let ports = resources::containers(pod).flat_map(|container| container.ports.iter().flatten());
    ports
        .filter_map(|port| {
            let host_port = port.host_port.filter(|port| *port > 0)?;
            let protocol = match port.protocol.as_deref() {
                Some("UDP") => api::Protocol::Udp,
                Some("SCTP") => api::Protocol::Sctp,
                _ => api::Protocol::Tcp,
            };
            let host_ip = text(port.host_ip.as_ref());
            Some(api::PortMapping {
                protocol: protocol as i32,
                container_port: port.container_port,
                host_port,
                host_ip,
            })
        })
        .collect()
}

/// The inputs of a container's configuration, beside its spec.
pub struct Parts<'a> {
    pub attempt: u32,
    pub image: String,
    pub image_user: ImageUser,
    pub environment: env::Variables,
    pub mounts: Vec<ReadyMount>,
    /// Block volumes.
    pub devices: Vec<api::Device>,
    /// The merged Allocate responses of device plugins.
    pub needed: ContainerAllocateResponse,
    pub termination_file: Option<&'a Path>,
    pub given: &'a Given,
}

/// Configuration of one container.
pub fn container(
    pod: &Pod,
    container: &Member<'_>,
    node: &NodeFacts,
    parts: Parts<'_>,
) -> Result<api::ContainerConfig, ConfigError> {
    let expanded = |words: &Option<Vec<String>>| -> Vec<String> {
        words.iter().flatten().map(|word| env::expand_text(word, &parts.environment)).collect()
    };
    let mut labels = labels(pod);
    labels.insert(label::CONTAINER_NAME.to_owned(), container.name.clone());
    let grace = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds).unwrap_or(30);
    let annotations = [
        (label::CONTAINER_HASH, plan::hash(container)),
        (label::RESTART_COUNT, parts.attempt.to_string()),
        (
            label::TERMINATION_FILE,
            parts.termination_file.map(|path| path.to_string_lossy().into_owned()).unwrap_or_default(),
        ),
        (label::TERMINATION_POLICY, text(container.termination_message_policy.as_ref())),
        (label::GRACE, grace.to_string()),
    ];
    let users = parts.given.users.as_ref();
    let mounts = parts.mounts.into_iter().map(|mount| api::Mount {
        container_path: mount.container_path,
        host_path: mount.host_path.to_string_lossy().into_owned(),
        readonly: mount.read_only,
        recursive_read_only: mount.recursive_read_only,
        propagation: mount.propagation,
        selinux_relabel: mount.relabel,
        image: mount.image.map(|image| api::ImageSpec { image, ..Default::default() }),
        image_sub_path: mount.image_sub_path,
        // Files of the volume keep their owners inside the pod's user namespace.
        uid_mappings: users.map(|users| users.uids.clone()).unwrap_or_default(),
        gid_mappings: users.map(|users| users.gids.clone()).unwrap_or_default(),
    });
    let (command, args) = (expanded(&container.command), expanded(&container.args));
    let envs = parts.environment.into_iter().map(|(key, value)| api::KeyValue { key, value });
    let ContainerAllocateResponse {
        envs: needed_envs,
        mounts: needed_mounts,
        devices,
        annotations: notes,
        cdi_devices,
    } = parts.needed;
    let needed_envs = needed_envs.into_iter().map(|(key, value)| api::KeyValue { key, value: value.into() });
    let needed_mounts = needed_mounts.into_iter().map(|mount| api::Mount {
        container_path: mount.container_path,
        host_path: mount.host_path,
        readonly: mount.read_only,
        ..Default::default()
    });
    let needed_devices = devices.into_iter().map(|device| api::Device {
        container_path: device.container_path,
        host_path: device.host_path,
        permissions: device.permissions,
    });
    let cdi_devices = cdi_devices.into_iter().map(|device| api::CdiDevice { name: device.name });
    let annotations = annotations.into_iter().map(|(key, value)| (key.to_owned(), value)).chain(notes);
    Ok(api::ContainerConfig {
        metadata: Some(api::ContainerMetadata { name: container.name.clone(), attempt: parts.attempt }),
        image: Some(api::ImageSpec {
            image: parts.image,
            user_specified_image: text(container.image.as_ref()),
            ..Default::default()
        }),
        command,
        args,
        working_dir: text(container.working_dir.as_ref()),
        // The pod's own variables, mounts and devices come last, and win.
        envs: needed_envs.chain(envs).collect(),
        mounts: needed_mounts.chain(mounts).collect(),
        devices: needed_devices.chain(parts.devices).collect(),
        cdi_devices: cdi_devices.collect(),
        labels,
        annotations: annotations.collect(),
        log_path: log_name(&container.name, parts.attempt),
        stdin: container.stdin == Some(true),
        stdin_once: container.stdin_once == Some(true),
        tty: container.tty == Some(true),
        linux: Some(api::LinuxContainerConfig {
            resources: Some(resources::linux(pod, container, node.memory)),
            security_context: Some(security::container(pod, container, &parts.image_user, parts.given)?),
        }),
    })
}

/// The longest grace period in seconds. A much longer one would overflow the clock.
pub(super) const GRACE_MAX: i64 = 7 * 24 * 3600;

/// Returns the pod's termination grace period in seconds, at most seven days.
pub fn grace(pod: &Pod) -> i64 {
    let spec = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds).unwrap_or(30);
    pod.metadata.deletion_grace_period_seconds.unwrap_or(spec).clamp(0, GRACE_MAX)
}

/// Whether the spec has more containers than the agent handles.
pub fn is_oversized(pod: &Pod) -> bool {
    resources::containers(pod).count() > limits::CONTAINERS_PER_POD
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use serde_json::{Value, json};

    fn pod(spec: Value) -> Pod {
        serde_json::from_value(json!({ "metadata": { "name": "web-0", "namespace": "ns", "uid": "u1" }, "spec": spec }))
            .expect("pod")
    }

    #[test]
    fn the_sandbox_has_its_place_ports_and_namespaces() {
        let node = NodeFacts { cgroup_root: "/kubepods".into(), log_dir: "/logs".into(), ..NodeFacts::default() };
        let pod = pod(
            json!({ "containers": [{ "name": "a", "ports": [{ "containerPort": 80, "hostPort": 8080 }, { "containerPort": 81 }] }] }),
        );
        let config = sandbox(&pod, 2, &node, &Given::default()).expect("config");
        assert_eq!(config.log_directory, "/logs/ns_web-0_u1");
        assert_eq!(config.port_mappings.len(), 1);
        assert_eq!(config.linux.expect("linux").cgroup_parent, "/kubepods/besteffort/podu1");
    }

    #[test]
    fn the_sandbox_has_the_pods_labels_and_annotations() {
        let mut pod = pod(json!({ "containers": [] }));
        pod.metadata.labels = Some([("app".into(), "web".into()), (label::POD_UID.into(), "other".into())].into());
        pod.metadata.annotations = Some([("kubernetes.io/egress-bandwidth".into(), "1M".into())].into());
        let config = sandbox(&pod, 0, &NodeFacts::default(), &Given::default()).expect("config");
        assert_eq!([&config.labels["app"], &config.labels[label::POD_UID]], ["web", "u1"]);
        assert_eq!(config.annotations["kubernetes.io/egress-bandwidth"], "1M");
    }

    #[test]
    fn commands_are_expanded() {
        let pod = pod(json!({ "containers": [{ "name": "a", "command": ["echo", "$(X)$(Y)"] }] }));
        let parts = Parts {
            attempt: 1,
            image: "i".into(),
            image_user: ImageUser::Id(7),
            environment: vec![("X".into(), Bytes::from_static(b"1"))],
            mounts: vec![],
            devices: vec![],
            needed: ContainerAllocateResponse::default(),
            termination_file: None,
            given: &Given::default(),
        };
        let member = crate::pod_spec::members::find(&pod, "a").expect("there");
        let made = container(&pod, &member, &NodeFacts::default(), parts).expect("config");
        assert_eq!((made.command, made.log_path.as_str()), (vec!["echo".to_owned(), "1$(Y)".to_owned()], "a/1.log"));
    }

    #[test]
    fn the_runtime_gets_sysctls_in_dotted_notation() {
        let sysctls = json!([{ "name": "net/ipv4/conf/eth0.1/rp_filter", "value": "1" }]);
        let pod = pod(json!({ "containers": [], "securityContext": { "sysctls": sysctls } }));
        let config = sandbox(&pod, 0, &NodeFacts::default(), &Given::default()).expect("config");
        assert_eq!(config.linux.expect("linux").sysctls["net.ipv4.conf.eth0/1.rp_filter"], "1");
    }

    #[test]
    fn the_runtime_gets_the_containers_name_image_directory_and_terminal() {
        let pod = pod(json!({ "containers": [
            { "name": "a", "image": "x:1", "workingDir": "/w", "stdin": true, "stdinOnce": true, "tty": true },
        ] }));
        let parts = Parts {
            attempt: 0,
            image: "id".into(),
            image_user: ImageUser::Id(0),
            environment: vec![],
            mounts: vec![],
            devices: vec![],
            needed: ContainerAllocateResponse::default(),
            termination_file: None,
            given: &Given::default(),
        };
        let member = crate::pod_spec::members::find(&pod, "a").expect("there");
        let made = container(&pod, &member, &NodeFacts::default(), parts).expect("config");
        let names = [made.metadata.expect("metadata").name, made.image.expect("image").user_specified_image];
        assert_eq!(names, ["a", "x:1"]);
        assert_eq!((made.working_dir.as_str(), made.stdin, made.stdin_once, made.tty), ("/w", true, true, true));
    }

    #[test]
    fn containers_stop_exactly_at_their_limit() {
        let fits = |count: usize| {
            let pod = json!({"spec": {"containers": vec![json!({"name": "c"}); count]}});
            !is_oversized(&serde_json::from_value(pod).expect("a pod"))
        };
        let limit = limits::CONTAINERS_PER_POD;
        assert_eq!([limit - 1, limit, limit + 1].map(fits), [true, true, false]);
    }
}
