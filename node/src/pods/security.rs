//! Builds CRI security contexts: users, groups, namespaces, seccomp, AppArmor, SELinux, masked paths. No I/O.

use std::sync::LazyLock;

use k8s_openapi::api::core::v1::{
    AppArmorProfile, Pod, PodSecurityContext, PodSpec, SELinuxOptions, SeccompProfile, SecurityContext,
};
use pintle_proto::cri_v1 as api;
use pintle_proto::cri_v1::security_profile::ProfileType;

use super::config::ConfigError;
use crate::pod_spec::members::{self, Member};

/// The directory of `Localhost` seccomp profiles, as with the kubelet.
const SECCOMP_PROFILES: &str = "/var/lib/kubelet/seccomp";
/// Kernel files that expose or change host-wide state.
const MASKED: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// [`MASKED`], plus each CPU's thermal throttle counters, which reveal the load of other pods.
static MASKED_HERE: LazyLock<Vec<String>> = LazyLock::new(|| {
    let cpus = std::fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let counters = cpus.map(|cpu| cpu.path().join("thermal_throttle")).filter(|path| path.exists());
    let mut counters: Vec<String> = counters.map(|path| path.to_string_lossy().into_owned()).collect();
    counters.sort();
    MASKED.iter().map(|path| (*path).to_owned()).chain(counters).collect()
});

/// The user that an image names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageUser {
    Id(i64),
    Name(String),
}

/// The security settings that the node adds to the pod's own.
#[derive(Clone, Debug, Default)]
pub struct Given {
    /// Ids of the pod's user namespace; none if it shares the machine's.
    pub users: Option<api::UserNamespace>,
    /// Whether containers without a seccomp profile get `RuntimeDefault`.
    pub seccomp_default: bool,
    /// Id of the container whose processes an ephemeral one sees.
    pub target: Option<String>,
}

fn namespaces(spec: &PodSpec, given: &Given) -> api::NamespaceOption {
    let node = |on: Option<bool>| on == Some(true);
    let pid = match (node(spec.host_pid), node(spec.share_process_namespace)) {
        (true, _) => api::NamespaceMode::Node,
        (_, true) => api::NamespaceMode::Pod,
        _ if given.target.is_some() => api::NamespaceMode::Target,
        _ => api::NamespaceMode::Container,
    };
    let of = |on| if node(on) { api::NamespaceMode::Node as i32 } else { api::NamespaceMode::Pod as i32 };
    let shared = || api::UserNamespace { mode: api::NamespaceMode::Node as i32, ..Default::default() };
    api::NamespaceOption {
        network: of(spec.host_network),
        pid: pid as i32,
        ipc: of(spec.host_ipc),
        target_id: given.target.clone().filter(|_| pid == api::NamespaceMode::Target).unwrap_or_default(),
        userns_options: Some(given.users.clone().unwrap_or_else(shared)),
    }
}

fn is_privileged(context: Option<&SecurityContext>) -> bool {
    context.and_then(|context| context.privileged) == Some(true)
}

fn seccomp(profile: Option<&SeccompProfile>, default: bool) -> Result<api::SecurityProfile, ConfigError> {
    let (kind, reference) = match profile.map(|profile| profile.type_.as_str()) {
        Some("RuntimeDefault") => (ProfileType::RuntimeDefault, String::new()),
        Some("Localhost") => {
            let path = profile.and_then(|profile| profile.localhost_profile.as_deref()).filter(|path| !path.is_empty());
            (ProfileType::Localhost, format!("{SECCOMP_PROFILES}/{}", path.ok_or(ConfigError::Seccomp)?))
        }
        None if default => (ProfileType::RuntimeDefault, String::new()),
        _ => (ProfileType::Unconfined, String::new()),
    };
    Ok(api::SecurityProfile { profile_type: kind as i32, localhost_ref: reference })
}

