//! Whatever the API stores, every component can handle (docs/internals/extreme-objects.md).

use std::process::Command;

use pintle_base::testing::skip;
use pintle_tests::{can_run_containers, pintle, ran, root};

fn check(arguments: &str) {
    // Even simulated nodes get a network namespace here.
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let mut command = Command::new("timeout");
    // SIGINT lets the script remove its cluster.
    command.args(["--signal=INT", "--kill-after=60", "2400"]).arg(root().join("tests/extreme-objects/run"));
    println!("{}", ran(command.args(arguments.split(' ')).env("PINTLE", pintle())).ok());
}

#[test]
fn extreme_objects_of_every_kind_cause_no_panic_or_stall() {
    check("3 --copies 1 --waves 0 --changes 2");
}

#[test]
fn extreme_updates_cause_no_panic_or_stall() {
    check("1");
}

#[test]
fn extreme_updates_of_network_objects_do_not_break_real_agents() {
    check("1 --real-agents --copies 8");
}
