//! Explains why a Service does not work, by checking its selector, its pods, their ports, NetworkPolicies and its
//! external address.

use pintle_api::selector::Labels;
use serde_json::Value;

use crate::finding::{Cause, Finding};
use crate::inquiry::{Inquiry, is_terminating, items, pairs, quoted, text};
use crate::kind::{Kind, Subject, encoded};
use crate::{network, pod};

pub async fn explain(inquiry: &mut Inquiry<'_>, service: &Value) -> Finding {
    let me = Subject::of(Kind::Service, service);
    let selector = &service["spec"]["selector"];
    if service["spec"]["type"] == "ExternalName" {
        return Finding::fine(format!("It is another name for {}.", text(service, "/spec/externalName")));
    }
    if selector.as_object().is_none_or(serde_json::Map::is_empty) {
        return without_selector(inquiry, &me).await;
    }
    let Some(mut pods) = inquiry.pods(&me, &Labels::from_map(selector.as_object())).await else {
        return Finding::broken(Cause::Unknown, "Its pods cannot be read.", "Ask somebody who may list pods.");
    };
    pods.retain(|pod| !is_terminating(pod));
    let is_served = |pod: &&Value| pod::is_ready(pod) || service["spec"]["publishNotReadyAddresses"] == true;
    let ready: Vec<&Value> = pods.iter().filter(is_served).collect();
    inquiry.note(&me, format!("selects {}: {} pods, {} ready", pairs(selector), pods.len(), ready.len()));
    let Some(first) = ready.first() else {
        return match pod::worst(&pods) {
            Some(worst) => crate::follow(inquiry, Kind::Pod, worst).await,
            None => selects_nothing(inquiry, &me, selector).await,
        };
    };
    let ports = items(service, "/spec/ports");
    if let Some(finding) = ports.iter().find_map(|port| wrong_port(port, &ready)) {
        return finding;
    }
    let targets: Vec<i64> = ports.iter().filter_map(|port| target(port, first)).collect();
    if let Some(finding) = network::ingress_blocked(inquiry, first, &targets).await {
        return finding;
    }
    if service["spec"]["type"] == "LoadBalancer" && items(service, "/status/loadBalancer/ingress").is_empty() {
        let events = inquiry.events(service).await;
        let why = events
            .last_warning()
            .map_or_else(|| "no controller has given it one".to_owned(), |(_, message)| quoted(message));
        let next = "Give the servers a load-balancer-pool with free addresses, or start the controller of its loadBalancerClass.";
        return Finding::broken(
            Cause::NoAddress,
            format!("It works inside the cluster, but has no address for clients outside: {why}."),
            next,
        );
    }
    Finding::fine("It leads to pods that are ready.")
}

async fn without_selector(inquiry: &mut Inquiry<'_>, me: &Subject) -> Finding {
    let path = format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices", encoded(&me.namespace));
    let slices = inquiry.list(&path, &[("labelSelector", &format!("kubernetes.io/service-name={}", me.name))]).await;
    inquiry.note(me, "has no selector");
    match slices.map(|slices| slices.iter().any(|slice| !items(slice, "/endpoints").is_empty())) {
        Some(true) => Finding::fine("It leads to addresses that its EndpointSlices name."),
        Some(false) => Finding::broken(
            Cause::Selector,
            "It has neither a selector nor EndpointSlices with addresses.",
            "Set spec.selector to the labels of its pods.",
        ),
        None => Finding::broken(
            Cause::Unknown,
            "Its EndpointSlices cannot be read.",
            "Ask somebody who may list endpointslices.",
        ),
    }
}

/// Names the pod whose labels come nearest to the selector.
async fn selects_nothing(inquiry: &mut Inquiry<'_>, me: &Subject, selector: &Value) -> Finding {
    let pods = inquiry.pods(me, &Labels::everything()).await.unwrap_or_default();
    let nearness = |pod: &Value| -> usize {
        let each = selector.as_object().into_iter().flatten().filter_map(|(key, wanted)| {
            let (has, wanted) = (pod["metadata"]["labels"][key].as_str()?, wanted.as_str()?);
            Some(1 + has.chars().zip(wanted.chars()).take_while(|(one, other)| one == other).count())
        });
        each.sum()
    };
    let next = match pods.iter().filter(|pod| nearness(pod) > 0).max_by_key(|pod| nearness(pod)) {
        Some(near) => format!(
            "Correct the selector or the labels. The nearest is {}, with {}.",
            Subject::of(Kind::Pod, near),
            pairs(&near["metadata"]["labels"])
        ),
        None => format!("Start its pods, or compare with: {}", me.kubectl("get pods --show-labels")),
    };
    Finding::broken(Cause::Selector, format!("No pod of the namespace has the labels {}.", pairs(selector)), next)
}

fn ports_of(pod: &Value) -> impl Iterator<Item = &Value> {
    ["/spec/containers", "/spec/initContainers"]
        .into_iter()
        .flat_map(|list| items(pod, list))
        .flat_map(|one| items(one, "/ports"))
}

/// The number of the pod's port that a port of the Service leads to.
fn target(port: &Value, pod: &Value) -> Option<i64> {
    let wanted = &port["targetPort"];
    wanted.as_i64().or_else(|| ports_of(pod).find(|one| one["name"] == *wanted)?["containerPort"].as_i64())
}

/// Checks a `targetPort`. A container may listen on a port that it does not declare, so a number counts as wrong only
/// if the pods declare others.
fn wrong_port(port: &Value, pods: &[&Value]) -> Option<Finding> {
    let wanted = &port["targetPort"];
    let fits = |pod: &&Value| ports_of(pod).any(|one| one["name"] == *wanted || one["containerPort"] == *wanted);
    let named: Vec<String> = ports_of(pods.first()?)
        .map(|one| format!("{} {}", one["containerPort"], text(one, "/name")).trim().to_owned())
        .collect();
    if pods.iter().any(fits) || (wanted.is_number() && named.is_empty()) {
        return None;
    }
    let named = if named.is_empty() { "none".to_owned() } else { named.join(", ") };
    let sentence = format!(
        "Its port {} leads to the port {wanted} of the pods, which they do not name. They name: {named}.",
        port["port"]
    );
    Some(Finding::broken(
        Cause::Port,
        sentence,
        "Set targetPort to the port at which the program listens, and name that port in the pods.",
    ))
}
