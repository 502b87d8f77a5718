//! Containers of a pod: app, init and ephemeral ones.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::{Errors, checks, env, mount, probe, resources, security};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const RESTART_RULES_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;

/// The list of the pod that a container is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    App,
    Init,
    Ephemeral,
}

impl Role {
    pub(super) const ALL: [Self; 3] = [Self::App, Self::Init, Self::Ephemeral];

    pub(super) fn key(self) -> &'static str {
        match self {
            Self::App => "containers",
            Self::Init => "initContainers",
            Self::Ephemeral => "ephemeralContainers",
        }
    }
}

/// The pod that containers belong to.
pub(super) struct Context<'a> {
    pub(super) spec: &'a Value,
    pub(super) volumes: &'a HashMap<&'a str, &'a Value>,
    /// The names in `spec.resourceClaims`.
    pub(super) claims: &'a HashSet<&'a str>,
    /// The containers belong to a pod rather than a template, so pod-only defaults have been applied.
    pub(super) of_pod: bool,
}

/// Every container of a pod's spec, with its path.
pub(super) fn all<'a, 'p>(spec: &'a Value, path: &'p Path) -> impl Iterator<Item = (&'a Value, Path)> + use<'a, 'p> {
    Role::ALL.into_iter().flat_map(move |role| checks::items(spec, role.key(), path))
}

pub(super) fn by_name(spec: &Value) -> HashMap<&str, &Value> {
    let containers = Role::ALL.into_iter().flat_map(|role| checks::list(spec, role.key()));
    containers.map(|container| (tree::text(container, "/name"), container)).collect()
}

/// All containers of `role`. `taken` has the names of the lists that were checked before.
pub(super) fn list<'a>(
    errors: &mut Errors,
    role: Role,
    path: &Path,
    context: &Context<'a>,
    taken: &mut HashSet<&'a str>,
) {
    let path = path.child(role.key());
    let containers = checks::list(context.spec, role.key());
    if role == Role::Ephemeral {
        for (index, container) in containers.iter().enumerate() {
            if let Some(target) =
                tree::some_text(container, "/targetContainerName").filter(|name| !taken.contains(name))
            {
                errors.push(FieldError::not_found(&path.index(index).child("targetContainerName"), target));
            }
        }
    }
    if role == Role::App && containers.is_empty() {
        errors.push(FieldError::required(&path, ""));
    }
    for (index, container) in containers.iter().enumerate() {
        let path = path.index(index);
        if let Some(name) = checks::required(errors, container, "name", &path) {
            checks::invalid(errors, &path.child("name"), name, names::dns_label(name));
            if !taken.insert(name) {
                errors.push(FieldError::duplicate(&path.child("name"), name));
            }
        }
        one(errors, container, role, &path, context);
    }
    match role {
        Role::App => host_port_conflicts(errors, containers, &path),
        // Init containers run one after another.
        Role::Init => containers.chunks(1).for_each(|one| host_port_conflicts(errors, one, &path)),
        Role::Ephemeral => {}
    }
}

fn one(errors: &mut Errors, container: &Value, role: Role, path: &Path, context: &Context<'_>) {
    match context.of_pod {
        true => image(errors, container, path),
        // Templates may have a blank image that a tool replaces.
        false => drop(checks::required(errors, container, "image", path)),
    }
    checks::choice(errors, container, "terminationMessagePolicy", path, &["FallbackToLogsOnError", "File"], false);
    checks::choice(errors, container, "imagePullPolicy", path, &["Always", "IfNotPresent", "Never"], false);
    env::variables(errors, container, path, context.volumes);
    mount::all(errors, container, path, context.volumes);
    security::container(errors, container, path);
    resize_policy(errors, container, role, path, context);
    if role == Role::Ephemeral {
        forbidden_for_ephemeral(errors, container, path);
        return;
    }
    ports(errors, container, role, path, context);
    if let Some(requirements) = tree::at(container, "/resources") {
        resources::of_container(errors, requirements, context.claims, &path.child("resources"));
    }
    if !runs_once(container, role) {
        probe::probes(errors, container, path);
        probe::lifecycle(errors, context.spec, container, path);
    } else {
        let text = "may not be set for init containers without restartPolicy=Always";
        checks::forbid(
            errors,
            container,
            &["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"],
            path,
            text,
        );
    }
    restart_policy(errors, container, path);
}

/// Whether the container is an init container, and not a sidecar.
pub(super) fn runs_once(container: &Value, role: Role) -> bool {
    role == Role::Init && tree::text(container, "/restartPolicy") != "Always"
}

pub(super) fn image(errors: &mut Errors, container: &Value, path: &Path) {
    let Some(image) = checks::required(errors, container, "image", path) else { return };
    if image.trim() != image {
        let text = "must not have leading or trailing whitespace";
        errors.push(FieldError::invalid(&path.child("image"), image, text));
    }
}

