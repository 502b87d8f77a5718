//! Network causes: DNS names that an application could not resolve, and NetworkPolicies that block its traffic.
//!
//! A log line only raises a suspicion. It becomes the cause if the cluster's objects confirm it, or if it names the
//! host.

use pintle_api::names;
use pintle_api::selector::Labels;
use serde_json::Value;

use crate::finding::{Cause, Finding};
use crate::inquiry::{Found, Inquiry, items, text};
use crate::kind::{Kind, Subject, encoded};

/// The text that precedes an unresolvable name in the errors of busybox, curl, wget, Go, Node.js, Java, Python, libpq,
/// nginx and nslookup.
const BEFORE_NAME: [&str; 11] = [
    "bad address ",
    "could not resolve host: ",
    "unable to resolve host address ",
    "lookup ",
    "enotfound ",
    "unknownhostexception: ",
    "failed to resolve ",
    "could not translate host name ",
    "host not found in upstream ",
    "can't find ",
    "can't resolve ",
];
/// Go writes `lookup` in other errors, too.
const AFTER_LOOKUP: [&str; 3] = ["no such host", "server misbehaving", ":53"];
/// Error fragments that suggest dropped packets.
const TIMEOUT_WORDS: [&str; 4] = ["timed out", "timeout", "etimedout", "deadline exceeded"];

/// Returns the network cause of the errors in `output`, if there is one.
pub async fn explain(inquiry: &mut Inquiry<'_>, pod: &Value, output: &str) -> Option<Finding> {
    let output = output.to_lowercase();
    if let Some(host) = output.lines().rev().find_map(unresolved) {
        return name(inquiry, pod, host).await;
    }
    // A probe comes from the pod's own node, which no policy blocks.
    let mut own =
        output.lines().filter(|line| !line.contains("probe failed: get ") && !line.contains("probe failed: dial "));
    if own.any(|line| TIMEOUT_WORDS.iter().any(|word| line.contains(word))) {
        egress_blocked(inquiry, pod).await
    } else {
        None
    }
}

/// The name that a line of a log says could not be resolved.
pub fn unresolved(line: &str) -> Option<&str> {
    let fits = |words: &&&str| **words != "lookup " || AFTER_LOOKUP.iter().any(|after| line.contains(after));
    let rest = BEFORE_NAME.iter().filter(fits).find_map(|words| Some(line.split_once(words)?.1))?;
    let rest = rest.trim_start_matches(['\'', '"', '‘']);
    let host =
        rest.split(|one: char| !one.is_ascii_alphanumeric() && one != '-' && one != '.').next()?.trim_end_matches('.');
    // "can't find" and "failed to resolve" also occur for files and modules.
    let is_of_dns = !line.contains("can't find ") || line.contains("nxdomain");
    let is_quoted = !line.contains("failed to resolve ") || line.contains("failed to resolve '");
    Some(host).filter(|host| is_of_dns && is_quoted && names::dns_subdomain(host).is_empty())
}

async fn name(inquiry: &mut Inquiry<'_>, pod: &Value, host: &str) -> Option<Finding> {
    let me = Subject::of(Kind::Pod, pod);
    let broken = |why: String, next: String| {
        Some(Finding::broken(Cause::Dns, format!("The application cannot resolve the name {host}: {why}."), next))
    };
    let outside = || {
        broken(
            "it is not a Service of the cluster".to_owned(),
            "Check its spelling, and whether the nodes themselves can resolve it.".to_owned(),
        )
    };
    let (name, namespace, is_sure) = match host.split('.').collect::<Vec<_>>()[..] {
        [name] => (name, me.namespace.as_str(), true),
        [name, namespace] => (name, namespace, false),
        [name, namespace, "svc", ..] | [_, name, namespace, "svc", ..] => (name, namespace, true),
        _ => return outside(),
    };
    let service = Subject { kind: Kind::Service, namespace: namespace.to_owned(), name: name.to_owned() };
    let found = match inquiry.find(&service.path()).await {
        Found::Object(found) => found,
        Found::Missing if is_sure => {
            let next = format!(
                "Create the Service. If it is in another namespace, write {name}.NAMESPACE: kubectl get services -A --field-selector metadata.name={name}"
            );
            return broken(format!("the namespace {namespace} has no Service {name}"), next);
        }
        Found::Missing => return outside(),
        Found::Unreadable => return None,
    };
    let policy = text(pod, "/spec/dnsPolicy");
    if matches!(policy, "Default" | "None") || (policy == "ClusterFirst" && pod["spec"]["hostNetwork"] == true) {
        let wanted = if pod["spec"]["hostNetwork"] == true { "ClusterFirstWithHostNet" } else { "ClusterFirst" };
        return broken(
            format!("with dnsPolicy {policy}, the pod does not ask the cluster's DNS"),
            format!("Set dnsPolicy: {wanted}."),
        );
    }
    let next = format!("Ask why: pintle why -n {namespace} {service}");
    (found["spec"]["clusterIP"] == "None")
        .then(|| broken("a headless Service has a name only for pods that are ready".to_owned(), next))?
}

