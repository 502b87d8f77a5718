//! Checks of settings that a pod or its containers may have. A container's setting overrides the pod's.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Violation;
use super::container::{bad, containers, named, plural, quoted, setting, violation};
use crate::meta::Meta;
use crate::tree;

/// Names the offenders: `pod and containers "a", "b"`.
fn setters(pod: bool, containers: &[&str]) -> Option<String> {
    let containers = (!containers.is_empty()).then(|| named(containers));
    let all: Vec<String> = pod.then(|| "pod".to_owned()).into_iter().chain(containers).collect();
    if all.is_empty() { None } else { Some(all.join(" and ")) }
}

/// The setting `field` of the pod's own security context.
fn own<'a>(pod: &'a Value, field: &str) -> Option<&'a Value> {
    pod.get("spec").and_then(|spec| setting(spec, field))
}

pub(super) fn host_namespaces(pod: &Value) -> Option<Violation> {
    let shared = ["hostNetwork", "hostPID", "hostIPC"].into_iter();
    let shared: Vec<String> = shared
        .filter(|field| tree::flag(pod, &format!("/spec/{field}")))
        .map(|field| format!("{field}=true"))
        .collect();
    if shared.is_empty() { None } else { violation("host namespaces", shared.join(", ")) }
}

pub(super) fn host_process(pod: &Value) -> Option<Violation> {
    const FIELD: &str = "windowsOptions/hostProcess";
    let yes = Some(&Value::Bool(true));
    let containers = bad(pod, |container| setting(container, FIELD) == yes);
    let setters = setters(own(pod, FIELD) == yes, &containers)?;
    violation("hostProcess", format!("{setters} must not set securityContext.windowsOptions.hostProcess=true"))
}

/// The forbidden profiles in `field`: whether the pod has one, which containers do, and the profile types.
fn profiles<'a>(pod: &'a Value, field: &str) -> (bool, Vec<&'a str>, BTreeSet<&'a str>) {
    let mut types = BTreeSet::new();
    let mut is_bad = |profile: Option<&'a Value>| {
        let other = profile.map(|profile| tree::text(profile, "/type"));
        let other = other.filter(|profile| !matches!(*profile, "RuntimeDefault" | "Localhost"));
        types.extend(other);
        other.is_some()
    };
    let of_pod = is_bad(own(pod, field));
    let containers = bad(pod, |container| is_bad(setting(container, field)));
    (of_pod, containers, types)
}

pub(super) fn app_armor(pod: &Value) -> Option<Violation> {
    const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";
    let (of_pod, containers, types) = profiles(pod, "appArmorProfile");
    let is_bad = |value: &str| !value.is_empty() && value != "runtime/default" && !value.starts_with("localhost/");
    let annotations = Meta::of(pod).annotations().into_iter().flatten();
    let mut annotations: Vec<String> = annotations
        .filter(|(key, _)| key.starts_with(ANNOTATION))
        .map(|(key, value)| (key, value.as_str().unwrap_or_default()))
        .filter(|(_, value)| is_bad(value))
        .map(|(key, value)| format!("{key}={value:?}"))
        .collect();
    annotations.sort_unstable();
    let noted = (!annotations.is_empty()).then(|| plural("annotation", "annotations", annotations.len()).to_owned());
    let who: Vec<String> = setters(of_pod, &containers).into_iter().chain(noted).collect();
    if who.is_empty() {
        return None;
    }
    let profiles: Vec<String> = types.into_iter().map(str::to_owned).chain(annotations).collect();
    let reason = plural("forbidden AppArmor profile", "forbidden AppArmor profiles", profiles.len());
    let detail = format!("{} must not set AppArmor profile type to {}", who.join(" and "), quoted(profiles));
    violation(reason, detail)
}

fn forbidden_seccomp((of_pod, containers, types): (bool, Vec<&str>, BTreeSet<&str>)) -> Option<Violation> {
    let setters = setters(of_pod, &containers)?;
    let types = quoted(types);
    violation("seccompProfile", format!("{setters} must not set securityContext.seccompProfile.type to {types}"))
}

pub(super) fn seccomp(pod: &Value) -> Option<Violation> {
    forbidden_seccomp(profiles(pod, "seccompProfile"))
}

pub(super) fn missing_seccomp(pod: &Value) -> Option<Violation> {
    if let Some(forbidden) = seccomp(pod) {
        return Some(forbidden);
    }
    if own(pod, "seccompProfile").is_some() {
        return None;
    }
    let containers = bad(pod, |container| setting(container, "seccompProfile").is_none());
    if containers.is_empty() {
        return None;
    }
    let detail = format!(
        "pod or {} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"",
        named(&containers)
    );
    violation("seccompProfile", detail)
}

