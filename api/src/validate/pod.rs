//! Pods, and the pod templates inside workloads.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::container::{self, Context, Role};
use super::{
    Errors, affinity, checks, ip, meta, operating_system, pod_annotations, pod_group, resources, security, volume,
};
use crate::meta::Meta;
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

static DNS_POLICIES: [&str; 4] = ["ClusterFirst", "ClusterFirstWithHostNet", "Default", "None"];

/// Limits of `spec.dnsConfig`.
const DNS_NAMESERVERS_MAX: usize = 3;
const DNS_SEARCHES_MAX: usize = 32;
const DNS_SEARCH_CHARACTERS_MAX: usize = 2048;
/// The kernel's limit.
const HOSTNAME_BYTES_MAX: usize = 64;

pub(super) fn object(object: &Value, errors: &mut Errors) {
    let path = super::spec();
    let Some(spec) = tree::at(object, "/spec") else {
        return errors.push(FieldError::required(&path.child("containers"), ""));
    };
    pod_annotations::values(errors, object, &Path::new("metadata").child("annotations"));
    self::spec(errors, spec, &path, true);
    volume::of_pod(errors, spec, Meta::of(object).name(), &path);
    if pod_annotations::is_mirror(object) && !tree::list(spec, "/resourceClaims").is_empty() {
        errors.push(FieldError::forbidden(&Path::new(""), "static pods do not support resource claims"));
    }
}

/// Rules for pods that do not exist yet.
pub(super) fn create_only(object: &Value, errors: &mut Errors) {
    if !tree::list(object, "/spec/ephemeralContainers").is_empty() {
        errors.push(FieldError::forbidden(&super::spec().child("ephemeralContainers"), "cannot be set on create"));
    }
    let gated = !tree::list(object, "/spec/schedulingGates").is_empty();
    if gated && tree::some_text(object, "/spec/nodeName").is_some() {
        let text = "cannot be set until all schedulingGates have been cleared";
        errors.push(FieldError::forbidden(&super::spec().child("nodeName"), text));
    }
    pod_annotations::match_fields(errors, object, &super::spec());
    // Releases accepted this in templates but never in pods, so a stored template must not excuse it.
    for (container, path) in container::all(&object["spec"], &super::spec()) {
        security::proc_mount(errors, &object["spec"], container, &path);
    }
}

pub(super) fn pod_template(object: &Value, errors: &mut Errors) {
    template(errors, tree::at(object, "/template"), &Path::new("template"));
}

/// A `PodTemplateSpec`.
pub(super) fn template(errors: &mut Errors, template: Option<&Value>, path: &Path) {
    let empty = Value::Null;
    let template = template.unwrap_or(&empty);
    checks::labels(errors, template, "/metadata/labels", &path.child("labels"));
    meta::annotations(template, &path.child("annotations"), errors);
    pod_annotations::values(errors, template, &path.child("annotations"));
    let spec_path = path.child("spec");
    match tree::at(template, "/spec") {
        None => errors.push(FieldError::required(&spec_path.child("containers"), "")),
        Some(spec) => {
            self::spec(errors, spec, &spec_path, false);
            pod_annotations::match_fields(errors, template, &spec_path);
            for (container, path) in container::all(spec, &spec_path) {
                security::proc_mount(errors, spec, container, &path);
            }
            if !tree::list(spec, "/ephemeralContainers").is_empty() {
                let text = "ephemeral containers not allowed in pod template";
                errors.push(FieldError::forbidden(&spec_path.child("ephemeralContainers"), text));
            }
        }
    }
}

/// A `PodSpec`, of a pod or of a template.
fn spec(errors: &mut Errors, spec: &Value, path: &Path, of_pod: bool) {
    volume::list(errors, spec, path);
    containers(errors, spec, path, of_pod);
    checks::choice(errors, spec, "restartPolicy", path, &["Always", "OnFailure", "Never"], false);
    checks::choice(errors, spec, "dnsPolicy", path, &DNS_POLICIES, false);
    checks::labels(errors, spec, "/nodeSelector", &path.child("nodeSelector"));
    security::pod(errors, spec, &path.child("securityContext"));
    times(errors, spec, path);
    identities(errors, spec, path);
    affinity::affinity(errors, spec, path);
    affinity::tolerations(errors, spec, path);
    affinity::spread(errors, spec, path);
    dns_config(errors, spec, path);
    host_aliases(errors, spec, path);
    gates(errors, spec, path);
    pod_group::membership(errors, spec, path);
    resource_claims(errors, spec, path);
    resources::of_pod(errors, spec, path);
    resources::overhead(errors, spec, "/overhead", &path.child("overhead"));
    security::user_namespace(errors, spec, path);
    operating_system::pod(errors, spec, path);
    checks::choice(errors, spec, "preemptionPolicy", path, &["Never", "PreemptLowerPriority"], true);
}

fn containers(errors: &mut Errors, spec: &Value, path: &Path, of_pod: bool) {
    let volumes: HashMap<&str, &Value> =
        tree::list(spec, "/volumes").iter().map(|volume| (tree::text(volume, "/name"), volume)).collect();
    let claims =
        tree::list(spec, "/resourceClaims").iter().filter_map(|claim| tree::some_text(claim, "/name")).collect();
    let context = Context { spec, volumes: &volumes, claims: &claims, of_pod };
    let mut taken = HashSet::new();
    for role in Role::ALL {
        container::list(errors, role, path, &context, &mut taken);
    }
}

