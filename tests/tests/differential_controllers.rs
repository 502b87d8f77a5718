//! Compares the controllers with a recording of kube-controller-manager. `make differential-controllers` records anew.

use std::process::Command;

use pintle_tests::{pintle, ran, root};

fn replay(arguments: &[&str]) {
    let mut command = Command::new("timeout");
    // SIGINT lets the script remove its cluster.
    command.args(["--signal=INT", "--kill-after=60", "2400"]).arg(root().join("tests/differential-controllers/run"));
    println!("{}", ran(command.args(arguments).env("PINTLE", pintle())).ok());
}

#[test]
fn sample_of_random_scenarios_matches_upstream() {
    // The families left out may wait for a timer of ten seconds or more.
    replay(&["--seeds", "25", "--only", r"^(?!taints|requests|autoscaler).*-\d+$"]);
}

#[test]
fn given_scenarios_match_upstream() {
    replay(&["--seeds", "0"]);
}
