//! Writes to the status of a pod.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::{Errors, checks, container, ip, pod_annotations, security};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const EPHEMERAL: &str = "ephemeralContainerStatuses";
const HEALTH_MESSAGE_BYTES_MAX: usize = 1024;

pub(super) fn update(new: &Value, old: &Value, errors: &mut Errors) {
    let (spec, status, path) = (&new["spec"], &new["status"], Path::new("status"));
    pod_annotations::update(errors, new, old);
    observed_generation(errors, status, &path);
    for (condition, path) in checks::items(status, "conditions", &path) {
        observed_generation(errors, condition, &path);
        let kind = tree::text(condition, "/type");
        checks::invalid(errors, &path.child("Type"), kind, names::qualified_name(kind));
    }
    checks::name(errors, status, "nominatedNodeName", &path, names::dns_subdomain);
    let nominated = |pod| tree::some_text(pod, "/status/nominatedNodeName");
    if tree::some_text(old, "/spec/nodeName").is_some() && nominated(new).is_some() && nominated(new) != nominated(old)
    {
        let text = "may not be set on pods that are already bound to a node";
        errors.push(FieldError::forbidden(&path.child("nominatedNodeName"), text));
    }
    if tree::some_text(old, "/status/qosClass").is_some() {
        checks::immutable(errors, new, old, "/status/qosClass", &path.child("qosClass"));
    }
    addresses(errors, status, &path);
    let containers = container::by_name(spec);
    claims(errors, spec, status, &path);
    extended_claim(errors, &containers, status, &path);
    for list in ["containerStatuses", "initContainerStatuses", EPHEMERAL] {
        stays_terminated(errors, new, old, &containers, list);
        for (status, path) in checks::items(status, list, &path) {
            if let Some(user) = tree::at(status, "/user/linux") {
                security::ids(errors, user, &["uid", "gid"], &path.child("user.linux"));
            }
            resource_health(errors, containers.get(tree::text(status, "/name")).copied(), status, &path);
        }
    }
}

fn observed_generation(errors: &mut Errors, holder: &Value, path: &Path) {
    if let Some(generation @ ..0) = tree::int(holder, "/observedGeneration") {
        errors.push(FieldError::invalid(
            &path.child("observedGeneration"),
            generation,
            "must be a non-negative integer",
        ));
    }
}

fn addresses(errors: &mut Errors, status: &Value, path: &Path) {
    if let Some(first) = tree::list(status, "/hostIPs").first().filter(|first| first["ip"] != status["hostIP"]) {
        errors.push(FieldError::invalid(
            &path.child("hostIPs[0].ip"),
            first["ip"].clone(),
            "must be equal to `hostIP`",
        ));
    }
    for list in ["podIPs", "hostIPs"] {
        for (entry, path) in checks::items(status, list, path) {
            ip::address(errors, tree::text(entry, "/ip"), &path);
        }
        if !ip::is_one_per_family(checks::list(status, list).iter().map(|entry| tree::text(entry, "/ip"))) {
            let text = "may specify no more than one IP for each IP family";
            errors.push(FieldError::invalid(&path.child(list), status[list].clone(), text));
        }
    }
}

fn claims(errors: &mut Errors, spec: &Value, status: &Value, path: &Path) {
    let mut unreported: HashSet<&str> =
        tree::list(spec, "/resourceClaims").iter().map(|claim| tree::text(claim, "/name")).collect();
    for (claim, path) in checks::items(status, "resourceClaimStatuses", path) {
        let name = tree::text(claim, "/name");
        if !unreported.remove(name) {
            let text = "must match the name of an entry in `spec.resourceClaims`, and be unique";
            errors.push(FieldError::invalid(&path.child("name"), name, text));
        }
        checks::name(errors, claim, "resourceClaimName", &path, names::dns_subdomain);
    }
    let named = tree::list(spec, "/resourceClaims").iter().chain(tree::list(status, "/resourceClaimStatuses"));
    let known: HashSet<&str> = named.filter_map(|claim| checks::string(claim, "resourceClaimName")).collect();
    for (claim, path) in checks::items(status, "nodeAllocatableResourceClaimStatuses", path) {
        if let Some(name) =
            checks::required(errors, claim, "resourceClaimName", &path).filter(|name| !known.contains(name))
        {
            errors.push(FieldError::invalid(
                &path.child("resourceClaimName"),
                name,
                "no mapping found in pod reference",
            ));
        }
        if tree::same(claim.get("containers"), None) {
            errors.push(FieldError::required(&path.child("containers"), "must not be empty"));
        }
    }
}

