//! Explains why a pull did not reach its registry. The runtime reports that only as the text of a Go error.

/// Fragments of the error, the cause, and the next step. The first matching row wins.
const CAUSES: [(&[&str], &str, &str); 6] = [
    (&["proxyconnect"], "the HTTP proxy is unreachable", "Check HTTPS_PROXY and NO_PROXY of the container runtime."),
    (
        &["no such host"],
        "the node's resolver does not know its name",
        "Check the image's name, and the name servers in the node's /etc/resolv.conf.",
    ),
    (
        &["dial tcp: lookup "],
        "the node's resolver fails or does not respond",
        "Check that the node reaches the name servers in its /etc/resolv.conf, or load the image with `pintle images import`.",
    ),
    (
        &["connection refused"],
        "it refuses the connection",
        "Check that the registry runs, and its port in the image's name.",
    ),
    (
        &["network is unreachable", "no route to host"],
        "the node has no route to it",
        "Check the node's routes and firewall, or load the image with `pintle images import`.",
    ),
    (
        &["i/o timeout", "connection timed out", "TLS handshake timeout"],
        "it does not respond",
        "Check the firewalls and proxies between node and registry, or load the image with `pintle images import`.",
    ),
];

/// Returns the message for an Event, or `None` if the pull failed for another reason.
pub(crate) fn explain(image: &str, error: &str) -> Option<String> {
    // A runtime that is down refuses connections too, but then there is no request to a registry.
    if !error.contains("://") {
        return None;
    }
    let (_, cause, next) = CAUSES.iter().find(|(fragments, ..)| fragments.iter().any(|text| error.contains(text)))?;
    Some(format!("The registry of image \"{image}\" is unreachable: {cause}. {next}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_errors_are_told_apart() {
        for (error, want) in [
            ("dial tcp: lookup a.test on 127.0.0.1:53: no such host", "does not know its name"),
            ("dial tcp: lookup a.test on 127.0.0.1:53: read: connection refused", "resolver fails"),
            ("dial tcp 192.0.2.1:443: connect: connection refused", "refuses the connection"),
            ("dial tcp 192.0.2.1:443: i/o timeout", "it does not respond"),
            ("proxyconnect tcp: dial tcp 127.0.0.1:3128: connect: connection refused", "HTTP proxy"),
        ] {
            let message = explain("a.test/b", &format!("Head \"https://a.test/v2/\": {error}")).expect(error);
            assert!(message.contains(want), "{message}");
        }
    }

    #[test]
    fn other_failures_are_not_blamed_on_the_network() {
        assert_eq!(explain("b", "https://a.test/v2/: 401 Unauthorized"), None);
        assert_eq!(explain("b", "container runtime is not reachable: connection refused"), None);
    }
}
