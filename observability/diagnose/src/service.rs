//! Explains why a Service does not work, by checking its selector, its pods, what listens in them,
//! NetworkPolicies, a connection to it, and its external address.

use pintle_api::node_agent::{self, DNS_SERVICE};
use pintle_api::selector::Labels;
use serde_json::Value;

use crate::finding::{Cause, Finding, Verdict};
use crate::inquiry::{Depth, Found, Inquiry, LISTED, is_terminating, items, number, pairs, quoted, text};
use crate::kind::{Kind, ObjectRef, encoded};
use crate::sockets::{self, Inspection, LISTEN_ON_ALL, Listener, Sockets};
use crate::{dns, node, pod, policy};

/// The pods that are inspected, each of another owner.
const INSPECTED: usize = 3;
/// The nodes of its pods that are checked for broken network paths.
const NODES_CHECKED: usize = 8;
/// The namespace and name of the Service that leads to the API servers.
const API_SERVICE: (&str, &str) = ("default", "kubernetes");

pub async fn explain(inquiry: &mut Inquiry<'_>, service: &Value) -> Finding {
    let me = ObjectRef::of(Kind::Service, service);
    let selector = &service["spec"]["selector"];
    if service["spec"]["type"] == "ExternalName" {
        return external(inquiry, &me, text(service, "/spec/externalName")).await;
    }
    if !selects_pods(service) {
        return without_selector(inquiry, &me, service).await;
    }
    let Some(mut pods) = inquiry.pods(&me, &Labels::from_map(selector.as_object())).await else {
        return Finding::broken(Cause::Unknown, "Its pods cannot be read.", "Ask somebody who may list pods.");
    };
    pods.retain(|pod| !is_terminating(pod));
    let ready: Vec<&Value> = pods.iter().filter(|pod| is_ready_endpoint(service, pod)).collect();
    inquiry.note(&me, format!("selects {}: {} pods, {} ready", pairs(selector), pods.len(), ready.len()));
    let Some(first) = ready.first() else {
        return match pod::worst(&pods) {
            Some(worst) => crate::follow(inquiry, Kind::Pod, worst).await,
            None => selects_nothing(inquiry, &me, selector).await,
        };
    };
    if let Some(finding) = of_simulated_nodes(inquiry, &ready).await {
        return finding;
    }
    let ports = items(service, "/spec/ports");
    let targets: Vec<i64> = ports.iter().filter_map(|port| target(port, first)).collect();
    let restricted = policy::ingress_blocked(inquiry, first, &targets).await;
    if let Some(finding) = of_paths(inquiry, &ready).await {
        return finding;
    }
    if let Some(finding) = of_ports(inquiry, service, &ready, restricted.is_some()).await {
        return finding;
    }
    if service["spec"]["type"] == "LoadBalancer" && items(service, "/status/loadBalancer/ingress").is_empty() {
        let events = inquiry.events(service).await;
        let why = events
            .last_warning()
            .map_or_else(|| "no controller has given it one".to_owned(), |(_, message)| quoted(message));
        let next = "Follow the advice in its Events, give the servers a load-balancer-pool with free addresses, or start the controller of its loadBalancerClass.";
        return Finding::broken(
            Cause::NoAddress,
            format!("It works inside the cluster, but has no address for clients outside: {why}."),
            next,
        );
    }
    let remapped = ports
        .iter()
        .find(|port| service["spec"]["clusterIP"] == "None" && target(port, first) != port["port"].as_i64());
    let headless = remapped.map(|port| {
        let sentence = format!("It is headless, so it does not map its port {} to the targetPort {}: clients connect to the pods directly.", port["port"], port["targetPort"]);
        Finding::doubt(sentence, "Connect to the targetPort, or give the Service a cluster IP.")
    });
    restricted.or(headless).unwrap_or_else(|| Finding::fine("It leads to pods that are ready."))
}

/// Kubernetes ignores the selector of an ExternalName Service.
pub fn selects_pods(service: &Value) -> bool {
    let has_selector = service["spec"]["selector"].as_object().is_some_and(|selector| !selector.is_empty());
    has_selector && service["spec"]["type"] != "ExternalName"
}