/// The ResourceClaim that the scheduler created for the containers' extended resources.
fn extended_claim(errors: &mut Errors, containers: &HashMap<&str, &Value>, status: &Value, path: &Path) {
    let Some(claim) = checks::get(status, "extendedResourceClaimStatus") else { return };
    let path = path.child("extendedResourceClaimStatus");
    if tree::list(claim, "/requestMappings").is_empty() {
        errors.push(FieldError::required(&path.child("requestMappings"), "at least one request mapping is required"));
    }
    let mut seen = HashSet::new();
    for (mapping, at) in checks::items(claim, "requestMappings", &path) {
        let [name, resource, request] =
            ["/containerName", "/resourceName", "/requestName"].map(|key| tree::text(mapping, key));
        match containers.get(name) {
            None => {
                let text = "must match the name of an entry in spec.initContainers.name or spec.containers.name";
                errors.push(FieldError::invalid(&at.child("containerName"), name, text));
            }
            Some(container) if container["resources"]["requests"][resource].is_null() => {
                let text = "must match the extended resource name of an entry in spec.initContainers.resources.requests or spec.containers.resources.requests";
                errors.push(FieldError::invalid(&at.child("resourceName"), resource, text));
            }
            Some(_) => {}
        }
        checks::invalid(errors, &path.child("requestName"), request, names::dns_label(request));
        if !seen.insert((name, resource, request)) {
            errors.push(FieldError::duplicate(&at.child("containerName"), name));
        }
    }
    checks::required_name(errors, claim, "resourceClaimName", &path, names::dns_subdomain);
}

/// The health of the devices of a container.
fn resource_health(errors: &mut Errors, container: Option<&Value>, status: &Value, path: &Path) {
    if tree::list(status, "/allocatedResourcesStatus").is_empty() {
        return;
    }
    let requested = container.map(|container| -> HashSet<String> {
        let claims =
            tree::list(container, "/resources/claims").iter().map(|claim| match tree::some_text(claim, "/request") {
                Some(request) => format!("claim:{}/{request}", tree::text(claim, "/name")),
                None => format!("claim:{}", tree::text(claim, "/name")),
            });
        claims.chain(tree::entries(container, "/resources/requests").map(|(name, _)| name.to_owned())).collect()
    });
    for (resource, path) in checks::items(status, "allocatedResourcesStatus", path) {
        let name = tree::text(resource, "/name");
        if requested.as_ref().is_some_and(|requested| !requested.contains(name)) {
            let text = "must match one of the container's resource requests or resource claims";
            errors.push(FieldError::invalid(&path.child("name"), name, text));
        }
        let ids = tree::list(resource, "/resources").iter().map(|device| tree::text(device, "/resourceID"));
        checks::unique(errors, ids, |index| path.child("resources").index(index).child("resourceID"));
        for (device, path) in checks::items(resource, "resources", &path) {
            checks::one_of(
                errors,
                tree::text(device, "/health"),
                &path.child("health"),
                &["Healthy", "Unhealthy", "Unknown"],
            );
            if device["message"] == "" {
                errors.push(FieldError::required(&path.child("message"), "must be non-empty if specified"));
            }
            checks::max_bytes(errors, device, "message", &path, HEALTH_MESSAGE_BYTES_MAX);
        }
    }
}

/// A terminated container may start again only as its restart policy allows.
fn stays_terminated(errors: &mut Errors, new: &Value, old: &Value, containers: &HashMap<&str, &Value>, list: &str) {
    let mut rules = containers.values().flat_map(|container| checks::list(container, "restartPolicyRules"));
    if list != EPHEMERAL && rules.any(|rule| rule["action"] == "RestartAllContainers") {
        return;
    }
    let is_terminated = |status: &&Value| tree::at(status, "/state/terminated").is_some();
    let others = checks::list(&new["status"], list).iter().filter(|status| !is_terminated(status));
    let revived: HashSet<&str> = others.map(|status| tree::text(status, "/name")).collect();
    for (index, before) in
        checks::list(&old["status"], list).iter().enumerate().filter(|(_, status)| is_terminated(status))
    {
        let (name, exit_code) =
            (tree::text(before, "/name"), tree::int(before, "/state/terminated/exitCode").unwrap_or(0));
        let restarts = |container: &&Value| list != EPHEMERAL && may_restart(&new["spec"], container, list, exit_code);
        if revived.contains(name) && !containers.get(name).is_some_and(restarts) {
            let path = Path::new("status").child(list).index(index).child("state");
            errors.push(FieldError::forbidden(&path, "may not be transitioned to non-terminated state"));
        }
    }
}

fn may_restart(spec: &Value, container: &Value, list: &str, exit_code: i64) -> bool {
    let matches = |rule: &Value| {
        let is_listed = tree::list(rule, "/exitCodes/values").iter().any(|code| *code == exit_code);
        is_listed == (tree::text(rule, "/exitCodes/operator") == "In")
    };
    match tree::some_text(container, "/restartPolicy").unwrap_or_else(|| tree::text(spec, "/restartPolicy")) {
        _ if checks::list(container, "restartPolicyRules").iter().any(matches) => true,
        "Never" => false,
        // Init containers that succeeded run again in a new sandbox, as after a reboot.
        "OnFailure" => exit_code != 0 || list == "initContainerStatuses",
        _ => true,
    }
}
