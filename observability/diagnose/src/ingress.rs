//! Explains why an Ingress does not serve: its class, the status that the proxies report, its Services, and their
//! responses.

use pintle_api::ingress::settings::BackendProtocol;
use pintle_api::ingress::{CONTROLLER, hosts};
use pintle_rules::ingress_status::{ANNOTATION, Problem, Route, Status, reason};
use pintle_rules::proxy_policies::{DEFAULT_LABELS, DEFAULT_NAMESPACE};
use serde_json::Value;

use crate::finding::{Cause, Finding, Verdict};
use crate::inquiry::{Depth, Found, Inquiry, items, names_of, number, quoted, text};
use crate::kind::{Kind, ObjectRef, encoded};
use crate::{policy, service};

const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";
const NGINX: &str = "/metadata/annotations/nginx.ingress.kubernetes.io~1";
/// The paths that are followed to their Services.
const FOLLOWED: usize = 8;

pub async fn explain(inquiry: &mut Inquiry<'_>, ingress: &Value) -> Finding {
    let me = ObjectRef::of(Kind::Ingress, ingress);
    let paths = items(ingress, "/spec/rules").iter().flat_map(|rule| items(rule, "/http/paths"));
    let default = ingress.pointer("/spec/defaultBackend").map(|backend| ("/", backend));
    let routes: Vec<(&str, &Value)> =
        paths.map(|path| (text(path, "/path"), &path["backend"])).chain(default).collect();
    let has_address = !items(ingress, "/status/loadBalancer/ingress").is_empty();
    inquiry.note(&me, format!("has {} paths, and {} address", routes.len(), if has_address { "an" } else { "no" }));

    let status = read_status(inquiry, ingress).await;
    let mut worst = match &status {
        Some(status) => of_status(inquiry, &me, status).await,
        None => Finding::fine("It has an address, and its Services work."),
    };
    if worst.verdict.is_problem() {
        return worst;
    }
    if !has_address {
        return without_address(inquiry, ingress).await;
    }
    if routes.is_empty() {
        return Finding::broken(
            Cause::Configuration,
            "It has no path and no default backend.",
            "Put `http` and `host` into the same item of `rules`.",
        );
    }

    // A redirect needs no backend, but the API demands the name of one.
    let redirects = ["permanent-redirect", "temporal-redirect"];
    if status.is_some() && redirects.iter().any(|name| !text(ingress, &format!("{NGINX}{name}")).is_empty()) {
        return Finding::fine("It has an address, and redirects all requests.").or_worse(worst);
    }

    // The proxies know neither what the application answers, nor that a pod refuses connections before a request comes.
    if routes.len() > FOLLOWED {
        inquiry.skip(format!("the paths after the first {FOLLOWED}"));
    }
    for (path, backend) in routes.into_iter().take(FOLLOWED) {
        if worst.verdict == Verdict::Broken {
            break;
        }
        let (service, port) = (me.beside(Kind::Service, text(backend, "/service/name")), &backend["service"]["port"]);
        let port = Some(&port["number"]).filter(|number| !number.is_null()).unwrap_or(&port["name"]);
        let mut finding = of_backend(inquiry, &service, port, status.as_ref()).await;
        if !finding.verdict.is_problem() {
            finding = of_path(inquiry, ingress, path, &service, port, status.is_some()).await.unwrap_or(finding);
        }
        worst = worst.or_worse(finding);
    }
    worst
}

/// Checks a backend's Service. The proxies' `status` says better what NetworkPolicies mean for them.
pub(crate) async fn of_backend(
    inquiry: &mut Inquiry<'_>,
    service: &ObjectRef,
    port: &Value,
    status: Option<&Status>,
) -> Finding {
    let finding = service::as_backend(inquiry, service, port).await;
    let Some(status) = status else { return finding };
    let names_policy = status.all_problems().any(|(_, problem)| problem.reason == reason::BLOCKED);
    if (status.unknown.is_none() && finding.sentence.starts_with(policy::RESTRICTED))
        || (names_policy && finding.cause == Cause::NetworkPolicy)
    {
        return Finding::fine("");
    }
    finding
}

async fn without_address(inquiry: &mut Inquiry<'_>, ingress: &Value) -> Finding {
    let classes = inquiry.list(CLASSES, &[]).await;
    let next = format!(
        "Set ingressClassName to one of: {}. Or install that controller.",
        names_of(classes.as_deref().unwrap_or_default())
    );
    let Some(name) = class_name(ingress) else {
        return Finding::broken(
            Cause::NoAddress,
            "It has no ingressClassName, and no IngressClass was the default when it was created.",
            next,
        );
    };
    match classes.map(|classes| classes.into_iter().find(|class| class["metadata"]["name"] == name)) {
        Some(None) => Finding::broken(
            Cause::MissingReference,
            format!("It asks for the IngressClass {}, which does not exist, so no controller serves it.", quoted(name)),
            next,
        ),
        Some(Some(class)) if text(&class, "/spec/controller").starts_with("pintle.io/") => {
            Finding::waiting("It has no address yet. It gets those of the nodes that are ready.")
        }
        _ => Finding::broken(
            Cause::NoAddress,
            format!("The controller of the IngressClass {} has not given it an address.", quoted(name)),
            "Check that this controller is installed and runs, and read its log.",
        ),
    }
}

