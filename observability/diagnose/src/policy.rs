//! Finds the NetworkPolicies that block a pod's traffic.

use pintle_api::selector::Labels;
use serde_json::Value;

use crate::finding::{Cause, Finding};
use crate::inquiry::{Inquiry, items, names_of, pairs, text};
use crate::kind::{Kind, ObjectRef, encoded};

/// How the doubt of [`ingress_blocked`] begins.
pub const RESTRICTED: &str = "Its pods are ready, but take only the clients";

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

/// Returns a finding if NetworkPolicies restrict the pod's egress.
pub async fn egress_blocked(inquiry: &mut Inquiry<'_>, pod: &Value) -> Option<Finding> {
    let policies = isolating(inquiry, pod, "Egress").await;
    let mut rules = policies.iter().flat_map(|policy| items(policy, "/spec/egress")).peekable();
    let allowed = if rules.peek().is_none() { "none at all" } else { "only some" };
    if policies.is_empty() || rules.any(|rule| items(rule, "/to").is_empty() && items(rule, "/ports").is_empty()) {
        return None;
    }
    let sentence = format!(
        "A connection of the application timed out, and the NetworkPolicy {} allows the pod {allowed}.",
        names_of(&policies)
    );
    let describe = ObjectRef::of(Kind::Pod, pod).kubectl("describe networkpolicy");
    Some(Finding::broken(
        Cause::NetworkPolicy,
        sentence,
        format!("Add an egress rule for where it connects: {describe}"),
    ))
}

/// The ingress rules of `policies` that apply to `port`.
fn rules_for(policies: &[Value], port: i64) -> impl Iterator<Item = &Value> {
    // An entry without a number allows all ports, or has a port name, which may well mean this port.
    let has = move |one: &Value| {
        one["port"].as_i64().is_none_or(|first| (first..=one["endPort"].as_i64().unwrap_or(first)).contains(&port))
    };
    let rules = policies.iter().flat_map(|policy| items(policy, "/spec/ingress"));
    rules.filter(move |rule| items(rule, "/ports").is_empty() || items(rule, "/ports").iter().any(has))
}

/// Returns a finding if NetworkPolicies block all ingress to one of the pod's `ports`, and a doubt if they restrict it.
pub async fn ingress_blocked(inquiry: &mut Inquiry<'_>, pod: &Value, ports: &[i64]) -> Option<Finding> {
    let (me, policies) = (ObjectRef::of(Kind::Pod, pod), isolating(inquiry, pod, "Ingress").await);
    let (names, describe) =
        ((!policies.is_empty()).then(|| names_of(&policies))?, me.kubectl("describe networkpolicy"));
    if let Some(port) = ports.iter().find(|port| rules_for(&policies, **port).next().is_none()) {
        let sentence =
            format!("The NetworkPolicy {names} isolates its pods, and no rule lets anybody reach their port {port}.");
        let next = format!("Add an ingress rule for that port, which is the targetPort of the Service: {describe}");
        return Some(Finding::broken(Cause::NetworkPolicy, sentence, next));
    }
    ports.iter().find(|port| rules_for(&policies, **port).all(|rule| !items(rule, "/from").is_empty()))?;
    let sentence = format!("{RESTRICTED} that the NetworkPolicy {names} allows.");
    Some(Finding::doubt(
        sentence,
        format!("Ask why about the client's pod, or compare its labels and namespace with: {describe}"),
    ))
}

/// Returns a finding if the NetworkPolicies of `server` do not admit `client` to `port`.
pub async fn client_blocked(inquiry: &mut Inquiry<'_>, client: &Value, server: &Value, port: i64) -> Option<Finding> {
    let (me, policies) = (ObjectRef::of(Kind::Pod, client), isolating(inquiry, server, "Ingress").await);
    policies.first()?;
    let namespace = inquiry.read(&me.beside(Kind::Namespace, &me.namespace).path()).await.ok()?;
    let selects =
        |selector: Option<&Value>, object| Labels::from_selector(selector).is_ok_and(|labels| labels.matches(object));
    let admits = |peer: &Value| {
        let in_namespace = match peer.get("namespaceSelector") {
            None => text(server, "/metadata/namespace") == me.namespace,
            selector => selects(selector, &namespace),
        };
        peer.get("ipBlock").is_some()
            || (in_namespace && (peer.get("podSelector").is_none() || selects(peer.get("podSelector"), client)))
    };
    if rules_for(&policies, port).any(|rule| items(rule, "/from").is_empty() || items(rule, "/from").iter().any(admits))
    {
        return None;
    }
    let sentence = format!(
        "The NetworkPolicy {} of the server's pods does not allow this pod, which has the labels {}, in a namespace with the labels {}.",
        names_of(&policies),
        pairs(&client["metadata"]["labels"]),
        pairs(&namespace["metadata"]["labels"])
    );
    let next =
        "Add an ingress rule for it. A podSelector without a namespaceSelector selects only in the policy's namespace.";
    Some(Finding::broken(Cause::NetworkPolicy, sentence, next))
}