/// Checks the legacy seccomp annotations.
pub(super) fn seccomp_annotations(pod: &Value) -> Option<Violation> {
    const OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
    const OF_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";
    let names = containers(pod).map(|container| format!("{OF_CONTAINER}{}", tree::text(container, "/name")));
    let is_bad =
        |value: &str| !matches!(value, "runtime/default" | "docker/default") && !value.starts_with("localhost/");
    let forbidden: BTreeSet<String> = names
        .chain([OF_POD.to_owned()])
        .filter_map(|key| {
            let value = Meta::of(pod).annotation(&key)?;
            is_bad(value).then(|| format!("{key}={value:?}"))
        })
        .collect();
    if forbidden.is_empty() {
        return None;
    }
    let noun = plural("annotation", "annotations", forbidden.len());
    let forbidden = forbidden.into_iter().collect::<Vec<_>>().join(", ");
    violation("seccompProfile", format!("forbidden {noun} {forbidden}"))
}

/// `minor` is the version from which the allowed types count.
pub(super) fn se_linux(pod: &Value, minor: u32) -> Option<Violation> {
    let (mut types, mut user, mut role) = (BTreeSet::new(), false, false);
    let mut is_bad = |options: Option<&Value>| {
        let Some(options) = options else { return false };
        let text = |field| tree::text(options, field);
        let allowed = match text("/type") {
            "" | "container_t" | "container_init_t" | "container_kvm_t" => true,
            "container_engine_t" => minor >= 31,
            _ => false,
        };
        if !allowed {
            types.insert(text("/type").to_owned());
        }
        let (has_user, has_role) = (!text("/user").is_empty(), !text("/role").is_empty());
        user |= has_user;
        role |= has_role;
        !allowed || has_user || has_role
    };
    let of_pod = is_bad(own(pod, "seLinuxOptions"));
    let containers = bad(pod, |container| is_bad(setting(container, "seLinuxOptions")));
    let setters = setters(of_pod, &containers)?;
    let types = (!types.is_empty()).then(|| format!("{} {}", plural("type", "types", types.len()), quoted(&types)));
    let said = [user.then(|| "user may not be set".to_owned()), role.then(|| "role may not be set".to_owned())];
    let wrong = types.into_iter().chain(said.into_iter().flatten()).collect::<Vec<_>>().join("; ");
    violation("seLinuxOptions", format!("{setters} set forbidden securityContext.seLinuxOptions: {wrong}"))
}

/// Safe sysctls, and since which version they count as such.
pub(super) const SYSCTLS: &[(&str, u32)] = &[
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
    ("net.ipv4.tcp_slow_start_after_idle", 37),
    ("net.ipv4.tcp_notsent_lowat", 37),
];

pub(super) fn sysctls(pod: &Value, minor: u32) -> Option<Violation> {
    let names = tree::list(pod, "/spec/securityContext/sysctls").iter().map(|sysctl| tree::text(sysctl, "/name"));
    let is_safe = |name: &str| SYSCTLS.iter().any(|(safe, since)| *safe == name && *since <= minor);
    let forbidden: Vec<&str> = names.filter(|name| !is_safe(name)).collect();
    if forbidden.is_empty() { None } else { violation("forbidden sysctls", forbidden.join(", ")) }
}

pub(super) fn may_be_root(pod: &Value) -> Option<Violation> {
    const FIELD: &str = "runAsNonRoot";
    let no = Some(&Value::Bool(false));
    let containers = bad(pod, |container| setting(container, FIELD) == no);
    if let Some(setters) = setters(own(pod, FIELD) == no, &containers) {
        let detail = format!("{setters} must not set securityContext.runAsNonRoot=false");
        return violation("runAsNonRoot != true", detail);
    }
    if own(pod, FIELD).is_some() {
        return None;
    }
    let containers = bad(pod, |container| setting(container, FIELD).is_none());
    if containers.is_empty() {
        return None;
    }
    let detail = format!("pod or {} must set securityContext.runAsNonRoot=true", named(&containers));
    violation("runAsNonRoot != true", detail)
}

pub(super) fn is_root(pod: &Value) -> Option<Violation> {
    let is_zero = |user: Option<&Value>| user.and_then(Value::as_i64) == Some(0);
    let containers = bad(pod, |container| is_zero(setting(container, "runAsUser")));
    let setters = setters(is_zero(own(pod, "runAsUser")), &containers)?;
    violation("runAsUser=0", format!("{setters} must not set runAsUser=0"))
}