fn is_ready_endpoint(service: &Value, pod: &Value) -> bool {
    !is_terminating(pod) && (pod::is_ready(pod) || service["spec"]["publishNotReadyAddresses"] == true)
}

/// True only if such a pod was seen. A diagnosis without a problem proves none: it may have read nothing.
pub async fn has_ready_pod(inquiry: &mut Inquiry<'_>, me: &ObjectRef) -> bool {
    let Found::Object(service) = inquiry.find(&me.path()).await else { return false };
    if !selects_pods(&service) {
        return false;
    }
    let selector = Labels::from_map(service["spec"]["selector"].as_object());
    let pods = inquiry.pods(me, &selector).await.unwrap_or_default();
    pods.iter().any(|pod| is_ready_endpoint(&service, pod))
}

/// The port of `service` that a backend names by its number or name. A number can be listed for UDP too.
pub fn backend_port<'v>(service: &'v Value, port: &Value) -> Option<&'v Value> {
    let named = items(service, "/spec/ports").iter().filter(|one| one["port"] == *port || one["name"] == *port);
    named.min_by_key(|one| one["protocol"] != "TCP")
}

/// Diagnoses the Service behind an Ingress or a route. `port` is a number or a name.
pub async fn as_backend(inquiry: &mut Inquiry<'_>, me: &ObjectRef, port: &Value) -> Finding {
    let name = quoted(&me.name);
    let mut service = match inquiry.find(&me.path()).await {
        Found::Object(service) if !me.name.is_empty() => service,
        Found::Missing => {
            let sentence = format!(
                "Its backend is the Service {name}, which does not exist in the namespace {}.",
                quoted(&me.namespace)
            );
            return Finding::broken(
                Cause::MissingReference,
                sentence,
                "Correct the name, or move the Ingress or route to the Service's namespace.",
            );
        }
        _ => return Finding::doubt("Its backend is not a Service that you may read.", ""),
    };
    if let Some(used) = backend_port(&service, port).cloned() {
        // Its other ports, such as one for metrics, may be closed without harm to the proxy.
        service["spec"]["ports"] = Value::Array(vec![used]);
    } else if service["spec"]["type"] != "ExternalName" {
        let ports = items(&service, "/spec/ports");
        let has: Vec<String> =
            ports.iter().map(|one| format!("{} {}", one["port"], text(one, "/name")).trim().to_owned()).collect();
        let sentence =
            format!("Its backend names the port {port} of the Service {name}, which has only: {}.", has.join(", "));
        return Finding::broken(Cause::Port, sentence, "Name the Service's `port`, not its targetPort.");
    }
    let finding = crate::follow(inquiry, Kind::Service, &service).await;
    match finding.verdict {
        // The proxy needs no external address of its backend.
        _ if finding.cause == Cause::NoAddress => Finding::fine(""),
        Verdict::Broken => {
            Finding { sentence: format!("Its Service {name} does not work. {}", finding.sentence), ..finding }
        }
        _ => finding,
    }
}

/// Looks for a `ready` pod on a simulated node. If all nodes are simulated, nobody expects a response.
async fn of_simulated_nodes(inquiry: &Inquiry<'_>, ready: &[&Value]) -> Option<Finding> {
    let label = node_agent::LABEL;
    let is_simulated = |node: &Value| node["metadata"]["labels"][label] == "simulated";
    let path = |limit: usize, operator: &str| {
        let selector = format!("{label}{operator}simulated");
        format!("{}?limit={limit}&labelSelector={}", Kind::Node.list(""), encoded(&selector))
    };
    // The users of a namespace may not read Nodes, which casts no doubt on their Service.
    let real = inquiry.read(&path(1, "!=")).await.ok()?;
    if items(&real, "/items").iter().all(is_simulated) {
        return None;
    }
    let simulated = inquiry.read(&path(LISTED, "=")).await.ok()?;
    let has_name = |name: &Value| {
        items(&simulated, "/items").iter().any(|node| node["metadata"]["name"] == *name && is_simulated(node))
    };
    let pod = ready.iter().find(|pod| has_name(&pod["spec"]["nodeName"]))?;

    let sentence = format!(
        "Its {} is on the simulated node {}, where it is ready but runs nothing, so connections to it fail.",
        ObjectRef::of(Kind::Pod, pod),
        text(pod, "/spec/nodeName")
    );
    let next = format!(
        "Move pods off the simulated nodes: kubectl taint nodes -l {label}=simulated simulated:NoExecute --overwrite"
    );
    Some(Finding::broken(Cause::Node, sentence, next))
}

