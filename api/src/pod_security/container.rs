//! Checks of single containers, and shared helpers for messages.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Violation;
use crate::tree;

/// Every container of a pod: init, ordinary, ephemeral.
pub(super) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    let lists = ["/spec/initContainers", "/spec/containers", "/spec/ephemeralContainers"];
    lists.into_iter().flat_map(|list| tree::list(pod, list))
}

/// `"a", "b"`
pub(super) fn quoted<T: AsRef<str>>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| format!("\"{}\"", item.as_ref())).collect::<Vec<_>>().join(", ")
}

pub(super) fn plural<'a>(one: &'a str, many: &'a str, number: usize) -> &'a str {
    if number == 1 { one } else { many }
}

/// `container "a"`, `containers "a", "b"`
pub(super) fn named(containers: &[&str]) -> String {
    format!("{} {}", plural("container", "containers", containers.len()), quoted(containers))
}

/// The names of the containers for which `is_bad` holds.
pub(super) fn bad<'a>(pod: &'a Value, mut is_bad: impl FnMut(&'a Value) -> bool) -> Vec<&'a str> {
    containers(pod).filter(|container| is_bad(container)).map(|container| tree::text(container, "/name")).collect()
}

pub(super) fn violation(reason: &'static str, detail: String) -> Option<Violation> {
    Some(Violation { reason, detail })
}

/// The setting `field` of a container's security context.
pub(super) fn setting<'a>(container: &'a Value, field: &str) -> Option<&'a Value> {
    tree::at(container, &format!("/securityContext/{field}"))
}

const DEFAULT_CAPABILITIES: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// The containers that add other capabilities than `allowed`, and which.
fn adding<'a>(pod: &'a Value, allowed: &[&str]) -> (Vec<&'a str>, BTreeSet<&'a str>) {
    let mut others = BTreeSet::new();
    let containers = bad(pod, |container| {
        let added = tree::list(container, "/securityContext/capabilities/add").iter().filter_map(Value::as_str);
        let other: Vec<&str> = added.filter(|name| !allowed.contains(name)).collect();
        others.extend(other.iter().copied());
        !other.is_empty()
    });
    (containers, others)
}

fn must_not_add(containers: &[&str], capabilities: &BTreeSet<&str>) -> String {
    let (containers, capabilities) = (named(containers), quoted(capabilities));
    format!("{containers} must not include {capabilities} in securityContext.capabilities.add")
}

pub(super) fn added_capabilities(pod: &Value) -> Option<Violation> {
    let (containers, others) = adding(pod, DEFAULT_CAPABILITIES);
    if containers.is_empty() {
        return None;
    }
    violation("non-default capabilities", must_not_add(&containers, &others))
}

pub(super) fn kept_capabilities(pod: &Value) -> Option<Violation> {
    let keeping = bad(pod, |container| {
        !tree::list(container, "/securityContext/capabilities/drop").iter().any(|name| name == "ALL")
    });
    let (containers, others) = adding(pod, &["NET_BIND_SERVICE"]);
    let mut details = Vec::new();
    if !keeping.is_empty() {
        details.push(format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", named(&keeping)));
    }
    if !containers.is_empty() {
        details.push(must_not_add(&containers, &others));
    }
    if details.is_empty() { None } else { violation("unrestricted capabilities", details.join("; ")) }
}

pub(super) fn host_ports(pod: &Value) -> Option<Violation> {
    let mut ports = BTreeSet::new();
    let containers = bad(pod, |container| {
        let numbers = tree::list(container, "/ports").iter().filter_map(|port| tree::int(port, "/hostPort"));
        let used: Vec<String> = numbers.filter(|port| *port != 0).map(|port| port.to_string()).collect();
        let any = !used.is_empty();
        ports.extend(used);
        any
    });
    if containers.is_empty() {
        return None;
    }
    let (uses, noun) = (plural("uses", "use", containers.len()), plural("hostPort", "hostPorts", ports.len()));
    let ports = ports.into_iter().collect::<Vec<_>>().join(", ");
    violation("hostPort", format!("{} {uses} {noun} {ports}", named(&containers)))
}

pub(super) fn probed_hosts(pod: &Value) -> Option<Violation> {
    const ACTIONS: [&str; 5] =
        ["livenessProbe", "readinessProbe", "startupProbe", "lifecycle/postStart", "lifecycle/preStop"];
    let mut hosts = BTreeSet::new();
    let named_hosts = |container: &Value| -> Vec<String> {
        let of = |action: &str, by: &str| tree::text(container, &format!("/{action}/{by}/host")).to_owned();
        let all = ACTIONS.iter().flat_map(|action| [of(action, "httpGet"), of(action, "tcpSocket")]);
        all.filter(|host| !host.is_empty()).collect()
    };
    let mut containers = bad(pod, |container| {
        let found = named_hosts(container);
        let any = !found.is_empty();
        hosts.extend(found);
        any
    });
    if containers.is_empty() {
        return None;
    }
    containers.sort_unstable();
    containers.dedup();
    let uses = plural("uses", "use", containers.len());
    let noun = plural("probe or lifecycle host", "probe or lifecycle hosts", hosts.len());
    violation("probe or lifecycle host", format!("{} {uses} {noun} {}", named(&containers), quoted(&hosts)))
}

pub(super) fn privileged(pod: &Value) -> Option<Violation> {
    let containers = bad(pod, |container| setting(container, "privileged") == Some(&Value::Bool(true)));
    if containers.is_empty() {
        return None;
    }
    violation("privileged", format!("{} must not set securityContext.privileged=true", named(&containers)))
}

pub(super) fn proc_mount(pod: &Value) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let containers = bad(pod, |container| {
        let other = setting(container, "procMount").and_then(Value::as_str).filter(|mount| *mount != "Default");
        types.extend(other);
        other.is_some()
    });
    if containers.is_empty() {
        return None;
    }
    let (containers, types) = (named(&containers), quoted(types));
    violation("procMount", format!("{containers} must not set securityContext.procMount to {types}"))
}

pub(super) fn escalation(pod: &Value) -> Option<Violation> {
    let containers = bad(pod, |container| setting(container, "allowPrivilegeEscalation") != Some(&Value::Bool(false)));
    if containers.is_empty() {
        return None;
    }
    let detail = format!("{} must set securityContext.allowPrivilegeEscalation=false", named(&containers));
    violation("allowPrivilegeEscalation != false", detail)
}
