//! The dashboard in a real browser, against three servers and two nodes with real containers. The scenarios are in
//! `observability/dashboard/page/tests/journeys.js`.

use std::fs;
use std::process::Command;

use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers, pintle, ran, root, tool};

/// The timeout in seconds, long enough for a slow machine.
const DEADLINE: &str = "1200";

/// Shorter scrape and alert intervals. `cluster up` adds its own settings, including its names in `tls-names`.
const SETTINGS: &str = "tls-names: []\nrecords: {interval: 2s}\nalerts: {after: 2s}\n";
const AUDIT_POLICY: &str = "\
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules: [{level: Metadata, verbs: [delete]}]
";

#[test]
fn people_find_their_way_through_the_page() {
    let page = root().join("observability/dashboard/page");
    let has =
        |program: &str| Command::new(program).arg("--version").output().is_ok_and(|output| output.status.success());
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    if !has("chromium") || !has("node") || !page.join("node_modules/playwright-core").exists() {
        skip("needs Chromium, which `make setup` installs, and Node.js 26 or newer, which you install yourself");
        return;
    }
    let cluster = Cluster::named("page");
    let policy = cluster.file("audit.yaml", AUDIT_POLICY.as_bytes());
    for server in ["s1", "s2", "s3"] {
        let directory = cluster.path(server);
        let settings = format!("{SETTINGS}security: {{audit-policy-file: {policy:?}}}\n");
        fs::create_dir_all(&directory).expect("a server's directory");
        fs::write(directory.join("config.yaml"), settings).expect("its settings");
    }
    cluster.bring_up(&["--port", "0"]);
    let mut journeys = Command::new("timeout");
    journeys.args(["--kill-after=10", DEADLINE, "node", "tests/journeys.js"]).current_dir(page);
    journeys.env("PINTLE", pintle()).env("KUBECTL", tool("sid", "kubectl")).env("KUBECONFIG", cluster.kubeconfig());
    journeys.env("PINTLE_HOME", cluster.kubeconfig().with_file_name("")).env("CLUSTER", cluster.name());
    let result = ran(&mut journeys);
    println!("{}", result.stdout);
    assert!(result.code == 0 && result.stdout.ends_with("all journeys passed\n"), "{}", result.stderr);
}
