//! Security contexts of pods and containers.

use serde_json::Value;

use super::{Errors, checks, container, operating_system};
use crate::status::{FieldError, Path};
use crate::tree;

const ID_MAX: i64 = i32::MAX as i64;
const APPARMOR_NAME_BYTES_MAX: usize = 4095;

pub(super) fn pod(errors: &mut Errors, spec: &Value, path: &Path) {
    let Some(context) = tree::at(spec, "/securityContext") else { return };
    ids(errors, context, &["fsGroup", "runAsUser", "runAsGroup"], path);
    if tree::flag(spec, "/shareProcessNamespace") && tree::flag(spec, "/hostPID") {
        let text = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.push(FieldError::invalid(&path.child("shareProcessNamespace"), true, text));
    }
    sysctls(errors, spec, context, &path.child("sysctls"));
    checks::choice(errors, context, "fsGroupChangePolicy", path, &["Always", "OnRootMismatch"], true);
    checks::choice(errors, context, "supplementalGroupsPolicy", path, &["Merge", "Strict"], true);
    profile(errors, context, "seccompProfile", path);
    profile(errors, context, "appArmorProfile", path);
    checks::choice(errors, context, "seLinuxChangePolicy", path, &["MountOption", "Recursive"], true);
    operating_system::windows_options(errors, context, path);
}

/// The user and group IDs `keys` of `holder`, and its supplemental groups.
pub(super) fn ids(errors: &mut Errors, holder: &Value, keys: &[&str], path: &Path) {
    for key in keys {
        checks::in_range(errors, holder, key, path, 0, ID_MAX);
    }
    for (group, path) in checks::items(holder, "supplementalGroups", path) {
        if !group.as_i64().is_some_and(|id| (0..=ID_MAX).contains(&id)) {
            errors.push(FieldError::invalid(&path, group.clone(), checks::range_text(0, ID_MAX)));
        }
    }
}

fn has_user_namespace(spec: &Value) -> bool {
    spec["hostUsers"] == false
}

/// A pod with its own user namespace shares no other namespace with the host, and gets no block devices.
pub(super) fn user_namespace(errors: &mut Errors, spec: &Value, path: &Path) {
    if !has_user_namespace(spec) {
        return;
    }
    let why = "when `hostUsers` is false";
    for (key, shown) in [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")] {
        if spec[key] == true {
            errors.push(FieldError::forbidden(&path.child(shown), why));
        }
    }
    for (container, path) in container::all(spec, path) {
        checks::forbid(errors, container, &["volumeDevices"], &path, why);
    }
}

/// Outside a user namespace, an unmasked `/proc` lets the container's root change the host's kernel.
pub(super) fn proc_mount(errors: &mut Errors, spec: &Value, container: &Value, path: &Path) {
    if tree::text(container, "/securityContext/procMount") == "Unmasked" && !has_user_namespace(spec) {
        let path = path.child("securityContext").child("procMount");
        errors.push(FieldError::invalid(&path, "Unmasked", "`hostUsers` must be false to use `Unmasked`"));
    }
}

fn sysctls(errors: &mut Errors, spec: &Value, context: &Value, path: &Path) {
    let sysctls = tree::list(context, "/sysctls");
    checks::unique(errors, sysctls.iter().map(|sysctl| tree::text(sysctl, "/name")), |index| {
        path.index(index).child("name")
    });
    for (index, sysctl) in sysctls.iter().enumerate() {
        let path = path.index(index);
        let Some(name) = checks::required(errors, sysctl, "name", &path) else { continue };
        let valid = name.len() <= 253
            && name.split(['.', '/']).all(|part| {
                let edge = |b: Option<&u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
                let bytes = part.as_bytes();
                edge(bytes.first())
                    && edge(bytes.last())
                    && bytes.iter().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'_'))
            });
        if !valid {
            let text = "must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
            errors.push(FieldError::invalid(&path.child("name"), name, text));
        }
        let dotted = name.replace('/', ".");
        if tree::flag(spec, "/hostNetwork") && dotted.starts_with("net.") {
            errors.push(FieldError::invalid(
                &path.child("name"),
                name,
                "may not be specified when 'hostNetwork' is true",
            ));
        }
        let is_ipc = ["kernel.shm", "kernel.msg", "fs.mqueue."].iter().any(|prefix| dotted.starts_with(prefix))
            || dotted == "kernel.sem";
        if tree::flag(spec, "/hostIPC") && is_ipc {
            errors.push(FieldError::invalid(&path.child("name"), name, "may not be specified when 'hostIPC' is true"));
        }
    }
}

/// Seccomp and AppArmor profiles have one shape.
fn profile(errors: &mut Errors, context: &Value, key: &str, path: &Path) {
    let Some(profile) = context.get(key).filter(|profile| profile.is_object()) else { return };
    let path = path.child(key);
    checks::choice(errors, profile, "type", &path, &["Localhost", "RuntimeDefault", "Unconfined"], false);
    let what = if key == "seccompProfile" { "seccomp" } else { "AppArmor" };
    let at = path.child("localhostProfile");
    match (tree::text(profile, "/type"), checks::string(profile, "localhostProfile")) {
        ("Localhost", Some(file)) if what == "seccomp" => checks::local_path(errors, file, &at),
        ("Localhost", None | Some("")) => {
            errors.push(FieldError::required(&at, format!("must be set when {what} type is Localhost")));
        }
        ("Localhost", Some(name)) if name.trim() != name => {
            errors.push(FieldError::invalid(&at, name, "must not be padded with whitespace"));
        }
        ("Localhost", Some(_)) => {
            checks::max_bytes(errors, profile, "localhostProfile", &path, APPARMOR_NAME_BYTES_MAX)
        }
        (_, Some(name)) => {
            errors.push(FieldError::invalid(&at, name, format!("can only be set when {what} type is Localhost")));
        }
        (_, None) => {}
    }
}

pub(super) fn container(errors: &mut Errors, container: &Value, path: &Path) {
    let Some(context) = tree::at(container, "/securityContext") else { return };
    let path = path.child("securityContext");
    ids(errors, context, &["runAsUser", "runAsGroup"], &path);
    operating_system::windows_options(errors, context, &path);
    checks::choice(errors, context, "procMount", &path, &["Default", "Unmasked"], true);
    profile(errors, context, "seccompProfile", &path);
    profile(errors, context, "appArmorProfile", &path);
    if tree::at(context, "/allowPrivilegeEscalation").and_then(Value::as_bool) == Some(false) {
        if tree::flag(context, "/privileged") {
            let text = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
            errors.push(FieldError::invalid(&path, context.clone(), text));
        }
        let added = tree::list(context, "/capabilities/add");
        if added.iter().any(|capability| capability.as_str() == Some("CAP_SYS_ADMIN")) {
            let text = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            errors.push(FieldError::invalid(&path, context.clone(), text));
        }
    }
}
