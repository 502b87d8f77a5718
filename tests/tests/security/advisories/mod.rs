//! Regression tests for upstream's security advisories, which `docs/security/advisories.md` lists.
//!
//! A *case* is a function that checks one guard. The cases of a file share the cluster that its test starts.

mod admission;
mod controllers;
mod ingress;
mod logging;
mod node;
mod pages;
mod requests;
mod store;

use std::panic::{AssertUnwindSafe, catch_unwind};

use pintle_tests::{Cluster, Ran};
use serde_json::{Value, json};

const SERVER_ONLY: [&str; 8] = ["--port", "0", "--servers", "1", "--agents", "0", "--runtime", "simulated"];
const IMAGE: &str = "pintle.local/busybox:1";
const PODS: &str = "/api/v1/namespaces/default/pods";
const WAIT_SECONDS: u64 = 90;

/// Runs every case, also after one has failed.
fn run_cases(cluster: &Cluster, cases: &[fn(&Cluster)]) {
    cluster.fields("serviceaccount/default", ".metadata.uid");
    let failed = cases.iter().filter(|case| catch_unwind(AssertUnwindSafe(|| case(cluster))).is_err()).count();
    assert!(failed == 0, "{failed} cases failed; their messages are above");
}

fn kubectl(cluster: &Cluster, line: &str) -> Ran {
    cluster.kubectl(&Vec::from_iter(line.split_whitespace()))
}

fn create(cluster: &Cluster, object: &Value) -> Ran {
    cluster.kubectl_with(&["create", "--validate=false", "-f", "-"], &object.to_string())
}

/// Sends a merge patch. `target` may end with flags.
fn patch(cluster: &Cluster, target: &str, change: &Value) -> Ran {
    let change = format!("--patch={change}");
    let mut arguments = vec!["patch", "--type=merge", &change];
    arguments.extend(target.split_whitespace());
    cluster.kubectl(&arguments)
}

fn post(cluster: &Cluster, path: &str, body: &Value) -> (u16, String) {
    cluster.curl(path, &["-H", "Content-Type: application/json", "-d", &body.to_string()])
}

fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = api_version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    fields
}

/// A pod with one idle container, `c`.
fn pod(name: &str) -> Value {
    let container = json!({"name": "c", "image": IMAGE, "command": ["sleep", "100000"]});
    let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [container]});
    object("v1", "Pod", name, json!({"metadata": {"labels": {"name": name}}, "spec": spec}))
}

fn uid(cluster: &Cluster, object: &str) -> String {
    cluster.fields(object, ".metadata.uid").remove(0)
}

/// Waits until `kubectl LINE` prints `wanted`.
#[track_caller]
fn until_prints(cluster: &Cluster, line: &str, wanted: &str) {
    let what = format!("kubectl {line} prints {wanted:?}");
    cluster.until(&what, WAIT_SECONDS, || kubectl(cluster, line).stdout.contains(wanted).then_some(()));
}

#[track_caller]
fn assert_response((code, body): (u16, String), wanted_code: u16, wanted: &str) {
    assert!(code == wanted_code && body.contains(wanted), "wanted {wanted_code} with {wanted:?}, got {code}: {body}");
}
