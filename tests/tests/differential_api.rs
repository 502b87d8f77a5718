//! Replays a recorded sample of kube-apiserver's responses against pintle. `make differential-api` runs all cases.

use std::process::Command;

use pintle_tests::{pintle, ran, root};

#[test]
fn responses_match_those_recorded_from_kube_apiserver() {
    let mut command = Command::new("timeout");
    // SIGINT lets the script remove its cluster.
    command.args(["--signal=INT", "--kill-after=60", "2400"]).arg(root().join("tests/differential-api/run"));
    println!("{}", ran(command.arg("--sample").env("PINTLE", pintle())).ok());
}