fn resource_claims(errors: &mut Errors, spec: &Value, path: &Path) {
    let names = tree::list(spec, "/resourceClaims").iter().map(|claim| tree::text(claim, "/name"));
    checks::unique(errors, names, |index| path.child("resourceClaims").index(index).child("name"));
    for (claim, path) in checks::items(spec, "resourceClaims", path) {
        checks::required_name(errors, claim, "name", &path, names::dns_label);
        let sources = ["resourceClaimName", "resourceClaimTemplateName"];
        for key in sources {
            checks::name(errors, claim, key, &path, names::dns_subdomain);
        }
        let text = match sources.map(|key| checks::get(claim, key).is_some()) {
            [true, true] => "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified",
            [false, false] => "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`",
            _ => continue,
        };
        errors.push(FieldError::invalid(&path, claim.clone(), text));
    }
}

fn times(errors: &mut Errors, spec: &Value, path: &Path) {
    checks::in_range(errors, spec, "activeDeadlineSeconds", path, 1, i64::from(i32::MAX));
}

/// Names of other things that the pod mentions.
fn identities(errors: &mut Errors, spec: &Value, path: &Path) {
    for key in ["serviceAccountName", "nodeName", "priorityClassName", "runtimeClassName", "hostnameOverride"] {
        checks::name(errors, spec, key, path, names::dns_subdomain);
    }
    for key in ["hostname", "subdomain"] {
        checks::name(errors, spec, key, path, names::dns_label);
    }
    checks::max_bytes(errors, spec, "hostnameOverride", path, HOSTNAME_BYTES_MAX);
    if checks::get(spec, "hostnameOverride").is_some() {
        for flag in ["setHostnameAsFQDN", "hostNetwork"].into_iter().filter(|flag| spec[flag] == true) {
            let text = format!("may not be specified when {flag} is true");
            errors.push(FieldError::forbidden(&path.child("hostnameOverride"), text));
        }
    }
}

fn dns_config(errors: &mut Errors, spec: &Value, path: &Path) {
    let config = tree::at(spec, "/dnsConfig");
    let path = path.child("dnsConfig");
    let servers = config.map(|config| tree::list(config, "/nameservers")).unwrap_or_default();
    if tree::text(spec, "/dnsPolicy") == "None" {
        if config.is_none() {
            errors.push(FieldError::required(&path, "must provide `dnsConfig` when `dnsPolicy` is None"));
            return;
        }
        if servers.is_empty() {
            let text = "must provide at least one DNS nameserver when `dnsPolicy` is None";
            errors.push(FieldError::required(&path.child("nameservers"), text));
        }
    }
    let Some(config) = config else { return };
    if servers.len() > DNS_NAMESERVERS_MAX {
        let text = format!("must not have more than {DNS_NAMESERVERS_MAX} nameservers");
        errors.push(FieldError::invalid(&path.child("nameservers"), servers.to_vec(), text));
    }
    for (index, server) in servers.iter().enumerate() {
        ip::address(errors, server.as_str().unwrap_or_default(), &path.child("nameservers").index(index));
    }
    let searches = tree::list(config, "/searches");
    let joined: usize = searches.iter().filter_map(Value::as_str).map(|search| search.len() + 1).sum();
    if searches.len() > DNS_SEARCHES_MAX {
        let text = format!("must not have more than {DNS_SEARCHES_MAX} search paths");
        errors.push(FieldError::invalid(&path.child("searches"), searches.to_vec(), text));
    }
    if joined > DNS_SEARCH_CHARACTERS_MAX + 1 {
        let text = format!(
            "must not have more than {DNS_SEARCH_CHARACTERS_MAX} characters (including spaces) in the search list"
        );
        errors.push(FieldError::invalid(&path.child("searches"), searches.to_vec(), text));
    }
    for (index, search) in searches.iter().filter_map(Value::as_str).enumerate() {
        // Underscores are allowed, but not at the end of a label.
        let labels = search.strip_suffix('.').unwrap_or(search).split('.');
        let plain: Vec<String> =
            labels.map(|label| label.replace('_', if label.ends_with('_') { "_" } else { "a" })).collect();
        if search != "." {
            checks::invalid(
                errors,
                &path.child("searches").index(index),
                search,
                names::dns_subdomain(&plain.join(".")),
            );
        }
    }
    for (index, option) in tree::list(config, "/options").iter().enumerate() {
        if tree::text(option, "/name").is_empty() {
            errors.push(FieldError::required(&path.child("options").index(index), "must not be empty"));
        }
    }
}

fn host_aliases(errors: &mut Errors, spec: &Value, path: &Path) {
    for (alias, path) in checks::items(spec, "hostAliases", path) {
        ip::address(errors, tree::text(alias, "/ip"), &path.child("ip"));
        for (name, path) in checks::strings(alias, "hostnames", &path) {
            checks::invalid(errors, &path, name, names::dns_subdomain(name));
        }
    }
}

fn gates(errors: &mut Errors, spec: &Value, path: &Path) {
    for (index, gate) in tree::list(spec, "/readinessGates").iter().enumerate() {
        let condition = tree::text(gate, "/conditionType");
        let path = path.child("readinessGates").index(index).child("conditionType");
        checks::invalid(errors, &path, condition, names::qualified_name(condition));
    }
    let gates = tree::list(spec, "/schedulingGates");
    for (index, gate) in gates.iter().enumerate() {
        let name = tree::text(gate, "/name");
        let path = path.child("schedulingGates").index(index);
        checks::invalid(errors, &path, name, names::qualified_name(name));
    }
    checks::unique(errors, gates.iter().map(|gate| tree::text(gate, "/name")), |index| {
        path.child("schedulingGates").index(index)
    });
}
