//! A subset of the Kubernetes conformance suite: the tests that mostly exercise the API rather than wait for
//! containers.
//!
//! The suite takes half an hour to build, so it runs only where `make conformance` has built it.

use std::process::Command;

use pintle_base::testing::skip;
use pintle_tests::{can_run_containers, home, pintle, ran, root, tools};

/// The areas whose tests mostly use the API.
const FOCUS: &str = r"\[sig-(api-machinery|auth|architecture|instrumentation)\].*\[Conformance\]";
/// The timeout in seconds, long enough for a slow machine.
const DEADLINE: &str = "1200";

#[test]
fn the_official_suite_finds_nothing_wrong_with_the_api() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    if ["built", "images-made"].iter().any(|step| !tools().join("conformance").join(format!(".{step}")).exists()) {
        skip("the official suite is not built; `make conformance` builds it");
        return;
    }
    let home = home();
    let mut command = Command::new("timeout");
    command.args(["--kill-after=60", DEADLINE]).arg(root().join("scripts/conformance"));
    command.args(["--part", "parallel", "--focus", FOCUS]).env("PINTLE", pintle()).env("PINTLE_HOME", home.path());
    let output = ran(&mut command).ok();
    let count = output
        .lines()
        .find_map(|line| line.strip_prefix("conformance: ")?.split_once(" passed, 0 failed")?.0.parse().ok());
    assert!(count.is_some_and(|count: u32| count > 50), "{output}");
}