/// Returns the effective AppArmor profile of a container.
pub fn apparmor(pod: &Pod, container: &Member<'_>) -> Option<AppArmorProfile> {
    let own = container.security_context.as_ref().and_then(|own| own.app_armor_profile.clone());
    let of_pod = || pod.spec.as_ref()?.security_context.as_ref()?.app_armor_profile.clone();
    // Annotations can change after admission, so this deprecated one neither overrides a field nor lifts confinement.
    let annotated = || {
        let key = format!("container.apparmor.security.beta.kubernetes.io/{}", container.name);
        let name = pod.metadata.annotations.as_ref()?.get(&key)?.strip_prefix("localhost/")?;
        Some(AppArmorProfile { type_: "Localhost".to_owned(), localhost_profile: Some(name.to_owned()) })
    };
    own.or_else(of_pod).or_else(annotated)
}

/// The profile in both forms: runtimes before CRI's field for it know only the text.
fn apparmor_profile(profile: Option<&AppArmorProfile>) -> Result<(Option<api::SecurityProfile>, String), ConfigError> {
    let Some(profile) = profile else { return Ok((None, String::new())) };
    let (kind, reference, text) = match profile.type_.as_str() {
        "RuntimeDefault" => (ProfileType::RuntimeDefault, String::new(), "runtime/default".to_owned()),
        "Localhost" => {
            let name = profile.localhost_profile.clone().filter(|name| !name.trim().is_empty());
            let name = name.ok_or(ConfigError::AppArmor)?;
            (ProfileType::Localhost, name.clone(), format!("localhost/{name}"))
        }
        _ => (ProfileType::Unconfined, String::new(), "unconfined".to_owned()),
    };
    Ok((Some(api::SecurityProfile { profile_type: kind as i32, localhost_ref: reference }), text))
}

fn selinux(options: Option<&SELinuxOptions>) -> Option<api::SeLinuxOption> {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    options.map(|options| api::SeLinuxOption {
        user: text(&options.user),
        role: text(&options.role),
        r#type: text(&options.type_),
        level: text(&options.level),
    })
}

fn groups(security: &PodSecurityContext) -> (Vec<i64>, i32) {
    let groups = security.fs_group.into_iter().chain(security.supplemental_groups.iter().flatten().copied());
    let policy = match security.supplemental_groups_policy.as_deref() {
        Some("Strict") => api::SupplementalGroupsPolicy::Strict,
        _ => api::SupplementalGroupsPolicy::Merge,
    };
    (groups.collect(), policy as i32)
}

fn number(value: i64) -> api::Int64Value {
    api::Int64Value { value }
}

/// Builds the security context of the sandbox.
pub fn sandbox(pod: &Pod, given: &Given) -> api::LinuxSandboxSecurityContext {
    let spec = pod.spec.clone().unwrap_or_default();
    let security = spec.security_context.clone().unwrap_or_default();
    let (supplemental_groups, policy) = groups(&security);
    api::LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces(&spec, given)),
        selinux_options: selinux(security.se_linux_options.as_ref()),
        run_as_user: security.run_as_user.map(number),
        // The runtime refuses a group without a user: it needs to know whose group it is.
        run_as_group: security.run_as_group.filter(|_| security.run_as_user.is_some()).map(number),
        supplemental_groups,
        supplemental_groups_policy: policy,
        // Ephemeral containers count too: the runtime checks this flag each time it creates a privileged container.
        privileged: members::all(pod).any(|container| is_privileged(container.security_context.as_ref())),
        // Not the pod's profile, which may forbid system calls that the pause binary needs.
        seccomp: Some(api::SecurityProfile {
            profile_type: ProfileType::RuntimeDefault as i32,
            localhost_ref: String::new(),
        }),
        ..Default::default()
    }
}