/// Looks for a broken path at the nodes of the `ready` pods. Probes need both directions, so both ends report one.
async fn of_paths(inquiry: &mut Inquiry<'_>, ready: &[&Value]) -> Option<Finding> {
    // A survey names the node once, instead of each of its Services.
    if inquiry.depth == Depth::Passive {
        return None;
    }
    let mut names: Vec<&str> = ready.iter().filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect();
    names.sort_unstable();
    names.dedup();
    names.truncate(NODES_CHECKED);
    for name in names {
        // The users of a namespace may not read Nodes, which casts no doubt on their Service.
        let Ok(found) = inquiry.read(&format!("/api/v1/nodes/{}", encoded(name))).await else { continue };
        if let Some(finding) = node::broken_path(&found) {
            inquiry.note(&ObjectRef::of(Kind::Node, &found), "runs one of its pods");
            return Some(finding);
        }
    }
    None
}

/// Compares the Service's ports with what listens in its pods, or else with the ports that they declare.
async fn of_ports(
    inquiry: &mut Inquiry<'_>,
    service: &Value,
    ready: &[&Value],
    is_restricted: bool,
) -> Option<Finding> {
    let (ports, mut samples) = (items(service, "/spec/ports"), ready.to_vec());
    samples.sort_by_key(|pod| text(pod, "/metadata/ownerReferences/0/uid"));
    samples.dedup_by_key(|pod| pod.pointer("/metadata/ownerReferences/0/uid").unwrap_or(&pod["metadata"]["uid"]));
    let (mut findings, mut inspected) = (Vec::new(), 0);
    if let Some(finding) =
        ports.iter().filter(|port| port["targetPort"].is_string()).find_map(|port| wrong_port(port, ready))
    {
        return Some(finding);
    }
    if inquiry.depth == Depth::Passive {
        inquiry.skip(format!("whether {} accepts connections", ObjectRef::of(Kind::Service, service)));
    }
    for pod in samples.into_iter().take(INSPECTED) {
        let connects = inquiry.depth == Depth::Active && inspected == 0 && !is_restricted;
        let inspection =
            sockets::inspect(inquiry, pod, if connects { text(service, "/metadata/name") } else { "" }).await;
        let (sockets, connections) = match inspection {
            Ok(Inspection { sockets, mut connections }) => {
                connections.retain(|one| ports.iter().any(|port| port["port"] == one.port));
                (sockets.ok_or_else(|| "it has hostNetwork".to_owned()), connections)
            }
            Err(why) => (Err(why), Vec::new()),
        };
        let me = ObjectRef::of(Kind::Pod, pod);
        let deaf = match &sockets {
            Ok(sockets) => ports.iter().filter_map(|port| not_listening(port, pod, sockets)).collect(),
            Err(why) => {
                inquiry.skip(format!("what listens in {me}: {why}"));
                ports.iter().filter_map(|port| wrong_port(port, ready)).collect::<Vec<_>>()
            }
        };
        let failed = connections.iter().find_map(|one| Some((one.port, one.error.as_ref()?))).map(|(port, error)| {
            let sentence = format!("A connection from the node of {me} to its port {port} fails: {}.", quoted(error));
            Finding::broken(
                Cause::Port,
                sentence,
                "Check that its pods listen there, and the agent's log for errors of the Service proxy.",
            )
        });
        if failed.is_none() && !connections.is_empty() {
            inquiry.note(&ObjectRef::of(Kind::Service, service), format!("accepts connections from the node of {me}"));
        }
        inspected += 1;
        findings.extend(
            deaf.into_iter().next().map(|finding| (Some(pod), finding)).or(failed.map(|finding| (None, finding))),
        );
    }
    let deaf = findings.iter().filter(|(pod, _)| pod.is_some()).count();
    match findings.into_iter().min_by_key(|(pod, _)| pod.is_none())? {
        (Some(pod), finding) if deaf < inspected => {
            let sentence = format!(
                "Its selector also matches {}, of another workload, so some requests fail. {}",
                ObjectRef::of(Kind::Pod, pod),
                finding.sentence
            );
            Some(Finding::broken(
                Cause::Selector,
                sentence,
                "Add a label to the selector that only the intended pods have.",
            ))
        }
        (_, finding) => Some(finding),
    }
}

