//! Explains why an Ingress does not serve: its class, its controller's Events, its Services, and their responses.

use serde_json::Value;

use crate::finding::{Cause, Finding, Verdict};
use crate::inquiry::{Depth, Found, Inquiry, items, names_of, quoted, text};
use crate::kind::{Kind, ObjectRef, encoded};
use crate::service;

const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";
const NGINX: &str = "/metadata/annotations/nginx.ingress.kubernetes.io~1";
/// The paths that are followed to their Services.
const FOLLOWED: usize = 8;

/// The warnings of the built-in controller that break an Ingress, with the next step.
const WARNINGS: [(&str, &str); 5] = [
    ("AccessControlNotEnforced", "Remove the annotation, or use an Ingress controller that enforces it."),
    ("HostConflict", "Use another host or path, or delete the other Ingress."),
    (
        "InvalidCertificate",
        "Create the TLS Secret in the Ingress's own namespace, with a certificate for its hosts, or correct secretName.",
    ),
    ("InvalidAuthentication", "Correct the annotation or its Secret."),
    ("CanaryWithoutMain", "Create an Ingress with the same host and path that is not a canary."),
];

pub async fn explain(inquiry: &mut Inquiry<'_>, ingress: &Value) -> Finding {
    let me = ObjectRef::of(Kind::Ingress, ingress);
    let paths = items(ingress, "/spec/rules").iter().flat_map(|rule| items(rule, "/http/paths"));
    let default = ingress.pointer("/spec/defaultBackend").map(|backend| ("/", backend));
    let routes: Vec<(&str, &Value)> =
        paths.map(|path| (text(path, "/path"), &path["backend"])).chain(default).collect();
    let has_address = !items(ingress, "/status/loadBalancer/ingress").is_empty();
    inquiry.note(&me, format!("has {} paths, and {} address", routes.len(), if has_address { "an" } else { "no" }));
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
    let mut worst = of_events(inquiry, &me, ingress)
        .await
        .unwrap_or_else(|| Finding::fine("It has an address, and its Services work."));
    if routes.len() > FOLLOWED {
        inquiry.skip(format!("the paths after the first {FOLLOWED}"));
    }
    for (path, backend) in routes.into_iter().take(FOLLOWED) {
        if worst.verdict == Verdict::Broken {
            break;
        }
        let (service, port) = (me.beside(Kind::Service, text(backend, "/service/name")), &backend["service"]["port"]);
        let port = Some(&port["number"]).filter(|number| !number.is_null()).unwrap_or(&port["name"]);
        let mut finding = service::as_backend(inquiry, &service, port).await;
        if !finding.verdict.is_problem() {
            finding = of_path(inquiry, ingress, path, &service, port).await.unwrap_or(finding);
        }
        worst = worst.or_worse(finding);
    }
    worst
}

async fn without_address(inquiry: &mut Inquiry<'_>, ingress: &Value) -> Finding {
    let named =
        [text(ingress, "/spec/ingressClassName"), text(ingress, "/metadata/annotations/kubernetes.io~1ingress.class")];
    let classes = inquiry.list(CLASSES, &[]).await;
    let next = format!(
        "Set ingressClassName to one of: {}. Or install that controller.",
        names_of(classes.as_deref().unwrap_or_default())
    );
    let Some(name) = named.into_iter().find(|name| !name.is_empty()) else {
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

/// Events outlast their cause, so one counts only if it is newer than the Ingress's spec and than its Secrets.
async fn of_events(inquiry: &mut Inquiry<'_>, me: &ObjectRef, ingress: &Value) -> Option<Finding> {
    let events = inquiry.events(ingress).await.since_change_of(ingress);
    for (reason, next) in WARNINGS {
        let Some(event) = events.newest(reason) else { continue };
        let tls = items(ingress, "/spec/tls").iter().map(|tls| text(tls, "/secretName"));
        let secrets: Vec<&str> =
            tls.chain([text(ingress, &format!("{NGINX}auth-secret"))]).filter(|name| !name.is_empty()).collect();
        let mut is_fixed = false;
        for name in secrets.into_iter().filter(|name| text(event, "/message").contains(name)).take(FOLLOWED) {
            let secret =
                inquiry.find(&format!("/api/v1/namespaces/{}/secrets/{}", encoded(&me.namespace), encoded(name))).await;
            is_fixed |= matches!(secret, Found::Object(secret) if crate::inquiry::revision(&secret) > crate::inquiry::revision(event));
        }
        if !is_fixed {
            return Some(Finding::broken(Cause::Configuration, format!("{}.", quoted(text(event, "/message"))), next));
        }
    }
    let ignored = events.newest("AnnotationIgnored")?;
    Some(Finding::doubt(
        format!("An annotation has no effect: {}.", quoted(text(ignored, "/message"))),
        "Correct it, or remove it.",
    ))
}

/// Checks a path whose Service works, by requesting it through the API server's proxy.
async fn of_path(
    inquiry: &mut Inquiry<'_>,
    ingress: &Value,
    path: &str,
    service: &ObjectRef,
    port: &Value,
) -> Option<Finding> {
    let annotation = |name: &str| text(ingress, &format!("{NGINX}{name}"));
    let (rewrite, protocol) = (annotation("rewrite-target"), annotation("backend-protocol").to_lowercase());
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
    let is_plain =
        path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte)) && !path.contains("..");
    if inquiry.depth == Depth::Passive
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
        400 | 404 | 500.. => Some(Finding::doubt(
            format!("{answers}."),
            "It may expect the Ingress's host name, or another protocol. Read its log.",
        )),
        _ => None,
    }
}