/// Builds the security context of a container.
///
/// # Errors
/// [`ConfigError`] if it would violate `runAsNonRoot`, or a profile has no name.
pub fn container(
    pod: &Pod,
    container: &Member<'_>,
    image: &ImageUser,
    given: &Given,
) -> Result<api::LinuxContainerSecurityContext, ConfigError> {
    let spec = pod.spec.clone().unwrap_or_default();
    let of_pod = spec.security_context.clone().unwrap_or_default();
    let own = container.security_context.clone().unwrap_or_default();
    let user = own.run_as_user.or(of_pod.run_as_user);
    if own.run_as_non_root.or(of_pod.run_as_non_root) == Some(true) {
        not_root(user, image, || about(pod, container))?;
    }
    let privileged = own.privileged == Some(true);
    let capabilities = own.capabilities.as_ref().map(|capabilities| api::Capability {
        add_capabilities: capabilities.add.clone().unwrap_or_default(),
        drop_capabilities: capabilities.drop.clone().unwrap_or_default(),
        ..Default::default()
    });
    let open = privileged || own.proc_mount.as_deref() == Some("Unmasked");
    let (apparmor, apparmor_text) = apparmor_profile(apparmor(pod, container).as_ref())?;
    let (run_as_user, run_as_username) = match (user, image) {
        (Some(id), _) => (Some(number(id)), String::new()),
        (None, ImageUser::Id(id)) => (Some(number(*id)), String::new()),
        // The runtime finds its id in the image's /etc/passwd.
        (None, ImageUser::Name(name)) => (None, name.clone()),
    };
    let (supplemental_groups, policy) = groups(&of_pod);
    let profile = own.seccomp_profile.as_ref().or(of_pod.seccomp_profile.as_ref());
    #[allow(deprecated)] // runtimes before CRI's newer field know only this text
    Ok(api::LinuxContainerSecurityContext {
        capabilities,
        privileged,
        namespace_options: Some(namespaces(&spec, given)),
        selinux_options: selinux(own.se_linux_options.as_ref().or(of_pod.se_linux_options.as_ref())),
        run_as_user,
        run_as_username,
        run_as_group: own.run_as_group.or(of_pod.run_as_group).map(number),
        readonly_rootfs: own.read_only_root_filesystem == Some(true),
        supplemental_groups,
        supplemental_groups_policy: policy,
        no_new_privs: own.allow_privilege_escalation == Some(false),
        masked_paths: if open { Vec::new() } else { MASKED_HERE.clone() },
        readonly_paths: if open { Vec::new() } else { READ_ONLY.iter().map(|path| (*path).to_owned()).collect() },
        seccomp: if privileged { None } else { Some(seccomp(profile, given.seccomp_default)?) },
        apparmor,
        apparmor_profile: apparmor_text,
        ..Default::default()
    })
}

fn about(pod: &Pod, container: &Member<'_>) -> String {
    let part = |value: &Option<String>| value.clone().unwrap_or_default();
    let meta = &pod.metadata;
    format!(
        "(pod: \"{}_{}({})\", container: {})",
        part(&meta.name),
        part(&meta.namespace),
        part(&meta.uid),
        container.name
    )
}