fn class_name(ingress: &Value) -> Option<&str> {
    let named =
        [text(ingress, "/spec/ingressClassName"), text(ingress, "/metadata/annotations/kubernetes.io~1ingress.class")];
    named.into_iter().find(|name| !name.is_empty())
}

/// `None` if pintle is known not to serve the Ingress.
async fn read_status(inquiry: &mut Inquiry<'_>, ingress: &Value) -> Option<Status> {
    let annotation = ingress["metadata"]["annotations"][ANNOTATION].as_str();
    let class = class_name(ingress)?;
    if annotation.is_none() && class != hosts::CLASS {
        // Tenants may not read classes.
        match inquiry.read(&format!("{CLASSES}/{}", encoded(class))).await {
            Ok(class) if text(&class, "/spec/controller") != CONTROLLER => return None,
            _ => (),
        }
    }
    Some(Status::read(annotation, text(ingress, "/metadata/uid"), number(ingress, "/metadata/generation")))
}

pub(crate) async fn of_status(inquiry: &mut Inquiry<'_>, me: &ObjectRef, status: &Status) -> Finding {
    for route in status.routes.iter().take(FOLLOWED) {
        let reasons: Vec<&str> = route.problems.iter().map(|problem| problem.reason.as_str()).collect();
        let state = if reasons.is_empty() { "no problem".to_owned() } else { reasons.join(", ") };
        inquiry.note(me, format!("{}: the proxies report {}", quoted(&route.name()), quoted(&state)));
    }
    let Some((route, problem)) = status.worst() else {
        return match &status.unknown {
            Some(why) => Finding::doubt(
                format!("Whether it is served is unknown: {}.", quoted(why)),
                "Ask again in a moment. If this lasts, check the agents, and that all run the same release as the servers.",
            ),
            None => Finding::fine("It has an address, the proxies serve it, and its Services work."),
        };
    };

    // The Service and its pods show the cause behind these.
    if let Some(route) = route
        && problem.failing
        && [reason::NO_ENDPOINTS, reason::CONNECTION_FAILED, reason::INVALID_BACKEND].contains(&problem.reason.as_str())
    {
        let port = route.port.parse::<i64>().map_or_else(|_| Value::from(route.port.as_str()), Value::from);
        let service = me.beside(Kind::Service, &route.service);
        let cause = service::as_backend(inquiry, &service, &port).await;
        if cause.verdict.is_problem() {
            return cause;
        }

        // The proxies' status lags by some seconds.
        if problem.reason == reason::NO_ENDPOINTS && service::has_ready_pod(inquiry, &service).await {
            let sentence =
                format!("The Service {} has a ready pod, but the proxies do not report it yet.", quoted(&service.name));
            let next = "Ask again in a moment. If this lasts, check the Service's EndpointSlices.".to_owned();
            return Finding { next, ..Finding::waiting(sentence) };
        }
    }
    of_problem(route, problem)
}

fn of_problem(route: Option<&Route>, problem: &Problem) -> Finding {
    let admit = format!(
        "Add an ingress rule for that port, from the pods {DEFAULT_LABELS} in the namespace kubernetes.io/metadata.name={DEFAULT_NAMESPACE}."
    );
    let (cause, next) = match problem.reason.as_str() {
        reason::BLOCKED => (Cause::NetworkPolicy, admit.as_str()),
        reason::CONNECTION_FAILED => (
            Cause::Port,
            "Check the backend's port and protocol, and the network and firewall between that node and the pods.",
        ),
        reason::NO_ENDPOINTS => (Cause::Selector, "Check the Service's EndpointSlices."),
        reason::INVALID_BACKEND => (
            Cause::Configuration,
            "Name a port of a Service in this namespace that has a selector, or EndpointSlices of your own.",
        ),
        reason::INVALID_CERTIFICATE => (
            Cause::Configuration,
            "Create the TLS Secret in the Ingress's own namespace, with a valid certificate for its hosts, or correct secretName.",
        ),
        reason::INVALID_AUTHENTICATION => (
            Cause::Configuration,
            "Correct the annotation, its Secret or the authentication service. The agents' logs have the error.",
        ),
        reason::AUTH_URL_NOT_PERMITTED | reason::AUTH_URL_NEEDS_PERMISSION => {
            (Cause::Configuration, "Ask for that permission, or use an authentication service in this namespace.")
        }
        reason::OVER_BUDGET => (
            Cause::Configuration,
            "Remove rules in this namespace, or ask an administrator to raise pintle.io/namespace-budget.",
        ),
        reason::NOT_SERVED => {
            (Cause::Configuration, "Remove the annotation, or use an Ingress controller that enforces it.")
        }
        reason::PATH_CONFLICT | "HostConflict" => {
            (Cause::Configuration, "Use another host or path, or delete the other Ingress.")
        }
        "CanaryWithoutMain" => {
            (Cause::Configuration, "Create an Ingress with the same host and path that is not a canary.")
        }
        _ => (Cause::Configuration, "Correct it, or remove it."),
    };

    let message = quoted(&problem.message);
    let sentence = match route {
        Some(route) => format!("For {}, {message}.", quoted(&route.name())),
        None if problem.reason == reason::ANNOTATION_IGNORED => format!("An annotation has no effect: {message}."),
        None if message.starts_with(char::is_lowercase) => format!("It has a problem: {message}."),
        None => format!("{message}."),
    };
    if problem.failing { Finding::broken(cause, sentence, next) } else { Finding::doubt(sentence, next) }
}