fn not_listening(port: &Value, pod: &Value, sockets: &Sockets) -> Option<Finding> {
    let (number, protocol) = (target(port, pod)?, Some(text(port, "/protocol")).filter(|name| *name != "SCTP")?);
    let (problem, next) = match sockets.listener(protocol, number) {
        Listener::Reachable => return None,
        Listener::Loopback(address) => {
            (format!("where the application listens only on the loopback address {address}"), LISTEN_ON_ALL)
        }
        Listener::OtherProtocol(other) => (
            format!("with the protocol {protocol}, and the application listens there with {other}"),
            "Correct the port's protocol in the Service.",
        ),
        Listener::None => match sockets.ports(protocol).as_str() {
            "" => (
                "and nothing listens in them".to_owned(),
                "Check whether the application has started its server, and read its log.",
            ),
            open => (
                format!("and the application listens on {open}"),
                "Set targetPort to the port that the application listens on.",
            ),
        },
    };
    Some(Finding::broken(
        Cause::Port,
        format!("Its port {} leads to port {number} of the pods, {problem}.", port["port"]),
        next,
    ))
}

async fn external(inquiry: &mut Inquiry<'_>, me: &ObjectRef, name: &str) -> Finding {
    if name.parse::<std::net::IpAddr>().is_ok() {
        let sentence =
            format!("Its externalName {name} is an IP address, which DNS returns as a CNAME that does not resolve.");
        return Finding::broken(
            Cause::Dns,
            sentence,
            "Use a Service without a selector, and an EndpointSlice with that address.",
        );
    }
    match dns::service_of(me, name.trim_end_matches('.')) {
        Some((other, true)) if !name.contains(".svc.") => {
            let sentence = format!(
                "Its externalName {name} is not fully qualified, and a CNAME is resolved without the pod's search domains."
            );
            Finding::broken(Cause::Dns, sentence, format!("Write {}.NAMESPACE.svc.cluster.local.", other.name))
        }
        Some((other, true)) => match inquiry.find(&other.path()).await {
            Found::Object(found) => crate::follow(inquiry, Kind::Service, &found).await,
            Found::Missing => Finding::broken(
                Cause::Dns,
                format!("Its externalName {name} names a Service that does not exist."),
                "Correct externalName.",
            ),
            Found::Unreadable => Finding::fine(format!("It is another name for {name}.")),
        },
        _ => {
            inquiry.skip(format!("whether {name} resolves and responds"));
            Finding::fine(format!("It is another name for {name}."))
        }
    }
}

async fn without_selector(inquiry: &mut Inquiry<'_>, me: &ObjectRef, service: &Value) -> Finding {
    let path = format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices", encoded(&me.namespace));
    let slices = inquiry.list(&path, &[("labelSelector", &format!("kubernetes.io/service-name={}", me.name))]).await;
    inquiry.note(me, "has no selector");
    let Some(mut slices) = slices else {
        return Finding::broken(
            Cause::Unknown,
            "Its EndpointSlices cannot be read.",
            "Ask somebody who may list endpointslices.",
        );
    };
    slices.retain(|slice| !items(slice, "/endpoints").is_empty());
    if slices.is_empty() && (me.namespace.as_str(), me.name.as_str()) == DNS_SERVICE {
        inquiry.skip("whether cluster DNS responds");
        return Finding::fine("Each agent serves cluster DNS at its address, so it needs no endpoints.");
    }
    if slices.is_empty() && (me.namespace.as_str(), me.name.as_str()) == API_SERVICE {
        return Finding::doubt(
            "It has no endpoints. The servers publish their own addresses here, except those on loopback.",
            "If pods need the API, give the servers addresses that pods can reach.",
        );
    }
    if slices.is_empty() {
        return Finding::broken(
            Cause::Selector,
            "It has neither a selector nor EndpointSlices with addresses.",
            "Set spec.selector to the labels of its pods.",
        );
    }
    let has_endpoint = |port: &&Value| {
        slices.iter().flat_map(|slice| items(slice, "/ports")).any(|one| text(one, "/name") == text(port, "/name"))
    };
    if let Some(port) = items(service, "/spec/ports").iter().find(|port| !has_endpoint(port)) {
        let sentence = format!(
            "Its port {} has the name \"{}\", and no port of its Endpoints or EndpointSlices has the same name.",
            port["port"],
            text(port, "/name")
        );
        return Finding::broken(Cause::Port, sentence, "Give both ports the same name.");
    }
    inquiry.skip("whether the addresses of its EndpointSlices respond");
    Finding::fine("It leads to addresses that its EndpointSlices name.")
}

