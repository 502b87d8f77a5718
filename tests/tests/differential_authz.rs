//! Replays a recorded sample of kube-apiserver's responses to restricted users and nodes. `make differential-authz`
//! runs all cases.

use std::process::Command;

use pintle_tests::{pintle, ran, root};

#[test]
fn authorization_matches_that_recorded_from_kube_apiserver() {
    let mut command = Command::new("timeout");
    // SIGINT lets the script remove its cluster.
    command.args(["--signal=INT", "--kill-after=60", "900"]).arg(root().join("tests/differential-authz/run"));
    println!("{}", ran(command.arg("--sample").env("PINTLE", pintle())).ok());
}