fn not_root(user: Option<i64>, image: &ImageUser, about: impl Fn() -> String) -> Result<(), ConfigError> {
    match (user, image) {
        (Some(0), _) => Err(ConfigError::RootBySpec(about())),
        (None, ImageUser::Id(0)) => Err(ConfigError::RootByImage(about())),
        // A runtime that truncates the ID to 32 bits could arrive at 0.
        (None, ImageUser::Id(id)) if !(1..=i64::from(i32::MAX)).contains(id) => Err(ConfigError::Name(format!(
            "container has runAsNonRoot and image has an invalid user id ({id}). (Must be 1-({})) {}",
            i32::MAX,
            about()
        ))),
        (None, ImageUser::Name(name)) => Err(ConfigError::NamedUser { name: name.clone(), about: about() }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The context of the only container, with `pod` and `own` as security contexts.
    fn made(of_pod: Value, own: Value, image: &ImageUser) -> Result<api::LinuxContainerSecurityContext, ConfigError> {
        let spec = json!({ "securityContext": of_pod, "containers": [{ "name": "a", "securityContext": own }] });
        let pod: Pod = serde_json::from_value(json!({ "metadata": { "name": "p" }, "spec": spec })).expect("pod");
        let member = members::find(&pod, "a").expect("there");
        container(&pod, &member, image, &Given::default())
    }

    #[test]
    fn users_come_from_the_spec_or_else_from_the_image() {
        let named = || ImageUser::Name("nginx".into());
        // (pod, container, image, user, its name, group)
        let table = [
            (json!({}), json!({}), ImageUser::Id(0), Some(0), "", None),
            (json!({}), json!({}), ImageUser::Id(7), Some(7), "", None),
            (json!({}), json!({ "runAsGroup": 3 }), named(), None, "nginx", Some(3)),
            (json!({ "runAsGroup": 3 }), json!({}), ImageUser::Id(7), Some(7), "", Some(3)),
            (json!({ "runAsUser": 5, "runAsGroup": 3 }), json!({ "runAsUser": 6 }), named(), Some(6), "", Some(3)),
        ];
        for (of_pod, own, image, user, name, group) in table {
            let made = made(of_pod.clone(), own.clone(), &image).expect("context");
            let seen = (
                made.run_as_user.map(|id| id.value),
                made.run_as_username.as_str(),
                made.run_as_group.map(|id| id.value),
            );
            assert_eq!(seen, (user, name, group), "{of_pod} {own} {image:?}");
        }
    }

    #[test]
    fn root_is_refused_to_who_does_not_want_it() {
        let refusal = |user: Value, image: ImageUser| {
            let own = json!({ "runAsNonRoot": true, "runAsUser": user });
            made(json!({}), own, &image).err().map(|error| error.to_string())
        };
        let about = "(pod: \"p_()\", container: a)";
        assert_eq!(refusal(json!(5), ImageUser::Id(0)), None);
        assert_eq!(refusal(Value::Null, ImageUser::Id(5)), None);
        for (id, is_valid) in [(-1, false), (1, true), ((1 << 31) - 1, true), (1 << 31, false), (1 << 32, false)] {
            assert_eq!(refusal(Value::Null, ImageUser::Id(id)).is_none(), is_valid, "{id}");
        }
        let text = refusal(json!(0), ImageUser::Id(5)).expect("refused");
        assert_eq!(text, format!("container's runAsUser breaks non-root policy {about}"));
        let text = refusal(Value::Null, ImageUser::Id(0)).expect("refused");
        assert_eq!(text, format!("container has runAsNonRoot and image will run as root {about}"));
        let text = refusal(Value::Null, ImageUser::Name("www".into())).expect("refused");
        assert!(text.contains("image has non-numeric user (www), cannot verify user is non-root"), "{text}");
    }

    #[test]
    fn profiles_reach_the_runtime() {
        let profile = |kind: &str| json!({ "type": kind, "localhostProfile": "mine" });
        // (kind, CRI's kind, seccomp's file, AppArmor's text)
        let table = [
            ("RuntimeDefault", ProfileType::RuntimeDefault, "", "runtime/default"),
            ("Unconfined", ProfileType::Unconfined, "", "unconfined"),
            ("Localhost", ProfileType::Localhost, "/var/lib/kubelet/seccomp/mine", "localhost/mine"),
        ];
        for (kind, want, file, text) in table {
            let both = json!({ "seccompProfile": profile(kind), "appArmorProfile": profile(kind) });
            for (of_pod, own) in [(both.clone(), json!({})), (json!({}), both)] {
                let made = made(of_pod, own, &ImageUser::Id(0)).expect("context");
                let seccomp = made.seccomp.expect("seccomp");
                assert_eq!((seccomp.profile_type, seccomp.localhost_ref.as_str()), (want as i32, file), "{kind}");
                assert_eq!(made.apparmor.map(|profile| profile.profile_type), Some(want as i32), "{kind}");
                #[allow(deprecated)]
                let told = made.apparmor_profile;
                assert_eq!(told, text);
            }
        }
        let plain = made(json!({}), json!({}), &ImageUser::Id(0)).expect("context");
        assert_eq!(plain.seccomp.map(|profile| profile.profile_type), Some(ProfileType::Unconfined as i32));
        assert!(plain.apparmor.is_none());
        let nameless = json!({ "appArmorProfile": { "type": "Localhost" } });
        assert_eq!(made(json!({}), nameless, &ImageUser::Id(0)), Err(ConfigError::AppArmor));
    }

    #[test]
    fn the_deprecated_annotation_selects_a_local_apparmor_profile() {
        let profile = |value: &str| {
            let metadata = json!({ "annotations": { "container.apparmor.security.beta.kubernetes.io/a": value } });
            let pod = json!({ "metadata": metadata, "spec": { "containers": [{ "name": "a" }] } });
            let pod: Pod = serde_json::from_value(pod).expect("pod");
            apparmor(&pod, &members::find(&pod, "a").expect("there")).map(|profile| profile.localhost_profile)
        };
        assert_eq!([profile("localhost/mine"), profile("unconfined")], [Some(Some("mine".to_owned())), None]);
    }

    #[test]
    fn the_sandbox_has_the_runtimes_profile_and_the_pods_labels_and_groups() {
        let security = json!({
            "seccompProfile": { "type": "Localhost", "localhostProfile": "strict" }, "fsGroup": 5, "supplementalGroups": [6],
            "supplementalGroupsPolicy": "Strict", "seLinuxOptions": { "level": "s0:c1,c2" },
        });
        let pod: Pod =
            serde_json::from_value(json!({ "spec": { "containers": [], "securityContext": security } })).expect("pod");
        let made = sandbox(&pod, &Given::default());
        assert_eq!(made.seccomp.map(|profile| profile.profile_type), Some(ProfileType::RuntimeDefault as i32));
        assert_eq!((made.supplemental_groups, made.supplemental_groups_policy), (vec![5, 6], 1));
        assert_eq!(made.selinux_options.map(|options| options.level).as_deref(), Some("s0:c1,c2"));
    }

    #[test]
    fn an_ephemeral_container_sees_the_processes_of_its_target() {
        let spec = |value: Value| serde_json::from_value::<PodSpec>(value).expect("spec");
        let given = Given { target: Some("id".into()), ..Given::default() };
        let own = namespaces(&spec(json!({ "containers": [] })), &given);
        assert_eq!((own.pid, own.target_id.as_str()), (api::NamespaceMode::Target as i32, "id"));
        let shared = namespaces(&spec(json!({ "containers": [], "shareProcessNamespace": true })), &given);
        assert_eq!((shared.pid, shared.target_id.as_str()), (api::NamespaceMode::Pod as i32, ""));
    }

    #[test]
    fn a_privileged_ephemeral_container_makes_the_sandbox_privileged() {
        let is_open = |privileged: bool| {
            let debug = json!([{ "name": "e", "securityContext": { "privileged": privileged } }]);
            let pod = json!({ "spec": { "containers": [{ "name": "a" }], "ephemeralContainers": debug } });
            sandbox(&serde_json::from_value(pod).expect("pod"), &Given::default()).privileged
        };
        assert_eq!([true, false].map(is_open), [true, false]);
    }

    #[test]
    fn a_pod_shares_only_the_host_namespaces_that_it_names() {
        let on_host = |field: &str| {
            let spec: PodSpec = serde_json::from_value(json!({ "containers": [], field: true })).expect("spec");
            let made = namespaces(&spec, &Given::default());
            [made.network, made.pid, made.ipc].map(|mode| mode == api::NamespaceMode::Node as i32)
        };
        let want = [[true, false, false], [false, true, false], [false, false, true]];
        assert_eq!(["hostNetwork", "hostPID", "hostIPC"].map(on_host), want);
    }

    #[test]
    fn privileges_and_labels_reach_the_runtime() {
        let with = |own: Value| made(json!({}), own, &ImageUser::Id(0)).expect("context");
        let capabilities = with(json!({ "capabilities": { "add": ["NET_ADMIN"], "drop": ["ALL"] } })).capabilities;
        let capabilities = capabilities.expect("capabilities");
        assert_eq!([capabilities.add_capabilities, capabilities.drop_capabilities], [["NET_ADMIN"], ["ALL"]]);
        let openness = |own: Value| {
            let made = with(own);
            (made.privileged, made.masked_paths.is_empty(), made.readonly_paths.is_empty())
        };
        assert_eq!(openness(json!({})), (false, false, false));
        assert_eq!(openness(json!({ "procMount": "Unmasked" })), (false, true, true));
        assert_eq!(openness(json!({ "privileged": true })), (true, true, true));
        let labels = json!({ "seLinuxOptions": { "user": "u", "role": "r", "type": "t", "level": "l" } });
        let labels = with(labels).selinux_options.expect("labels");
        assert_eq!([labels.user, labels.role, labels.r#type, labels.level], ["u", "r", "t", "l"]);
    }

    #[test]
    fn a_container_inherits_run_as_non_root_unless_it_sets_it() {
        let starts = |own: Value| made(json!({ "runAsNonRoot": true }), own, &ImageUser::Id(0)).is_ok();
        assert_eq!([json!({}), json!({ "runAsNonRoot": false })].map(starts), [false, true]);
    }
}