/// Returns the finding about a workload whose pods the Service would select, if it had any.
async fn of_workload(inquiry: &mut Inquiry<'_>, me: &ObjectRef, selector: &Value) -> Option<Finding> {
    let labels = Labels::from_map(selector.as_object());
    for kind in [Kind::Deployment, Kind::StatefulSet, Kind::DaemonSet] {
        let all = inquiry.list(&kind.list(&me.namespace), &[]).await.unwrap_or_default();
        let Some(workload) = all.iter().find(|one| labels.matches(&one["spec"]["template"])) else { continue };
        let named = ObjectRef::of(kind, workload);
        if kind != Kind::DaemonSet && number(workload, "/spec/replicas") == 0 {
            let next = me.kubectl(format_args!("scale {named} --replicas=1"));
            return Some(Finding::broken(
                Cause::Paused,
                format!("It selects the pods of {named}, which is scaled to 0 replicas."),
                next,
            ));
        }
        return Some(crate::follow(inquiry, kind, workload).await).filter(|finding| finding.verdict.is_problem());
    }
    let everywhere = inquiry
        .read(&format!("{}?limit=1&labelSelector={}", Kind::Pod.list(""), encoded(&labels.to_string())))
        .await
        .ok()?;
    let other = everywhere.pointer("/items/0/metadata/namespace")?.as_str().filter(|other| *other != me.namespace)?;
    let sentence = format!(
        "No pod of its namespace has the labels {}. Pods in the namespace {other} have them, and a Service selects only in its own.",
        pairs(selector)
    );
    Some(Finding::broken(Cause::Selector, sentence, "Correct the selector, or create the Service in that namespace."))
}

/// Names the pod whose labels come nearest to the selector.
async fn selects_nothing(inquiry: &mut Inquiry<'_>, me: &ObjectRef, selector: &Value) -> Finding {
    if let Some(finding) = of_workload(inquiry, me, selector).await {
        return finding;
    }
    let pods = inquiry.pods(me, &Labels::everything()).await.unwrap_or_default();
    let nearness = |pod: &Value| -> usize {
        let each = selector.as_object().into_iter().flatten().filter_map(|(key, wanted)| {
            let labels = pod["metadata"]["labels"].as_object()?;
            // The right value under another key is a common mistake.
            let has = labels.get(key).or_else(|| labels.values().find(|value| *value == wanted))?;
            let (has, wanted) = (has.as_str()?, wanted.as_str()?);
            Some(1 + has.chars().zip(wanted.chars()).take_while(|(one, other)| one == other).count())
        });
        each.sum()
    };
    let next = match pods.iter().filter(|pod| nearness(pod) > 0).max_by_key(|pod| nearness(pod)) {
        Some(near) => format!(
            "Correct the selector or the labels. The nearest is {}, with {}.",
            ObjectRef::of(Kind::Pod, near),
            pairs(&near["metadata"]["labels"])
        ),
        None => format!("Start its pods, or compare with: {}", me.kubectl("get pods --show-labels")),
    };
    Finding::broken(
        Cause::Selector,
        format!("No pod of the namespace has the labels {} of its selector.", pairs(selector)),
        next,
    )
}

fn ports_of(pod: &Value) -> impl Iterator<Item = &Value> {
    ["/spec/containers", "/spec/initContainers"]
        .into_iter()
        .flat_map(|list| items(pod, list))
        .flat_map(|one| items(one, "/ports"))
}

/// The number of the pod's port that a port of the Service leads to.
pub fn target(port: &Value, pod: &Value) -> Option<i64> {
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
