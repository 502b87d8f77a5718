//! Compares the agent with a recording of the kubelet. `make differential-node` plays all scenarios on both.

use std::process::Command;

use pintle_base::testing::skip;
use pintle_tests::{can_run_containers, pintle, ran, root};

#[test]
fn sample_of_scenarios_matches_the_kubelet() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let mut command = Command::new("timeout");
    // SIGINT lets the script remove its nodes.
    command.args(["--signal=INT", "--kill-after=60", "900"]).arg(root().join("tests/differential-node/run"));
    println!("{}", ran(command.args(["--sample", "--match-timeout=180"]).env("PINTLE", pintle())).ok());
}
