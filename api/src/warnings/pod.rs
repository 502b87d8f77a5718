//! Warnings for pods and workloads: deprecated fields, and values that are easily misunderstood.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;

use serde_json::Value;

use super::{Warnings, Write, deprecated_annotations, host_name, network, node, template_of, volume};
use crate::quantity::Quantity;
use crate::status::Path;
use crate::tree;

static ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        r#"non-functional in v1.16+; use the "priorityClassName" field instead"#,
    ),
    ("security.alpha.kubernetes.io/sysctls", r#"non-functional in v1.11+; use the "sysctls" field instead"#),
    ("security.alpha.kubernetes.io/unsafe-sysctls", r#"non-functional in v1.11+; use the "sysctls" field instead"#),
];
const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";
const SECCOMP: &str = r#"non-functional in v1.27+; use the "seccompProfile" field instead"#;
const APP_ARMOR_CONTAINER: &str = "container.apparmor.security.beta.kubernetes.io/";
const APP_ARMOR: &str = r#"deprecated since v1.30; use the "appArmorProfile" field instead"#;
const MATCHES_NO_POD: &str = "a null labelSelector results in matching no pod";
/// Above these numbers a Job may be unable to list all failed indexes.
const COMPLETIONS_TRACKED: i64 = 100_000;
const PARALLELISM_TRACKED: i64 = 10_000;

/// Warns on creation only: people rarely update pods, while controllers and nodes do it all the time.
pub(super) fn pod(write: &Write<'_>, warnings: &mut Warnings) {
    if write.old.is_none() {
        host_name(write.new, "the Pod's hostname", warnings);
        described(write.new, &Path::default(), warnings);
    }
}

pub(super) fn template(write: &Write<'_>, warnings: &mut Warnings) {
    let at = template_of(write.kind.kind()).unwrap_or_default();
    if let Some(template) = tree::at(write.new, at).filter(|_| write.changes_template()) {
        described(template, &Path::new(at.trim_start_matches('/').replace('/', ".")), warnings);
    }
}

pub(super) fn named_template(write: &Write<'_>, warnings: &mut Warnings) {
    if write.old.is_none() {
        host_name(write.new, "Pod names and hostnames", warnings);
    }
    template(write, warnings);
}

pub(super) fn stateful_set(write: &Write<'_>, warnings: &mut Warnings) {
    template(write, warnings);
    let path = Path::new("spec");
    for (index, claim) in tree::list(write.new, "/spec/volumeClaimTemplates").iter().enumerate() {
        let path = path.child("volumeClaimTemplates").index(index);
        volume::claim_spec(tree::at(claim, "/spec"), &path, warnings);
    }
    if tree::int(write.new, "/spec/revisionHistoryLimit").is_some_and(|limit| limit < 0) {
        let text = "a negative value retains all historical revisions; a value >= 0 is recommended";
        warnings.at(&path.child("revisionHistoryLimit"), text);
    }
}

pub(super) fn job(write: &Write<'_>, warnings: &mut Warnings) {
    job_spec(tree::at(write.new, "/spec"), &Path::new("spec"), write, warnings);
}

pub(super) fn cron_job(write: &Write<'_>, warnings: &mut Warnings) {
    job_spec(tree::at(write.new, "/spec/jobTemplate/spec"), &Path::new("spec.jobTemplate.spec"), write, warnings);
    if write.old.is_some() && tree::text(write.new, "/spec/schedule").contains("TZ") {
        warnings.warn(
            "cannot use TZ or CRON_TZ in spec.schedule, use timeZone instead, see https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details",
        );
    }
}

fn job_spec(spec: Option<&Value>, path: &Path, write: &Write<'_>, warnings: &mut Warnings) {
    let number = |key: &str| spec.and_then(|spec| spec.get(key)).and_then(Value::as_i64).unwrap_or(0);
    let indexed = spec.is_some_and(|spec| tree::text(spec, "/completionMode") == "Indexed");
    let untracked =
        indexed && number("completions") > COMPLETIONS_TRACKED && number("parallelism") > PARALLELISM_TRACKED;
    if untracked && write.changes_template() {
        let text = "In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail";
        warnings.at(path, text);
    }
    named_template(write, warnings);
}

/// A pod or a template of one: metadata and spec.
fn described(pod: &Value, path: &Path, warnings: &mut Warnings) {
    let Some(spec) = tree::at(pod, "/spec") else { return };
    let at = path.child("spec");
    placement(spec, &at, warnings);
    deprecated_annotations(pod, path, ANNOTATIONS, warnings);
    volume::of_pod(spec, &at.child("volumes"), warnings);
    let doubled = |list: &str, key: &str| {
        let items = tree::list(spec, &format!("/{list}"));
        let paths = repeated(items.iter().map(|item| tree::text(item, &format!("/{key}"))));
        paths
            .into_iter()
            .map(|index| (at.child(list).index(index).child(key), tree::text(&items[index], &format!("/{key}"))))
            .collect::<Vec<_>>()
    };
    for (path, ip) in doubled("hostAliases", "ip") {
        warnings.at(&path, format!("duplicate ip {ip:?}"));
    }
    for (path, name) in doubled("imagePullSecrets", "name") {
        warnings.at(&path, format!("duplicate name {name:?}"));
    }
    for (index, secret) in tree::list(spec, "/imagePullSecrets").iter().enumerate() {
        if tree::text(secret, "/name").is_empty() {
            warnings.at(&at.child("imagePullSecrets").index(index).child("name"), r#"invalid empty name """#);
        }
    }
    whole_bytes(tree::at(spec, "/overhead"), &at.child("overhead"), warnings);
    profiles(pod, spec, path, warnings);
    let containers: Vec<(Path, &Value)> = ["initContainers", "containers", "ephemeralContainers"]
        .into_iter()
        .flat_map(|list| {
            let path = at.child(list);
            let items = tree::list(spec, &format!("/{list}")).iter().enumerate();
            items.map(move |(index, container)| (path.index(index), container))
        })
        .collect();
    for (path, container) in &containers {
        for amounts in ["limits", "requests"] {
            let found = tree::at(container, &format!("/resources/{amounts}"));
            whole_bytes(found, &path.child("resources").child(amounts), warnings);
        }
        variables(container, path, warnings);
    }
    ports(&containers, warnings);
    if tree::int(spec, "/terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
        let text = "must be >= 0; negative values are invalid and will be treated as 1";
        warnings.at(&at.child("terminationGracePeriodSeconds"), text);
    }
    network::host_addresses(spec, &at, warnings);
}

/// The indexes of items that duplicate an earlier one.
fn repeated<T: Hash + Eq>(items: impl Iterator<Item = T>) -> Vec<usize> {
    let mut seen = HashSet::new();
    items.enumerate().filter_map(|(index, item)| (!seen.insert(item)).then_some(index)).collect()
}

fn placement(spec: &Value, path: &Path, warnings: &mut Warnings) {
    for (label, _) in tree::entries(spec, "/nodeSelector") {
        if let Some(text) = node::deprecated_label(label) {
            warnings.at(&path.child("nodeSelector").key(label), text);
        }
    }
    if tree::at(spec, "/affinity").is_none() && tree::at(spec, "/topologySpreadConstraints").is_none() {
        return;
    }
    let affinity = path.child("affinity");
    let on_nodes = affinity.child("nodeAffinity");
    let required = "requiredDuringSchedulingIgnoredDuringExecution";
    let preferred = "preferredDuringSchedulingIgnoredDuringExecution";
    let terms = tree::list(spec, &format!("/affinity/nodeAffinity/{required}/nodeSelectorTerms"));
    for (index, term) in terms.iter().enumerate() {
        node::term(term, false, &on_nodes.child(required).child("nodeSelectorTerms").index(index), warnings);
    }
    for (index, term) in tree::list(spec, &format!("/affinity/nodeAffinity/{preferred}")).iter().enumerate() {
        let path = on_nodes.child(preferred).index(index).child("preference");
        node::term(tree::at(term, "/preference").unwrap_or(&Value::Null), true, &path, warnings);
    }
    for (index, constraint) in tree::list(spec, "/topologySpreadConstraints").iter().enumerate() {
        let path = path.child("topologySpreadConstraints").index(index);
        let key = tree::text(constraint, "/topologyKey");
        if let Some(text) = node::deprecated_label(key) {
            warnings.at(&path.child("topologyKey"), format!("{key} is {text}"));
        }
        selects(constraint, &path, warnings);
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        for (index, term) in tree::list(spec, &format!("/affinity/{kind}/{required}")).iter().enumerate() {
            selects(term, &affinity.child(kind).child(required).index(index), warnings);
        }
        for (index, term) in tree::list(spec, &format!("/affinity/{kind}/{preferred}")).iter().enumerate() {
            let path = affinity.child(kind).child(preferred).index(index).child("podAffinityTerm");
            selects(tree::at(term, "/podAffinityTerm").unwrap_or(&Value::Null), &path, warnings);
        }
    }
}

fn selects(term: &Value, path: &Path, warnings: &mut Warnings) {
    if tree::at(term, "/labelSelector").is_none() {
        warnings.at(&path.child("labelSelector"), MATCHES_NO_POD);
    }
}

/// Warns about fractional byte values.
pub(super) fn whole_bytes(amounts: Option<&Value>, path: &Path, warnings: &mut Warnings) {
    for resource in ["memory", "ephemeral-storage", "storage"] {
        let amount =
            amounts.and_then(|amounts| amounts.get(resource)).and_then(|value| Quantity::from_value(value).ok());
        if let Some(amount) = amount.filter(Quantity::is_fractional) {
            let text = format!("fractional byte value \"{amount}\" is invalid, must be an integer");
            warnings.at(&path.key(resource), text);
        }
    }
}

/// Warns about profile annotations: the seccomp ones have no effect, and the AppArmor ones are deprecated.
fn profiles(pod: &Value, spec: &Value, path: &Path, warnings: &mut Warnings) {
    let Some(annotations) = tree::at(pod, "/metadata/annotations") else { return };
    let at = |key: &str| path.child("metadata").child("annotations").key(key);
    if annotations.get(SECCOMP_POD).is_some() && tree::at(spec, "/securityContext/seccompProfile").is_none() {
        warnings.at(&at(SECCOMP_POD), SECCOMP);
    }
    let of_pod = tree::at(spec, "/securityContext/appArmorProfile");
    for list in ["/initContainers", "/containers", "/ephemeralContainers"] {
        for container in tree::list(spec, list) {
            let name = tree::text(container, "/name");
            let key = format!("{SECCOMP_CONTAINER}{name}");
            if annotations.get(&key).is_some() && tree::at(container, "/securityContext/seccompProfile").is_none() {
                warnings.at(&at(&key), SECCOMP);
            }
            let key = format!("{APP_ARMOR_CONTAINER}{name}");
            let profile = annotations.get(&key).and_then(Value::as_str);
            let is_set = tree::at(container, "/securityContext/appArmorProfile").is_some();
            if profile.is_some_and(|profile| !is_set && !is_profile(of_pod, profile)) {
                warnings.at(&at(&key), APP_ARMOR);
            }
        }
    }
}

/// Whether the field and the annotation name the same profile.
fn is_profile(field: Option<&Value>, annotation: &str) -> bool {
    let Some(field) = field else { return false };
    match (tree::text(field, "/type"), annotation.strip_prefix("localhost/")) {
        ("RuntimeDefault", None) => annotation == "runtime/default",
        ("Unconfined", None) => annotation == "unconfined",
        ("Localhost", Some(profile)) => tree::text(field, "/localhostProfile") == profile,
        _ => false,
    }
}

/// Warns about a variable that hides an earlier one of the same name, unless it builds on it.
fn variables(container: &Value, path: &Path, warnings: &mut Warnings) {
    let variables = tree::list(container, "/env");
    for index in repeated(variables.iter().map(|variable| tree::text(variable, "/name"))) {
        let (name, value) = (tree::text(&variables[index], "/name"), tree::text(&variables[index], "/value"));
        let reference = format!("$({name})");
        if tree::at(&variables[index], "/valueFrom").is_some() || value == reference || !value.contains(&reference) {
            let text = format!("hides previous definition of {name:?}, which may be dropped when using apply");
            warnings.at(&path.child("env").index(index), text);
        }
    }
}

/// The uses of one container port and protocol, each with the path of its first occurrence.
#[derive(Default)]
struct PortUses {
    first: Option<Path>,
    /// The first use without a host port.
    inside: Option<Path>,
    exact: HashMap<(String, i64), Path>,
    /// By host port: bound to all host addresses, and to a single one.
    everywhere: HashMap<i64, Path>,
    somewhere: HashMap<i64, Path>,
}

impl PortUses {
    /// Records host port `port` on `ip`, and returns upstream's warning if it conflicts with an earlier use.
    fn clash(&mut self, ip: &str, port: i64, path: &Path) -> Option<String> {
        let exact = self.exact.get(&(ip.to_owned(), port));
        let loose = if port == 0 { self.first.as_ref() } else { self.inside.as_ref() };
        let vague = if ip.is_empty() { self.somewhere.get(&port) } else { self.everywhere.get(&port) };
        let text = match (exact, loose, vague) {
            (Some(other), ..) => Some(("duplicate", other)),
            (None, Some(other), _) => Some(("overlapping", other)),
            (None, None, Some(other)) => Some(("dangerously ambiguous", other)),
            _ => None,
        };
        let text = text.map(|(how, other)| format!("{how} port definition with {}", other.as_str()));
        self.first.get_or_insert_with(|| path.clone());
        self.exact.entry((ip.to_owned(), port)).or_insert_with(|| path.clone());
        let paths = if ip.is_empty() { &mut self.everywhere } else { &mut self.somewhere };
        paths.entry(port).or_insert_with(|| path.clone());
        if port == 0 {
            self.inside.get_or_insert_with(|| path.clone());
        }
        text
    }
}

fn ports(containers: &[(Path, &Value)], warnings: &mut Warnings) {
    let mut seen: HashMap<(i64, &str), PortUses> = HashMap::new();
    let mut names: HashMap<&str, Path> = HashMap::new();
    for (path, container) in containers {
        for (index, port) in tree::list(container, "/ports").iter().enumerate() {
            let path = path.child("ports").index(index);
            let number = |key: &str| port.get(key).and_then(Value::as_i64).unwrap_or(0);
            let (ip, protocol, name) =
                (tree::text(port, "/hostIP"), tree::text(port, "/protocol"), tree::text(port, "/name"));
            let (inside, outside) = (number("containerPort"), number("hostPort"));
            if !ip.is_empty() && outside == 0 {
                let shown =
                    format!("{{Name:{name} HostPort:0 ContainerPort:{inside} Protocol:{protocol} HostIP:{ip}}}");
                warnings.at(&path, format!("hostIP set without hostPort: {shown}"));
            }
            if let Some(clash) = seen.entry((inside, protocol)).or_default().clash(ip, outside, &path) {
                warnings.at(&path, clash);
            }
            if let Some(other) = names.get(name).map(Path::as_str) {
                let text = format!(
                    "duplicate port name {name:?} with {other}, services and probes that select ports by name will use {other}"
                );
                warnings.at(&path, text);
            } else if !name.is_empty() {
                names.insert(name, path);
            }
        }
    }
}