fn restart_policy(errors: &mut Errors, container: &Value, path: &Path) {
    checks::choice(errors, container, "restartPolicy", path, &["Always", "Never", "OnFailure"], true);
    if checks::get(container, "restartPolicy").is_none() && !checks::list(container, "restartPolicyRules").is_empty() {
        let text = "must specify restartPolicy when restart rules are used";
        errors.push(FieldError::required(&path.child("restartPolicy"), text));
    }
    for (rule, path) in checks::at_most(errors, container, "restartPolicyRules", path, RESTART_RULES_MAX) {
        checks::one_of(
            errors,
            tree::text(rule, "/action"),
            &path.child("action"),
            &["Restart", "RestartAllContainers"],
        );
        let path = path.child("exitCodes");
        let Some(codes) = checks::get(rule, "exitCodes") else {
            errors.push(FieldError::required(&path, "must be specified"));
            continue;
        };
        checks::one_of(errors, tree::text(codes, "/operator"), &path.child("operator"), &["In", "NotIn"]);
        drop(checks::at_most(errors, codes, "values", &path, EXIT_CODES_MAX));
    }
}

fn resize_policy(errors: &mut Errors, container: &Value, role: Role, path: &Path, context: &Context<'_>) {
    let mut seen = HashSet::new();
    for (policy, at) in checks::items(container, "resizePolicy", path) {
        let list = path.child("resizePolicy");
        let (resource, restart) = (tree::text(policy, "/resourceName"), tree::text(policy, "/restartPolicy"));
        if !seen.insert(resource) {
            errors.push(FieldError::duplicate(&at, resource));
        }
        checks::one_of(errors, resource, &list, &["cpu", "memory"]);
        checks::one_of(errors, restart, &list, &["NotRequired", "RestartContainer"]);
        if restart != "NotRequired" && context.spec["restartPolicy"] == "Never" {
            errors.push(FieldError::invalid(
                &list,
                restart,
                "must be 'NotRequired' when pod `restartPolicy` is 'Never'",
            ));
        }
        if restart == "RestartContainer" && runs_once(container, role) {
            let text = "must not be set to 'RestartContainer' for non-sidecar initContainers";
            errors.push(FieldError::invalid(&at.child("restartPolicy"), restart, text));
        }
    }
}

fn forbidden_for_ephemeral(errors: &mut Errors, container: &Value, path: &Path) {
    for key in ["ports", "livenessProbe", "readinessProbe", "startupProbe", "lifecycle", "resources", "resizePolicy"] {
        if container.get(key).is_some_and(|value| !tree::same(Some(value), None)) {
            errors.push(FieldError::forbidden(&path.child(key), "cannot be set for an Ephemeral Container"));
        }
    }
    for (index, mount) in tree::list(container, "/volumeMounts").iter().enumerate() {
        for key in ["subPath", "subPathExpr"] {
            if tree::some_text(mount, &format!("/{key}")).is_some() {
                let path = path.child("volumeMounts").index(index).child(key);
                errors.push(FieldError::forbidden(&path, "cannot be set for an Ephemeral Container"));
            }
        }
    }
}

fn ports(errors: &mut Errors, container: &Value, role: Role, path: &Path, context: &Context<'_>) {
    let ports = tree::list(container, "/ports");
    checks::unique(errors, ports.iter().map(|port| tree::text(port, "/name")), |index| {
        path.child("ports").index(index).child("name")
    });
    for (index, port) in ports.iter().enumerate() {
        let path = path.child("ports").index(index);
        if let Some(name) = tree::some_text(port, "/name") {
            checks::invalid(errors, &path.child("name"), name, names::port_name(name));
        }
        let number = tree::int(port, "/containerPort").unwrap_or(0);
        let host = tree::int(port, "/hostPort").unwrap_or(0);
        match number {
            0 => errors.push(FieldError::required(&path.child("containerPort"), "")),
            number => checks::port(errors, number, &path.child("containerPort")),
        }
        if host != 0 {
            checks::port(errors, host, &path.child("hostPort"));
        }
        if role == Role::App && context.spec["hostNetwork"] == true && host != number && (context.of_pod || host != 0) {
            let text = "must match `containerPort` when `hostNetwork` is true";
            errors.push(FieldError::invalid(&path.child("hostPort"), host, text));
        }
        checks::choice(errors, port, "protocol", &path, &checks::PROTOCOLS, false);
    }
}

/// Two containers cannot have one port of the host.
fn host_port_conflicts(errors: &mut Errors, containers: &[Value], path: &Path) {
    let mut taken = HashSet::new();
    for (index, container) in containers.iter().enumerate() {
        for (at, port) in tree::list(container, "/ports").iter().enumerate() {
            let Some(number) = tree::int(port, "/hostPort").filter(|number| *number != 0) else { continue };
            let key = format!("{}/{}/{number}", tree::text(port, "/protocol"), tree::text(port, "/hostIP"));
            if !taken.insert(key.clone()) {
                errors.push(FieldError::duplicate(&path.index(index).child("ports").index(at).child("hostPort"), key));
            }
        }
    }
}
