//! Text that upstream wrote to its logs or to a terminal.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pintle_tests::{Cluster, pintle, ran};
use serde_json::json;

use super::{create, kubectl, object, pod, run_cases, until_prints};

#[test]
fn output_has_no_credentials_or_escape_sequences() {
    let cluster = Cluster::named("adv-log").steady();
    // The server and the agent inherit the variable.
    let mut up = cluster.command(&pintle());
    up.env("PINTLE_LOG_LEVEL", "trace").args(["cluster", "up", "--wait=240", "--name", cluster.name()]);
    ran(up.args(["--port=0", "--servers=1", "--agents=1", "--runtime=simulated"])).ok();

    run_cases(&cluster, &[trace_logs_have_no_tokens_or_pull_secrets, diagnosis_escapes_terminal_control_characters]);
}

/// CVE-2019-11250, CVE-2020-8564, CVE-2020-8565.
fn trace_logs_have_no_tokens_or_pull_secrets(cluster: &Cluster) {
    const MARKER: &str = "credential-marker";
    let token = kubectl(cluster, "create token default").ok();
    let token = token.trim();
    for (bearer, code) in [(token, 200), (MARKER, 401)] {
        assert_eq!(cluster.curl_anonymous("/api", &["-H", &format!("Authorization: Bearer {bearer}")]).0, code);
    }

    let logins = json!({"pintle.local": {"username": "u", "password": MARKER}, "malformed": {"auth": MARKER}});
    let config = STANDARD.encode(json!({"auths": logins}).to_string());
    let secret = json!({"type": "kubernetes.io/dockerconfigjson", "data": {".dockerconfigjson": config}});
    create(cluster, &object("v1", "Secret", "pull", secret)).ok();
    let mut private = pod("private");
    private["spec"]["imagePullSecrets"] = json!([{"name": "pull"}]);
    private["spec"]["containers"][0]["imagePullPolicy"] = "Always".into();
    create(cluster, &private).ok();
    until_prints(cluster, "get pod/private", "Running");

    // Every service account token, including the pod's, starts with the same header.
    let header = token.split('.').next().expect("a JWT");
    for member in ["s1", "w1"] {
        let log = cluster.log(member);
        assert!(log.contains("TRACE"), "{member} does not log at the highest level");
        for secret in [header, MARKER, &config] {
            assert_eq!(log.lines().find(|line| line.contains(secret)), None, "{member}");
        }
    }
}

/// CVE-2021-25743.
fn diagnosis_escapes_terminal_control_characters(cluster: &Cluster) {
    let mut pending = pod("pending");
    pending["spec"]["schedulerName"] = "\u{1b}[1mmarker".into();
    create(cluster, &pending).ok();

    let why = ran(cluster.command(&pintle()).args(["why", "pod/pending"]));
    assert!(why.stdout.contains("marker") && !why.stdout.contains('\u{1b}'), "{why:?}");
}