/// What pintle's proxy speaks to a port of a Service without `backend-protocol`.
fn default_protocol(port: &Value) -> &'static str {
    match BackendProtocol::of_port(text(port, "/appProtocol"), text(port, "/name"), number(port, "/port")) {
        BackendProtocol::Http => "http",
        BackendProtocol::Https => "https",
        BackendProtocol::Grpc => "grpc",
        BackendProtocol::Grpcs => "grpcs",
    }
}

/// Checks a path whose Service works, by requesting it through the API server's proxy. `is_ours` is false for the
/// Ingress of another controller.
async fn of_path(
    inquiry: &mut Inquiry<'_>,
    ingress: &Value,
    path: &str,
    service: &ObjectRef,
    port: &Value,
    is_ours: bool,
) -> Option<Finding> {
    let annotation = |name: &str| text(ingress, &format!("{NGINX}{name}"));
    let (rewrite, mut protocol) = (annotation("rewrite-target"), annotation("backend-protocol").to_lowercase());
    let is_pattern = path.contains(['*', '(', '$']);
    if is_pattern && rewrite.is_empty() && annotation("use-regex") != "true" {
        let sentence =
            format!("Its path {} is matched literally, not as a wildcard or regular expression.", quoted(path));
        return Some(Finding::broken(Cause::Configuration, sentence, "Write the plain prefix, with pathType: Prefix."));
    }
    if rewrite.contains('$') && !path.contains('(') {
        let sentence = format!(
            "Its rewrite-target {} names a capture group, and the path {} has none.",
            quoted(rewrite),
            quoted(path)
        );
        return Some(Finding::broken(
            Cause::Configuration,
            sentence,
            "Write the path as /prefix(/|$)(.*), with the rewrite-target /$2.",
        ));
    }

    let Found::Object(found) = inquiry.find(&service.path()).await else { return None };
    if protocol.is_empty() && is_ours {
        protocol.push_str(service::backend_port(&found, port).map_or("http", default_protocol));
    }
    let is_plain =
        path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte)) && !path.contains("..");
    // The API server's proxy reaches only pods, and responds with 503 itself for other endpoints.
    if inquiry.depth == Depth::Passive
        || !service::selects_pods(&found)
        || !is_plain
        || !rewrite.is_empty()
        || !matches!(protocol.as_str(), "" | "http" | "https")
    {
        inquiry.skip(format!("what the application answers for {}", quoted(path)));
        return None;
    }
    let port = port.as_str().map_or_else(|| port.to_string(), encoded);
    let root =
        |scheme: &str| format!("{}/{scheme}:{}:{port}/proxy/", Kind::Service.list(&service.namespace), service.name);
    let scheme = if protocol == "https" { "https" } else { "http" };
    let code = inquiry.status(&format!("{}{}", root(scheme), path.trim_start_matches('/'))).await?;
    let answers = format!("The application behind the Service {} answers {code} for {path}", service.name);
    match code {
        404 if inquiry.status(&root(scheme)).await.is_some_and(|code| code < 400) => Some(Finding::broken(
            Cause::Configuration,
            format!("{answers}, but serves /. The Ingress forwards the path unchanged."),
            "Serve the application under that path, or strip the prefix with the annotation nginx.ingress.kubernetes.io/rewrite-target.",
        )),
        400 | 502 | 503
            if scheme == "http"
                && inquiry.status(&root("https")).await.is_some_and(|code| !matches!(code, 400 | 502 | 503)) =>
        {
            let next = "Set the annotation nginx.ingress.kubernetes.io/backend-protocol: HTTPS, or use its HTTP port.";
            Some(Finding::broken(
                Cause::Port,
                format!("The Service {} speaks HTTPS, and the Ingress sends it plain HTTP.", service.name),
                next,
            ))
        }
        502 | 503 => Some(Finding::doubt(
            format!("A request for {path} to the Service {}, through the API server, got {code}.", service.name),
            "Read the application's log. If the request is not there, check that its node is Ready.",
        )),
        400 | 404 | 500.. => Some(Finding::doubt(
            format!("{answers}."),
            "It may expect the Ingress's host name, or another protocol. Read its log.",
        )),
        _ => None,
    }
}