/// The policies that isolate `pod` in a direction, `Ingress` or `Egress`.
async fn isolating(inquiry: &mut Inquiry<'_>, pod: &Value, direction: &str) -> Vec<Value> {
    if pod["spec"]["hostNetwork"] == true {
        return Vec::new();
    }
    let path =
        format!("/apis/networking.k8s.io/v1/namespaces/{}/networkpolicies", encoded(text(pod, "/metadata/namespace")));
    let mut policies = inquiry.list(&path, &[]).await.unwrap_or_default();
    policies.retain(|policy| {
        let selects =
            Labels::from_selector(policy.pointer("/spec/podSelector")).is_ok_and(|labels| labels.matches(pod));
        selects && items(policy, "/spec/policyTypes").iter().any(|one| one == direction)
    });
    policies
}

fn names_of(policies: &[Value]) -> String {
    policies.iter().map(|policy| text(policy, "/metadata/name")).collect::<Vec<_>>().join(", ")
}

/// Returns a finding if NetworkPolicies restrict the pod's egress.
async fn egress_blocked(inquiry: &mut Inquiry<'_>, pod: &Value) -> Option<Finding> {
    let policies = isolating(inquiry, pod, "Egress").await;
    let mut rules = policies.iter().flat_map(|policy| items(policy, "/spec/egress")).peekable();
    let allowed = if rules.peek().is_none() { "none at all" } else { "only some" };
    if policies.is_empty() || rules.any(|rule| items(rule, "/to").is_empty() && items(rule, "/ports").is_empty()) {
        return None;
    }
    let sentence = format!(
        "A connection of the program timed out, and the NetworkPolicy {} allows the pod {allowed}.",
        names_of(&policies)
    );
    let describe = Subject::of(Kind::Pod, pod).kubectl("describe networkpolicy");
    Some(Finding::broken(
        Cause::NetworkPolicy,
        sentence,
        format!("Add an egress rule for where it connects: {describe}"),
    ))
}

/// Returns a finding if NetworkPolicies block all ingress to one of the pod's `ports`.
pub async fn ingress_blocked(inquiry: &mut Inquiry<'_>, pod: &Value, ports: &[i64]) -> Option<Finding> {
    let (me, policies) = (Subject::of(Kind::Pod, pod), isolating(inquiry, pod, "Ingress").await);
    if policies.is_empty() {
        return None;
    }
    let opens = |rule: &Value, port: i64| {
        // An entry without a number allows all ports, or has a port name, which may well mean this port.
        let has = |one: &Value| {
            one["port"].as_i64().is_none_or(|first| (first..=one["endPort"].as_i64().unwrap_or(first)).contains(&port))
        };
        items(rule, "/ports").is_empty() || items(rule, "/ports").iter().any(has)
    };
    let is_open =
        |port: i64| policies.iter().flat_map(|policy| items(policy, "/spec/ingress")).any(|rule| opens(rule, port));
    let names = names_of(&policies);
    let Some(port) = ports.iter().find(|port| !is_open(**port)) else {
        inquiry.note(&me, format!("takes only the clients that the NetworkPolicy {names} allows"));
        return None;
    };
    let sentence =
        format!("The NetworkPolicy {names} isolates its pods, and no rule lets anybody reach their port {port}.");
    Some(Finding::broken(
        Cause::NetworkPolicy,
        sentence,
        format!("Add an ingress rule for that port: {}", me.kubectl("describe networkpolicy")),
    ))
}
