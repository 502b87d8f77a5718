//! Explains why an application cannot resolve a name.

use pintle_api::names;
use serde_json::Value;

use crate::finding::{Cause, Finding, Verdict};
use crate::inquiry::{Found, Inquiry, text};
use crate::kind::{Kind, ObjectRef};

/// The text that precedes an unresolvable name in the errors of busybox, curl, wget, Go, Node.js, Java, Python, libpq,
/// nginx and nslookup.
const BEFORE_NAME: [&str; 14] = [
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
    "eai_again ",
    "unknown mysql server host ",
    "getaddrinfo for ",
];
/// Go writes `lookup` in other errors, too.
const AFTER_LOOKUP: [&str; 3] = ["no such host", "server misbehaving", ":53"];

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

/// The Service that `host` would name for `pod`, and whether it can be nothing else.
pub fn service_of(pod: &ObjectRef, host: &str) -> Option<(ObjectRef, bool)> {
    let (name, namespace, is_sure) = match host.split('.').collect::<Vec<_>>()[..] {
        [name] => (name, pod.namespace.as_str(), true),
        [name, namespace] => (name, namespace, false),
        [name, namespace, "svc", ..] | [_, name, namespace, "svc", ..] => (name, namespace, true),
        _ => return None,
    };
    Some((ObjectRef { kind: Kind::Service, namespace: namespace.to_owned(), name: name.to_owned() }, is_sure))
}

pub async fn explain(inquiry: &mut Inquiry<'_>, pod: &Value, host: &str) -> Option<Finding> {
    let (why, next) = cause(inquiry, pod, host).await?;
    Some(Finding::broken(Cause::Dns, format!("The application cannot resolve the name {host}: {why}."), next))
}

async fn cause(inquiry: &mut Inquiry<'_>, pod: &Value, host: &str) -> Option<(String, String)> {
    let (me, labels) = (ObjectRef::of(Kind::Pod, pod), host.split('.').collect::<Vec<_>>());
    let named = service_of(&me, host);
    // `POD.SERVICE` and `POD.SERVICE.NAMESPACE` name one pod of a headless Service.
    let of_pod = match labels[..] {
        [_, name] => Some(me.beside(Kind::Service, name)),
        [_, name, namespace] => {
            Some(ObjectRef { kind: Kind::Service, namespace: namespace.to_owned(), name: name.to_owned() })
        }
        _ => None,
    };
    for service in named.iter().map(|(service, _)| service).chain(&of_pod) {
        match inquiry.find(&service.path()).await {
            Found::Object(found) => return of_service(inquiry, pod, &found, labels[0] != service.name).await,
            Found::Missing => (),
            Found::Unreadable => return None,
        }
    }
    Some(match named {
        Some((service, true)) => missing(inquiry, &service).await,
        _ if host.ends_with(".cluster.local") => (
            "it is not a name of the cluster's DNS".to_owned(),
            "Write SERVICE.NAMESPACE.svc.cluster.local.".to_owned(),
        ),
        _ => (
            "it is not a Service of the cluster".to_owned(),
            "Check its spelling, and whether the nodes themselves can resolve it.".to_owned(),
        ),
    })
}

async fn missing(inquiry: &mut Inquiry<'_>, ObjectRef { namespace, name, .. }: &ObjectRef) -> (String, String) {
    let why = format!("the namespace {namespace} has no Service {name}");
    let everywhere =
        inquiry.read(&format!("{}?limit=1&fieldSelector=metadata.name%3D{name}", Kind::Service.list(""))).await;
    if let Some(other) = everywhere.unwrap_or_default().pointer("/items/0/metadata/namespace").and_then(Value::as_str) {
        return (why, format!("The namespace {other} has one. Write {name}.{other} to reach it."));
    }
    let beside = inquiry.list(&Kind::Service.list(namespace), &[]).await.unwrap_or_default();
    let mut names = beside.iter().map(|service| text(service, "/metadata/name"));
    match names.find(|other| other.contains(name) || name.contains(other)) {
        Some(similar) => (why, format!("Create it, or use the Service {similar}.")),
        None => (why, format!("Create the Service. If it is in another namespace, write {name}.NAMESPACE.")),
    }
}

/// Explains a name whose Service exists.
async fn of_service(
    inquiry: &mut Inquiry<'_>,
    pod: &Value,
    service: &Value,
    names_pod: bool,
) -> Option<(String, String)> {
    let (policy, name) = (text(pod, "/spec/dnsPolicy"), text(service, "/metadata/name"));
    let (on_host, is_headless) = (pod["spec"]["hostNetwork"] == true, service["spec"]["clusterIP"] == "None");
    if matches!(policy, "Default" | "None") || (policy == "ClusterFirst" && on_host) {
        let (with, wanted) =
            if on_host { (" and hostNetwork", "ClusterFirstWithHostNet") } else { ("", "ClusterFirst") };
        return Some((
            format!("with dnsPolicy {policy}{with}, the pod does not ask the cluster's DNS"),
            format!("Set dnsPolicy: {wanted}."),
        ));
    }
    if names_pod && !is_headless {
        return Some((
            format!("only the pods of a headless Service have names, and {name} is not headless"),
            "Recreate the Service with clusterIP: None.".to_owned(),
        ));
    }
    if !is_headless && service["spec"]["type"] != "ExternalName" {
        return None;
    }
    let behind = crate::follow(inquiry, Kind::Service, service).await;
    Some(match behind.verdict {
        Verdict::Broken => {
            (format!("the Service {name} has no address. {}", behind.sentence.trim_end_matches('.')), behind.next)
        }
        Verdict::Waiting => (
            format!("the headless Service {name} has names only for pods that are ready"),
            "If its pods must find each other to become ready, set publishNotReadyAddresses: true on it.".to_owned(),
        ),
        Verdict::Fine | Verdict::Unverified if names_pod => (
            format!("no ready pod of the Service {name} has that hostname and subdomain"),
            format!("Set the StatefulSet's serviceName, or the pod's subdomain, to {name}."),
        ),
        Verdict::Fine | Verdict::Unverified => return None,
    })
}
