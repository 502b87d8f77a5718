//! `spec.os` of a pod, the fields that only one operating system has, and the options for Windows containers.

use serde_json::Value;

use super::{Errors, checks, container};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const NOT_FOR_WINDOWS: &str = "cannot be set for a windows pod";
const LINUX_SPEC: [&str; 4] = ["hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"];
/// The fields of a pod's or a container's security context that need Linux.
const LINUX_SECURITY: [&str; 16] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "sysctls",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
];
const CREDENTIAL_SPEC_KIB_MAX: usize = 64;
const DOMAIN_BYTES_MAX: usize = 255;
const USER_BYTES_MAX: usize = 104;
const HOST_PROCESS: &str = "/securityContext/windowsOptions/hostProcess";

pub(super) fn pod(errors: &mut Errors, spec: &Value, path: &Path) {
    host_processes(errors, spec, path);
    let Some(os) = tree::at(spec, "/os") else { return };
    let (forbidden, why): (&[&str], _) = match tree::text(os, "/name") {
        "" => return errors.push(FieldError::required(&path.child("os").child("name"), "")),
        "linux" => (&["windowsOptions"], "windows options cannot be set for a linux pod"),
        "windows" => {
            checks::forbid(errors, spec, &LINUX_SPEC, path, NOT_FOR_WINDOWS);
            checks::forbid(errors, spec, &["resources"], path, "may not be set for a windows pod");
            (&LINUX_SECURITY, NOT_FOR_WINDOWS)
        }
        other => return errors.push(FieldError::not_supported(&path.child("os"), other, &["linux", "windows"])),
    };
    for (holder, path) in std::iter::once((spec, path.clone())).chain(container::all(spec, path)) {
        checks::forbid(errors, &holder["securityContext"], forbidden, &path.child("securityContext"), why);
    }
}

/// Either all containers of a pod are Windows host processes, on the host's network, or none is.
fn host_processes(errors: &mut Errors, spec: &Value, path: &Path) {
    let setting = |holder| tree::at(holder, HOST_PROCESS).and_then(Value::as_bool);
    let (of_pod, mut all, mut any) = (setting(spec), true, false);
    for (container, path) in container::all(spec, path) {
        if let Some((of_pod, own)) = of_pod.zip(setting(container)).filter(|(of_pod, own)| of_pod != own) {
            let text = format!("pod hostProcess value must be identical if both are specified, was {of_pod}");
            errors.push(FieldError::invalid(&path.child("securityContext.windowsOptions.hostProcess"), own, text));
        }
        let is_host_process = setting(container).or(of_pod).unwrap_or(false);
        (all, any) = (all && is_host_process, any || is_host_process);
    }
    if any && !all {
        let text = "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        errors.push(FieldError::invalid(path, "", text));
    }
    if any && !tree::flag(spec, "/hostNetwork") {
        let text = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.push(FieldError::invalid(&path.child("hostNetwork"), false, text));
    }
}

/// `windowsOptions` of a security context.
pub(super) fn windows_options(errors: &mut Errors, context: &Value, path: &Path) {
    let Some(options) = checks::get(context, "windowsOptions") else { return };
    let path = path.child("windowsOptions");
    checks::name(errors, options, "gmsaCredentialSpecName", &path, names::dns_subdomain);
    checks::name(errors, options, "gmsaCredentialSpec", &path, |spec| match spec.len() {
        0 => vec!["gmsaCredentialSpec cannot be an empty string".into()],
        bytes if bytes > CREDENTIAL_SPEC_KIB_MAX * 1024 => {
            vec![format!("gmsaCredentialSpec size must be under {CREDENTIAL_SPEC_KIB_MAX} KiB")]
        }
        _ => Vec::new(),
    });
    checks::name(errors, options, "runAsUserName", &path, user_name);
}

/// `USER` or `DOMAIN\USER`.
fn user_name(name: &str) -> Vec<String> {
    let (domain, user) = name.split_once('\\').map_or((None, name), |(domain, user)| (Some(domain), user));
    let is_netbios = |domain: &str| {
        (1..=15).contains(&domain.chars().count())
            && !domain.starts_with('.')
            && !domain.contains(|c| r#"/:*?"<>|"#.contains(c))
    };
    let is_dns = |domain: &str| domain.split('.').all(|label| names::dns_label(&label.to_ascii_lowercase()).is_empty());
    let problem = match domain {
        _ if name.is_empty() => " cannot be an empty string".into(),
        _ if name.contains(|c: char| c.is_ascii_control()) => " cannot contain control characters".into(),
        _ if user.contains('\\') => " cannot contain more than one backslash".into(),
        Some(domain) if domain.len() > DOMAIN_BYTES_MAX => {
            format!("'s Domain length must be under {} characters", DOMAIN_BYTES_MAX + 1)
        }
        Some(domain) if !is_netbios(domain) && !is_dns(domain) => {
            "'s Domain doesn't match the NetBios nor the DNS format".into()
        }
        _ if user.is_empty() => "'s User cannot be empty".into(),
        _ if user.len() > USER_BYTES_MAX => {
            format!("'s User length must not be longer than {USER_BYTES_MAX} characters")
        }
        _ if user.trim_matches(['.', ' ']).is_empty() => "'s User cannot contain only periods or spaces".into(),
        _ if user.contains(|c| r#""/:;|=,+*?<>@[]"#.contains(c)) => {
            r#"'s User cannot contain the following characters: "/\:;|=,+*?<>@[]"#.into()
        }
        _ => return Vec::new(),
    };
    vec![format!("runAsUserName{problem}")]
}

/// `lifecycle.stopSignal` of a container.
pub(super) fn stop_signal(errors: &mut Errors, spec: &Value, signal: &str, path: &Path) {
    match tree::text(spec, "/os/name") {
        "" => errors.push(FieldError::forbidden(path, "may not be set for containers with empty `spec.os.name`")),
        "windows" => checks::one_of(errors, signal, path, &["SIGKILL", "SIGTERM"]),
        _ => {
            let lifecycle = crate::schema::message("core.v1.Lifecycle");
            if let Some(signals) = lifecycle.and_then(|message| crate::schema::enumeration(message, "Signal")) {
                checks::one_of(errors, signal, path, &signals.values);
            }
        }
    }
}
