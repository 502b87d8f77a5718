//! Explains a failing probe from its error, its definition, and what listens in the pod. No I/O.

use serde_json::Value;

use crate::finding::{Cause, Finding};
use crate::inquiry::{items, number, quoted, text};
use crate::sockets::{LISTEN_ON_ALL, Listener, Sockets};
use crate::symptoms::Member;

/// Fragments of a probe's error, with their meaning and the next step.
const ERRORS: [(&[&str], &str, &str); 7] = [
    (&["statuscode: 404"], "the application does not serve the probe's path", "Correct the probe's path."),
    (
        &["statuscode: 401", "statuscode: 403"],
        "the probe's path requires authentication",
        "Probe a path that is open, send the header in httpHeaders, or use tcpSocket.",
    ),
    (
        &["statuscode: 400"],
        "the application rejects the probe's request",
        "If it expects HTTPS, set the probe's scheme. If it checks the Host header, set that in httpHeaders.",
    ),
    (
        &["statuscode: 5"],
        "the application reports that it is unhealthy",
        "Read its log for the dependency that it misses.",
    ),
    (
        &["deadline exceeded", "timed out", "timeout"],
        "the application takes longer than the probe's timeoutSeconds to respond",
        "Raise timeoutSeconds, or make the endpoint faster.",
    ),
    (
        &["not found", "no such file"],
        "the image does not have the probe's command",
        "Correct the command, or use httpGet or tcpSocket.",
    ),
    (
        &["tls", "https", "corrupt message", "invalid http", "parse"],
        "the probe's scheme is not the one that the port speaks",
        "Set the scheme to HTTP or HTTPS, as the application serves it.",
    ),
];

/// `message` is that of an Event, and begins with the kind of the probe. `sockets` are those of the running container.
pub fn explain(member: Member<'_>, is_deadly: bool, message: &str, sockets: Option<&Sockets>) -> Finding {
    let kind = message.split(' ').next().unwrap_or_default().to_lowercase();
    let probe = &member.spec[format!("{kind}Probe")];
    // The URL's scheme says nothing about the error.
    let lower = message.rsplit_once("\": ").map_or(message, |(_, error)| error).to_lowercase();
    let known = || ERRORS.iter().find(|(words, ..)| words.iter().any(|word| lower.contains(word)));
    let (meaning, next) = match lower.contains("refused") {
        true => refused(member, probe, is_deadly, sockets),
        false => known().map_or(
            ("the probe fails".to_owned(), "Compare the probe with what the application serves. If it only starts slowly, give it a longer startupProbe."),
            |(_, meaning, next)| ((*meaning).to_owned(), *next),
        ),
    };
    let (cause, effect) = match is_deadly {
        true => (Cause::LivenessProbe, format!("is killed again and again by its {kind} probe")),
        false => (Cause::ReadinessProbe, "runs, but is not ready".to_owned()),
    };
    let path = lower.contains("statuscode").then(|| format!(" for {}", text(probe, "/httpGet/path")));
    let error = format!("{}{}", quoted(message).trim_end_matches(':'), path.unwrap_or_default());
    Finding::broken(cause, format!("The container {} {effect}: {meaning}. {error}.", member.name()), next)
}

fn refused(member: Member<'_>, probe: &Value, is_deadly: bool, sockets: Option<&Sockets>) -> (String, &'static str) {
    const CORRECT: &str = "Set the probe's port to the one that the application listens on.";
    let declared = items(member.spec, "/ports");
    let wanted =
        ["httpGet", "tcpSocket", "grpc"].iter().map(|action| &probe[action]["port"]).find(|port| !port.is_null());
    let port = wanted.and_then(|wanted| {
        wanted.as_i64().or_else(|| declared.iter().find(|one| one["name"] == *wanted)?["containerPort"].as_i64())
    });
    let port = port.unwrap_or_default();
    if ["127.0.0.1", "localhost"]
        .iter()
        .any(|host| [text(probe, "/httpGet/host"), text(probe, "/tcpSocket/host")].contains(host))
    {
        return (
            "the probe's host is the loopback address of the node, not of the pod".to_owned(),
            "Remove `host` from the probe.",
        );
    }
    let open = sockets.map(|sockets| sockets.ports("TCP")).unwrap_or_default();
    let is_declared = declared.is_empty() || declared.iter().any(|one| one["containerPort"] == port);
    match sockets.map(|sockets| sockets.listener("TCP", port)) {
        Some(Listener::Loopback(address)) => {
            (format!("it listens only on {address}, and the probe connects to the pod's address"), LISTEN_ON_ALL)
        }
        Some(Listener::None) if !open.is_empty() => {
            (format!("the probe asks the wrong port {port}, and the application listens on {open}"), CORRECT)
        }
        _ if !is_declared => (
            format!("the probe asks port {port}, and the container declares port {}", declared[0]["containerPort"]),
            CORRECT,
        ),
        _ if is_deadly => {
            let seconds = number(probe, "/initialDelaySeconds")
                + number(probe, "/periodSeconds") * number(probe, "/failureThreshold");
            let next = "If it starts slowly, add a startupProbe, or raise initialDelaySeconds or failureThreshold. Otherwise correct the probe's port.";
            (
                format!("it does not listen on port {port} within the {seconds} s that the probe allows for its start"),
                next,
            )
        }
        _ => (
            format!("nothing listens on port {port}"),
            "Read its log to see what it waits for, and check the probe's port.",
        ),
    }
}
